//! The keys and values of history rows. Only an erasure changes a row.
//!
//! ```text
//! 05 entity 00 c request                 who made a call that waits for its handler
//! 05 entity 00 e version                 the event that made a version, and the version that it replaced
//! 05 entity 00 e version place ordinal   an event that made no version
//! ```
//! Every value begins with [`Times`].
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::entity::document::head::Head;
use crate::rows::StateError;
use isx_protocol::codec;
use isx_protocol::history::wire::{KEY_SPACE, Removed};
use isx_protocol::history::{EntryId, Event, Revision};
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;

const CALL: u8 = b'c';
const ENTRY: u8 = b'e';

/// When a row was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    /// By the shard's clock for the entity, which decides when the row expires. Unit: ms.
    pub shard_ms: u64,
    /// Unit: ms since 1970.
    pub wall_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRow {
    pub times: Times,
    pub event: Event,
    /// `None` if the event made no version.
    pub replaced: Option<Replaced>,
    /// Versions have this from feature level 4 on.
    #[serde(deserialize_with = "codec::or_default", skip_serializing_if = "Option::is_none")]
    pub reversal: Option<Reversal>,
}

/// What an undo has to know about a version besides its document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reversal {
    pub has_effect: bool,
    /// The timers before the version, if it has changed them.
    pub timers: Option<Vec<crate::entity::timers::schedule::NamedTimer>>,
}

/// A version, as the row of its successor keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// Where the version was made in the shard's history.
    pub place: u64,
    pub revision: Revision,
    /// Only a delete has this.
    pub removed: Option<Removed>,
}

impl Replaced {
    pub(crate) fn of(head: &Head) -> Self {
        let mut revision = Revision::default();
        (revision.version, revision.updated_ms, revision.exists) = (head.version, head.updated_ms, head.exists);
        revision.expires_ms = head.expires.map(|expires| expires.wall_ms);
        revision.document = head.exists.then(|| head.document.clone());
        Self {
            place: head.changed_at,
            revision,
            removed: None,
        }
    }
}

/// Where the rows of the entities from `position` on begin.
pub fn start(position: &Position) -> Bytes {
    [&[KEY_SPACE], &position.0[..]].concat().into()
}

pub fn range_of(entity: &Position) -> (Bytes, Bytes) {
    (start(entity), start(&entity.successor()))
}

pub(crate) fn call_key(entity: &Position, request: RequestId) -> Bytes {
    [&[KEY_SPACE], &entity.0[..], &[0, CALL], &request.0.to_be_bytes()]
        .concat()
        .into()
}

pub fn entry_key(entity: &Position, id: EntryId) -> Bytes {
    let (version, place, ordinal) = (
        id.version.to_be_bytes(),
        id.place.to_be_bytes(),
        id.ordinal.to_be_bytes(),
    );
    let parts: [&[u8]; 6] = [&[KEY_SPACE], &entity.0, &[0, ENTRY], &version, &place, &ordinal];
    parts[..if id.place == 0 { 4 } else { 6 }].concat().into()
}

/// The entity of a history row, and the id if the row is an entry.
pub fn split(key: &Bytes) -> Option<(Position, Option<EntryId>)> {
    let mut zeros = (0..key.len()).filter(|&at| key[at] == 0);
    let end = zeros.nth(1).filter(|_| key[0] == KEY_SPACE)?;
    let id = key[end + 1..].strip_prefix(&[ENTRY]).and_then(|rest| {
        let (version, rest) = rest.split_first_chunk()?;
        let mut id = EntryId::of_version(u64::from_be_bytes(*version));
        if let Some((place, ordinal)) = rest.split_first_chunk() {
            (id.place, id.ordinal) = (u64::from_be_bytes(*place), u32::from_be_bytes(ordinal.try_into().ok()?));
        }
        Some(id)
    });
    Some((Position(key.slice(1..end)), id))
}

fn malformed(key: &[u8], error: impl std::fmt::Display) -> StateError {
    StateError::Malformed(format!("row {}: {error}", key.escape_ascii()))
}

pub fn decode<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, StateError> {
    codec::decode(value).map_err(|error| malformed(key, error))
}

/// Decodes the first fields of a value, and so copies no document.
pub(crate) fn decode_start<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, StateError> {
    let decoded = postcard::take_from_bytes(value);
    decoded.map(|(start, _)| start).map_err(|error| malformed(key, error))
}
