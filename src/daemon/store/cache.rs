//! Rows of the file that were read or written lately, found by one look instead of one into each run.
//!
//! Rows enter an arena at one end and leave at the other, and an index that may forget says where they are: the circular log of MICA
//! (Lim et al., NSDI 2014). A memtable whose checkpoint has ended becomes a part of it without a copy.
use super::arena::{Arena, CHUNK_BYTES_MAX, Place};
use super::block;
use super::memtable::Memtable;

/// What the file holds under some keys; `None` where it has no row.
pub(super) struct RowCache {
    sets: Vec<Set>,
    arena: Arena,
    /// For the arena. Unit: bytes.
    bytes_max: usize,
    /// What others use of that. Unit: bytes.
    lent: usize,
}

/// One line of the processor's cache. Each note is `chunk | offset | part of the key's hash`, or 0. No two have the same part.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Set([u64; 8]);

/// Unit: bits.
const TAG_BITS: u32 = 16;
const AT_BITS: u32 = CHUNK_BYTES_MAX.ilog2();
/// The cache begins anew here, long before a note has no room for the number. Unit: chunks.
const CHUNKS_MAX: u32 = 1 << (63 - TAG_BITS - AT_BITS);

impl RowCache {
    /// A cache that takes at most so many bytes, its index included.
    pub(super) fn new(bytes: usize) -> Self {
        let sets = vec![Set::default(); (bytes / BYTES_PER_SET).max(1)];
        let bytes_max = bytes.saturating_sub(size_of_val(&sets[..]));
        Self {
            sets,
            arena: Arena::new(bytes_max / CHUNKS_MIN),
            bytes_max,
            lent: 0,
        }
    }

    /// `None` where the key is not cached.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> Option<Option<&[u8]>> {
        let (set, tag) = self.place(hash);
        let note = self.sets[set].0.iter().find(|note| **note as u16 == tag)? >> TAG_BITS;
        let (found, value) = self.arena.row(Place {
            chunk: (note >> AT_BITS) as u32,
            at: (note % (1 << AT_BITS)) as u32,
        })?;
        (found == key).then_some(value)
    }

    /// Keeps what was just read from the file.
    pub(super) fn keep(&mut self, key: &[u8], value: Option<&[u8]>, hash: u64) {
        if block::row_bytes(key, value) <= ROW_BYTES_MAX {
            let place = self.arena.push(key, value);
            self.note(hash, place);
            self.shrink();
        }
    }

    /// The file has got these rows.
    pub(super) fn written(&mut self, rows: &Memtable) {
        let current: usize = rows.slots().map(|slot| slot.bytes as usize).sum();
        // Few keys that are written again and again must not push all other rows out.
        let first = (current * 2 > rows.arena().bytes()).then(|| self.arena.adopt(rows.arena()));
        for slot in rows.slots() {
            let place = match first {
                Some(first) => Place {
                    chunk: first + slot.place.chunk,
                    ..slot.place
                },
                None => {
                    let (key, value) = rows.row(slot);
                    self.arena.push(key, value)
                }
            };
            self.note(slot.hash, place);
        }
        self.shrink();
    }

    /// Others take so many bytes of the cache's memory from now on. A little is always left.
    pub(super) fn lend(&mut self, bytes: usize) {
        self.lent = bytes;
    }

    pub(super) fn clear(&mut self) {
        self.sets.fill(Set::default());
        self.arena = Arena::new(self.bytes_max / CHUNKS_MIN);
    }

    fn shrink(&mut self) {
        self.arena.shrink_to(
            self.bytes_max
                .saturating_sub(self.lent)
                .max(self.bytes_max / CHUNKS_MIN),
        );
        if self.arena.open_chunk() >= CHUNKS_MAX {
            self.clear();
        }
    }

    /// Takes the place of the key's last note, or else of the oldest.
    fn note(&mut self, hash: u64, place: Place) {
        let (set, tag) = self.place(hash);
        let notes = self.sets[set].0.iter_mut();
        let note = notes.min_by_key(|note| if **note as u16 == tag { 0 } else { **note + 1 });
        *note.expect("a set has notes") =
            (u64::from(place.chunk) << AT_BITS | u64::from(place.at)) << TAG_BITS | u64::from(tag);
    }

    /// The set and the tag of a hash.
    fn place(&self, hash: u64) -> (usize, u16) {
        let set = ((hash >> 32) * self.sets.len() as u64) >> 32;
        (set as usize, (hash as u16).max(1))
    }
}

/// Four usual rows, so that few sets are full. Unit: bytes.
const BYTES_PER_SET: usize = 1_536;
/// Unit: chunks.
const CHUNKS_MIN: usize = 8;
/// A longer row would evict many others. Unit: bytes.
const ROW_BYTES_MAX: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::filter::hash;
    use super::*;

    #[test]
    fn what_is_lent_is_not_used() {
        let mut cache = RowCache::new(1 << 20);
        for (lent, held) in [
            (0, 900_000..1 << 20),
            (600_000, 300_000..450_000),
            (9 << 20, 1..260_000),
        ] {
            cache.lend(lent);
            (0..9_000_u64).for_each(|n| cache.keep(&n.to_le_bytes(), Some(&[0; 300]), n));
            assert!(
                (held.start * 9 / 10..held.end).contains(&cache.arena.bytes()),
                "{lent}: {}",
                cache.arena.bytes()
            );
        }
    }

    #[test]
    fn rows_that_fit_stay_however_often_others_are_written() {
        let mut cache = RowCache::new(1 << 20);
        let keys: Vec<Vec<u8>> = (0..1_200).map(|n| format!("key {n}").into()).collect();
        keys.iter().for_each(|key| cache.keep(key, Some(&[0; 300]), hash(key)));
        for _ in 0..100 {
            let mut memtable = Memtable::new(1 << 18);
            (0..800).for_each(|_| _ = memtable.put(b"hot", Some(&[0; 300]), hash(b"hot")));
            cache.written(&memtable.freeze());
        }
        let missed = keys.iter().filter(|key| cache.get(key, hash(key)).is_none()).count();
        assert!(missed < 24, "{missed} of 1,200");
    }

    #[test]
    fn a_cache_says_what_the_file_has_or_nothing_and_stays_small() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut cache, mut file, mut hits) = (RowCache::new(16_000), BTreeMap::new(), 0);
        // Few bits, so that different keys share notes.
        let hash = |key: &[u8]| hash(key) & 0xffff_0000_0000_001f;
        for _ in 0..50_000 {
            let key = format!("key {}", rng.u32(0..200)).into_bytes();
            let stored = file.get(&key).and_then(Option::as_deref);
            match cache.get(&key, hash(&key)) {
                Some(found) => {
                    hits += 1;
                    assert_eq!(found, stored, "{key:?}");
                }
                None => cache.keep(&key, stored, hash(&key)),
            }
            if rng.u32(0..40) == 0 {
                let (mut memtable, keys) = (Memtable::new(8_000), rng.u32(1..200));
                for _ in 0..rng.u32(0..30) {
                    let key = format!("key {}", rng.u32(0..keys)).into_bytes();
                    let value = rng.bool().then(|| vec![rng.u8(..); rng.usize(0..300)]);
                    memtable.put(&key, value.as_deref(), hash(&key));
                    file.insert(key, value);
                }
                cache.written(&memtable.freeze());
            }
            assert!(cache.arena.bytes() <= 16_000, "{}", cache.arena.bytes());
        }
        assert!(hits > 1_000, "{hits}");
        cache.clear();
        assert_eq!(cache.get(b"key 1", hash(b"key 1")), None);
    }
}
