//! Committed entries to rows and answers, in the order of the log: the place where they meet the node's parts.
use super::{Node, outcome_unknown};
use crate::changes::Changes;
use crate::effect::{Answer, Effect, Effects};
use crate::event::Event;
use crate::handlers::callers::Caller;
use crate::integrity::blocked;
use crate::replica::{self, Committed, Replica, Waiting};
use crate::request::serve::known_or;
use crate::shards::{closing, freeze, membership, merge, seal, split, unseal};
use crate::turn::turn;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ShardId};
use isx_protocol::inbox::{InboxResponse, InboxWrite};
use isx_protocol::key::Position;
use isx_protocol::legacy;
use isx_protocol::level;
use isx_protocol::message::Principal;
use isx_protocol::request::{Change, Response, RouteHint, Write};
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::trace::TraceParent;
use isx_state::command::{Command, Payload};
use isx_state::directory::DirectoryCommand;
use isx_state::entity::handlers::results;
use isx_state::entity::write::machine::{self, Delta};
use isx_state::knobs;
use isx_state::marks::{Mark, reached};
use isx_state::rows::{State, StateError};
use isx_state::stored::{LogBatch, LogSeq};

/// What an entry's commands owe to those who wait for them.
#[derive(Default)]
struct Answers {
    ready: Vec<(Waiting, Response, Option<Box<RouteHint>>)>,
    /// These go on waiting, for a handler.
    callers: Vec<Caller>,
}

impl Node {
    /// For tests that replay a log: reports the outcomes of the shard's next entry, as if this node had proposed it. Takes one
    /// waiter for each command.
    #[doc(hidden)]
    pub fn await_next_entry(&mut self, shard: ShardId, waiters: Vec<Waiting>) {
        if let Some(replica) = self.shards.replicas.get_mut(&shard) {
            replica.await_next_entry(waiters, self.clock.now);
        }
    }

    /// Where a row that is needed fails its checksum the copy's rows are written off, and from there on only what the log says
    /// of the shard's shape is applied: other copies on this node may have been born of it before a restart.
    pub(super) fn apply(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        seq: LogSeq,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let shard = replica.shard.id;
        if entry.index <= replica.reached() {
            reached(Mark::ShapeAppliedBefore);
            // Its shape was applied before a restart, and is in the meta.
            return Ok(());
        }
        let (ours, lost) = replica.take_proposed(entry.index, entry.term);
        for waiting in lost {
            reached(Mark::EntryLost);
            let hint = self.hint_of(replica);
            self.reply(waiting, Response::Error(replica::not_leader()), hint, None, effects);
        }
        let (proposed, waiters) = ours.map_or((None, Vec::new()), |(at, waiters)| (Some(at), waiters));
        if entry.config.is_none() && blocked::is_to_skip(shard, entry, &self.map, &self.config) {
            self.skip_entry(replica, entry, waiters, state, effects);
            return Ok(());
        }
        let payload = match entry.data.is_empty() {
            true => Ok(None),
            false => Payload::decode(&entry.data).map(Some),
        };
        let is_shape = match &payload {
            Ok(payload) => payload
                .iter()
                .flat_map(|payload| &payload.commands)
                .any(Command::is_about_shape),
            Err(_) => entry.config.is_some(),
        };
        let (saved, effects_before) = (replica.save(), effects.len());
        state.begin();
        let mut answers = Answers::default();
        let applied = match payload {
            Ok(None) => Ok(()),
            Ok(Some(payload)) => {
                let (waiters, answers) = (&waiters, &mut answers);
                let mut apply = |replica: &mut Replica, state: &mut dyn State| {
                    self.apply_payload(replica, entry, &payload, waiters, answers, seq, batch, state, effects)
                };
                match is_shape {
                    true => apply(replica, state),
                    false => blocked::guarded(|| {
                        let Some(mut counting) = replica.begin_counting(state) else {
                            return apply(replica, state);
                        };
                        apply(replica, &mut counting)?;
                        replica.end_counting(counting);
                        Ok(())
                    }),
                }
            }
            Err(error) => Err(StateError::Malformed(format!("it can't be read: {error}"))),
        };
        // Rows that are taken back keep their memory until the next checkpoint too.
        self.checkpoint.made(state.made() as u64);
        match applied {
            Err(StateError::Malformed(why)) if !is_shape => {
                state.undo();
                replica.roll_back(saved);
                replica.changes = Changes::behind(replica.history);
                effects.truncate(effects_before);
                return self.block(replica, entry, why, waiters, state, effects);
            }
            other => other?,
        }
        state.commit();
        if replica.is_stalled() {
            return Ok(());
        }
        if let Some(proposed) = proposed {
            let now = self.clock.now;
            self.peers.copies.write_took(now.since(proposed), &waiters, now);
        }
        self.settle_callers(answers.callers, effects);
        if is_shape {
            self.review_inboxes(replica, false, effects);
        }
        for (waiting, response, hint) in answers.ready {
            let hint = self.hint_back(replica, waiting.waiter, hint);
            self.reply(waiting, response, hint, None, effects);
        }
        replica.set_applied(entry.index, entry.term);
        Ok(())
    }

