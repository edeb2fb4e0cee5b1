//! What memory knows of the runs: which keys each may hold, by a Bloom filter for each stretch of it, so that most reads pass most runs by;
//! and where its blocks and their sections begin, so that a read of the file finds the right one at once.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::bloom::{bloom_bytes, line, places};
use super::keys::Keys;
use super::summary::Summaries;

/// The keys from one on up to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stretch {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    /// Empty where any key may be there.
    bits: Bytes,
    /// The first key that each block covers, in order.
    blocks: Keys,
    /// The list of each block's sections, see `sections`.
    sections: Keys,
}

/// What is known of a key before the file is read.
#[derive(Debug, PartialEq)]
pub(crate) enum Known<'f> {
    /// It may be in this block, and in no other.
    In {
        /// The first key that the block covers.
        start: &'f [u8],
        /// Empty where they are not known.
        sections: &'f [u8],
    },
    Nothing,
}

impl Stretch {
    /// `hashes` of all keys that are there; `None` for a stretch that says nothing of them.
    pub(crate) fn new(start: Bytes, end: Bytes, hashes: Option<&[u64]>, blocks: Keys, sections: Keys) -> Self {
        let mut bloom = BloomWriter(vec![
            0;
            hashes.map_or(0, |hashes| bloom_bytes(
                hashes.len() * BITS_PER_KEY / 8
            ))
        ]);
        bloom.add(hashes.unwrap_or_default());
        Self {
            start,
            end,
            bits: bloom.0.into(),
            blocks,
            sections,
        }
    }

    /// How one Bloom filter for a whole run is stored: as a stretch behind all others, which covers no key.
    pub(crate) fn of_whole_run(behind: Bytes, whole: BloomWriter) -> Self {
        Self {
            start: behind.clone(),
            end: behind,
            bits: whole.0.into(),
            blocks: Keys::default(),
            sections: Keys::default(),
        }
    }

    /// Memory that it takes. Unit: bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bits.len() + self.blocks.bytes() + self.sections.bytes()
    }

    /// False only where the key is not there.
    pub(crate) fn may_hold(&self, hash: u64) -> bool {
        may_hold(&self.bits, hash)
    }

    /// The block that covers a key, whether the key is there or not.
    pub(crate) fn place(&self, key: &[u8]) -> Known<'_> {
        self.blocks.floor(key).map_or(Known::Nothing, |at| Known::In {
            start: self.blocks.get(at),
            sections: if at < self.sections.count() {
                self.sections.get(at)
            } else {
                &[]
            },
        })
    }
}

fn may_hold(bits: &[u8], hash: u64) -> bool {
    // Without a branch for each bit, the processor fetches the lines of several runs at once.
    let all = || places(hash, bits.len()).fold(1, |all, place| all & bits[place / 8] >> (place % 8));
    bits.is_empty() || all() == 1
}

/// The stretches of one run, in order. There may be gaps: of the keys in them nothing is known.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filter {
    /// Where each stretch begins.
    starts: Keys,
    stretches: Vec<Arc<Stretch>>,
    /// Takes the place of the stretches' Bloom filters, see [`Filters::unite`].
    whole: Bloom,
    /// Memory that it takes. Unit: bytes.
    bytes: usize,
}

impl Filter {
    /// The block that covers a key, whether the key is there or not.
    pub(crate) fn place(&self, key: &[u8]) -> Known<'_> {
        self.covering(key).map_or(Known::Nothing, |stretch| stretch.place(key))
    }

    /// One Bloom filter for all keys up to `last`, as most runs of checkpoints have; or else one that rules nothing out.
    pub(crate) fn whole(&self, last: &[u8]) -> Bloom {
        match &self.stretches[..] {
            [only] if self.whole.0.is_empty() && only.start.is_empty() && only.end == last => Bloom(only.bits.clone()),
            _ => self.whole.clone(),
        }
    }

    fn count_bytes(&mut self) {
        self.bytes = self.whole.0.len() + self.stretches.iter().map(|stretch| stretch.bytes()).sum::<usize>();
    }

    /// The stretch that a key lies in.
    pub(crate) fn covering(&self, key: &[u8]) -> Option<&Stretch> {
        let stretch = &self.stretches[self.starts.floor(key)?];
        (key < stretch.end.as_ref()).then_some(stretch)
    }
}

/// A Bloom filter that is asked without comparing keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bloom(Bytes);

impl Bloom {
    pub(crate) fn may_hold(&self, hash: u64) -> bool {
        may_hold(&self.0, hash)
    }

