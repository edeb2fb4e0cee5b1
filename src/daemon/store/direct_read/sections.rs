//! Lets a read fetch a few rows of a large block.
//!
//! redb's cost is mostly per value, so checkpoints and merges want large blocks. A get wants to copy and check little. So memory holds a list
//! of each block's *sections*: rows that lie next to each other. Their seals say whether they were read right.
//!
//! ```text
//! (length | shared | rest's length | rest)*
//! ```
//! Numbers are LEB128. A section covers the keys from the end of the one before it up to its own end. That end is the first `shared` bytes of
//! the end before it, or of the block's first key, and then `rest`.
use std::ops::Range;

use smallvec::SmallVec;

use crate::runs::block::Sealed;

/// `length`, `shared` and `rest`.
type Entry<'l> = (usize, usize, &'l [u8]);

/// Some rows of a block.
#[derive(Debug, PartialEq)]
pub(crate) struct Section {
    /// Where they lie in the block. Unit: bytes.
    pub(crate) place: Range<usize>,
    /// The first key that it covers.
    pub(crate) start: SmallVec<[u8; 64]>,
    /// The first key that it does not cover.
    pub(crate) end: SmallVec<[u8; 64]>,
}

impl Section {
    /// Whether these are all of its rows: different rows of its run and its range, which fill its place.
    pub(crate) fn is_whole(&self, mut rows: &[u8], run: u64) -> bool {
        let (has_length, mut last) = (rows.len() == self.place.len(), None);
        while !rows.is_empty() {
            match Sealed::next(&mut rows, run) {
                Some(row)
                    if row.is_sound()
                        && last < Some(row.key)
                        && (&self.start[..]..&self.end[..]).contains(&row.key) =>
                {
                    last = Some(row.key);
                }
                _ => return false,
            }
        }
        has_length
    }
}

/// Makes the list for one block.
#[derive(Debug, Default)]
pub(crate) struct SectionWriter {
    list: Vec<u8>,
    /// Of the last section.
    end: Vec<u8>,
    /// How much of the block the list covers. Unit: bytes.
    done: usize,
}

impl SectionWriter {
    /// Begins a block that covers the keys from `start` on.
    pub(crate) fn begin(&mut self, start: &[u8]) {
        self.list.clear();
        self.end.clear();
        self.end.extend_from_slice(start);
        self.done = 0;
    }

    /// How much of the block's rows is in no section yet. Unit: bytes.
    pub(crate) fn open_bytes(&self, rows: &[u8]) -> usize {
        rows.len() - self.done
    }

    /// Makes a section of that. `rows` are all of the block's so far.
    pub(crate) fn cut(&mut self, rows: &[u8], end: &[u8]) {
        let shared = shared_bytes(&self.end, end);
        let entry: Entry<'_> = (self.open_bytes(rows), shared, &end[shared..]);
        self.list = postcard::to_extend(&entry, std::mem::take(&mut self.list)).expect("plain data");
        self.end.truncate(shared);
        self.end.extend_from_slice(&end[shared..]);
        self.done = rows.len();
    }

    pub(crate) fn list(&self) -> &[u8] {
        &self.list
    }
}

/// How long the common beginning of two keys is.
pub(crate) fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

/// The section that covers a key, in the list of the block that begins at `start`.
pub(crate) fn find(mut list: &[u8], start: &[u8], key: &[u8]) -> Option<Section> {
    let (mut end, mut at) = (SmallVec::from_slice(start), 0);
    loop {
        let ((length, shared, more), rest): (Entry<'_>, _) = postcard::take_from_bytes(list).ok()?;
        let start = SmallVec::from_slice(&end);
        end.truncate(shared);
        end.extend_from_slice(more);
        let place = at..length.checked_add(at)?;
        if key < &end[..] {
            return Some(Section { place, start, end });
        }
        (list, at) = (rest, place.end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_rows_pass_for_a_section() {
        let rows = |keys: &str, run| {
            let mut rows = Vec::new();
            keys.bytes()
                .for_each(|key| crate::runs::block::push_sealed(&mut rows, &[key], Some(b"v"), run));
            rows
        };
        let (own, mut writer) = (rows("cde", 1), SectionWriter::default());
        writer.begin(b"c");
        writer.cut(&own, b"f");
        let section = find(writer.list(), b"c", b"d").expect("covered");
        assert!(section.is_whole(&own, 1));
        for keys in ["bcd", "def", "cce", "ced", "cd", ""] {
            assert!(!section.is_whole(&rows(keys, 1), 1), "{keys}");
        }
        assert!(!section.is_whole(&rows("cde", 2), 1));
        for bit in 0..8 * own.len() {
            let mut flipped = own.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!section.is_whole(&flipped, 1), "bit {bit}");
        }
    }

    #[test]
    fn each_key_is_found_in_the_section_that_covers_it() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut key = || -> Vec<u8> { (0..rng.usize(0..80)).map(|_| rng.u8(0..2)).collect() };
        for _ in 0..200 {
            let ends: std::collections::BTreeSet<Vec<u8>> = (0..12).map(|_| key()).collect();
            let ends: Vec<Vec<u8>> = ends.into_iter().collect();
            let (start, ends) = ends.split_first().expect("some");
            let (rows, mut writer) = ((0..=255).collect::<Vec<u8>>(), SectionWriter::default());
            writer.begin(start);
            for (number, end) in ends.iter().enumerate() {
                writer.cut(&rows[..10 * number + 10], end);
            }
            for key in (0..50).map(|_| key()).chain(ends.iter().cloned()) {
                let wanted = ends.iter().position(|end| key < *end).map(|number| Section {
                    place: 10 * number..10 * number + 10,
                    start: SmallVec::from_slice(number.checked_sub(1).map_or(start, |before| &ends[before])),
                    end: SmallVec::from_slice(&ends[number]),
                });
                assert_eq!(find(writer.list(), start, &key), wanted);
            }
        }
    }
}
