//! Raft's messages: in from other copies of the shard, and out to them.
use raft::eraftpb::MessageType;

use super::Replica;
use crate::effect::{Effect, Effects};
use isx_protocol::id::{NodeId, ReplicaId};
use isx_protocol::message::{Message, RaftMessage};

impl Replica {
    /// A message from another replica of the shard. The error says why it was dropped.
    pub fn receive(&mut self, node: NodeId, message: raft::eraftpb::Message) -> Result<(), &'static str> {
        if self.shard.replica(ReplicaId(message.from)).is_none() {
            self.correspondents.insert(ReplicaId(message.from), node);
            while self.correspondents.len() > CORRESPONDENTS_MAX {
                self.correspondents.pop_first();
            }
        }
        if self.installing.is_some() || self.incoming.is_some() {
            return Err("a snapshot is being installed");
        }
        if self.stalled {
            return Err("the replica can't go on");
        }
        match message.msg_type {
            MessageType::MsgAppend if self.lacks_room_for(&message) => {
                return Err("a replica that applies nothing holds as much of the log as it may");
            }
            MessageType::MsgAppend => {
                let contiguous = message
                    .entries
                    .iter()
                    .zip(message.index + 1..)
                    .all(|(entry, index)| entry.index == index);
                if !contiguous {
                    return Err("entries are not contiguous");
                }
            }
            MessageType::MsgHeartbeat if message.commit > self.last_index() => {
                // The leader remembers more of this replica's log than there is: the disk lost what it promised.
                return Err("the leader remembers a longer log than this replica has");
            }
            // No node sends one, and raft would parse its entries with protobuf.
            MessageType::MsgPropose => return Err("a proposal from a peer"),
            MessageType::MsgSnapshot => return Err("a snapshot outside its stream"),
            _ => {}
        }
        match message.msg_type {
            MessageType::MsgHeartbeat => self.wake(false),
            // It may be as late as it likes.
            MessageType::MsgHeartbeatResponse => self.note_backlog(&message),
            _ => self.stir(),
        }
        if matches!(message.msg_type, MessageType::MsgHeartbeat | MessageType::MsgAppend) {
            self.rest.patience = 0;
            // The sender was elected: from here on its silence counts in full.
            self.way_given = 0;
        }
        let (kind, said) = (message.msg_type, self.raft.raft.msgs.len());
        let sender = (message.log_term, message.index, message.from);
        self.pace_commits();
        let result = self.raft.step(message);
        match kind {
            MessageType::MsgRequestPreVote => self.give_way(sender),
            MessageType::MsgHeartbeatResponse => self.drop_repeated_probe(said),
            _ => {}
        }
        self.draw_election_timeout();
        // Errors here are late messages to a candidate or proposals without a leader: nothing to do about them.
        result.map_err(|_| "raft refused it")
    }

    /// Raft sends a follower that it probes the same entries again for each answer to a heartbeat. After a stall a hundred answers come at
    /// once, and each costs up to a MiB. `at`: the place among Raft's messages of what the answer has caused.
    fn drop_repeated_probe(&mut self, at: usize) {
        let messages = &mut self.raft.raft.msgs;
        if let Some(append) = messages
            .get(at)
            .filter(|message| message.msg_type == MessageType::MsgAppend && !message.entries.is_empty())
            && self.probed.insert(ReplicaId(append.to), append.index) == Some(append.index)
        {
            messages.remove(at);
        }
    }

    pub(super) fn send(&mut self, messages: Vec<raft::eraftpb::Message>, out: &mut Effects) {
        for mut message in messages {
            self.report_backlog(&mut message);
            if message.msg_type == MessageType::MsgSnapshot {
                self.outgoing.push(message);
                continue;
            }
            if message.msg_type == MessageType::MsgTimeoutNow {
                self.offer_is_out();
            }
            let to = ReplicaId(message.to);
            let Some(node) = self.node_of(to) else { continue };
            let raft = RaftMessage {
                shard: self.shard.id,
                from: self.id,
                to,
                epoch: self.shard.epoch,
                message,
            };
            out.push(Effect::Send {
                to: node,
                message: Message::Raft(raft),
            });
        }
    }

    /// Replies go to the sender, known to this replica's descriptor or not.
    fn node_of(&self, id: ReplicaId) -> Option<NodeId> {
        self.shard
            .replica(id)
            .map(|r| r.node)
            .or_else(|| self.correspondents.get(&id).copied())
    }

    /// Raft is told that a peer can't be reached.
    pub fn unreachable(&mut self, node: NodeId) {
        if let (true, Some(replica)) = (self.is_leader(), self.shard.replica_on(node)) {
            let id = replica.id.0;
            self.raft.report_unreachable(id);
        }
    }
}

const CORRESPONDENTS_MAX: usize = 16;
