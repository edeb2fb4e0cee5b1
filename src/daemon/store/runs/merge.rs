//! Runs become one, a piece at a time, beside everything else that is written.
//!
//! Each piece is one transaction: it adds blocks to the new run, takes away those of the old runs that it is through with, and says how far
//! it has come. Pieces are not synced one by one, and a crash takes back those that were not: the file is whole after every one of them.
use std::sync::Arc;

use super::filter::{Filters, Stretch};
use super::levels::Levels;
use crate::layout::{Cause, LEVELS_KEY, ReadFault, Table};
use crate::pages::tables::{File, Tables};
use crate::runs::{LAST, MergedRows, RunWriter, ScanHints, Sizes, block_key};

/// A base gets Bloom filters while it is smaller than so many times the memory for them.
const FILTERED_BASE: u64 = 8;

/// The merge that is worked on.
pub(crate) struct Merge {
    rows: MergedRows,
    writer: RunWriter,
    /// Nothing is older than what is merged: removals need not be remembered.
    is_base: bool,
    /// Written since it last ended a block and a stretch. Unit: bytes.
    uncut: usize,
    sizes: Sizes,
}

impl Merge {
    /// Goes on with the merge that is under way.
    pub(crate) fn new(file: &File, levels: &mut Levels, filters: &Filters, sizes: Sizes) -> Result<Self, ReadFault> {
        let blocks = Arc::new(file.view(Table::Blocks)?);
        let (runs, is_base) = levels.merged();
        let runs: Vec<_> = runs.into_iter().cloned().collect();
        let merging = levels.merging().expect("a merge was begun");
        let rows = MergedRows::new(
            &blocks,
            runs.iter().map(|run| (run, run.hides(), ScanHints::default())),
            &merging.done,
            &LAST,
        );
        let is_small = runs.iter().map(|run| run.bytes).sum::<u64>() < FILTERED_BASE * sizes.filters as u64;
        let mut writer = RunWriter::new(merging.into.number, merging.done.clone(), !is_base || is_small, sizes);
        writer.bytes = merging.into.bytes;
        if !is_base && merging.done.is_empty() {
            writer.whole = Some(filters.bloom_for(runs.iter().map(|run| run.number)));
        }
        Ok(Self {
            rows,
            writer,
            is_base,
            uncut: 0,
            sizes,
        })
    }

    /// Whether all that it has done is in the file, so that it may be dropped and made anew.
    pub(crate) fn is_cut(&self) -> bool {
        self.uncut == 0
    }

    /// Does the next piece. Returns the bytes that it took in the file, and whether it was the last. One that is `cut` ends its last block and its
    /// stretch. So does every few: gets read whole blocks where the new run has no stretch yet.
    pub(crate) fn piece(
        &mut self,
        cut: bool,
        levels: &mut Levels,
        tables: &mut Tables<'_>,
    ) -> Result<(usize, bool), Cause> {
        let cut = cut || self.uncut + self.sizes.piece >= self.sizes.synced;
        let mut bytes = 0;
        while bytes < self.sizes.piece {
            self.reading(levels, MergedRows::step)?;
            let Some(row) = self.rows.row() else { break };
            bytes += row.key.len() + row.value.map_or(0, <[u8]>::len);
            if row.value.is_some() || !self.is_base {
                self.writer.copy(row);
            }
        }
        let is_last = self.rows.row().is_none();
        if is_last {
            self.writer.end();
        } else if cut {
            let next = self.reading(levels, MergedRows::next_key)?;
            self.writer.cut(&next.unwrap_or(LAST));
            self.writer.stretch();
        }
        let merging = levels.merging().expect("a merge is under way");
        for (place, bytes) in self.rows.take_passed(self.writer.start()) {
            tables.remove(Table::Blocks, &place)?;
            merging.passed += bytes as u64;
        }
        self.uncut = if cut {
            0
        } else {
            self.uncut + bytes.max(self.sizes.piece)
        };
        merging.done = self.writer.start().clone();
        merging.into.bytes = self.writer.bytes;
        if is_last {
            for run in levels.end() {
                remove(run, tables)?;
            }
        }
        let written = self.writer.write(tables)?;
        write_levels(levels, tables)?;
        Ok((written, is_last))
    }

    /// Lets go of the file as it was, so that the pages of merged blocks can be used again.
    pub(crate) fn renew(&mut self, file: &File) -> Result<(), ReadFault> {
        self.rows.renew(&Arc::new(file.view(Table::Blocks)?));
        Ok(())
    }

    /// The filters that the last piece has written.
    pub(crate) fn take_stretches(&mut self) -> Vec<Stretch> {
        self.writer.take_stretches()
    }

    /// Reads on, over what is damaged: what is not known stays unknown, until a new copy of its shard hides it.
    fn reading<T>(
        &mut self,
        levels: &mut Levels,
        read: impl Fn(&mut MergedRows) -> Result<T, (usize, ReadFault)>,
    ) -> Result<T, Cause> {
        loop {
            match read(&mut self.rows) {
                Ok(read) => return Ok(read),
                Err((source, ReadFault::Checksum { key })) => {
                    tracing::warn!("rows from {} on fail their checksum", key.escape_ascii());
                    let lost = self.rows.skip_lost(source)?;
                    let merging = levels.merging().expect("a merge is under way");
                    merging.into.lost.add_all(&lost);
                }
                Err((_, failed)) => return Err(failed.into()),
            }
        }
    }
}

/// Takes away what is left of a run.
pub(crate) fn remove(run: u64, tables: &mut Tables<'_>) -> Result<(), Cause> {
    let (start, end) = (block_key(run, &[]), block_key(run + 1, &[]));
    tables.remove_range(Table::Blocks, &start, &end)?;
    tables.remove_range(Table::Filters, &start, &end)
}

/// Writes what the file says of its runs.
pub(crate) fn write_levels(levels: &Levels, tables: &mut Tables<'_>) -> Result<(), Cause> {
    levels.check()?;
    tables.put(Table::About, &LEVELS_KEY, &postcard::to_stdvec(levels)?)
}

/// What an open file says of its runs: those that count, with their filters, and those that were never finished.
pub(crate) fn open(file: &File, sizes: Sizes) -> Result<(Levels, Filters, Vec<u64>), ReadFault> {
    let [about, blocks, stretches] = file.views([Table::About, Table::Blocks, Table::Filters])?;
    let mut levels = super::view::read_levels(&about)?;
    let (filters, mut left) = (Filters::new(sizes.filters), Vec::new());
    let mut from = block_key(0, &[]);
    while let Some(key) = blocks.key_behind(&from, &block_key(u64::MAX, &[]), 0)? {
        let run = key.first_chunk().map(|number| u64::from_be_bytes(*number));
        let run = run.ok_or(ReadFault::Checksum { key })?;
        if !levels.has(run) {
            left.push(run);
        }
        levels.seen(run);
        from = block_key(run + 1, &[]);
    }
    for run in levels.numbers() {
        for row in stretches.range(&block_key(run, &[]), &block_key(run + 1, &[]))? {
            // Reads work without a filter, only more slowly.
            match row.map(|(_, row)| isx_protocol::codec::decode(&row)) {
                Ok(Ok(stretch)) => filters.add(run, stretch),
                Ok(Err(_)) | Err(ReadFault::Checksum { .. }) => {}
                // redb does not get past a damaged page: it would fail there for ever.
                Err(ReadFault::Failed(_)) => break,
            }
        }
    }
    Ok((levels, filters, left))
}
