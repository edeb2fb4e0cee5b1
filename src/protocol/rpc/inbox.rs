//! Calls, workers and inboxes on the wire. docs/internals/handlers.md describes the protocol.
#![allow(missing_docs, reason = "only fields with a unit or a rule have a comment")]
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::{REASON_BYTES_MAX, check_document};
use crate::codec::{self, DOCUMENT_BYTES_MAX};
use crate::commit::Commit;
use crate::error::{Code, WireError};
use crate::id::{RequestId, ShardId};
use crate::key::{KeyRange, Position};
use crate::request::{Change, Request};
use crate::timer::{Timer, check_name};
use crate::trace::TraceParent;
use crate::units::SpanRange;
use crate::workflow::{JournalCursor, JournalPage, Turn, TurnReceipt};

/// Largest data of a message for a handler, in bytes.
pub const DATA_BYTES_MAX: usize = 256 << 10;
/// Largest reply, in bytes.
pub const REPLY_BYTES_MAX: usize = 64 << 10;
/// Most messages in a task, and so most results in a write.
pub const BATCH_MAX: u32 = 256;
/// Most bytes of results in a write.
pub const RESULTS_BYTES_MAX: usize = DOCUMENT_BYTES_MAX + (128 << 10);
/// Most tasks in the answer to a pull.
pub const TASKS_MAX: u32 = 1_000;
/// Most handlers that a pull names.
pub const PULL_HANDLERS_MAX: usize = 256;
/// Longest wait for work or for a reply, in milliseconds.
pub const WAIT_MS_MAX: u32 = crate::change::CHANGES_WAIT_MS_MAX;
/// Most messages or inboxes in a listing.
pub const LIST_MAX: u32 = 1_000;
/// The deadlines that a call may have.
pub const DEADLINE: SpanRange = SpanRange::new(1, 3_650 * 86_400_000);
/// The reason with which a cancelled call is refused.
pub const CANCELLED: &str = "the call was cancelled";
/// The reason with which a call is refused at its deadline.
pub const DEADLINE_PASSED: &str = "the call's deadline has passed";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HandlerName {
    pub service: String,
    pub handler: String,
}

impl HandlerName {
    pub fn new(service: &str, handler: &str) -> Self {
        Self {
            service: service.to_owned(),
            handler: handler.to_owned(),
        }
    }
}

impl fmt::Display for HandlerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.handler)
    }
}

impl std::str::FromStr for HandlerName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('.');
        let parts =
            parts.filter(|(service, name)| crate::key::check_service(service).is_ok() && check_name(name).is_ok());
        let (service, handler) = parts.ok_or_else(|| format!("`{text:.140}` is not SERVICE.HANDLER"))?;
        Ok(Self::new(service, handler))
    }
}

/// A write to an entity's inbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InboxWrite {
    /// Queues a message. The answer is [`InboxResponse::Call`], once the message is handled or `wait_ms` has passed.
    Call { handler: String, data: Bytes, wait_ms: u32 },
    /// Commits the results of a task's first messages, in order. The answer is [`InboxResponse::Receipt`].
    ///
    /// The entity does not remember this request. A repeat finds other messages at the front, and commits nothing.
    Results { version: u64, results: Vec<HandlerResult> },
    /// Gives parked messages a new set of attempts. A message that waits for its next attempt is retried at once.
    Retry(Selection),
    /// Refuses parked messages. With an id, it also refuses the message at the front.
    Skip { selection: Selection, by: String },
    /// Refuses waiting and parked messages, as many as one write takes.
    Clear { by: String },
    /// Like `Results`, while the worker runs the task's next message. If all are committed, the lease continues under the id of
    /// that message. The answer is [`InboxResponse::EarlyReceipt`].
    EarlyResults { version: u64, results: Vec<HandlerResult> },
    /// Like `Call`. The call is refused with [`DEADLINE_PASSED`] if it has no outcome after `deadline_ms` of the shard's clock.
    CallWithDeadline {
        handler: String,
        data: Bytes,
        wait_ms: u32,
        deadline_ms: u64,
    },
    /// Refuses a call with [`CANCELLED`], unless it has an outcome. The answer is [`InboxResponse::Call`], with its state afterwards.
    Cancel { request: RequestId },
    /// A worker's write to a workflow's run. The answer is [`InboxResponse::Turn`]. It is safe to repeat.
    Turn(Box<Turn>),
    /// Starts, signals, cancels or retries a run. It is a `Call` that only a workflow takes, and its answer has the reply.
    ToRun { action: String, data: Bytes },
    /// A `Turn` that also changes the run's document.
    ReportingTurn(Box<Turn>, Box<crate::workflow::TurnReport>),
}

