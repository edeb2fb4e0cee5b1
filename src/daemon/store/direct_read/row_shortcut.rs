//! Notes where in the file each key's newest row was written, so that a get can fetch it without searching for its block and its section.
//!
//! A put on a large store reads its entity on every replica, and that read is most of what makes it dearer than on a small one. Nearly all of
//! it is waiting for memory: the search takes five steps, one after the other, and a section is ten rows. A note takes one step.
//!
//! A note is only a hint. The row counts if it has the key and the seal of the run that is asked ([`Sealed`]), and that a key is absent is
//! never concluded from here. So notes may be lost: to a race, or to other keys when there are too many.
//!
//! The table of notes grows with the store. A new table is empty, also after a start, and `refill` reads the file to fill it.
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use crate::runs::block::{self, Sealed};
use crate::runs::filter::hash;

/// The notes of one file.
#[derive(Debug)]
pub(crate) struct RowShortcuts {
    /// See [`RowShortcuts::fit`].
    sets: RwLock<Vec<Set>>,
    bytes_max: usize,
    /// The length of `sets`, without their lock.
    count: AtomicUsize,
    /// Unit: notes.
    used: AtomicUsize,
    /// The highest number of a run that was written.
    newest: AtomicU64,
    /// See [`RowShortcuts::take_asked`]. Unit: gets.
    asked: AtomicUsize,
}

/// One line of the processor's cache, filled from the front.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Set([AtomicU64; WAYS]);

/// `offset | length | the run's last bits | part of the key's hash`, or 0.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowNote(u64);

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
    pub(crate) fn is_of(self, run: u64) -> bool {
        last(self.0 >> TAG_BITS ^ run, RUN_BITS) == 0
    }

    /// Where the row begins in the file, and at least its length. Unit: bytes.
    pub(crate) fn place(self) -> (u64, usize) {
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
    /// The notes take at most `bytes_max` of memory: at first 3 % of the store's size, and 12 to 18 bytes for each key where that is more.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            sets: RwLock::default(),
            bytes_max,
            count: AtomicUsize::new(0),
            used: AtomicUsize::new(0),
            newest: AtomicU64::new(0),
            asked: AtomicUsize::new(0),
        }
    }

    /// Begins a larger, empty table where one is due, and returns its size in bytes. The file holds `stored` bytes of rows. Only the writer may
    /// call it.
    pub(crate) fn fit(&self, stored: u64) -> Option<usize> {
        let count = self.count.load(Relaxed);
        let wanted = match count {
            0 if stored > STORED_BYTES_MIN.min(self.bytes_max) as u64 => stored as usize / STORED_PER_SET + 1,
            // Notes of keys that are gone stay, and must not make it grow for ever.
            _ if stored / STORED_PER_SET_MIN < count as u64 => return None,
            _ if 3 * self.used.load(Relaxed) > 2 * count * WAYS => grown(count),
            _ => return None,
        };
        let wanted = self.bounded(wanted);
        if wanted == count {
            return None;
        }
        // The two tables are never there together, and readers wait neither for freeing nor for zeroing.
        let replace = |sets| std::mem::replace(&mut *self.sets.write().unwrap_or_else(PoisonError::into_inner), sets);
        drop(replace(Vec::new()));
        replace(std::iter::repeat_with(Set::default).take(wanted).collect());
        self.used.store(0, Relaxed);
        self.count.store(wanted, Relaxed);
        Some(wanted * size_of::<Set>())
    }

    /// The size of the next table. Unit: bytes.
    pub(crate) fn next_bytes(&self) -> usize {
        self.bounded(grown(self.count.load(Relaxed))) * size_of::<Set>()
    }

    /// Unit: sets.
    fn bounded(&self, wanted: usize) -> usize {
        // A last step of a few per cent would not be worth reading the file again.
        let most = self.bytes_max.div_ceil(size_of::<Set>());
        if wanted + wanted / 4 > most { most } else { wanted }
    }

    /// Where a key's newest row may lie. `meanwhile` runs while the note is fetched; see [`crate::runs::view`]. Taking and leaving the lock would
    /// each wait for all that is being fetched.
    pub(crate) fn find(&self, hash: u64, meanwhile: impl FnOnce() -> u8) -> Option<RowNote> {
        self.asked.fetch_add(1, Relaxed);
        let sets = self.sets();
        std::hint::black_box(touch(&sets, hash) | meanwhile());
        set_of(&sets, hash)?.notes().find(|note| note.has_tag(hash))
    }

    /// Whether at least so many gets have asked for a note since this last returned true.
    pub(crate) fn take_asked(&self, gets: usize) -> bool {
        self.asked.load(Relaxed) >= gets && self.asked.swap(0, Relaxed) >= gets
    }

    /// A block of this run was written at `offset`. A row takes the place of its key's last note, or a free one, or any.
    pub(crate) fn written(&self, offset: u64, run: u64, block: &[u8]) {
        let newest = self.newest.fetch_max(run, Relaxed).max(run);
        self.note(offset, run, block, |hash, note, own| match own {
            // A merge must not hide what a checkpoint has written while it was under way.
            Some((_, old)) if old.0 != 0 && old.age(newest) < last(newest - run, RUN_BITS) => None,
            Some((way, _)) => Some(way),
            None => Some((note.0 >> TAG_BITS ^ hash) as usize % WAYS),
        });
    }

    /// A block of this run was found at `offset`, after those of all newer runs. Its rows take only free places.
    pub(crate) fn found(&self, offset: u64, run: u64, block: &[u8]) {
        self.newest.fetch_max(run, Relaxed);
        self.note(offset, run, block, |_, _, own| {
            own.filter(|(_, old)| old.0 == 0).map(|(way, _)| way)
        });
    }

    /// `choose` gets a row's hash, its note, and the place of its key's last note or else a free one. It returns where the note goes.
    fn note(
        &self,
        offset: u64,
        run: u64,
        block: &[u8],
        choose: impl Fn(u64, RowNote, Option<(usize, RowNote)>) -> Option<usize>,
    ) {
        let sets = self.sets();
        if sets.is_empty() {
            return;
        }
        let (all, _) = block::split(block).unwrap_or_default();
        let (mut left, mut rows) = (all, Vec::with_capacity(all.len() / 256));
        let (mut start, mut added) = (offset, 0);
        while let Some(row) = Sealed::next(&mut left, run) {
            let end = offset + (all.len() - left.len()) as u64;
            // Rows of journals and history would displace the notes of entities.
            if !isx_protocol::extension::is_side_row(row.key) {
                let hash = hash(row.key);
                rows.extend(RowNote::new(start..end, run, hash).map(|note| (hash, note)));
            }
            start = end;
        }
        for rows in rows.chunks(TOUCHED_ROWS) {
            std::hint::black_box(rows.iter().fold(0, |all, &(hash, _)| all | touch(&sets, hash)));
            for &(hash, note) in rows {
                let set = set_of(&sets, hash).expect("there are sets");
                let own = set.notes().enumerate().find(|(_, old)| old.0 == 0 || old.has_tag(hash));
                if let Some(way) = choose(hash, note, own) {
                    added += usize::from(set.0[way].load(Relaxed) == 0);
                    set.0[way].store(note.0, Relaxed);
                }
            }
        }
        self.used.fetch_add(added, Relaxed);
    }

    fn sets(&self) -> RwLockReadGuard<'_, Vec<Set>> {
        self.sets.read().unwrap_or_else(PoisonError::into_inner)
    }
}

