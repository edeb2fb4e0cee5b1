//! Which runs the rows consist of, and when some of them are merged.
//!
//! ```text
//! checkpoint, install --> run 9, run 8, run 7     the newest that knows a key is right
//!                         run 3                   the base: all that has been merged so far
//! ```
//! A merge makes one run of some that follow on each other, piece by piece in the order of keys. What it has gone through lies in the new
//! run, the rest still in the old ones: so at any moment it may be broken off, and goes on from there after a restart.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ranges::Ranges;

/// A run: rows as of one checkpoint, install or merge. Its blocks lie in their table under its number.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// Never used again.
    pub(crate) number: u64,
    /// Size of its blocks; 0 where it has none. Unit: bytes.
    pub(crate) bytes: u64,
    /// In these ranges nothing counts that is older than this run.
    pub(crate) clears: Ranges,
    /// About how much of what is older it hides or deletes. Unit: bytes.
    pub(crate) cleared_bytes: u64,
    /// What it had here can't be read any more: rows that are older may be out of date.
    pub(crate) lost: Ranges,
}

impl Run {
    /// Whether it has blocks: what only removes ranges has none.
    pub(crate) fn has_rows(&self) -> bool {
        self.bytes > 0
    }

    /// Keys of which nothing counts that is older.
    pub(crate) fn hides(&self) -> Ranges {
        let mut hides = self.clears.clone();
        hides.add_all(&self.lost);
        hides
    }
}

/// Of the runs from `first` on, `count` become one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Merging {
    first: u32,
    count: u32,
    pub(crate) into: Run,
    /// Keys before this one are in the new run.
    pub(crate) done: Bytes,
    /// What is gone of the old runs. Unit: bytes.
    pub(crate) passed: u64,
}

impl Merging {
    fn places(&self) -> std::ops::Range<usize> {
        self.first as usize..self.first as usize + self.count as usize
    }
}

/// What counts in the table of blocks. One row, written in the same transaction as the blocks that it speaks of.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Levels {
    next: u64,
    /// Oldest first.
    runs: Vec<Run>,
    /// Merges under way. Each later one takes runs that are newer than those of the ones before it, and is worked on first: a merge of a
    /// large base takes minutes, and small runs must not pile up meanwhile.
    merging: Vec<Merging>,
}

impl Levels {
    /// A number for a new run.
    pub(crate) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Blocks of runs up to this number are there.
    pub(crate) fn seen(&mut self, number: u64) {
        self.next = self.next.max(number);
    }

    /// New runs get numbers from `least` on. Their last bits go on as before: notes of rows tell by them which run is newer.
    pub(crate) fn skip_to(&mut self, least: u64) {
        self.seen(least + self.next % (1 << 16));
    }

    /// Adds the newest run.
    pub(crate) fn add(&mut self, run: Run) {
        self.runs.push(run);
    }

    /// Size of all runs. Unit: bytes.
    pub(crate) fn bytes(&self) -> u64 {
        bytes_of(&self.runs)
    }

