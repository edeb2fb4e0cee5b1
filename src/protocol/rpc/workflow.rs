//! Workflow runs on the wire. docs/internals/workflows.md has the design, and docs/build/worker-protocol.md the journal's entries.
#![allow(missing_docs, reason = "only fields with a unit or a rule have a comment")]
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::check_document;
use crate::commit::{Commit, Part};
use crate::error::{Code, WireError};
use crate::id::RequestId;
use crate::inbox::{DATA_BYTES_MAX, RESULTS_BYTES_MAX};
use crate::schema::{Document, Raw};

/// The handler that workers pull for. Its only message tells them that the run has work.
pub const HANDLER: &str = "run";
/// The actions that a run takes without a worker.
pub const START: &str = "start";
pub const SIGNAL: &str = "signal";
pub const CANCEL: &str = "cancel";
pub const RETRY: &str = "retry";
/// The kind of the entry that takes a call back.
pub const WITHDRAW: &str = "withdraw";

/// A signal that is this late still beats a timeout that is not recorded yet. The packages have the same bound. Unit: ms.
pub const SIGNAL_GRACE_MS: u64 = 1_000;
/// Most bytes of the fields that a run publishes.
pub const FIELDS_BYTES_MAX: usize = 16 << 10;

/// Largest entry: a value of the largest size, and its other members. Unit: bytes.
pub const ENTRY_BYTES_MAX: usize = DATA_BYTES_MAX + (4 << 10);
/// Most entries in one turn.
pub const TURN_ENTRIES_MAX: usize = 1_000;
/// Longest id of an operation. Unit: bytes.
pub const ID_BYTES_MAX: usize = 200;

/// The kinds of entries that a worker writes. The cluster writes all others.
const WORKER_KINDS: [&str; 15] = [
    "begin", "step", "retry", "sleep", "wait", "time", "patch", "call", "send", "child", "reserve", "confirm",
    "release", "refund", WITHDRAW,
];

/// Names the first entries of a journal. The checksum tells them from those of a restored or restarted run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalCursor {
    pub entries: u64,
    pub checksum: u64,
}

impl fmt::Display for JournalCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:016x}", self.entries, self.checksum)
    }
}

impl FromStr for JournalCursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = |(entries, checksum): (&str, &str)| {
            Some(Self {
                entries: entries.parse().ok()?,
                checksum: u64::from_str_radix(checksum, 16).ok()?,
            })
        };
        let cursor = text.split_once('.').and_then(read);
        cursor.ok_or_else(|| format!("`{text:.60}` is not the cursor of a journal"))
    }
}

/// Consecutive entries of a journal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPage {
    /// Where it starts. That is the journal's beginning if the requested cursor was not one of this journal.
    pub after: JournalCursor,
    /// JSON objects.
    pub entries: Vec<Bytes>,
    pub end: JournalCursor,
    pub has_more: bool,
    /// Whether the run waits for a worker, or has one.
    pub is_awake: bool,
    /// The leader's wall clock. Unit: ms since 1970.
    pub now_ms: u64,
}

impl JournalPage {
    /// As the data of a task. It tells the worker what a shard of this level can do.
    pub fn to_task_json(&self, level: u32) -> String {
        format!(r#"{{"level":{level},{}"#, &self.to_json()[1..])
    }

    pub fn to_json(&self) -> String {
        let entries = Vec::from_iter(self.entries.iter().map(|entry| String::from_utf8_lossy(entry)));
        format!(
            r#"{{"from":{},"after":"{}","cursor":"{}","more":{},"awake":{},"now":{},"entries":[{}]}}"#,
            self.after.entries,
            self.after,
            self.end,
            self.has_more,
            self.is_awake,
            self.now_ms,
            entries.join(",")
        )
    }
}

/// A worker's write to a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// What the worker has read. The turn is stale if another worker has written an entry since.
    pub after: JournalCursor,
    pub entries: Vec<TurnEntry>,
    /// What the run waits for, for a person.
    pub waiting: String,
    pub then: Then,
}

