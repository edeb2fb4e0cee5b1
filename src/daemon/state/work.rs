//! Counts the work of applying an entry. Every row that a command touches passes through [`Metered`], so no command escapes it.
//!
//! The unit of work is about a nanosecond of the core's thread.
use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::rows::{RowVisitor, State, StateError};
use crate::slice::Slice;

/// A write, a message or a timer of ordinary size, with all that follows from it in the node's memory.
pub const ITEM: u64 = 12_000;
/// Each byte of a command is parsed and checked.
pub const COMMAND_BYTE: u64 = 2;
/// Each row that is read.
pub const READ: u64 = 500;
const PUT: u64 = 4_000;

/// What an entry has cost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Work {
    pub spent: u64,
    /// The entry has left some of its items undone.
    pub is_cut: bool,
}

/// Rows that count the work of one entry.
///
/// Where an entry ends is a stored format, so that count has only what a later release cannot optimize away: the rows that are written
/// or scanned, the largest row that each item reads, and what is [charged](State::charge).
pub(crate) struct Metered<'a> {
    state: &'a mut dyn State,
    limit: u64,
    counted: Cell<u64>,
    largest_read: Cell<u64>,
    /// The work of all other reads, which only bounds turns.
    uncounted: Cell<u64>,
    is_cut: Cell<bool>,
}

impl<'a> Metered<'a> {
    pub(crate) fn new(state: &'a mut dyn State, limit: u64) -> Self {
        Self {
            state,
            limit,
            counted: Cell::new(0),
            largest_read: Cell::new(0),
            uncounted: Cell::new(0),
            is_cut: Cell::new(false),
        }
    }

    pub(crate) fn work(&self) -> Work {
        Work {
            spent: self.counted.get() + self.largest_read.get() + self.uncounted.get(),
            is_cut: self.is_cut.get(),
        }
    }

    fn count_scanned(&self, key: &Bytes, value: Option<&Bytes>) {
        match value {
            Some(value) => self.charge(READ + (key.len() + value.len()) as u64),
            // Removed rows differ between replicas.
            None => self.uncounted.update(|work| work + READ),
        }
    }
}

impl State for Metered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let value = self.state.get(key)?;
        let bytes = value.as_ref().map_or(0, Bytes::len) as u64;
        self.largest_read.update(|largest| largest.max(bytes));
        self.uncounted.update(|work| work + READ);
        Ok(value)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.state.scan(start, end, &mut |key, value| {
            self.count_scanned(key, Some(value));
            visit(key, value)
        })
    }

    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.state.scan_with_removed(start, end, &mut |key, value| {
            self.count_scanned(key, value);
            visit(key, value)
        })
    }

    /// How far the store reads ahead differs between replicas, so only the visited rows count.
    fn scan_backward(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.state.scan_backward(start, end, &mut |key, value| {
            self.count_scanned(key, value);
            visit(key, value)
        })
    }

    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        self.charge(PUT + (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64);
        self.state.put(key, value);
    }

    fn charge(&self, work: u64) {
        self.counted.update(|counted| counted + work);
    }

    fn is_spent(&self) -> bool {
        self.charge(self.largest_read.take());
        self.is_cut.set(self.counted.get() > self.limit);
        self.is_cut.get()
    }

    fn begin(&mut self) {
        self.state.begin();
    }

    fn made(&self) -> usize {
        self.state.made()
    }

    fn commit(&mut self) {
        self.state.commit();
    }

    fn undo(&mut self) {
        self.state.undo();
    }

    fn keep(&mut self, slice: Slice) {
        self.state.keep(slice);
    }
}
