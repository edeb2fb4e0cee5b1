//! How far the log is applied, what stands in the way, and how much of the log is kept behind that.

use super::Replica;
use isx_protocol::id::ReplicaId;
use isx_protocol::message::BlockedEntry;
use isx_state::knobs;
use isx_state::time::Time;

/// An entry that can't be applied.
#[derive(Debug, Clone)]
pub struct Blocked {
    /// Which.
    pub at: BlockedEntry,
    /// Why.
    pub why: String,
    /// Since when.
    pub since: Time,
}

impl Replica {
    /// Says that entries up to `index` are applied; to the shape alone, where the rows are written off.
    pub fn set_applied(&mut self, index: u64, term: u64) {
        // A change of who votes says it twice.
        let reached = self.reached();
        assert!(
            !self.stalled && (index == reached || index == reached + 1),
            "{}: entry {index} is applied behind {reached}",
            self.shard.id
        );
        // What is not committed may yet be replaced in the log, and never in the rows.
        assert!(
            index <= self.committed(),
            "{}: entry {index} is applied, and {} is committed",
            self.shard.id,
            self.committed()
        );
        let logged = self.log().term_at(index);
        assert!(
            logged.is_none_or(|logged| logged == term),
            "{}: entry {index} of term {term} is applied, and that of term {logged:?} is in the log",
            self.shard.id
        );
        self.budget.applied(index);
        if self.written_off {
            self.shaped = index;
        } else {
            self.raft.mut_store().applied = (index, term);
        }
        self.dirty = true;
    }

    /// Up to where entries are applied, to the shape at least.
    pub fn reached(&self) -> u64 {
        self.applied().max(self.shaped)
    }

    /// Whether the entry at `index` is queued or in the log, and not applied.
    pub(crate) fn is_to_apply(&self, index: u64) -> bool {
        self.applied() < index && (index <= self.last_index() || !self.queue.is_empty())
    }

    /// Whether entries of earlier terms may still change the rows.
    pub(crate) fn is_behind_its_term(&self) -> bool {
        self.log().applied.1 < self.term() && !self.written_off && self.blocked.is_none()
    }

    /// Whether entries that are known to be committed are still to be applied. Other copies may have to be born of them.
    pub fn is_behind_its_log(&self) -> bool {
        !self.stalled && self.reached() < self.committed()
    }

    /// Tells Raft how far entries are applied, and lets old ones go.
    pub fn finish_applying(&mut self) {
        let applied = self.log().applied.0;
        let log = &self.raft.raft.raft_log;
        // After a restart the shape may be ahead of what Raft has given out again.
        let reached = self.reached().min(log.committed).min(log.persisted);
        self.raft.advance_apply_to(reached);
        // A follower that is further behind than the tail's bounds gets a snapshot: it must not hold the memory. But one
        // that is getting a snapshot must be able to follow from there.
        let progress = self.raft.raft.prs();
        self.following.retain(|id, &mut (_, index)| {
            // What it has installed is as old as the snapshot: it needs all that came since.
            let follows = |matched: u64| matched >= index && matched + knobs::caught_up_within() >= applied;
            let caught_up = progress.get(id.0).is_none_or(|progress| follows(progress.matched));
            !caught_up || self.sending.contains_key(id)
        });
        let reached = |(id, &(_, index)): (&ReplicaId, &(Time, u64))| {
            let matched = progress.get(id.0).map_or(0, |progress| progress.matched);
            matched.max(index)
        };
        let needed = self.following.iter().map(reached).min();
        let keep_from = needed.unwrap_or(applied).min(applied);
        self.raft
            .mut_store()
            .compact(keep_from, self.tail_max, knobs::log_tail_bytes_max());
        assert!(
            self.log().first() <= applied + 1,
            "{}: entry {} is the first in memory, and {applied} is applied",
            self.shard.id,
            self.log().first()
        );
    }

    /// Shortens the log's tail to `bytes`, but for entries that are not applied or that a follower of this leader lacks.
    pub fn trim_tail(&mut self, bytes: usize) {
        let matched = self.raft.raft.prs().iter().map(|(_, progress)| progress.matched);
        let keep_from = matched.filter(|_| self.is_leader()).fold(self.applied(), u64::min);
        if self.following.is_empty() {
            self.raft.mut_store().compact(keep_from, usize::MAX, bytes);
        }
    }

    /// Keeps at most so many entries for followers that are behind.
    pub fn set_tail(&mut self, entries: usize) {
        self.tail_max = entries;
    }

    /// The replica begins on this node, perhaps with a log from before the start.
    pub(crate) fn begin_replay(&mut self) {
        self.replays_to = self.committed();
    }

    /// Whether entries from before the start are left to apply.
    pub(crate) fn is_replaying(&self) -> bool {
        self.reached() < self.replays_to && self.has_work()
    }

    /// The entry that this copy stands before, because it can't apply it.
    pub fn blocked(&self) -> Option<&Blocked> {
        self.blocked.as_ref()
    }

    /// An entry can't be applied: the copy stands before it until it is unblocked.
    pub fn block(&mut self, blocked: Blocked) {
        // What lies in between would be left out when the copy goes on.
        let (index, reached) = (blocked.at.index, self.reached());
        assert!(
            !self.stalled && index == reached + 1,
            "{}: entry {index} blocks a copy that is at {reached}",
            self.shard.id
        );
        self.blocked = Some(blocked);
    }

    /// What this copy can't apply is to be skipped, so that it goes on.
    pub fn unblock(&mut self) {
        self.blocked = None;
    }

    /// Another replica's log proves that entries up to `index` are committed. False where they are not here.
    pub fn prove_committed(&mut self, index: u64) -> bool {
        if self.last_index() < index || self.installing.is_some() {
            return false;
        }
        self.raft.raft.raft_log.commit_to(index);
        true
    }

    /// Whether the log, or what was applied of it, has this entry.
    pub fn has_entry(&self, index: u64, term: u64) -> bool {
        self.log().term_at(index) == Some(term)
    }

    /// Whether the log reaches as far as a snapshot as of this entry: Raft takes none then, and only notes what is committed.
    pub fn has_all_of(&self, index: u64, term: u64) -> bool {
        let log = &self.raft.raft.raft_log;
        index < log.committed || log.match_term(index, term)
    }

    /// Whether the copy stands before a merge whose other half is not here. Only a proof that it is not needed, or a snapshot
    /// after a restart, leads on from there.
    pub fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// A merge's other half is not here.
    pub fn stall(&mut self) {
        self.stalled = true;
    }

    /// What was found to be wrong with the rows, where something was.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Something is wrong with the rows. What was found first counts.
    pub fn set_damage(&mut self, why: String) {
        self.damage.get_or_insert(why);
    }

    /// These rows were another copy's, with all that is wrong with them. Whether that is news.
    pub fn take_damage_of(&mut self, other: &Self) -> bool {
        let is_new = self.damage.is_none() && other.damage.is_some();
        if is_new {
            self.damage.clone_from(&other.damage);
        }
        is_new
    }

    /// Whether the rows are known to be wrong: nothing is applied to them or read from them. The log is sound, and goes on.
    pub fn is_written_off(&self) -> bool {
        self.written_off
    }

    /// From here on the rows count no more. False where they did not count before.
    pub fn write_off(&mut self) -> bool {
        let is_new = !std::mem::replace(&mut self.written_off, true);
        if is_new {
            self.mark_changed();
        }
        is_new
    }
}
