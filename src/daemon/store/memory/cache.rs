//! The current values of rows that were read or written lately, found by one look instead of one into each run.
//!
//! A put changes its row here in place, so each key takes memory once, however often it is written. With enough memory the cache holds the
//! whole store, except rows of over 16 KiB. Listings don't use it. A cache from a crate would allocate each row; `slab` says why not.
//!
//! ```text
//! slot    fingerprint and epoch: u64 | the row, as in `block`
//! ```
use bytes::Bytes;

use super::arena::CHUNK_BYTES_MAX;
use super::cache_index::{CacheIndex, FINGERPRINT_BITS, Fingerprint};
use super::slab::{SLOT_BYTES_MAX, Slabs, Spot, class_of, slot_bytes};
use crate::runs::block;

/// The values of some keys; `None` where there is no row.
pub(crate) struct RowCache {
    index: CacheIndex,
    slabs: Slabs,
    /// Unit: bytes.
    allowed: usize,
    /// Counts the ranges that were forgotten.
    epoch: u64,
    /// The last of them, oldest first.
    forgotten: Vec<(Bytes, Bytes)>,
    /// Counts the puts of other keys while it is full.
    offers: usize,
    absent_offers: usize,
    seed: u64,
}

/// Unit: bytes.
const HEADER_BYTES: usize = 8;
const EPOCH_BITS: u32 = u64::BITS - FINGERPRINT_BITS;
/// A row that was not used while more ranges were forgotten does not count any more. Unit: ranges.
const FORGOTTEN_MAX: usize = 256;
/// Unit: bytes.
const SHRINK_BYTES: usize = 512 << 10;
/// A full cache takes one of so many other keys that are put. Most are not needed again, and a key that is put often soon gets in.
const OFFERS_PER_ROW: usize = 8;
/// Entries look for absent rows of each new or deleted key, and seldom twice. A prime, so that each row of a hot key gets its turn.
const OFFERS_PER_ABSENT_ROW: usize = 31;

impl RowCache {
    /// A cache that will never be allowed more than `bytes_max`. Callers who don't know `seed` can't crowd one table of the index.
    pub(crate) fn new(bytes_max: usize, seed: u64) -> Self {
        Self {
            index: CacheIndex::new(bytes_max),
            slabs: Slabs::new((bytes_max / 512).min(CHUNK_BYTES_MAX)),
            allowed: bytes_max,
            epoch: 0,
            forgotten: Vec::new(),
            offers: 0,
            absent_offers: 0,
            seed,
        }
    }

    /// Sets its bound. A cache that is too large shrinks by a little with each row that it takes. Unit: bytes.
    pub(crate) fn allow(&mut self, bytes: usize) {
        self.allowed = bytes;
    }

    /// Comes nearer to its bound, also where no rows come: by [`SHRINK_BYTES`] at most, which are up to 16,384 rows.
    pub(crate) fn shrink(&mut self) {
        self.evict(self.bytes().saturating_sub(SHRINK_BYTES).max(self.allowed));
    }

