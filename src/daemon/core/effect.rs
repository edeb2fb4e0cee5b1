//! What a node wants done. A driver takes all effects of a step, in order, before the next step.
//!
//! What has to wait for the disk is not in here yet: the core keeps it and gives it out when `Input::Persisted` says
//! that it may leave. A driver therefore never decides about order.
use crate::event::Event;
use crate::input::SessionId;
use isx_protocol::error::WireError;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::message::{Message, SnapshotHeader};
use isx_protocol::request::{Response, RouteHint};
use isx_state::stored::{Install, LogBatch, LogSeq, ReplicaMeta, StagedCopy};
use isx_state::time::Time;

/// One thing to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Send to a peer; all sends to one peer in one step travel in one frame. May be dropped under pressure.
    Send {
        /// Whom.
        to: NodeId,
        /// What.
        message: Message,
    },
    /// Append to the log and sync, then `Input::Persisted`. Several may be merged into one commit.
    Persist {
        /// Its place in the order; one higher than the last.
        seq: LogSeq,
        /// What.
        batch: LogBatch,
    },
    /// Answer a caller.
    Reply {
        /// Which connection.
        session: SessionId,
        /// Which request.
        tag: u64,
        /// The answer.
        response: Response,
        /// A correction of the caller's map.
        hint: Option<Box<RouteHint>>,
        /// A read under a lease: if the clock is past this when the answer is handed over, answer
        /// `Code::LeaderChanged` instead.
        valid_until: Option<Time>,
        /// As the request had it: what its caller gets back of its share.
        bytes: u32,
    },
    /// Freeze the memtable now and write it to the state file with these metas in one transaction; then drop log
    /// writes that are no longer needed, and `Input::Checkpointed`. One at a time.
    Checkpoint {
        /// Replicas whose meta changed since the last checkpoint.
        replicas: Vec<ReplicaMeta>,
    },
    /// Drop the memtable's rows in these ranges now, then replace the replica on disk (after any checkpoint under way),
    /// then `Input::Installed`.
    Install(Box<Install>),
    /// The snapshot is not wanted now; what is staged of it may serve the next attempt.
    Unstage(StagedCopy),
    /// Stream the rows of the range, exactly as they are now, to a peer; then `Input::SnapshotSent`.
    SendSnapshot {
        /// Whom.
        to: NodeId,
        /// What comes first.
        header: Box<SnapshotHeader>,
        /// Which rows.
        range: KeyRange,
        /// To be named in what is said of it.
        attempt: u64,
    },
    /// Read the slice that `State::keep` has kept, on another thread, then `Input::Hashed`.
    HashSlice {
        /// The shard.
        shard: ShardId,
        /// The entry that asked.
        index: u64,
    },
    /// Tell a peer that it is not listened to, and why, and end the connection.
    Refuse {
        /// The peer.
        peer: NodeId,
        /// Why.
        error: WireError,
    },
    /// Tell people.
    Event(Event),
    /// Leaderships are handed over as far as possible, everything is persisted: stop.
    Stopped,
    /// Stop at once, without another acknowledgement.
    Halt {
        /// Why, for the log.
        reason: String,
    },
    /// Keep the rows of the range, exactly as they are now, for `Request::BackupNode`.
    KeepView {
        /// The backup's cut.
        cut: u64,
        /// The shard.
        shard: ShardId,
        /// Its range.
        range: KeyRange,
    },
    /// The same as `KeepView`, with changes that the rows do not have.
    KeepChangedView {
        /// The cut.
        cut: u64,
        /// The shard.
        shard: ShardId,
        /// Its range.
        range: KeyRange,
        /// What the view holds in place of the stored rows.
        changes: RowChanges,
    },
}

pub use isx_state::sketch::RowChanges;

/// Effects of a step, in order.
pub type Effects = Vec<Effect>;

pub use isx_state::apply::Answer;
