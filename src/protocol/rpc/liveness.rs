//! Heartbeats between nodes, which stand in for those of all their shards. docs/internals/liveness.md has the protocol.
use serde::{Deserialize, Serialize};

use crate::id::ShardId;

/// Sent by a node while the shards that it leads have requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Random for each start of the sender.
    pub incarnation: u64,
    /// The sender's monotonic clock. Unit: ns.
    pub sent_at: u64,
    /// The sender has processed the receiver's withdrawals below this number.
    pub next_withdrawal: u64,
    /// Shards with recent requests, which need a fast fail-over.
    pub busy: Vec<ShardId>,
}

/// The answer to a [`Heartbeat`]. It renews all pledges of the sender's replicas, except those that it has withdrawn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Support {
    /// From the heartbeat.
    pub incarnation: u64,
    /// From the heartbeat.
    pub sent_at: u64,
    /// The number of the first item of `withdrawn`.
    pub first_withdrawal: u64,
    /// The shards of all withdrawals from that number on.
    pub withdrawn: Vec<ShardId>,
}
