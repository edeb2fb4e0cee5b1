//! Chooses lanes for the planner's steps, and plans the moves within hosts.
use std::collections::{BTreeMap, BTreeSet};

use super::Spread;
use crate::plan::{Goals, SplitBy, Step, StepKind, Why};
use crate::quorum::{Quorum, majority};
use crate::view::{ClusterView, Moved, NodeView, RecentMove, ShardView};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::lanes::are_paired;
use isx_protocol::shard_map::ReplicaRole;

/// From this utilization on, a lane gives up load. Below it, larger batches are worth more than another core.
const BUSY: u64 = 700;
/// Below this utilization of all its lanes, a host's small shards may merge again.
const QUIET: u64 = 250;
/// The least relief for which a shard is copied, as utilization.
const RELIEF_MIN: u64 = 100;
/// Fewer requests a second do not explain a busy lane. It probably waits for a CPU, and splits would never end.
const SPLIT_LOAD_MIN: u64 = 20;
/// The time over which hosts measure utilization.
const MEASURED_MS: u64 = 10_000;
/// A smaller difference between two lanes is not worth a move.
const BYTES_GAP_MIN: u64 = 256 << 20;

#[derive(Default)]
struct Lane {
    /// It may take replicas.
    is_open: bool,
    utilization: u64,
    /// Of all its replicas, also those that it does not lead.
    load: u64,
    bytes: u64,
    /// Indexes into the view's shards.
    shards: Vec<usize>,
}

impl Lane {
    /// The part of its utilization that is due to one of its shards.
    fn share_of(&self, shard: &ShardView) -> u64 {
        (u128::from(self.utilization) * u128::from(shard.load) / u128::from(self.load.max(1))) as u64
    }
}

pub(super) struct Lanes<'v> {
    pub(super) view: &'v ClusterView,
    is_scatter: bool,
    /// The lanes that running steps copy their shards into.
    pub(super) receivers: BTreeMap<ShardId, NodeId>,
    lanes: BTreeMap<NodeId, Lane>,
    /// The lanes of each host that stay, in order.
    hosts: BTreeMap<NodeId, Vec<NodeId>>,
    /// Hosts whose measurements do not yet show the latest moves between their lanes.
    changing: BTreeSet<NodeId>,
    /// For each replica that lately changed lanes on its host, the lane that it left.
    origins: BTreeMap<(ShardId, NodeId), NodeId>,
    taken: BTreeSet<ShardId>,
    /// Shards whose right neighbours move into their lanes.
    merge_targets: BTreeSet<ShardId>,
    /// How many more copies each host may receive.
    room: BTreeMap<NodeId, u32>,
    steps: Vec<Step>,
}

impl<'v> Lanes<'v> {
    pub(super) fn new(view: &'v ClusterView, spread: Spread<'_>, running: &[Step]) -> Self {
        let (mut lanes, mut hosts) = (BTreeMap::new(), BTreeMap::<NodeId, Vec<NodeId>>::new());
        for node in &view.nodes {
            let share = match spread {
                Spread::AsNeeded(utilization) => utilization
                    .get(&node.id.host())
                    .and_then(|shares| shares.get(node.id.lane() as usize)),
                Spread::ByCount => None,
            };
            let lane = Lane {
                is_open: node.is_target(),
                utilization: share.map_or(0, |&share| share.into()),
                ..Lane::default()
            };
            lanes.insert(node.id, lane);
            if node.id.lane() == 0 || !node.is_leaving() {
                hosts.entry(node.id.host()).or_default().push(node.id);
            }
        }
        let is_fresh =
            |moved: &&RecentMove| moved.from.host() == moved.to.host() && moved.at_ms + MEASURED_MS > view.now_ms;
        let is_within =
            |step: &&Step| matches!(step.kind, StepKind::SwapReplica { from, to, .. } if from.host() == to.host());
        let mut moved = BTreeSet::from_iter(view.recent.iter().filter(is_fresh).map(|moved| moved.shard));
        moved.extend(running.iter().filter(is_within).map(|step| step.shard));
        let mut changing = BTreeSet::new();
        for (index, shard) in view.shards.iter().enumerate() {
            if shard.load > 0 && moved.contains(&shard.id) {
                changing.extend(shard.replicas.iter().map(|replica| replica.node.host()));
            }
            for replica in &shard.replicas {
                if let Some(lane) = lanes.get_mut(&replica.node) {
                    lane.load += shard.load;
                    lane.bytes += shard.bytes;
                    lane.shards.push(index);
                }
            }
        }
        Self {
            view,
            is_scatter: matches!(spread, Spread::ByCount),
            receivers: running
                .iter()
                .filter_map(|step| Some((step.shard, step.receiver()?)))
                .collect(),
            lanes,
            hosts,
            changing,
            origins: view
                .recent
                .iter()
                .filter(|moved| moved.what == Moved::Replica && moved.from.host() == moved.to.host())
                .map(|moved| ((moved.shard, moved.to), moved.from))
                .collect(),
            taken: BTreeSet::new(),
            merge_targets: BTreeSet::new(),
            room: BTreeMap::new(),
            steps: Vec::new(),
        }
    }

