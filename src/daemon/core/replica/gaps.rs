//! Stretches of a shard that hold only deleted entities.
//!
//! A deleted entity keeps its row, so queues and indexes leave long stretches of them. The leader records those that a scan
//! has crossed, and later scans jump over them. This is a cache: it is neither stored nor replicated.
use std::collections::BTreeMap;

use isx_protocol::id::Epoch;
use isx_protocol::key::{KeyRange, Position};

/// Most gaps of one shard.
const GAPS_MAX: usize = 16_384;

/// Disjoint ranges, as ends by starts.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    ranges: BTreeMap<Position, Position>,
    valid_for: Option<(u64, Epoch)>,
    /// Deletes since the last search for gaps began.
    pub(super) deletes: u64,
}

impl Gaps {
    /// Forgets the gaps of other terms and epochs: snapshots and merges bring rows that no change has reported.
    pub(crate) fn validate(&mut self, term: u64, epoch: Epoch, deleted: u64) {
        if self.valid_for.replace((term, epoch)) != Some((term, epoch)) {
            self.ranges.clear();
            self.deletes = deleted;
        }
    }

    /// The first gap that a scan of this non-empty range meets.
    pub(crate) fn first_in(&self, range: &KeyRange, backward: bool) -> Option<KeyRange> {
        let before = self.ranges.range(..&range.start).next_back();
        let reaching = before.filter(|(_, end)| **end > range.start);
        let mut all = reaching.into_iter().chain(self.ranges.range(&range.start..&range.end));
        let (start, end) = if backward { all.next_back() } else { all.next() }?;
        Some(KeyRange {
            start: start.clone(),
            end: end.clone(),
        })
    }

    /// Adds a gap. It must contain all gaps that it overlaps.
    pub(crate) fn insert(&mut self, gap: KeyRange) {
        if gap.start >= gap.end {
            return;
        }
        while let Some(inner) = self.first_in(&gap, false) {
            self.ranges.remove(&inner.start);
        }
        if self.ranges.len() == GAPS_MAX {
            self.ranges.clear();
        }
        self.ranges.insert(gap.start, gap.end);
    }

    /// Takes an entry that has changed out of its gap.
    pub(crate) fn changed(&mut self, entry: &Position, is_deleted: bool) {
        self.deletes += u64::from(is_deleted);
        let before = self.ranges.range(..=entry).next_back();
        if let Some((start, end)) = before.filter(|(_, end)| *end > entry) {
            let (start, end) = (start.clone(), end.clone());
            self.ranges.remove(&start);
            self.insert(KeyRange {
                start,
                end: entry.clone(),
            });
            self.insert(KeyRange {
                start: entry.successor(),
                end,
            });
        }
    }
}
