//! Finds the free pages of a redb file, in the allocator state that a quick-repair commit stores.
//!
//! ```text
//! key        3 | region: u32
//! allocator  highest order: u8 | padding: 3 | pages: u32 | end of each order's tree: u32* | trees
//! tree       levels: u32 | end of each level: u32* | levels
//! level      bits: u32 | bitmap; in the last level, a clear bit is a free page of that order
//! ```
use std::io;
use std::ops::Range;

use redb::StorageBackend;

use super::page::{self, HEADER_BYTES, Header, Link, Widths, number};

const KEY_BYTES: usize = 5;
const REGION_KEY: u8 = 3;
/// Smaller holes would only fragment the file. Order 4 is 64 KiB.
const ORDER_MIN: usize = 4;

/// The free byte ranges, in order. Call it directly after a quick-repair commit; the next transaction outdates the result.
///
/// Returns `None` while freed pages wait for a reader. redb may then free them after the commit, in a transaction of its own
/// that takes pages which the stored state calls free.
pub(crate) fn free_ranges(file: &dyn StorageBackend) -> io::Result<Option<Vec<Range<u64>>>> {
    let mut header = [0; HEADER_BYTES];
    file.read(0, &mut header)?;
    let header = Header::parse(&header).ok_or_else(malformed)?;
    let lists = leaves(file, &header, header.roots[1].ok_or_else(malformed)?, Widths::default())?;
    let table = |wanted: &str| {
        lists.iter().find_map(|list| {
            let (_, value) = page::pairs(list).find(|(name, _)| *name == wanted.as_bytes())?;
            page::table_root(&list[value])
        })
    };
    if table("data_pages_unreachable").is_some() {
        return Ok(None);
    }
    let (root, widths) = table("allocator_state").ok_or_else(malformed)?;
    let mut free = Vec::new();
    for leaf in leaves(file, &header, root, widths)? {
        add_regions(&leaf, &header, &mut free).ok_or_else(malformed)?;
    }
    free.sort_unstable_by_key(|range| range.start);
    // The commit may have shortened the file after it stored the state.
    let length = file.len()?;
    free.retain_mut(|range| {
        range.end = range.end.min(length);
        !range.is_empty()
    });
    Ok(Some(free))
}

fn leaves(file: &dyn StorageBackend, header: &Header, link: Link, widths: Widths) -> io::Result<Vec<Vec<u8>>> {
    let (offset, length) = header.place(link);
    let mut page = vec![0; length as usize];
    file.read(offset, &mut page)?;
    if !link.fits(&page, widths) {
        return Err(malformed());
    }
    if !page::is_branch(&page) {
        return Ok(vec![page]);
    }
    let children: io::Result<Vec<_>> = page::children(&page)
        .map(|child| leaves(file, header, child, widths))
        .collect();
    Ok(children?.concat())
}

fn add_regions(leaf: &[u8], header: &Header, free: &mut Vec<Range<u64>>) -> Option<()> {
    let pairs = number(leaf, 0)? >> 16;
    let keys = 4 + 4 * pairs;
    for pair in 0..pairs {
        let key = leaf.get(keys + KEY_BYTES * pair..)?;
        if *key.first()? != REGION_KEY {
            continue;
        }
        let (region, allocator) = (number(key, 1)?, part(leaf, 4, keys + KEY_BYTES * pairs, pair)?);
        let orders = usize::from(*allocator.first()?) + 1;
        for order in ORDER_MIN..orders {
            let tree = part(allocator, 8, 8 + 4 * orders, order)?;
            let levels = number(tree, 0)?;
            let level = part(tree, 4, 4 + 4 * levels, levels.checked_sub(1)?)?;
            for index in 0..number(level, 0)? {
                if level.get(4 + index / 8)? >> (index % 8) & 1 == 0 {
                    let (offset, length) = header.place_of(region as u64, order as u64, index as u64);
                    free.push(offset..offset + length);
                }
            }
        }
    }
    Some(())
}

/// One of the consecutive parts from offset `first` on, whose ends are listed at offset `ends`.
fn part(bytes: &[u8], ends: usize, first: usize, index: usize) -> Option<&[u8]> {
    let end = |index: usize| number(bytes, ends + 4 * index);
    bytes.get(index.checked_sub(1).map_or(Some(first), end)?..end(index)?)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "cannot read redb's list of free pages")
}