    pub(super) fn is_quiet(&self, host: NodeId) -> bool {
        self.of(host).iter().all(|lane| self.lanes[lane].utilization < QUIET)
    }

    pub(super) fn is_open(&self, lane: NodeId) -> bool {
        self.lanes[&lane].is_open
    }

    pub(super) fn of(&self, host: NodeId) -> &[NodeId] {
        self.hosts.get(&host.host()).map_or(&[], Vec::as_slice)
    }

    pub(super) fn are_paired(&self, a: NodeId, b: NodeId) -> bool {
        are_paired((a, self.of(a).len()), (b, self.of(b).len()))
    }

    /// The lane that a shard's other replicas follow: that of its newest one on the largest hosts. The leader cannot serve for
    /// this, because it hands over before it moves.
    ///
    /// A replica that had no choice comes last: its own lane was removed, or it began in lane 0, the only lane of a host that has just
    /// joined. Following it would undo the spread on the other hosts.
    pub(super) fn model(&self, shard: &ShardView) -> Option<NodeId> {
        let had_choice = |lane: NodeId| match self.origins.get(&(shard.id, lane)) {
            Some(origin) => self.of(lane).contains(origin),
            None => lane.lane() > 0,
        };
        let open = shard
            .replicas
            .iter()
            .filter(|replica| self.lanes.get(&replica.node).is_some_and(|lane| lane.is_open));
        Some(
            open.max_by_key(|replica| (self.of(replica.node).len(), had_choice(replica.node), replica.id))?
                .node,
        )
    }

    /// The open lane of `host` for a replica of `shard`: paired with `model` if possible, and then the least used.
    pub(super) fn choose(&self, shard: ShardId, host: NodeId, model: Option<NodeId>) -> Option<NodeId> {
        let is_allowed = |id: &NodeId| self.lanes[id].is_open && (shard != DIRECTORY_SHARD || id.lane() == 0);
        self.of(host).iter().copied().filter(is_allowed).min_by_key(|&id| {
            let is_paired = model.is_none_or(|model| self.are_paired(id, model));
            let lane = &self.lanes[&id];
            (!is_paired, lane.utilization >= BUSY, lane.bytes, id)
        })
    }

    /// Replaces the hosts in these steps with lanes. Each shard has at most one step.
    pub(super) fn assign(&mut self, steps: &mut [Step]) {
        let wanted = BTreeSet::from_iter(steps.iter().map(|step| step.shard));
        let indexes = self
            .view
            .shards
            .iter()
            .enumerate()
            .map(|(index, shard)| (shard.id, index));
        let indexes = BTreeMap::from_iter(indexes.filter(|(id, _)| wanted.contains(id)));
        for step in steps {
            let index = indexes[&step.shard];
            let shard = &self.view.shards[index];
            // A replica that moves for a merge joins its left neighbour.
            let neighbour = index.checked_sub(1).filter(|_| step.why == Why::Small);
            let model = self.model(shard);
            let lane = |host: NodeId| {
                replica_on(shard, host)
                    .or_else(|| replica_on(&self.view.shards[neighbour?], host))
                    .or_else(|| self.choose(shard.id, host, model))
                    .unwrap_or(host)
            };
            match &mut step.kind {
                StepKind::AddReplica { node } | StepKind::RemoveReplica { node } => *node = lane(*node),
                StepKind::SwapReplica { from, to, lead } => {
                    (*from, *to, *lead) = (lane(*from), lane(*to), lead.map(lane))
                }
                StepKind::TransferLeader { from, to } => (*from, *to) = (lane(*from), lane(*to)),
                StepKind::Split { .. } => {}
                StepKind::Merge { .. } => {
                    let right = &self.view.shards[index + 1];
                    let mut pairs = right
                        .replicas
                        .iter()
                        .map(|replica| (replica.node, lane(replica.node.host())));
                    if let Some((from, to)) = pairs.find(|(from, to)| from != to) {
                        self.merge_targets.insert(shard.id);
                        *step = swap(right, from, to, Why::Small);
                    }
                }
            }
        }
    }

