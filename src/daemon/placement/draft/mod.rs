//! The cluster as it will be: a compact copy of the view that the passes change step by step.
//!
//! Nodes and shards are numbered by their place in the view. A copy costs four bytes, so that a million shards with
//! three copies fit into some dozens of MiB beside the view.
mod changes;
mod copies;
mod hindrance;
mod nodes;
mod peers;
mod refuse;

use std::collections::{BTreeMap, BTreeSet};

use self::copies::{COPIES_MAX, Copies};
pub(super) use self::hindrance::Hindrance;
pub(super) use self::nodes::Metric;
use self::nodes::NodeDraft;
use self::refuse::{NoTarget, Obstacle, Refused};
use super::quorum::{Tolerance, majority, spare_zones};
use super::steps::{BlockCode, Goals, Note, PeakDisk, Plan, Range, Spread, Step, StepKind};
use super::view::{ClusterView, Health, Intent, Moved, NodeView, Rule};
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::shard_map::{Membership, ReplicaRole};

/// No node.
pub(super) const NONE: u32 = u32::MAX;

pub(super) struct Draft<'v> {
    has_broken_links: bool,
    pub view: &'v ClusterView,
    pub rules: Vec<Rule>,
    pub node: Vec<NodeDraft>,
    pub zones: Vec<String>,
    pub copies: Vec<Copies>,
    /// Leaders by node number, or [`NONE`].
    pub lead: Vec<u32>,
    /// Busy, unreadable, or changed by this plan so that what it will be is not known.
    pub locked: Vec<bool>,
    /// Shards by node; holds what is there and perhaps what was.
    pub held: Vec<Vec<u32>>,
    /// Nodes that may take copies, by zone, emptiest first.
    pub ladder: Vec<BTreeSet<(u64, u32)>>,
    pub metric: Metric,
    peers: peers::Peers,
    /// Whether steps keep the limit of [peers](peers).
    pub limits_peers: bool,
    /// Shard numbers and where their copies were lately.
    left: BTreeMap<u32, Vec<u32>>,
    cooling: BTreeSet<u32>,
    lead_cooling: BTreeSet<u32>,
    /// How often each shard has moved since an operator requested this plan; `None` if none did.
    requested_moves: Option<BTreeMap<(ShardId, Moved), u32>>,
    waives_cooldown: bool,
    mean: (u64, u64),
    steps: Vec<Step>,
    steps_max: usize,
    spread_bytes_left: u64,
    refused: BTreeMap<(BlockCode, Obstacle), Refused>,
    /// Nodes that would have helped but for their state.
    pub notes: Vec<Note>,
    bytes: u64,
    before: Spread,
    tolerance_before: Tolerance,
    lowest: Tolerance,
}

impl<'v> Draft<'v> {
    pub fn new(view: &'v ClusterView, goals: &Goals, intents: &[(NodeId, Intent)], running: &[Step]) -> Self {
        let mut zones: Vec<String> = Vec::new();
        let mut zone_of: BTreeMap<&str, u32> = BTreeMap::new();
        let mut node: Vec<NodeDraft> = Vec::with_capacity(view.nodes.len());
        for member in &view.nodes {
            let zone = *zone_of.entry(member.zone.as_str()).or_insert_with(|| {
                zones.push(member.zone.clone());
                zones.len() as u32 - 1
            });
            let intent = intents.iter().find(|(id, _)| *id == member.id);
            let mut member = member.clone();
            if let Some(&(_, intent)) = intent {
                member.intent = member.intent.max(intent);
            }
            node.push(NodeDraft::new(&member, zone, view));
        }
        let mut draft = Self {
            has_broken_links: view.nodes.iter().any(|node| !node.broken_links.is_empty()),
            rules: if view.rules.is_empty() {
                vec![Rule::default()]
            } else {
                view.rules.clone()
            },
            held: vec![Vec::new(); node.len()],
            peers: peers::Peers::new(node.len()),
            limits_peers: false,
            ladder: vec![BTreeSet::new(); zones.len()],
            copies: Vec::with_capacity(view.shards.len()),
            lead: Vec::with_capacity(view.shards.len()),
            locked: Vec::with_capacity(view.shards.len()),
            view,
            node,
            zones,
            metric: Metric::Fill,
            left: BTreeMap::new(),
            cooling: BTreeSet::new(),
            lead_cooling: BTreeSet::new(),
            requested_moves: None,
            waives_cooldown: false,
            mean: (0, 0),
            steps: Vec::new(),
            steps_max: goals.steps_max.unwrap_or(usize::MAX),
            spread_bytes_left: goals.bytes_max.unwrap_or(u64::MAX),
            refused: BTreeMap::new(),
            notes: Vec::new(),
            bytes: 0,
            before: Spread::default(),
            tolerance_before: Tolerance::default(),
            lowest: Tolerance::UNBOUNDED,
        };
        draft.read_shards();
        draft.read_recent();
        draft.reserve(running);
        draft.limits_peers = draft.peers.is_limit_useful();
        let mut tolerance = Tolerance::UNBOUNDED;
        for shard in 0..draft.copies.len() {
            tolerance = tolerance.with(draft.spare(shard));
            let copies = &draft.copies[shard];
            tolerance.without_quorum += u64::from(copies.good() < majority(copies.voters()));
        }
        (draft.tolerance_before, draft.lowest) = (tolerance.or_zero(), tolerance);
        draft.weigh();
        draft.before = draft.spread();
        draft.compare_by(Metric::Fill);
        draft
    }

