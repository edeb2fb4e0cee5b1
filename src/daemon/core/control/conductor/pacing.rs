//! Queues the moves of a plan, and starts each as soon as its nodes have capacity.
//!
//! A large cluster is planned rarely, so the rate of moves must not depend on the rate of plans. Each plan replaces the queue.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::premises::{Changes, Premises};
use super::{Asks, Conductor, Seen};
use isx_placement::price::{self, UNITS_PER_COPY};
use isx_protocol::id::{Epoch, NodeId, ShardId};
use isx_protocol::op::{OpState, Pace, Task, TaskStep};
use isx_state::directory::ledger::LedgerCommand;
use isx_state::time::{Span, Time};

/// A proposed task that is not in the ledger by then was refused or lost.
const PROPOSED_FOR: Span = Span::secs(1);

#[derive(Debug, Default)]
pub(super) struct MoveQueue {
    /// The most urgent first.
    waiting: VecDeque<Move>,
    premises: Premises,
    /// Tasks that are not in the ledger yet.
    proposed: BTreeMap<ShardId, (Time, Task)>,
}

#[derive(Debug)]
struct Move {
    task: Task,
    epoch: Epoch,
    /// A repair also starts while its operation is paused.
    ignores_pause: bool,
}

impl MoveQueue {
    /// Empties the queue for a new plan.
    pub(super) fn reset(&mut self, see: &Seen<'_>) {
        self.waiting.clear();
        self.premises = Premises::of(see);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn premises(&self) -> &Premises {
        &self.premises
    }

    pub(super) fn push(&mut self, see: &Seen<'_>, task: Task, ignores_pause: bool) {
        let epoch = see.map.shard(task.shard).map(|shard| shard.epoch);
        self.waiting.extend(epoch.map(|epoch| Move {
            task,
            epoch,
            ignores_pause,
        }));
    }

    pub(super) fn proposed(&self) -> impl Iterator<Item = &Task> {
        self.proposed.values().map(|(_, task)| task)
    }

    /// Forgets the proposals that have reached the ledger or expired.
    pub(super) fn settle(&mut self, see: &Seen<'_>) {
        let tasks = &see.directory.ledger.tasks;
        self.proposed
            .retain(|shard, (at, _)| !tasks.contains_key(shard) && see.now().since(*at) < PROPOSED_FOR);
    }
}

impl Conductor {
    pub(super) fn start_moves(&mut self, see: &Seen<'_>, out: &mut Asks) {
        if self.queue.waiting.is_empty() {
            return;
        }
        // An empty queue brings the next plan forward, which a lost or new node needs.
        let changes = self.queue.premises.changes_to(&Premises::of(see));
        let Some(changes) = changes.filter(|changes| changes.hosts.is_empty()) else {
            return self.queue.waiting.clear();
        };
        let (ledger, capacity) = (&see.directory.ledger, see.pace().copies_per_node() * UNITS_PER_COPY);
        let mut used = BTreeMap::<NodeId, u32>::new();
        // A repair that is stuck must not hold up the others.
        let running = ledger.tasks.values().chain(self.queue.proposed());
        for task in running.filter(|task| !self.is_repair_stuck(see.now(), task.shard)) {
            see.ends_of(task)
                .for_each(|node| *used.entry(node).or_default() += self.units_of(task.shard));
        }
        // A large move that does not fit reserves its nodes, or smaller ones would keep overtaking it.
        let mut reserved = BTreeSet::new();
        let merging = see.right_of_merges();
        for next in std::mem::take(&mut self.queue.waiting) {
            let (task, units) = (&next.task, self.units_of(next.task.shard));
            let is_full = |node: &NodeId| used.get(node).unwrap_or(&0) + units > capacity;
            let blocked = see.ends_of(task).find(|node| reserved.contains(node) || is_full(node));
            if let Some(node) = blocked {
                reserved.insert(node);
                self.queue.waiting.push_back(next);
            } else if self.is_still_wanted(see, &next, &changes) && !merging.contains(&task.shard) {
                see.ends_of(task)
                    .for_each(|node| *used.entry(node).or_default() += units);
                self.queue.proposed.insert(task.shard, (see.now(), task.clone()));
                out.ledger(LedgerCommand::Begin(next.task));
            }
        }
    }

    fn is_still_wanted(&self, see: &Seen<'_>, next: &Move, changes: &Changes) -> bool {
        let (ledger, shard) = (&see.directory.ledger, next.task.shard);
        let is_open = |state: OpState| state == OpState::Running || next.ignores_pause && !state.is_over();
        ledger.ops.get(&next.task.op).is_some_and(|op| is_open(op.state))
            && see
                .map
                .shard(shard)
                .is_some_and(|shard| shard.epoch == next.epoch && !changes.concern(shard))
            && !ledger.tasks.contains_key(&shard)
            && !self.queue.proposed.contains_key(&shard)
    }

    /// A shard whose size is not reported yet counts as a large one.
    fn units_of(&self, shard: ShardId) -> u32 {
        let load = self.loads.get(&shard);
        load.map_or(UNITS_PER_COPY, |(_, load)| price::copy_units(load.bytes))
    }
}

impl Seen<'_> {
    /// The fastest pace of all open operations.
    pub(super) fn pace(&self) -> Pace {
        let ledger = &self.directory.ledger;
        ledger.open().map(|op| op.pace).max().unwrap_or(ledger.settings.pace)
    }

    /// The hosts that receive and send a task's snapshot.
    fn ends_of(&self, task: &Task) -> impl Iterator<Item = NodeId> + use<> {
        let receiver = match task.step {
            TaskStep::Swap { add, .. } => add.map(|(node, _)| node.host()),
            TaskStep::Merge { .. } => None,
        };
        let sender = receiver.and(self.map.leader(task.shard)).map(|(_, node)| node.host());
        receiver.into_iter().chain(sender.filter(|_| sender != receiver))
    }
}
