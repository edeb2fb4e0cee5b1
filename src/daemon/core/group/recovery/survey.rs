//! What one replica with a suspect log has learned from the other voters, and which Raft messages it may take as a result.

use raft::eraftpb::{Message, MessageType};

use super::probe::LogSummary;
use crate::replica::{LogPosition, Replica};
use crate::small_map::SmallMap;
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::ShardDescriptor;

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The newest descriptor seen. The lost record may have changed the voters.
    shard: Option<ShardDescriptor>,
    answers: SmallMap<NodeId, LogSummary>,
    /// A log that reaches this position holds every committed entry that the replica may have lost. `None` until enough voters answer.
    pub(super) target: Option<LogPosition>,
    /// The replica has reached the target durably.
    pub(super) is_done: bool,
}

impl Survey {
    pub(super) fn learn(&mut self, shard: &ShardDescriptor) {
        if self.shard.as_ref().is_none_or(|known| known.epoch < shard.epoch) {
            self.shard = Some(shard.clone());
        }
    }

    pub(super) fn record(&mut self, from: NodeId, mut log: LogSummary) {
        if let Some(shard) = log.shard.take() {
            self.learn(&shard);
        }
        self.answers.insert(from, log);
    }

    /// The voters on other nodes; `None` while no descriptor is known.
    pub(super) fn other_voters(&self, own: NodeId) -> Option<Vec<NodeId>> {
        let voters = self
            .shard
            .as_ref()?
            .replicas
            .iter()
            .filter(|replica| replica.role.votes());
        Some(voters.map(|voter| voter.node).filter(|&node| node != own).collect())
    }

    /// The voters whose answer the replica waits for.
    pub(super) fn missing(&self, own: NodeId) -> impl Iterator<Item = NodeId> {
        let voters = self.other_voters(own).filter(|_| self.target.is_none());
        voters
            .into_iter()
            .flatten()
            .filter(|node| !self.answers.contains_key(node))
    }

    /// The highest term and the most advanced log among the voters, once enough of them have answered: all, or a majority with complete
    /// logs that includes the current leader.
    fn result(&self, own: NodeId) -> Option<(u64, LogPosition)> {
        let voters = self.other_voters(own)?;
        let answers = || voters.iter().filter_map(|node| self.answers.get(node));
        let term = answers().map(|log| log.term).max().unwrap_or(0);
        let is_led = answers().any(|log| log.is_leader && log.term == term);
        let sound = answers().filter(|log| !log.is_suspect).count();
        let has_quorum = is_led && 2 * sound > voters.len() + 1 && !self.shard.as_ref()?.is_joint();
        let last = answers().map(|log| log.last).max().unwrap_or_default();
        (has_quorum || answers().count() == voters.len()).then_some((term, last))
    }

    /// Acts on the answers so far. Returns whether the replica has work as a result.
    pub(super) fn advance(&mut self, replica: &mut Replica, own: NodeId) -> bool {
        let is_first = self.target.is_none();
        if let Some((term, last)) = self.result(own) {
            // Every result is safe, and a later one can be lower: a voter may crash before it syncs the end of its log.
            self.target = Some(self.target.map_or(last, |target| target.min(last)));
            if is_first {
                replica.abstain_through(term);
            }
        }
        self.is_done = self.target.is_some_and(|target| replica.has_restored(target));
        is_first && self.target.is_some()
    }

    /// Whether a replica whose log ends at `own` may take the message.
    pub(super) fn admits(&self, own: LogPosition, message: &Message) -> bool {
        let Some(target) = self.target else { return false };
        match message.msg_type {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                // Raft rejects a candidate that is behind this replica, and the rejection tells it what is committed.
                !(own..target).contains(&LogPosition::named_by(message))
            }
            // Either would make the replica vote for itself.
            MessageType::MsgRequestPreVoteResponse | MessageType::MsgTimeoutNow => message.reject || own >= target,
            _ => true,
        }
    }
}
