//! Gives each replica that has work its turn: proposing, logging, applying and answering. Also begins checkpoints.

use crate::effect::{Effect, Effects};
use crate::event::Event;
use crate::replica::{self, Replica};
use crate::turn::turn;
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_protocol::request::Response;
use isx_state::apply::outcome_unknown;
use isx_state::directory::Directory;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::stored::{LogBatch, LogSeq, ShardWrite};
use isx_state::work;

use super::ShardGroup;

impl ShardGroup {
    pub(crate) fn settle_replicas(&mut self, state: &mut dyn State, effects: &mut Effects) {
        if self.cluster.life.is_over() {
            return;
        }
        let seq = self.checkpoint.next_write();
        let mut batch = LogBatch::default();
        let mut before = std::mem::take(&mut self.shards.touched);
        let mut next = std::mem::take(&mut self.shards.left_at);
        let (mut work, mut later) = (before.split_off(&next), Vec::new());
        while let Some(shard) = work.pop_first().or_else(|| before.pop_first()) {
            // Once the turn is over, replicas still log, vote and answer.
            let may_apply = !self.shards.is_turn_over(self.config.turn_work);
            // Taken out while it is worked on, so that applying may change the rest of the node.
            if self.shards.condemned.contains_key(&shard) {
                continue;
            }
            let Some(mut replica) = self.shards.replicas.remove(&shard) else {
                continue;
            };
            replica.allow_snapshots(self.shards.may_send_snapshots());
            let result = self.settle_replica(&mut replica, (seq, may_apply), &mut batch, state, effects);
            // A replica with a long log must not keep those behind it from voting and answering.
            if may_apply {
                next = ShardId(shard.0.saturating_add(1));
            }
            let must_wait = !may_apply || replica.is_replaying() && shard != DIRECTORY_SHARD;
            if must_wait && self.shards.touched.remove(&shard) {
                later.push(shard);
            }
            if cfg!(debug_assertions) || seq.0.is_multiple_of(REPLICAS_CHECKED_EVERY) {
                assert_eq!(replica.check(), Ok(()));
            }
            self.put_back(replica);
            if let Err(error) = result {
                self.halt(format!("applying to {shard}: {error}"), effects);
                return;
            }
            work.append(&mut self.shards.touched);
        }
        if !later.is_empty() && self.shards.is_turn_over(self.config.turn_work) {
            reached(Mark::TurnIsCut);
            self.shards.left_at = next;
        }
        self.shards.touched.extend(later);
        for (shard, waiting, error) in std::mem::take(&mut self.requests.unread) {
            self.unreadable(shard, waiting, &error, effects);
        }
        // What an absorbed copy still had to say is no longer needed.
        batch
            .shards
            .retain(|write| self.shards.replicas.contains_key(&write.shard));
        if !batch.shards.is_empty() {
            let turn = &mut turn!(self, effects);
            self.checkpoint.write_entries(batch, &mut self.cluster.disks, turn);
        }
    }

    pub(super) fn settle_replica(
        &mut self,
        replica: &mut Replica,
        (seq, may_apply): (LogSeq, bool),
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let mut write = None;
        let result = self.settle_rounds(replica, (seq, may_apply), &mut write, batch, state, effects);
        replica.keep_commit(seq, &mut write);
        if replica.has_unsaved_commit() {
            self.commit_indexes.unsaved.insert(replica.shard.id);
        }
        batch.shards.extend(write);
        result
    }

    fn settle_rounds(
        &mut self,
        replica: &mut Replica,
        (seq, may_apply): (LogSeq, bool),
        write: &mut Option<ShardWrite>,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let now = self.clock.now;
        let share = self.shards.replay_share(replica, self.config.turn_work / 2);
        let until = share.map_or(self.config.turn_work, |share| self.shards.spent + share);
        // It applies at least one entry, if it may apply any.
        let until = if may_apply { until.max(self.shards.spent + 1) } else { 0 };
        for round in 0.. {
            let mut failed = Vec::new();
            replica.set_entry_stamp(self.entry_stamp(replica.shard.id));
            replica.propose_queued(
                now,
                self.clock.wall_ms,
                self.cluster.levels.progress().active,
                &mut failed,
            );
            for (waiting, response) in failed {
                let hint = self.hint_of(replica);
                self.reply(waiting, response, hint, None, effects);
            }
            let has_released = replica.take_ready(seq, write, effects);
            replica.note_log_time(now);
            self.answer_out_of_sight(replica, effects);
            let before = self.shards.spent;
            while !self.shards.is_turn_over(until)
                && !self.shards.condemned.contains_key(&replica.shard.id)
                && let Some(entry) = replica.next_committed()
            {
                self.shards.spent_before_last = self.shards.spent;
                self.shards.spent += work::READ + entry.data.len() as u64 * work::COMMAND_BYTE;
                self.apply(replica, &entry, seq, batch, state, effects)?;
            }
            let applied = self.shards.spent > before;
            if applied || has_released {
                self.answer_out_of_sight(replica, effects);
                replica.finish_applying();
            }
            let (map, requests) = (&self.cluster.map, &mut self.requests);
            self.watchers
                .wake(replica, applied, map, state, requests, &mut turn!(self, effects))?;
            self.answer_reads(replica, state, effects)?;
            if !replica.has_work() {
                break;
            }
            if round == SETTLE_ROUNDS_MAX || !replica.has_news() {
                self.shards.touched.insert(replica.shard.id);
                break;
            }
        }
        if let Some(event) = replica.role_change() {
            self.role_changed(replica, event, effects);
        }
        Ok(())
    }

