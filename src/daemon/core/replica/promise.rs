//! A follower's promise to help no election while a lease may rest on its answers. docs/internals/liveness.md has the proof.
//!
//! Raft ignores vote requests only while it knows a leader, and any message of a later term makes it forget that leader. So the
//! promise is kept here, whatever the term.
use raft::eraftpb::{Message, MessageType};

use super::Replica;
use crate::cluster::peers::liveness::PROMISE;
use isx_protocol::id::NodeId;
use isx_state::limits::ELECTION_TICKS;
use isx_state::time::Time;

impl Replica {
    pub(crate) fn is_promised(&self, now: Time) -> bool {
        now < self.promised_until
    }

    pub(super) fn promise_until(&mut self, until: Time) {
        self.promised_until = self.promised_until.max(until);
    }

    /// Like [`Replica::receive`], but makes and keeps promises.
    pub(crate) fn receive_at(&mut self, now: Time, node: NodeId, message: Message) -> Result<(), &'static str> {
        if self.is_promised(now) && self.could_elect(&message) {
            self.stir();
            return Ok(());
        }
        if message.msg_type == MessageType::MsgHeartbeat && message.term >= self.term() {
            self.promise_until(now + PROMISE);
        }
        self.receive(node, message)
    }

    /// Whether Raft might grant a new vote or pre-vote. A hand-over is exempt, because its leader has given up its lease.
    fn could_elect(&self, message: &Message) -> bool {
        let is_request = matches!(
            message.msg_type,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        let is_open = message.term > self.term() || message.term == self.term() && !self.has_leader();
        is_request && is_open && message.context != raft::CAMPAIGN_TRANSFER
    }

    /// Keeps the next tick from starting an election.
    pub(super) fn postpone_election(&mut self) {
        let elapsed = &mut self.raft.raft.election_elapsed;
        *elapsed = (*elapsed).min(ELECTION_TICKS - 1);
    }
}
