//! Hands rows from the threads that read ahead to the store's own thread, which would otherwise read them again.
//!
//! Each view of the file has its own, so a row is never taken for that of another moment.
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use crate::runs::block::row_bytes;

/// Rows that were read and not asked for yet; `None` where the file has none.
#[derive(Default)]
pub(crate) struct Loaded(Mutex<Rows>);

#[derive(Default)]
struct Rows {
    /// Each with the time that its read has waited for the device.
    values: HashMap<Box<[u8]>, (Option<Bytes>, Duration)>,
    /// All that was added since it was last empty. Unit: bytes.
    bytes: usize,
}

/// Rows that the store finds in its memory are never taken. At this size all are dropped. Unit: bytes.
const BYTES_MAX: usize = 2 << 20;
/// What the map and the allocator need for a row. Unit: bytes.
const ROW_EXTRA_BYTES: usize = 128;

impl Loaded {
    pub(crate) fn add(&self, key: &[u8], value: Option<Bytes>, waited: Duration) {
        let bytes = row_bytes(key, value.as_deref()) + ROW_EXTRA_BYTES;
        if bytes > BYTES_MAX / 16 {
            return;
        }
        let mut rows = self.lock();
        if rows.values.is_empty() || rows.bytes + bytes > BYTES_MAX {
            rows.values.clear();
            rows.bytes = 0;
        }
        rows.bytes += bytes;
        rows.values.insert(key.into(), (value, waited));
    }

    pub(crate) fn take(&self, key: &[u8]) -> Option<(Option<Bytes>, Duration)> {
        let mut rows = self.lock();
        // Nearly always, and it saves hashing the key.
        if rows.values.is_empty() {
            return None;
        }
        rows.values.remove(key)
    }

    fn lock(&self) -> MutexGuard<'_, Rows> {
        // Whatever a panic left out is read again.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_rows_take_a_bounded_amount_of_memory() {
        for length in [0, 300, 100_000, 3 << 20] {
            let (loaded, value) = (Loaded::default(), Bytes::from(vec![0; length]));
            (0..50_000_u32).for_each(|n| loaded.add(&n.to_be_bytes(), Some(value.clone()), Duration::ZERO));
            let held = (0..50_000_u32).filter_map(|n| loaded.take(&n.to_be_bytes())).count();
            assert!(held * (length + ROW_EXTRA_BYTES) <= BYTES_MAX, "{held} of {length}");
            assert_eq!(held > 0, length < BYTES_MAX);
        }
    }
}
