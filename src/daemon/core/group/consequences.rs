//! Updates the node's memory after an entry has been applied.
use super::ShardGroup;
use crate::effect::{Effect, Effects};
use crate::event::Event;
use crate::group::messages::deliver;
use crate::group::shards::merge;
use crate::replica::changes::Changes;
use crate::replica::{Committed, Replica};
use crate::turn::turn;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::apply::Consequence;
use isx_state::entity::write::context::Delta;
use isx_state::marks::{Mark, reached};
use isx_state::shard::ShardState;

impl ShardGroup {
    pub(super) fn follow(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        consequence: Consequence<'_>,
        effects: &mut Effects,
    ) {
        let shard = replica.shard.id;
        match consequence {
            Consequence::Changed(delta) => self.take_delta(replica, entry, delta, effects),
            Consequence::Delivered(all) => deliver::count(&all, replica, entry.index, &mut turn!(self, effects)),
            Consequence::TimersFired => self.messages.timers_applied(shard),
            Consequence::Reclaimed { entities } if replica.is_leader() => {
                self.counters.add("entities_reclaimed", entities)
            }
            Consequence::Reclaimed { .. } => {}
            Consequence::Registered(node) => effects.push(Effect::Event(Event::Registered { node })),
            Consequence::DirectoryChanged => {
                let directory = self.cluster.directory.take().expect("apply has changed it");
                self.learn_directory(&directory);
                self.cluster.directory = Some(directory);
            }
            Consequence::Verify {
                by,
                from,
                rows,
                is_kept,
            } => {
                self.integrity.verify_applied(
                    replica,
                    entry.index,
                    (by, from, rows),
                    is_kept,
                    &mut turn!(self, effects),
                );
            }
            Consequence::Damaged { row } => self.write_off(replica, format!("row {row} fails its checksum"), effects),
            Consequence::Level(level) => self.learn_level(level),
            Consequence::Split(right) => self.follow_split(replica, &right, effects),
            Consequence::Sealed { into } => {
                self.cluster.map.learn_shard(&replica.shard);
                effects.push(Effect::Event(Event::Sealed { shard, into }));
                // Each moment that the others do not know is a moment in which no node serves these keys.
                self.cluster.clockwork.report_at_once();
                self.requests.wake_waiting();
            }
            Consequence::Unsealed => {
                self.announce(&replica.shard);
                effects.push(Effect::Event(Event::Unsealed { shard }));
                self.requests.wake_waiting();
            }
            Consequence::Merged(right) => self.follow_merge(replica, right, effects),
            Consequence::Stalled => {
                replica.stall();
                effects.push(Effect::Event(Event::Stalled { shard }));
                // The leader replaces the copy, where there are others.
                let why = "the shard that it takes over is not here".to_owned();
                self.integrity.damaged(replica, why, &mut turn!(self, effects));
            }
            Consequence::Frozen { for_ms } => {
                self.announce(&replica.shard);
                effects.push(Effect::Event(Event::Frozen { shard, for_ms }));
            }
            Consequence::EpochRaised => self.announce(&replica.shard),
            Consequence::Members(members) => {
                replica.follow_members(entry, &members);
                self.shards.review_sleepers();
                replica.pin_commit();
                self.announce(&replica.shard);
                effects.push(Effect::Event(Event::Changed {
                    shard: replica.shard.clone(),
                }));
            }
            Consequence::Quarantined(id) => {
                replica.members_changed();
                replica.pin_commit();
                self.announce(&replica.shard);
                effects.push(Effect::Event(Event::Quarantined { shard, replica: id }));
                if replica.id == id {
                    self.rows_in_doubt(replica, effects);
                }
            }
            Consequence::Opened => {
                replica.changes = Changes::behind(replica.history);
                self.announce(&replica.shard);
                self.messages
                    .watch_leadership(replica, self.config.close_sessions_after);
            }
        }
    }

    /// Adds a new descriptor to the map. The other nodes hear of it at the next tick.
    fn announce(&mut self, shard: &ShardDescriptor) {
        self.cluster.map.learn_shard(shard);
        self.cluster.clockwork.report_with_tick();
    }

    /// Takes in what a write or messages did besides.
    fn take_delta(&mut self, replica: &mut Replica, entry: &Committed, mut delta: Delta, effects: &mut Effects) {
        for change in &delta.changes {
            replica.gaps.get_mut().changed(&change.position, change.deleted);
            replica.queue_deleted_entry(change);
        }
        self.watchers.note(replica, std::mem::take(&mut delta.changes));
        self.learn_inboxes(replica, std::mem::take(&mut delta.inboxes));
        // A later leader may apply the entry again after a restart.
        if replica.is_leader() && entry.term == replica.term() {
            effects.extend(
                delta
                    .spans
                    .take()
                    .map(|span| Effect::Event(Event::Traced(Box::new(span)))),
            );
        }
        self.messages
            .learn(replica, entry.index, delta, &mut turn!(self, effects));
    }

    fn follow_split(&mut self, parent: &mut Replica, half: &ShardState, effects: &mut Effects) {
        let (left, right, child) = (parent.shard.clone(), half.shard.clone(), half.shard.id);
        let mut meta = half.to_first_meta();
        meta.written_off = parent.is_written_off();
        let changes = parent.changes.split_off(&right.range.start);
        self.messages.keep(left.id, &left.range);
        if let Some(here) = self.shards.begin_half(parent, meta, &self.config) {
            // A checkpoint under way has it as it was before.
            self.checkpoint.leave_out(child);
            if parent.damage().is_some() || parent.is_written_off() {
                reached(Mark::SplitOfDamaged);
                // Whose row it is may be found out again.
                here.take_damage_of(parent);
                self.integrity.suspect(child);
            }
            self.watchers.inherited(here, changes);
        } else {
            // The right half may still arrive as a snapshot. A replay of the parent's log over those newer rows would
            // compute other floors than its peers did, so the parent must be saved first.
            self.shards.unsaved_births.insert(left.id);
            self.checkpoint.leave_out(left.id);
        }
        self.shards.unknown_since.remove(&child);
        self.announce(&left);
        self.announce(&right);
        for (from, raft) in self.shards.take_stashed(child) {
            self.raft_received(from, raft, effects);
        }
        effects.push(Effect::Event(Event::Split {
            left,
            right: Box::new(right),
        }));
    }

    fn follow_merge(&mut self, left: &mut Replica, right: &ShardDescriptor, effects: &mut Effects) {
        let shard = left.shard.id;
        let mut taken = self.shards.replicas.remove(&right.id).expect("apply has found it");
        self.messages.take_over(shard, &right.range);
        if taken.is_written_off() {
            self.rows_in_doubt(left, effects);
        }
        if left.take_damage_of(&taken) {
            self.integrity.suspect(shard);
        }
        self.watchers
            .joined(left, std::mem::take(&mut taken.changes), &right.range.start);
        self.messages.follow_clock(shard, &left.clock);
        self.shards.keep_absorbed(shard, self.destroyed_meta(&taken));
        self.announce(&left.shard);
        self.forget(taken, merge::ABSORBED, effects);
        self.requests.wake_waiting();
        effects.push(Effect::Event(Event::Merged {
            left: left.shard.clone(),
            right: right.id,
        }));
    }
}
