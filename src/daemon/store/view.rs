//! The rows of the state file as they are in one moment.
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::block;
use super::filter::{Bloom, Filter, Filters, Known};
use super::layout::{LEVELS_KEY, ReadFault, Table};
use super::levels::{Levels, Run};
use super::ranges::Ranges;
use super::runs::{LAST, MergedRows, Reading, beginning, covering, section};
use super::tables::{File, View};
use isx_protocol::codec;

/// All rows, whatever is written afterwards. The pages that it sees stay taken.
pub(super) struct StateView {
    blocks: Arc<View>,
    /// One, and another for each merge under way.
    parts: Vec<Part>,
}

/// The rows of some keys: those behind the part before it, and before the next one.
struct Part {
    start: Bytes,
    /// Newest first.
    layers: Vec<Layer>,
    /// Keys of which it is not known what they should hold.
    unknown: Ranges,
}

struct Layer {
    run: Run,
    filter: Option<Arc<Filter>>,
    bloom: Bloom,
}

impl StateView {
    pub(super) fn new(file: &File, filters: &Filters) -> Result<Self, ReadFault> {
        let [about, blocks] = file.views([Table::About, Table::Blocks])?;
        let levels = read_levels(&about)?;
        let layer = |run: &Run| {
            let filter = filters.of(run.number);
            Layer {
                bloom: filter.as_ref().map(|filter| filter.whole(&LAST)).unwrap_or_default(),
                filter,
                run: run.clone(),
            }
        };
        let part = |(start, runs): (Bytes, Vec<&Run>)| {
            let mut unknown = Ranges::default();
            for run in runs.iter().rev() {
                unknown.remove_all(&run.clears);
                unknown.add_all(&run.lost);
            }
            Part {
                start,
                layers: runs.into_iter().map(layer).collect(),
                unknown,
            }
        };
        Ok(Self {
            blocks: Arc::new(blocks),
            parts: levels.parts().into_iter().map(part).collect(),
        })
    }

    /// The value of a row; `hash` is that of its key.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> Result<Option<Bytes>, ReadFault> {
        let part = self.parts.iter().rev().find(|part| part.start.as_ref() <= key);
        let layers = part.map(|part| &part.layers[..]).unwrap_or_default();
        for Layer { run, filter, bloom } in layers {
            if bloom.may_hold(hash) && run.has_rows() {
                let known = filter.as_ref().map_or(Known::Nothing, |filter| filter.find(key, hash));
                if let Some(value) = self.get_in(run.number, known, key)? {
                    return Ok(value);
                }
            }
            if run.lost.contains(key) {
                return Err(ReadFault::Checksum {
                    key: Bytes::copy_from_slice(key),
                });
            }
            if run.clears.contains(key) {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// What one run says of a key; `None` where it says nothing.
    fn get_in(&self, run: u64, known: Known<'_>, key: &[u8]) -> Result<Option<Option<Bytes>>, ReadFault> {
        let in_rows = |rows: &[u8]| block::find(rows, key).map(|value| value.map(Bytes::copy_from_slice));
        let in_block = |content: &[u8]| Some(in_rows(block::split(content)?.0));
        let found = match known {
            Known::Absent => return Ok(None),
            Known::In { start, sections } => {
                match section(&self.blocks, run, (start, sections), key, |_, rows| in_rows(rows)) {
                    None => beginning(&self.blocks, run, start, key, in_block)?,
                    found => found,
                }
            }
            Known::Nothing => None,
        };
        // Where it is damaged, the search among all blocks says so.
        found.map_or_else(|| covering(&self.blocks, run, key, |_, content| in_block(content)), Ok)
    }

    /// Rows with `start <= key < end`, in order.
    pub(super) fn range(&self, start: &[u8], end: &[u8], reading: Reading) -> StateRows {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        let mut parts = VecDeque::new();
        for (number, part) in self.parts.iter().enumerate() {
            let behind = self.parts.get(number + 1).map_or(LAST, |next| next.start.clone());
            let (from, to) = (start.clone().max(part.start.clone()), end.clone().min(behind));
            if from >= to {
                continue;
            }
            let runs = part.layers.iter().map(|Layer { run, filter, .. }| {
                let filter = filter.clone().filter(|_| reading == Reading::Sections);
                (run, run.hides().within(&from, &to), filter)
            });
            parts.push_back(PartRows {
                rows: MergedRows::new(&self.blocks, runs, &from, &to),
                unknown: part
                    .unknown
                    .within(&from, &to)
                    .iter()
                    .map(|(start, _)| start.clone())
                    .collect(),
            });
        }
        StateRows { parts }
    }
}

/// Rows in the order of their keys, each checked. Ends with the first that can't be read.
#[derive(Default)]
pub(super) struct StateRows {
    parts: VecDeque<PartRows>,
}

struct PartRows {
    rows: MergedRows,
    /// From each of these on something is not known.
    unknown: VecDeque<Bytes>,
}

impl Iterator for StateRows {
    type Item = Result<(Bytes, Bytes), ReadFault>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let part = self.parts.front_mut()?;
            let row = part.rows.next();
            let is_unknown = |unknown: &Bytes| !matches!(&row, Ok(Some((key, _))) if key < unknown);
            if let Some(key) = part.unknown.front().filter(|unknown| is_unknown(unknown)).cloned() {
                self.parts.clear();
                return Some(Err(ReadFault::Checksum { key }));
            }
            match row {
                // Copied, or a caller that keeps a short value would keep its whole block.
                Ok(Some((key, Some(value)))) => {
                    return Some(Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value))));
                }
                Ok(Some((_, None))) => {}
                Ok(None) => drop(self.parts.pop_front()),
                Err((_, fault)) => {
                    self.parts.clear();
                    return Some(Err(fault));
                }
            }
        }
    }
}

/// What the file says of its runs.
pub(super) fn read_levels(about: &View) -> Result<Levels, ReadFault> {
    match about.get(&LEVELS_KEY)? {
        Some(row) => codec::decode(&row).map_err(|error| ReadFault::Failed(error.into())),
        None => Ok(Levels::default()),
    }
}