    fn read_shards(&mut self) {
        let view = self.view;
        for (at, shard) in view.shards.iter().enumerate() {
            let mut copies = Copies::default();
            let mut fits = true;
            for replica in &shard.replicas {
                let number = match view.node_index(replica.node) {
                    Some(number) => number,
                    None => self.ghost(replica.node),
                };
                let is_voter = replica.role == ReplicaRole::Voter;
                let is_good = is_voter && replica.is_caught_up && self.node[number].is_there;
                fits &= copies.put(number as u32, is_voter, is_good);
                self.held[number].push(at as u32);
                self.node[number].replicas += 1;
                self.node[number].bytes += shard.bytes;
            }
            let lead = shard.leader.and_then(|id| view.node_index(id)).unwrap_or(NONE as usize) as u32;
            if lead != NONE {
                self.node[lead as usize].leaders += 1;
                self.node[lead as usize].load += shard.load;
            }
            if self.copies.last().is_none_or(|last| last.nodes() != copies.nodes()) {
                self.peers.connect(copies.nodes());
            }
            self.copies.push(copies);
            self.lead.push(lead);
            self.locked.push(shard.is_busy || !fits);
            if !fits {
                self.refuse(BlockCode::TooManyCopies, Obstacle::Shard(at as u32), at);
            }
        }
    }

    /// A node that is no member and yet holds copies: a removed one may appear nowhere for long.
    fn ghost(&mut self, id: NodeId) -> usize {
        if let Some(at) = self.node[self.view.nodes.len()..].iter().position(|node| node.id == id) {
            return self.view.nodes.len() + at;
        }
        let mut member = NodeView::up(id, "", 0);
        member.membership = Membership::Gone;
        member.health = Health::Down;
        if self.zones.is_empty() {
            self.zones.push(String::new());
            self.ladder.push(BTreeSet::new());
        }
        self.node.push(NodeDraft::new(&member, 0, self.view));
        self.held.push(Vec::new());
        self.node.len() - 1
    }

    fn read_recent(&mut self) {
        if self.view.recent.is_empty() {
            return;
        }
        let wanted: BTreeSet<ShardId> = self.view.recent.iter().map(|recent| recent.shard).collect();
        let mut at_of: BTreeMap<ShardId, u32> = BTreeMap::new();
        for (at, shard) in self.view.shards.iter().enumerate() {
            if wanted.contains(&shard.id) {
                at_of.insert(shard.id, at as u32);
            }
        }
        let mut trips: BTreeSet<(u32, NodeId, NodeId)> = BTreeSet::new();
        for recent in &self.view.recent {
            let Some(&at) = at_of.get(&recent.shard) else { continue };
            let is_fresh = recent.at_ms.saturating_add(self.view.settings.cooldown_ms) > self.view.now_ms;
            match recent.what {
                Moved::Replica => {
                    if is_fresh {
                        self.cooling.insert(at);
                    }
                    if let Some(from) = self.view.node_index(recent.from) {
                        self.left.entry(at).or_default().push(from as u32);
                    }
                    if trips.contains(&(at, recent.to, recent.from)) {
                        let (from, to) = (recent.to, recent.from);
                        self.notes.push(Note {
                            code: "BACK_AND_FORTH".to_owned(),
                            text: format!(
                                "{} went from {from} to {to} and back, so it is in cooldown",
                                recent.shard
                            ),
                        });
                    }
                    trips.insert((at, recent.from, recent.to));
                }
                Moved::Leader if is_fresh => {
                    self.lead_cooling.insert(at);
                }
                Moved::Leader => {}
            }
        }
    }

