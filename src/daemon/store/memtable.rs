//! Rows that are not in the file yet.
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::arena::{Arena, Place};
use super::block::{self, Entry};

/// Short keys lie in the tree's own nodes: a search then follows no pointer for each comparison.
type Key = SmallVec<[u8; 40]>;

/// A row of a memtable.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    /// Of its key.
    pub(super) hash: u64,
    pub(super) place: Place,
    /// What it takes of the arena. Unit: bytes.
    pub(super) bytes: u32,
}

/// Rows in key order. A value of `None` removes the row from the file.
#[derive(Debug)]
pub(super) struct Memtable {
    slots: BTreeMap<Key, Slot>,
    /// Holds overwritten rows too.
    arena: Arena,
    /// A bit for the hash of each key that was ever put, so that most searches in vain are not made.
    seen: Vec<u64>,
}

impl Memtable {
    /// For about so many bytes of rows; it takes any amount.
    pub(super) fn new(bytes: usize) -> Self {
        Self {
            slots: BTreeMap::new(),
            arena: Arena::new(bytes / CHUNKS),
            seen: vec![0; (bytes / BYTES_PER_WORD).clamp(1, WORDS_MAX)],
        }
    }

    /// `None` where it says nothing of the row.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> Option<Option<&[u8]>> {
        let (word, bits) = self.bits(hash);
        if self.seen[word] & bits != bits {
            return None;
        }
        Some(self.row(self.slots.get(key)?).1)
    }

    /// Returns what [`Memtable::restore`] needs to take it back.
    pub(super) fn put(&mut self, key: &[u8], value: Option<&[u8]>, hash: u64) -> Option<Slot> {
        let (word, bits) = self.bits(hash);
        self.seen[word] |= bits;
        let (place, bytes) = (self.arena.push(key, value), block::row_bytes(key, value) as u32);
        self.slots.insert(Key::from_slice(key), Slot { hash, place, bytes })
    }

    pub(super) fn restore(&mut self, key: &[u8], before: Option<Slot>) {
        match before {
            Some(slot) => self.slots.insert(Key::from_slice(key), slot),
            None => self.slots.remove(key),
        };
    }

    /// Forgets the rows with `start <= key < end`.
    pub(super) fn forget(&mut self, start: &[u8], end: &[u8]) {
        // Two cuts and a join instead of a removal per row.
        let mut behind = self.slots.split_off(start).split_off(end);
        self.slots.append(&mut behind);
    }

    /// Ends the puts.
    pub(super) fn freeze(mut self) -> Arc<Self> {
        self.arena.close();
        Arc::new(self)
    }

    /// All rows, in order.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.slots.iter().map(|(key, slot)| (&key[..], self.row(slot).1))
    }

    /// Copies of the rows with `start <= key < end`, in order.
    pub(super) fn copied(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = Entry> {
        let copy = |(key, value): (_, Option<_>)| (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
        let slots = self.within(Bound::Included(start), end);
        slots.map(move |slot| copy(self.row(slot)))
    }

    /// The same without copying, for readers that don't keep the rows: see [`Arena::share`].
    pub(super) fn shared(&self, start: Bound<&[u8]>, end: &[u8]) -> impl Iterator<Item = Entry> {
        self.within(start, end).map(|slot| {
            let ((key, value), share) = (self.row(slot), |part| self.arena.share(slot.place, part));
            (share(key), value.map(share))
        })
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.values()
    }

    pub(super) fn arena(&self) -> &Arena {
        &self.arena
    }

    pub(super) fn row(&self, slot: &Slot) -> (&[u8], Option<&[u8]>) {
        self.arena.row(slot.place).expect("a memtable drops no chunk")
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    fn within<'m>(&'m self, start: Bound<&[u8]>, end: &[u8]) -> impl Iterator<Item = &'m Slot> + use<'m> {
        let slots = self.slots.range::<[u8], _>((start, Bound::Excluded(end)));
        slots.map(|(_, slot)| slot)
    }

    /// Two bits of one word.
    fn bits(&self, hash: u64) -> (usize, u64) {
        let word = ((hash >> 32) * self.seen.len() as u64) >> 32;
        (word as usize, 1 << (hash % 64) | 1 << (hash >> 6 & 63))
    }
}

/// A range of a frozen memtable, for another thread.
pub(super) struct FrozenRows {
    memtable: Arc<Memtable>,
    start: Bound<Bytes>,
    end: Bytes,
    /// Read ahead, last first: finding one's place again for each row would cost more than the row.
    ahead: Vec<Entry>,
}

impl FrozenRows {
    pub(super) fn new(memtable: Arc<Memtable>, start: Bytes, end: Bytes) -> Self {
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
/// Three usual rows share a word of `seen`. Unit: bytes.
const BYTES_PER_WORD: usize = 2_048;
/// Unit: words.
const WORDS_MAX: usize = 1 << 16;
/// Unit: rows.
const AHEAD_ROWS: usize = 128;

#[cfg(test)]
mod tests {
    use super::super::filter::hash;
    use super::*;

    #[test]
    fn a_memtable_is_an_ordered_map() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut memtable, mut map) = (Memtable::new(rng.usize(0..40_000)), BTreeMap::new());
            let key = |n: usize| Bytes::from(format!("{n:03}{}", "k".repeat(n % 60)));
            for _ in 0..2_000 {
                let (one, other) = (key(rng.usize(..400)), key(rng.usize(..400)));
                let value = rng.bool().then(|| Bytes::from(vec![rng.u8(..); rng.usize(..700)]));
                let before = memtable.put(&one, value.as_deref(), hash(&one));
                match rng.u32(..500) {
                    0..50 => memtable.restore(&one, before),
                    50 if one <= other => {
                        memtable.restore(&one, before);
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
