//! Rows that lie next to each other, in one value of the table of blocks.
//!
//! ```text
//! row     key length: u16 | value length + 1, or 0 for a removal: u32 | key | value
//! block   (row | seal: u32)* | end | end length: u16
//! ```
//! All little-endian. A block covers all keys from its own on up to `end`, where the next one begins: so a block that is missing is missed.
//! Rows in memory have no seal.
use bytes::Bytes;

/// A row, or that there is none.
pub(crate) type Entry = (Bytes, Option<Bytes>);

/// Adds a row without a seal.
///
/// # Panics
/// If the key is longer than any row's.
pub(crate) fn push(block: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    block.extend_from_slice(&lengths(key, value));
    block.extend_from_slice(key);
    block.extend_from_slice(value.unwrap_or_default());
}

/// The same at the front of some room.
///
/// # Panics
/// Also if the room is too small.
pub(crate) fn write(room: &mut [u8], key: &[u8], value: Option<&[u8]>) {
    let (front, rest) = room[..row_bytes(key, value)].split_at_mut(ROW_BYTES);
    front.copy_from_slice(&lengths(key, value));
    rest[..key.len()].copy_from_slice(key);
    rest[key.len()..].copy_from_slice(value.unwrap_or_default());
}

fn lengths(key: &[u8], value: Option<&[u8]>) -> [u8; ROW_BYTES] {
    let [a, b] = u16::try_from(key.len()).expect("keys are bounded").to_le_bytes();
    let [c, d, e, f] = value.map_or(0, |value| value.len() as u32 + 1).to_le_bytes();
    [a, b, c, d, e, f]
}

/// What [`push`] adds. Unit: bytes.
pub(crate) fn row_bytes(key: &[u8], value: Option<&[u8]>) -> usize {
    ROW_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

/// Makes a block of the rows.
///
/// # Panics
/// If the key is longer than any row's.
pub(crate) fn close(block: &mut Vec<u8>, end: &[u8]) {
    block.extend_from_slice(end);
    let length = u16::try_from(end.len()).expect("keys are bounded");
    block.extend_from_slice(&length.to_le_bytes());
}

/// What a block's rows and end take apart from their keys and values. Unit: bytes.
pub(crate) const ROW_BYTES: usize = 6;
pub(crate) const END_BYTES: usize = 2;

/// Rows and end of a block; `None` where it is none.
pub(crate) fn split(block: &[u8]) -> Option<(&[u8], &[u8])> {
    let (content, length) = block.split_last_chunk::<END_BYTES>()?;
    content.split_at_checked(content.len().checked_sub(u16::from_le_bytes(*length) as usize)?)
}

/// Takes the next row off the front; `None` where there is none, or what is there is not one.
pub(crate) fn next<'b>(rows: &mut &'b [u8]) -> Option<(&'b [u8], Option<&'b [u8]>)> {
    let (key_length, rest) = rows.split_first_chunk::<2>()?;
    let (value_length, rest) = rest.split_first_chunk::<4>()?;
    let (key, rest) = rest.split_at_checked(u16::from_le_bytes(*key_length) as usize)?;
    let value_length = u32::from_le_bytes(*value_length).checked_sub(1);
    let (value, rest) = rest.split_at_checked(value_length.unwrap_or_default() as usize)?;
    *rows = rest;
    Some((key, value_length.map(|_| value)))
}

/// A row of a block. Its seal is the row's CRC-32C mixed with the number of its run, so the row can be checked without its block, and what
/// an earlier run left in the same place of the file does not pass for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sealed<'b> {
    pub(crate) key: &'b [u8],
    pub(crate) value: Option<&'b [u8]>,
    row: &'b [u8],
    /// What the seal says that the row's checksum is.
    checksum: u32,
}

/// Unit: bytes.
pub(crate) const SEAL_BYTES: usize = 4;

impl<'b> Sealed<'b> {
    /// Takes the next one off the front of a run's rows, without checking it.
    pub(crate) fn next(rows: &mut &'b [u8], run: u64) -> Option<Self> {
        let all = *rows;
        let (key, value) = next(rows)?;
        let row = &all[..all.len() - rows.len()];
        let (seal, rest) = rows.split_first_chunk()?;
        *rows = rest;
        let checksum = u32::from_le_bytes(*seal) ^ salt(run);
        Some(Self {
            key,
            value,
            row,
            checksum,
        })
    }

    pub(crate) fn is_sound(&self) -> bool {
        crc32c::crc32c(self.row) == self.checksum
    }

    /// Adds it to a block of another run.
    pub(crate) fn copy_to(&self, block: &mut Vec<u8>, run: u64) {
        block.extend_from_slice(self.row);
        block.extend_from_slice(&(self.checksum ^ salt(run)).to_le_bytes());
    }
}

/// Adds a row to what will be a block of this run.
pub(crate) fn push_sealed(block: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>, run: u64) {
    let start = block.len();
    push(block, key, value);
    let seal = crc32c::crc32c(&block[start..]) ^ salt(run);
    block.extend_from_slice(&seal.to_le_bytes());
}

/// All bits of the number count: runs of different starts differ only in the upper half.
fn salt(run: u64) -> u32 {
    (run.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// A key's row among those of a block of this run.
pub(crate) fn find<'b>(mut rows: &'b [u8], run: u64, key: &[u8]) -> Option<Sealed<'b>> {
    let found = std::iter::from_fn(|| Sealed::next(&mut rows, run)).find(|row| row.key >= key)?;
    (found.key == key).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_fits_only_its_row_in_its_run() {
        let is_sound = |mut rows: &[u8], run| Sealed::next(&mut rows, run).is_some_and(|row| row.is_sound());
        let (mut first, mut second) = (Vec::new(), Vec::new());
        push_sealed(&mut first, b"key", Some(b"value"), 1);
        Sealed::next(&mut &first[..], 1).expect("a row").copy_to(&mut second, 2);
        for run in (0..100).flat_map(|start| (0..100).map(move |n| start << 32 | n)) {
            assert_eq!((is_sound(&first, run), is_sound(&second, run)), (run == 1, run == 2));
        }
        for bit in 0..8 * first.len() {
            let mut flipped = first.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_sound(&flipped, 1), "bit {bit}");
        }
    }

    #[test]
    fn a_block_gives_back_its_rows_and_nothing_makes_it_panic() {
        let rows: Vec<Entry> = vec![
            ("a".into(), Some("one".into())),
            ("b".into(), None),
            ("c".into(), Some("".into())),
        ];
        let mut made = Vec::new();
        for (key, value) in &rows {
            push_sealed(&mut made, key, value.as_deref(), 1);
        }
        close(&mut made, b"d");
        let (mut left, end) = split(&made).expect("a block");
        assert_eq!(end, b"d");
        let find = |rows, run, key: &[u8]| find(rows, run, key).map(|row| row.value);
        assert_eq!(find(left, 1, b"b"), Some(None));
        assert_eq!(find(left, 1, b"c"), Some(Some(&b""[..])));
        assert_eq!(find(left, 1, b"bb"), None);
        let mut found = Vec::new();
        while let Some(Sealed { key, value, .. }) = Sealed::next(&mut left, 1) {
            found.push((Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice)));
        }
        assert_eq!(found, rows);
        for at in 0..made.len() {
            for byte in [0, 1, 0x7f, 0xff] {
                let mut other = made.clone();
                other[at] = byte;
                for block in [&other[..], &made[..at]] {
                    if let Some((mut rows, _)) = split(block) {
                        while Sealed::next(&mut rows, 1).is_some() {}
                    }
                }
            }
        }
    }
}
