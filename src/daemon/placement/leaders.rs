//! Leadership transfers: equal numbers per node, then equal numbers of each service, then equal load.
//!
//! Counts are exact and load is sampled, so the later passes exchange leaderships and keep the counts as even as they were. Only a
//! hot shard makes its node lead fewer shards than the others.
use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::draft::{Draft, NONE};
use super::load::{LoadLimit, hot_shards};
use super::steps::Why;
use isx_protocol::id::DIRECTORY_SHARD;

/// Candidates compared for one transfer. Unit: shards.
const CHOICE: usize = 64;
/// What one leadership adds to a node's score. The directory adds half of it, so that both the data shards and all shards
/// end within one of each other.
const UNIT: u64 = 2;

impl Draft<'_> {
    /// Evens out leaderships.
    pub fn spread_leaders(&mut self) {
        self.obey_leader_zones();
        let mut leaders = Leaders::new(self);
        leaders.relieve_hot_nodes();
        leaders.draft.waive_cooldown(true);
        leaders.level_counts();
        leaders.level_services();
        leaders.draft.waive_cooldown(false);
        leaders.level_load();
    }

    /// By how many leaderships two of `nodes` may differ before any of `total` is transferred.
    pub(super) fn leader_slack(&self, total: u64, nodes: usize) -> u64 {
        (total * u64::from(self.view.settings.hysteresis_percent) / 100 / nodes.max(1) as u64).max(1)
    }

    /// Leaders go to the zone that their rule names.
    fn obey_leader_zones(&mut self) {
        if self.rules.iter().all(|rule| rule.leader_zone.is_none()) {
            return;
        }
        for shard in 0..self.lead.len() {
            let lead = self.lead[shard];
            if lead == NONE || self.locked[shard] || self.view.shards[shard].is_pinned || self.is_full() {
                continue;
            }
            let Some(zone) = self.rule(shard).leader_zone.as_deref() else {
                continue;
            };
            let is_in = |at: u32| self.zones[self.node[at as usize].zone as usize] == zone;
            if !is_in(lead)
                && let Some(to) = self.follower(shard, lead)
                && is_in(to)
            {
                self.transfer(shard, to, Why::Leaders);
            }
        }
    }
}

/// The draft, with the indexes that the passes share.
struct Leaders<'d, 'v> {
    draft: &'d mut Draft<'v>,
    /// Nodes that may lead.
    nodes: Vec<u32>,
    /// Data shards by leader, including those that it has handed over in this plan.
    led: Vec<Vec<u32>>,
    /// Caches [`Leaders::receivers`] for each node, until a transfer concerns it.
    receivers: Vec<OnceCell<Vec<u32>>>,
    /// Leaderships by node and service.
    by_service: Vec<BTreeMap<u16, u64>>,
    /// The directory's leader.
    directory: u32,
    /// Hot shards by leader. These nodes receive no leadership.
    hot: BTreeMap<u32, usize>,
    limit: LoadLimit,
}

impl<'d, 'v> Leaders<'d, 'v> {
    fn new(draft: &'d mut Draft<'v>) -> Self {
        let mut led = vec![Vec::new(); draft.node.len()];
        let mut by_service = vec![BTreeMap::new(); draft.node.len()];
        let mut directory = NONE;
        for (at, (shard, &lead)) in draft.view.shards.iter().zip(&draft.lead).enumerate() {
            if shard.id == DIRECTORY_SHARD {
                directory = lead;
            } else if lead != NONE {
                led[lead as usize].push(at as u32);
                *by_service[lead as usize].entry(shard.service).or_default() += 1;
            }
        }
        // In key order, the first candidates would all belong to one service.
        for shards in &mut led {
            shards.sort_unstable_by_key(|shard| shard.wrapping_mul(0x9e37_79b9));
        }
        let nodes: Vec<u32> = draft.electable().collect();
        let limit = LoadLimit::for_transfers(draft);
        Self {
            hot: hot_shards(draft, limit),
            receivers: vec![OnceCell::new(); led.len()],
            draft,
            nodes,
            led,
            by_service,
            directory,
            limit,
        }
    }

    fn score(&self, node: u32) -> u64 {
        (self.draft.node[node as usize].leaders * UNIT).saturating_sub(u64::from(node == self.directory))
    }

    fn node_load(&self, node: u32) -> u64 {
        self.draft.node[node as usize].load
    }

    fn load(&self, shard: usize) -> u64 {
        self.draft.view.shards[shard].load
    }

    fn service(&self, shard: usize) -> u16 {
        self.draft.view.shards[shard].service
    }

    /// How many more shards of this shard's service its leader leads than `to` does.
    fn surplus(&self, shard: usize, to: u32) -> i64 {
        let count = |node: u32| {
            self.by_service[node as usize]
                .get(&self.service(shard))
                .map_or(0, |&count| count as i64)
        };
        count(self.draft.lead[shard]) - count(to)
    }

    fn led_by(&self, node: u32) -> impl Iterator<Item = usize> {
        let shards = self.led[node as usize].iter().map(|&shard| shard as usize);
        shards.filter(move |&shard| self.draft.lead[shard] == node)
    }

