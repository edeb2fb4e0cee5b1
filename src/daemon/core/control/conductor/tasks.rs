//! What one shard is going through for an operation: the next step, from how it is now.
use super::{
    AskedKind, Asks, Conductor, Next, RETRY_AFTER, SEALED_FOR, STRAY_FOR, STRAYS_EVERY_PER_THOUSAND, STRAYS_PAUSE_MAX,
    Seen,
};
use crate::event::Event;
use crate::waiting::step_id;
use isx_placement::view::{Moved, RecentMove};
use isx_protocol::id::{Epoch, NodeId, OpId, ReplicaId, ShardId};
use isx_protocol::op::{OpState, Task, TaskStep};
use isx_protocol::request::{ReplicaChange, Request};
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};
use isx_state::directory::ledger::LedgerCommand;
use isx_state::marks::{Mark, reached};
use isx_state::time::Time;

impl Conductor {
    pub(super) fn tend_tasks(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        let ledger = &see.directory.ledger;
        self.sealed_since.retain(|shard, _| ledger.tasks.contains_key(shard));
        for task in ledger.tasks.values() {
            let op = ledger.ops.get(&task.op);
            // A copy on a node that will not come back would hold up the shard's healing for ever.
            let aims_at_lost = match task.step {
                TaskStep::Swap { add: Some((to, _)), .. } => {
                    self.is_lost(see, to)
                        || self.is_abandoned(see, to)
                        || see.directory.last_successor(to.host()) != to.host()
                }
                _ => false,
            };
            let is_off = aims_at_lost || op.is_none_or(|op| op.state.is_over());
            let is_off = match task.step {
                TaskStep::Merge { right } => self.watch_sealed(see, task, right, is_off, out) || is_off,
                TaskStep::Swap { .. } => is_off,
            };
            if self.had_trouble(task.shard, RETRY_AFTER, now) || self.is_asked(task.shard) {
                continue;
            }
            let is_off = is_off || self.is_laid_by(see, task);
            let next = match task.step {
                TaskStep::Swap { add, remove } => self.next_of_swap(see, task, add, remove, is_off),
                TaskStep::Merge { right } => self.next_of_merge(see, task, right, is_off),
            };
            match next {
                Next::Ask(request) => self.ask(now, task.shard, AskedKind::Task, *request, out),
                Next::Wait => {}
                Next::End => self.end_task(see, task, out),
            }
        }
    }

    /// A sealed shard serves no requests, so a merge that does not come about at once is given up. Returns whether it is.
    ///
    /// The merge's entry can still commit until the right shard is unsealed. Only then has the operation failed.
    fn watch_sealed(&mut self, see: &Seen<'_>, task: &Task, right: ShardId, is_off: bool, out: &mut Asks) -> bool {
        let Some(is_sealed) = see.map.shard(right).map(|right| right.sealed.is_some()) else {
            return false;
        };
        if is_sealed {
            self.sealed_since.entry(task.shard).or_insert((see.now(), None));
        }
        let seal = self.sealed_since.get_mut(&task.shard);
        let Some((_, why)) = seal.filter(|(since, _)| !is_off && see.now().since(*since) > SEALED_FOR) else {
            return false;
        };
        let why = why.get_or_insert_with(|| {
            reached(Mark::MergeGivenUp);
            let trouble = self.trouble.get(&task.shard);
            trouble
                .map_or("the left shard did not answer", |trouble| &trouble.text)
                .to_owned()
        });
        if !is_sealed {
            let result = format!("given up, {right} serves again: {why}");
            out.turn(see.clock.wall_ms, task.op, OpState::Failed, result);
        }
        true
    }

