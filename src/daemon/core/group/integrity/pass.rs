//! One comparison of a shard's replicas, from its first row to its last: see [`isx_state::slice`].
//!
//! A pass goes through all rows of a shard. Where a slice differs, the next slices narrow the place down to a row, each at
//! an entry of its own. What most voters have is right. Where no majority agrees the correct replica is unknown.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::small_map::SmallMap;
use crate::waiting::Waiting;
use isx_protocol::id::{NodeId, ReplicaId};
use isx_protocol::message::SliceSum;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::verify::{CopyState, Difference, Verified, VerifiedCopy};
use isx_state::command::Command;
use isx_state::slice::{SLICE_EVERY, SLICE_ROWS, SLICE_TIMEOUT, mix};
use isx_state::time::Time;

/// A shard whose replicas are being compared.
#[derive(Debug)]
pub(super) struct Pass {
    /// The leader's term. Another leader begins anew.
    pub(super) term: u64,
    /// Where the next slice begins.
    from: Bytes,
    rows: u32,
    asked: Option<Asked>,
    next_at: Time,
    slices: u64,
    index: u64,
    totals: SmallMap<ReplicaId, Total>,
    narrowing: Option<Narrowing>,
    difference: Option<Difference>,
    /// A caller asked for it, and may have gone since.
    is_asked_for: bool,
    waiters: Vec<Waiting>,
    /// They asked when the pass had begun: the next one is for them.
    waiters_of_next: Vec<Waiting>,
}

/// A slice that the replicas were asked for.
#[derive(Debug)]
struct Asked {
    since: Time,
    /// 0 until the replica on this node has applied the entry.
    index: u64,
    /// Where the log ended when it was asked. Entries up to there belong to earlier slices.
    after: u64,
    sums: SmallMap<ReplicaId, SliceSum>,
    /// Each follower's latest answer while `index` is unknown. Followers with faster disks apply the entry first.
    early: SmallMap<ReplicaId, (u64, SliceSum)>,
}

#[derive(Debug, Default)]
struct Total {
    rows: u64,
    bytes: u64,
    hash: u64,
    slices: u64,
    state: Option<CopyState>,
}

/// Looking for the first row that differs.
#[derive(Debug)]
struct Narrowing {
    wrong: BTreeSet<ReplicaId>,
    /// The row is among so many.
    rows: u32,
    steps: u32,
}

/// What follows from a slice.
pub(super) enum Outcome {
    /// The next slice.
    GoesOn,
    /// The pass is at its end, without a difference.
    Whole,
    /// The pass ends at the first difference.
    Differs {
        /// The log entry as of which the rows differ.
        index: u64,
        /// Replicas that differ from the majority. Empty where there is none.
        wrong: BTreeSet<ReplicaId>,
    },
}

