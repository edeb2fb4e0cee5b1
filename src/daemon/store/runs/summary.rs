//! Bloom filters over several runs, so that a get passes all of them by with one look.
//!
//! A large store has dozens of runs, and each look at a run's own filter waits for memory. So the keys of checkpoints also go into a *narrow*
//! summary, for the next few runs, and into a *wide* one, for all runs up to the next merge of the base. Summaries are only in memory: runs from
//! before a start have none.
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use super::bloom::{bloom_bytes, line, places};

/// Holds all keys of some runs. It gets more keys while it is read, which never rules one out.
///
/// The bits have an allocation of their own: behind the counts of the `Arc`, each line would lie in two lines of the processor's cache.
#[derive(Debug, Clone)]
pub(crate) struct Summary(Arc<Box<[AtomicU8]>>);

impl Summary {
    /// False only where none of its runs has the key.
    pub(crate) fn may_hold(&self, hash: u64) -> bool {
        let bit = |place: usize| self.0[place / 8].load(Relaxed) >> (place % 8);
        places(hash, self.0.len()).fold(1, |all, place| all & bit(place)) == 1
    }

    /// Reads a little of what `may_hold` will read; see [`super::view`].
    pub(crate) fn touch(&self, hash: u64) -> u8 {
        self.0[line(hash, self.0.len())].load(Relaxed)
    }

    /// Only one thread adds.
    fn add(&self, hashes: &[u64]) {
        for hashes in hashes.chunks(TOUCHED_KEYS) {
            std::hint::black_box(hashes.iter().fold(0, |all, &hash| all | self.touch(hash)));
            for place in hashes.iter().flat_map(|&hash| places(hash, self.0.len())) {
                let byte = &self.0[place / 8];
                byte.store(byte.load(Relaxed) | 1 << (place % 8), Relaxed);
            }
        }
    }
}

/// The summaries of a store. A clone shares their bits.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summaries(Vec<Covering>);

#[derive(Debug, Clone)]
struct Covering {
    summary: Summary,
    runs: Vec<u64>,
    is_wide: bool,
    /// How many more keys it takes. Unit: keys.
    room: usize,
}

impl Summaries {
    /// Adds the run of a checkpoint with the hashes of all its keys. The base is `base_share` times as large. New summaries may take `free`
    /// bytes of memory.
    pub(crate) fn add(&mut self, run: u64, hashes: &[u64], base_share: usize, free: usize) {
        let keys = hashes.len();
        // With the root, there are as many narrow summaries as runs in each.
        let narrow = (base_share >= NARROW_SHARE_MIN).then(|| (base_share.isqrt(), NARROW_BITS_PER_KEY));
        let wide = (base_share >= WIDE_SHARE_MIN).then_some((base_share, WIDE_BITS_PER_KEY));
        for (is_wide, new) in [(false, narrow), (true, wide)] {
            let mut open = self.0.iter().position(|one| one.is_wide == is_wide && one.room > 0);
            if let Some(full) = open.take_if(|open| self.0[*open].room < keys) {
                self.0[full].room = 0;
            }
            if let (None, Some((runs, bits))) = (open, new) {
                let room = keys.saturating_mul(runs + runs / 8);
                let bytes = bloom_bytes((room.saturating_mul(bits) / 8).min(free));
                open = (bytes < free / 2).then_some(self.0.len());
                self.0.extend(open.map(|_| Covering {
                    summary: Summary(Arc::new(
                        std::iter::repeat_with(AtomicU8::default).take(bytes).collect(),
                    )),
                    runs: Vec::new(),
                    is_wide,
                    room,
                }));
            }
            if let Some(open) = open.map(|open| &mut self.0[open]) {
                open.summary.add(hashes);
                open.runs.push(run);
                open.room -= keys;
            }
        }
    }

    /// A merge of these runs begins.
    pub(crate) fn merging(&mut self, runs: &[u64], into: u64, is_base: bool) {
        for one in &mut self.0 {
            if is_base {
                one.room = 0;
            } else if runs.iter().all(|run| one.runs.contains(run)) {
                one.runs.push(into);
            }
        }
    }