    /// About how much a merge of the base will drop because it was deleted. Unit: bytes.
    pub(crate) fn cleared_bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.cleared_bytes).sum()
    }

    pub(crate) fn base_bytes(&self) -> u64 {
        self.runs.first().map_or(0, |run| run.bytes)
    }

    pub(crate) fn newest_bytes(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Whether blocks of this run may be looked at.
    pub(crate) fn has(&self, number: u64) -> bool {
        self.numbers().any(|known| known == number)
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        let into = self.merging.iter().map(|merging| merging.into.number);
        self.runs.iter().map(|run| run.number).chain(into)
    }

    /// The numbers of all runs. Of two that have a key, the one with the newer row comes later.
    pub(crate) fn oldest_first(&self) -> Vec<u64> {
        let mut numbers: Vec<u64> = self.runs.iter().map(|run| run.number).collect();
        for merging in self.merging.iter().rev() {
            numbers.insert(merging.places().end, merging.into.number);
        }
        numbers
    }

    /// From each of these keys on up to the next one, the runs that count, newest first.
    pub(crate) fn parts(&self) -> Vec<(Bytes, Vec<&Run>)> {
        let mut starts: Vec<Bytes> = self.merging.iter().map(|merging| merging.done.clone()).collect();
        starts.push(Bytes::new());
        starts.sort_unstable();
        starts.dedup();
        let part = |start: Bytes| {
            let mut runs: Vec<&Run> = self.runs.iter().collect();
            for merging in self.merging.iter().rev().filter(|merging| start < merging.done) {
                runs.splice(merging.places(), [&merging.into]);
            }
            runs.reverse();
            (start, runs)
        };
        starts.into_iter().map(part).collect()
    }

    // --- merges ------------------------------------------------------------------------------------------------

    pub(crate) fn merging(&mut self) -> Option<&mut Merging> {
        self.merging.last_mut()
    }

    pub(crate) fn is_merging(&self) -> bool {
        !self.merging.is_empty()
    }

    /// How far merges lag behind checkpoints, as a share of a whole merge: 0 where one ends just when the next is due, and less
    /// where all end sooner. Runs of up to `slack` bytes may always come while a merge lasts.
    pub(crate) fn lag(&self, slack: u64) -> f64 {
        let lag = |merging: &Merging| {
            let merged = bytes_of(&self.runs[merging.places()]).max(1);
            // Runs that were there when it began are no reason to hurry.
            let later = self.runs.iter().filter(|run| run.number > merging.into.number);
            let newer: u64 = later.map(|run| run.bytes).sum();
            newer as f64 / self.allowed(merging).max(slack).max(1) as f64 - merging.passed as f64 / merged as f64
        };
        self.merging.iter().map(lag).reduce(f64::max).unwrap_or(0.0)
    }

    /// How much may be added while a merge lasts. The next merge of the base is due at the size of the new base: half of what is merged
    /// where keys are overwritten, and all of it where they are new. Unit: bytes.
    fn allowed(&self, merging: &Merging) -> u64 {
        let merged = bytes_of(&self.runs[merging.places()]);
        let kept = match (merging.first, merging.passed) {
            (0, passed @ 1..) => merging.into.bytes as f64 / passed as f64,
            _ => 0.5,
        };
        (merged as f64 * kept.clamp(0.5, 1.0)) as u64
    }

    /// What the merge that is worked on has read so far for each byte that it wrote: 1 where keys are new, and 2 where they are overwritten.
    pub(crate) fn read_per_byte_written(&self) -> f64 {
        let ratio = |merging: &Merging| merging.passed as f64 / merging.into.bytes.max(1) as f64;
        self.merging.last().map_or(1.0, ratio).clamp(1.0, 2.0)
    }

    /// The runs that are merged, newest first, and whether nothing is older than they are.
    pub(crate) fn merged(&self) -> (Vec<&Run>, bool) {
        let Some(merging) = self.merging.last() else {
            return (Vec::new(), false);
        };
        (self.runs[merging.places()].iter().rev().collect(), merging.first == 0)
    }

    /// Which runs should be merged: from which one on, and how many.
    ///
    /// All of them once the newer ones weigh as much as the base. So a row is written anew a bounded number of times, however many
    /// there are, and what is out of date takes about as much room as what counts. Merging at half the base would save a quarter of the disk,
    /// and double the work of merges.
    ///
    /// Each run costs every read a look at its filter, so the smallest neighbours are merged too: beyond `runs_max` runs where they are
    /// under `cheap` bytes together, and at four times as many runs in any case. Where the base is so large that most checkpoints would come
    /// to that, the newest are merged whenever there are twice `runs_max`, which leaves fewer runs for less work. A usual checkpoint has
    /// `memtable` bytes.
    pub(crate) fn due(&self, runs_max: usize, cheap: u64, memtable: u64) -> Option<(usize, usize)> {
        let first = match &self.merging[..] {
            [] if self.is_base_due() => return Some((0, self.runs.len())),
            [] => 1,
            [merging] if merging.first == 0 => merging.places().end,
            _ => return None,
        };
        let free = self.runs.get(first..).filter(|free| free.len() > runs_max)?;
        let (mut free, mut most) = (free, 4 * runs_max);
        if self.is_large(runs_max, memtable) {
            let small = free.iter().rev().take_while(|run| run.bytes < 3 * memtable).count();
            if small >= 2 * runs_max {
                return Some((self.runs.len() - small, small));
            }
            (free, most) = (&free[..free.len() - small], most - 3 * runs_max / 2);
        }
        let windows = free.windows(runs_max).enumerate();
        let (at, runs) = windows.min_by_key(|(_, runs)| bytes_of(runs))?;
        (bytes_of(runs) < cheap || free.len() >= most).then_some((first + at, runs.len()))
    }

    /// Whether the newest runs are merged with each other before they go into the base; see [`Levels::due`].
    pub(crate) fn is_large(&self, runs_max: usize, memtable: u64) -> bool {
        self.base_bytes() / memtable >= 12 * runs_max as u64
    }

    fn is_base_due(&self) -> bool {
        let Some((base, newer)) = self.runs.split_first() else {
            return false;
        };
        let cleared: u64 = newer.iter().map(|run| run.cleared_bytes).sum();
        let has_clears = newer.iter().any(|run| !run.clears.is_empty());
        (newer.len() > 1 || has_clears || cleared > 0) && bytes_of(newer) + CLEARED_WEIGHT * cleared >= base.bytes
    }

    /// Whether what is newer than the base weighs half as much again as it should before it is merged, and more than `bytes`. What has gone into
    /// the next base does not count, and what that has grown by does.
    pub(crate) fn is_behind(&self, bytes: u64) -> bool {
        let Some((base, newer)) = self.runs.split_first() else {
            return false;
        };
        let (mut gone, mut grown) = (0.0, 0.0);
        if let Some(merging) = self.merging.first().filter(|merging| merging.first == 0) {
            let merged = bytes_of(&self.runs[merging.places()]).max(1);
            let done = merging.passed as f64 / merged as f64;
            gone = (merged - base.bytes.min(merged)) as f64 * done;
            grown = (merging.into.bytes as f64 - base.bytes as f64 * done).max(0.0);
        }
        let base = base.bytes + grown as u64;
        bytes_of(newer).saturating_sub(gone as u64) > (base + base / 2).max(bytes)
    }

    /// Begins to merge `count` runs from `first` on. Returns the number of the new run.
    pub(crate) fn begin(&mut self, first: usize, count: usize) -> u64 {
        let number = self.number();
        let mut into = Run {
            number,
            ..Run::default()
        };
        for run in &self.runs[first..first + count] {
            into.lost.remove_all(&run.clears);
            into.lost.add_all(&run.lost);
            into.clears.add_all(&run.clears);
            into.cleared_bytes += run.cleared_bytes;
        }
        if first == 0 {
            (into.clears, into.cleared_bytes) = (Ranges::default(), 0);
        }
        self.merging.push(Merging {
            first: first as u32,
            count: count as u32,
            into,
            done: Bytes::new(),
            passed: 0,
        });
        number
    }

    /// Everything is in the new run: it takes the place of the others. Returns their numbers.
    pub(crate) fn end(&mut self) -> Vec<u64> {
        let Some(merging) = self.merging.pop() else {
            return Vec::new();
        };
        let merged = self.runs.splice(merging.places(), [merging.into]);
        merged.map(|run| run.number).collect()
    }

    /// Checks that the parts agree.
    ///
    /// # Errors
    /// What is wrong.
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut numbers: Vec<u64> = self.numbers().collect();
        numbers.sort_unstable();
        if numbers.windows(2).any(|pair| pair[0] == pair[1]) || numbers.last() > Some(&self.next) {
            return Err(format!("runs {numbers:?} and a next one behind {}", self.next));
        }
        let ends = self
            .merging
            .iter()
            .flat_map(|merging| [merging.places().start, merging.places().end]);
        if !ends.chain([self.runs.len()]).is_sorted() {
            return Err("runs are merged twice, or are merged and not there".to_owned());
        }
        Ok(())
    }
}

