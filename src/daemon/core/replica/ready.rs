//! What Raft has ready: its part of the log write, and what may leave before the disk has that, or must wait.
use raft::eraftpb::{Entry, HardState, MessageType};

use super::{Committed, Replica};
use crate::effect::Effects;
use isx_protocol::id::ShardId;
use isx_state::stored::{LogSeq, ShardWrite};

/// Messages that wait for a log write.
pub(super) struct Held {
    pub(super) seq: LogSeq,
    /// Raft's number of the ready, to be reported as persisted.
    pub(super) number: u64,
    pub(super) messages: Vec<raft::eraftpb::Message>,
}

impl Replica {
    /// Whether `collect` has something to do.
    pub fn has_work(&self) -> bool {
        self.has_news() || self.can_apply()
    }

    /// Whether it has work other than applying.
    pub(crate) fn has_news(&self) -> bool {
        self.installing.is_none()
            && !self.stalled
            && (self.is_queue_due() || self.can_move_reads() || self.raft.has_ready())
    }

    /// Nothing is applied while an entry can't be, and never behind a merge without its other half.
    pub(crate) fn can_apply(&self) -> bool {
        self.reached() < self.released && self.blocked.is_none() && !self.stalled && self.installing.is_none()
    }

    /// The next entry to apply.
    pub(crate) fn next_committed(&self) -> Option<Committed> {
        let entry = self.log().entry(self.reached() + 1).filter(|_| self.can_apply());
        entry.cloned().map(Committed::from)
    }

    /// Stops what a snapshot still on its way to disk would replace: see `installed`.
    pub fn is_idle(&self) -> bool {
        self.held.is_empty() && self.installing.is_none()
    }

    /// Takes one `Ready` from Raft: its part of the log write, what may leave at once; what must wait is kept under `seq`.
    /// Returns whether it has released entries to apply. Call again while `has_ready`.
    pub(crate) fn take_ready(&mut self, seq: LogSeq, write: &mut Option<ShardWrite>, out: &mut Effects) -> bool {
        if self.installing.is_some() || !self.raft.has_ready() {
            return false;
        }
        let mut ready = self.raft.ready();
        let number = ready.number();
        let shard = self.shard.id;
        assert!(
            number > self.last_collected,
            "{shard}: ready {number} comes behind {}: one sync would count for both",
            self.last_collected
        );
        self.last_collected = number;
        if let Some(hard_state) = ready.hs() {
            self.take_hard_state(hard_state.clone(), number);
        }
        let is_inherited = std::mem::take(&mut self.must_sync_first);
        if is_inherited {
            self.hold = number;
            self.unsaved_commit = Some(self.log().hard_state.clone());
        }
        let must_sync = ready.must_sync() || is_inherited;
        self.take_read_states(ready.take_read_states());
        let mut now_messages = ready.take_messages();
        let mut late = ready.take_persisted_messages();

        if ready.snapshot().get_metadata().index > 0
            || ready
                .entries()
                .iter()
                .any(|entry| !entry.data.is_empty() || !entry.context.is_empty())
        {
            self.log_time = None;
        }
        if ready.snapshot().get_metadata().index > 0 {
            self.take_snapshot(&mut ready, number, now_messages, late, out);
            return false;
        }

        self.take_entries(ready.take_entries(), must_sync, write);
        let last = ready.take_committed_entries().last().map(|entry| entry.index);
        self.released = last.unwrap_or(self.released);

        if self.hold > self.synced {
            late.splice(0..0, now_messages.drain(..));
        } else {
            // They claim nothing about this disk, and a leader whose followers' disks are slow must not lose sight of them.
            now_messages.extend(late.extract_if(.., |message| is_word_of_life(message)));
        }
        self.send(now_messages, out);
        self.raft.advance_append_async(ready);
        self.send_later(late, number, must_sync.then_some(seq), out);
        last.is_some()
    }

    /// Term, vote and commit as Raft has them from the ready with this number on.
    fn take_hard_state(&mut self, hard_state: HardState, number: u64) {
        let (known, shard) = (&self.log().hard_state, self.shard.id);
        // Two leaders could be elected in one term.
        assert!(
            hard_state.term > known.term
                || hard_state.term == known.term && (known.vote == 0 || known.vote == hard_state.vote),
            "{shard}: a vote is taken back: {known:?} becomes {hard_state:?}"
        );
        assert!(
            hard_state.commit >= known.commit,
            "{shard}: a commit is taken back: {known:?} becomes {hard_state:?}"
        );
        if (hard_state.term, hard_state.vote) != (known.term, known.vote) {
            self.hold = number;
        }
        self.raft.mut_store().hard_state = hard_state.clone();
        self.unsaved_commit = Some(hard_state);
        self.mark_changed();
    }

