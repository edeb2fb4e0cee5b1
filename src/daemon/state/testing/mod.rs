//! Rows in memory, for tests.
#[cfg(test)]
mod newest;
pub mod worst_cases;

#[cfg(test)]
pub(crate) use newest::Newest;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use crate::rows::{RowVisitor, State, StateError, Undo};

#[derive(Default)]
pub struct Rows(pub BTreeMap<Bytes, Bytes>, Undo<Bytes>, BTreeSet<Bytes>);

impl Rows {
    /// Makes scans meet a removed row, as they do in a store until its runs are merged.
    pub fn add_tombstone(&mut self, key: Bytes) {
        self.2.insert(key);
    }
}

impl State for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.0.get(key).cloned())
    }
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        for (key, value) in self.0.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end))) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        let range = (Bound::Included(start), Bound::Excluded(end));
        let mut removed = self.2.range::<[u8], _>(range).map(|key| (key, None)).peekable();
        let mut live = self
            .0
            .range::<[u8], _>(range)
            .map(|(key, value)| (key, Some(value)))
            .peekable();
        let next = || {
            removed
                .next_if(|row| live.peek().is_none_or(|live| row < live))
                .or_else(|| live.next())
        };
        _ = std::iter::from_fn(next).try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
    fn keep(&mut self, _: crate::slice::Slice) {}

    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        let length = value.as_ref().map_or(0, Bytes::len);
        let before = match value {
            Some(value) => self.0.insert(key.clone(), value),
            None => self.0.remove(&key),
        };
        self.1.note(key, length, before);
    }
    fn begin(&mut self) {
        self.1.begin();
    }
    fn made(&self) -> usize {
        self.1.made()
    }
    fn commit(&mut self) {
        self.1.clear();
    }
    fn undo(&mut self) {
        self.1.take_back(&mut self.0);
    }
}
