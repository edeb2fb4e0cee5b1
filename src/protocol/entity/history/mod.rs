//! What a service with history retains: earlier versions of its entities, and the events that made them.
//!
//! docs/build/history.md describes the feature, and docs/internals/history.md its design.
mod diff;
pub mod json;
pub mod wire;

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::diff::{FieldChange, diff};
use crate::change::Change;
use crate::id::RequestId;
use crate::key::Position;
use crate::timer::Schedule;
use crate::units::{SPAN_FORM, instant_text, millis, parse_instant, parse_span, span_text};

/// How much of a message's data, or of a reply, an event keeps. Unit: bytes.
pub const EXCERPT_BYTES_MAX: usize = 1_024;
/// How many of its outgoing messages an event lists.
pub const SENT_MAX: usize = 16;
/// The first so many failed attempts of a message get an event each, and so does the one that parks it.
pub const FAILURES_MAX: u32 = 5;
/// The most entries in one page of a timeline.
pub const ENTRIES_MAX: u32 = 1_000;

/// Selects one version of an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum At {
    /// The version that was current at this time, by the clocks of the shard's leaders. Unit: ms since 1970.
    Time(u64),
    /// The version that was current this long before the leader's present time. Unit: ms.
    Ago(u64),
    /// The version with this number.
    Version(u64),
}

impl At {
    /// Parses a time: an instant such as `2026-12-28T09:00:00Z`, or a duration such as `2h`, which counts back from now.
    ///
    /// # Errors
    /// A message that names both forms.
    pub fn parse_time(text: &str) -> Result<Self, String> {
        match parse_span(text) {
            // A bare number could be a version, a year or a Unix time.
            Ok(span) if text.ends_with(char::is_alphabetic) => Ok(Self::Ago(millis(span))),
            _ => (parse_instant(text).or_else(|_| parse_minute(text)).map(Self::Time)).map_err(|_| {
                format!(
                    "`{text:.60}` is not a time: write an instant with its zone, such as 2026-12-28T09:00Z; \
                     for a duration before now, {SPAN_FORM}"
                )
            }),
        }
    }

    /// The time that it selects, given the present one. `None` for a version. Unit: ms since 1970.
    pub fn time_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Time(ms) => Some(ms),
            Self::Ago(ms) => Some(now_ms.saturating_sub(ms)),
            Self::Version(_) => None,
        }
    }
}

/// Parses an instant without seconds.
fn parse_minute(text: &str) -> Result<u64, String> {
    let (minute, zone) = text.split_at_checked("2026-12-28T09:00".len()).unwrap_or_default();
    parse_instant(&format!("{minute}:00{zone}"))
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Time(ms) => write!(f, "at {}", instant_text(ms)),
            Self::Ago(ms) => write!(f, "{} ago", crate::units::span_text(ms)),
            Self::Version(version) => write!(f, "in version {version}"),
        }
    }
}

/// An entity as one of its versions left it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Revision {
    /// 0 stands for the time before the entity's first write.
    pub version: u64,
    /// When the version was made. Unit: ms since 1970.
    pub updated_ms: u64,
    /// When it was due to expire. Unit: ms since 1970.
    pub expires_ms: Option<u64>,
    /// False for a delete, and for version 0.
    pub exists: bool,
    /// `None` if the entity does not exist, or if the request did not ask for documents.
    pub document: Option<Bytes>,
}

impl Revision {
    /// Says why `entity` has no document at this point.
    pub fn absence(&self, entity: &str, at: At) -> String {
        match self.version {
            0 => format!("{entity} did not exist {at}"),
            version => format!(
                "{entity} was deleted at {}, by version {version}",
                instant_text(self.updated_ms)
            ),
        }
    }
}

/// The start of a JSON text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Excerpt {
    /// At most [`EXCERPT_BYTES_MAX`] bytes.
    pub text: String,
    /// The length of the whole text. Unit: bytes.
    pub bytes: u32,
}

impl Excerpt {
    pub fn of(json: &[u8]) -> Self {
        let start = &json[..json.len().min(EXCERPT_BYTES_MAX)];
        let text = start.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        Self {
            text: text.to_owned(),
            bytes: json.len() as u32,
        }
    }

    /// Whether the text is whole, and so valid JSON.
    pub fn is_complete(&self) -> bool {
        self.text.len() == self.bytes as usize
    }
}