    /// Allows each host this many copies, and leaves these shards alone.
    pub(super) fn limit(&mut self, copies: u32, taken: impl Iterator<Item = ShardId>) {
        self.room = self.hosts.keys().map(|&host| (host, copies)).collect();
        self.taken.extend(taken);
    }

    /// Leaves the shards of these steps alone, and counts their copies.
    pub(super) fn reserve(&mut self, steps: &[Step]) {
        self.taken.extend(steps.iter().flat_map(Step::shards));
        for receiver in steps.iter().filter_map(Step::receiver) {
            self.room
                .entry(receiver.host())
                .and_modify(|room| *room = room.saturating_sub(1));
        }
    }

    /// The moves within hosts that heal or drain a lane.
    pub(super) fn repairs(&mut self, goals: &Goals) -> Vec<Step> {
        self.view.shards.iter().for_each(|shard| self.repair(shard, goals));
        std::mem::take(&mut self.steps)
    }

    /// The moves within hosts that are for balance.
    pub(super) fn spread(mut self, goals: &Goals) -> Vec<Step> {
        let view = self.view;
        self.taken.append(&mut self.merge_targets);
        if goals.load || goals.bytes {
            view.shards.iter().for_each(|shard| self.follow_model(shard));
        }
        if self.is_scatter {
            for (shard, from, to) in self.moves_by_count().into_iter().filter(|_| goals.load) {
                if self.is_settled(shard) {
                    self.push(shard, swap(shard, from, to, Why::Load));
                }
            }
            return self.steps;
        }
        let is_cooling = |at_ms: u64| at_ms.saturating_add(view.settings.cooldown_ms) > view.now_ms;
        let recent = view.recent.iter().filter(|moved| moved.what == Moved::Replica);
        self.taken
            .extend(recent.filter(|moved| is_cooling(moved.at_ms)).map(|moved| moved.shard));
        for host in Vec::from_iter(self.hosts.keys().copied()) {
            if goals.load && !self.changing.contains(&host) {
                self.spread_load(host, goals.split);
            }
            if goals.bytes && !self.changing.contains(&host) {
                self.spread_bytes(host);
            }
        }
        self.steps
    }

    fn may_change(&self, shard: &ShardView) -> bool {
        let quorum = Quorum::of(self.view, shard);
        !shard.is_busy && !self.taken.contains(&shard.id) && quorum.good >= majority(quorum.voters)
    }

    /// Whether the shard may move for balance.
    fn is_settled(&self, shard: &ShardView) -> bool {
        let is_healthy = Quorum::of(self.view, shard).good as usize == shard.replicas.len();
        shard.id != DIRECTORY_SHARD && is_healthy && self.may_change(shard)
    }

    /// Adds a step, unless its host has no room for another copy.
    fn push(&mut self, shard: &ShardView, step: Step) {
        if let Some(to) = step.receiver() {
            let host = self.view.node(to.host());
            let fits = host.is_some_and(|host| {
                host.is_target() && host.disk_used.saturating_add(step.bytes) <= host.disk_limit(&self.view.settings)
            });
            match self.room.get_mut(&to.host()).filter(|room| fits && **room > 0) {
                Some(room) => *room -= 1,
                None => return,
            }
            self.lanes.entry(to).and_modify(|lane| lane.bytes += step.bytes);
        }
        self.changing
            .extend(shard.replicas.iter().map(|replica| replica.node.host()));
        self.taken.insert(shard.id);
        self.steps.push(step);
    }

