//! The file through which `isxctl dev` causes faults in a node of a local cluster: JSON, named by the setting `dev.faults`.
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, ShardId};

/// What is wrong with a node on purpose. The default is nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Faults {
    /// Each sync of its log takes so much longer. Unit: ms.
    pub sync_delay_ms: u64,
    /// Its disk has at most so much room. Unit: bytes.
    pub free_bytes: Option<u64>,
    /// Its wall clock is ahead by so much; negative: behind. Unit: ms.
    pub clock_ahead_ms: i64,
    /// It drops all messages from and to these nodes.
    pub cut_from: Vec<NodeId>,
    /// Each shard that is appended makes its replica report a damaged row, once.
    pub damaged: Vec<ShardId>,
}
