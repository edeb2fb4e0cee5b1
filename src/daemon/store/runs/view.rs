//! The rows of the state file as they are in one moment.
//!
//! A get looks at its key's note and at one line of several Bloom filters, and none of them is in the processor's cache. It *touches* them in
//! a loop, so that the processor fetches them together: first the note and the summaries, then the filters of the runs that those leave open.
//! Prefetch instructions were no faster: most of the wait is for the translation of addresses, and they wait for that too.
use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;

use super::block::{self, Sealed};
use super::empty_range::EmptyRange;
use super::filter::{Bloom, Filter, Filters, Known};
use super::levels::{Levels, Run};
use super::ranges::Ranges;
use super::summary::Summary;
use crate::direct_read::loaded::Loaded;
use crate::direct_read::row_shortcut::RowNote;
use crate::direct_read::sections::Section;
use crate::layout::{LEVELS_KEY, ReadFault, Table};
use crate::pages::tables::{File, View};
use crate::runs::{LAST, MergedRows, Reading, ScanHints, beginning, covering, section};
use isx_protocol::codec;

/// All rows, whatever is written afterwards. The pages that it sees stay taken.
pub(crate) struct StateView {
    blocks: Arc<View>,
    /// One, and another for each merge under way.
    parts: Vec<Part>,
    /// What other threads have read from this view for the store's own thread.
    pub(crate) loaded: Loaded,
    /// Size of all runs. Unit: bytes.
    pub(crate) stored_bytes: u64,
    /// Memory that filters took in that moment. Unit: bytes.
    pub(crate) filter_bytes: usize,
}

/// The rows of some keys: those behind the part before it, and before the next one.
struct Part {
    start: Bytes,
    /// Newest first.
    layers: Vec<Layer>,
    /// One for each layer.
    gates: Vec<Gate>,
    /// Each with a bit for each layer that it covers.
    summaries: Vec<(Summary, u128)>,
    /// Keys of which it is not known what they should hold.
    unknown: Ranges,
}

/// All that a get looks at of a layer which it passes by.
struct Gate {
    run: u64,
    bloom: Bloom,
    hides: bool,
}

struct Layer {
    run: Run,
    filter: Option<Arc<Filter>>,
    empty: Arc<EmptyRange>,
}

impl StateView {
    pub(crate) fn new(file: &File, filters: &Filters) -> Result<Self, ReadFault> {
        let [about, blocks] = file.views([Table::About, Table::Blocks])?;
        let levels = read_levels(&about)?;
        let layer = |run: &Run| Layer {
            filter: filters.of(run.number),
            run: run.clone(),
            empty: Arc::default(),
        };
        let gate = |Layer { run, filter, .. }: &Layer| Gate {
            run: run.number,
            bloom: filter.as_ref().map(|filter| filter.whole(&LAST)).unwrap_or_default(),
            hides: !run.lost.is_empty() || !run.clears.is_empty(),
        };
        let summaries = filters.summaries();
        let part = |(start, runs): (Bytes, Vec<&Run>)| {
            let mut unknown = Ranges::default();
            for run in runs.iter().rev() {
                unknown.remove_all(&run.clears);
                unknown.add_all(&run.lost);
            }
            let numbers: Vec<u64> = runs.iter().map(|run| run.number).collect();
            let layers: Vec<Layer> = runs.into_iter().map(layer).collect();
            Part {
                start,
                gates: layers.iter().map(gate).collect(),
                summaries: summaries.over(&numbers),
                layers,
                unknown,
            }
        };
        Ok(Self {
            blocks: Arc::new(blocks),
            loaded: Loaded::default(),
            stored_bytes: levels.bytes(),
            filter_bytes: filters.bytes(),
            parts: levels.parts().into_iter().map(part).collect(),
        })
    }

    /// Memory that the notes of rows take, or will after they have grown once more. Unit: bytes.
    pub(crate) fn notes_bytes(&self) -> usize {
        self.blocks.row_shortcuts().map_or(0, |rows| rows.next_bytes())
    }

