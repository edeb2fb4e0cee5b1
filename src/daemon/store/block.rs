//! Rows that lie next to each other, in one value of the table of blocks.
//!
//! `(key length: u16 | value length + 1, or 0 for a removal: u32 | key | value)* | end | end length: u16`, all little-endian. A block covers
//! all keys from its own on up to `end`, where the next one begins: so a block that is missing is missed.
use bytes::Bytes;

/// A row, or that there is none.
pub(super) type Entry = (Bytes, Option<Bytes>);

/// Adds a row to what will be a block.
///
/// # Panics
/// If the key is longer than any row's.
pub(super) fn push(block: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    let key_length = u16::try_from(key.len()).expect("keys are bounded");
    let value_length = value.map_or(0, |value| value.len() as u32 + 1);
    block.extend_from_slice(&key_length.to_le_bytes());
    block.extend_from_slice(&value_length.to_le_bytes());
    block.extend_from_slice(key);
    block.extend_from_slice(value.unwrap_or_default());
}

/// What [`push`] adds. Unit: bytes.
pub(super) fn row_bytes(key: &[u8], value: Option<&[u8]>) -> usize {
    ROW_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

/// Makes a block of the rows.
///
/// # Panics
/// If the key is longer than any row's.
pub(super) fn close(block: &mut Vec<u8>, end: &[u8]) {
    block.extend_from_slice(end);
    let length = u16::try_from(end.len()).expect("keys are bounded");
    block.extend_from_slice(&length.to_le_bytes());
}

/// What a block's rows and end take apart from their keys and values. Unit: bytes.
const ROW_BYTES: usize = 6;
pub(super) const END_BYTES: usize = 2;

/// Rows and end of a block; `None` where it is none.
pub(super) fn split(block: &[u8]) -> Option<(&[u8], &[u8])> {
    let (content, length) = block.split_last_chunk::<END_BYTES>()?;
    content.split_at_checked(content.len().checked_sub(u16::from_le_bytes(*length) as usize)?)
}

/// Takes the next row off the front; `None` where there is none, or what is there is not one.
pub(super) fn next<'b>(rows: &mut &'b [u8]) -> Option<(&'b [u8], Option<&'b [u8]>)> {
    let (key_length, rest) = rows.split_first_chunk::<2>()?;
    let (value_length, rest) = rest.split_first_chunk::<4>()?;
    let (key, rest) = rest.split_at_checked(u16::from_le_bytes(*key_length) as usize)?;
    let value_length = u32::from_le_bytes(*value_length).checked_sub(1);
    let (value, rest) = rest.split_at_checked(value_length.unwrap_or_default() as usize)?;
    *rows = rest;
    Some((key, value_length.map(|_| value)))
}

/// What a block's rows say of a key; `None` where they say nothing.
pub(super) fn find<'b>(mut rows: &'b [u8], key: &[u8]) -> Option<Option<&'b [u8]>> {
    while let Some((found, value)) = next(&mut rows) {
        if found >= key {
            return (found == key).then_some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_gives_back_its_rows_and_nothing_makes_it_panic() {
        let rows: Vec<Entry> = vec![
            ("a".into(), Some("one".into())),
            ("b".into(), None),
            ("c".into(), Some("".into())),
        ];
        let mut made = Vec::new();
        for (key, value) in &rows {
            push(&mut made, key, value.as_deref());
        }
        close(&mut made, b"d");
        let (mut left, end) = split(&made).expect("a block");
        assert_eq!(end, b"d");
        assert_eq!(find(left, b"b"), Some(None));
        assert_eq!(find(left, b"c"), Some(Some(&b""[..])));
        assert_eq!(find(left, b"bb"), None);
        let mut found = Vec::new();
        while let Some((key, value)) = next(&mut left) {
            found.push((Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice)));
        }
        assert_eq!(found, rows);
        for at in 0..made.len() {
            for byte in [0, 1, 0x7f, 0xff] {
                let mut other = made.clone();
                other[at] = byte;
                for block in [&other[..], &made[..at]] {
                    if let Some((mut rows, _)) = split(block) {
                        while next(&mut rows).is_some() {}
                    }
                }
            }
        }
    }
}
