//! Rows that belong to one node. They lie outside every shard's range and are never replicated.
use bytes::Bytes;

use crate::rows::{State, StateError};
use isx_protocol::codec;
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

    /// The reason, as part of a sentence about the node.
    #[doc(hidden)]
    pub fn describe(self) -> &'static str {
        match self {
            Self::Unreadable => "the record of whether its log is complete is damaged",
            Self::DiscardedTail => "the last record of its log was torn, damaged or erased, and was discarded",
            Self::Refused => "a peer refused its data directory at an earlier start",
        }
    }
}

/// The key and value of the node-local row that fences a store. The store raises its format in the checkpoint that writes this row.
pub fn fence_row(level: u32) -> (Bytes, Bytes) {
    (local_row(b"\x03\0fence"), codec::encode(&level))
}

/// The key of a row that belongs to this node alone.
pub fn local_row(name: &'static [u8]) -> Bytes {
    row_key(&Position(Bytes::from_static(name)), RowKind::Directory, &[])
}