    /// What follows where a replica has another role, or another leader.
    fn role_changed(&mut self, replica: &mut Replica, event: Event, effects: &mut Effects) {
        replica.lead_from(self.clock.now);
        // Its rows may have come from a checkpoint or a snapshot.
        self.journals.clock.raise(replica.stamp());
        replica.note_leader(self.clock.now);
        self.messages
            .watch_leadership(replica, self.config.close_sessions_after);
        self.review_inboxes(replica, false, effects);
        if let Event::Role {
            shard,
            term,
            leader: Some(leader),
            ..
        } = event
        {
            self.cluster.map.learn_leader(shard, term, leader);
        }
        effects.push(Effect::Event(event));
        for read in replica.take_orphaned_reads() {
            reached(Mark::ReadOrphaned);
            let hint = self.hint_of(replica);
            self.reply(
                read.waiting,
                Response::Error(replica::not_leader()),
                hint,
                None,
                effects,
            );
        }
        if replica.is_leader() {
            self.schemas.check(replica.shard.id);
            self.shards.review_level_of(replica.shard.id);
        } else {
            self.watchers.dismiss(
                replica,
                &self.cluster.map,
                &mut self.requests,
                &mut turn!(self, effects),
            );
        }
        if replica.is_leader() && replica.shard.id == DIRECTORY_SHARD {
            self.cluster.clockwork.report_with_tick();
        }
    }

    /// Answers "outcome unknown" to callers that wait for an entry that a snapshot replaced.
    fn answer_out_of_sight(&mut self, replica: &mut Replica, effects: &mut Effects) {
        for waiting in replica.take_out_of_sight() {
            reached(Mark::WaiterOutOfSight);
            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
        }
    }

    /// Begins a checkpoint if one is due. What is kept of the other nodes goes with it.
    pub(crate) fn maybe_checkpoint(&mut self, state: &mut dyn State, effects: &mut Effects) {
        let turn = &mut turn!(self, effects);
        if self.recovery.is_unsaved() || self.cluster.levels.is_unsaved() || self.cluster.access.is_unsaved() {
            self.checkpoint.hurry();
        }
        if self.checkpoint.begins(turn) {
            let directory = self
                .cluster
                .registry
                .directory_shard(self.shards.own_directory())
                .cloned();
            let has_kept = self.cluster.peers.standings.keep(&self.cluster.map, directory, state)
                | self.recovery.save(state)
                | self.cluster.levels.save(state)
                | self.cluster.access.save(state);
            self.checkpoint
                .run(has_kept, &mut self.shards, &mut self.cluster.disks, turn);
            // In release builds too: a checkpoint looks at every replica anyway, and must not save a state that is broken.
            assert_eq!(self.check(), Ok(()), "on {}", self.config.node);
            assert_eq!(
                self.cluster.directory.as_ref().map_or(Ok(()), Directory::check_tables),
                Ok(())
            );
        }
    }

    /// Checks that the parts of the node agree, each with itself and with what it is about. A node that ends leaves all as it is.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.cluster.life.is_over() {
            return Ok(());
        }
        self.shards.check()?;
        self.checkpoint.check()?;
        self.messages.check()?;
        self.requests.check()?;
        self.watchers.check()
    }

    /// Stops the node at once.
    pub(crate) fn halt(&mut self, reason: String, effects: &mut Effects) {
        self.cluster.life.halt(reason, &mut turn!(self, effects));
    }
}

const SETTLE_ROUNDS_MAX: u32 = 16;
/// How often a release build checks the replicas that have work. Unit: log writes.
const REPLICAS_CHECKED_EVERY: u64 = 8;
