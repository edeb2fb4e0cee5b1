//! Many short keys, searched with few misses of the processor's cache.
//!
//! A binary search among keys waits for memory twice at each step. So each key also has a *head*: four bytes from where the keys begin to
//! differ. The heads lie close together and are fetched at once, and whole keys are compared only where heads are equal.
use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::direct_read::sections::shared_bytes;

/// Byte strings in one allocation, mostly keys in order. On disk it is a list of byte strings.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Keys {
    text: Vec<u8>,
    /// Where each key ends in `text`.
    ends: Vec<u32>,
    /// How most keys begin.
    prefix: SmallVec<[u8; 24]>,
    /// One for each key, or none at all.
    heads: Vec<u32>,
}

impl Keys {
    pub(crate) fn push(&mut self, key: &[u8]) {
        self.text.extend_from_slice(key);
        let end = u32::try_from(self.text.len()).expect("keys and their number are bounded");
        self.ends.push(end);
        self.heads.clear();
    }

    /// Adds the greatest key and keeps the heads. All of them are made anew when there are about a sixteenth more keys.
    pub(crate) fn push_searchable(&mut self, key: &[u8]) {
        let (mut heads, before) = (std::mem::take(&mut self.heads), self.count());
        self.push(key);
        if heads.len() < before || before.is_multiple_of((before / 16).next_power_of_two()) {
            *self = self.searchable();
        } else {
            heads.push(self.head(key));
            self.heads = heads;
        }
    }

    /// A copy with heads and without spare capacity. The keys must be in order.
    pub(crate) fn searchable(&self) -> Self {
        let (mut keys, count) = (self.clone(), self.count());
        if count > 0 {
            // A few keys at either end, such as the directory's, must not shorten it.
            let (low, high) = (self.get(count / 8), self.get(count - 1 - count / 8));
            keys.prefix = SmallVec::from_slice(&low[..shared_bytes(low, high)]);
            keys.heads = (0..count).map(|number| keys.head(self.get(number))).collect();
        }
        keys
    }

    /// A greater key never has a smaller head.
    fn head(&self, key: &[u8]) -> u32 {
        let (start, rest) = key.split_at(self.prefix.len().min(key.len()));
        match start.cmp(&self.prefix) {
            Ordering::Less => 0,
            Ordering::Equal => u32::from_be_bytes(std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0))),
            Ordering::Greater => u32::MAX,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn get(&self, number: usize) -> &[u8] {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.text[start as usize..self.ends[number] as usize]
    }

    /// The number of the last key that is not greater than `key`.
    pub(crate) fn floor(&self, key: &[u8]) -> Option<usize> {
        let (mut low, mut high) = (0, self.count());
        if !self.heads.is_empty() {
            if high <= TOUCHED_HEADS_MAX {
                std::hint::black_box(self.heads.iter().step_by(LINE_HEADS).fold(0, |all, head| all | head));
            }
            let head = self.head(key);
            low = self.heads.partition_point(|&other| other < head);
            high = self.heads.partition_point(|&other| other <= head);
        }
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle) <= key {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low.checked_sub(1)
    }

    /// Memory that they take. Unit: bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + size_of_val(&self.ends[..]) + size_of_val(&self.heads[..])
    }
}

impl<K: AsRef<[u8]>> FromIterator<K> for Keys {
    fn from_iter<I: IntoIterator<Item = K>>(all: I) -> Self {
        let mut keys = Self::default();
        all.into_iter().for_each(|key| keys.push(key.as_ref()));
        keys
    }
}

impl Serialize for Keys {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq((0..self.count()).map(|number| self.get(number)))
    }
}

impl<'de> Deserialize<'de> for Keys {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Ok(Vec::<Bytes>::deserialize(input)?.into_iter().collect())
    }
}

/// In one line of the processor's cache. Unit: heads.
const LINE_HEADS: usize = 16;
/// More are not fetched at once. Unit: heads.
const TOUCHED_HEADS_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn heads_do_not_change_what_a_search_finds() {
        let mut rng = fastrand::Rng::with_seed(1);
        for round in 0..300 {
            let common = vec![1; rng.usize(..40)];
            // Most keys begin alike, and some lie before and behind those.
            let mut key = || -> Vec<u8> {
                let shared = &common[..rng.usize(..=20 * common.len()).min(common.len())];
                let rest = (0..rng.usize(..8)).map(|_| [0, 1, 2, 0xff][rng.usize(..4)]);
                shared.iter().copied().chain(rest).collect()
            };
            let all: BTreeSet<Vec<u8>> = (0..round).map(|_| key()).collect();
            let plain: Keys = all.iter().collect();
            let mut grown = Keys::default();
            all.iter().for_each(|key| grown.push_searchable(key));
            let kinds = [plain.searchable(), grown, plain];
            for key in (0..50).map(|_| key()).chain(all.iter().cloned()) {
                let wanted = all.range(..=key.clone()).count().checked_sub(1);
                assert_eq!(kinds.each_ref().map(|keys| keys.floor(&key)), [wanted; 3], "{key:?}");
            }
        }
    }
}
