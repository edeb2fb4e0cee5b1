//! Sets of keys, as ranges.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Ranges of keys in order, each with its first key and the first one behind it. No two overlap or touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ranges(Vec<(Bytes, Bytes)>);

impl Ranges {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(Bytes, Bytes)> {
        self.0.iter()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let behind = self.0.partition_point(|(start, _)| start.as_ref() <= key);
        behind > 0 && key < self.0[behind - 1].1.as_ref()
    }

    pub(crate) fn add(&mut self, start: &Bytes, end: &Bytes) {
        if start >= end {
            return;
        }
        let first = self.0.partition_point(|range| range.1 < *start);
        let behind = self.0.partition_point(|range| range.0 <= *end);
        let joined = match self.0.get(first..behind) {
            Some([one, .., last]) => (start.min(&one.0).clone(), end.max(&last.1).clone()),
            Some([one]) => (start.min(&one.0).clone(), end.max(&one.1).clone()),
            _ => (start.clone(), end.clone()),
        };
        self.0.splice(first..behind, [joined]);
    }

    pub(crate) fn remove(&mut self, start: &Bytes, end: &Bytes) {
        if start >= end {
            return;
        }
        let mut left = Vec::with_capacity(self.0.len() + 1);
        for (from, to) in self.0.drain(..) {
            if to <= *start || *end <= from {
                left.push((from, to));
                continue;
            }
            if from < *start {
                left.push((from, start.clone()));
            }
            if *end < to {
                left.push((end.clone(), to));
            }
        }
        self.0 = left;
    }

    pub(crate) fn add_all(&mut self, others: &Ranges) {
        others.iter().for_each(|(start, end)| self.add(start, end));
    }

    pub(crate) fn remove_all(&mut self, others: &Ranges) {
        others.iter().for_each(|(start, end)| self.remove(start, end));
    }

    /// What of them lies in `start..end`.
    pub(crate) fn within(&self, start: &Bytes, end: &Bytes) -> Self {
        let cut = |(from, to): &(Bytes, Bytes)| (from.max(start).clone(), to.min(end).clone());
        Self(self.0.iter().map(cut).filter(|(from, to)| from < to).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ranges_are_the_set_of_their_keys() {
        for seed in 0..500 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut ranges, mut set) = (Ranges::default(), BTreeSet::new());
            for _ in 0..rng.u32(1..20) {
                let (from, to) = (rng.u8(0..40), rng.u8(0..40));
                let key = |n: u8| Bytes::copy_from_slice(&[n]);
                match rng.u32(0..3) {
                    0 => {
                        ranges.remove(&key(from), &key(to));
                        set.retain(|n| !(from..to).contains(n));
                    }
                    1 if rng.u32(0..4) == 0 => {
                        ranges = ranges.within(&key(from), &key(to));
                        set.retain(|n| (from..to).contains(n));
                    }
                    _ => {
                        ranges.add(&key(from), &key(to));
                        set.extend(from..to);
                    }
                }
                let found: BTreeSet<u8> = (0..40).filter(|&n| ranges.contains(&[n])).collect();
                assert_eq!(found, set, "seed {seed}");
                assert!(
                    ranges.0.windows(2).all(|pair| pair[0].1 < pair[1].0),
                    "seed {seed}: {ranges:?}"
                );
                assert!(ranges.iter().all(|(start, end)| start < end), "seed {seed}: {ranges:?}");
            }
        }
    }
}
