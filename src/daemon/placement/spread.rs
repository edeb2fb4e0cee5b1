//! Evenness: copies by number, then by bytes; load, where leadership transfers do not suffice.
//!
//! Each pass takes from the fullest node and gives to the emptiest that may take it, zones permitting. It begins when a
//! node is further from its share than the band allows and ends well inside the band, so that the next plan finds
//! nothing to do. A later pass never takes a node out of the band of an earlier one.
use std::collections::BTreeSet;

use super::draft::{Draft, Metric};
use super::load::LoadLimit;
use super::steps::Why;

/// Shards looked at for one move, beyond those that can't be moved: the best of them goes. Unit: shards.
const CHOICE: usize = 16;
/// Nodes of one zone tried as a target before the zone counts as barren for the node that gives. Unit: nodes.
const TARGETS: usize = 4;
/// Passes that keep the limit of peers, before one that ignores it.
const LIMITED_PASSES: usize = 8;
/// Led shards looked at for one move for load. Unit: shards.
const LEAD_CHOICE: usize = 64;
/// A smaller difference between two nodes is not worth a move. Unit: bytes.
pub(crate) const BYTES_FLOOR: u128 = 8 << 20;

/// How far from its share a node may be.
#[derive(Debug, Clone, Copy)]
struct Band {
    mean: u64,
    /// Further away, spreading begins.
    outer: u64,
    /// Two nodes that differ by no more are even.
    inner: u64,
}

impl Band {
    fn holds(&self, score: u64) -> bool {
        score.abs_diff(self.mean) <= self.outer
    }
}

/// Which shards fit a move.
struct Wanted {
    ideal: u64,
    min: u64,
    /// Exclusive.
    max: u64,
}

/// What one pass remembers between its moves.
struct Search {
    /// Where the next look at each node's shards begins.
    cursor: Vec<usize>,
    /// Nodes, and zones that can take nothing from them.
    barren: BTreeSet<(u32, u32)>,
    /// Pairs of nodes between which each move would make new peers.
    apart: BTreeSet<(u32, u32)>,
    /// Only moves that make no new peers are wanted.
    keeps_peers: bool,
}

