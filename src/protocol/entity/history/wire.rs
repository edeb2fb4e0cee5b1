//! The requests about history, their answers, and what a shard stores about its history rows.
#![allow(missing_docs, reason = "only fields with a unit or a rule have a comment")]
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{At, EntryId, Revision, Timeline, VersionChange};
use crate::change::Changed;
use crate::key::Position;
use crate::request::{Request, Response};

/// The first byte of history rows. No service name begins with it.
pub const KEY_SPACE: u8 = 5;
/// The action of the event that an erasure leaves. No handler can have this name.
pub const ERASE_ACTION: &str = "erase history";

/// A read of one entity's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryQuery {
    Revision(At),
    Timeline {
        before: Option<EntryId>,
        limit: u32,
        documents: bool,
    },
    /// What the delete that made this version removed besides the document.
    Removed {
        version: u64,
    },
}

/// Finds the entities of one shard that have matching versions, or whose versions since that time may be erased or trimmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistorySearch {
    pub from: Position,
    pub to: Position,
    /// Where the previous page ended within the rows of `from`.
    pub resume: Bytes,
    /// Unit: ms since 1970.
    pub since_ms: u64,
    /// Matches this user's requests.
    pub user: Option<String>,
    /// Matches the versions that a message made without a handler.
    pub cascades: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchPage {
    /// A key can occur on two pages.
    pub keys: Vec<String>,
    /// The `from` and `resume` of the next request.
    pub next: Option<(Position, Bytes)>,
    /// See [`Timeline::reaches_ms`].
    pub reaches_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// The confirmed amount of each pool.
    pub spent: Vec<(String, i64)>,
    /// The row of the entity's named timers.
    pub timers: Option<Bytes>,
    /// Whether the message of a timer that had fired was still in the inbox.
    pub has_timer_message: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryResponse {
    Revision(Revision),
    Timeline(Timeline),
    Removed(Removed),
    Found(SearchPage),
    /// `Changed::items` is empty.
    Versions(Changed, Vec<VersionChange>),
    /// With a `resume`, rows remain.
    Erased {
        entries: u64,
        resume: Option<Bytes>,
    },
}

impl From<HistoryResponse> for Response {
    fn from(response: HistoryResponse) -> Self {
        Self::Retained(Box::new(response))
    }
}

/// A shard's copy of its service's setting, and the state of its history rows. It exists once history was turned on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardHistory {
    /// The version of the setting.
    pub setting: u64,
    /// 0 while history is off. Unit: ms.
    pub keep_ms: u64,
    /// Rows are complete from this time on. Unit: ms since 1970.
    pub since_ms: u64,
    /// Whether `since_ms` was last raised because the service was over its size limit.
    pub is_shortened: bool,
    /// Rises with each command that changes the setting or removes rows.
    pub revision: u64,
    /// Keys and values, estimated during a recount like the other totals.
    pub bytes: u64,
}

impl Request {
    /// Whether it waits for changes.
    pub fn is_watch(&self) -> bool {
        matches!(self, Request::Changes { .. })
    }
}

impl Response {
    /// The answer to either kind of watch, in one form: its position without items, and its changes.
    pub fn into_changes(self) -> Option<(Changed, Vec<VersionChange>)> {
        match self {
            Response::Changed(mut changed) => {
                let items = std::mem::take(&mut changed.items).into_iter();
                let items = Vec::from_iter(items.map(|change| VersionChange::new(change, changed.is_resync)));
                Some((*changed, items))
            }
            Response::Retained(response) => match *response {
                HistoryResponse::Versions(changed, items) => Some((changed, items)),
                _ => None,
            },
            _ => None,
        }
    }
}
