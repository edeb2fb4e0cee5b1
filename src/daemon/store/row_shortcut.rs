//! Notes where in the file each key's newest row was written, so that a get can fetch it without searching for its block and its section.
//!
//! A put on a large store reads its entity on every replica, and that read is most of what makes it dearer than on a small one. Nearly all of
//! it is waiting for memory: the search takes five steps, one after the other, and a section is ten rows. A note takes one step.
//!
//! A note is only a hint. The row counts if it has the key and the seal of the run that is asked ([`Sealed`]), and that a key is absent is
//! never concluded from here. So notes may be lost: to a restart, to a race, or to other keys when there are too many.
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::block::{self, Sealed};
use super::filter::hash;

/// The notes of one file.
#[derive(Debug)]
pub(super) struct RowShortcuts {
    /// See [`RowShortcuts::expect`].
    sets: OnceLock<Vec<Set>>,
    bytes: usize,
    /// The highest number of a run that was written.
    newest: AtomicU64,
}

/// One line of the processor's cache, filled from the front.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Set([AtomicU64; WAYS]);

/// `offset | length | the run's last bits | part of the key's hash`, or 0.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowNote(u64);

/// Unit: notes.
const WAYS: usize = 8;
/// Unit: bits.
const TAG_BITS: u32 = 12;
const RUN_BITS: u32 = 10;
const LENGTH_BITS: u32 = 4;
/// Enough for the first 256 GiB of a file.
const OFFSET_BITS: u32 = u64::BITS - LENGTH_BITS - RUN_BITS - TAG_BITS;
/// Lengths are rounded up to this. A row of more than 16 of them is most of its section anyway. Unit: bytes.
const LENGTH_UNIT: usize = 128;

impl RowNote {
    /// `None` where the row is too long, or too far into the file.
    fn new(place: Range<u64>, run: u64, hash: u64) -> Option<Self> {
        let units = (place.end - place.start - 1) / LENGTH_UNIT as u64;
        let fits = units >> LENGTH_BITS == 0 && place.start >> OFFSET_BITS == 0;
        let place = place.start << LENGTH_BITS | units;
        fits.then_some(Self((place << RUN_BITS | last(run, RUN_BITS)) << TAG_BITS | tag(hash)))
    }

    /// Whether it may speak of this run.
    pub(super) fn is_of(self, run: u64) -> bool {
        last(self.0 >> TAG_BITS ^ run, RUN_BITS) == 0
    }

    /// Where the row begins in the file, and at least its length. Unit: bytes.
    pub(super) fn place(self) -> (u64, usize) {
        let place = self.0 >> (RUN_BITS + TAG_BITS);
        (
            place >> LENGTH_BITS,
            (last(place, LENGTH_BITS) as usize + 1) * LENGTH_UNIT,
        )
    }

    /// How many runs were begun after its own, if that was lately. Unit: runs.
    fn age(self, newest: u64) -> u64 {
        last(newest.wrapping_sub(self.0 >> TAG_BITS), RUN_BITS)
    }

    fn has_tag(self, hash: u64) -> bool {
        last(self.0, TAG_BITS) == tag(hash)
    }
}

impl RowShortcuts {
    /// The notes take `bytes` of memory, about 12 for each key that should have one.
    pub(super) fn new(bytes: usize) -> Self {
        Self {
            sets: OnceLock::new(),
            bytes,
            newest: AtomicU64::new(0),
        }
    }

    /// The file holds so many bytes of rows. Notes begin once that is more than they take: the row cache serves a smaller store. Filling their
    /// memory takes long, so this must not be called where readers wait.
    pub(super) fn expect(&self, stored: u64) {
        if stored > self.bytes as u64 {
            let sets = std::iter::repeat_with(Set::default).take(self.bytes.div_ceil(size_of::<Set>()));
            self.sets.get_or_init(|| sets.collect());
        }
    }

    /// Where a key's newest row may lie.
    pub(super) fn find(&self, hash: u64) -> Option<RowNote> {
        self.set(hash)?.notes().find(|note| note.has_tag(hash))
    }

    /// Reads a little of what `find` will read; see [`super::view`].
    pub(super) fn touch(&self, hash: u64) -> u8 {
        self.set(hash).map_or(0, |set| set.0[0].load(Relaxed) as u8)
    }

