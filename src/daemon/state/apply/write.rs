//! Applies a client's write, or a worker's results.
use super::Applier;
use crate::command::WriteCommand;
use crate::entity::document::subject::Subject;
use crate::entity::handlers::{results, workflow};
use crate::entity::write::context::Delta;
use crate::entity::write::machine;
use crate::marks::{Mark, reached};
use crate::rows::{State, StateError};
use crate::shape::{freeze, refusals, seal};
use crate::shard::ShardState;
use isx_protocol::client_record::has_marked_client;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, InboxResponse, InboxWrite};
use isx_protocol::key::Position;
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::{Change, Response, Write};

impl Applier<'_, '_, '_> {
    pub(super) fn write(&mut self, command: &WriteCommand) -> Result<Response, StateError> {
        let WriteCommand {
            write,
            trace,
            has_chosen_id,
            user,
        } = command;
        // Only level 3 logs a user. A seal may have kept the shard below it.
        let has_chosen_id = *has_chosen_id && (self.level().takes_chosen_ids() || user.is_some());
        let wall_ms = self.entry.payload.wall_ms;
        let position = self.shard.order().position(&write.service, &write.key);
        if self.shard.shard.sealed.is_some() {
            reached(Mark::WriteBehindSeal);
            return Ok(Response::Error(seal::refusal(&self.shard.shard)));
        }
        if let Some(error) = refusals::stale_route(&self.shard.shard, &position) {
            reached(Mark::WriteBehindSplit);
            return Ok(Response::Error(error));
        }
        if let Some(error) = freeze::refusal(&self.shard.shard, self.shard.clock.now_ms()) {
            reached(Mark::WriteBehindFreeze);
            return self.known_or(error, write);
        }
        if self.is_full() {
            reached(Mark::EntryWritesTooMuch);
            return self.known_or(too_much_at_once(), write);
        }
        let context = self.shard.context(&position, wall_ms);
        let mut delta = Delta::default();
        if self.records(&position) {
            (delta.history.is_on, delta.history.user) = (true, user.clone());
        }
        if let Change::Inbox(change) = &write.change
            && let Some((version, results)) = change.as_results()
        {
            let rules = self.judge()?;
            let receipt = results::apply(
                position.clone(),
                (version, results),
                context,
                &rules,
                self.rows,
                &mut delta,
            )?;
            let answer = if matches!(**change, InboxWrite::EarlyResults { .. }) {
                delta.inboxes.keeps_lease = receipt.committed as usize == results.len();
                let version = Subject::load(position, &rules, self.rows)?.head.version;
                InboxResponse::EarlyReceipt { receipt, version }
            } else {
                InboxResponse::Receipt(receipt)
            };
            self.record(delta);
            return Ok(answer.into());
        }
        if let Change::Inbox(change) = &write.change
            && let Some(turn) = change.as_turn()
        {
            // A run wakes without a new version, so its rows cannot show that they are newer than this turn.
            if self.host.others.hold(&position) {
                return Ok(outcome_unknown(write.id));
            }
            let rules = self.judge()?;
            let report = match &**change {
                InboxWrite::ReportingTurn(_, report) => Some(&**report),
                _ => None,
            };
            let receipt = workflow::turn::apply(position, (turn, report), context, &rules, self.rows, &mut delta)?;
            self.record(delta);
            return Ok(receipt.map_or_else(Response::Error, |receipt| InboxResponse::Turn(receipt).into()));
        }
        let is_numbered = !has_chosen_id || self.level().knows_marked_clients() && has_marked_client(write.id);
        if is_numbered && self.shard.clients.has_answer(write.id) {
            reached(Mark::LateCopy);
            // A late copy. The caller has the answer, and the entity may have forgotten the request.
            let Response::Error(late) = outcome_unknown(write.id) else {
                unreachable!("it is an error")
            };
            return self.known_or(late, write);
        }
        if has_chosen_id && self.level().keeps_own_ids() && self.may_have_forgotten(write.id) {
            let text = format!(
                "the request id {} is too old to be repeated: read the entity to see whether the write took effect",
                write.id
            );
            return self.known_or(WireError::new(Code::OutcomeUnknown, text), write);
        }
        if !has_chosen_id && self.level().records_clients() {
            self.shard.note_client(write.id);
        }
        // These make no version, so a replay could not tell that a half which was split off later has them already.
        if matches!(write.change, Change::Reindex { .. } | Change::Activity { .. }) && self.host.others.hold(&position)
        {
            return Ok(outcome_unknown(write.id));
        }
        let rules = self.judge()?;
        let is_answered = |id| self.shard.clients.has_answer(id);
        delta.spans.begin_write(*trace, write, wall_ms);
        let outcome = machine::apply(
            write,
            has_chosen_id,
            context,
            &rules,
            &is_answered,
            self.rows,
            &mut delta,
        )?;
        delta.spans.end(outcome.is_ok());
        let is_call = matches!(&write.change, Change::Inbox(change) if change.as_call().is_some());
        let has_queued =
            is_call && outcome.is_ok() && !delta.inboxes.headers.is_empty() && !workflow::is_workflow(&rules);
        self.record(delta);
        if has_queued {
            return Ok(InboxResponse::Call(CallState::Queued).into());
        }
        machine::respond(write, outcome, context, self.rows)
    }

    /// Whether a library made this id so long ago that its entity need not remember it.
    fn may_have_forgotten(&self, id: RequestId) -> bool {
        let memory_ms = crate::limits::REQUEST_DEDUP.as_millis();
        match id.made_ms() {
            Some(made_ms) => made_ms + memory_ms <= self.entry.payload.wall_ms,
            None => {
                has_marked_client(id)
                    && self
                        .shard
                        .clients
                        .is_silent(id, self.shard.clock.now_ms().saturating_sub(memory_ms))
            }
        }
    }

    fn known_or(&self, refusal: WireError, write: &Write) -> Result<Response, StateError> {
        let entity = Position::new(&write.service, &write.key);
        let context = self.shard.read_context(&entity, self.entry.payload.wall_ms);
        machine::known_or(refusal, write, context, self.level(), self.rows)
    }
}

/// What became of a write that is remembered; the refusal, where it is not. A refusal that has nothing to do with the entity
/// comes behind its memory of requests: an earlier attempt may have been done. Only for a shard that holds the entity: nothing
/// else can know.
pub fn known_or(
    refusal: WireError,
    write: &Write,
    shard: &ShardState,
    wall_ms: u64,
    state: &dyn State,
) -> Result<Response, StateError> {
    let context = shard.read_context(&Position::new(&write.service, &write.key), wall_ms);
    machine::known_or(refusal, write, context, ApplyLevel::CURRENT, state)
}

/// The answer to a request that may or may not have happened.
pub fn outcome_unknown(id: RequestId) -> Response {
    let what_to_do = match id {
        RequestId(0) => String::from("look before it is asked for again"),
        id => format!("repeat it with request id {id}, or ask for it"),
    };
    let text = format!("the request was taken and its outcome was not heard of; {what_to_do}");
    Response::Error(WireError::new(Code::OutcomeUnknown, text))
}

/// The refusal of a write behind others of its entry that have written as much as one entry may.
fn too_much_at_once() -> WireError {
    let text =
        "the writes before this one in its log entry have changed as much as one entry may; this one was not begun";
    let mut error = WireError::new(Code::Busy, text);
    error.retry_after_ms = 100;
    error
}
