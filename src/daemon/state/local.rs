//! Rows that belong to one node. They lie outside every shard's range and are never replicated.
use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::rows::{State, StateError};
use isx_protocol::codec;
use isx_protocol::id::{NodeId, ShardId};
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
    pub fn describe(self) -> &'static str {
        match self {
            Self::Unreadable => "the record of whether its log is complete is damaged",
            Self::DiscardedTail => "the last record of its log was torn, damaged or erased, and was discarded",
            Self::Refused => "a peer refused its data directory at an earlier start",
        }
    }
}

/// The voters that a recovery waits for, and the shards that wait.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingVoters {
    /// The nodes that have not answered.
    pub nodes: BTreeSet<NodeId>,
    /// The shards of this node that have a voter on one of them.
    pub shards: BTreeSet<ShardId>,
}

/// An operator's decision to end a recovery without the missing voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLoss {
    /// `None` if the node has not run long enough to find them.
    pub missing: Option<MissingVoters>,
    /// Whether the node has recorded the decision as an event.
    pub is_announced: bool,
}

/// A value with its own node-local row.
pub trait LocalRow: Serialize + DeserializeOwned {
    /// The name of the row.
    const NAME: &'static [u8];

    /// Reads the value. A damaged row counts as missing.
    fn load(state: &dyn State) -> Result<Option<Self>, StateError> {
        let malformed = |error| StateError::Malformed(format!("row {}: {error}", Self::NAME.escape_ascii()));
        match state.get(&local_row(Self::NAME)) {
            Ok(row) => row.map(|row| codec::decode(&row).map_err(malformed)).transpose(),
            Err(StateError::Checksum { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets or removes the value. The next checkpoint makes that durable.
    fn store(value: Option<&Self>, state: &mut dyn State) {
        state.put(local_row(Self::NAME), value.map(codec::encode));
    }
}

impl LocalRow for MissingVoters {
    const NAME: &'static [u8] = b"\x03\0missing";
}

impl LocalRow for AcceptedLoss {
    const NAME: &'static [u8] = b"\x03\0accepted";
}

impl AcceptedLoss {
    /// Turns the wait of a recovery into a decision, and keeps the voters of an earlier decision.
    pub fn record(state: &mut dyn State) {
        let earlier = Self::load(state).ok().flatten().and_then(|earlier| earlier.missing);
        let mut missing = MissingVoters::load(state).ok().flatten();
        if let (Some(missing), Some(earlier)) = (&mut missing, earlier) {
            missing.nodes.extend(earlier.nodes);
            missing.shards.extend(earlier.shards);
        }
        MissingVoters::store(None, state);
        Self::store(
            Some(&Self {
                missing,
                is_announced: false,
            }),
            state,
        );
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