impl Draft<'_> {
    /// Evens out the number of copies.
    pub fn spread_replicas(&mut self) {
        self.level(Metric::Replicas, Why::Replicas);
        // Shards in cooldown move only if the others do not suffice.
        if self.waive_cooldown(true) {
            self.level(Metric::Replicas, Why::Replicas);
            self.waive_cooldown(false);
        }
    }

    /// Evens out bytes.
    pub fn spread_bytes(&mut self) {
        self.level(Metric::Bytes, Why::Bytes);
    }

    /// Whether every node is so near its share that no pass begins.
    pub(super) fn is_within_band(&self, metric: Metric) -> bool {
        let band = self.band(metric);
        self.targets().all(|at| band.holds(self.score(metric, at)))
    }

    fn band(&self, metric: Metric) -> Band {
        let (mut copies, mut bytes, mut weight) = (0u128, 0u128, 0u128);
        for at in self.targets() {
            let node = &self.node[at as usize];
            copies += u128::from(node.replicas);
            bytes += u128::from(node.bytes);
            weight += u128::from(node.weight);
        }
        let percent = u64::from(self.view.settings.hysteresis_percent);
        let weight = weight.max(1);
        // One copy, or one copy's bytes, as a score.
        let (mean, unit, percent) = match metric {
            Metric::Bytes => (
                bytes * 1000 / weight,
                (bytes / copies.max(1)).max(BYTES_FLOOR),
                percent * 2,
            ),
            _ => (copies * 1_000_000 / weight, 1000, percent),
        };
        let (mean, unit) = (mean as u64, unit as u64);
        // The less that a node may give, the more nodes it takes to fill another, and each of them brings new peers.
        let inner_part = if self.has_sets() { 100 } else { 250 };
        Band {
            mean,
            outer: (mean / 100 * percent).max(unit * 2),
            inner: (mean / inner_part * percent).max(unit),
        }
    }

    fn level(&mut self, metric: Metric, why: Why) {
        let limits_peers = self.limits_peers;
        // A node at the limit of peers takes more than their surplus from the nodes near it, and the next pass refills those.
        for _ in 0..LIMITED_PASSES {
            if !limits_peers || !self.level_once(metric, why) {
                break;
            }
        }
        self.limits_peers = false;
        self.level_once(metric, why);
        self.limits_peers = limits_peers;
    }

    /// Returns whether it moved anything.
    fn level_once(&mut self, metric: Metric, why: Why) -> bool {
        self.compare_by(metric);
        let band = self.band(metric);
        let mut hot: BTreeSet<(u64, u32)> = self.targets().map(|at| (self.score(metric, at), at)).collect();
        if self.is_within_band(metric) {
            return false;
        }
        let copies = self.band(Metric::Replicas);
        let mut search = Search {
            cursor: vec![0; self.node.len()],
            barren: BTreeSet::new(),
            apart: BTreeSet::new(),
            keeps_peers: false,
        };
        let mut moves_left = self.copies.len() * 4 + 64;
        let mut has_moved = false;
        while let Some(&(score, from)) = hot.last() {
            moves_left -= 1;
            if moves_left == 0 || self.is_full() {
                break;
            }
            let Some(changed) = self.relieve(metric, why, band, copies, from, &mut search) else {
                hot.remove(&(score, from));
                continue;
            };
            has_moved = true;
            for (before, node) in changed {
                if hot.remove(&(before, node)) {
                    hot.insert((self.score(metric, node), node));
                }
            }
        }
        has_moved
    }

    /// Moves something from `from`, or from a node that is about as full, to a node that has less. Returns both nodes, with the scores
    /// that they had.
    fn relieve(
        &mut self,
        metric: Metric,
        why: Why,
        band: Band,
        copies: Band,
        from: u32,
        search: &mut Search,
    ) -> Option<[(u64, u32); 2]> {
        let mine = self.score(metric, from);
        let coldest = |(zone, rungs): (usize, &BTreeSet<(u64, u32)>)| Some((rungs.first()?.0, zone as u32));
        let mut zones: Vec<(u64, u32)> = self.ladder.iter().enumerate().filter_map(coldest).collect();
        zones.sort_unstable();
        for (least, zone) in zones {
            if mine.saturating_sub(least) <= band.inner {
                return None;
            }
            if search.barren.contains(&(from, zone)) {
                continue;
            }
            for (theirs, to) in self.emptiest(zone) {
                if to == from || mine.saturating_sub(theirs) <= band.inner {
                    break;
                }
                let near = self.pairs_near(metric, band, (from, to), search).into_iter();
                for ((giver, taker), keeps_peers) in near.map(|pair| (pair, true)).chain([((from, to), false)]) {
                    let before = [giver, taker].map(|node| (self.score(metric, node), node));
                    search.keeps_peers = keeps_peers;
                    let is_done = match metric {
                        Metric::Bytes => self.even_bytes(why, copies, giver, taker, search),
                        _ => self.even_copies(why, giver, taker, search),
                    };
                    if is_done {
                        return Some(before);
                    }
                    search.apart.extend(keeps_peers.then_some((giver, taker)));
                }
            }
            search.barren.insert((from, zone));
        }
        None
    }

    /// The targets to try in a zone, with their scores. Nodes at the limit of peers can take from few others, so they do not use up the tries.
    fn emptiest(&self, zone: u32) -> Vec<(u64, u32)> {
        let mut open = 0;
        let rungs = self.ladder[zone as usize].iter().copied().take(TARGETS * 16);
        Vec::from_iter(rungs.take_while(|&(_, node)| {
            open += usize::from(!self.is_at_peer_limit(node));
            open <= TARGETS
        }))
    }

    /// Pairs that are about as uneven as `from` and `to`, and where a move may make no new peers.
    fn pairs_near(&self, metric: Metric, band: Band, (from, to): (u32, u32), search: &Search) -> Vec<(u32, u32)> {
        let score = |node: u32| self.score(metric, node);
        let givers = self.near(to).filter(|&giver| score(giver) + band.inner > score(from));
        let takers = self.near(from).filter(|&taker| score(taker) < score(to) + band.inner);
        let pairs = givers.map(|giver| (giver, to)).chain(takers.map(|taker| (from, taker)));
        let is_open = |&(giver, taker): &(u32, u32)| {
            score(giver) > score(taker) + band.inner && !search.apart.contains(&(giver, taker))
        };
        pairs.filter(is_open).take(TARGETS * 4).collect()
    }

    fn even_copies(&mut self, why: Why, from: u32, to: u32, search: &mut Search) -> bool {
        let (a, b) = (&self.node[from as usize], &self.node[to as usize]);
        // On a small disk one replica can outweigh the difference, and the next plan would move one back.
        if (b.replicas + 1) * a.weight >= a.replicas * b.weight {
            return false;
        }
        // Many more will follow until both are even: each takes its part of the difference in bytes along.
        let gap = a.bytes.saturating_sub(b.bytes);
        let wanted = Wanted {
            ideal: gap / a.replicas.saturating_sub(b.replicas).max(1),
            min: 0,
            max: u64::MAX,
        };
        match self.find(from, to, &wanted, search) {
            Some(shard) => self.spend(self.bytes_of(shard)) && self.do_move(shard, from, to, why),
            None => false,
        }
    }

    fn even_bytes(&mut self, why: Why, copies: Band, from: u32, to: u32, search: &mut Search) -> bool {
        let (a, b) = (&self.node[from as usize], &self.node[to as usize]);
        let (heavy, light) = (u128::from(a.weight), u128::from(b.weight));
        // What makes both even, by their weights.
        let above = u128::from(a.bytes) * light;
        let below = u128::from(b.bytes) * heavy;
        let half = (above.saturating_sub(below) / (heavy + light)) as u64;
        let mean = a.bytes / a.replicas.max(1);
        let least = (half / 16).min(mean / 4);
        let after = |count: u64, weight: u64| count * 1_000_000 / weight;
        let keeps_copies = copies.holds(after(b.replicas + 1, b.weight))
            && copies.holds(after(a.replicas.saturating_sub(1), a.weight));
        if keeps_copies {
            let wanted = Wanted {
                ideal: half,
                min: least,
                max: half * 2,
            };
            if let Some(shard) = self.find(from, to, &wanted, search) {
                return self.spend(self.bytes_of(shard)) && self.do_move(shard, from, to, why);
            }
        }
        // A large one there for a small one back.
        let small = Wanted {
            ideal: 0,
            min: 0,
            max: u64::MAX,
        };
        let Some(back) = self.find(to, from, &small, search) else {
            return false;
        };
        let small = self.bytes_of(back);
        let large = Wanted {
            ideal: half + small,
            min: small + least,
            max: small + half * 2,
        };
        let Some(there) = self.find(from, to, &large, search) else {
            return false;
        };
        if there == back || !self.spend(self.bytes_of(there) + small) {
            return false;
        }
        self.do_move(there, from, to, why) && self.do_move(back, to, from, why)
    }

    fn do_move(&mut self, shard: usize, from: u32, to: u32, why: Why) -> bool {
        self.swap(shard, from, to, None, why);
        true
    }

    /// A shard on `from` that may go to `to`, of a size near the ideal.
    fn find(&self, from: u32, to: u32, wanted: &Wanted, search: &mut Search) -> Option<usize> {
        let held = &self.held[from as usize];
        let start = search.cursor[from as usize] % held.len().max(1);
        let mut best: Option<(u64, usize)> = None;
        let mut seen = 0;
        for step in 0..held.len() {
            let at = (start + step) % held.len();
            let shard = held[at] as usize;
            let bytes = self.bytes_of(shard);
            let adds_peers = match search.keeps_peers {
                true => self.new_peers(shard, from, to) > 0,
                false => self.exceeds_peer_limit(shard, from, to),
            };
            if bytes < wanted.min || bytes >= wanted.max || adds_peers || !self.may_go(shard, from, to) {
                continue;
            }
            let candidate = (bytes.abs_diff(wanted.ideal), shard);
            best = Some(best.map_or(candidate, |best| best.min(candidate)));
            seen += 1;
            if seen == CHOICE {
                search.cursor[from as usize] = at + 1;
                break;
            }
        }
        best.map(|(_, shard)| shard)
    }

    /// Whether a copy may go from one to the other for evenness' sake: no zone worse, no disk too full, not pinned here,
    /// not where it came from.
    fn may_go(&self, shard: usize, from: u32, to: u32) -> bool {
        self.copies[shard].has(from) && self.move_hindrance(shard, from, to).is_none()
    }

    /// Moves busy shards with their lead off nodes that transfers could not relieve.
    pub fn spread_load(&mut self) {
        let nodes: Vec<u32> = self.targets().filter(|&at| self.node[at as usize].may_lead).collect();
        let bands = (self.band(Metric::Replicas), self.band(Metric::Bytes));
        let limit = LoadLimit::for_moves(self);
        let mut moves_left = nodes.len() * 2;
        let mut rank: BTreeSet<(u64, u32)> = nodes.iter().map(|&at| (self.node[at as usize].load, at)).collect();
        let mut hot: Vec<u32> = rank
            .iter()
            .rev()
            .take_while(|(load, _)| limit.is_exceeded_by(*load))
            .map(|&(_, at)| at)
            .collect();
        while let Some(from) = hot.first().copied() {
            if moves_left == 0 || self.is_full() {
                break;
            }
            moves_left -= 1;
            let found = self.find_load_move(from, limit, bands, &rank);
            let Some((shard, to)) = found.filter(|&(shard, _)| self.spend(self.bytes_of(shard))) else {
                hot.remove(0);
                continue;
            };
            rank.remove(&(self.node[from as usize].load, from));
            rank.remove(&(self.node[to as usize].load, to));
            self.swap(shard, from, to, Some(to), Why::Load);
            rank.insert((self.node[from as usize].load, from));
            rank.insert((self.node[to as usize].load, to));
        }
    }

    fn find_load_move(
        &self,
        from: u32,
        limit: LoadLimit,
        (copies, bytes): (Band, Band),
        rank: &BTreeSet<(u64, u32)>,
    ) -> Option<(usize, u32)> {
        let mine = self.node[from as usize].load;
        // Neither node leaves the bands of the passes before, or they would send it back.
        let keeps = |at: u32, count: u64, held: u64| {
            let weight = self.node[at as usize].weight;
            copies.holds(count * 1_000_000 / weight)
                && bytes.holds((u128::from(held) * 1000 / u128::from(weight)) as u64)
        };
        let held = self.held[from as usize].iter().map(|&shard| shard as usize);
        let mut busy: Vec<(u64, usize)> = held
            .filter(|&shard| self.lead[shard] == from)
            .map(|shard| (self.view.shards[shard].load, shard))
            .filter(|&(load, _)| load > limit.mean / 20)
            .collect();
        busy.sort_unstable_by(|a, b| b.cmp(a));
        for (load, shard) in busy.into_iter().take(LEAD_CHOICE) {
            for &(theirs, to) in rank.iter().take(TARGETS * 4) {
                if !limit.is_relief((mine, theirs), (load, 0)) {
                    break;
                }
                let (giver, taker, size) = (&self.node[from as usize], &self.node[to as usize], self.bytes_of(shard));
                let keeps_even = keeps(from, giver.replicas.saturating_sub(1), giver.bytes.saturating_sub(size))
                    && keeps(to, taker.replicas + 1, taker.bytes + size);
                if keeps_even && self.may_go(shard, from, to) && self.lead_hindrance(shard, to).is_none() {
                    return Some((shard, to));
                }
            }
        }
        None
    }
}
