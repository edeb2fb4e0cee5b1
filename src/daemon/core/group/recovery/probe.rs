//! The question "where does your log of this shard end?", and its answer.
//!
//! Both travel in the context of a Raft message whose addressee cannot exist. A node that does not know probes drops such a message;
//! a new variant of `Message` would make it close the connection.
use serde::{Deserialize, Serialize};

use crate::group::shards::Shards;
use crate::replica::LogPosition;
use isx_protocol::codec;
use isx_protocol::id::{Epoch, ReplicaId, ShardId};
use isx_protocol::message::{Message, RaftMessage};
use isx_protocol::shard_map::ShardDescriptor;

const ADDRESSEE: u64 = u64::MAX;

/// The nonce ties an answer to the process that asked: an answer from before its crash proves nothing.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Probe {
    Question { nonce: u64 },
    Answer { nonce: u64, log: Box<LogSummary> },
}

/// What one node holds of a shard. All zero if it has no replica.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogSummary {
    pub(super) term: u64,
    pub(super) last: LogPosition,
    pub(super) is_leader: bool,
    /// The sender's own log may be incomplete.
    pub(super) is_suspect: bool,
    pub(super) shard: Option<ShardDescriptor>,
}

impl Probe {
    /// `None` for an ordinary Raft message.
    pub(crate) fn decode(raft: &RaftMessage) -> Option<Self> {
        let is_probe = raft.message.to == ADDRESSEE;
        is_probe.then(|| codec::decode(&raft.message.context).ok())?
    }

    pub(crate) fn encode(&self, shard: ShardId) -> Message {
        Message::Raft(RaftMessage {
            shard,
            from: ReplicaId(0),
            to: ReplicaId(0),
            epoch: Epoch(0),
            message: raft::eraftpb::Message {
                to: ADDRESSEE,
                context: codec::encode(self),
                ..Default::default()
            },
        })
    }
}

impl LogSummary {
    /// `None` while the replica replays its log: it may not know its latest voters yet.
    pub(super) fn of(shard: ShardId, shards: &Shards, is_suspect: bool) -> Option<Self> {
        if let Some(replica) = shards.replicas.get(&shard) {
            return (!replica.is_replaying()).then(|| Self {
                term: replica.term(),
                last: replica.last_position(),
                is_leader: replica.is_leader(),
                is_suspect,
                shard: replica.is_initialized().then(|| replica.shard.clone()),
            });
        }
        let mut summary = Self {
            is_suspect,
            ..Self::default()
        };
        if let Some(orphan) = shards.orphans.get(&shard) {
            summary.term = orphan.hard_state.as_ref().map_or(0, |state| state.term);
            summary.last = orphan.entries.last().map(LogPosition::of).unwrap_or_default();
        }
        Some(summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let log = Box::new(LogSummary {
            term: 5,
            last: LogPosition { term: 4, index: 9 },
            is_leader: true,
            ..LogSummary::default()
        });
        let question = (Probe::Question { nonce: 7 }, &[0, 7][..]);
        for (probe, bytes) in [question, (Probe::Answer { nonce: 7, log }, &[1, 7, 5, 4, 9, 1, 0, 0])] {
            let Message::Raft(raft) = probe.encode(ShardId(1)) else {
                panic!()
            };
            assert_eq!(raft.message.context, bytes);
            assert_ne!(raft.message.to, raft.to.0, "every release drops such a message");
            assert_eq!(Probe::decode(&raft), Some(probe));
        }
    }
}
