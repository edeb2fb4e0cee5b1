//! Passes committed entries to the state machine in the order of the log, and answers their callers.
use super::ShardGroup;
use crate::effect::Effects;
use crate::group::integrity::blocked;
use crate::group::shards::membership;
use crate::replica::{self, Committed, Replica};
use crate::waiting::Waiting;
use isx_protocol::id::ShardId;
use isx_protocol::message::Principal;
use isx_protocol::request::Response;
use isx_state::apply::{self, Applied, Entry, Failure, Host, Routing, outcome_unknown};
use isx_state::command::Command;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::stored::{LogBatch, LogSeq};

impl ShardGroup {
    /// Where a row that is needed fails its checksum the copy's rows are written off, and from there on only what the log says
    /// of the shard's shape is applied: other copies on this node may have been born of it before a restart.
    pub(super) fn apply(
        &mut self,
        replica: &mut Replica,
        committed: &Committed,
        seq: LogSeq,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let shard = replica.shard.id;

        let (ours, lost) = replica.take_proposed(committed.index, committed.term);
        for waiting in lost {
            reached(Mark::EntryLost);
            let hint = self.hint_of(replica);
            self.reply(waiting, Response::Error(replica::not_leader()), hint, None, effects);
        }
        let (proposed, waiters) = ours.map_or((None, Vec::new()), |(at, waiters)| (Some(at), waiters));
        if committed.config.is_none() && blocked::is_to_skip(shard, committed, &self.cluster.map, &self.config) {
            self.skip_entry(replica, committed, waiters, state, effects);
            return Ok(());
        }
        let entry = match Entry::decode(committed) {
            Ok(entry) => entry,
            Err(failure) => return self.apply_failed(replica, committed, failure, waiters, state, effects),
        };
        for right in entry.merges(&replica.shard) {
            // No other log can still have its birth: that parent would hold the keys before it, which the left shard has.
            if self.shards.prove_seal(right) {
                reached(Mark::SealProvedByMerge);
                self.settle_inside(right.id, seq, batch, state, effects)?;
            }
        }
        let answers = match self.run_entry(replica, committed, &entry, state, effects) {
            Ok(answers) => answers,
            Err(failure) => return self.apply_failed(replica, committed, failure, waiters, state, effects),
        };
        if replica.is_stalled() {
            for waiting in waiters {
                self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
            }
            return Ok(());
        }
        if let Some(proposed) = proposed {
            let now = self.clock.now;
            self.cluster.peers.copies.write_took(now.since(proposed), &waiters, now);
        }
        self.messages.clock_moved(shard, entry.payload.elapsed_ms);
        self.answer_entry(replica, &entry, answers, waiters, effects);
        replica.set_applied(entry.index, entry.term);
        Ok(())
    }