    /// Takes in what runs already: its shards are left alone, its room is taken.
    fn reserve(&mut self, running: &[Step]) {
        if running.is_empty() {
            return;
        }
        let touched: BTreeSet<ShardId> = running.iter().flat_map(Step::shards).collect();
        let mut at_of = BTreeMap::new();
        for (at, shard) in self.view.shards.iter().enumerate() {
            if touched.contains(&shard.id) {
                self.locked[at] = true;
                at_of.insert(shard.id, at);
            }
        }
        for step in running {
            let index = |id| self.view.node_index(id);
            // A step that is half done has its copy already, or has given up the other one: both are counted.
            let has = |node: usize| {
                at_of
                    .get(&step.shard)
                    .is_some_and(|&at| self.copies[at].has(node as u32))
            };
            let arrives = step.receiver().and_then(index).filter(|&node| !has(node));
            let leaves = match step.kind {
                StepKind::SwapReplica { from, .. } => index(from),
                StepKind::RemoveReplica { node } => index(node),
                _ => None,
            };
            let leaves = leaves.filter(|&node| has(node));
            if let Some(at) = arrives {
                if let Some(&shard) = at_of.get(&step.shard) {
                    let staying = self.copies[shard]
                        .nodes()
                        .iter()
                        .filter(|&&node| Some(node as usize) != leaves);
                    self.peers.connect(&Vec::from_iter(staying.copied().chain([at as u32])));
                }
                let node = &mut self.node[at];
                node.replicas += 1;
                node.bytes += step.bytes;
                node.used += step.bytes;
                node.peak = node.peak.max(node.used);
            }
            if let Some(at) = leaves {
                self.node[at].replicas = self.node[at].replicas.saturating_sub(1);
                self.node[at].bytes = self.node[at].bytes.saturating_sub(step.bytes);
            }
            if let StepKind::TransferLeader { from, to } = step.kind {
                let load = at_of.get(&step.shard).map_or(0, |&at| self.view.shards[at].load);
                if let Some(at) = index(from) {
                    self.node[at].leaders = self.node[at].leaders.saturating_sub(1);
                    self.node[at].load = self.node[at].load.saturating_sub(load);
                }
                if let Some(at) = index(to) {
                    self.node[at].leaders += 1;
                    self.node[at].load += load;
                    if let Some(&shard) = at_of.get(&step.shard) {
                        self.lead[shard] = at as u32;
                    }
                }
            }
        }
    }

    pub fn rule(&self, shard: usize) -> &Rule {
        let at = usize::from(self.view.shards[shard].rule).min(self.rules.len() - 1);
        &self.rules[at]
    }

    /// Copies wanted.
    pub fn wanted(&self, shard: usize) -> usize {
        (self.rule(shard).replicas as usize).clamp(1, COPIES_MAX - 1)
    }

    pub fn bytes_of(&self, shard: usize) -> u64 {
        self.view.shards[shard].bytes
    }

    /// Copies in `zone`, without the one on `without`.
    pub fn in_zone(&self, shard: usize, zone: u32, without: u32) -> u32 {
        let nodes = self.copies[shard].nodes().iter();
        nodes
            .filter(|&&node| node != without && self.node[node as usize].zone == zone)
            .count() as u32
    }