    /// Nothing is left to do for a task.
    fn end_task(&mut self, see: &Seen<'_>, task: &Task, out: &mut Asks) {
        self.trouble.remove(&task.shard);
        if let TaskStep::Swap {
            add: Some((to, _)),
            remove: Some(from),
        } = task.step
            && see.has_moved(task.shard, from, to)
        {
            let moved = RecentMove {
                shard: task.shard,
                what: Moved::Replica,
                from,
                to,
                at_ms: see.now().since(Time(0)).as_millis(),
            };
            self.tell_way_back(see, &moved, out);
            self.remember(moved);
        }
        out.ledger(LedgerCommand::End {
            shard: task.shard,
            op: task.op,
        });
    }

    /// Learners that belong to no task: of a shard that was split while a copy was made, or of a tool that gave up.
    pub(super) fn remove_strays(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        if now.since(self.last_strays) < see.pause(STRAYS_EVERY_PER_THOUSAND).min(STRAYS_PAUSE_MAX) {
            return;
        }
        self.last_strays = now;
        let stray_of = |shard: &ShardDescriptor| {
            let learner = shard
                .replicas
                .iter()
                .find(|replica| replica.role == ReplicaRole::Learner)?;
            let is_changing =
                see.directory.ledger.tasks.contains_key(&shard.id) || shard.is_joint() || shard.sealed.is_some();
            let voters = shard.replicas.iter().filter(|replica| replica.role.votes()).count();
            (!is_changing && voters >= see.replicas_wanted(shard)).then_some((shard.id, shard.epoch, learner.id))
        };
        let known = &mut self.strays;
        let suspects = known.keys().filter_map(|&(shard, _)| see.map.shard(shard));
        let shards = see.next_slice(&mut self.strays_from).into_iter().chain(suspects);
        let strays = std::collections::BTreeSet::from_iter(shards.filter_map(stray_of));
        known.retain(|key, _| strays.iter().any(|(shard, _, id)| *key == (*shard, *id)));
        let mut due = Vec::new();
        for (shard, epoch, id) in strays {
            let since = *known.entry((shard, id)).or_insert(now);
            if now.since(since) >= STRAY_FOR {
                known.insert((shard, id), now);
                reached(Mark::StrayLearner);
                due.push((shard, epoch, id));
            }
        }
        for (shard, epoch, replica) in due {
            if self.is_asked(shard) {
                continue;
            }
            let request = Request::ChangeReplicas {
                shard,
                epoch,
                changes: vec![ReplicaChange::Remove { replica }],
                id: step_id(OpId(0), shard, epoch),
            };
            self.ask(see.now(), shard, AskedKind::Task, request, out);
        }
    }

