//! Raft's messages on their way to the replica that they are for, which may have yet to come about.
use std::collections::BTreeSet;

use raft::eraftpb::MessageType;

use super::Shards;
use isx_protocol::id::NodeId;
use isx_protocol::message::RaftMessage;
use isx_state::limits::STASH_MESSAGES_MAX;
use isx_state::time::{Span, Time};

/// How it stands with a replica that a message is for and that is not here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    /// Perhaps the split that makes it is about to be applied here.
    MayCome,
    /// It is time to make it.
    Due,
    /// Its leader has been waiting for it.
    Overdue,
}

impl Shards {
    /// Hands a message to the replica that it is for. The error says why it was dropped.
    pub(crate) fn raft_received(
        &mut self,
        from: NodeId,
        raft: RaftMessage,
        silent: &BTreeSet<NodeId>,
        may_send_snapshots: bool,
        now: Time,
    ) -> Result<(), &'static str> {
        let shard = raft.shard;
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return Ok(());
        };
        if replica.id != raft.to {
            return Err("for another replica of this shard");
        }
        let sender = replica.shard.replica(raft.from);
        if sender.is_some_and(|sender| sender.node != from) {
            return Err("from a replica of another node");
        }
        replica.allow_snapshots(may_send_snapshots);
        if replica.is_asleep() && !replica.is_leader() && raft.message.msg_type != MessageType::MsgHeartbeatResponse {
            let is_lost = replica.leader().is_some_and(|leader| silent.contains(&leader));
            replica.wake(is_lost);
        }
        // Also where it is dropped: it may have woken the replica.
        self.touched.insert(shard);
        replica.inherit_promise(&self.liveness);
        replica.receive_at(now, from, raft.message)
    }

    /// How it stands with the replica that a message is for, where it is not here.
    pub(crate) fn missing(&mut self, now: Time, raft: &RaftMessage) -> Missing {
        // The wait begins when the logs are replayed: until then a parent may just not have come to its split.
        if self.are_replaying() {
            self.unknown_since.remove(&raft.shard);
        }
        let since = *self.unknown_since.entry(raft.shard).or_insert(now);
        let from_leader = matches!(
            raft.message.msg_type,
            MessageType::MsgAppend | MessageType::MsgHeartbeat
        );
        // A split's child has the same replica ids as its parent.
        let may_be_born = self.replicas.values().any(|replica| replica.id == raft.to);
        let has_waited = now.since(since) > STASH_FOR;
        // A replica that asks for a vote may be the last one that has the shard's rows: a split's child whose third copy was lost
        // before this one came about. A copy that has promised nothing may vote.
        let is_due = (has_waited || !may_be_born) && from_leader || has_waited && asks_for_vote(raft);
        match is_due {
            false => Missing::MayCome,
            true if has_waited && from_leader => Missing::Overdue,
            true => Missing::Due,
        }
    }

    /// Keeps a message for a replica that a split may be about to make.
    pub(crate) fn keep_for_later(&mut self, now: Time, from: NodeId, raft: RaftMessage) {
        if self.unknown_since.len() > STASH_MESSAGES_MAX {
            self.unknown_since.pop_first();
        }
        if self.stash.len() >= isx_state::knobs::stash_messages_max() {
            self.stash.pop_front();
        }
        self.stash.push_back((now, from, raft));
    }
}

/// Whether a message asks for a vote.
pub(crate) fn asks_for_vote(raft: &RaftMessage) -> bool {
    matches!(
        raft.message.msg_type,
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
    )
}

/// How long a message waits for a replica that a split may be about to make.
pub(crate) const STASH_FOR: Span = Span::secs(2);