    /// In how many zones there are copies, without the one on `without`.
    pub fn zones_of(&self, shard: usize, without: u32) -> u32 {
        let mut seen = [NONE; COPIES_MAX];
        let mut count = 0;
        for &node in self.copies[shard].nodes().iter().filter(|&&node| node != without) {
            let zone = self.node[node as usize].zone;
            if !seen[..count].contains(&zone) {
                seen[count] = zone;
                count += 1;
            }
        }
        count as u32
    }

    /// Nodes and zones that the shard can still lose.
    pub fn spare(&self, shard: usize) -> (u32, u32) {
        let copies = &self.copies[shard];
        let mut zones = [NONE; COPIES_MAX];
        let mut counts = [0; COPIES_MAX];
        let mut len = 0;
        let good = copies.nodes().iter().copied().filter(|&node| copies.is_good(node));
        let cut_off = match self.has_broken_links {
            true => self.view.cut_off(good.clone().map(|node| self.node[node as usize].id)),
            false => Vec::new(),
        };
        for node in good.filter(|&node| !cut_off.contains(&self.node[node as usize].id)) {
            let zone = self.node[node as usize].zone;
            let at = zones[..len].iter().position(|&z| z == zone).unwrap_or(len);
            zones[at] = zone;
            counts[at] += 1;
            len = len.max(at + 1);
        }
        let spare = copies
            .good()
            .saturating_sub(majority(copies.voters()) + cut_off.len() as u32);
        (spare, spare_zones(&mut counts[..len], copies.voters()))
    }

    pub fn fits(&self, node: u32, bytes: u64) -> bool {
        let node = &self.node[node as usize];
        node.used.saturating_add(bytes) <= node.limit
    }

    /// Whether the shard may be moved for evenness' sake: all is well with it and it was not moved just now.
    pub fn may_move(&self, shard: usize) -> bool {
        !self.locked[shard] && self.is_whole(shard) && !self.cooling.contains(&(shard as u32))
    }

    /// Whether the shard has the wanted number of replicas, all of them caught-up voters.
    fn is_whole(&self, shard: usize) -> bool {
        let copies = &self.copies[shard];
        copies.good() as usize == copies.len() && copies.len() == self.wanted(shard)
    }

    /// Whether it was there lately.
    pub fn came_from(&self, shard: usize, node: u32) -> bool {
        !self.left.is_empty() && self.left.get(&(shard as u32)).is_some_and(|left| left.contains(&node))
    }

    /// Where a new copy goes: the zone with the fewest copies, in it the emptiest node or a [peer](peers). `leaving` goes away for it.
    pub fn choose(&self, shard: usize, leaving: u32, zones_wanted: u32) -> Result<u32, NoTarget> {
        if self.copies[shard].len() == COPIES_MAX {
            return Err(NoTarget::Node);
        }
        let bytes = self.bytes_of(shard);
        let mut best: Option<(bool, u32, u64, u32)> = None;
        let mut full: Option<(bool, u32, u64, u32)> = None;
        for (zone, rungs) in self.ladder.iter().enumerate() {
            let count = self.in_zone(shard, zone as u32, leaving);
            for &(score, node) in rungs {
                if self.copies[shard].has(node) {
                    continue;
                }
                let is_cut_off = self.is_cut_from(shard, leaving, node);
                let candidate = (is_cut_off, count, score, node);
                if self.fits(node, bytes) {
                    best = Some(best.map_or(candidate, |best| best.min(candidate)));
                    match is_cut_off {
                        true => continue,
                        false => break,
                    }
                }
                full = Some(full.map_or(candidate, |full| full.min(candidate)));
            }
        }
        let have = self.zones_of(shard, leaving);
        let enough = |count: u32| have + u32::from(count == 0) >= zones_wanted;
        match (best, full) {
            (Some((_, count, _, node)), _) if enough(count) => Ok(self.prefer_peer(shard, leaving, node)),
            (_, Some((_, count, _, node))) if enough(count) => Err(NoTarget::Disk(node)),
            (None, None) => Err(NoTarget::Node),
            _ => Err(NoTarget::Zone),
        }
    }

    /// Whether a node has a broken link to the shard's leader, or to one of its replicas other than the `leaving` one.
    pub(crate) fn is_cut_from(&self, shard: usize, leaving: u32, node: u32) -> bool {
        let id = |at: u32| self.node[at as usize].id;
        let mut others = self.copies[shard]
            .nodes()
            .iter()
            .filter(|&&other| other != leaving || other == self.lead[shard]);
        self.has_broken_links && others.any(|&other| self.view.is_link_broken(id(node), id(other)))
    }

