//! S19 TOLD: what a frame says of its sender's disk is true when it leaves: the term, the vote, and how far the log goes. It breaks if a
//! vote or an acknowledgement leaves before its sync (mutant `VotesBeforeSync`, `AcksBeforeSync`), whether or not the node dies in
//! that moment.
use raft::eraftpb::MessageType;

use super::{Property, Violation};
use isx_core::replica::LOG_BASE;
use isx_protocol::id::NodeId;
use isx_protocol::message::RaftMessage;

/// What a restart finds of one replica.
#[derive(Debug, Clone, Default)]
pub(super) struct Durable {
    /// The term of the last synced log write, and whether it has a vote.
    pub(super) logged: (u64, bool),
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) committed: u64,
    pub(super) applied: u64,
    pub(super) last_index: u64,
}

/// Judges a message that leaves a node by what the node has synced of that shard.
pub(super) fn judge(node: NodeId, raft: &RaftMessage, durable: &Durable, older_term: u64) -> Result<(), Violation> {
    let message = &raft.message;
    let term = match message.msg_type {
        // They speak of a term that may come, and bind no voter.
        MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => 0,
        _ => message.term,
    };
    let vote = match message.msg_type {
        MessageType::MsgRequestVote => message.from,
        MessageType::MsgRequestVoteResponse if !message.reject => message.to,
        _ => 0,
    };
    let index = match message.msg_type {
        // Of an earlier term than the synced one it speaks of a log that later entries have replaced, in the same write perhaps: an
        // acknowledgement that was long on its way says no less. A replica that votes in the later term has seen the log as it was.
        MessageType::MsgAppendResponse if !message.reject && message.term >= durable.term => message.index,
        _ => 0,
    };
    // A new replica starts at `LOG_BASE` without a write, and may continue in its predecessor's synced term.
    let lacks = if term > durable.term.max(older_term).max(LOG_BASE.1) {
        format!("is in term {term}, and has synced term {}", durable.term)
    } else if vote != 0 && term == durable.term && vote != durable.vote {
        format!(
            "votes for replica {vote} in term {term}, and has synced a vote for {}",
            durable.vote
        )
    } else if index > durable.last_index.max(LOG_BASE.0) {
        format!("has its log up to {index}, and has synced up to {}", durable.last_index)
    } else {
        return Ok(());
    };
    let text = format!("{node} tells {} of {} that it {lacks}", raft.to, raft.shard);
    Err(Violation::new(Property::Told, text))
}