/// The messages that an operator means. `None` matches all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub handler: Option<String>,
    pub id: Option<RequestId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandlerResult {
    pub id: RequestId,
    /// [`InboxMessage::failures`] as the task had it, so that an attempt counts once.
    pub failures: u32,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// An empty commit leaves the version as it is. The reply is any JSON value.
    Done { commit: Commit, reply: Option<Bytes> },
    /// Consumes the message, and returns this reason to its sender.
    Refused(String),
    /// Counts an attempt, and ends the batch.
    Failed(String),
}

/// What became of the results of one task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultsReceipt {
    /// How many of the first results were committed. The other messages are handed out again, unless another run has handled them.
    pub committed: u32,
    /// Why the next result counted as a failed attempt.
    pub error: Option<String>,
}

/// Asks any node for work. The answer is [`InboxResponse::Assignments`], which may be empty before the wait is over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pull {
    pub handlers: Vec<HandlerName>,
    pub max_tasks: u32,
    /// Per task.
    pub max_messages: u32,
    /// A lease lasts this long, or the handler's timeout if that is less.
    pub lease_ms: u32,
    pub wait_ms: u32,
}

/// An entity that is leased to a worker, with the first messages of its inbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub service: String,
    pub key: String,
    pub version: u64,
    /// `None` if the entity does not exist.
    pub document: Option<Bytes>,
    pub lease_ms: u32,
    /// How long a worker should let one message run: the longest timeout of the messages' handlers.
    pub timeout_ms: u32,
    /// At least one.
    pub messages: Vec<InboxMessage>,
}

/// A task, and what else its worker needs to know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Assignment {
    pub task: Task,
    /// The schema's defaults as a document, if the entity does not exist and there are any.
    pub defaults: Option<Bytes>,
    /// Its message may have crashed a worker. The worker runs it while it runs no other task.
    pub runs_alone: bool,
    /// Whether the cluster takes [`InboxWrite::EarlyResults`].
    pub takes_early_results: bool,
}

impl From<Task> for Assignment {
    fn from(task: Task) -> Self {
        Self {
            task,
            defaults: None,
            runs_alone: false,
            takes_early_results: false,
        }
    }
}

/// Why a queued call has no outcome yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CallProgress {
    /// For a person. It includes the last error.
    pub cause: String,
    /// The call, or a message that it waits behind, needs an operator.
    pub is_parked: bool,
}

impl CallProgress {
    pub fn new(cause: String, is_parked: bool) -> Self {
        Self { cause, is_parked }
    }
}

/// The leases of a range, from the node that has stopped leading it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct LeaseHandover {
    pub shard: ShardId,
    /// The term in which the sender led it.
    pub term: u64,
    pub range: KeyRange,
    /// Whether the range has no other leases.
    pub is_complete: bool,
    /// The entity, the first message of its task, and the time left in milliseconds.
    pub leases: Vec<(Position, RequestId, u32)>,
}