    /// Who should lead: a good voter that may, in the rule's zone if there is one, with the least to do.
    pub fn follower(&self, shard: usize, without: u32) -> Option<u32> {
        let copies = &self.copies[shard];
        let zone = self.rule(shard).leader_zone.as_deref();
        let fit = |&&at: &&u32| at != without && copies.is_good(at) && self.node[at as usize].may_lead;
        copies.nodes().iter().filter(fit).copied().min_by_key(|&at| {
            let node = &self.node[at as usize];
            let elsewhere = zone.is_some_and(|zone| self.zones[node.zone as usize] != zone);
            (elsewhere, node.leaders, node.load, at)
        })
    }

    pub fn is_full(&self) -> bool {
        self.steps.len() >= self.steps_max
    }

    /// Whether evenness may still cost so much; asked before each move for its sake.
    pub fn spend(&mut self, bytes: u64) -> bool {
        let is_enough = bytes <= self.spread_bytes_left && !self.is_full();
        if is_enough {
            self.spread_bytes_left -= bytes;
        }
        is_enough
    }

    fn spread(&self) -> Spread {
        let nodes: Vec<&NodeDraft> = self.node.iter().filter(|node| node.is_target).collect();
        let range = |of: fn(&NodeDraft) -> u64| Range::of(nodes.iter().map(|node| of(node)));
        Spread {
            nodes: nodes.len() as u64,
            replicas: range(|node| node.replicas),
            bytes: range(|node| node.bytes),
            leaders: range(|node| node.leaders),
            load: range(|node| node.load),
            disk_permille: range(|node| permille(node.used, node.total)),
        }
    }

    /// The plan, with the words for what was refused.
    pub fn finish(mut self) -> Plan {
        let after = self.spread();
        let mut tolerance_after = Tolerance::UNBOUNDED;
        for shard in 0..self.copies.len() {
            tolerance_after = tolerance_after.with(self.spare(shard));
            let copies = &self.copies[shard];
            tolerance_after.without_quorum += u64::from(copies.good() < majority(copies.voters()));
        }
        let disk = |node: &NodeDraft| PeakDisk {
            node: node.id,
            peak: node.peak,
            after: node.used,
            total: node.total,
        };
        let members = self.view.nodes.len();
        Plan {
            version: self.view.version,
            refusals: self.words(),
            before: std::mem::take(&mut self.before),
            after,
            bytes: self.bytes,
            disks: self.node[..members].iter().map(disk).collect(),
            tolerance_before: self.tolerance_before,
            tolerance_lowest: Tolerance {
                without_quorum: self.tolerance_before.without_quorum,
                ..self.lowest
            }
            .or_zero(),
            tolerance_after: tolerance_after.or_zero(),
            time_ms: self.time(),
            notes: self.notes,
            steps: self.steps,
        }
    }

    /// The busiest node decides; half as much again for waiting on each other.
    fn time(&self) -> (u64, u64) {
        let pace = self.view.settings.pace;
        let of = |node: &NodeDraft| {
            let copying = node.sent.max(node.received) / (pace.bytes_per_second() / 1000).max(1);
            let steps = node.units.div_ceil(super::price::UNITS_PER_COPY.into());
            copying.max(steps * STEP_MS / u64::from(pace.copies_per_node()))
        };
        let busiest = self.node.iter().map(of).max().unwrap_or(0);
        let light = self.steps.iter().filter(|step| step.receiver().is_none()).count() as u64;
        let light = light * LIGHT_STEP_MS / self.view.nodes.len().max(1) as u64;
        let low = busiest + light;
        (low, low + low / 2)
    }
}

/// A step's own time beside the copying: catching up, the joint change, the removal. Unit: ms.
const STEP_MS: u64 = 400;
/// A transfer, split or merge. Unit: ms.
const LIGHT_STEP_MS: u64 = 50;

fn permille(part: u64, whole: u64) -> u64 {
    (u128::from(part) * 1000).checked_div(u128::from(whole)).unwrap_or(0) as u64
}
