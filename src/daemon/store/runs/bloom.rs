//! Where a key's bits lie in a Bloom filter. Part of the format.

/// Whole lines, and at least one. Unit: bytes.
pub(crate) fn bloom_bytes(wanted: usize) -> usize {
    wanted.max(1).next_multiple_of(LINE_BYTES)
}

/// Where the bits of a key lie: all in one line of the processor's cache, since looking at a line costs more than looking at its bits.
pub(crate) fn places(hash: u64, bytes: usize) -> impl Iterator<Item = usize> {
    let first = line(hash, bytes) * 8;
    let mixed = (hash ^ hash >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (1..=PLACES).map(move |n| first + (mixed >> (64 - 9 * n)) as usize % (LINE_BYTES * 8))
}

/// Where that line begins. Unit: bytes.
pub(crate) fn line(hash: u64, bytes: usize) -> usize {
    (((hash & 0xffff_ffff) * (bytes / LINE_BYTES) as u64) >> 32) as usize * LINE_BYTES
}

const PLACES: u64 = 6;
/// Unit: bytes.
const LINE_BYTES: usize = 64;
