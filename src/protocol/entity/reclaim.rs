//! What deleted entities leave behind, and what takes its place when they are reclaimed.
use std::collections::BTreeMap;
use std::ops::{AddAssign, SubAssign};

use serde::{Deserialize, Serialize};

use crate::schema::index;

/// The services that reclaim deleted entities. It travels with the map.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Retention {
    /// The version of the map at the last change.
    pub version: u64,
    /// How long each service keeps a deleted entity. Unit: ms.
    pub services: BTreeMap<String, u64>,
}

/// How long an index keeps a deleted entry, whose key is a value that its entity no longer has. Removing it at once would raise the
/// shard's floor above updates that are under way, and each of those would have to be sent again. Unit: ms.
pub const INDEX_RETENTION_MS: u64 = 5_000;

impl Retention {
    /// `None` if the service keeps deleted entities for ever. Unit: ms.
    pub fn of(&self, service: &str) -> Option<u64> {
        match index::parts(service) {
            Some(_) => Some(INDEX_RETENTION_MS),
            None => self.services.get(service).copied(),
        }
    }
}

/// The highest counters of a shard's reclaimed entities. A key without rows starts from them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floors {
    pub version: u64,
    /// Sessions opened as a sender.
    pub sessions: u64,
    /// Sessions closed as a receiver. No lower ticket is valid. With shard tickets, each closing also raises it.
    pub closed: u64,
    /// Reservations made as a requester.
    pub reservations: u64,
    /// The period of a holder's pool.
    pub period: u64,
    /// The place of the delete. A watcher behind it may have missed one.
    pub place: u64,
}

impl Floors {
    pub fn is_zero(&self) -> bool {
        *self == Self::default()
    }

    /// Raises each floor to that of `other`.
    pub fn raise(&mut self, other: Self) {
        self.version = self.version.max(other.version);
        self.sessions = self.sessions.max(other.sessions);
        self.closed = self.closed.max(other.closed);
        self.reservations = self.reservations.max(other.reservations);
        self.period = self.period.max(other.period);
        self.place = self.place.max(other.place);
    }
}

/// Counts what a shard holds beside its entities, or a change of those counts. Like the totals, they are estimates during a recount.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Residue {
    /// Head rows without a document.
    pub deleted: i64,
    /// Their keys and values.
    pub deleted_bytes: i64,
    /// Entities that may have rows of remembered requests.
    pub with_requests: i64,
    /// Open incoming sessions.
    pub sources: i64,
}

impl AddAssign for Residue {
    fn add_assign(&mut self, other: Self) {
        self.deleted += other.deleted;
        self.deleted_bytes += other.deleted_bytes;
        self.with_requests += other.with_requests;
        self.sources += other.sources;
    }
}

impl SubAssign for Residue {
    fn sub_assign(&mut self, other: Self) {
        self.add_assign(other.map(|count| -count));
    }
}

impl Residue {
    pub fn map(self, change: impl Fn(i64) -> i64) -> Self {
        Self {
            deleted: change(self.deleted),
            deleted_bytes: change(self.deleted_bytes),
            with_requests: change(self.with_requests),
            sources: change(self.sources),
        }
    }
}