    /// Reads a little of what `may_hold` will read; see [`super::view`].
    pub(crate) fn touch(&self, hash: u64) -> u8 {
        self.0.get(line(hash, self.0.len())).copied().unwrap_or_default()
    }
}

/// A Bloom filter that keys are added to.
#[derive(Debug)]
pub(crate) struct BloomWriter(Vec<u8>);

impl BloomWriter {
    pub(crate) fn add(&mut self, hashes: &[u64]) {
        let bytes = self.0.len();
        for place in hashes.iter().flat_map(|&hash| places(hash, bytes)) {
            self.0[place / 8] |= 1 << (place % 8);
        }
    }
}

/// The filters of all runs, shared by the writer and all readers.
#[derive(Debug, Clone)]
pub(crate) struct Filters {
    runs: Arc<Mutex<BTreeMap<u64, Arc<Filter>>>>,
    summaries: Arc<Mutex<Summaries>>,
    bytes_max: usize,
}

impl Filters {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            runs: Arc::default(),
            summaries: Arc::default(),
            bytes_max,
        }
    }

    /// The summaries as they are now.
    pub(crate) fn summaries(&self) -> Summaries {
        self.summaries.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Changes the summaries while readers go on. `change` also gets the memory that is free, in bytes. Only the writer may call it.
    pub(crate) fn summarise(&self, change: impl FnOnce(&mut Summaries, usize)) {
        let mut summaries = self.summaries();
        change(&mut summaries, self.bytes_max.saturating_sub(self.bytes()));
        *self.summaries.lock().unwrap_or_else(PoisonError::into_inner) = summaries;
    }

    pub(crate) fn of(&self, run: u64) -> Option<Arc<Filter>> {
        self.lock().get(&run).cloned()
    }

    /// Adds the next stretch of a run. Over the memory bound only its Bloom filter is kept, and reads search the file for its blocks.
    pub(crate) fn add(&self, run: u64, mut stretch: Stretch) {
        if stretch.start == stretch.end {
            return self.unite(run, Bloom(stretch.bits));
        }
        let (held, mut filters) = (self.bytes(), self.lock());
        // A clone has no spare capacity.
        (stretch.blocks, stretch.sections) = (stretch.blocks.searchable(), stretch.sections.clone());
        if held + stretch.bytes() > self.bytes_max {
            (stretch.blocks, stretch.sections) = Default::default();
        }
        let filter = Arc::make_mut(filters.entry(run).or_default());
        filter.bytes += stretch.bytes();
        filter.starts.push_searchable(&stretch.start);
        filter.stretches.push(Arc::new(stretch));
    }

    /// An empty Bloom filter with room for the keys of all these runs.
    pub(crate) fn bloom_for(&self, runs: impl Iterator<Item = u64>) -> BloomWriter {
        let bits = |filter: Arc<Filter>| {
            filter.stretches.iter().map(|stretch| stretch.bits.len()).sum::<usize>() + filter.whole.0.len()
        };
        BloomWriter(vec![
            0;
            bloom_bytes(runs.filter_map(|run| self.of(run)).map(bits).sum())
        ])
    }

    /// Replaces the Bloom filters of a merged run's stretches by one. Gets then pass the run by without a search.
    fn unite(&self, run: u64, whole: Bloom) {
        let mut filters = self.lock();
        let filter = Arc::make_mut(filters.entry(run).or_default());
        for stretch in &mut filter.stretches {
            Arc::make_mut(stretch).bits = Bytes::new();
        }
        filter.whole = whole;
        filter.count_bytes();
    }

    /// Memory that they take. Unit: bytes.
    pub(crate) fn bytes(&self) -> usize {
        let summaries = self.summaries.lock().unwrap_or_else(PoisonError::into_inner).bytes();
        summaries + self.lock().values().map(|filter| filter.bytes).sum::<usize>()
    }

    /// Forgets what a merge has passed of a run, which makes room for the filter of the new run.
    pub(crate) fn forget_before(&self, run: u64, done: &[u8]) {
        let is_passed = |stretch: &Arc<Stretch>| stretch.end <= done;
        let mut filters = self.lock();
        let Some(filter) = filters
            .get_mut(&run)
            .filter(|filter| filter.stretches.first().is_some_and(is_passed))
        else {
            return;
        };
        let filter = Arc::make_mut(filter);
        filter.stretches.retain(|stretch| !is_passed(stretch));
        filter.starts = Keys::from_iter(filter.stretches.iter().map(|stretch| &stretch.start)).searchable();
        filter.count_bytes();
    }

    /// Forgets those of runs that are gone.
    pub(crate) fn keep(&self, counts: impl Fn(u64) -> bool) {
        self.lock().retain(|&run, _| counts(run));
        self.summarise(|summaries, _| summaries.keep(counts));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Filter>>> {
        // Whatever a panic left out is only not known.
        self.runs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Part of the format: a filter says nothing about keys that are hashed in another way.
pub(crate) fn hash(key: &[u8]) -> u64 {
    let mut hash = key.len() as u64;
    for part in key.chunks(8) {
        let mut word = [0; 8];
        word[..part.len()].copy_from_slice(part);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash ^= hash >> 32;
    }
    // Or the last bytes would not reach the lowest bits.
    hash = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash ^ hash >> 32
}

/// One key in some 800 is looked for in vain.
const BITS_PER_KEY: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn within(start: &[u8]) -> Known<'_> {
        Known::In { start, sections: &[] }
    }

    #[test]
    fn a_merged_run_is_passed_by_with_one_filter_of_the_same_size() {
        united(&[("", "m"), ("m", "z")]);
        united(&[("", "z")]);
    }

    fn united(stretches: &[(&'static str, &'static str)]) {
        let (filters, last) = (Filters::new(1 << 20), Bytes::from("z"));
        let hashes: Vec<u64> = (0..8_000_u32).map(|n| hash(&n.to_be_bytes())).collect();
        let (there, others) = hashes.split_at(4_000);
        for (hashes, &(start, end)) in there.chunks(4_000 / stretches.len()).zip(stretches) {
            filters.add(
                1,
                Stretch::new(start.into(), end.into(), Some(hashes), Keys::default(), Keys::default()),
            );
        }
        let (before, mut whole) = (filters.bytes(), filters.bloom_for([1].into_iter()));
        whole.add(there);
        filters.add(1, Stretch::of_whole_run(last.clone(), whole));
        let whole = filters.of(1).expect("added").whole(&last);
        assert!(there.iter().all(|&hash| whole.may_hold(hash)));
        assert!(others.iter().filter(|&&hash| whole.may_hold(hash)).count() < 20);
        assert_eq!(filters.bytes(), before);
    }

    #[test]
    fn a_filter_knows_all_that_is_there_and_rules_out_most_that_is_not() {
        let key = |n: u32| format!("campaign\0key-{n:07}\0\u{1}");
        let hashes: Vec<u64> = (0..8_000).map(|n| hash(key(2 * n).as_bytes())).collect();
        let (start, end) = (Bytes::from(key(0)), Bytes::from(key(16_000)));
        let blocks = (0..16_000).step_by(20).map(|n| Bytes::from(key(n))).collect();
        let filters = Filters::new(1 << 20);
        filters.add(1, Stretch::new(start, end, Some(&hashes), blocks, Keys::default()));
        let filter = filters.of(1).expect("added");
        let find = |n| filter.place(key(n).as_bytes());
        let stretch = filter.covering(key(0).as_bytes()).expect("added");
        let may_hold = |n| stretch.may_hold(hash(key(n).as_bytes()));
        assert!((0..8_000).all(|n| may_hold(2 * n)));
        let wrong = (0..8_000).filter(|n| may_hold(2 * n + 1)).count();
        assert!(wrong < 25, "{wrong} of 8,000 keys that are not there");
        assert_eq!(find(39 * 20), within(key(39 * 20).as_bytes()));
        assert_eq!(find(40 * 20 - 2), within(key(39 * 20).as_bytes()));
        assert_eq!(find(16_001), Known::Nothing, "nothing is known of what lies behind");
    }
    #[test]
    fn beginnings_of_blocks_take_a_bounded_amount_of_memory() {
        let filters = Filters::new(500_000);
        let key = |n: usize| Bytes::from(format!("{n:01000}"));
        for n in 0..80 {
            let (start, end) = (key(n), key(n + 1));
            filters.add(
                1,
                Stretch::new(
                    start.clone(),
                    end,
                    None,
                    [&start; 10].into_iter().collect(),
                    Keys::default(),
                ),
            );
        }
        let filter = filters.of(1).expect("added");
        let held: usize = filter.stretches.iter().map(|stretch| stretch.bytes()).sum();
        assert!((250_000..=500_000).contains(&held), "{held}");
        assert_eq!(filter.place(&key(79)), Known::Nothing, "the file is searched");
        filters.forget_before(1, &key(10));
        filters.add(
            2,
            Stretch::new(
                key(0),
                key(10),
                None,
                [&key(0); 10].into_iter().collect(),
                Keys::default(),
            ),
        );
        for (run, n) in [(2, 0), (1, 10)] {
            assert_eq!(filters.of(run).expect("added").place(&key(n)), within(&key(n)));
        }
    }
}