/// What a turn says for the run's document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnReport {
    /// A JSON object with the published fields that have changed, or empty. Null removes a field.
    pub fields: Bytes,
    /// The number of signals of each name, up to the turn's cursor, that the function has not taken.
    pub untaken: Vec<(String, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnEntry {
    pub json: Bytes,
    pub effect: Option<TurnEffect>,
}

/// What an entry asks the cluster to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnEffect {
    /// The operation, which the answer names.
    pub id: String,
    /// One message, or one step of a reservation.
    pub commit: Commit,
    pub awaits_reply: bool,
}

/// What becomes of the run after a turn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Then {
    /// The worker keeps its lease.
    Continue,
    /// The run needs no worker until its next event, or this time. Unit: ms since 1970.
    Suspend(Option<u64>),
    /// With the result, which is any JSON value.
    Complete(Bytes),
    Fail(String),
    Cancelled(String),
    /// The run starts again with an empty journal. `signals` are those that it has not taken, as the data of their messages.
    Restart {
        input: Bytes,
        signals: Vec<Bytes>,
    },
    /// The run waits for an operator.
    Park(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TurnState {
    /// Nothing was written. The worker drops what it knows of the run.
    Stale,
    /// The run still has work, and the worker keeps its lease.
    Leased,
    Suspended,
    /// The run has ended, restarted or parked.
    Closed,
}

impl TurnState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Stale => "stale",
            Self::Leased => "leased",
            Self::Suspended => "suspended",
            Self::Closed => "closed",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnReceipt {
    pub state: TurnState,
    /// All events after the turn's cursor, without the turn's own entries. `None` if they do not fit.
    pub events: Option<JournalPage>,
}

/// The id under which a client waits for the end of a run, as it would for the reply to a call. The reply is the run's document.
pub fn outcome_id(key: &str) -> RequestId {
    RequestId::unnumbered(u128::MAX << 40 | u128::from(crc32c::crc32c(key.as_bytes())) << 8)
}

/// The data of a message to a run: an object with these members, whose values are JSON.
pub fn message_data(members: &[(&str, &str)]) -> Bytes {
    let mut data = Document::empty();
    members.iter().for_each(|(name, json)| data.set(name, *json));
    data.encode()
}

/// The data of a signal. An early one may precede the run's start.
pub fn signal_data(name: &str, value: &str, is_early: bool) -> Bytes {
    let members = [("name", &*Raw::text(name).0), ("value", value), ("early", "true")];
    message_data(&members[..2 + usize::from(is_early)])
}

/// Whether a message to a run has to wait while its workflow's quota is full. Whatever an open run needs does not.
pub fn adds_run(action: &str, data: &[u8]) -> bool {
    action == START || action == SIGNAL && Document::parse(data).is_ok_and(|data| data.field("early") == Some("true"))
}

/// Checks an input, a signal's value or a result.
pub fn check_value(what: &str, json: &[u8]) -> Result<(), WireError> {
    if json.len() > DATA_BYTES_MAX {
        let text = format!("{what} has {} bytes; the limit is {DATA_BYTES_MAX}", json.len());
        return Err(WireError::new(Code::TooLarge, text));
    }
    let invalid = |why| WireError::new(Code::BadDocument, format!("{what} is not JSON: {why}"));
    let text = str::from_utf8(json).map_err(|error| invalid(error.to_string()))?;
    crate::json::value(text).map_err(invalid)?;
    check_document(format!(r#"{{"value":{text}}}"#).as_bytes())
}

fn invalid(text: impl Into<String>) -> WireError {
    WireError::new(Code::BadRequest, text)
}

impl TurnEntry {
    /// Reads an entry, and the effect that its kind implies.
    pub fn parse(json: &str) -> Result<Self, WireError> {
        let entry = Document::parse(json.as_bytes()).map_err(invalid)?;
        let kind = entry.text("kind").unwrap_or_default();
        let (list, members): (&str, &[(&str, &str)]) = match &*kind {
            "call" | "send" | "child" => ("send", &[("to", "to"), ("action", "name"), ("data", "data")]),
            "reserve" => (
                "reserve",
                &[
                    ("holder", "to"),
                    ("resource", "name"),
                    ("amount", "amount"),
                    ("ttlSeconds", "ttlSeconds"),
                ],
            ),
            "confirm" | "refund" => (&kind, &[("reservation", "reservation"), ("amount", "amount")]),
            "release" => ("cancel", &[("reservation", "reservation")]),
            WITHDRAW => ("send", &[("to", "to"), ("action", "kind")]),
            _ => ("", &[]),
        };
        let effect = || {
            let mut item = Document::empty();
            for (name, source) in members {
                if let Some(value) = entry.field(source).filter(|value| *value != "null") {
                    item.set(name, value);
                }
            }
            if kind == "child" {
                item.set("action", Raw::text(START).0.into_string());
            }
            let commit = [b"{\"", list.as_bytes(), b"\":[", &item.encode(), b"]}"].concat();
            Ok::<_, WireError>(TurnEffect {
                id: entry.text("id").unwrap_or_default().into_owned(),
                commit: Commit::from_json(&commit)?,
                awaits_reply: kind == "call" || kind == "child",
            })
        };
        Ok(Self {
            json: Bytes::copy_from_slice(json.as_bytes()),
            effect: (!list.is_empty()).then(effect).transpose()?,
        })
    }

    /// Whether it takes a call back. Its effect then only names the receiver.
    pub fn is_withdrawal(&self) -> bool {
        self.effect.as_ref().is_some_and(|effect| !effect.awaits_reply)
            && Document::parse(&self.json).is_ok_and(|entry| entry.text("kind").is_some_and(|kind| kind == WITHDRAW))
    }

    /// Its kind and name, such as "step book".
    pub fn label(json: &[u8]) -> String {
        let Ok(entry) = Document::parse(json) else {
            return "an entry".to_owned();
        };
        let words = ["kind", "name"].into_iter().filter_map(|member| entry.text(member));
        let label = Vec::from_iter(words).join(" ").replace(char::is_control, " ");
        label[..label.floor_char_boundary(100)].to_owned()
    }

    fn check(&self) -> Result<(), WireError> {
        if self.json.len() > ENTRY_BYTES_MAX {
            let text = format!("it has {} bytes; the limit is {DATA_BYTES_MAX}", self.json.len());
            return Err(WireError::new(Code::TooLarge, text));
        }
        check_document(&self.json)?;
        let entry = Document::parse(&self.json).map_err(invalid)?;
        if !entry.text("kind").is_some_and(|kind| WORKER_KINDS.contains(&&*kind)) {
            return Err(invalid(format!("`kind` must be one of {}", WORKER_KINDS.join(", "))));
        }
        self.effect.as_ref().map_or(Ok(()), TurnEffect::check)
    }
}

impl TurnEffect {
    fn check(&self) -> Result<(), WireError> {
        let is_id = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.';
        if !(1..=ID_BYTES_MAX).contains(&self.id.len()) || !self.id.bytes().all(is_id) {
            return Err(invalid(format!(
                "`id` must be 1 to {ID_BYTES_MAX} letters, digits and dots"
            )));
        }
        match self.commit.parts() {
            [Part::Send { to, body }] if to.len() == 1 => {
                if self.awaits_reply && !matches!(**body, crate::activity::Body::Call { .. }) {
                    return Err(invalid(format!("`{}` has no reply; send it instead", body.action())));
                }
            }
            [Part::Reserve { .. } | Part::Confirm { .. } | Part::Cancel { .. } | Part::Refund { .. }] => {}
            _ => return Err(invalid("it must be one message, or one step of a reservation")),
        }
        self.commit.check().and_then(|()| crate::text::check(&self.commit))
    }
}

impl Turn {
    pub fn commits(&self) -> impl Iterator<Item = &Commit> {
        self.entries
            .iter()
            .flat_map(|entry| &entry.effect)
            .map(|effect| &effect.commit)
    }

    /// Drops the entry at `at` and all later ones, and parks the run with the reason.
    pub fn park_at(&mut self, at: usize, label: &str, error: &WireError) {
        self.entries.truncate(at);
        self.then = Then::Park(format!("{label}: {}", error.text));
    }

    /// Makes it fit for a write. What is invalid parks the run, and keeps the entries before it. `check` makes further checks of
    /// each effect.
    pub fn screen(&mut self, check: &mut dyn FnMut(&Commit) -> Result<(), WireError>) {
        let mut bytes = 0;
        let failure = self.entries.iter().enumerate().find_map(|(at, entry)| {
            bytes += entry.json.len();
            let checked = match at < TURN_ENTRIES_MAX && bytes <= RESULTS_BYTES_MAX / 2 {
                true => entry.check(),
                false => Err(invalid("it exceeds the size of a turn")),
            };
            let effect = entry.effect.as_ref();
            let checked = checked.and_then(|()| effect.map_or(Ok(()), |effect| check(&effect.commit)));
            Some((at, TurnEntry::label(&entry.json), checked.err()?))
        });
        if let Some((at, label, error)) = failure {
            self.park_at(at, &label, &error);
        } else if let Err(error) = self.then.check() {
            self.park_at(self.entries.len(), "the run cannot end", &error);
        }
        if let Then::Fail(text) | Then::Cancelled(text) | Then::Park(text) = &mut self.then {
            *text = crate::inbox::reason_text(text);
        }
        self.waiting = crate::inbox::reason_text(&self.waiting);
    }
}

impl Then {
    fn check(&self) -> Result<(), WireError> {
        match self {
            Self::Complete(result) => check_value("the result", result),
            Self::Restart { input, signals } => {
                check_value("the input", input)?;
                let bytes: usize = signals.iter().map(Bytes::len).sum();
                if signals.len() > TURN_ENTRIES_MAX || bytes > DATA_BYTES_MAX {
                    return Err(invalid(format!(
                        "it has {} signals of {bytes} bytes that it has not taken; the limits are {TURN_ENTRIES_MAX} and {DATA_BYTES_MAX}",
                        signals.len()
                    )));
                }
                signals.iter().try_for_each(|signal| check_document(signal))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn screened(entries: &[&str], then: Then) -> Turn {
        let mut turn = Turn {
            after: JournalCursor::default(),
            entries: entries.iter().map(|json| TurnEntry::parse(json).unwrap()).collect(),
            waiting: String::new(),
            then,
        };
        turn.screen(&mut |_| Ok(()));
        turn
    }

    #[test]
    fn an_invalid_entry_parks_the_run_and_keeps_those_before_it() {
        let large = format!(
            r#"{{"kind":"step","name":"big","value":"{}"}}"#,
            "x".repeat(ENTRY_BYTES_MAX)
        );
        for (bad, reason) in [
            (r#"{"kind":"signal","name":"forged"}"#, "signal forged: `kind` must be"),
            (r#"{"kind":"call","id":"1","to":"a/b","name":"delete"}"#, "no reply"),
            (r#"{"kind":"send","id":"1/2","to":"a/b","name":"x"}"#, "`id` must be"),
            (&large, "step big: it has"),
        ] {
            let good = r#"{"kind":"time"}"#;
            let turn = screened(&[good, bad, good], Then::Continue);
            assert_eq!(turn.entries.len(), 1);
            assert!(
                matches!(&turn.then, Then::Park(why) if why.contains(reason)),
                "{:?}",
                turn.then
            );
        }
    }

    #[test]
    fn a_result_that_is_not_one_value_parks_the_run() {
        let turn = screened(&[], Then::Complete(r#"1,"state":"failed""#.into()));
        assert!(matches!(&turn.then, Then::Park(why) if why.contains("not JSON")));
    }
}
