//! What one answer may look at.
//!
//! A node's thread does nothing else while it reads rows, and a leader that is silent for 300 ms is replaced. So a read ends after
//! so many rows and bytes, whether they are wanted or not: a page may be short or empty and still say where to go on.
use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::knobs;
use crate::rows::{RowVisitor, State, StateError};
use crate::slice::Slice;

/// Rows as one answer reads them: counts all that is looked at, by whatever function.
pub struct Budgeted<'a> {
    state: &'a dyn State,
    rows: Cell<usize>,
    bytes: Cell<usize>,
    rows_max: usize,
    bytes_max: usize,
}

impl<'a> Budgeted<'a> {
    /// For a whole answer.
    pub fn new(state: &'a dyn State) -> Self {
        Self::share(state, 1)
    }

    /// For one of `parts` scans that make an answer together, so that the first leaves something to the last.
    pub fn share(state: &'a dyn State, parts: usize) -> Self {
        Self {
            state,
            rows: Cell::new(0),
            bytes: Cell::new(0),
            rows_max: knobs::look_rows_max() / parts,
            bytes_max: knobs::look_bytes_max() / parts,
        }
    }

    /// Whether the answer has to end here. A scan's row counts once it was visited: the first is always there to be used, so
    /// that each page gets further than the one before.
    pub fn is_spent(&self) -> bool {
        self.rows.get() >= self.rows_max || self.bytes.get() >= self.bytes_max
    }

    /// Rows and bytes looked at.
    #[cfg(any(test, feature = "planted"))]
    pub fn looked_at(&self) -> (usize, usize) {
        (self.rows.get(), self.bytes.get())
    }

    fn count(&self, bytes: usize) {
        self.rows.set(self.rows.get() + 1);
        self.bytes.set(self.bytes.get() + bytes);
    }
}

impl State for Budgeted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let value = self.state.get(key)?;
        self.count(key.len() + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.state.scan(start, end, &mut |row, value| {
            let flow = visit(row, value);
            self.count(row.len() + value.len());
            flow
        })
    }

    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.state.scan_with_removed(start, end, &mut |row, value| {
            let flow = visit(row, value);
            self.count(row.len() + value.map_or(0, Bytes::len));
            flow
        })
    }

    fn key_shortly_before(&self, end: &[u8]) -> Option<Bytes> {
        self.state.key_shortly_before(end)
    }

    fn put(&mut self, _: Bytes, _: Option<Bytes>) {
        unreachable!("{READS_ONLY}");
    }

    fn begin(&mut self) {
        unreachable!("{READS_ONLY}");
    }

    fn made(&self) -> usize {
        0
    }

    fn commit(&mut self) {
        unreachable!("{READS_ONLY}");
    }

    fn undo(&mut self) {
        unreachable!("{READS_ONLY}");
    }

    fn keep(&mut self, _: Slice) {
        unreachable!("{READS_ONLY}");
    }
}

const READS_ONLY: &str = "an answer to a read changes no rows";
