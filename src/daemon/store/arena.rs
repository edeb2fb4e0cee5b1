//! Rows in memory, one behind the other in large chunks.
//!
//! A row that has an allocation of its own is freed long after it was made, and the allocator then hands out memory that is in no cache of
//! the processor. Appending to a chunk touches memory in order, and a chunk is freed as a whole.
use std::collections::VecDeque;

use bytes::Bytes;

use super::block;

/// Where a row begins. Later rows have greater places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) chunk: u32,
    /// Below [`CHUNK_BYTES_MAX`]. Unit: bytes.
    pub(super) at: u32,
}

/// Numbered chunks of rows in the format of [`block`].
#[derive(Debug)]
pub(super) struct Arena {
    /// The number of the first chunk in `full`.
    first: u32,
    /// Each with the memory that it takes. Unit: bytes.
    full: VecDeque<(Bytes, usize)>,
    full_bytes: usize,
    /// The chunk behind them.
    open: Vec<u8>,
    chunk_bytes: usize,
}

/// Unit: bytes.
pub(super) const CHUNK_BYTES_MAX: usize = 256 << 10;

impl Arena {
    /// Rows that are longer than `chunk_bytes` get a chunk of their own.
    pub(super) fn new(chunk_bytes: usize) -> Self {
        Self {
            first: 0,
            full: VecDeque::new(),
            full_bytes: 0,
            open: Vec::new(),
            chunk_bytes: chunk_bytes.min(CHUNK_BYTES_MAX),
        }
    }

    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Place {
        let length = block::row_bytes(key, value);
        if self.open.len() + length > self.open.capacity() {
            self.close();
            // A row that fills most of a chunk would leave the rest of it unused.
            let is_long = length > self.chunk_bytes / 8;
            self.open = Vec::with_capacity(if is_long { length } else { self.chunk_bytes });
        }
        let place = Place {
            chunk: self.open_chunk(),
            at: self.open.len() as u32,
        };
        block::push(&mut self.open, key, value);
        place
    }

    /// The key and the value of a row; `None` where its chunk is gone.
    pub(super) fn row(&self, place: Place) -> Option<(&[u8], Option<&[u8]>)> {
        let chunk = match self.full.get(place.chunk.checked_sub(self.first)? as usize) {
            Some((full, _)) => &full[..],
            None => &self.open,
        };
        block::next(&mut chunk.get(place.at as usize..)?)
    }

    /// A part of the row at `place`. It keeps the row's whole chunk in memory, and saves a copy.
    pub(super) fn share(&self, place: Place, part: &[u8]) -> Bytes {
        match self.full.get((place.chunk - self.first) as usize) {
            Some((full, _)) => full.slice_ref(part),
            None => Bytes::copy_from_slice(part),
        }
    }

    /// The next row begins a new chunk.
    pub(super) fn close(&mut self) {
        let open = std::mem::take(&mut self.open);
        if !open.is_empty() {
            let bytes = open.capacity();
            self.full_bytes += bytes;
            self.full.push_back((open.into(), bytes));
        }
    }

    /// Shares the chunks of a closed arena. Returns by how much their numbers are greater here.
    pub(super) fn adopt(&mut self, other: &Self) -> u32 {
        assert!(other.open.is_empty() && other.first == 0, "the arena is in use");
        self.close();
        let first = self.open_chunk();
        self.full.extend(other.full.iter().cloned());
        self.full_bytes += other.full_bytes;
        first
    }

    /// Drops the oldest full chunks until the rest takes at most so many bytes.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        while self.bytes() > bytes
            && let Some((_, bytes)) = self.full.pop_front()
        {
            self.full_bytes -= bytes;
            self.first += 1;
        }
    }

    /// The number of the chunk that takes the next row, if that fits.
    pub(super) fn open_chunk(&self) -> u32 {
        self.first + self.full.len() as u32
    }

    /// Memory that it takes. Unit: bytes.
    pub(super) fn bytes(&self) -> usize {
        self.full_bytes + self.open.capacity()
    }
}