    /// Does what an entry's commands say. No caller is answered before all of it is done.
    #[expect(clippy::too_many_arguments, reason = "what applying hands through")]
    fn apply_payload(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        payload: &Payload,
        waiters: &[Waiting],
        answers: &mut Answers,
        seq: LogSeq,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        if replica.shard.sealed.is_none() {
            // Behind a seal nothing changes: copies are taken over at different indexes.
            replica.clock.advance(payload.elapsed_ms);
        }
        // Each would be answered with the outcome of another one's command.
        assert!(
            waiters.is_empty() || waiters.len() == payload.commands.len(),
            "{}: {} wait for the {} commands of entry {}",
            replica.shard.id,
            waiters.len(),
            payload.commands.len(),
            entry.index
        );
        let mut waiters = waiters.iter().copied();
        let is_legacy = matches!(payload.commands.first(), Some(Command::Legacy));
        for command in &payload.commands {
            let waiting = waiters.next();
            let applied = match (command, &entry.config) {
                (Command::ChangeReplicas { .. } | Command::LeaveJoint, _) => {
                    self.apply_change(replica, entry, command, waiting, effects);
                    continue;
                }
                (Command::Merge { left_epoch, right, .. }, _) => {
                    let merged = self.apply_merge(replica, *left_epoch, right, seq, batch, state, effects)?;
                    if replica.is_stalled() {
                        for waiting in waiting.into_iter().chain(waiters) {
                            self.reply(waiting, outcome_unknown(waiting.id), None, None, effects);
                        }
                        return Ok(());
                    }
                    (merged, None)
                }
                (command, _) if replica.is_written_off() && !command.is_about_shape() => {
                    answers
                        .ready
                        .extend(waiting.map(|waiting| (waiting, outcome_unknown(waiting.id), None)));
                    continue;
                }
                _ => match legacy::scope(is_legacy, || {
                    self.apply_command(replica, entry, command, payload.wall_ms, state, effects)
                }) {
                    Err(StateError::Checksum { key }) => {
                        reached(Mark::DamageInApply);
                        self.write_off(replica, format!("row {key} fails its checksum"), effects);
                        let id = waiting.map(|waiting| waiting.id).unwrap_or_default();
                        (outcome_unknown(id), None)
                    }
                    other => other?,
                },
            };
            if let Some(waiting) = waiting {
                let (response, hint) = applied;
                match self.caller_of(replica, command, waiting, &response) {
                    Some(caller) => answers.callers.push(caller),
                    None => answers.ready.push((waiting, response, hint)),
                }
            }
        }
        Ok(())
    }