impl Pass {
    /// Callers who wait for this pass or the next.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.waiters.iter().chain(&self.waiters_of_next)
    }

    /// The first slice is asked for at `next_at`.
    pub(super) fn new(term: u64, next_at: Time) -> Self {
        Self {
            term,
            from: Bytes::new(),
            rows: SLICE_ROWS,
            asked: None,
            next_at,
            slices: 0,
            index: 0,
            totals: SmallMap::default(),
            narrowing: None,
            difference: None,
            is_asked_for: false,
            waiters: Vec::new(),
            waiters_of_next: Vec::new(),
        }
    }

    /// Takes in who waits for its end.
    pub(super) fn wait(&mut self, waiting: Waiting) {
        self.is_asked_for = true;
        self.waiters.push(waiting);
    }

    /// Takes in who asks while it is under way.
    pub(super) fn join(&mut self, waiting: Waiting, term: u64, now: Time) {
        let has_begun = self.asked.is_some() || self.slices > 0;
        if has_begun && self.is_asked_for {
            // It began before this was asked. It goes on to its end, however many ask and however soon they go, and all of
            // them share the next.
            return self.waiters_of_next.push(waiting);
        }
        if has_begun {
            // No caller has asked for the one under way: it may have missed what was there by now, so it begins again, in a hurry.
            *self = Self::new(term, now);
        }
        self.wait(waiting);
    }

    /// Whether a caller waits for it, or for the next one, which can't begin before.
    pub(super) fn is_awaited(&self) -> bool {
        !self.waiters.is_empty() || !self.waiters_of_next.is_empty()
    }

    /// Those whose time is up.
    pub(super) fn take_late(&mut self, now: Time) -> Vec<Waiting> {
        let mut late: Vec<Waiting> = self.waiters.extract_if(.., |w| w.deadline <= now).collect();
        late.extend(self.waiters_of_next.extract_if(.., |w| w.deadline <= now));
        late
    }

    /// All who wait for it and for the next one.
    pub(super) fn into_waiters(self) -> impl Iterator<Item = Waiting> {
        self.waiters.into_iter().chain(self.waiters_of_next)
    }

    /// The pass for those who asked while this one was under way.
    pub(super) fn take_next(&mut self, term: u64, next_at: Time) -> Option<Self> {
        if self.waiters_of_next.is_empty() {
            return None;
        }
        let mut next = Self::new(term, next_at);
        self.waiters_of_next.drain(..).for_each(|waiting| next.wait(waiting));
        Some(next)
    }

    // --- slices ------------------------------------------------------------------------------------------------

    /// Whether a slice is under way.
    pub(super) fn has_asked(&self) -> bool {
        self.asked.is_some()
    }

    /// Whether the next slice may be asked for.
    pub(super) fn may_ask(&self, now: Time) -> bool {
        self.asked.is_none() && now >= self.next_at
    }

    /// Whether replicas have not answered for too long, or only those are left that cannot answer.
    pub(super) fn is_overdue(&self, shard: &ShardDescriptor, silent: &BTreeSet<NodeId>, now: Time) -> bool {
        let Some(asked) = &self.asked else { return false };
        let mut missing = shard
            .replicas
            .iter()
            .filter(|replica| !asked.sums.contains_key(&replica.id));
        now.since(asked.since) > SLICE_TIMEOUT
            || missing.all(|replica| silent.contains(&replica.node) || shard.is_quarantined(replica.id))
    }

    /// The entry that asks all replicas for the next slice.
    pub(super) fn ask(&mut self, by: NodeId, last_index: u64, now: Time) -> Command {
        self.asked = Some(Asked {
            since: now,
            index: 0,
            after: last_index,
            sums: SmallMap::default(),
            early: SmallMap::default(),
        });
        Command::Verify {
            by,
            from: self.from.clone(),
            rows: self.rows,
        }
    }

    /// The entry that asks is applied here.
    pub(super) fn applied(&mut self, index: u64, from: &Bytes, rows: u32) {
        let is_its =
            |asked: &&mut Asked| asked.index == 0 && index > asked.after && (from, rows) == (&self.from, self.rows);
        if let Some(asked) = self.asked.as_mut().filter(is_its) {
            asked.index = index;
            let early = std::mem::take(&mut asked.early).into_iter();
            asked.sums = early
                .filter_map(|(replica, (at, sum))| (at == index).then_some((replica, sum)))
                .collect();
        }
    }

    /// Takes in a replica's answer. True if it was the last that is waited for.
    pub(super) fn summed(&mut self, shard: &ShardDescriptor, replica: ReplicaId, index: u64, sum: SliceSum) -> bool {
        let Some(asked) = self.asked.as_mut().filter(|asked| index > asked.after) else {
            return false;
        };
        if asked.index != index {
            if asked.index == 0 && asked.early.get(&replica).is_none_or(|(at, _)| *at < index) {
                asked.early.insert(replica, (index, sum));
            }
            return false;
        }
        asked.sums.insert(replica, sum);
        let mut expected = shard.replicas.iter().filter(|r| !shard.is_quarantined(r.id));
        expected.all(|replica| asked.sums.contains_key(&replica.id))
    }

    /// All replicas have answered for a slice, or have had time to.
    pub(super) fn compare(&mut self, shard: &ShardDescriptor, now: Time) -> Outcome {
        let Some(asked) = self.asked.take() else {
            return Outcome::GoesOn;
        };
        self.slices += 1;
        self.index = self.index.max(asked.index);
        self.next_at = if self.is_awaited() || self.narrowing.is_some() {
            now
        } else {
            now + SLICE_EVERY
        };
        let verdict = judge(shard, &asked.sums);
        if let Some(narrowing) = self.narrowing.take() {
            return self.narrow(narrowing, &asked, &verdict);
        }
        self.add_up(shard, &asked, &verdict);
        if !verdict.is_equal() {
            let rows = asked.sums.values().map(|sum| match sum {
                SliceSum::Rows { rows, .. } => *rows,
                _ => 0,
            });
            let rows = rows.max().unwrap_or(0).max(1);
            self.rows = (rows / 2).max(1);
            self.narrowing = Some(Narrowing {
                wrong: verdict.wrong,
                rows,
                steps: 0,
            });
            return Outcome::GoesOn;
        }
        match verdict.right {
            Some(SliceSum::Rows { next: Some(next), .. }) => {
                self.from = next;
                Outcome::GoesOn
            }
            // Without `right` there was no replica to compare with: it is tried again later.
            _ => Outcome::Whole,
        }
    }

    /// Looks for the first row that differs among fewer and fewer rows.
    fn narrow(&mut self, mut narrowing: Narrowing, asked: &Asked, verdict: &SliceVerdict) -> Outcome {
        narrowing.steps += 1;
        let is_equal = verdict.is_equal();
        let is_end = narrowing.steps > NARROWING_STEPS_MAX;
        if is_equal && !is_end {
            // Not among these.
            narrowing.rows -= self.rows.min(narrowing.rows - 1);
            if let Some(SliceSum::Rows { next: Some(next), .. }) = &verdict.right {
                self.from = next.clone();
            } else {
                narrowing.steps = NARROWING_STEPS_MAX;
            }
        } else {
            narrowing.rows = self.rows;
        }
        if (is_equal || narrowing.rows > 1) && !is_end {
            self.rows = (narrowing.rows / 2).max(1);
            self.narrowing = Some(narrowing);
            return Outcome::GoesOn;
        }
        let found = asked.sums.iter().map(|(&id, sum)| (id, first_of(sum))).collect();
        self.difference = Some(Difference {
            from: printable(&self.from),
            index: asked.index,
            found,
        });
        Outcome::Differs {
            index: asked.index,
            wrong: narrowing.wrong,
        }
    }

    /// Adds a slice to what each replica has so far.
    fn add_up(&mut self, shard: &ShardDescriptor, asked: &Asked, verdict: &SliceVerdict) {
        for replica in &shard.replicas {
            let total = self.totals.entry(replica.id).or_default();
            if total.slices + 1 < self.slices {
                // It has missed a slice, perhaps because it joined the shard during the pass.
                total.note(CopyState::Unheard);
            }
            match asked.sums.get(&replica.id) {
                _ if shard.is_quarantined(replica.id) => total.note(CopyState::Quarantined),
                Some(SliceSum::Rows { rows, bytes, hash, .. }) => {
                    total.rows += u64::from(*rows);
                    total.bytes += bytes;
                    total.hash = mix(total.hash, &hash.to_le_bytes());
                    total.slices += 1;
                    if verdict.is_undecided || verdict.wrong.contains(&replica.id) {
                        total.note(CopyState::Differs);
                    }
                }
                Some(SliceSum::Damaged { .. }) => total.note(CopyState::Damaged),
                Some(SliceSum::Unread) | None => total.note(CopyState::Unheard),
            }
        }
    }

    // --- the end -----------------------------------------------------------------------------------------------

    /// Where the first difference begins; empty where there is none.
    pub(super) fn differs_at(&self) -> String {
        let difference = self.difference.as_ref();
        difference.map_or_else(String::new, |difference| difference.from.clone())
    }

    /// What it came to.
    pub(super) fn verified(&self, shard: &ShardDescriptor) -> Verified {
        let copies = shard.replicas.iter().map(|replica| {
            let total = self.totals.get(&replica.id);
            VerifiedCopy {
                node: replica.node,
                replica: replica.id,
                role: replica.role,
                state: total.map_or(CopyState::Unheard, |total| total.state.unwrap_or(CopyState::Same)),
                rows: total.map_or(0, |total| total.rows),
                bytes: total.map_or(0, |total| total.bytes),
                hash: total.map_or(0, |total| total.hash),
            }
        });
        Verified {
            shard: shard.id,
            epoch: shard.epoch,
            index: self.index,
            slices: self.slices,
            copies: copies.collect(),
            difference: self.difference.clone(),
        }
    }
}

