//! The runs of workflows. docs/internals/workflows.md has the design.
//!
//! ```text
//! Queued w         the record: the run, and where its journal is
//! Queued j number  an entry of the journal
//! ```
//! The entity's document shows the record to clients. Its inbox holds one message while the run needs a worker.
mod control;
pub(crate) mod events;
pub mod journal;
pub(crate) mod report;
pub mod turn;

use std::sync::Arc;

use bytes::Bytes;
use isx_protocol::activity::{Answer, Body};
use isx_protocol::change::How;
use isx_protocol::codec;
use isx_protocol::history::Event;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, Origin};
use isx_protocol::key::{Position, RowKind};
use isx_protocol::schema::{ChangeKind, Document, Raw, Schema};
use isx_protocol::timer::{Schedule, Timer};
use isx_protocol::units::instant_text;
use isx_protocol::workflow::{HANDLER, JournalCursor, JournalPage, TurnState, outcome_id};
use serde::{Deserialize, Serialize};

use self::journal::Journal;
use self::report::Report;
use super::results::Handling;
use super::{Inbox, Kind, Queued, cancel, row};
use crate::entity::document::subject::Subject;
use crate::entity::messages::message::{Outgoing, read_row};
use crate::entity::messages::receive;
use crate::entity::timers::schedule;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Lasts, outcome};
use crate::entity::write::effects::Rules;
use crate::rows::{State, StateError};
use isx_protocol::error::WireError;

pub(crate) const RECORD: u8 = b'w';
/// The timer of a suspended run, and its action.
const WAKE: &str = "wake";

/// It outlives its entity until the journal's rows are removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub journal: Journal,
    pub run: Option<Run>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub stage: Stage,
    /// Workers derive idempotency keys from it. So it follows from the start's content, and is the same after a restore.
    id: RequestId,
    /// The entity's version before this run, which tells the runs of one key apart.
    incarnation: u64,
    /// Of the input with which the run was first started.
    input_digest: u64,
    started_ms: u64,
    /// The calls of other runs that wait for its end. The first is its parent's.
    waiters: Vec<(Position, String)>,
    parent: Option<String>,
    is_cancelling: bool,
    waiting: String,
    /// The journal's length after the last entry of a worker.
    written: u64,
    /// The journal's end after the last turn. A task has the entries that follow.
    seen: JournalCursor,
    /// The digest and the outcome of the last turn, for its retry.
    last_turn: Option<(u64, TurnState)>,
    /// The time of the timer `WAKE`. Unit: ms since 1970.
    wake_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// It has signals, and no start yet.
    #[default]
    Pending,
    Suspended,
    /// Its inbox has the message for a worker.
    Awake,
    /// That message is parked, with this error.
    Parked(String),
    Ended,
}