    /// A block of this run was written at `offset`.
    pub(super) fn written(&self, offset: u64, run: u64, block: &[u8]) {
        if self.sets.get().is_none() {
            return;
        }
        let (all, _) = block::split(block).unwrap_or_default();
        let (mut left, mut rows) = (all, Vec::with_capacity(all.len() / 256));
        let mut start = offset;
        while let Some(row) = Sealed::next(&mut left, run) {
            let (end, hash) = (offset + (all.len() - left.len()) as u64, hash(row.key));
            rows.extend(RowNote::new(start..end, run, hash).map(|note| (hash, note)));
            start = end;
        }
        let newest = self.newest.fetch_max(run, Relaxed).max(run);
        // A merge must not hide what a checkpoint has written while it was under way.
        let is_newer = |old: RowNote| old.age(newest) < newest - run;
        for rows in rows.chunks(TOUCHED_ROWS) {
            std::hint::black_box(rows.iter().fold(0, |all, &(hash, _)| all | self.touch(hash)));
            rows.iter().for_each(|&(hash, note)| self.note(hash, note, is_newer));
        }
    }

    /// Takes the place of the key's last note, or a free one, or any.
    fn note(&self, hash: u64, note: RowNote, is_newer: impl Fn(RowNote) -> bool) {
        let Some(set) = self.set(hash) else { return };
        let own = set.notes().enumerate().find(|(_, old)| old.0 == 0 || old.has_tag(hash));
        let way = match own {
            Some((_, old)) if old.0 != 0 && is_newer(old) => return,
            Some((way, _)) => way,
            None => (note.0 >> TAG_BITS ^ hash) as usize % WAYS,
        };
        set.0[way].store(note.0, Relaxed);
    }

    fn set(&self, hash: u64) -> Option<&Set> {
        let sets = self.sets.get()?;
        sets.get((((hash >> 32) * sets.len() as u64) >> 32) as usize)
    }
}

impl Set {
    fn notes(&self) -> impl Iterator<Item = RowNote> {
        self.0.iter().map(|note| RowNote(note.load(Relaxed)))
    }
}

/// Sets that are fetched at once. Unit: rows.
const TOUCHED_ROWS: usize = 64;

fn tag(hash: u64) -> u64 {
    last(hash, TAG_BITS).max(1)
}

fn last(number: u64, bits: u32) -> u64 {
    number % (1 << bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of runs, each with one block.
    struct Written(RowShortcuts, Vec<u8>);

    impl Written {
        fn add(&mut self, run: u64, keys: Range<usize>) {
            let mut block = Vec::new();
            keys.for_each(|n| block::push_sealed(&mut block, &n.to_be_bytes(), Some(&vec![0; n % 700]), run));
            block::close(&mut block, b"end");
            self.0.expect(u64::MAX);
            self.0.written(self.1.len() as u64, run, &block);
            self.1.extend(block);
        }

        fn found(&self, run: u64, keys: Range<usize>) -> usize {
            let is_found = |key: &[u8]| {
                let (offset, length) = self.0.find(hash(key)).filter(|note| note.is_of(run))?.place();
                let mut rows = &self.1[offset as usize..self.1.len().min(offset as usize + length)];
                Sealed::next(&mut rows, run).filter(|row| row.key == key && row.is_sound())
            };
            keys.filter_map(|n| is_found(&n.to_be_bytes())).count()
        }
    }

    #[test]
    fn notes_lead_to_the_newest_row_of_nearly_every_key() {
        for first in [1, (1 << RUN_BITS) - 2, 1 << 40] {
            let mut file = Written(RowShortcuts::new(14 * 10_000), Vec::new());
            file.add(first, 0..10_000);
            assert!(file.found(first, 0..10_000) > 9_600);
            // A checkpoint overtakes a merge.
            file.add(first + 2, 0..5_000);
            file.add(first + 1, 0..10_000);
            assert!(file.found(first + 2, 0..5_000) > 4_600);
            assert!(file.found(first + 1, 5_000..10_000) > 4_600);
            // The first run after a start.
            file.add(((first >> 32) + 1) << 32, 0..10_000);
            assert!(file.found(((first >> 32) + 1) << 32, 0..10_000) > 9_600);
        }
    }

    #[test]
    fn with_too_many_keys_all_room_is_used() {
        let mut file = Written(RowShortcuts::new(8 * 1_000), Vec::new());
        file.add(1, 0..10_000);
        assert!((950..=1_000).contains(&file.found(1, 0..10_000)));
    }
}