impl Total {
    fn note(&mut self, state: CopyState) {
        self.state = self.state.max(Some(state));
    }
}

struct SliceVerdict {
    /// What most voters have; where no replica differs, what all have that answered.
    right: Option<SliceSum>,
    wrong: BTreeSet<ReplicaId>,
    is_undecided: bool,
}

impl SliceVerdict {
    fn is_equal(&self) -> bool {
        self.wrong.is_empty() && !self.is_undecided
    }
}

/// Who is right about a slice.
fn judge(shard: &ShardDescriptor, sums: &SmallMap<ReplicaId, SliceSum>) -> SliceVerdict {
    let read = |sum: &SliceSum| matches!(sum, SliceSum::Rows { .. });
    let voters = shard.replicas.iter().filter(|replica| replica.role.votes());
    let count = voters.clone().count();
    let mut by_sum: BTreeMap<&SliceSum, usize> = BTreeMap::new();
    for voter in voters {
        if let Some(sum) = sums.get(&voter.id).filter(|sum| read(sum)) {
            *by_sum.entry(sum).or_default() += 1;
        }
    }
    let distinct: BTreeSet<&SliceSum> = sums.values().filter(|sum| read(sum)).collect();
    let best = by_sum.iter().max_by_key(|(_, votes)| **votes);
    let right = match best {
        Some((sum, votes)) if distinct.len() == 1 || 2 * votes > count => Some(*sum),
        _ => None,
    };
    let is_undecided = right.is_none() && distinct.len() > 1;
    let is_wrong = |sum: &SliceSum| match sum {
        SliceSum::Rows { .. } => right.is_some_and(|right| right != sum),
        SliceSum::Damaged { .. } => false,
        SliceSum::Unread => false,
    };
    let wrong = sums.iter().filter(|(_, sum)| is_wrong(sum)).map(|(&id, _)| id);
    SliceVerdict {
        wrong: wrong.collect(),
        is_undecided,
        right: right.cloned(),
    }
}

fn first_of(sum: &SliceSum) -> String {
    match sum {
        SliceSum::Rows { first: Some(first), .. } => printable(first),
        SliceSum::Rows { first: None, .. } => "no more rows".to_owned(),
        SliceSum::Damaged { row } => format!("{row} fails its checksum"),
        SliceSum::Unread => "could not be read".to_owned(),
    }
}

fn printable(row: &Bytes) -> String {
    if row.is_empty() {
        return "the beginning".to_owned();
    }
    format!("`{}`", row.escape_ascii())
}

/// Narrowing ends behind so many slices even if the row was not found: a client may be writing it.
const NARROWING_STEPS_MAX: u32 = 20;
const _: () = assert!(1 << NARROWING_STEPS_MAX > SLICE_ROWS);