    /// Memory that it takes. Unit: bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.slabs.bytes() + self.index.bytes()
    }

    /// `None` where the key is not cached.
    pub(crate) fn get(&mut self, key: &[u8], hash: u64) -> Option<Option<&[u8]>> {
        let print = self.fingerprint(hash);
        let spot = self.find(key, print)?;
        let missed = (self.epoch - header(self.slabs.get(spot)).1) as usize;
        if missed > 0 {
            let is_outside = |(start, end): &(Bytes, Bytes)| key < &start[..] || &end[..] <= key;
            if missed > self.forgotten.len() || !self.forgotten.iter().rev().take(missed).all(is_outside) {
                self.free(spot);
                return None;
            }
            self.stamp(spot, print);
        }
        Some(row(self.slabs.get(spot)).1)
    }

    /// Sometimes keeps that an entry has found no row.
    pub(crate) fn offer_absent(&mut self, key: &[u8], hash: u64) {
        self.absent_offers += 1;
        if self.absent_offers.is_multiple_of(OFFERS_PER_ABSENT_ROW) {
            self.keep(key, None, hash);
        }
    }

    /// Keeps what was read from the file after [`Self::get`] has missed.
    pub(crate) fn keep(&mut self, key: &[u8], value: Option<&[u8]>, hash: u64) {
        if let Some(class) = class_for(key, value) {
            self.add(key, value, self.fingerprint(hash), class);
        }
    }

    /// Must follow each change of a row. `None` stands for a removal, or for a value that the caller does not have.
    pub(crate) fn changed(&mut self, key: &[u8], value: Option<&[u8]>, hash: u64) {
        let print = self.fingerprint(hash);
        // Rows of messages come and go by the million. They must not leave anything behind.
        let class = value.and(class_for(key, value));
        match (self.find(key, print), class) {
            (Some(spot), Some(class)) if spot.class == class => self.write(spot, print, key, value),
            (Some(spot), class) => {
                self.free(spot);
                class.inspect(|&class| self.add(key, value, print, class));
            }
            (None, Some(class)) => {
                let is_full = self.bytes() + slot_bytes(class) > self.allowed;
                self.offers += usize::from(is_full);
                if !is_full || self.offers.is_multiple_of(OFFERS_PER_ROW) {
                    self.add(key, value, print, class);
                }
            }
            (None, None) => {}
        }
    }

    /// Forgets the rows with `start <= key < end`, without looking at any. Their memory is used again when the clock comes to them.
    pub(crate) fn forget(&mut self, start: Bytes, end: Bytes) {
        if self.forgotten.len() == FORGOTTEN_MAX {
            self.forgotten.remove(0);
        }
        self.forgotten.push((start, end));
        self.epoch += 1;
        if self.epoch >> EPOCH_BITS != 0 {
            *self = Self::new(self.allowed, self.seed);
        }
    }

    fn fingerprint(&self, hash: u64) -> Fingerprint {
        let mixed = u128::from(hash ^ self.seed) * 0x9e37_79b9_7f4a_7c15;
        Fingerprint::of((mixed >> 64) as u64 ^ mixed as u64)
    }

    /// Frees rows until it takes at most `bytes`.
    fn evict(&mut self, bytes: usize) {
        while self.bytes() > bytes && self.slabs.bytes() > 0 {
            let victim = self.index.victim();
            self.free(victim);
        }
    }

    fn find(&mut self, key: &[u8], print: Fingerprint) -> Option<Spot> {
        self.index.find(print, |spot| row(self.slabs.get(spot)).0 == key)
    }

    fn add(&mut self, key: &[u8], value: Option<&[u8]>, print: Fingerprint, class: usize) {
        let needed = slot_bytes(class);
        if needed > self.allowed / 4 {
            return;
        }
        self.evict(self.bytes().saturating_sub(2 * needed).max(self.allowed - needed));
        if let Some(other) = self.index.in_the_way(print) {
            self.free(other);
        }
        let spot = self.slabs.add(class);
        self.write(spot, print, key, value);
        self.index.add(print, spot);
    }

    fn write(&mut self, spot: Spot, print: Fingerprint, key: &[u8], value: Option<&[u8]>) {
        self.stamp(spot, print);
        block::write(&mut self.slabs.get_mut(spot)[HEADER_BYTES..], key, value);
    }

    fn stamp(&mut self, spot: Spot, print: Fingerprint) {
        let header = print.0 << EPOCH_BITS | self.epoch;
        self.slabs.get_mut(spot)[..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
    }

    fn free(&mut self, spot: Spot) {
        self.index.remove(header(self.slabs.get(spot)).0, spot);
        if let Some(from) = self.slabs.remove(spot) {
            self.index.moved(header(self.slabs.get(spot)).0, from, spot);
        }
    }
}

/// `None` for a row that would evict too many others.
fn class_for(key: &[u8], value: Option<&[u8]>) -> Option<usize> {
    let bytes = HEADER_BYTES + block::row_bytes(key, value);
    (bytes <= SLOT_BYTES_MAX).then(|| class_of(bytes))
}

/// The key's fingerprint, and the epoch in which the row was last known to count.
fn header(slot: &[u8]) -> (Fingerprint, u64) {
    let header = u64::from_le_bytes(*slot.first_chunk().expect("a slot has a header"));
    (Fingerprint(header >> EPOCH_BITS), header % (1 << EPOCH_BITS))
}

