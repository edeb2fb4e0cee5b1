//! What an entry did that the node has to follow in its memory, or report.
use bytes::Bytes;
use raft_proto::eraftpb::ConfState;

use crate::entity::messages::inbox::Delivered;
use crate::entity::write::context::Delta;
use crate::shard::ShardState;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::parcel::Parcel;
use isx_protocol::shard_map::ShardDescriptor;

/// It borrows from the entry. The shard's state and rows already reflect it.
#[expect(clippy::large_enum_variant, reason = "the large variant is the common one")]
pub enum Consequence<'e> {
    /// Entities, their messages, timers or inboxes have changed.
    Changed(Delta),
    /// These parcels have reached their receivers.
    Delivered(Vec<(&'e Parcel, Delivered)>),
    /// The timers that the leader proposed have been applied.
    TimersFired,
    /// So many deleted entities have been removed.
    Reclaimed {
        entities: u64,
    },
    /// A node has joined the directory.
    Registered(NodeId),
    DirectoryChanged,
    /// A `Command::Verify`. `is_kept` says whether the store has kept the slice.
    Verify {
        by: NodeId,
        from: &'e Bytes,
        rows: u32,
        is_kept: bool,
    },
    /// A row fails its checksum. From here on the replica is written off.
    Damaged {
        row: String,
    },
    /// The cluster has activated this feature level.
    Level(u32),
    /// The shard has kept its left half. This is the right one.
    Split(Box<ShardState>),
    /// For a merge into this shard. The directory stands for a drop.
    Sealed {
        into: ShardId,
    },
    Unsealed,
    /// The shard has absorbed this neighbour, whose replica must go. If that was written off, this one is too.
    Merged(&'e ShardDescriptor),
    /// The neighbour of a merge is not in this store. The entry does not count as applied, and no later one can be.
    Stalled,
    /// A time of 0 ends the freeze.
    Frozen {
        for_ms: u64,
    },
    EpochRaised,
    /// Raft must change its configuration to this one.
    Members(ConfState),
    /// If it names this replica, the replica is written off.
    Quarantined(ReplicaId),
    /// A restore has ended, and the shard serves.
    Opened,
}
