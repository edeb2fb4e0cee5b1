//! Bounds the backlog of a written-off replica: the entries that it stores and cannot apply.
//!
//! Such a replica still votes, so a shard may be unable to commit without it. When its backlog is full it drops appends, and says so in
//! its heartbeat responses. If the other voters are no majority, the leader *pauses*: it refuses writes, and marks its appends as
//! repairs. The replica stores those beyond the limit, so the shard can still replace it.
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use super::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{NodeId, ReplicaId};
use isx_state::command::Command;

pub(crate) const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// The context of a paused leader's appends. Raft ignores it.
const REPAIR: &[u8] = b"repair";
const RETRY_MS: u32 = 500;

/// A leader's view of its followers' backlogs.
#[derive(Debug, Default)]
pub(super) struct Backlogs {
    full: Vec<ReplicaId>,
    is_paused: bool,
}

impl Replica {
    /// How much of the limit the backlog takes, by entries or by bytes.
    pub(crate) fn backlog_percent(&self) -> u64 {
        if !self.written_off {
            return 0;
        }
        let by_entries = (self.last_index() - self.applied()) * 100 / self.tail_max.max(1) as u64;
        by_entries.max((self.log().bytes() * 100 / BACKLOG_BYTES_MAX) as u64)
    }

    /// Whether an append must be dropped.
    pub(super) fn lacks_room_for(&self, append: &Message) -> bool {
        self.backlog_percent() >= 100 && append.context != REPAIR
    }

    fn has_quorum_among(&self, counts: impl Fn(ReplicaId) -> bool) -> bool {
        let progress = self.raft.raft.prs();
        let ids = progress.iter().map(|(&id, _)| id);
        progress.has_quorum(&ids.filter(|&id| counts(ReplicaId(id))).collect())
    }

    /// Adds the state of the backlog to an outgoing message.
    pub(super) fn report_backlog(&self, message: &mut Message) {
        match message.msg_type {
            MessageType::MsgHeartbeatResponse => message.reject = self.backlog_percent() >= 100,
            MessageType::MsgAppend if self.backlogs.is_paused => message.context = Bytes::from_static(REPAIR),
            _ => {}
        }
    }

    pub(super) fn note_backlog(&mut self, response: &Message) {
        let (full, from) = (&mut self.backlogs.full, ReplicaId(response.from));
        full.retain(|&id| id != from);
        full.extend(response.reject.then_some(from));
    }

    /// Decides whether a leader pauses.
    pub(crate) fn review_backlogs(&mut self, is_missed: impl Fn(NodeId) -> bool) {
        let (is_leader, shard) = (self.is_leader(), &self.state.shard);
        self.backlogs
            .full
            .retain(|&id| is_leader && shard.replica(id).is_some());
        let full = &self.backlogs.full;
        let stores = |id| !full.contains(&id) && shard.replica(id).is_some_and(|replica| !is_missed(replica.node));
        self.backlogs.is_paused = !full.is_empty() && !self.has_quorum_among(stores);
    }

    /// Why a paused leader does not propose a command. The directory's commands pass, because every repair needs some of them.
    pub(super) fn refusal_while_paused(&self, command: &Command) -> Option<WireError> {
        if !self.backlogs.is_paused
            || command.is_about_shape()
            || matches!(
                command,
                Command::Verify { .. } | Command::Directory(_) | Command::Requested(..)
            )
        {
            return None;
        }
        let text = format!(
            "{} takes no writes until its quarantined replica is replaced or a silent node returns; nothing was done",
            self.shard.id
        );
        let mut error = WireError::new(Code::Busy, text);
        error.retry_after_ms = RETRY_MS;
        Some(error)
    }
}