    fn apply_command(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        command: &Command,
        wall_ms: u64,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Answer, StateError> {
        let response = match command {
            Command::Write(write) => {
                return self.apply_write(replica, entry, (write, None, false), wall_ms, state, effects);
            }
            Command::TracedWrite(write, parent) => {
                return self.apply_write(replica, entry, (write, Some(*parent), false), wall_ms, state, effects);
            }
            Command::ChosenIdWrite(write, trace) => {
                let has_chosen_id = replica.level() >= level::CHOSEN_IDS;
                return self.apply_write(replica, entry, (write, *trace, has_chosen_id), wall_ms, state, effects);
            }
            Command::Legacy => Response::Asked,
            Command::Load { first, rows } => self.apply_load(replica, *first, rows, state)?,
            Command::Open(clock, floors) => self.apply_open(replica, clock, *floors),
            Command::Reclaim {
                rows,
                deleted_before_ms,
            } => {
                let entities = replica.reclaim(rows, *deleted_before_ms, state)?;
                if replica.is_leader() {
                    self.counters.add("entities_reclaimed", entities);
                }
                Response::Asked
            }
            Command::Level(level) if *level > level::NEWEST => {
                return Err(StateError::Malformed(format!(
                    "feature level {level} needs a newer isxd"
                )));
            }
            Command::Level(level) => {
                replica.raise_level(*level);
                self.learn_level(*level);
                Response::Asked
            }
            Command::Split { .. }
            | Command::Seal { .. }
            | Command::Close { .. }
            | Command::Freeze { .. }
            | Command::Unseal { .. }
            | Command::BumpEpoch { .. }
            | Command::Quarantine { .. }
            | Command::ChangeReplicas { .. }
            | Command::LeaveJoint
            | Command::Merge { .. } => self.apply_shape(replica, entry, command, wall_ms, state, effects)?,
            Command::Verify { by, from, rows } => {
                let slice = (*by, from, *rows);
                self.integrity
                    .keep_slice(replica, entry.index, slice, state, &mut turn!(self, effects));
                Response::Asked
            }
            Command::Deliver(_) | Command::Acknowledge(_) | Command::Due(_) | Command::Tick(_)
                if replica.shard.sealed.is_some() =>
            {
                return Ok((Response::Error(seal::refusal(&replica.shard)), None));
            }
            Command::Deliver(_) | Command::Due(_) | Command::Tick(_)
                if let Some(error) = freeze::refusal(&replica.shard, replica.clock.now_ms()) =>
            {
                return Ok((Response::Error(error), None));
            }
            Command::Deliver(_) | Command::Acknowledge(_) | Command::Due(_) | Command::Tick(_) => {
                self.apply_messages(replica, entry, command, wall_ms, state, effects)?
            }
            Command::Schema(schema) => self.schemas.apply(replica, schema)?,
            Command::Directory(command) => self.apply_to_directory(command, wall_ms, state, effects)?,
        };
        Ok((response, None))
    }

    fn apply_write(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        (write, trace, has_chosen_id): (&Write, Option<TraceParent>, bool),
        wall_ms: u64,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Answer, StateError> {
        let position = replica.order().position(&write.service, &write.key);
        if replica.shard.sealed.is_some() {
            reached(Mark::WriteBehindSeal);
            return Ok((Response::Error(seal::refusal(&replica.shard)), None));
        }
        if let Some(strange) = self.router().strange(replica, &position) {
            reached(Mark::WriteBehindSplit);
            return Ok(strange);
        }
        if let Some(error) = freeze::refusal(&replica.shard, replica.clock.now_ms()) {
            reached(Mark::WriteBehindFreeze);
            let known = known_or(error, write, replica, self.clock, state)?;
            return Ok((known, None));
        }
        // Counted from the entry and the rows alone, so that every copy stops at the same write.
        if legacy::exceeds(state.made(), knobs::made_bytes_max()) {
            reached(Mark::EntryWritesTooMuch);
            let known = known_or(too_much_at_once(), write, replica, self.clock, state)?;
            return Ok((known, None));
        }
        let context = replica.context(&position, wall_ms);
        if let Change::Inbox(change) = &write.change
            && let InboxWrite::Results { version, results } = &**change
        {
            let (rules, mut delta) = (self.schemas.judge(replica, &self.config)?, Delta::default());
            let receipt = results::apply(position, (*version, results), context, &rules, state, &mut delta)?;
            self.take_delta(replica, entry, delta, effects);
            return Ok((InboxResponse::Receipt(receipt).into(), None));
        }
        if !has_chosen_id && replica.clients.has_answer(write.id) {
            reached(Mark::LateCopy);
            // A late copy. The caller has the answer, and the entity may have forgotten the request.
            let Response::Error(late) = outcome_unknown(write.id) else {
                unreachable!("it is an error")
            };
            return Ok((known_or(late, write, replica, self.clock, state)?, None));
        }
        if !has_chosen_id && !legacy::is_active() {
            replica.note_client(write.id);
        }
        let mut delta = Delta::default();
        let rules = self.schemas.judge(replica, &self.config)?;
        let is_answered = |id| replica.clients.has_answer(id);
        delta.spans.begin_write(trace, write, wall_ms);
        let outcome = machine::apply_pinning(write, has_chosen_id, context, &rules, &is_answered, state, &mut delta)?;
        delta.spans.end(outcome.is_ok());
        self.take_delta(replica, entry, delta, effects);
        Ok((machine::respond(write, outcome, context, state)?, None))
    }

    fn apply_to_directory(
        &mut self,
        command: &DirectoryCommand,
        wall_ms: u64,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Response, StateError> {
        let Some(directory) = self.directory.as_mut() else {
            return Err(StateError::Malformed(
                "a directory command outside the directory".to_owned(),
            ));
        };
        let response = directory.apply(command, wall_ms, state);
        if let Response::Registered(node) = &response {
            effects.push(Effect::Event(Event::Registered { node: node.id }));
        }
        let directory = self.directory.take().expect("set above");
        debug_assert_eq!(directory.check(state), Ok(()), "behind {command:?}");
        self.learn_directory(&directory);
        self.directory = Some(directory);
        Ok(response)
    }

    // --- a shard's shape ---------------------------------------------------------------------------------------

    fn apply_shape(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        command: &Command,
        wall_ms: u64,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Response, StateError> {
        Ok(match command {
            Command::Split { epoch, at, child, .. } => self.apply_split(replica, *epoch, at, *child, effects),
            Command::Seal { epoch, left_epoch, .. } | Command::Close { epoch, left_epoch, .. } => {
                let into = if let Command::Seal { into, .. } = command {
                    into
                } else {
                    &DIRECTORY_SHARD
                };
                if let Some(error) = freeze::refusal(&replica.shard, replica.clock.now_ms()) {
                    return Ok(Response::Error(error));
                }
                if *into == DIRECTORY_SHARD
                    && let Some(error) = closing::refusal(replica, command, state)?
                {
                    return Ok(Response::Error(error));
                }
                let (map, turn) = (&mut self.map, &mut turn!(self, effects));
                let sealed = seal::apply(replica, entry, *epoch, *into, *left_epoch, map, turn);
                if sealed == Ok(true) {
                    // Each moment that the others do not know is a moment in which no node serves these keys.
                    self.clockwork.report_at_once();
                    self.requests.wake_waiting();
                }
                shape_now(replica, sealed)
            }
            Command::Freeze { for_ms, .. } => {
                let (map, turn) = (&mut self.map, &mut turn!(self, effects));
                let frozen = freeze::apply(replica, *for_ms, wall_ms, map, turn);
                self.reshaped(replica, frozen)
            }
            Command::Unseal { proof, .. } => {
                let unsealed = unseal::apply(replica, proof, &mut self.map, &mut turn!(self, effects));
                if unsealed == Ok(true) {
                    self.requests.wake_waiting();
                }
                self.reshaped(replica, unsealed)
            }
            Command::BumpEpoch { epoch, .. } if legacy::is_active() && *epoch != replica.shard.epoch => Response::Asked,
            Command::BumpEpoch { epoch, .. } => {
                let is_news = unseal::leave_behind(replica, *epoch, &mut self.map);
                self.reshaped(replica, Ok(is_news))
            }
            Command::Quarantine { replica: id } => self.apply_quarantine(replica, *id, effects),
            _ => return Err(StateError::Malformed("applied elsewhere".to_owned())),
        })
    }

    /// The answer to a command about a shard's shape. The other nodes hear at the next tick if the shape is new.
    fn reshaped(&mut self, replica: &Replica, done: Result<bool, WireError>) -> Response {
        if done == Ok(true) {
            self.clockwork.report_with_tick();
        }
        shape_now(replica, done)
    }

    /// A step of changing who holds the shard's copies. It is answered when it is complete.
    fn apply_change(
        &mut self,
        replica: &mut Replica,
        entry: &Committed,
        command: &Command,
        waiting: Option<Waiting>,
        effects: &mut Effects,
    ) {
        let changed = membership::apply(replica, entry, command, &mut self.map, &mut turn!(self, effects));
        let is_done = changed.is_ok();
        let response = self.reshaped(replica, changed);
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

    fn apply_split(
        &mut self,
        parent: &mut Replica,
        epoch: Epoch,
        at: &Position,
        child: ShardId,
        effects: &mut Effects,
    ) -> Response {
        if let Some(done) = split::done(&parent.shard, at, child, &self.map) {
            return done;
        }
        let halves = match split::check(&parent.shard, epoch, at, child) {
            Ok(halves) => halves,
            Err(error) => return Response::Error(error),
        };
        let mut meta = parent.split(halves, child).to_first_meta();
        meta.written_off = parent.is_written_off();
        parent.mark_changed();
        let changes = parent.changes.split_off(at);
        let (left, right) = (parent.shard.clone(), meta.shard.clone());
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
        }
        self.shards.unknown_since.remove(&child);
        self.map.learn_shard(&left);
        self.map.learn_shard(&right);
        self.clockwork.report_with_tick();
        for (from, raft) in self.shards.take_stashed(child) {
            self.raft_received(from, raft, effects);
        }
        effects.push(Effect::Event(Event::Split {
            left: left.clone(),
            right: Box::new(right.clone()),
        }));
        Response::Split {
            left: Box::new(left),
            right: Box::new(right),
        }
    }

    // --- merging -----------------------------------------------------------------------------------------------

    /// The left shard's copy takes over the right one's, which is on this node.
    #[expect(clippy::too_many_arguments, reason = "what settling hands through")]
    fn apply_merge(
        &mut self,
        left: &mut Replica,
        left_epoch: Epoch,
        right: &ShardDescriptor,
        seq: LogSeq,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Response, StateError> {
        if merge::is_merged(&left.shard, right) {
            return Ok(Response::Shard(Box::new(left.shard.clone())));
        }
        if let Err(error) = merge::check(&left.shard, left_epoch, right) {
            return Ok(Response::Error(error));
        }
        if let Some(error) = freeze::refusal(&left.shard, left.clock.now_ms()) {
            return Ok(Response::Error(error));
        }
        let Some(taken) = self.bring_to_seal(right, seq, batch, state, effects)? else {
            left.stall();
            effects.push(Effect::Event(Event::Stalled { shard: left.shard.id }));
            // The leader replaces the copy, where there are others.
            let why = "the shard that it takes over is not here".to_owned();
            self.integrity.damaged(left, why, &mut turn!(self, effects));
            return Ok(Response::Error(WireError::new(
                Code::Internal,
                "the right shard is not here",
            )));
        };
        self.take_over(left, right, taken, effects);
        Ok(Response::Shard(Box::new(left.shard.clone())))
    }

    fn take_over(
        &mut self,
        left: &mut Replica,
        right: &ShardDescriptor,
        mut taken: Box<Replica>,
        effects: &mut Effects,
    ) {
        left.merge(&taken);
        left.mark_changed();
        let (shard, boundary) = (left.shard.id, &right.range.start);
        self.messages.take_over(shard, &right.range);
        if taken.is_written_off() {
            self.rows_in_doubt(left, effects);
        }
        if left.take_damage_of(&taken) {
            self.integrity.suspect(shard);
        }
        self.watchers.joined(left, std::mem::take(&mut taken.changes), boundary);
        self.messages.follow_clock(shard, &left.clock);
        self.shards.keep_absorbed(shard, self.destroyed_meta(&taken));
        self.map.learn_shard(&left.shard);
        self.forget(taken, merge::ABSORBED, effects);
        self.clockwork.report_with_tick();
        self.requests.wake_waiting();
        effects.push(Effect::Event(Event::Merged {
            left: left.shard.clone(),
            right: right.id,
        }));
    }

    /// Takes the right shard's copy out of the node, with everything applied up to its seal. `None` if it is not here.
    fn bring_to_seal(
        &mut self,
        right: &ShardDescriptor,
        seq: LogSeq,
        batch: &mut LogBatch,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<Option<Box<Replica>>, StateError> {
        // No other log can still have its birth: that parent would hold the keys before it, which the left shard has.
        if self.shards.prove_seal(right) {
            reached(Mark::SealProvedByMerge);
            self.settle_inside(right.id, seq, batch, state, effects)?;
        }
        Ok(self.shards.take_sealed(right))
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
        // Each call applies a bounded number of bytes, and the committed part of the log has an end.
        loop {
            let Some(mut replica) = self.shards.replicas.remove(&shard) else {
                return Ok(());
            };
            let before = self.shards.applied_bytes;
            let result = self.settle_replica(&mut replica, seq, batch, state, effects);
            // Not by its index: a replica whose rows are written off first passes over entries that it has applied before.
            let is_done = self.shards.applied_bytes == before;
            self.put_back(replica);
            result?;
            if is_done {
                break;
            }
        }
        Ok(())
    }

    // --- standing still ----------------------------------------------------------------------------------------

    /// Ends seals that have lasted too long, step by step, where this node leads the shard that stands still.
    pub(super) fn tend_seals(&mut self, state: &mut dyn State, effects: &mut Effects) {
        for (waiting, response) in self.shards.note_seals(&self.map, self.clock.now) {
            self.reply(waiting, response, None, None, effects);
        }
        for shard in self.shards.seals.shards() {
            let (map, config) = (&mut self.map, &self.config);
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

/// The answer to a command about a shard's shape.
fn shape_now(replica: &Replica, done: Result<bool, WireError>) -> Response {
    match done {
        Ok(_) => Response::Shard(Box::new(replica.shard.clone())),
        Err(error) => Response::Error(error),
    }
}

/// The refusal of a write behind others of its entry that have written as much as one entry may.
fn too_much_at_once() -> WireError {
    let text =
        "the writes before this one in its log entry have changed as much as one entry may; this one was not begun";
    let mut error = WireError::new(Code::Busy, text);
    error.retry_after_ms = 100;
    error
}