fn grown(sets: usize) -> usize {
    sets + sets.div_ceil(2)
}

fn set_of(sets: &[Set], hash: u64) -> Option<&Set> {
    sets.get((((hash >> 32) * sets.len() as u64) >> 32) as usize)
}

fn touch(sets: &[Set], hash: u64) -> u8 {
    set_of(sets, hash).map_or(0, |set| set.0[0].load(Relaxed) as u8)
}

impl Set {
    fn notes(&self) -> impl Iterator<Item = RowNote> {
        self.0.iter().map(|note| RowNote(note.load(Relaxed)))
    }
}

/// Sets that are fetched at once. Unit: rows.
const TOUCHED_ROWS: usize = 64;
/// The row cache serves a smaller store. Unit: bytes.
const STORED_BYTES_MIN: usize = 32 << 20;
/// The first table is made for four rows of a usual length in each set. Unit: bytes.
const STORED_PER_SET: usize = 2_000;
/// What a set's rows take where they are very short. Unit: bytes.
const STORED_PER_SET_MIN: u64 = 400;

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
            self.0.fit(1 << 40);
            self.0.written(self.1.len() as u64, run, &block);
            self.1.extend(block);
        }

        fn found(&self, run: u64, keys: Range<usize>) -> usize {
            let is_found = |key: &[u8]| {
                let (offset, length) = self.0.find(hash(key), || 0).filter(|note| note.is_of(run))?.place();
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
    #[ignore = "slow"]
    fn the_table_grows_with_the_keys_up_to_its_bound() {
        let (notes, mut block, mut sizes) = (RowShortcuts::new(4 << 20), Vec::new(), Vec::new());
        assert_eq!(notes.fit(1 << 20), None, "the row cache serves it");
        for keys in (10_000..=500_000_usize).step_by(10_000) {
            (keys - 10_000..keys).for_each(|n| block::push_sealed(&mut block, &n.to_be_bytes(), None, 1));
            let whole = [&block[..], &[0; block::END_BYTES]].concat();
            notes.found(1, 1, &whole);
            assert_eq!(notes.fit(5 * keys as u64), None, "most of its keys are gone");
            while let Some(bytes) = notes.fit(450 * keys as u64) {
                sizes.push(bytes);
                notes.found(1, 1, &whole);
            }
            let bytes = sizes[sizes.len() - 1];
            assert!(
                bytes == 4 << 20 || (11..20).contains(&(bytes / keys)),
                "{bytes} for {keys}"
            );
        }
        assert!(
            sizes.is_sorted() && sizes.len() < 10 && sizes.ends_with(&[4 << 20]),
            "{sizes:?}"
        );
    }

    #[test]
    fn with_too_many_keys_all_room_is_used() {
        let mut file = Written(RowShortcuts::new(8 * 1_000), Vec::new());
        file.add(1, 0..10_000);
        assert!((950..=1_000).contains(&file.found(1, 0..10_000)));
    }
}