    pub(super) fn next_of_swap(
        &self,
        see: &Seen<'_>,
        task: &Task,
        add: Option<(NodeId, ReplicaId)>,
        remove: Option<NodeId>,
        is_off: bool,
    ) -> Next {
        let Some(shard) = see.map.shard(task.shard) else {
            return if see.map.absorber(task.shard).is_some() {
                Next::End
            } else {
                Next::Wait
            };
        };
        if shard.is_joint() || shard.sealed.is_some() {
            return Next::Wait;
        }
        let change = |changes: Vec<ReplicaChange>| {
            Next::Ask(Box::new(Request::ChangeReplicas {
                shard: shard.id,
                epoch: shard.epoch,
                changes,
                id: step_id(task.op, shard.id, shard.epoch),
            }))
        };
        let by_id = add.and_then(|(_, replica)| shard.replica(replica));
        // A learner that an earlier change left there does as well.
        let left_there = add.and_then(|(node, _)| shard.replica_on(node));
        let added = by_id.or_else(|| left_there.filter(|there| there.role == ReplicaRole::Learner));
        let removed = remove.and_then(|node| shard.replica_on(node));
        // A repair must not wait for a new replica that cannot catch up.
        let is_damaged = added.is_some_and(|added| shard.is_quarantined(added.id));
        let is_off = is_off || is_damaged || see.would_delay_repair(task);
        // A swap's votes change hands in one step: once the new copy votes, the old one does not, and only goes.
        let is_swapped = added.is_some_and(|added| added.role == ReplicaRole::Voter);
        if is_off && !is_swapped {
            return match added {
                Some(added) => change(vec![ReplicaChange::Remove { replica: added.id }]),
                None => match removed {
                    // Given up between losing its vote and going: it goes, or it would be a learner for ever.
                    Some(removed) if removed.role == ReplicaRole::Learner => {
                        change(vec![ReplicaChange::Remove { replica: removed.id }])
                    }
                    _ => Next::End,
                },
            };
        }
        match (add, added) {
            (Some((node, replica)), None) => {
                // There already; or it was there and was removed, and its id must not come back.
                if shard.replica_on(node).is_some() || replica <= shard.newest_replica {
                    return Next::End;
                }
                change(vec![ReplicaChange::AddLearner { node, replica }])
            }
            // The directory removes a leaving node or lane once it lists no replica there, so it must list every voter.
            (Some(_), Some(added)) if added.role == ReplicaRole::Learner && !see.is_listed(shard.id, added.id) => {
                Next::Wait
            }
            (Some(_), Some(added)) if added.role == ReplicaRole::Learner => {
                let mut changes = vec![ReplicaChange::Promote { replica: added.id }];
                // A voter must be there to lead while the votes change hands: where there is no other, the new copy votes
                // first, and takes over when the old one goes.
                let removed = removed.filter(|removed| removed.role == ReplicaRole::Voter);
                if let Some(removed) = removed.filter(|removed| see.has_other_voter(shard, removed, added.node)) {
                    changes.push(ReplicaChange::Demote { replica: removed.id });
                }
                change(changes)
            }
            _ => match removed {
                Some(removed) if removed.role.votes() && shard.is_quarantined(removed.id) && !is_off => {
                    change(self.removal_of_quarantined(see, shard))
                }
                // A voter too many when this was planned, and needed since another one is lost: that one goes first.
                Some(removed)
                    if removed.role == ReplicaRole::Voter && self.outlives_another(see, shard, removed.node) =>
                {
                    Next::End
                }
                // Given up while both vote: one of them is a copy too many, for the planner to see.
                Some(removed) if is_off && removed.role == ReplicaRole::Voter => Next::End,
                Some(removed) => change(vec![ReplicaChange::Remove { replica: removed.id }]),
                None => Next::End,
            },
        }
    }

    /// A copy that is back where it lately left: an operator's orders or two rules conflict.
    fn tell_way_back(&self, see: &Seen<'_>, moved: &RecentMove, out: &mut Asks) {
        let cooldown_ms = see.directory.ledger.settings.cooldown_ms;
        let within_ms = cooldown_ms.saturating_mul(BACK_WITHIN_COOLDOWNS);
        if comes_back(
            self.recent.iter(),
            (moved.shard, moved.from, moved.to),
            moved.at_ms,
            within_ms,
        ) {
            out.tell(Event::BackAndForth {
                shard: moved.shard,
                from: moved.to,
                to: moved.from,
            });
        }
    }

    /// Whether a shard has a copy on a lost node.
    pub(super) fn has_lost_copy(&self, see: &Seen<'_>, shard: &ShardDescriptor) -> bool {
        shard.replicas.iter().any(|replica| self.is_lost(see, replica.node))
    }

    /// Whether a shard has a voter on a lost node, and the one on `node` is not lost.
    fn outlives_another(&self, see: &Seen<'_>, shard: &ShardDescriptor, node: NodeId) -> bool {
        let is_lost = |replica: &ReplicaDescriptor| replica.role.votes() && self.is_lost(see, replica.node);
        !self.is_lost(see, node) && shard.replicas.iter().any(is_lost)
    }

