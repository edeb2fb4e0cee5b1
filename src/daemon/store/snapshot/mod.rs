//! Rows of memtables and file as one ordered sequence.
pub(super) mod area;
pub(super) mod chunk;
pub(super) mod slice;
pub(super) mod staging;

use std::collections::VecDeque;
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;

use super::layout::ReadFault;
use super::memory::memtable::FrozenRows;
use super::runs::view::StateRows;
use isx_state::rows::StateError;

/// Three layers in key order: where two know a row, the upper one is right, and may say that the row is gone.
pub(super) struct Layers<A: Iterator, F: Iterator> {
    active: Peekable<A>,
    frozen: Peekable<F>,
    file: Peekable<StateRows>,
}

impl<A, F> Layers<A, F>
where
    A: Iterator<Item = (Bytes, Option<Bytes>)>,
    F: Iterator<Item = (Bytes, Option<Bytes>)>,
{
    pub(super) fn new(active: A, frozen: F, file: StateRows) -> Self {
        Self {
            active: active.peekable(),
            frozen: frozen.peekable(),
            file: file.peekable(),
        }
    }
}

impl<A, F> Iterator for Layers<A, F>
where
    A: Iterator<Item = (Bytes, Option<Bytes>)>,
    F: Iterator<Item = (Bytes, Option<Bytes>)>,
{
    type Item = Result<(Bytes, Option<Bytes>), ReadFault>;

    fn next(&mut self) -> Option<Self::Item> {
        let file = match self.file.peek() {
            Some(Ok((key, _))) => Some(key),
            Some(Err(_)) => return self.file.next(),
            None => None,
        };
        let active = self.active.peek().map(|(key, _)| key);
        let frozen = self.frozen.peek().map(|(key, _)| key);
        let least = [active, frozen, file].into_iter().flatten().min()?;
        let (of_active, of_frozen, of_file) = (active == Some(least), frozen == Some(least), file == Some(least));
        // All layers step past the key; the upper one's value counts.
        let file = if of_file { self.file.next() } else { None };
        let frozen = if of_frozen { self.frozen.next() } else { None };
        let active = if of_active { self.active.next() } else { None };
        active.or(frozen).map(Ok).or(file)
    }
}

/// The rows of a range as they were when [`super::Store::snapshot`] was called, in key order, checksums verified. Ends
/// with the first error.
#[derive(Default)]
pub struct SnapshotRows {
    /// One range of rows behind the other.
    parts: VecDeque<Part>,
    /// Merges wait while a reader holds this.
    _reader: Option<Arc<()>>,
}

type Part = Layers<std::vec::IntoIter<(Bytes, Option<Bytes>)>, std::iter::Flatten<std::option::IntoIter<FrozenRows>>>;

impl SnapshotRows {
    pub(super) fn new(reader: Arc<()>) -> Self {
        Self {
            parts: VecDeque::new(),
            _reader: Some(reader),
        }
    }

    pub(super) fn push(&mut self, active: Vec<(Bytes, Option<Bytes>)>, frozen: Option<FrozenRows>, file: StateRows) {
        let layers = Layers::new(active.into_iter(), frozen.into_iter().flatten(), file);
        self.parts.push_back(layers);
    }
}

impl Iterator for SnapshotRows {
    type Item = Result<(Bytes, Bytes), StateError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.parts.front_mut()?.next() {
                Some(Ok((key, Some(value)))) => return Some(Ok((key, value))),
                Some(Ok((_, None))) => {}
                Some(Err(fault)) => {
                    self.parts.clear();
                    return Some(Err(fault.into()));
                }
                None => drop(self.parts.pop_front()),
            }
        }
    }
}
