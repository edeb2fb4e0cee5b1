//! Compares this replica's log with those of others, for [`crate::group::recovery`].
use raft::eraftpb::{Entry, Message, MessageType};
use serde::{Deserialize, Serialize};

use super::Replica;

/// The end of a log, ordered as Raft orders candidates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl LogPosition {
    pub(crate) fn of(entry: &Entry) -> Self {
        let (term, index) = (entry.term, entry.index);
        Self { term, index }
    }

    /// A candidate's last entry, or the entry that an append follows.
    pub(crate) fn named_by(message: &Message) -> Self {
        let (term, index) = (message.log_term, message.index);
        Self { term, index }
    }
}

impl Replica {
    fn position_at(&self, index: u64) -> LogPosition {
        let term = self.term_at(index).unwrap_or(0);
        LogPosition { term, index }
    }

    pub(crate) fn last_position(&self) -> LogPosition {
        self.position_at(self.last_index())
    }

    /// Gives no further vote in any term up to `term`: the replica may have voted there and lost the record.
    pub(crate) fn abstain_through(&mut self, term: u64) {
        if term < self.term().max(1) {
            return;
        }
        self.stir();
        let raft = &mut self.raft.raft;
        raft.become_follower(term, raft::INVALID_ID);
        if raft.vote == raft::INVALID_ID {
            raft.vote = raft.id;
        }
        self.draw_election_timeout();
    }

    /// Whether term, vote and a committed log up to `target` are on disk, and the splits in that log have created their replicas.
    pub(crate) fn has_restored(&self, target: LogPosition) -> bool {
        let saved = &self.log().hard_state;
        let has_saved_vote = (saved.term, saved.vote) == (self.term(), self.vote()) && self.hold <= self.synced;
        let durable = self.position_at(self.committed().min(self.raft.raft.raft_log.persisted));
        let has_applied = self.reached() >= durable.index.min(target.index) || !self.has_work();
        has_saved_vote && !self.is_installing() && durable >= target && has_applied
    }

    /// The index of a committed entry that the current leader lacks, if the message proves that there is one. Raft rules this out unless a
    /// voter has lost acknowledged writes.
    pub(crate) fn conflict_with(&self, message: &Message) -> Option<u64> {
        if message.term < self.term() {
            return None;
        }
        match message.msg_type {
            MessageType::MsgAppend => {
                let mut overlap = message
                    .entries
                    .iter()
                    .take_while(|entry| entry.index <= self.committed());
                // A forgotten vote allows two leaders in one term, so equal terms do not prove equal entries.
                let differs = |theirs: &&Entry| {
                    let own = self.log().entry(theirs.index);
                    self.contradicts(LogPosition::of(theirs))
                        || own.is_some_and(|own| own.term == theirs.term && own.data != theirs.data)
                };
                let previous = self
                    .contradicts(LogPosition::named_by(message))
                    .then_some(message.index);
                previous.or_else(|| overlap.find(differs).map(|entry| entry.index))
            }
            MessageType::MsgSnapshot => {
                let end = message.get_snapshot().get_metadata();
                let (term, index) = (end.term, end.index);
                self.contradicts(LogPosition { term, index }).then_some(index)
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                let leads = self.is_leader() && message.term == self.term();
                (leads && message.commit > self.last_index()).then_some(message.commit)
            }
            _ => None,
        }
    }

    /// Whether a log with this entry cannot also hold this replica's committed entries. Terms never decrease along a log.
    fn contradicts(&self, theirs: LogPosition) -> bool {
        // Term 0 stands for an entry that the sender has compacted.
        if theirs.term == 0 || theirs.index > self.committed() {
            return false;
        }
        match self.term_at(theirs.index) {
            Some(term) => term != theirs.term,
            None => self.term_at(self.committed()).is_some_and(|term| term < theirs.term),
        }
    }
}