    /// Forgets runs that are gone, and summaries that no longer save a look.
    pub(crate) fn keep(&mut self, counts: impl Fn(u64) -> bool) {
        self.0.retain_mut(|one| {
            one.runs.retain(|&run| counts(run));
            one.room > 0 || one.runs.len() > 1
        });
    }

    /// Those that save a look at these runs. Each comes with a bit for each of the first 128 runs that it covers.
    pub(crate) fn over(&self, runs: &[u64]) -> Vec<(Summary, u128)> {
        let covered = |one: &Covering| {
            let bits = runs.iter().zip(0..u128::BITS).filter(|(run, _)| one.runs.contains(run));
            bits.fold(0_u128, |all, (_, bit)| all | 1 << bit)
        };
        let all = self.0.iter().map(|one| (one.summary.clone(), covered(one)));
        all.filter(|(_, covered)| covered.count_ones() > 1).collect()
    }

    /// Memory that they take. Unit: bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|one| one.summary.0.len()).sum()
    }
}

/// Over a smaller base there are few runs. Unit: checkpoints.
const NARROW_SHARE_MIN: usize = 9;
const WIDE_SHARE_MIN: usize = 64;
const NARROW_BITS_PER_KEY: usize = 12;
/// Many keys come twice, and it is full only at its end.
const WIDE_BITS_PER_KEY: usize = 5;
/// Lines that are fetched at once. Unit: keys.
const TOUCHED_KEYS: usize = 32;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_summary_never_rules_out_a_key_of_a_run_that_it_covers() {
        let (mut rng, mut passed) = (fastrand::Rng::with_seed(1), 0);
        let (mut summaries, mut runs) = (Summaries::default(), BTreeMap::<u64, Vec<u64>>::new());
        for number in 0..1_000 {
            if rng.u32(..8) > 0 {
                let hashes: Vec<u64> = (0..rng.usize(1..30)).map(|_| rng.u64(..)).collect();
                let free = 4_000_usize.saturating_sub(summaries.bytes());
                summaries.add(number, &hashes, rng.usize(..300), free);
                runs.insert(number, hashes);
            } else {
                let is_base = rng.u32(..10) == 0;
                let count = if is_base { runs.len() } else { rng.usize(2..9) };
                let merged: Vec<u64> = runs.keys().rev().take(count).copied().collect();
                summaries.merging(&merged, number, is_base);
                let hashes: Vec<u64> = merged.iter().flat_map(|run| runs.remove(run).unwrap()).collect();
                runs.extend((!is_base).then_some((number, hashes)));
                summaries.keep(|run| runs.contains_key(&run));
            }
            assert!(summaries.bytes() <= 4_000);
            for (summary, covered) in summaries.over(&runs.keys().copied().collect::<Vec<_>>()) {
                let runs = runs.values().zip(0..128).filter(|(_, bit)| covered >> bit & 1 == 1);
                assert!(runs.flat_map(|(hashes, _)| hashes).all(|&hash| summary.may_hold(hash)));
                passed += u32::from(!summary.may_hold(rng.u64(..)));
            }
        }
        assert!(passed > 1_000, "{passed}");
    }

    #[test]
    fn a_key_of_the_base_passes_a_hundred_runs_with_few_looks() {
        let (mut rng, mut summaries) = (fastrand::Rng::with_seed(1), Summaries::default());
        let runs: Vec<u64> = (0..100).collect();
        for &run in &runs {
            summaries.add(run, &[(); 500].map(|()| rng.u64(..)), 250, 1 << 20);
        }
        let over = summaries.over(&runs);
        let mut looks = 0;
        for hash in [(); 1_000].map(|()| rng.u64(..)) {
            let passed = over.iter().filter(|(summary, _)| !summary.may_hold(hash));
            looks += over.len() as u32 + 100 - passed.fold(0, |all, (_, covered)| all | covered).count_ones();
        }
        assert!(looks < 9_000, "{looks} for 1,000 keys");
    }
}
