//! The steps of a recovery in place. docs/internals/recovery.md explains their order. Every step can be repeated.
#![allow(
    missing_docs,
    reason = "only isxctl and isxd use these; each type explains its fields"
)]
use serde::{Deserialize, Serialize};

use crate::backup::ShardState;
use crate::id::{Epoch, NodeId, ShardId};
use crate::key::KeyRange;
use crate::shard_map::{NodeInfo, ShardDescriptor};

/// The name under which a host serves the view of a surviving replica. Two of its lanes can have replicas of one shard.
pub fn view_id(node: NodeId, shard: ShardId) -> ShardId {
    ShardId(shard.0 ^ (u64::from(node.lane() + 1) << 54))
}

/// Asks one node for its replicas that overlap some ranges. Any node forwards it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salvage {
    pub node: NodeId,
    /// In key order, each with the first epoch of the shards that will replace it.
    pub ranges: Vec<(KeyRange, Epoch)>,
    /// The answer has only shards with higher ids.
    pub after: ShardId,
    /// Keeps a view of each sound replica under this name, for `Request::BackupNode`.
    pub cut: Option<u64>,
    /// If it names any nodes, this node confirms that it refuses them, and stops its replicas that start in the ranges.
    pub refused: Vec<NodeId>,
}

/// A replica that overlaps a range without a leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    pub shard: ShardDescriptor,
    /// In a view, it includes the entries that are not known to be committed.
    pub state: ShardState,
    /// False if its rows are damaged or incomplete. It then has no view.
    pub is_sound: bool,
    pub is_stopped: bool,
    /// The time of its last committed entry, or 0 if the log no longer has that. Unit: ms since 1970.
    pub complete_ms: u64,
    /// Keys that were written by entries which may never have been committed.
    pub uncommitted: Vec<String>,
}

/// A step at the directory. Each is answered with an [`Overview`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    Show,
    /// Makes all nodes refuse these nodes for good.
    Fence {
        nodes: Vec<NodeId>,
    },
    /// Creates an empty, closed shard for each range, in place of the shards that hold it.
    Replace {
        number: u64,
        backup: String,
        ranges: Vec<(KeyRange, Epoch)>,
    },
    /// Follows the opening of the last new shard, and starts a check of all derived data.
    Finish {
        number: u64,
    },
}

/// The latest recovery that has replaced shards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryState {
    /// Counts from 1.
    pub number: u64,
    /// The backup from which the new shards are loaded.
    pub backup: String,
    /// Until it finishes, or until further nodes are lost.
    pub is_loading: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    pub latest: RecoveryState,
    /// All members, with their lanes.
    pub nodes: Vec<NodeInfo>,
    /// The first epoch of each service.
    pub epochs: Vec<(String, Epoch)>,
}