/// A message in an inbox. Backups store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxMessage {
    /// The same in every attempt, and never used for another message.
    pub id: RequestId,
    /// For a declarative message that waits behind others, its action.
    pub handler: String,
    pub data: Bytes,
    pub origin: Origin,
    /// Milliseconds since 1970.
    pub queued_ms: u64,
    /// Failed attempts so far.
    pub failures: u32,
    /// The reason of the last one.
    pub error: Option<String>,
    pub is_parked: bool,
    /// The span that queued it.
    pub trace: Option<TraceParent>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A client's call with this request id.
    Call(RequestId),
    Message {
        from: Position,
        session: u64,
        number: u64,
    },
    /// `due_ms` is the tick, in milliseconds since 1970.
    Timer {
        name: String,
        due_ms: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallState {
    /// The entity has no such call, or its reply has expired.
    Unknown,
    Queued,
    /// With the entity's version after the handler's commit.
    Replied {
        version: u64,
        reply: Option<Bytes>,
    },
    Refused(String),
}

/// A request about one entity's inbox that writes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InboxQuery {
    /// Answered with [`InboxResponse::Call`]. It waits only while the call is queued.
    Reply { request: RequestId, wait_ms: u32 },
    /// Renews the lease of the task whose first message is `id`; 0 returns the task without an attempt. The answer is
    /// [`InboxResponse::Flag`]: whether the lease was still held.
    Extend { id: RequestId, lease_ms: u32 },
    /// Answered with [`InboxResponse::View`].
    Show { limit: u32 },
    /// Whether this message is still in the inbox. Answered with [`InboxResponse::Flag`].
    IsQueued { from: Position, session: u64, number: u64 },
    /// Why this call, or the first message if this is its id, is still queued. Answered with [`InboxResponse::Progress`].
    Progress { request: RequestId },
    /// A run's entries after this cursor. Answered with [`InboxResponse::Journal`].
    Journal { after: JournalCursor },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxView {
    /// `None` if the inbox is empty.
    pub summary: Option<InboxSummary>,
    /// The first messages in their order, then the parked ones that others may pass.
    pub messages: Vec<InboxMessage>,
    pub timers: Vec<TimerView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxSummary {
    pub key: String,
    /// All messages, including parked and declarative ones.
    pub messages: u64,
    pub bytes: u64,
    pub handlers: Vec<HandlerCount>,
    /// `None` if all messages are parked, and others may pass them.
    pub front: Option<Front>,
    pub last_error: Option<LastError>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandlerCount {
    pub handler: String,
    /// Messages that are not parked.
    pub waiting: u64,
    pub parked: u64,
}

/// The message that an inbox hands out next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Front {
    pub id: RequestId,
    /// Empty for a declarative message.
    pub handler: String,
    pub queued_ms: u64,
    pub failures: u32,
    /// It blocks the messages behind it.
    pub is_parked: bool,
    /// The start of its backoff in milliseconds since 1970, and the length.
    pub backoff: Option<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastError {
    pub handler: String,
    pub wall_ms: u64,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimerView {
    pub timer: Timer,
    /// In milliseconds since 1970. `None` until the leader has computed the first tick of a schedule.
    pub next_ms: Option<u64>,
    /// Whether the schema sets it.
    pub is_declared: bool,
}

/// One handler's figures, for the shards that one node leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandlerStats {
    pub name: HandlerName,
    pub waiting: u64,
    pub parked: u64,
    /// Leased entities.
    pub running: u64,
    /// When the oldest message at the front of an inbox was queued, of those that the node has in memory.
    pub oldest_ms: Option<u64>,
    /// These three count since the node's start.
    pub handled: u64,
    pub refused: u64,
    pub failed: u64,
    /// With the entity's key.
    pub last_error: Option<(String, LastError)>,
    /// Whether a worker has pulled from any node in the last seconds, or holds a lease.
    pub has_worker: bool,
    /// The node is still counting the inboxes of a shard, so `waiting` and `parked` are lower bounds.
    pub is_partial: bool,
}

impl HandlerStats {
    /// A handler without messages or a worker.
    pub fn idle(name: HandlerName) -> Self {
        Self {
            name,
            waiting: 0,
            parked: 0,
            running: 0,
            oldest_ms: None,
            handled: 0,
            refused: 0,
            failed: 0,
            last_error: None,
            has_worker: false,
            is_partial: false,
        }
    }

    /// Combines the figures of several nodes, in the order of the names.
    pub fn merge(all: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut all = Vec::from_iter(all);
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all.dedup_by(|other, sum| {
            if other.name != sum.name {
                return false;
            }
            sum.waiting += other.waiting;
            sum.parked += other.parked;
            sum.running += other.running;
            sum.handled += other.handled;
            sum.refused += other.refused;
            sum.failed += other.failed;
            sum.oldest_ms = sum.oldest_ms.into_iter().chain(other.oldest_ms).min();
            let errors = sum.last_error.take().into_iter().chain(other.last_error.take());
            sum.last_error = errors.max_by_key(|(_, error)| error.wall_ms);
            sum.has_worker |= other.has_worker;
            sum.is_partial |= other.is_partial;
            true
        });
        all
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InboxResponse {
    Call(CallState),
    Receipt(ResultsReceipt),
    Flag(bool),
    View(InboxView),
    /// `next` is where the listing continues, in this shard or the next one.
    Listed {
        items: Vec<InboxSummary>,
        next: Option<Position>,
    },
    Stats(Vec<HandlerStats>),
    Assignments(Vec<Assignment>),
    /// `version` is the entity's afterwards. The task's remaining results name it, if all of these were committed.
    EarlyReceipt {
        receipt: ResultsReceipt,
        version: u64,
    },
    /// `None` if the call is not queued.
    Progress(Option<CallProgress>),
    Turn(TurnReceipt),
    /// `None` if the entity is no run.
    Journal(Option<JournalPage>),
}

impl From<InboxResponse> for crate::request::Response {
    fn from(response: InboxResponse) -> Self {
        Self::Inbox(Box::new(response))
    }
}

impl From<InboxWrite> for Change {
    fn from(write: InboxWrite) -> Self {
        Self::Inbox(Box::new(write))
    }
}

impl Request {
    /// How long a node may hold this request before it answers, in milliseconds.
    pub fn wait_ms(&self) -> u32 {
        match self {
            Request::Changes { wait_ms, .. }
            | Request::Inbox {
                query: InboxQuery::Reply { wait_ms, .. },
                ..
            } => *wait_ms,
            Request::Pull { pull, .. } => pull.wait_ms,
            Request::Write {
                write, dry_run: false, ..
            } => write.change.wait_ms(),
            _ => 0,
        }
    }
}

impl Change {
    /// How long a call waits for its reply, in milliseconds.
    #[doc(hidden)]
    pub fn wait_ms(&self) -> u32 {
        match self {
            Change::Inbox(write)
                if let InboxWrite::Call { wait_ms, .. } | InboxWrite::CallWithDeadline { wait_ms, .. } = **write =>
            {
                wait_ms
            }
            _ => 0,
        }
    }
}

impl InboxWrite {
    /// A call, with a deadline if there is one.
    pub fn call(handler: String, data: Bytes, wait_ms: u32, deadline_ms: Option<u64>) -> Self {
        match deadline_ms {
            None => Self::Call { handler, data, wait_ms },
            Some(deadline_ms) => Self::CallWithDeadline {
                handler,
                data,
                wait_ms,
                deadline_ms,
            },
        }
    }

    /// The handler and the data, if it is a call.
    pub fn as_call(&self) -> Option<(&str, &Bytes)> {
        match self {
            Self::Call { handler, data, .. }
            | Self::CallWithDeadline { handler, data, .. }
            | Self::ToRun { action: handler, data } => Some((handler, data)),
            _ => None,
        }
    }

    /// How long a call waits for its reply, in milliseconds.
    pub fn wait_ms_mut(&mut self) -> Option<&mut u32> {
        match self {
            Self::Call { wait_ms, .. } | Self::CallWithDeadline { wait_ms, .. } => Some(wait_ms),
            _ => None,
        }
    }

    /// The version and the results, if it comes from a worker.
    pub fn as_results(&self) -> Option<(u64, &[HandlerResult])> {
        match self {
            Self::Results { version, results } | Self::EarlyResults { version, results } => Some((*version, results)),
            _ => None,
        }
    }

    /// The turn, if it comes from the worker of a run.
    pub fn as_turn(&self) -> Option<&Turn> {
        match self {
            Self::Turn(turn) | Self::ReportingTurn(turn, _) => Some(turn),
            _ => None,
        }
    }

    /// Whether only feature level 4 can apply it.
    pub fn needs_level_4(&self) -> bool {
        let withdraws = |turn: &Turn| turn.entries.iter().any(crate::workflow::TurnEntry::is_withdrawal);
        matches!(self, Self::ReportingTurn(..)) || self.as_turn().is_some_and(withdraws)
    }

    /// The commits among its results, or the effects of its turn.
    pub fn commits(&self) -> impl Iterator<Item = &Commit> {
        let (_, results) = self.as_results().unwrap_or_default();
        let commits = results.iter().filter_map(|result| match &result.outcome {
            Outcome::Done { commit, .. } => Some(commit),
            _ => None,
        });
        commits.chain(self.as_turn().into_iter().flat_map(Turn::commits))
    }

    /// Results pass: [`screen`] turns an invalid one into a failed attempt.
    pub(crate) fn check(&self) -> Result<(), WireError> {
        if let Self::CallWithDeadline { deadline_ms, .. } = self {
            let invalid = |why| WireError::new(Code::BadRequest, format!("the deadline: {why}"));
            DEADLINE.check(*deadline_ms).map_err(invalid)?;
        }
        let Some((handler, data)) = self.as_call() else {
            return Ok(());
        };
        check_name(handler)?;
        check_data_size(data).and_then(|()| check_document(data))
    }
}

pub fn check_data_size(data: &[u8]) -> Result<(), WireError> {
    if data.len() <= DATA_BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "the data has {} bytes; a handler takes at most {DATA_BYTES_MAX}",
        data.len()
    );
    Err(WireError::new(Code::TooLarge, text))
}

/// Makes results fit for a write. The first invalid one becomes a failed attempt, and those after it or beyond the limits are
/// dropped. `check` makes further checks of each commit.
pub fn screen(results: &mut Vec<HandlerResult>, check: &mut dyn FnMut(&Commit) -> Result<(), WireError>) {
    let (mut kept, mut bytes) = (0, 0);
    for result in results.iter_mut().take(BATCH_MAX as usize) {
        match &mut result.outcome {
            Outcome::Refused(reason) | Outcome::Failed(reason) => *reason = reason_text(reason),
            Outcome::Done { commit, reply } => {
                let checked = commit.check().and_then(|()| check_reply(reply.as_deref()));
                if let Err(error) = checked
                    .and_then(|()| crate::text::check(commit))
                    .and_then(|()| check(commit))
                {
                    result.outcome = Outcome::Failed(invalid_result(&error));
                }
            }
        }
        bytes += codec::length(result);
        if bytes > RESULTS_BYTES_MAX {
            break;
        }
        kept += 1;
        if matches!(result.outcome, Outcome::Failed(_)) {
            break;
        }
    }
    results.truncate(kept);
}

/// The reason of the failed attempt that an invalid result counts as.
pub fn invalid_result(error: &WireError) -> String {
    reason_text(&format!("invalid result: {}", error.text))
}

fn check_reply(reply: Option<&[u8]>) -> Result<(), WireError> {
    let Some(reply) = reply else { return Ok(()) };
    if reply.len() > REPLY_BYTES_MAX {
        let text = format!("the reply has {} bytes; the limit is {REPLY_BYTES_MAX}", reply.len());
        return Err(WireError::new(Code::TooLarge, text));
    }
    let invalid = |why| WireError::new(Code::BadDocument, format!("the reply is not JSON: {why}"));
    let text = str::from_utf8(reply).map_err(|error| invalid(error.to_string()))?;
    crate::json::value(text).map_err(invalid)?;
    check_document(format!(r#"{{"reply":{text}}}"#).as_bytes())
}

/// Cuts a reason to its limit, and replaces control characters other than newlines.
pub fn reason_text(text: &str) -> String {
    let text = &text[..text.floor_char_boundary(REASON_BYTES_MAX)];
    text.replace(|c: char| c.is_control() && c != '\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(commit: Commit, reply: &str) -> HandlerResult {
        let outcome = Outcome::Done {
            commit,
            reply: Some(reply.to_owned().into()),
        };
        HandlerResult {
            id: RequestId(1),
            failures: 0,
            outcome,
        }
    }

    #[test]
    fn an_invalid_result_becomes_a_failure_and_keeps_those_before_it() {
        let long = format!("\"{}\"", "x".repeat(REPLY_BYTES_MAX));
        for (bad, reason) in [
            (done(Commit::new().put("[]"), "1"), "put"),
            (done(Commit::new(), &long), "the limit is 65536"),
            (done(Commit::new(), r#"1,"a":2"#), "not JSON"),
            (
                done(Commit::new().put(format!("{{\"a\":\"{}\"}}", "x".repeat(2 << 20))), "1"),
                "limit",
            ),
        ] {
            let good = done(Commit::new().put("{}"), "null");
            let mut results = vec![good.clone(), bad, good.clone()];
            screen(&mut results, &mut |_| Ok(()));
            assert_eq!((results.len(), &results[0]), (2, &good));
            assert!(
                matches!(&results[1].outcome, Outcome::Failed(why) if why.contains(reason)),
                "{:?}",
                results[1]
            );
        }
    }

    #[test]
    fn results_beyond_the_size_of_a_write_are_left_for_later() {
        let large = done(Commit::new().put(format!("{{\"a\":\"{}\"}}", "x".repeat(500_000))), "1");
        let mut results = vec![large.clone(); 5];
        screen(&mut results, &mut |_| Ok(()));
        assert_eq!(results, [large.clone(), large]);
    }
}