    /// Removes what an interrupted move within a host has left, or takes a replica out of a lane that is lost or leaves.
    fn repair(&mut self, shard: &ShardView, goals: &Goals) {
        for replica in &shard.replicas {
            let (node, lane) = (replica.node, self.view.node(replica.node));
            let has_sibling = || {
                shard
                    .replicas
                    .iter()
                    .any(|other| other.node != node && other.node.host() == node.host())
            };
            let why = match lane {
                _ if replica.role == ReplicaRole::Learner && has_sibling() => Why::Excess,
                _ if superseded_voter(shard) == Some(node) => Why::Excess,
                _ if node.lane() == 0 || has_sibling() => continue,
                _ if goals.heal && lane.is_none_or(|lane| lane.is_lost(&self.view.settings)) => Why::Heal,
                _ if goals.drain && lane.is_some_and(NodeView::is_leaving) => Why::Drain,
                _ => continue,
            };
            if !self.may_change(shard) {
                return;
            }
            if why == Why::Excess {
                // Healing and merges wait for this replica to go, so its removal must not wait for them.
                self.push(shard, step(shard, StepKind::RemoveReplica { node }, Why::Heal));
            } else if let Some(to) = self.choose(shard.id, node.host(), self.model(shard)) {
                self.push(shard, swap(shard, node, to, why));
            }
        }
    }

    /// Moves one replica into a lane that is paired with the shard's model.
    fn follow_model(&mut self, shard: &ShardView) {
        let Some(model) = self.model(shard) else { return };
        let mut strays = shard
            .replicas
            .iter()
            .filter(|replica| !self.are_paired(replica.node, model));
        let found = strays.find_map(|replica| {
            let to = self.choose(shard.id, replica.node.host(), Some(model))?;
            self.are_paired(to, model).then_some((replica.node, to))
        });
        if let Some((from, to)) = found.filter(|_| self.is_settled(shard)) {
            self.push(shard, swap(shard, from, to, Why::Load));
        }
    }

    /// The open lanes of a host with the most and the least of something.
    fn extremes(&self, host: NodeId, key: fn(&Lane) -> u64) -> Option<(NodeId, NodeId)> {
        let open = || self.of(host).iter().copied().filter(|id| self.lanes[id].is_open);
        let key = |id: &NodeId| key(&self.lanes[id]);
        Some((open().max_by_key(key)?, open().min_by_key(key)?))
    }

