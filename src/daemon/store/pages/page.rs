//! Parses the pages of redb's file format 3, as its docs/design.md describes them. Any bytes may be given.
//!
//! ```text
//! leaf     1 | padding: 1 | pairs: u16 | ends of keys: u32* | ends of values: u32* | keys | values
//! branch   2 | padding: 1 | keys: u16 | padding: 4 | checksums of children: u128* | children: u64* | ends of keys: u32* | keys
//! ```
//! A table whose keys or values have a fixed width stores no ends for them.
use std::ops::Range;

use twox_hash::XxHash3_128;

const FORMAT: u8 = 3;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// The smallest page, and the room of the header. Unit: bytes.
const PAGE_BYTES: u64 = 4_096;
/// Unit: bytes.
pub(crate) const HEADER_BYTES: usize = 320;

/// A page as its parent names it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    number: u64,
    checksum: u128,
}

impl Link {
    fn at(bytes: &[u8], number: usize, checksum: usize) -> Option<Self> {
        Some(Self {
            number: u64::from_le_bytes(field(bytes, number)?),
            checksum: u128::from_le_bytes(field(bytes, checksum)?),
        })
    }

    /// Whether these are the bytes that the parent was written with.
    pub(crate) fn fits(&self, page: &[u8], widths: Widths) -> bool {
        let used = used_bytes(page, widths).and_then(|used| page.get(..used));
        used.is_some_and(|used| XxHash3_128::oneshot(used) == self.checksum)
    }
}

/// Of a table's keys and values, where they are fixed. Unit: bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Widths([Option<usize>; 2]);

/// The commit that redb opens without verifying it.
#[derive(Debug)]
pub(crate) struct Header {
    /// The lists of our tables and of redb's own.
    pub(crate) roots: [Option<Link>; 2],
    region_header_pages: u64,
    region_data_pages: u64,
}

impl Header {
    /// `None` for a header that redb refuses, or that makes redb verify the whole file.
    pub(crate) fn parse(header: &[u8; HEADER_BYTES]) -> Option<Self> {
        let (primary, is_two_phase) = (usize::from(header[9] & 1), header[9] & 4 != 0);
        let (slot, checksum) = header[64 + 128 * primary..][..128].split_last_chunk()?;
        let is_whole = slot[0] == FORMAT && XxHash3_128::oneshot(slot) == u128::from_le_bytes(*checksum);
        let root = |flag: usize, at| Link::at(slot, at, at + 8).filter(|_| slot[flag] != 0);
        (is_two_phase && is_whole).then_some(Self {
            roots: [root(1, 8), root(2, 40)],
            region_header_pages: number(header, 16)? as u64,
            region_data_pages: number(header, 20)? as u64,
        })
    }

    /// The offset and the length of a page. Unit: bytes.
    pub(crate) fn place(&self, link: Link) -> (u64, u64) {
        let (order, region) = (link.number >> 59, (link.number >> 20) & 0xf_ffff);
        self.place_of(region, order, link.number & (0xf_ffff >> order))
    }

    /// The same for a page of `2^order` smallest pages.
    pub(super) fn place_of(&self, region: u64, order: u64, index: u64) -> (u64, u64) {
        let before = 1 + region * (self.region_header_pages + self.region_data_pages) + self.region_header_pages;
        (
            (before + (index << order)).saturating_mul(PAGE_BYTES),
            PAGE_BYTES << order,
        )
    }
}

/// Fails unless a header names the format and the page size that this module parses.
pub(crate) fn check_format(header: &[u8]) -> Result<(), String> {
    let (Some(page_bytes), Some(&first), Some(&second)) = (number(header, 12), header.get(64), header.get(192)) else {
        return Err(format!("unknown redb header of {} bytes", header.len()));
    };
    // Each of the two commit slots names a format.
    let format = if first == FORMAT { second } else { first };
    if format == FORMAT && page_bytes as u64 == PAGE_BYTES {
        return Ok(());
    }
    Err(format!(
        "unknown redb file format {format} with pages of {page_bytes} bytes: isx verifies only format {FORMAT} with pages of \
         {PAGE_BYTES} bytes"
    ))
}

/// Whether a range of the file can be the header or one page.
pub(crate) fn is_one_page(offset: u64, length: u64) -> bool {
    match offset {
        0 => length <= PAGE_BYTES,
        _ => offset.is_multiple_of(PAGE_BYTES) && length >= PAGE_BYTES && length.is_power_of_two(),
    }
}

/// The root of a table, from its value in a list of tables; `None` for an empty table.
pub(crate) fn table_root(value: &[u8]) -> Option<(Link, Widths)> {
    let is_set = |flag: usize| value.get(flag) == Some(&1);
    let widths = [42, 47].map(|flag| number(value, flag + 1).filter(|_| is_set(flag)));
    is_set(9).then_some((Link::at(value, 10, 18)?, Widths(widths)))
}

pub(crate) fn is_branch(page: &[u8]) -> bool {
    count(page, BRANCH).is_some()
}

/// The children of a branch. Other pages have none.
pub(crate) fn children(page: &[u8]) -> impl Iterator<Item = Link> {
    let count = count(page, BRANCH).map_or(0, |keys| keys + 1);
    (0..count).map_while(move |child| Link::at(page, 8 + 16 * count + 8 * child, 8 + 16 * child))
}

/// The keys of a leaf without fixed widths, and where their values lie. Ends at the first pair that is not inside the page.
pub(crate) fn pairs(page: &[u8]) -> impl Iterator<Item = (&[u8], Range<usize>)> {
    let pairs = count(page, LEAF).unwrap_or(0);
    let end = move |at: usize| number(page, 4 + 4 * at);
    let span = move |at: usize| Some(at.checked_sub(1).map_or(Some(4 + 8 * pairs), end)?..end(at)?);
    (0..pairs).map_while(move |pair| {
        let value = span(pairs + pair).filter(|value| page.get(value.clone()).is_some())?;
        Some((page.get(span(pair)?)?, value))
    })
}

/// Whether it is a leaf without fixed widths that has pairs, all inside the page.
pub(crate) fn is_sound_leaf(page: &[u8]) -> bool {
    count(page, LEAF).is_some_and(|count| count > 0 && pairs(page).count() == count)
}

/// How much of a page its checksum covers.
fn used_bytes(page: &[u8], Widths([key, value]): Widths) -> Option<usize> {
    if let Some(keys) = count(page, BRANCH) {
        let links_end = 8 + 24 * (keys + 1);
        return match key {
            Some(key) => Some(links_end + key * keys),
            None => number(page, links_end + 4 * keys - 4),
        };
    }
    let pairs = count(page, LEAF)?;
    match (key, value) {
        (None, None) => number(page, 8 * pairs),
        (Some(_), None) => number(page, 4 * pairs),
        (None, Some(value)) => Some(number(page, 4 * pairs)? + value * pairs),
        (Some(key), Some(value)) => Some(4 + (key + value) * pairs),
    }
}

/// The number of keys, if the page is of this kind.
fn count(page: &[u8], kind: u8) -> Option<usize> {
    let [found, _, low, high] = field(page, 0)?;
    (found == kind).then_some(usize::from(u16::from_le_bytes([low, high])))
}

pub(super) fn number(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(field(bytes, at)?) as usize)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
