//! Rows that are not in the file yet.
//!
//! Puts and gets need no order, and keeping it in a tree was most of a put's cost here. So keys are only listed until a reader first asks
//! for their order, which is usually the checkpoint, on its own thread. Later keys go into a tree.
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use smallvec::SmallVec;

use super::arena::{Arena, Place};
use crate::runs::block::{self, Entry};

/// Short keys lie in the tree's own nodes: a search then follows no pointer for each comparison.
type Key = SmallVec<[u8; 40]>;

/// A row of a memtable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot {
    /// Of its key.
    pub(crate) hash: u64,
    pub(crate) place: Place,
    /// What it takes of the arena. Unit: bytes.
    pub(crate) bytes: u32,
}

/// Rows in key order. A value of `None` removes the row from the file.
#[derive(Debug)]
pub(crate) struct Memtable {
    /// One for each key that was ever put.
    slots: Vec<Slot>,
    /// Numbers of slots, in the order of their first puts. Each of them is in `sets`.
    listed: Vec<u32>,
    /// The same in the order of their keys. Once it is made, no key is listed any more.
    sorted: OnceLock<Vec<u32>>,
    /// The numbers of all other slots.
    ordered: BTreeMap<Key, u32>,
    /// All slots by hash, except that a key whose set is full is only in the tree.
    sets: Vec<Set>,
    /// Holds overwritten rows too.
    arena: Arena,
}

/// One line of the processor's cache, filled from the front. Each note is `part of the key's hash | number of its slot`, or 0.
#[derive(Debug, Clone, Copy, Default)]
#[repr(align(64))]
struct Set([u64; 8]);

impl Slot {
    /// Whether the row was taken back or forgotten.
    fn is_void(&self) -> bool {
        self.bytes == 0
    }
}