    /// New entries, for the log in memory and, where there is something to sync, for this turn's log write.
    fn take_entries(&mut self, entries: Vec<Entry>, must_sync: bool, write: &mut Option<ShardWrite>) {
        if !entries.is_empty() {
            let appended = self.raft.mut_store().append(&entries);
            assert!(
                appended,
                "{}: raft gave entries from {} behind {}",
                self.shard.id,
                entries[0].index,
                self.log().last()
            );
        }
        if must_sync {
            let write = write.get_or_insert_with(|| nothing_yet(self.shard.id));
            write.hard_state = self.unsaved_commit.take().or(write.hard_state.take());
            if let Some(front) = entries.first() {
                write.entries.retain(|entry| entry.index < front.index);
                // The log could not be read after a restart.
                let last = write.entries.last().map(|entry| entry.index);
                assert!(
                    last.is_none_or(|last| last + 1 == front.index),
                    "{}: entry {} is written behind {last:?}",
                    self.shard.id,
                    front.index
                );
                write.entries.extend(entries);
            }
        }
    }

    /// Messages that claim what is on disk: they leave after the log write that has this ready's part. A ready without anything to
    /// sync waits for those before it, or for nothing.
    fn send_later(
        &mut self,
        messages: Vec<raft::eraftpb::Message>,
        number: u64,
        written_in: Option<LogSeq>,
        out: &mut Effects,
    ) {
        if let Some(seq) = written_in.or(self.held.back().map(|held| held.seq)) {
            self.held.push_back(Held { seq, number, messages });
            return;
        }
        // After a crash another vote could be given in the same term.
        assert!(
            self.hold <= self.synced,
            "{}: a term or a vote is told before it is on disk",
            self.shard.id
        );
        self.synced = self.synced.max(number);
        self.raft.on_persist_ready(number);
        self.send(messages, out);
    }

    /// Log writes up to `seq` are synced: what waited for them may leave.
    pub fn persisted(&mut self, seq: LogSeq, out: &mut Effects) {
        while self.held.front().is_some_and(|held| held.seq <= seq) {
            let Some(held) = self.held.pop_front() else { break };
            self.synced = self.synced.max(held.number);
            self.pace_commits();
            self.raft.on_persist_ready(held.number);
            self.send(held.messages, out);
        }
    }

    /// This replica takes the place of an empty one. If that one's term and vote are not on disk yet, nothing leaves before they are
    /// written again. If it followed a leader, a lease may rest on it: no other gets a vote before an election timeout.
    pub(crate) fn keep_promises_of(&mut self, empty: &Self) {
        self.must_sync_first = !empty.is_idle();
        self.promise_until(empty.promised_until);
        if empty.term() == self.term() {
            self.raft.raft.leader_id = empty.raft.raft.leader_id;
        }
    }

    /// This turn's log write must say what is committed, see `must_keep_commit`.
    pub fn pin_commit(&mut self) {
        self.must_keep_commit = true;
    }

    /// Whether it is on disk for good how the shard's replicas changed last, with log writes synced up to `persisted`.
    pub fn is_kept(&self, persisted: LogSeq) -> bool {
        self.kept_in <= persisted
    }

    /// Writes the commit along with this step's log write, where something depends on it.
    pub fn keep_commit(&mut self, seq: LogSeq, write: &mut Option<ShardWrite>) {
        if !std::mem::take(&mut self.must_keep_commit) {
            return;
        }
        let is_written = self.unsaved_commit.is_none() && write.is_none();
        self.kept_in = if is_written { LogSeq(seq.0 - 1) } else { seq };
        if let Some(hard_state) = self.unsaved_commit.take() {
            write.get_or_insert_with(|| nothing_yet(self.shard.id)).hard_state = Some(hard_state);
        }
    }

    /// Whether the commit index has risen since the last log write.
    pub(crate) fn has_unsaved_commit(&self) -> bool {
        self.unsaved_commit.is_some()
    }

    /// The log write that stores the commit index, if it has risen.
    pub(crate) fn save_commit(&mut self) -> Option<ShardWrite> {
        let hard_state = Some(self.unsaved_commit.take()?);
        Some(ShardWrite {
            hard_state,
            ..nothing_yet(self.shard.id)
        })
    }

    /// Entries that are in the log and not applied, for a shard that holds back the trimming of the log.
    pub fn unapplied(&self) -> Option<ShardWrite> {
        let entries = self.log().entries_behind(self.applied());
        (!entries.is_empty()).then(|| ShardWrite {
            shard: self.shard.id,
            // Not Raft's own: if the turn ended before this replica, that may commit entries which replace these.
            hard_state: Some(self.log().hard_state.clone()),
            entries,
            complete: true,
        })
    }
}

/// A shard's part of a log write, to begin with.
fn nothing_yet(shard: ShardId) -> ShardWrite {
    ShardWrite {
        shard,
        hard_state: None,
        entries: Vec::new(),
        complete: false,
    }
}

/// Whether a message says no more than that its sender follows in this term.
fn is_word_of_life(message: &raft::eraftpb::Message) -> bool {
    message.msg_type == MessageType::MsgHeartbeatResponse
}
