//! Lets a scan skip a run without reading it.
//!
//! Bloom filters do not help a scan, so it reads a section of every run. A query that jumps over deleted entries makes many short scans
//! close together, and most runs have no row there.
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The last range in which a scan found no row of a run. Runs are immutable, so it never becomes wrong.
#[derive(Default)]
pub(crate) struct EmptyRange(Mutex<Bounds>);

#[derive(Default)]
struct Bounds {
    start: Vec<u8>,
    end: Vec<u8>,
}

impl EmptyRange {
    /// Whether the run is known to have no row with `from <= key < to`.
    pub(super) fn covers(&self, from: &[u8], to: &[u8]) -> bool {
        let bounds = self.lock();
        *bounds.start <= *from && *to <= *bounds.end
    }

    /// Records that the run has no row with `after < key < end`.
    pub(super) fn set(&self, after: &[u8], end: &[u8]) {
        let mut bounds = self.lock();
        after.clone_into(&mut bounds.start);
        bounds.start.push(0);
        end.clone_into(&mut bounds.end);
    }

    fn lock(&self) -> MutexGuard<'_, Bounds> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