impl Memtable {
    /// For about so many bytes of rows; it takes any amount.
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            slots: Vec::new(),
            listed: Vec::new(),
            sorted: OnceLock::new(),
            ordered: BTreeMap::new(),
            sets: vec![Set::default()],
            arena: Arena::new(bytes / CHUNKS),
        }
    }

    /// `None` where it says nothing of the row.
    pub(crate) fn get(&self, key: &[u8], hash: u64) -> Option<Option<&[u8]>> {
        let slot = &self.slots[self.find(key, hash)?];
        (!slot.is_void()).then(|| self.row(slot).1)
    }

    /// Returns what [`Memtable::restore`] needs to take it back.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>, hash: u64) -> Option<Slot> {
        let (place, bytes) = (self.arena.push(key, value), block::row_bytes(key, value) as u32);
        let slot = Slot { hash, place, bytes };
        if let Some(number) = self.find(key, hash) {
            return Some(std::mem::replace(&mut self.slots[number], slot));
        }
        let number = self.slots.len();
        self.slots.push(slot);
        if self.slots.len() > self.sets.len() * SLOTS_PER_SET {
            // Each set is split in two, so a key that had room still has it.
            self.sets = vec![Set::default(); 2 * self.sets.len()];
            (0..number).for_each(|number| _ = self.note(number));
        }
        if self.note(number) && self.sorted.get().is_none() && self.listed.len() < LISTED_MAX {
            self.listed.push(number as u32);
        } else {
            self.ordered.insert(Key::from_slice(key), number as u32);
        }
        None
    }

    /// Takes back the last put of a key.
    ///
    /// # Panics
    /// If there was none.
    pub(crate) fn restore(&mut self, key: &[u8], hash: u64, before: Option<Slot>) {
        let number = self.find(key, hash).expect("the key was put");
        let slot = &mut self.slots[number];
        *slot = before.unwrap_or(Slot { bytes: 0, ..*slot });
    }

    /// Forgets the rows with `start <= key < end`.
    pub(crate) fn forget(&mut self, start: &[u8], end: &[u8]) {
        let numbers: Vec<u32> = self.numbers(Bound::Included(start), Bound::Excluded(end)).collect();
        for number in numbers {
            self.slots[number as usize].bytes = 0;
        }
    }

    /// Ends the puts.
    pub(crate) fn freeze(mut self) -> Arc<Self> {
        self.arena.close();
        Arc::new(self)
    }

    /// All rows, in order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let slots = self.within(Bound::Unbounded, Bound::Unbounded);
        slots.map(|slot| self.row(slot))
    }

    /// Copies of the rows with `start <= key < end`, in order.
    pub(crate) fn copied(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = Entry> {
        let copy = |(key, value): (_, Option<_>)| (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
        let slots = self.within(Bound::Included(start), Bound::Excluded(end));
        slots.map(move |slot| copy(self.row(slot)))
    }

    /// The same without copying, for readers that don't keep the rows: see [`Arena::share`].
    pub(crate) fn shared(&self, start: Bound<&[u8]>, end: &[u8]) -> impl Iterator<Item = Entry> {
        self.within(start, Bound::Excluded(end)).map(|slot| {
            let ((key, value), share) = (self.row(slot), |part| self.arena.share(slot.place, part));
            (share(key), value.map(share))
        })
    }

    /// A key with at most twice `BACK_ROWS` rows between it and `end`. There is none if fewer rows precede `end`.
    pub(crate) fn key_shortly_before(&self, end: &[u8]) -> Option<&[u8]> {
        let sorted = self.sorted();
        let listed = sorted
            .partition_point(|&number| self.key(number) < end)
            .checked_sub(BACK_ROWS);
        let mut others = self.ordered.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(end)));
        let other = others.nth_back(BACK_ROWS - 1).map(|(key, _)| &key[..]);
        listed.map(|at| self.key(sorted[at])).max(other)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| !slot.is_void())
    }

    pub(crate) fn row(&self, slot: &Slot) -> (&[u8], Option<&[u8]>) {
        self.arena.row(slot.place)
    }

    fn within<'m>(&'m self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> impl Iterator<Item = &'m Slot> + use<'m> {
        let slots = self.numbers(start, end).map(|number| &self.slots[number as usize]);
        slots.filter(|slot| !slot.is_void())
    }

    /// Of the slots whose keys are within the bounds, in the order of the keys.
    fn numbers<'m>(&'m self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> impl Iterator<Item = u32> + use<'m> {
        let sorted = self.sorted();
        let is_before = |bounds: (_, _), number: &u32| !RangeBounds::<[u8]>::contains(&bounds, self.key(*number));
        let from = sorted.partition_point(|number| is_before((start, Bound::Unbounded), number));
        let count = sorted[from..].partition_point(|number| !is_before((Bound::Unbounded, end), number));
        let mut listed = sorted[from..from + count].iter().copied().peekable();
        let mut others = self.ordered.range::<[u8], _>((start, end)).peekable();
        std::iter::from_fn(move || {
            let is_next = |&number: &u32| others.peek().is_none_or(|(other, _)| self.key(number) < &other[..]);
            listed.next_if(is_next).or_else(|| Some(*others.next()?.1))
        })
    }

    fn sorted(&self) -> &[u32] {
        // Rather twice than that the core waits for the checkpoint's thread, which has a low priority.
        let made = self.sorted.get().is_none().then(|| self.sort());
        self.sorted.get_or_init(|| made.unwrap_or_default())
    }

    fn sort(&self) -> Vec<u32> {
        let mut keys: Vec<_> = self.listed.iter().map(|&number| (self.key(number), number)).collect();
        keys.sort_unstable();
        keys.iter().map(|&(_, number)| number).collect()
    }

    fn key(&self, number: u32) -> &[u8] {
        self.row(&self.slots[number as usize]).0
    }

    /// The number of a key's slot.
    fn find(&self, key: &[u8], hash: u64) -> Option<usize> {
        let (set, tag) = self.place(hash);
        for &note in &self.sets[set].0 {
            let number = note as u32 as usize;
            if note == 0 {
                return None;
            }
            if note >> 32 == tag && self.key(note as u32) == key {
                return Some(number);
            }
        }
        self.ordered.get(key).map(|&number| number as usize)
    }

    /// Returns whether the set had room.
    fn note(&mut self, number: usize) -> bool {
        let (set, tag) = self.place(self.slots[number].hash);
        let free = self.sets[set].0.iter_mut().find(|note| **note == 0);
        free.map(|note| *note = tag << 32 | number as u64).is_some()
    }

    /// The set and the tag of a hash.
    fn place(&self, hash: u64) -> (usize, u64) {
        let set = ((hash >> 32) * self.sets.len() as u64) >> 32;
        (set as usize, (hash as u32).max(1).into())
    }
}