enum End<'a> {
    Completed(&'a str),
    Failed(&'a str),
    Cancelled(&'a str),
}

pub(crate) fn record_row(run: &Position) -> Bytes {
    row(run, RECORD, b"")
}

pub fn record(run: &Position, state: &dyn State) -> Result<Record, StateError> {
    Ok(read_row(&record_row(run), state)?.unwrap_or_default())
}

/// What a row adds to its shard's size, if it is the record of a run: the entries of its journal. Unit: bytes.
pub(crate) fn counted_bytes(kind: u8, rest: &[u8], value: &[u8]) -> u64 {
    let record = (kind == RowKind::Queued as u8 && rest == [RECORD]).then(|| codec::decode::<Record>(value));
    record.and_then(Result::ok).map_or(0, |record| record.journal.bytes)
}

/// `counted` is the journal's size in the stored record.
fn store(run: &Position, record: &Record, counted: u64, state: &mut dyn State, delta: &mut Delta) {
    delta.bytes += record.journal.bytes as i64 - counted as i64;
    let is_needed = record.run.is_some() || record.journal.has_rows();
    state.put(record_row(run), is_needed.then(|| codec::encode(record)));
}

pub fn is_workflow(rules: &dyn Rules) -> bool {
    rules.schema().and_then(Schema::workflow).is_some()
}

fn quoted(text: &str) -> String {
    Raw::text(text).0.into_string()
}

/// A run that is being changed. [`Running::commit`] or [`Running::store`] must follow.
struct Running<'h, 'a> {
    handling: &'h mut Handling<'a>,
    journal: Journal,
    /// The journal's size before this change. Unit: bytes.
    counted: u64,
    run: Run,
    report: Report,
}

impl Run {
    /// Names a call of this run.
    fn token(&self, operation: &str) -> String {
        format!("{:032x}/{operation}", self.id.0)
    }
}

impl<'h, 'a> Running<'h, 'a> {
    /// `None` if the entity is no run.
    fn load(handling: &'h mut Handling<'a>) -> Result<Option<Self>, StateError> {
        let Record { journal, run } = record(&handling.subject.position, handling.state)?;
        Ok(run.map(|run| Self::new(handling, journal, run)))
    }

    fn new(handling: &'h mut Handling<'a>, journal: Journal, run: Run) -> Self {
        Self {
            report: Report::of(handling.subject, handling.rules.schema()),
            counted: journal.bytes,
            handling,
            journal,
            run,
        }
    }

    fn is_open(&self) -> bool {
        !matches!(self.run.stage, Stage::Pending | Stage::Ended)
    }

    /// Appends an event. The values of `members` are JSON.
    fn append_event(&mut self, kind: &str, members: &[(&str, &str)]) {
        let mut event = Document::empty();
        event.set("kind", quoted(kind));
        event.set("at", self.handling.context.wall_ms.to_string());
        members.iter().for_each(|(name, json)| event.set(name, *json));
        if self.report.postponed_ms > 0 {
            event.set("postponed", self.report.postponed_ms.to_string());
        }
        let position = &self.handling.subject.position;
        self.journal.append(position, event.encode(), true, self.handling.state);
    }

    fn change_inbox(
        &mut self,
        change: impl FnOnce(&mut Inbox, Option<Queued>, &mut Handling<'_>) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let handling = &mut *self.handling;
        let mut inbox = Inbox::load(&handling.subject.position, handling.state)?;
        let front = inbox.get(0, handling.state)?;
        change(&mut inbox, front, handling)?;
        inbox.store(handling.context, handling.state, handling.delta);
        Ok(())
    }

    /// Asks for a worker, unless the run has one.
    fn wake(&mut self, cause: &str) -> Result<(), StateError> {
        if self.run.stage != Stage::Suspended {
            return Ok(());
        }
        self.run.stage = Stage::Awake;
        self.change_inbox(|inbox, _, handling| {
            // A delete removes the messages of timers, and so this one.
            let origin = Origin::Timer {
                name: cause.to_owned(),
                due_ms: handling.context.wall_ms,
            };
            let data = Bytes::from_static(b"{}");
            let mut queued = Queued::new(inbox, handling.context, HANDLER, data, origin, Kind::Callback);
            queued.message.trace = handling.delta.spans.current();
            inbox.push(&queued, handling.rules.level(), handling.state)
        })
    }

    /// Removes the message for a worker, which ends its lease.
    fn suspend(&mut self) -> Result<(), StateError> {
        self.run.stage = Stage::Suspended;
        let is_own = |queued: &Queued| queued.kind == Kind::Callback && queued.message.handler == HANDLER;
        self.change_inbox(|inbox, front, handling| match front {
            Some(front) if is_own(&front) => inbox.pop(&front, handling.state).map(drop),
            // The service had handlers for a while, and one of their messages is still ahead.
            Some(_) => cancel::remove_all(inbox, is_own, handling.state).map(drop),
            None => Ok(()),
        })
    }

    fn document(&self, end: Option<&End<'_>>) -> Bytes {
        let (run, mut document) = (&self.run, Document::empty());
        let (state, error) = match (end, &run.stage) {
            (Some(End::Completed(_)), _) => ("completed", None),
            (Some(End::Failed(error)), _) => ("failed", Some(*error)),
            (Some(End::Cancelled(reason)), _) => ("cancelled", Some(*reason)),
            (None, Stage::Pending) => ("pending", None),
            (None, Stage::Parked(error)) => ("parked", Some(error.as_str())),
            (None, _) => ("running", None),
        };
        document.set("state", quoted(state));
        if run.stage != Stage::Pending {
            document.set("run", format!("\"{:032x}\"", run.id.0));
            document.set("started", quoted(&instant_text(run.started_ms)));
        }
        document.set("entries", self.journal.end.entries.to_string());
        let waiting = Some(run.waiting.as_str()).filter(|text| end.is_none() && !text.is_empty());
        for (name, text) in [
            ("parent", run.parent.as_deref()),
            ("waiting", waiting),
            ("error", error),
        ] {
            text.into_iter().for_each(|text| document.set(name, quoted(text)));
        }
        match end {
            Some(_) => document.set("ended", quoted(&instant_text(self.handling.context.wall_ms))),
            None if run.is_cancelling => document.set("cancelling", "true"),
            None => {}
        }
        // A schema refuses null.
        if let Some(End::Completed(result)) = end.filter(|end| !matches!(end, End::Completed("null"))) {
            document.set("result", *result);
        }
        self.report.add_to(&mut document);
        document.encode()
    }

    /// Why the indexes cannot take the run's document.
    fn check_document(&self) -> Result<Result<(), WireError>, StateError> {
        let handling = &*self.handling;
        let mut draft = handling.subject.draft(handling.context, 0, handling.state);
        (draft.document, draft.kind, draft.is_run) = (Some(Some(self.document(None))), Some(ChangeKind::Put), true);
        outcome(handling.rules.follow(&mut draft))
    }

    /// Stores the run, and makes a version of its document. `wake_ms` is the time that its timer is to have.
    fn commit(mut self, cause: Cause, end: Option<End<'_>>, wake_ms: Option<u64>) -> Result<(), StateError> {
        let is_timer_changed = std::mem::replace(&mut self.run.wake_ms, wake_ms) != wake_ms;
        if end.is_some() {
            if self.run.stage != Stage::Suspended {
                self.suspend()?;
            }
            self.run.stage = Stage::Ended;
        }
        // A later schema can have an index that a published value does not fit.
        if self.report.has_published() && self.check_document()?.is_err() {
            self.report.remove_published();
        }
        let (document, is_open) = (self.document(end.as_ref()), self.is_open());
        let Handling {
            subject,
            context,
            rules,
            state,
            delta,
        } = &mut *self.handling;
        let keep_ms = rules
            .schema()
            .and_then(Schema::workflow)
            .map(|workflow| workflow.keep_ms);
        let mut draft = subject.draft(*context, 0, *state);
        draft.document = Some(Some(document.clone()));
        (draft.kind, draft.is_run) = (Some(ChangeKind::Put), true);
        draft.lasts = keep_ms.filter(|_| !is_open).map_or(Lasts::ForEver, Lasts::For);
        let mut drafted = rules.follow(&mut draft);
        if is_timer_changed {
            let timer = wake_ms.map(|at_ms| Timer::new(WAKE, Schedule::At(at_ms)));
            drafted = drafted.and_then(|()| schedule::replace(WAKE, timer, false, &mut draft));
        }
        // Every value in the document has been checked.
        let unfit = |error| StateError::Malformed(format!("the document of the run {}: {error}", draft.position));
        outcome(drafted)?.map_err(unfit)?;
        let decided = draft.decided();
        cause.event.into_iter().for_each(|event| delta.history.describe(event));
        subject.commit(decided, cause.how, None, *context, *state, delta)?;
        if end.is_some() || matches!(self.run.stage, Stage::Parked(_)) {
            announce(subject, delta);
        }
        if end.is_some() && !self.run.waiters.is_empty() {
            let answer = answer_to_waiters(&document);
            for waiter in std::mem::take(&mut self.run.waiters) {
                send_answer(subject, waiter, answer.clone(), *context, *state, delta)?;
            }
        }
        self.store();
        Ok(())
    }

    /// Stores the run without a new version.
    fn store(self) {
        let record = Record {
            journal: self.journal,
            run: Some(self.run),
        };
        let Handling {
            subject, state, delta, ..
        } = self.handling;
        store(&subject.position, &record, self.counted, *state, delta);
    }
}

/// What made a version of a run. It has an event if the service keeps history.
struct Cause {
    how: How,
    event: Option<Event>,
}

/// Answers the clients that wait for the run's outcome.
fn announce(subject: &Subject, delta: &mut Delta) {
    let id = outcome_id(subject.position.parts().1.unwrap_or_default());
    delta
        .inboxes
        .replies
        .push((subject.position.clone(), id, outcome_of(subject)));
}

fn outcome_of(subject: &Subject) -> CallState {
    match subject.head.exists {
        true => CallState::Replied {
            version: subject.head.version,
            reply: Some(subject.head.document.clone()),
        },
        false => CallState::Unknown,
    }
}

/// What a parent gets from a run that has ended with this document.
fn answer_to_waiters(document: &[u8]) -> Answer {
    let document = Document::parse(document).unwrap_or_else(|_| Document::empty());
    let text = |name| document.text(name).unwrap_or_default();
    match &*text("state") {
        "completed" => Answer::Replied(document.field("result").unwrap_or("null").to_owned().into()),
        "cancelled" => Answer::Refused(isx_protocol::inbox::reason_text(&format!(
            "cancelled: {}",
            text("error")
        ))),
        _ => Answer::Refused(text("error").into_owned()),
    }
}

/// Answers the call of a run.
pub(crate) fn send_answer(
    subject: &mut Subject,
    (to, token): (Position, String),
    outcome: Answer,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let answer = Outgoing {
        to,
        body: Arc::new(Body::Answer { token, outcome }),
        returns: false,
    };
    receive::answer(subject, answer, 0, context, state, delta)
}

/// Ends the run of an entity that was deleted or has expired.
pub(crate) fn deleted(
    subject: &mut Subject,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let mut record = record(&subject.position, state)?;
    let Some(run) = record.run.take() else { return Ok(()) };
    let counted = record.journal.bytes;
    record.journal.discard();
    record.journal.sweep(&subject.position, context, state, delta);
    store(&subject.position, &record, counted, state, delta);
    if run.stage != Stage::Ended {
        announce(subject, delta);
    }
    for waiter in run.waiters {
        send_answer(
            subject,
            waiter,
            Answer::Refused("the run was deleted".to_owned()),
            context,
            state,
            delta,
        )?;
    }
    Ok(())
}

/// Removes more rows of earlier journals, when their timer fires.
pub(crate) fn sweep(
    run: &Position,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let mut record = record(run, state)?;
    record.journal.sweep(run, context, state, delta);
    store(run, &record, record.journal.bytes, state, delta);
    Ok(())
}

/// The state of the call [`outcome_id`]: queued until the run has ended or is parked. `None` for any other call.
pub(super) fn outcome_call(
    run: &Position,
    call: RequestId,
    state: &dyn State,
) -> Result<Option<CallState>, StateError> {
    if call != outcome_id(run.parts().1.unwrap_or_default()) {
        return Ok(None);
    }
    Ok(match record(run, state)?.run.map(|run| run.stage) {
        None => None,
        Some(Stage::Pending | Stage::Suspended | Stage::Awake) => Some(CallState::Queued),
        Some(Stage::Parked(_) | Stage::Ended) => Some(outcome_of(&Subject::load_to_read(
            run.clone(),
            Default::default(),
            state,
        )?)),
    })
}

/// The entries after a cursor, or without one those after the last turn. `None` if the entity is no run.
pub fn read(
    position: &Position,
    after: Option<JournalCursor>,
    now_ms: u64,
    state: &dyn State,
) -> Result<Option<JournalPage>, StateError> {
    let Record {
        journal,
        run: Some(run),
    } = record(position, state)?
    else {
        return Ok(None);
    };
    let after = match after {
        Some(cursor) if !journal.has(position, cursor, state)? => JournalCursor::default(),
        after => after.unwrap_or(run.seen),
    };
    Ok(Some(JournalPage {
        is_awake: run.stage == Stage::Awake,
        now_ms,
        ..journal.page(position, after, false, state)?
    }))
}