/// Where an event came from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EventSource {
    /// A client's write or call.
    Request {
        /// The request's id.
        id: RequestId,
        /// The name in the caller's certificate or token. `None` if the request arrived before history was turned on.
        user: Option<String>,
    },
    /// A message from an entity.
    Message {
        /// The sender.
        from: Position,
        /// With `number`, this identifies the message in the sender's [`SentMessage`].
        session: u64,
        /// Its number in that session.
        number: u64,
    },
    /// A timer of the entity.
    Timer {
        /// The timer's name.
        name: String,
        /// When it was due. Unit: ms since 1970.
        due_ms: u64,
    },
    /// The end of the entity's time to live, or of a reservation.
    #[default]
    Expiry,
}

/// How an event ended. Each text is the reason or the error.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EventOutcome {
    /// It took effect.
    #[default]
    Applied,
    /// The entity refused the message, or the message was cancelled or skipped.
    Refused(String),
    /// An attempt of the handler failed.
    Failed(String),
    /// The last attempt failed, and the message was parked.
    Parked(String),
}

/// A message that an event sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SentMessage {
    /// The receiver. The key is `*` for a message to all children.
    pub to: Position,
    /// With `number`, this identifies the message in the receiver's [`EventSource::Message`].
    pub session: u64,
    /// Its number in that session.
    pub number: u64,
    /// The handler or action that it names.
    pub action: String,
    /// Its parameters.
    pub data: Option<Excerpt>,
}

impl SentMessage {
    pub fn new(sent: &crate::activity::Sent, data: Option<Excerpt>) -> Self {
        Self {
            to: sent.to.clone(),
            session: sent.session,
            number: sent.number,
            action: sent.action.clone(),
            data,
        }
    }
}

/// A timer that an event set or cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimerChange {
    /// The timer's name.
    pub name: String,
    /// `None` if it was cancelled.
    pub schedule: Option<Schedule>,
}

impl TimerChange {
    pub fn new(name: &str, schedule: Option<Schedule>) -> Self {
        let name = name.to_owned();
        Self { name, schedule }
    }

    /// When the timer fires, such as `after 5m`. `None` if it was cancelled.
    pub fn schedule_text(&self) -> Option<String> {
        Some(match self.schedule.as_ref()? {
            Schedule::After(delay_ms) => format!("after {}", span_text(*delay_ms)),
            Schedule::At(time_ms) => format!("at {}", instant_text(*time_ms)),
            Schedule::Cron { expression, zone, .. } => format!("at {expression} in {zone}"),
        })
    }
}

/// What a write or a handler asked for besides a new document and timers. Writing an earlier document back does not reverse it.
///
/// Messages that the schema derives from a change do not count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SideEffects {
    /// It sent messages.
    pub messages: bool,
    /// It made, confirmed, cancelled or refunded a reservation.
    pub reservations: bool,
    /// It set the confirmed amount of a pool.
    pub pools: bool,
}

/// A write, a message, a handler's attempt or a timer, as its entity experienced it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// Who caused it.
    pub source: EventSource,
    /// The kind of write, such as `put`, or the name of the message's handler or action.
    pub action: String,
    /// Whether `action` names a handler.
    pub is_handler: bool,
    /// The message's parameters, or the patch.
    pub data: Option<Excerpt>,
    /// The handler's reply.
    pub reply: Option<Excerpt>,
    /// How it ended.
    pub outcome: EventOutcome,
    /// When the message was sent or, for a handler, when it entered the inbox. Unit: ms since 1970.
    pub queued_ms: Option<u64>,
    /// How many attempts had failed before this one, since the last retry by an operator.
    pub failures: u32,
    /// The error of the latest earlier attempt.
    pub last_error: Option<String>,
    /// The first [`SENT_MAX`] messages that it sent. Updates of indexes are left out.
    pub sent: Vec<SentMessage>,
    /// How many it sent.
    pub sent_total: u32,
    /// The first [`SENT_MAX`] timers that it set or cancelled. Those that the schema declares are left out.
    pub timers: Vec<TimerChange>,
    /// What else it asked for.
    pub side_effects: SideEffects,
    /// The id of its W3C trace.
    pub trace: Option<u128>,
}

impl Event {
    /// The caller, if it is a client's request.
    pub fn user(&self) -> Option<&str> {
        match &self.source {
            EventSource::Request { user, .. } => user.as_deref(),
            _ => None,
        }
    }

    /// The sender, if it is a message that took effect without a handler, as those from a parent to its children do.
    pub fn cascaded_from(&self) -> Option<&Position> {
        match &self.source {
            EventSource::Message { from, .. } if !self.is_handler => Some(from),
            _ => None,
        }
    }

