//! Lets a read fetch a few rows of a large block.
//!
//! redb's cost is mostly per value, so checkpoints and merges want large blocks. A get wants to copy and check little. So memory holds a list
//! of each block's *sections*: rows that lie next to each other, with a checksum of their own.
//!
//! ```text
//! (length: u32 | crc32c: u32 | shared: u16 | rest's length: u16 | rest)*
//! ```
//! All little-endian. A section covers the keys from the end of the one before it up to its own end. That end is the first `shared` bytes of
//! the end before it, or of the block's first key, and then `rest`.
use std::ops::Range;

use smallvec::SmallVec;

/// Some rows of a block.
#[derive(Debug, PartialEq)]
pub(super) struct Section {
    /// Where they lie in the block. Unit: bytes.
    pub(super) place: Range<usize>,
    pub(super) checksum: u32,
    /// The first key that it does not cover.
    pub(super) end: SmallVec<[u8; 64]>,
}

/// Makes the list for one block.
#[derive(Debug, Default)]
pub(super) struct SectionWriter {
    list: Vec<u8>,
    /// Of the last section.
    end: Vec<u8>,
    /// How much of the block the list covers. Unit: bytes.
    done: usize,
}

impl SectionWriter {
    /// Begins a block that covers the keys from `start` on.
    pub(super) fn begin(&mut self, start: &[u8]) {
        self.list.clear();
        self.end.clear();
        self.end.extend_from_slice(start);
        self.done = 0;
    }

    /// How much of the block's rows is in no section yet. Unit: bytes.
    pub(super) fn open_bytes(&self, rows: &[u8]) -> usize {
        rows.len() - self.done
    }

    /// Makes a section of that. `rows` are all of the block's so far.
    pub(super) fn cut(&mut self, rows: &[u8], end: &[u8]) {
        let (section, shared) = (&rows[self.done..], shared_bytes(&self.end, end));
        self.list.extend_from_slice(&(section.len() as u32).to_le_bytes());
        self.list.extend_from_slice(&crc32c::crc32c(section).to_le_bytes());
        for length in [shared, end.len() - shared] {
            let length = u16::try_from(length).expect("keys are bounded");
            self.list.extend_from_slice(&length.to_le_bytes());
        }
        self.list.extend_from_slice(&end[shared..]);
        self.end.truncate(shared);
        self.end.extend_from_slice(&end[shared..]);
        self.done = rows.len();
    }

    pub(super) fn list(&self) -> &[u8] {
        &self.list
    }
}

/// How long the common beginning of two keys is.
pub(super) fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

/// The section that covers a key, in the list of the block that begins at `start`.
pub(super) fn find(mut list: &[u8], start: &[u8], key: &[u8]) -> Option<Section> {
    let (mut end, mut at) = (SmallVec::from_slice(start), 0);
    loop {
        let (&[a, b, c, d, e, f, g, h, i, j, k, l], rest) = list.split_first_chunk()?;
        let (more, rest) = rest.split_at_checked(u16::from_le_bytes([k, l]).into())?;
        end.truncate(u16::from_le_bytes([i, j]).into());
        end.extend_from_slice(more);
        let place = at..at + u32::from_le_bytes([a, b, c, d]) as usize;
        if key < &end[..] {
            let checksum = u32::from_le_bytes([e, f, g, h]);
            return Some(Section { place, checksum, end });
        }
        (list, at) = (rest, place.end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
                    checksum: crc32c::crc32c(&rows[10 * number..][..10]),
                    end: SmallVec::from_slice(&ends[number]),
                });
                assert_eq!(find(writer.list(), start, &key), wanted);
            }
        }
    }
}
