//! A commit: conditions, a change, messages and reservations of one entity, in one log entry. All of it happens, or none.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::Body;
use crate::key::Position;
use crate::predicate::Predicate;
use crate::request::{Condition, Written};
use crate::timer::Timer;
use crate::units::millis;

mod check;
mod decimal;
mod edit;
mod editor;
mod parse;
#[cfg(test)]
mod tests;

pub use edit::{Edit, EditOp};
pub use editor::Editor;
pub use editor::WORK_BYTES_MAX;

/// Most conditions, operations, receivers and reservation steps of one commit, together.
pub const ITEMS_MAX: usize = 1_000;
/// How long a reservation lasts unless its request says otherwise, in seconds.
pub const RESERVATION_TTL_S: u64 = 600;

/// One atomic write. Conditions see the entity as it was. Then come the put, patch or delete, and the other parts in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Commit {
    parts: Vec<Part>,
}

/// A part of a [`Commit`]. A commit is a list of parts, so that a release can add one by appending a variant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the methods of `Commit` describe the parts")]
pub enum Part {
    Require(Condition),
    IfExists,
    If(Predicate),
    Initial(Bytes),
    Put(Bytes),
    Patch(Bytes),
    Delete,
    Edit(Edit),
    Ttl(Option<u64>),
    ExpireAt(u64),
    Send {
        to: Vec<Position>,
        body: Box<Body>,
    },
    Reserve {
        holder: Box<Position>,
        resource: String,
        amount: i64,
        ttl_ms: u64,
    },
    Confirm {
        reservation: u64,
        amount: Option<i64>,
    },
    Cancel {
        reservation: u64,
    },
    Refund {
        reservation: u64,
        amount: Option<i64>,
    },
    Forget {
        reservation: u64,
    },
    Reset {
        resource: String,
        confirmed: i64,
    },
    Return,
    SetTimer(Box<Timer>),
    CancelTimer(String),
    RestoreTimer {
        timer: Box<Timer>,
        has_fired: bool,
    },
}

/// The answer to a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Committed {
    /// The version and the messages.
    pub written: Written,
    /// The document that this commit made, if it asked for it and did not delete the entity.
    pub document: Option<Bytes>,
}

impl Committed {
    /// Combines the parts of an answer.
    pub fn new(written: Written, document: Option<Bytes>) -> Self {
        Self { written, document }
    }
}

impl Commit {
    /// A commit without parts.
    pub fn new() -> Self {
        Self::default()
    }

    /// The parts, in the order in which they were added.
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    fn with(mut self, part: Part) -> Self {
        self.parts.push(part);
        self
    }

    /// Requires this version.
    pub fn if_version(self, version: u64) -> Self {
        self.with(Part::Require(Condition::IfVersion(version)))
    }

    /// Requires that the entity does not exist.
    pub fn if_absent(self) -> Self {
        self.with(Part::Require(Condition::IfAbsent))
    }

    /// Requires that the entity exists. That is implied unless the commit has a `put` or an `initial` document.
    pub fn if_exists(self) -> Self {
        self.with(Part::IfExists)
    }

    /// Requires a condition on a field, such as `"spend <= 95".parse()?`.
    pub fn only_if(self, predicate: Predicate) -> Self {
        self.with(Part::If(predicate))
    }

    /// Starts from this document if the entity does not exist.
    pub fn initial(self, document: impl Into<Bytes>) -> Self {
        self.with(Part::Initial(document.into()))
    }

    /// Replaces the document, or creates the entity. Removes a time to live, unless the commit sets one.
    pub fn put(self, document: impl Into<Bytes>) -> Self {
        self.with(Part::Put(document.into()))
    }

    /// Applies a JSON merge patch (RFC 7396).
    pub fn patch(self, patch: impl Into<Bytes>) -> Self {
        self.with(Part::Patch(patch.into()))
    }

    /// Deletes the entity.
    pub fn delete(self) -> Self {
        self.with(Part::Delete)
    }

    /// Applies an operation to a path.
    pub fn edit(self, edit: Edit) -> Self {
        self.with(Part::Edit(edit))
    }

    /// Adds to a top-level field. [`Commit::edit`] takes decimals and nested paths.
    pub fn inc(self, field: &str, amount: i64) -> Self {
        self.edit(Edit::new(
            EditOp::Inc,
            crate::path::Path::field(field),
            amount.to_string(),
        ))
    }

    /// Sets or removes the time to live.
    pub fn ttl_ms(self, ttl_ms: Option<u64>) -> Self {
        self.with(Part::Ttl(ttl_ms))
    }

    /// Expires the entity at this time of the leader's clock, in milliseconds since 1970.
    pub fn expire_at_ms(self, wall_ms: u64) -> Self {
        self.with(Part::ExpireAt(wall_ms))
    }

    /// Sends a message. `action` is `put`, `merge`, `delete` or a call that the receiver accepts; `data` is a JSON object.
    pub fn send(self, to: Position, action: &str, data: impl Into<Bytes>) -> Self {
        let body = Box::new(Body::named(action, data.into()));
        self.with(Part::Send { to: vec![to], body })
    }

    /// Asks `holder` to set aside an amount of its pool.
    pub fn reserve(self, holder: Position, resource: &str, amount: i64, ttl: std::time::Duration) -> Self {
        let (resource, ttl_ms) = (resource.to_owned(), millis(ttl));
        self.with(Part::Reserve {
            holder: Box::new(holder),
            resource,
            amount,
            ttl_ms,
        })
    }