    /// Applies the entry and follows its consequences. Returns its answers.
    fn run_entry(
        &mut self,
        replica: &mut Replica,
        committed: &Committed,
        entry: &Entry,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Vec<Option<Response>>, Failure> {
        let (id, is_written_off) = (replica.id, replica.is_written_off());
        let (shard, members) = replica.state_and_members();
        let host = Host {
            replica: id,
            members,
            is_written_off,
            directory: self.cluster.directory.as_mut(),
            rules: &mut self.schemas.rules,
            accepts_relay: self.config.tells_messages,
            others: &self.shards,
        };
        let (
            Applied {
                answers,
                consequences,
                work,
            },
            transaction,
        ) = apply::apply(shard, entry, host, state)?;
        let effects_before = effects.len();
        // A panic in the node's own lists would also repeat on every replica, and after every restart.
        let followed = transaction.guard(|| {
            for consequence in consequences {
                self.follow(replica, committed, consequence, effects);
            }
            Ok(())
        });
        if let Err(error) = followed {
            effects.truncate(effects_before);
            return Err(transaction.abort(error, replica, state));
        }
        self.shards.spent += work.spent;
        replica.learn_work(entry.index, work);
        self.checkpoint.made(transaction.commit(state) as u64);
        self.journals.clock.raise(replica.stamp());
        Ok(answers)
    }

    fn apply_failed(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        failure: Failure,
        waiters: Vec<Waiting>,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        match failure {
            Failure::Blocked { why, written_bytes } => {
                self.checkpoint.made(written_bytes as u64);
                self.block(replica, entry, why, waiters, state, effects)
            }
            Failure::Fatal(error) => Err(error),
        }
    }

    /// `waiters` is empty unless this replica proposed the entry.
    fn answer_entry(
        &mut self,
        replica: &mut Replica,
        entry: &Entry,
        answers: Vec<Option<Response>>,
        waiters: Vec<Waiting>,
        effects: &mut Effects,
    ) {
        // Each would be answered with the outcome of another one's command.
        assert!(
            waiters.is_empty() || answers.is_empty() || waiters.len() == answers.len(),
            "{}: {} wait for the {} commands of entry {}",
            replica.shard.id,
            waiters.len(),
            answers.len(),
            entry.index
        );
        let (mut waiters, mut ready, mut callers) = (waiters.into_iter(), Vec::new(), Vec::new());
        for (command, answer) in entry.payload.commands.iter().zip(answers) {
            let (waiting, (index, term)) = (waiters.next(), replica.log().applied);
            match (command, waiting, answer) {
                (Command::ChangeReplicas { .. } | Command::LeaveJoint, _, Some(response)) => {
                    self.answer_change(replica, waiting, response, effects);
                }
                (_, None, _) => {}
                (_, Some(waiting), None) => ready.push((waiting, (outcome_unknown(waiting.id), None))),
                (_, Some(waiting), Some(response)) => match self.caller_of(replica, command, waiting, &response) {
                    Some(caller) => callers.push(caller),
                    None => {
                        let routing = Routing {
                            node: self.config.node,
                            map: &self.cluster.map,
                            shard: &replica.shard,
                            position: (term, index),
                        };
                        ready.push((waiting, routing.complete(command, response)));
                    }
                },
            }
        }
        self.settle_callers(callers, effects);
        if entry.is_about_shape() {
            self.review_inboxes(replica, false, effects);
        }
        for (waiting, (response, hint)) in ready {
            let hint = self.hint_back(replica, waiting.waiter, hint);
            self.reply(waiting, response, hint, None, effects);
        }
    }

    /// A change of members is answered when it is complete, which may take a second entry.
    fn answer_change(
        &mut self,
        replica: &mut Replica,
        waiting: Option<Waiting>,
        response: Response,
        effects: &mut Effects,
    ) {
        let is_done = !matches!(response, Response::Error(_));
        if is_done && replica.shard.is_joint() {
            replica.wait_for_change(waiting);
            return membership::leave_joint(replica, self.clock.now);
        }
        if is_done {
            for waiting in replica.take_change_waiters() {
                self.reply(waiting, response.clone(), None, None, effects);
            }
        }
        if let Some(waiting) = waiting {
            self.reply(waiting, response, None, None, effects);
        }
    }

    fn settle_inside(
        &mut self,
        shard: ShardId,
        seq: LogSeq,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        if self.shards.condemned.contains_key(&shard) {
            return Ok(());
        }
        // Each call applies a bounded amount of work, and the committed part of the log has an end.
        loop {
            let Some(mut replica) = self.shards.replicas.remove(&shard) else {
                return Ok(());
            };
            let before = self.shards.spent;
            let result = self.settle_replica(&mut replica, (seq, true), batch, state, effects);

            let is_done = self.shards.spent == before;
            self.put_back(replica);
            result?;
            if is_done {
                break;
            }
        }
        Ok(())
    }

    /// Ends seals that have lasted too long, step by step, where this node leads the shard that stands still.
    pub(crate) fn tend_seals(&mut self, state: &mut dyn State, effects: &mut Effects) {
        for (waiting, response) in self.shards.note_seals(&self.cluster.map, self.clock.now) {
            self.reply(waiting, response, None, None, effects);
        }
        for shard in self.shards.seals.shards() {
            let (map, config) = (&mut self.cluster.map, &self.config);
            let tended = self.shards.tend_seal(shard, map, config, self.clock.now);
            for (waiting, response) in tended.answers {
                self.reply(waiting, response, None, None, effects);
            }
            if let Some((waiting, request)) = tended.next {
                self.asked(waiting, Principal::isx(), request, 0, state, effects);
            }
        }
    }
}