    fn movable(&self, lane: NodeId) -> impl Iterator<Item = &'v ShardView> {
        let view = self.view;
        let held = self.lanes[&lane].shards.iter().map(move |&index| &view.shards[index]);
        held.filter(|shard| self.is_settled(shard))
    }

    /// The first step of a shard's move into `lane`. The other replicas will follow, so the move must even out their hosts too,
    /// taken together. Otherwise two hosts could undo each other's moves. `weigh` returns what a lane has, and the shard's part of it.
    fn begin_move(
        &self,
        shard: &ShardView,
        lane: NodeId,
        weigh: impl Fn(&Lane) -> (u64, u64),
    ) -> Option<(NodeId, NodeId)> {
        let paired = |host: NodeId, with: NodeId| {
            let chosen = self.choose(shard.id, host, Some(with));
            chosen.filter(|&chosen| self.are_paired(chosen, with))
        };
        // Only a replica on one of the largest hosts is followed.
        let model = match self.model(shard)? {
            model if self.of(model).len() > self.of(lane).len() => paired(model.host(), lane)?,
            _ => lane,
        };
        let (mut before, mut after) = (0, 0);
        for from in shard.replicas.iter().map(|replica| replica.node) {
            let to = match from.host() == model.host() {
                true => Some(model),
                false => paired(from.host(), model).filter(|_| !self.are_paired(from, model)),
            };
            if let Some((to, from)) = to.filter(|&to| to != from).zip(self.lanes.get(&from)) {
                let (total, part) = weigh(from);
                before += total;
                after += weigh(&self.lanes[&to]).0 + part;
            }
        }
        Some((replica_on(shard, model.host())?, model)).filter(|&(from, to)| from != to && after < before)
    }

    /// Moves the shard that evens out a busy lane and the idlest one best. If each would only move the problem, splits the busiest.
    fn spread_load(&mut self, host: NodeId, may_split: bool) {
        let Some((from, to)) = self.extremes(host, |lane| lane.utilization) else {
            return;
        };
        let busy = self.lanes[&from].utilization;
        let gap = busy - self.lanes[&to].utilization;
        if busy < BUSY || gap < 2 * RELIEF_MIN {
            return;
        }
        let share = |shard: &ShardView| self.lanes[&from].share_of(shard);
        let helps = |shard: &&ShardView| share(shard) > 0 && share(shard) + RELIEF_MIN <= gap;
        let loaded = self.movable(from).filter(|shard| shard.load >= SPLIT_LOAD_MIN);
        let busiest = loaded.max_by_key(|shard| shard.load);
        let large = busiest.filter(|shard| may_split && shard.entities >= 2 && share(shard) + RELIEF_MIN > gap);
        let begin = |shard: &'v ShardView| {
            let weigh = |lane: &Lane| (lane.utilization, lane.share_of(shard));
            Some((shard, self.begin_move(shard, to, weigh)?))
        };
        let mut candidates = Vec::from_iter(self.movable(from).filter(helps));
        candidates.sort_by_key(|shard| share(shard).abs_diff(gap / 2));
        match (candidates.into_iter().find_map(begin), large) {
            (Some((shard, (from, to))), _) if large.is_none() || share(shard) >= RELIEF_MIN => {
                self.push(shard, swap(shard, from, to, Why::Load));
            }
            (_, Some(shard)) => {
                let by = SplitBy::Load;
                self.push(shard, step(shard, StepKind::Split { by, into: 2 }, Why::Hot));
            }
            _ => {}
        }
    }

    /// Moves a shard without requests, so that a light load stays together.
    fn spread_bytes(&mut self, host: NodeId) {
        let Some((from, to)) = self.extremes(host, |lane| lane.bytes) else {
            return;
        };
        let gap = self.lanes[&from].bytes - self.lanes[&to].bytes;
        if gap < BYTES_GAP_MIN.max(self.lanes[&from].bytes / 5) {
            return;
        }
        let helps = |shard: &&ShardView| shard.load == 0 && (1..=gap / 2).contains(&shard.bytes);
        let begin = |shard: &'v ShardView| Some((shard, self.begin_move(shard, to, |lane| (lane.bytes, shard.bytes))?));
        let mut candidates = Vec::from_iter(self.movable(from).filter(helps));
        candidates.sort_by_key(|shard| std::cmp::Reverse(shard.bytes));
        if let Some((shard, (from, to))) = candidates.into_iter().find_map(begin) {
            self.push(shard, swap(shard, from, to, Why::Bytes));
        }
    }
}

/// The older of two voters on one host. They remain if an only voter's move to another lane is cancelled, or its shard is split meanwhile.
pub(super) fn superseded_voter(shard: &ShardView) -> Option<NodeId> {
    let voters = || {
        shard
            .replicas
            .iter()
            .filter(|replica| replica.role == ReplicaRole::Voter)
    };
    let old = voters().find(|old| voters().any(|new| new.node.host() == old.node.host() && new.id > old.id))?;
    Some(old.node)
}

fn replica_on(shard: &ShardView, host: NodeId) -> Option<NodeId> {
    shard
        .replicas
        .iter()
        .map(|replica| replica.node)
        .find(|node| node.host() == host)
}

fn step(shard: &ShardView, kind: StepKind, why: Why) -> Step {
    let is_copy = matches!(kind, StepKind::SwapReplica { .. });
    Step {
        shard: shard.id,
        epoch: shard.epoch,
        kind,
        why,
        bytes: if is_copy { shard.bytes } else { 0 },
    }
}

pub(super) fn swap(shard: &ShardView, from: NodeId, to: NodeId, why: Why) -> Step {
    let lead = (shard.leader == Some(from)).then_some(to);
    step(shard, StepKind::SwapReplica { from, to, lead }, why)
}