    /// Takes a reserved amount, or a part of it. The rest returns to the pool.
    pub fn confirm(self, reservation: u64, amount: Option<i64>) -> Self {
        self.with(Part::Confirm { reservation, amount })
    }

    /// Returns a reserved amount to the pool.
    pub fn cancel(self, reservation: u64) -> Self {
        self.with(Part::Cancel { reservation })
    }

    /// Returns a confirmed amount to the pool: this much, or all that is not yet refunded.
    pub fn refund(self, reservation: u64, amount: Option<i64>) -> Self {
        self.with(Part::Refund { reservation, amount })
    }

    /// Drops the kept outcome of a reservation.
    pub fn forget(self, reservation: u64) -> Self {
        self.with(Part::Forget { reservation })
    }

    /// Starts a new period of this entity's own pool, with so much already taken. Open reservations stay.
    pub fn reset(self, resource: &str, confirmed: i64) -> Self {
        let resource = resource.to_owned();
        self.with(Part::Reset { resource, confirmed })
    }

    /// Sets a timer, or replaces the one of the same name.
    pub fn set_timer(self, timer: Timer) -> Self {
        self.with(Part::SetTimer(Box::new(timer)))
    }

    /// Cancels a timer, if the entity has it.
    pub fn cancel_timer(self, name: &str) -> Self {
        self.with(Part::CancelTimer(name.to_owned()))
    }

    /// Gives one of the schema's timers the stage that it had in a backup, or sets a commit's cron timer as it was. It needs
    /// feature level 3.
    pub fn restore_timer(self, timer: Timer, has_fired: bool) -> Self {
        let timer = Box::new(timer);
        self.with(Part::RestoreTimer { timer, has_fired })
    }

    /// The timers that it sets.
    pub fn timers(&self) -> impl Iterator<Item = &Timer> {
        self.parts.iter().filter_map(|part| match part {
            Part::SetTimer(timer) => Some(&**timer),
            _ => None,
        })
    }

    /// The timers that it restores.
    pub fn restored_timers(&self) -> impl Iterator<Item = &Timer> {
        self.parts.iter().filter_map(|part| match part {
            Part::RestoreTimer { timer, .. } => Some(&**timer),
            _ => None,
        })
    }

    /// The timers that it sets, for a node that respells their schedules.
    pub fn timers_mut(&mut self) -> impl Iterator<Item = &mut Timer> {
        self.parts.iter_mut().filter_map(|part| match part {
            Part::SetTimer(timer) => Some(&mut **timer),
            _ => None,
        })
    }

    /// Asks for the new document in the answer. The shard stores a copy for ten minutes, to answer retries.
    pub fn returning(self) -> Self {
        if self.returns() { self } else { self.with(Part::Return) }
    }

    /// Whether it asks for the new document.
    pub fn returns(&self) -> bool {
        self.parts.contains(&Part::Return)
    }

    /// Whether it deletes the entity.
    pub fn deletes(&self) -> bool {
        self.parts.contains(&Part::Delete)
    }

    /// Whether it replaces the whole document.
    pub fn replaces(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Put(_)))
    }

    /// The receivers of its messages, and the holders of its new reservations.
    pub fn receivers(&self) -> impl Iterator<Item = &Position> {
        self.parts.iter().flat_map(|part| match part {
            Part::Send { to, .. } => to.as_slice(),
            Part::Reserve { holder, .. } => std::slice::from_ref(&**holder),
            _ => &[],
        })
    }

    /// Its length in a log entry, in bytes.
    pub fn size(&self) -> usize {
        postcard::serialize_with_flavor(self, postcard::ser_flavors::Size::default()).expect("counting cannot fail")
    }

    /// Names the part at this index as the JSON form does, such as `ops[2]`.
    pub fn place(&self, at: usize) -> String {
        let (name, is_listed) = self.parts[at].member();
        match is_listed {
            true => format!(
                "{name}[{}]",
                self.parts[..at].iter().filter(|part| part.member().0 == name).count()
            ),
            false => name.to_owned(),
        }
    }
}

impl Part {
    /// Its member in the JSON form, and whether that is a list.
    fn member(&self) -> (&'static str, bool) {
        match self {
            Self::Require(Condition::IfVersion(_)) => ("ifVersion", false),
            Self::Require(_) | Self::IfExists => ("ifExists", false),
            Self::If(_) => ("if", true),
            Self::Initial(_) => ("initial", false),
            Self::Put(_) => ("put", false),
            Self::Patch(_) => ("patch", false),
            Self::Delete => ("delete", false),
            Self::Edit(_) => ("ops", true),
            Self::Ttl(_) | Self::ExpireAt(_) => ("ttlSeconds", false),
            Self::Send { .. } => ("send", true),
            Self::Reserve { .. } => ("reserve", true),
            Self::Confirm { .. } => ("confirm", true),
            Self::Cancel { .. } => ("cancel", true),
            Self::Refund { .. } => ("refund", true),
            Self::Forget { .. } => ("forget", true),
            Self::Reset { .. } => ("reset", true),
            Self::Return => ("return", false),
            Self::SetTimer(_) | Self::RestoreTimer { .. } => ("timers", true),
            Self::CancelTimer(_) => ("cancelTimers", true),
        }
    }
}
