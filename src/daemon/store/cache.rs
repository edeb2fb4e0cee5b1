//! Rows that were read or written lately, found by one look instead of one into each memtable and run.
use bytes::Bytes;

/// The current value of some keys; `None` where there is no row. A key can be in any of the [`WAYS`] slots of one set.
pub(super) struct RowCache {
    sets: Vec<Set>,
    /// [`WAYS`] slots for each set.
    slots: Vec<Option<Cached>>,
    /// Keys and values, with what the allocator adds. Unit: bytes.
    bytes: usize,
    bytes_max: usize,
    /// The slot that is emptied next when the cache is over its size.
    hand: usize,
}

/// Kept apart from the rows, so that a miss reads one line of the processor's cache.
#[derive(Clone, Copy, Default)]
struct Set {
    /// A part of each key's hash; 0 for an empty slot.
    tags: [u8; WAYS],
    /// One bit per slot: the row was read since it was last considered for eviction.
    read: u8,
    /// The slot that is considered for eviction next.
    hand: u8,
}

struct Cached {
    key: Bytes,
    value: Option<Bytes>,
}

impl Cached {
    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD_BYTES
    }
}

impl Set {
    /// An empty slot, or else one whose row was not read lately (the CLOCK algorithm).
    fn vacancy(&mut self) -> usize {
        if let Some(empty) = self.tags.iter().position(|&tag| tag == 0) {
            return empty;
        }
        loop {
            self.hand = (self.hand + 1) % WAYS as u8;
            if !self.was_read(self.hand.into()) {
                return self.hand.into();
            }
        }
    }

    /// Returns a slot's mark and clears it.
    fn was_read(&mut self, way: usize) -> bool {
        let was = self.read & 1 << way != 0;
        self.read &= !(1 << way);
        was
    }
}

impl RowCache {
    /// A cache that takes at most so many bytes, its slots included.
    pub(super) fn new(bytes_max: usize) -> Self {
        let sets = (bytes_max / (BYTES_PER_SLOT * WAYS)).max(1);
        Self {
            sets: vec![Set::default(); sets],
            slots: std::iter::repeat_with(|| None).take(sets * WAYS).collect(),
            bytes: 0,
            bytes_max: bytes_max.saturating_sub(sets * WAYS * size_of::<Option<Cached>>()),
            hand: 0,
        }
    }

    /// `None` where the key is not cached.
    pub(super) fn get(&mut self, key: &[u8], hash: u64) -> Option<Option<Bytes>> {
        let slot = self.find(key, hash)?;
        self.sets[slot / WAYS].read |= 1 << (slot % WAYS);
        self.slots[slot].as_ref().map(|row| row.value.clone())
    }

    /// Sets the key's value.
    pub(super) fn put(&mut self, key: Bytes, value: Option<Bytes>, hash: u64) {
        let row = Cached { key, value };
        if row.bytes() > ROW_BYTES_MAX {
            return self.remove(&row.key, hash);
        }
        let (set, tag) = self.place(hash);
        let slot = self.find(&row.key, hash);
        let slot = slot.unwrap_or_else(|| set * WAYS + self.sets[set].vacancy());
        self.evict(slot);
        self.bytes += row.bytes();
        self.slots[slot] = Some(row);
        self.sets[set].tags[slot % WAYS] = tag;
        while self.bytes > self.bytes_max {
            self.hand = (self.hand + 1) % self.slots.len();
            if !self.sets[self.hand / WAYS].was_read(self.hand % WAYS) {
                self.evict(self.hand);
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8], hash: u64) {
        if let Some(slot) = self.find(key, hash) {
            self.evict(slot);
        }
    }

    pub(super) fn clear(&mut self) {
        (0..self.slots.len()).for_each(|slot| self.evict(slot));
    }

    fn evict(&mut self, slot: usize) {
        if std::mem::take(&mut self.sets[slot / WAYS].tags[slot % WAYS]) != 0 {
            self.bytes -= self.slots[slot].take().map_or(0, |row| row.bytes());
        }
    }

    fn find(&self, key: &[u8], hash: u64) -> Option<usize> {
        let (set, tag) = self.place(hash);
        let ways = (0..WAYS).filter(|&way| self.sets[set].tags[way] == tag);
        ways.map(|way| set * WAYS + way)
            .find(|&slot| matches!(&self.slots[slot], Some(row) if row.key == key))
    }

    /// The set and the tag of a hash.
    fn place(&self, hash: u64) -> (usize, u8) {
        let set = ((hash >> 32) * self.sets.len() as u64) >> 32;
        (set as usize, (hash as u8).max(1))
    }
}

/// Unit: slots.
const WAYS: usize = 8;
/// A little less than a usual row takes, so that few sets are full. Unit: bytes.
const BYTES_PER_SLOT: usize = 384;
/// Two reference counts, and the allocator's rounding. Unit: bytes.
const ROW_OVERHEAD_BYTES: usize = 96;
/// A longer row would evict many others. Unit: bytes.
const ROW_BYTES_MAX: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::filter::hash;
    use super::*;

    #[test]
    fn rows_that_fit_stay_however_often_they_are_written() {
        let mut cache = RowCache::new(1 << 20);
        let keys: Vec<Bytes> = (0..1_200).map(|n| format!("key {n}").into()).collect();
        for key in keys.iter().chain(&keys).flat_map(|key| [key, key]) {
            cache.put(key.clone(), Some(vec![0; 300].into()), hash(key));
        }
        let missed = keys.iter().filter(|key| cache.get(key, hash(key)).is_none()).count();
        assert!(missed < 24, "{missed} of 1,200");
    }

    #[test]
    fn a_cache_says_what_was_put_last_or_nothing_and_stays_small() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut cache, mut rows, mut hits) = (RowCache::new(8_000), BTreeMap::new(), 0);
        for _ in 0..50_000 {
            let key = Bytes::from(format!("key {}", rng.u32(0..200)));
            let hashed = hash(&key);
            match rng.u32(0..10) {
                0 => {
                    cache.remove(&key, hashed);
                    rows.remove(&key);
                }
                1..4 => {
                    let value = rng.bool().then(|| Bytes::from("x".repeat(rng.usize(0..300))));
                    cache.put(key.clone(), value.clone(), hashed);
                    rows.insert(key, value);
                }
                _ => {
                    let found = cache.get(&key, hashed);
                    hits += usize::from(found.is_some());
                    assert!(found.is_none() || found.as_ref() == rows.get(&key), "{key:?}");
                }
            }
            let held = cache.slots.iter().flatten().map(Cached::bytes).sum::<usize>();
            assert!(held == cache.bytes && held <= 8_000, "{held} of {}", cache.bytes);
        }
        assert!(hits > 1_000, "{hits}");
        cache.clear();
        assert_eq!(cache.get(b"key 1", hash(b"key 1")), None);
    }
}