    fn may_take(&self, shard: usize, to: u32) -> bool {
        to != self.draft.lead[shard]
            && self.draft.node[to as usize].may_lead
            && !self.hot.contains_key(&to)
            && self.draft.transfer_hindrance(shard, to).is_none()
    }

    /// The nodes that may take over a shard.
    fn successors(&self, shard: usize) -> impl Iterator<Item = u32> {
        let nodes = self.draft.copies[shard].nodes().iter().copied();
        nodes.filter(move |&to| self.may_take(shard, to))
    }

    /// Every transfer that a node may make.
    fn transfers(&self, from: u32) -> impl Iterator<Item = (usize, u32)> {
        let led = self
            .led_by(from)
            .filter(move |shard| self.hot.get(&from) != Some(shard));
        led.flat_map(|shard| self.successors(shard).map(move |to| (shard, to)))
    }

    /// The nodes that may take a leadership from this one. There are far fewer of them than of its shards.
    fn receivers(&self, from: u32) -> &[u32] {
        self.receivers[from as usize].get_or_init(|| {
            let mut seen = BTreeSet::new();
            self.transfers(from)
                .map(|(_, to)| to)
                .filter(|&to| seen.insert(to))
                .collect()
        })
    }

    /// Plans a transfer, unless the plan is full.
    fn transfer(&mut self, shard: usize, to: u32, why: Why) {
        if self.draft.is_full() {
            return;
        }
        let (from, service) = (self.draft.lead[shard], self.service(shard));
        *self.by_service[from as usize].entry(service).or_default() -= 1;
        *self.by_service[to as usize].entry(service).or_default() += 1;
        self.led[to as usize].push(shard as u32);
        for node in [from, to] {
            self.receivers[node as usize].take();
        }
        self.draft.transfer(shard, to, why);
    }

    fn exchange(&mut self, Exchange { shard, to, back }: Exchange, why: Why) {
        let from = self.draft.lead[shard];
        self.transfer(shard, to, why);
        if let Some(back) = back {
            self.transfer(back, from, why);
        }
    }

    /// The ways to hand a shard to `to` that leave the counts no less even.
    fn exchanges(&self, shard: usize, to: u32) -> impl Iterator<Item = Exchange> {
        let from = self.draft.lead[shard];
        let one_way = (self.score(from) >= self.score(to) + UNIT).then_some(None);
        let backs = self.led_by(to).filter(move |&back| self.may_take(back, from));
        one_way
            .into_iter()
            .chain(backs.map(Some))
            .map(move |back| Exchange { shard, to, back })
    }

    /// The load that an exchange moves to its receiver, and the load that it moves back.
    fn loads(&self, exchange: &Exchange) -> (u64, u64) {
        (
            self.load(exchange.shard),
            exchange.back.map_or(0, |back| self.load(back)),
        )
    }

    /// A node that one shard overloads hands over its other active shards.
    fn relieve_hot_nodes(&mut self) {
        for (from, hot) in self.hot.clone() {
            if !self.limit.is_exceeded_by(self.load(hot)) {
                continue;
            }
            let others: Vec<usize> = self.led_by(from).filter(|&shard| shard != hot).collect();
            for shard in others {
                if let Some(to) = self.successors(shard).min_by_key(|&to| self.score(to))
                    && self
                        .limit
                        .is_relief((self.node_load(from), self.node_load(to)), (self.load(shard), 0))
                {
                    self.transfer(shard, to, Why::Load);
                }
            }
        }
    }

    fn level_counts(&mut self) {
        let total = self.nodes.iter().map(|&at| self.draft.node[at as usize].leaders).sum();
        let outer = self.draft.leader_slack(total, self.nodes.len()) * UNIT;
        let inner = (outer / 2).max(UNIT);
        let mut ranking: BTreeSet<(u64, u32)> = self.nodes.iter().map(|&at| (self.score(at), at)).collect();
        let mut tolerated = outer;
        // Each round lowers the sum of the squared scores or shortens the ranking, so this ends.
        while let Some(&(most, from)) = ranking.last() {
            let least = ranking.iter().find(|(_, at)| !self.hot.contains_key(at));
            if self.draft.is_full() || least.is_none_or(|&(least, _)| most - least <= tolerated) {
                break;
            }
            tolerated = inner;
            match self.route(from, most - inner) {
                Ok(route) => {
                    for (shard, to) in route {
                        let ends = [self.draft.lead[shard], to];
                        let ranked = ends.map(|at| ranking.take(&(self.score(at), at)));
                        self.transfer(shard, to, Why::Leaders);
                        ranking.extend(ranked.into_iter().flatten().map(|(_, at)| (self.score(at), at)));
                    }
                }
                Err(reached) => ranking.retain(|(_, at)| !reached.contains(at)),
            }
        }
    }

