//! The rows that carry an unfinished recovery across restarts. They lie outside every shard's range and are never replicated.
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::state::{State, StateError};
use isx_protocol::codec;
use isx_protocol::id::ShardId;
use isx_protocol::key::{Position, RowKind, row_key};

/// Why a node's log may lack writes that the node acknowledged. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Suspicion {
    /// The row that would hold the reason is damaged.
    Unreadable = 0,
    /// The last record failed its checksum. A torn write and later damage look the same.
    DiscardedTail = 1,
    /// A peer refused this data directory at an earlier start.
    Refused = 2,
}

impl Suspicion {
    /// Reads the marker; `None` if the log is known to be complete.
    pub fn load(state: &dyn State) -> Result<Option<Self>, StateError> {
        match state.get(&Self::key()) {
            Ok(row) => Ok(row.map(|row| match row[..] {
                [1] => Self::DiscardedTail,
                [2] => Self::Refused,
                _ => Self::Unreadable,
            })),
            Err(StateError::Checksum { .. }) => Ok(Some(Self::Unreadable)),
            Err(error) => Err(error),
        }
    }

    /// Sets or removes the marker. The next checkpoint makes that durable.
    pub fn store(marker: Option<Self>, state: &mut dyn State) {
        state.put(Self::key(), marker.map(|reason| vec![reason as u8].into()));
    }

    /// The key of the marker's row.
    pub fn key() -> Bytes {
        local_row(b"\x03\0recovery")
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Unreadable => "the record of whether its log is complete is damaged",
            Self::DiscardedTail => "the last record of its log was torn or damaged, and was discarded",
            Self::Refused => "a peer refused its data directory at an earlier start",
        }
    }
}

/// Diverged replicas, each with the log index at which the conflict showed.
pub(super) type Diverged = BTreeMap<ShardId, u64>;

const DIVERGED: &[u8] = b"\x03\0diverged";

pub(super) fn load_diverged(state: &dyn State) -> Result<Diverged, StateError> {
    match state.get(&local_row(DIVERGED)) {
        Ok(Some(row)) => codec::decode(&row).map_err(|error| StateError::Io(format!("diverged replicas: {error}"))),
        Ok(None) | Err(StateError::Checksum { .. }) => Ok(Diverged::new()),
        Err(error) => Err(error),
    }
}

pub(super) fn store_diverged(diverged: &Diverged, state: &mut dyn State) {
    state.put(
        local_row(DIVERGED),
        (!diverged.is_empty()).then(|| codec::encode(diverged)),
    );
}

/// The key of a row that belongs to this node alone.
pub(crate) fn local_row(name: &'static [u8]) -> Bytes {
    row_key(&Position(Bytes::from_static(name)), RowKind::Directory, &[])
}
