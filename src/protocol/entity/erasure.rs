//! The erasure of an entity's earlier data, which visits every shard. docs/internals/history.md has the design.
//!
//! Each answer to `Request::EraseHistory` has the [`Cursor`] of the next step, and the caller only sends it back.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::history::EntryId;
use crate::id::DIRECTORY_SHARD;
use crate::key::Position;
use crate::schema::index;
use crate::shard_map::ShardMap;
use crate::target::Target;

/// The most erasures in one request or answer.
pub const PAGE_MAX: usize = 4_096;

/// What the directory keeps of an erasure, so that no restore undoes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Erasure {
    pub service: String,
    /// A hash of the key, which may itself be personal.
    pub digest: u128,
    /// All lower versions are erased.
    pub kept_from: u64,
    /// Unit: ms since 1970.
    pub wall_ms: u64,
}

/// The steps of an erasure, in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Waits until no row of the entity needs its data, and fixes what is erased.
    #[default]
    Settle,
    /// Looks for messages from or to the entity that other entities hold.
    Check(Walk),
    /// Removes the entity's own copies, and then its history.
    Purge,
    /// Records the erasure in the directory.
    Record,
    /// Removes its messages' data from the timelines of other entities.
    Blank(Walk),
}

/// Where a walk over all shards is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Walk {
    At(Position),
    /// At the end of this service, or with `None` before the first. Only the answering node has the list of services.
    After(Option<String>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub step: Step,
    /// The next row of the step, or empty at the start of a shard.
    pub row: Bytes,
    /// The first entry of the entity's timeline that stays. So a late request erases nothing that is newer.
    pub kept_entry: EntryId,
    /// See [`Erasure::kept_from`].
    pub kept_from: u64,
    /// When the previous step ended, or 0 before the first. Unit: ms since 1970.
    pub issued_ms: u64,
}

impl Cursor {
    /// `None` if no node has made these bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let cursor = if bytes.is_empty() {
            Some(Self::default())
        } else {
            codec::decode(bytes).ok()
        };
        cursor.filter(|cursor: &Self| !matches!(cursor.step, Step::Check(Walk::After(_)) | Step::Blank(Walk::After(_))))
    }

    /// The shard that takes the next step in the erasure of this entity.
    pub fn target(bytes: &[u8], entity: Position) -> Target {
        match Self::decode(bytes).map(|cursor| cursor.step) {
            Some(Step::Check(Walk::At(position)) | Step::Blank(Walk::At(position))) => Target::Position(position),
            Some(Step::Record) => Target::Shard(DIRECTORY_SHARD),
            _ => Target::Position(entity),
        }
    }

    /// Moves a walk from the end of a service to the next one, or ends it. Returns `None` at the end of the erasure.
    pub fn advance(mut self, map: &ShardMap) -> Option<Self> {
        let (Step::Check(walk) | Step::Blank(walk)) = &mut self.step else {
            return Some(self);
        };
        let Walk::After(last) = walk else { return Some(self) };
        // Index entries have no history, and hold no messages.
        let is_next = |name: &&String| Some(*name) > last.as_ref() && index::parts(name).is_none();
        match map.services.keys().find(is_next) {
            Some(service) => *walk = Walk::At(Position::new(service, "")),
            None if matches!(self.step, Step::Check(_)) => self.step = Step::Purge,
            None => return None,
        }
        Some(self)
    }
}