    pub(super) fn next_of_merge(&self, see: &Seen<'_>, task: &Task, right: ShardId, is_off: bool) -> Next {
        let Some(left) = see.map.shard(task.shard) else {
            return if see.map.absorber(task.shard).is_some() {
                Next::End
            } else {
                Next::Wait
            };
        };
        let Some(right) = see.map.shard(right) else {
            return Next::End;
        };
        let id = step_id(task.op, right.id, Epoch(left.epoch.0 ^ right.epoch.0 << 24));
        let ask = |request| Next::Ask(Box::new(request));
        match right.sealed {
            Some(sealed) if sealed.into != left.id => Next::Wait,
            // A sealed shard can neither merge nor move on. To ask it without a pause would keep it from being opened.
            Some(sealed) if sealed.left_epoch >= left.epoch && left.sealed.is_some() => Next::Wait,
            Some(sealed) if sealed.left_epoch == left.epoch && !is_off => ask(Request::MergeShards {
                left: left.id,
                left_epoch: left.epoch,
                right: Box::new(right.clone()),
                id,
            }),
            // Given up, or the left one has moved on: first make sure that the merge can't happen any more.
            Some(sealed) if sealed.left_epoch >= left.epoch => ask(Request::BumpEpoch {
                shard: left.id,
                epoch: left.epoch,
                id,
            }),
            Some(_) => ask(Request::ThawShard {
                shard: right.id,
                proof: Box::new(left.clone()),
                id,
            }),
            None if is_off => Next::End,
            // What is lost is made again first: a merge is never urgent.
            None if self.needs_repair(see, left) || self.needs_repair(see, right) => Next::End,
            None if left.is_frozen(see.clock.wall_ms) || right.is_frozen(see.clock.wall_ms) => Next::End,
            None if left.range.end != right.range.start || left.settled_nodes() != right.settled_nodes() => Next::End,
            // A waiting task would keep the replicas on a node that is down, even if that node is to leave.
            None if see.down_node_of(left).is_some() => Next::End,
            None => {
                // A seal stops the shard: not before every replica that has to confirm it has all entries.
                let load = self.loads.get(&right.id);
                let is_behind = load.is_some_and(|(_, load)| !load.behind.is_empty());
                if is_behind || left.is_joint() || right.is_joint() || left.sealed.is_some() {
                    return Next::Wait;
                }
                ask(Request::FreezeShard {
                    shard: right.id,
                    epoch: right.epoch,
                    into: left.id,
                    left_epoch: left.epoch,
                    id,
                })
            }
        }
    }
}

/// A copy that comes back within so many cool-downs is told of: as long as the planner remembers.
const BACK_WITHIN_COOLDOWNS: u64 = 4;

/// Whether this move takes back one of the time before.
fn comes_back<'a>(
    recent: impl Iterator<Item = &'a RecentMove>,
    (shard, from, to): (ShardId, NodeId, NodeId),
    at_ms: u64,
    within_ms: u64,
) -> bool {
    let is_way_there = |known: &RecentMove| {
        (known.shard, known.what, known.from, known.to) == (shard, Moved::Replica, to, from)
            && known.at_ms.saturating_add(within_ms) >= at_ms
    };
    recent.into_iter().any(is_way_there)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_back_only_where_it_was_and_only_for_a_time() {
        let (shard, a, b, c) = (ShardId(7), NodeId(1), NodeId(2), NodeId(3));
        let went = |what, from, to| RecentMove {
            shard,
            what,
            from,
            to,
            at_ms: 1_000,
        };
        let back = |known: RecentMove, at_ms| comes_back([known].iter(), (shard, b, a), at_ms, 500);
        assert!(back(went(Moved::Replica, a, b), 1_500));
        assert!(!back(went(Moved::Replica, a, b), 1_501), "long ago");
        assert!(!back(went(Moved::Leader, a, b), 1_500), "a leader costs nothing");
        assert!(!back(went(Moved::Replica, c, b), 1_500), "it came from elsewhere");
        assert!(!back(went(Moved::Replica, b, a), 1_500), "the same way twice");
        let other = RecentMove {
            shard: ShardId(8),
            ..went(Moved::Replica, a, b)
        };
        assert!(!back(other, 1_500));
    }
}
