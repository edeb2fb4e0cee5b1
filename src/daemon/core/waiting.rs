//! Who waits for an answer, and until when.
use crate::input::SessionId;
use isx_protocol::id::{Epoch, NodeId, OpId, RequestId, ShardId};
use isx_state::time::Time;

/// Who waits for an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Waiter {
    /// A caller on this node.
    Client {
        /// Connection.
        session: SessionId,
        /// Request.
        tag: u64,
        /// What the request holds of its caller's share until it is answered.
        bytes: u32,
    },
    /// A peer that handed a request on.
    Peer {
        /// The peer.
        node: NodeId,
        /// Its name for the request.
        id: u64,
    },
    /// The directory leader's conductor, on this node.
    Conductor {
        /// Its name for the question.
        token: u64,
    },
    /// This node, which wants a shard that it leads to stand still no longer.
    Unseal {
        /// The shard that stands still.
        shard: ShardId,
        /// Its name for the question.
        token: u64,
    },
    /// Another shard's leader, on this node or a peer, that sent messages between entities.
    Batch {
        /// Its node.
        node: NodeId,
        /// Its name for the batch.
        id: u64,
    },
    /// This node's dispatch of messages, which wants to be sure that it leads.
    Dispatch {
        /// The sending shard.
        shard: ShardId,
        /// The term in which it leads.
        term: u64,
    },
    /// This node's report of its audit trail.
    Audit {
        /// The last entry in it.
        number: u64,
    },
    /// A request for many shards of a backup.
    BackupBatch {
        /// This node's name for the request.
        number: u64,
        /// Which of its shards.
        slot: usize,
    },
    /// No caller: the node's own request.
    Own,
}

/// An answer to come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Waiting {
    /// For whom.
    pub waiter: Waiter,
    /// Until when.
    pub deadline: Time,
    /// The write asked for, to be named when its outcome is not known.
    pub id: RequestId,
}

/// The same step for the same epoch has the same id, whichever conductor asks.
pub(crate) fn step_id(op: OpId, shard: ShardId, epoch: Epoch) -> RequestId {
    RequestId(u128::from(op.0) << 96 | u128::from(shard.0 & 0xffff_ffff) << 64 | u128::from(epoch.0) | 1 << 127)
}