    /// Whether `data` is a patch, which can have the documents of children.
    #[doc(hidden)]
    pub fn may_contain_children(&self) -> bool {
        self.action == "patch" && !self.is_handler
    }

    /// Whether it has erased the entity's earlier history.
    pub fn is_erasure(&self) -> bool {
        self.action == wire::ERASE_ACTION && matches!(self.source, EventSource::Request { .. })
    }
}

/// Orders the entries of one timeline. Its text is the version for an entry that made one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntryId {
    /// The version that the entry made, or else the one that it found.
    pub version: u64,
    /// 0 for the entry that made the version. Otherwise the place of its command in the shard's history.
    pub place: u64,
    pub ordinal: u32,
}

impl EntryId {
    /// The id of the entry that made this version.
    pub fn of_version(version: u64) -> Self {
        Self {
            version,
            ..Self::default()
        }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.place {
            0 => write!(f, "{}", self.version),
            place => write!(f, "{}.{place}.{}", self.version, self.ordinal),
        }
    }
}

impl FromStr for EntryId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = match Vec::from_iter(text.split('.'))[..] {
            [version] => version.parse().map(Self::of_version).ok(),
            [version, place, ordinal] => (|| {
                Some(Self {
                    version: version.parse().ok()?,
                    place: place.parse().ok()?,
                    ordinal: ordinal.parse().ok()?,
                })
            })(),
            _ => None,
        };
        parsed.ok_or_else(|| format!("`{text:.60}` is not the id of a timeline entry"))
    }
}

/// One line of an entity's timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimelineEntry {
    /// Its place in the timeline.
    pub id: EntryId,
    /// When it happened, by the leader's clock. Unit: ms since 1970.
    pub time_ms: u64,
    /// What happened.
    pub event: Event,
    /// The version that it replaced. `None` if it made no version.
    pub before: Option<Revision>,
    /// The version that it made. Also `None` if that version was replaced while history was off.
    pub after: Option<Revision>,
}

/// A page of an entity's timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timeline {
    /// The newest first. A page can be empty and still have a `next`.
    pub entries: Vec<TimelineEntry>,
    /// The next page has the entries before this one. `None` on the last page.
    pub next: Option<EntryId>,
    /// The entity's current version, or 0 if it has none.
    pub version: u64,
    /// The shard's history is complete from this time on, except where an entity's was erased or too large. Unit: ms since 1970.
    pub reaches_ms: u64,
    /// When the page was read, by the clock that times the entries. Unit: ms since 1970.
    pub read_ms: u64,
}

/// A change in a stream of versions. Its `document` is present unless it is a delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VersionChange {
    /// The new version.
    pub change: Change,
    /// The version that it replaced. `None` if that is not retained.
    pub previous: Option<Revision>,
    /// The client that wrote it or called its handler, if that is retained.
    pub user: Option<String>,
    /// The reader may have missed earlier versions of this entity.
    pub after_gap: bool,
}

impl VersionChange {
    pub fn new(change: Change, after_gap: bool) -> Self {
        Self {
            change,
            previous: None,
            user: None,
            after_gap,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_durations_or_instants() {
        assert_eq!(At::parse_time("2h"), Ok(At::Ago(7_200_000)));
        for text in ["1970-01-01T00:01:00Z", "1970-01-01T00:01Z", "1970-01-01T01:01+01:00"] {
            assert_eq!(At::parse_time(text), Ok(At::Time(60_000)), "{text}");
        }
        for text in [
            "",
            "41",
            "09:10",
            "1970-01-01",
            "1970-01-01T00:01",
            "yesterday",
            "ääääääääaää",
        ] {
            assert!(At::parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_excerpt_ends_at_a_character() {
        let long = format!("\"{}\"", "ü".repeat(1_000));
        let excerpt = Excerpt::of(long.as_bytes());
        assert_eq!((excerpt.text.len(), excerpt.bytes), (EXCERPT_BYTES_MAX - 1, 2_002));
        assert!(!excerpt.is_complete() && Excerpt::of(b"{}").is_complete());
    }

    #[test]
    fn an_id_survives_as_text() {
        for text in ["0", "41", "41.977.2"] {
            assert_eq!(text.parse::<EntryId>().unwrap().to_string(), text);
        }
        assert!("41.2".parse::<EntryId>().is_err());
    }
}