fn bytes_of(runs: &[Run]) -> u64 {
    runs.iter().map(|run| run.bytes).sum()
}

/// How much more room that is hidden weighs than room that is used: disks that are full wait for it.
const CLEARED_WEIGHT: u64 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn add(levels: &mut Levels, bytes: u64) {
        let number = levels.number();
        levels.add(Run {
            number,
            bytes,
            ..Run::default()
        });
    }

    /// Checkpoints of 20 MiB over a base of this size, with merges that write six times as fast. Returns the most runs that a read looks at
    /// and the bytes that merges write per byte of checkpoints.
    fn steady_load(base: u64) -> (usize, f64) {
        const RUN: u64 = 20 << 20;
        let (mut levels, mut most, mut written) = (Levels::default(), 0, 0);
        let checkpoints = 3 * base / RUN;
        for bytes in [base].into_iter().chain((0..checkpoints).map(|_| RUN)) {
            add(&mut levels, bytes);
            for _ in 0..6 {
                if let Some((first, count)) = levels.due(8, 64 << 20, RUN) {
                    let lag = levels.lag(0).max(0.0);
                    levels.begin(first, count);
                    assert!(levels.lag(0) <= lag, "{base}: a merge lags when it begins");
                }
                let (runs, is_base) = levels.merged();
                let whole = if is_base {
                    base
                } else {
                    runs.iter().map(|run| run.bytes).sum()
                };
                let Some(merging) = levels.merging() else { break };
                merging.into.bytes += RUN;
                written += RUN;
                if merging.into.bytes >= whole {
                    levels.end();
                }
                assert_eq!(levels.check(), Ok(()));
            }
            most = most.max(levels.runs.len());
        }
        (most, written as f64 / (checkpoints * RUN) as f64)
    }

    /// Whether its keys are new or overwritten, a merge that ends when the next one is due neither lags nor holds up checkpoints.
    #[test]
    fn a_merge_of_the_base_has_time_until_the_next_is_due() {
        const BASE: u64 = 1_000_000;
        for next_base in [BASE, 3 * BASE / 2, 2 * BASE] {
            let mut levels = Levels::default();
            (0..2).for_each(|_| add(&mut levels, BASE));
            levels.begin(0, 2);
            for _ in 0..100 {
                add(&mut levels, next_base / 100);
                let merging = levels.merging().expect("begun");
                merging.passed += 2 * BASE / 100;
                merging.into.bytes += next_base / 100;
                assert!(levels.lag(0).abs() < 0.01 && !levels.is_behind(0), "{levels:?}");
            }
            add(&mut levels, next_base * 6 / 10);
            assert!(levels.lag(0) > 0.5 && levels.is_behind(0), "{next_base}");
        }
    }

    /// One rewrite goes into the base. Small runs add more as the base grows.
    #[test]
    fn runs_and_rewrites_are_bounded_up_to_20_gib() {
        for (base, rewrites_max) in [(600 << 20, 1.1), (1_500 << 20, 2.0), (6 << 30, 2.0), (20 << 30, 2.6)] {
            let (runs, rewrites) = steady_load(base);
            assert!(
                runs < 70 && rewrites < rewrites_max,
                "{base}: {runs} runs, {rewrites} rewrites"
            );
        }
    }
}