    /// The fewest transfers that take one leadership from `from` and give one to a node with a score under `below`. Two nodes of
    /// one zone share no shard, so the route may pass through others. Without a route: all nodes that `from` reaches.
    fn route(&self, from: u32, below: u64) -> Result<Vec<(usize, u32)>, BTreeSet<u32>> {
        let mut previous = BTreeMap::from([(from, NONE)]);
        let mut queue = VecDeque::from([from]);
        while let Some(mut node) = queue.pop_front() {
            let is_wanted = |to: u32| self.score(to) < below;
            if self.receivers(node).iter().copied().any(is_wanted)
                && let Some(last) = self.best_transfer(node, is_wanted)
            {
                let mut route = vec![last];
                while node != from {
                    route.extend(self.best_transfer(previous[&node], |to| to == node));
                    node = previous[&node];
                }
                route.reverse();
                return Ok(route);
            }
            for &to in self.receivers(node) {
                previous.entry(to).or_insert_with(|| {
                    queue.push_back(to);
                    node
                });
            }
        }
        Err(previous.into_keys().collect())
    }

    /// The transfer to the wanted node with the fewest leaderships that leaves the least to do for the later passes.
    fn best_transfer(&self, from: u32, is_wanted: impl Fn(u32) -> bool) -> Option<(usize, u32)> {
        let candidates = self.transfers(from).filter(|&(_, to)| is_wanted(to));
        candidates.take(CHOICE).min_by_key(|&(shard, to)| {
            let shards = (self.score(from).saturating_sub(self.score(to)) / UNIT).max(1);
            let ideal = self.node_load(from).saturating_sub(self.node_load(to)) / shards;
            (
                self.score(to),
                Reverse(self.surplus(shard, to)),
                self.load(shard).abs_diff(ideal),
            )
        })
    }

    /// A service that is the only busy one should have all nodes work for it.
    fn level_services(&mut self) {
        let mut totals: BTreeMap<u16, u64> = BTreeMap::new();
        for (&service, count) in self.by_service.iter().flatten() {
            *totals.entry(service).or_default() += count;
        }
        // The next leader of a shard that is being changed is unknown, so its service waits for the next plan.
        for shard in (0..self.draft.lead.len()).filter(|&shard| self.draft.locked[shard]) {
            totals.remove(&self.service(shard));
        }
        // Each exchange makes one service more even and none less, so this ends.
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) && !self.draft.is_full() {
            for shard in 0..self.draft.lead.len() {
                if let Some(exchange) = self.service_exchange(shard, &totals) {
                    self.exchange(exchange, Why::Leaders);
                    has_moved = true;
                }
            }
        }
    }

    fn service_exchange(&self, shard: usize, totals: &BTreeMap<u16, u64>) -> Option<Exchange> {
        let from = self.draft.lead[shard];
        if from == NONE || self.hot.contains_key(&from) || self.draft.is_full() {
            return None;
        }
        let slack = self
            .draft
            .leader_slack(totals.get(&self.service(shard))? * 2, self.nodes.len());
        let is_spare = |back: usize| totals.contains_key(&self.service(back)) && self.surplus(back, from) > 0;
        let is_fit = |exchange: &Exchange| exchange.back.is_none_or(is_spare) && !self.overloads(exchange);
        self.successors(shard)
            .filter(|&to| self.surplus(shard, to) > slack as i64)
            .filter_map(|to| self.exchanges(shard, to).find(is_fit))
            .max_by_key(|exchange| self.surplus(shard, exchange.to))
    }

    /// Whether the pass for load would reverse an exchange.
    fn overloads(&self, exchange: &Exchange) -> bool {
        let (there, back) = self.loads(exchange);
        let giver = (self.node_load(self.draft.lead[exchange.shard]) + back).saturating_sub(there);
        let taker = (self.node_load(exchange.to) + there).saturating_sub(back);
        self.limit.is_relief((taker, giver), (there, back)) || self.limit.is_relief((giver, taker), (back, there))
    }

    /// Overloaded nodes exchange busy shards for quiet ones.
    fn level_load(&mut self) {
        for from in self.nodes.clone() {
            if !self.limit.is_exceeded_by(self.node_load(from)) || self.hot.contains_key(&from) {
                continue;
            }
            let busiest: BTreeSet<(u64, usize)> = self.led_by(from).map(|shard| (self.load(shard), shard)).collect();
            for (_, shard) in busiest.into_iter().rev() {
                if self.draft.is_full() || !self.limit.is_exceeded_by(self.node_load(from)) {
                    break;
                }
                let exchanges = self
                    .successors(shard)
                    .flat_map(|to| self.exchanges(shard, to).take(CHOICE));
                let useful = exchanges.filter(|exchange| {
                    let nodes = (self.node_load(from), self.node_load(exchange.to));
                    self.limit.is_relief(nodes, self.loads(exchange))
                });
                if let Some(best) = useful.min_by_key(|exchange| (self.node_load(exchange.to), self.loads(exchange).1))
                {
                    self.exchange(best, Why::Load);
                }
            }
        }
    }
}

/// A leadership that goes to another node, and the one that comes back for it.
#[derive(Clone, Copy)]
struct Exchange {
    shard: usize,
    to: u32,
    back: Option<usize>,
}