    /// The value of a row; `hash` is that of its key.
    pub(crate) fn get(&self, key: &[u8], hash: u64) -> Result<Option<Bytes>, ReadFault> {
        let Some(part) = self.parts.iter().rev().find(|part| part.start.as_ref() <= key) else {
            return Ok(None);
        };
        let touch = || part.summaries.iter().fold(0, |all, (one, _)| all | one.touch(hash));
        let note = self.blocks.row_shortcuts().and_then(|rows| rows.find(hash, touch));
        let noted = note.and_then(|note| part.gates.iter().rposition(|gate| note.is_of(gate.run)));
        let ruled_out = part.summaries.iter().filter(|(summary, _)| !summary.may_hold(hash));
        let ruled_out = ruled_out.fold(0, |all, (_, layers)| all | layers);
        let is_open = |at: usize| ruled_out.unbounded_shr(at as u32) & 1 == 0;
        let newer = (0..noted.unwrap_or(part.gates.len())).filter(|&at| is_open(at));
        black_box(newer.fold(0, |all, at| all | part.gates[at].bloom.touch(hash)));
        for (at, (gate, layer @ Layer { run, .. })) in part.gates.iter().zip(&part.layers).enumerate() {
            // The noted run's own filter would nearly always agree.
            if noted == Some(at)
                && let Some(value) = note.and_then(|note| self.get_noted(note, gate.run, key))
            {
                return Ok(value);
            }
            if is_open(at)
                && gate.bloom.may_hold(hash)
                && run.has_rows()
                && let Some(value) = self.get_in(layer, note.filter(|_| noted != Some(at)), key, hash)?
            {
                return Ok(value);
            }
            if gate.hides && run.lost.contains(key) {
                return Err(ReadFault::Checksum {
                    key: Bytes::copy_from_slice(key),
                });
            }
            if gate.hides && run.clears.contains(key) {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Whether a get of this key could return anything but "no row". It reads only filters.
    pub(crate) fn may_hold(&self, key: &[u8], hash: u64) -> bool {
        let Some(part) = self.parts.iter().rev().find(|part| part.start.as_ref() <= key) else {
            return false;
        };
        part.gates
            .iter()
            .zip(&part.layers)
            .any(|(gate, Layer { run, filter, .. })| {
                let passes = || {
                    let stretch = filter.as_ref().and_then(|filter| filter.covering(key));
                    stretch.is_none_or(|stretch| stretch.may_hold(hash))
                };
                gate.bloom.may_hold(hash) && run.has_rows() && passes() || gate.hides && run.lost.contains(key)
            })
    }

    /// The row that a note leads to, if it is this key's in this run.
    fn get_noted(&self, note: RowNote, run: u64, key: &[u8]) -> Option<Option<Bytes>> {
        self.blocks.noted(note, |mut rows| {
            let row = Sealed::next(&mut rows, run).filter(|row| row.key == key && row.is_sound())?;
            Some(row.value.map(Bytes::copy_from_slice))
        })
    }

    /// What one run says of a key; `None` where it says nothing.
    fn get_in(
        &self,
        layer: &Layer,
        note: Option<RowNote>,
        key: &[u8],
        hash: u64,
    ) -> Result<Option<Option<Bytes>>, ReadFault> {
        let run = layer.run.number;
        let value = |row: Sealed<'_>| row.value.map(Bytes::copy_from_slice);
        let noted = note.filter(|note| note.is_of(run));
        if let Some(value) = noted.and_then(|note| self.get_noted(note, run, key)) {
            return Ok(Some(value));
        }
        let stretch = layer.filter.as_ref().and_then(|filter| filter.covering(key));
        if stretch.is_some_and(|stretch| !stretch.may_hold(hash)) {
            return Ok(None);
        }
        let in_section = |section: &Section, rows: &[u8]| match block::find(rows, run, key) {
            Some(row) => row.is_sound().then(|| Some(value(row))),
            None => section.is_whole(rows, run).then_some(None),
        };
        let in_block = |content: &[u8]| Some(block::find(block::split(content)?.0, run, key).map(value));
        let found = match stretch.map_or(Known::Nothing, |stretch| stretch.place(key)) {
            Known::In { start, sections } => match section(&self.blocks, run, (start, sections), key, in_section) {
                None => beginning(&self.blocks, run, start, key, in_block)?,
                found => found,
            },
            Known::Nothing => None,
        };
        // Where it is damaged, the search among all blocks says so.
        found.map_or_else(|| covering(&self.blocks, run, key, |_, content| in_block(content)), Ok)
    }

    /// The last key below `end` at which a block of any run starts. It skips damage, which the following scan reports.
    pub(crate) fn last_block_start(&self, end: &[u8]) -> Option<Bytes> {
        let part = self.parts.iter().rfind(|part| &part.start[..] < end)?;
        let below = isx_protocol::key::just_below(end);
        let runs = part.layers.iter().filter(|layer| layer.run.has_rows());
        let starts = runs.filter_map(|layer| {
            if let Some(Known::In { start, .. }) = layer.filter.as_ref().map(|filter| filter.place(&below)) {
                return Some(Bytes::copy_from_slice(start));
            }
            covering(&self.blocks, layer.run.number, &below, |start, _| {
                Some(Bytes::copy_from_slice(start))
            })
            .ok()
        });
        starts.chain([part.start.clone()]).max()
    }

    /// Rows with `start <= key < end`, in order.
    pub(crate) fn range(&self, start: &[u8], end: &[u8], reading: Reading) -> StateRows {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        let mut parts = VecDeque::new();
        for (number, part) in self.parts.iter().enumerate() {
            let behind = self.parts.get(number + 1).map_or(LAST, |next| next.start.clone());
            let (from, to) = (start.clone().max(part.start.clone()), end.clone().min(behind));
            if from >= to {
                continue;
            }
            // The rows of a removed replica stay in older runs until a merge, and a scan would read them all.
            let clears_all = |layer: &Layer| layer.run.clears.iter().any(|(start, end)| *start <= from && to <= *end);
            let count = part
                .layers
                .iter()
                .position(clears_all)
                .map_or(part.layers.len(), |last| last + 1);
            let runs = part.layers[..count].iter().map(|Layer { run, filter, empty }| {
                let hints = match reading {
                    Reading::Sections => ScanHints {
                        filter: filter.clone(),
                        empty: Some(empty.clone()),
                    },
                    Reading::Blocks => ScanHints::default(),
                };
                (run, run.hides().within(&from, &to), hints)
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
pub(crate) struct StateRows {
    parts: VecDeque<PartRows>,
}

struct PartRows {
    rows: MergedRows,
    /// From each of these on something is not known.
    unknown: VecDeque<Bytes>,
}

impl Iterator for StateRows {
    type Item = Result<(Bytes, Option<Bytes>), ReadFault>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let part = self.parts.front_mut()?;
            let row = part.rows.step().map(|()| part.rows.row());
            let is_unknown = |unknown: &Bytes| !matches!(&row, Ok(Some(row)) if row.key < &unknown[..]);
            if let Some(key) = part.unknown.front().filter(|unknown| is_unknown(unknown)).cloned() {
                self.parts.clear();
                return Some(Err(ReadFault::Checksum { key }));
            }
            match row {
                Ok(Some(Sealed { key, value, .. })) => {
                    return Some(Ok((Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))));
                }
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
pub(crate) fn read_levels(about: &View) -> Result<Levels, ReadFault> {
    match about.get(&LEVELS_KEY)? {
        Some(row) => codec::decode(&row).map_err(|error| ReadFault::Failed(error.into())),
        None => Ok(Levels::default()),
    }
}