/// A range of a frozen memtable, for another thread.
pub(crate) struct FrozenRows {
    memtable: Arc<Memtable>,
    start: Bound<Bytes>,
    end: Bytes,
    /// Read ahead, last first: finding one's place again for each row would cost more than the row.
    ahead: Vec<Entry>,
}

impl FrozenRows {
    pub(crate) fn new(memtable: Arc<Memtable>, start: Bytes, end: Bytes) -> Self {
        Self {
            memtable,
            start: Bound::Included(start),
            end,
            ahead: Vec::new(),
        }
    }
}

impl Iterator for FrozenRows {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        if self.ahead.is_empty() {
            let rows = self.memtable.shared(self.start.as_ref().map(|key| &key[..]), &self.end);
            self.ahead.extend(rows.take(AHEAD_ROWS));
            self.start = Bound::Excluded(self.ahead.last()?.0.clone());
            self.ahead.reverse();
        }
        self.ahead.pop()
    }
}

/// Of a memtable of the usual size. Unit: chunks.
const CHUNKS: usize = 16;
/// On average, at most. One set in twenty is full then. Unit: slots.
const SLOTS_PER_SET: usize = 4;
/// The core may have to sort them for a scan, which takes about 10 ms. Unit: keys.
const LISTED_MAX: usize = if cfg!(test) { 300 } else { 50_000 };
/// Unit: rows.
const AHEAD_ROWS: usize = 128;
/// One step of a backward scan. Unit: rows.
const BACK_ROWS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runs::filter::hash;

    #[test]
    fn a_memtable_is_an_ordered_map() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut memtable, mut map) = (Memtable::new(rng.usize(0..40_000)), BTreeMap::new());
            // With few bits, sets are full and keys share tags.
            let hash = |key: &[u8]| hash(key) & [u64::MAX, 0xc000_0000_0000_0003][seed as usize % 2];
            let key = |n: usize| Bytes::from(format!("{n:03}{}", "k".repeat(n % 60)));
            for _ in 0..2_000 {
                let (one, other) = (key(rng.usize(..400)), key(rng.usize(..400)));
                let value = rng.bool().then(|| Bytes::from(vec![rng.u8(..); rng.usize(..700)]));
                let before = memtable.put(&one, value.as_deref(), hash(&one));
                match rng.u32(..500) {
                    0..50 => memtable.restore(&one, hash(&one), before),
                    50 if one <= other => {
                        memtable.restore(&one, hash(&one), before);
                        memtable.forget(&one, &other);
                        map.retain(|key, _| !(&one..&other).contains(&key));
                    }
                    _ => drop(map.insert(one, value)),
                }
                assert_eq!(
                    memtable.get(&other, hash(&other)),
                    map.get(&other).map(Option::as_deref)
                );
            }
            let (start, end) = (key(rng.usize(..50)), key(rng.usize(50..500)));
            let wanted = map.range(start.clone()..end.clone());
            let wanted: Vec<Entry> = wanted.map(|(key, value)| (key.clone(), value.clone())).collect();
            assert!(memtable.copied(&start, &end).eq(wanted.clone()), "seed {seed}");
            assert!(FrozenRows::new(memtable.freeze(), start, end).eq(wanted), "seed {seed}");
        }
    }
}