fn row(slot: &[u8]) -> (&[u8], Option<&[u8]>) {
    block::next(&mut &slot[HEADER_BYTES..]).expect("a slot has a row")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::runs::filter::hash;

    fn key(n: usize) -> Bytes {
        format!("key {n:06}").into()
    }

    fn put(cache: &mut RowCache, n: usize, length: usize) {
        cache.changed(&key(n), Some(&vec![0; length]), hash(&key(n)));
    }

    fn hits(cache: &mut RowCache, keys: std::ops::Range<usize>) -> usize {
        keys.filter(|&n| cache.get(&key(n), hash(&key(n))).is_some()).count()
    }

    #[test]
    fn each_key_takes_memory_once_while_its_row_grows() {
        let mut cache = RowCache::new(64 << 20, 1);
        for length in (300..600).step_by(20) {
            (0..10_000).for_each(|n| put(&mut cache, n, length));
            assert!(cache.bytes() < 10_000 * (length * 5 / 4 + 56), "{}", cache.bytes());
            assert!(hits(&mut cache, 0..10_000) > 9_850);
        }
        (0..10_000).for_each(|n| cache.changed(&key(n), None, hash(&key(n))));
        assert!(cache.bytes() < 4_000, "{}", cache.bytes());
    }

    #[test]
    fn it_follows_its_bound() {
        let mut cache = RowCache::new(1 << 20, 1);
        for (round, allowed) in [1 << 20, 300_000, 900_000, 10_000].into_iter().enumerate() {
            cache.allow(allowed);
            (0..30_000).for_each(|n| put(&mut cache, round * 30_000 + n, 300));
            let held = cache.bytes();
            assert!((allowed * 9 / 10..=allowed).contains(&held), "{held} of {allowed}");
        }
        cache.allow(2_000);
        cache.shrink();
        assert!(cache.bytes() <= 2_000);
    }

    #[test]
    fn rows_in_use_stay_while_others_pass_through() {
        let mut cache = RowCache::new(1 << 20, 1);
        (0..500).for_each(|n| put(&mut cache, n, 300));
        for round in 1..100 {
            let others = (round * 500..(round + 1) * 500).map(key);
            others.for_each(|key| cache.keep(&key, Some(&[0; 300]), hash(&key)));
            assert!(hits(&mut cache, 0..500) > 490, "round {round}");
        }
    }

    #[test]
    fn only_the_range_is_forgotten() {
        let mut cache = RowCache::new(1 << 20, 1);
        (0..100).for_each(|n| put(&mut cache, n, 300));
        cache.forget(key(10), key(20));
        assert_eq!([0..10, 10..20, 20..99].map(|keys| hits(&mut cache, keys)), [10, 0, 79]);
        // The last row misses more ranges than are kept, and lay in the first of them.
        cache.forget(key(99), key(100));
        assert_eq!(hits(&mut cache, 20..99), 79);
        (0..FORGOTTEN_MAX).for_each(|_| cache.forget(key(0), key(1)));
        assert_eq!([20..99, 99..100].map(|keys| hits(&mut cache, keys)), [79, 0]);
    }

    #[test]
    fn a_cache_says_what_the_store_has_or_nothing_and_stays_small() {
        // With few bits different keys share fingerprints, and sets are full.
        for bits in [u64::MAX, 0x7 << (u64::BITS - FINGERPRINT_BITS)] {
            let mut rng = fastrand::Rng::with_seed(1);
            let (mut cache, mut rows, mut hits) = (RowCache::new(32_000, 1), BTreeMap::new(), 0);
            cache.epoch = (1 << EPOCH_BITS) - 100;
            for _ in 0..100_000 {
                let n = rng.usize(0..300);
                let (key, behind, hash) = (key(n), key(n + 30), hash(&key(n)) & bits);
                match rng.u32(0..300) {
                    0 => {
                        rows.retain(|row, _| !(&key..&behind).contains(&row));
                        cache.forget(key, behind);
                    }
                    1..100 => {
                        let length = if rng.u32(0..100) == 0 { 20_000 } else { 300 };
                        let value = (rng.u32(0..5) > 0).then(|| vec![rng.u8(..); rng.usize(0..length)]);
                        cache.changed(&key, value.as_deref(), hash);
                        rows.insert(key, value);
                    }
                    _ => {
                        let stored = rows.get(&key).and_then(Option::as_deref);
                        match cache.get(&key, hash) {
                            Some(found) => {
                                hits += 1;
                                assert_eq!(found, stored, "{key:?}");
                            }
                            None => cache.keep(&key, stored, hash),
                        }
                    }
                }
                // A table may have doubled for the last row.
                assert!(cache.bytes() <= 32_000 + cache.index.bytes() / 2, "{}", cache.bytes());
            }
            assert!(hits > 10_000, "{hits}");
        }
    }
}
