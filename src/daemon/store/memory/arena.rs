//! Rows in memory, one behind the other in large chunks.
//!
//! A row that has an allocation of its own is freed long after it was made, and the allocator then hands out memory that is in no cache of
//! the processor. Appending to a chunk touches memory in order, and a chunk is freed as a whole.
use bytes::Bytes;

use crate::runs::block;

/// Where a row begins. Later rows have greater places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) chunk: u32,
    /// Below [`CHUNK_BYTES_MAX`]. Unit: bytes.
    pub(crate) at: u32,
}

/// Numbered chunks of rows in the format of [`block`].
#[derive(Debug)]
pub(crate) struct Arena {
    full: Vec<Bytes>,
    /// The chunk behind them.
    open: Vec<u8>,
    chunk_bytes: usize,
}

/// Unit: bytes.
pub(crate) const CHUNK_BYTES_MAX: usize = 256 << 10;

impl Arena {
    /// Rows that are longer than `chunk_bytes` get a chunk of their own.
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        Self {
            full: Vec::new(),
            open: Vec::new(),
            chunk_bytes: chunk_bytes.min(CHUNK_BYTES_MAX),
        }
    }

    pub(crate) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Place {
        let length = block::row_bytes(key, value);
        if self.open.len() + length > self.open.capacity() {
            self.close();
            // A row that fills most of a chunk would leave the rest of it unused.
            let is_long = length > self.chunk_bytes / 8;
            self.open = Vec::with_capacity(if is_long { length } else { self.chunk_bytes });
        }
        let place = Place {
            chunk: self.full.len() as u32,
            at: self.open.len() as u32,
        };
        block::push(&mut self.open, key, value);
        place
    }

    /// The key and the value of a row.
    pub(crate) fn row(&self, place: Place) -> (&[u8], Option<&[u8]>) {
        let chunk = self.full.get(place.chunk as usize).map_or(&self.open[..], |full| full);
        block::next(&mut &chunk[place.at as usize..]).expect("a row was pushed there")
    }

    /// A part of the row at `place`. It keeps the row's whole chunk in memory, and saves a copy.
    pub(crate) fn share(&self, place: Place, part: &[u8]) -> Bytes {
        match self.full.get(place.chunk as usize) {
            Some(full) => full.slice_ref(part),
            None => Bytes::copy_from_slice(part),
        }
    }

    /// The next row begins a new chunk.
    pub(crate) fn close(&mut self) {
        let open = std::mem::take(&mut self.open);
        if !open.is_empty() {
            self.full.push(open.into());
        }
    }
}
