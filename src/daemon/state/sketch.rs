//! Rows as they would be after a change that is not made: how a dry run takes the code of the real one.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::rows::{State, StateError, Undo};
use crate::slice::Slice;

/// What is put stays here; the rows below are only read.
pub struct Sketch<'a> {
    below: &'a dyn State,
    put: BTreeMap<Bytes, Option<Bytes>>,
    undo: Undo<Option<Bytes>>,
}

impl<'a> Sketch<'a> {
    /// Nothing is changed yet.
    pub fn over(below: &'a dyn State) -> Self {
        Self {
            below,
            put: BTreeMap::new(),
            undo: Undo::default(),
        }
    }

    /// The changes within these ranges of rows.
    pub fn into_changes(mut self, ranges: &[(Bytes, Bytes)]) -> RowChanges {
        self.put
            .retain(|row, _| ranges.iter().any(|(start, end)| start <= row && row < end));
        RowChanges(self.put)
    }
}

/// The new value of each changed row, or `None` if it was removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RowChanges(pub BTreeMap<Bytes, Option<Bytes>>);

impl RowChanges {
    /// Merges the changes into rows that come in key order.
    pub fn over<I>(self, rows: I) -> impl Iterator<Item = I::Item>
    where
        I: Iterator<Item = Result<(Bytes, Bytes), StateError>>,
    {
        let (mut changes, mut rows) = (self.0.into_iter().peekable(), rows.peekable());
        std::iter::from_fn(move || {
            loop {
                let is_due = |(changed, _): &(Bytes, _)| match rows.peek() {
                    Some(row) => row.as_ref().is_ok_and(|(key, _)| changed <= key),
                    None => true,
                };
                let Some((changed, value)) = changes.next_if(is_due) else {
                    return rows.next();
                };
                rows.next_if(|row| row.as_ref().is_ok_and(|(key, _)| *key == changed));
                if let Some(value) = value {
                    return Some(Ok((changed, value)));
                }
            }
        })
    }
}

impl State for Sketch<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        match self.put.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.below.get(key),
        }
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        if start >= end {
            return Ok(());
        }
        let within = (std::ops::Bound::Included(start), std::ops::Bound::Excluded(end));
        let mut put = self.put.range::<[u8], _>(within).peekable();
        let mut flow = ControlFlow::Continue(());
        self.below.scan(start, end, &mut |row, value| {
            while let Some((new, value)) = put.next_if(|(new, _)| *new < row) {
                if let Some(value) = value {
                    flow = visit(new, value);
                }
                if flow.is_break() {
                    return flow;
                }
            }
            flow = match put.next_if(|(new, _)| *new == row) {
                Some((_, Some(value))) => visit(row, value),
                Some((_, None)) => ControlFlow::Continue(()),
                None => visit(row, value),
            };
            flow
        })?;
        for (row, value) in put {
            if flow.is_break() {
                break;
            }
            if let Some(value) = value {
                flow = visit(row, value);
            }
        }
        Ok(())
    }

    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        let length = value.as_ref().map_or(0, Bytes::len);
        let before = self.put.insert(key.clone(), value);
        self.undo.note(key, length, before);
    }

    fn begin(&mut self) {
        self.undo.begin();
    }

    fn made(&self) -> usize {
        self.undo.made()
    }

    fn commit(&mut self) {
        self.undo.clear();
    }

    fn undo(&mut self) {
        self.undo.take_back(&mut self.put);
    }

    /// Rows that do not exist are never compared.
    fn keep(&mut self, _: Slice) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Rows;

    fn rows(state: &dyn State, most: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut found = Vec::new();
        let mut visit = |row: &Bytes, value: &Bytes| {
            found.push((row.to_vec(), value.to_vec()));
            match found.len() < most {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        state.scan(b"a", b"x", &mut visit).expect("sound rows");
        found
    }

    /// Whatever is put where, a scan of the sketch is one of rows that were really changed, and the rows below stay.
    #[test]
    fn it_reads_like_rows_that_were_changed() {
        let mut below = Rows::default();
        for row in ["b", "d", "f"] {
            below.put(Bytes::from(row), Some(Bytes::from("old")));
        }
        let untouched = rows(&below, 9);
        for changed in ["a", "b", "c", "d", "e", "f", "g"] {
            for also in ["a", "b", "d", "f", "g"] {
                let mut really = Rows::default();
                for row in ["b", "d", "f"] {
                    really.put(Bytes::from(row), Some(Bytes::from("old")));
                }
                let mut sketch = Sketch::over(&below);
                for state in [&mut really as &mut dyn State, &mut sketch] {
                    state.put(Bytes::from(changed), Some(Bytes::from("new")));
                    state.put(Bytes::from(also), None);
                }
                for most in 1..6 {
                    assert_eq!(rows(&sketch, most), rows(&really, most), "{changed}, without {also}");
                }
                assert_eq!(sketch.get(b"d"), really.get(b"d"));
                let old = untouched
                    .iter()
                    .map(|(row, value)| Ok((row.clone().into(), value.clone().into())));
                let merged = sketch.into_changes(&[("a".into(), "x".into())]).over(old).flatten();
                let merged = Vec::from_iter(merged.map(|(row, value)| (row.to_vec(), value.to_vec())));
                assert_eq!(merged, rows(&really, 9));
            }
        }
        assert_eq!(rows(&below, 9), untouched);
    }
}
