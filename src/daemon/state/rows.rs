//! The applied rows, as apply and reads see them.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::slice::Slice;

/// Takes a key and its value, or `None` for a row that was removed.
pub type RowVisitor<'a> = dyn FnMut(&Bytes, Option<&Bytes>) -> ControlFlow<()> + 'a;

/// Applied rows: the memtable over the state file. The driver gives it to each step.
pub trait State {
    /// The value of a row. The store has checked its checksum.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError>;

    /// Visits rows with `start <= key < end` in key order until told to stop.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError>;

    /// Like [`State::scan`], but also visits the removed rows that the store has to step over, so that the caller can bound its
    /// work. Those differ between replicas, so no result of apply may depend on them.
    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.scan(start, end, &mut |key, value| visit(key, Some(value)))
    }

    /// A key below `end` from which a scan reaches `end` after few rows. It only affects the cost of [`State::scan_backward`].
    fn key_shortly_before(&self, _end: &[u8]) -> Option<Bytes> {
        None
    }

    /// Like [`State::scan_with_removed`], from the last row to the first. It reverses short forward scans.
    fn scan_backward(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        let mut end = Bytes::copy_from_slice(end);
        while start < &end[..] {
            let near = self
                .key_shortly_before(&end)
                .filter(|key| (start..&end[..]).contains(&&key[..]));
            let from = near.unwrap_or_else(|| Bytes::copy_from_slice(start));
            let mut rows = Vec::new();
            self.scan_with_removed(&from, &end, &mut |key, value| {
                rows.push((key.clone(), value.cloned()));
                ControlFlow::Continue(())
            })?;
            if rows
                .iter()
                .rev()
                .any(|(key, value)| visit(key, value.as_ref()).is_break())
            {
                break;
            }
            end = from;
        }
        Ok(())
    }

    /// Sets a row, or removes it (`None`). Visible at once; on disk with the next checkpoint, until then the log has it.
    fn put(&mut self, key: Bytes, value: Option<Bytes>);

    /// From here on what is put is counted and can be taken back, until `commit` or `undo`.
    fn begin(&mut self);

    /// Keys and values put since `begin`. Unit: bytes.
    fn made(&self) -> usize;

    /// Counts [work](crate::work) that the rows do not show, such as a search by many single reads.
    fn charge(&self, _work: u64) {}

    /// Whether the entry has done as much work as it may, so that it must leave out its next item.
    fn is_spent(&self) -> bool {
        false
    }

    /// What was put since `begin` stays.
    fn commit(&mut self);

    /// Takes back what was put since `begin`.
    fn undo(&mut self);

    /// Keeps these rows exactly as they are now, whatever is put afterwards, for `Effect::HashSlice`.
    fn keep(&mut self, slice: Slice);
}

/// What was put into rows since [`State::begin`], for a state that keeps them in a map: `V` is what the map had.
#[derive(Debug)]
pub struct Undo<V> {
    is_begun: bool,
    made: usize,
    before: Vec<(Bytes, Option<V>)>,
}

/// Room that is kept from one entry to the next. Unit: rows.
const UNDO_ROWS_KEPT: usize = 1_024;

impl<V> Default for Undo<V> {
    fn default() -> Self {
        Self {
            is_begun: false,
            made: 0,
            before: Vec::new(),
        }
    }
}

impl<V> Undo<V> {
    /// Begins anew.
    pub fn begin(&mut self) {
        self.clear();
        self.is_begun = true;
    }

    /// Ends, and keeps what was put.
    pub fn clear(&mut self) {
        (self.is_begun, self.made) = (false, 0);
        self.before.clear();
        self.before.shrink_to(UNDO_ROWS_KEPT);
    }

    /// A row was put; `before`: what the map had in its place.
    pub fn note(&mut self, key: Bytes, length: usize, before: Option<V>) {
        if self.is_begun {
            self.made += key.len() + length;
            self.before.push((key, before));
        }
    }

    /// Keys and values put. Unit: bytes.
    pub fn made(&self) -> usize {
        self.made
    }

    /// The last row that was put and is not taken back yet, with what the map had in its place.
    pub fn pop(&mut self) -> Option<(Bytes, Option<V>)> {
        self.before.pop()
    }

    /// Whether it has begun and not ended.
    pub fn is_begun(&self) -> bool {
        self.is_begun
    }

    /// Ends, and puts back what the map had.
    pub fn take_back(&mut self, map: &mut BTreeMap<Bytes, V>) {
        while let Some((key, before)) = self.pop() {
            match before {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        self.clear();
    }
}

/// A row could not be read. It depends on this machine, so the node must stop rather than diverge.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The checksum of a row does not match its key and value.
    #[error("row {key} in the state file fails its checksum")]
    Checksum {
        /// The row, printable.
        key: String,
    },
    /// The file could not be read.
    #[error("reading the state file failed: {0}")]
    Io(String),
    /// A row or an entry is whole and says nothing to this build, or applying it failed. It is likely the same on every copy.
    #[error("{0}")]
    Malformed(String),
}
