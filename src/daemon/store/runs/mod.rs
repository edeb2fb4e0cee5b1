//! Runs on the disk: how one is written, and how one or several are read in the order of keys.
//!
//! A run is a sequence of blocks in the table of blocks, each under the run's number and the first key that it covers. Every block is checked
//! against its checksum when it is read, and names the key at which the next one begins. Damage is thus told, and told where it is.
pub(super) mod block;
pub(super) mod bloom;
mod empty_range;
pub(super) mod filter;
pub(super) mod keys;
pub(super) mod levels;
pub(super) mod merge;
pub(super) mod ranges;
mod shrink;
pub(super) mod summary;
pub(super) mod view;
pub(super) mod writer;

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use self::block::{END_BYTES, SEAL_BYTES, Sealed};
use self::empty_range::EmptyRange;
use self::filter::{BloomWriter, Filter, Known, Stretch, hash};
use self::keys::Keys;
use self::levels::Run;
use self::ranges::Ranges;
use super::direct_read::sections::{self, Section, SectionWriter, shared_bytes};
use super::layout::{CHECKSUM_BYTES, Cause, ReadFault, Table};
use super::pages::tables::{Checked, Tables, View};
use isx_state::memory::Memory;

/// How large the parts of a run are. The simulator's are small, so that it sees many.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizes {
    /// Room for a block with its key. Unit: bytes.
    pub(super) block: usize,
    /// What a get reads of it. Unit: bytes.
    pub(super) section: usize,
    /// What is written in one transaction. Unit: bytes.
    pub(super) piece: usize,
    /// ... and before the file is synced: the log feels longer syncs. Unit: bytes.
    pub(super) synced: usize,
    /// For each so many bytes of runs, one sync more lies between two durable commits. Unit: bytes.
    pub(super) per_sync: u64,
    /// Runs above the base. Unit: runs.
    pub(super) runs: usize,
    /// Runs of this size together are cheap to merge, and no reason to hurry. Unit: bytes.
    pub(super) slack: u64,
    /// A usual memtable. Unit: bytes.
    pub(super) memtable: usize,
    /// Rows that were read or written lately, and `filters`, which go first. Unit: bytes.
    pub(super) cache: usize,
    /// Notes of rows. The cache of a large store gets what they leave. Unit: bytes.
    pub(super) notes: usize,
    /// Bloom filters and the first keys of blocks. Unit: bytes.
    pub(super) filters: usize,
    /// A reader of an old view holds up merges until this much waits for them. Unit: bytes.
    pub(super) behind: u64,
    /// Decides where keys lie in the row cache. A secret of this process, except in the simulator.
    pub(super) seed: u64,
}

impl Sizes {
    /// For files.
    pub(super) fn real(memory: Memory) -> Self {
        Self {
            // 16 of redb's pages: a value that is longer gets twice as many.
            block: (64 << 10) - 20,
            section: 4_000,
            piece: 512 << 10,
            synced: 2 << 20,
            per_sync: 512 << 20,
            runs: 8,
            slack: 64 << 20,
            behind: 256 << 20,
            // With more memory, the length of the log decides when a checkpoint is due.
            memtable: memory.memtable().min(Memory::USUAL.memtable()) as usize,
            cache: memory.row_cache(),
            notes: memory.large_store(),
            filters: memory.filters(),
            seed: RandomState::new().hash_one(()),
        }
    }

    /// For the simulator.
    pub(super) const SMALL: Self = Self {
        block: 400,
        section: 150,
        piece: 900,
        synced: 2_500,
        per_sync: 10_000,
        runs: 2,
        slack: 3_000,
        behind: 3_000,
        memtable: 16_000,
        cache: 2_000,
        notes: 3_584,
        filters: 4_000,
        seed: 0,
    };
}

/// Behind all keys.
pub(super) const LAST: Bytes = Bytes::from_static(&[0xff]);

/// Where a block lies in its table.
pub(super) fn block_key(run: u64, start: &[u8]) -> Bytes {
    let mut key = Vec::with_capacity(RUN_BYTES + start.len());
    key.extend_from_slice(&run.to_be_bytes());
    key.extend_from_slice(start);
    key.into()
}

/// Writes a run. Between its pieces nothing needs to be as it was.
pub(super) struct RunWriter {
    run: u64,
    sizes: Sizes,
    /// A large base has none: it would take much memory, and help only with rows that are not there.
    has_filter: bool,
    /// First key that the block under way covers.
    start: Bytes,
    /// Room for its checksum, and its rows.
    block: Vec<u8>,
    /// Blocks and filters that wait for [`RunWriter::write`].
    ready: Vec<Checked>,
    /// Key of the last row.
    last: Vec<u8>,
    filtered_from: Bytes,
    hashes: Vec<u64>,
    /// Gets all keys of the run, beside the filters of its stretches.
    pub(super) whole: Option<BloomWriter>,
    /// Where the blocks since then begin.
    blocks: Keys,
    /// ... and their sections.
    lists: Keys,
    sections: SectionWriter,
    stretches: Vec<Stretch>,
    /// Size of the blocks written so far. Unit: bytes.
    pub(super) bytes: u64,
}

impl RunWriter {
    /// Goes on with a run whose blocks cover everything before `start`.
    pub(super) fn new(run: u64, start: Bytes, has_filter: bool, sizes: Sizes) -> Self {
        let mut sections = SectionWriter::default();
        sections.begin(&start);
        Self {
            run,
            sections,
            lists: Keys::default(),
            sizes,
            has_filter,
            filtered_from: start.clone(),
            start,
            block: empty_block(sizes),
            ready: Vec::new(),
            last: Vec::new(),
            hashes: Vec::new(),
            whole: None,
            blocks: Keys::default(),
            stretches: Vec::new(),
            bytes: 0,
        }
    }

    /// That of the run.
    pub(super) fn number(&self) -> u64 {
        self.run
    }

    /// Everything before this key is in the table after the next [`RunWriter::write`].
    pub(super) fn start(&self) -> &Bytes {
        &self.start
    }

    /// Adds the next row.
    ///
    /// # Panics
    /// If it is not behind the one before.
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.add(key, value, |block, run| block::push_sealed(block, key, value, run));
    }

    /// The same for a row of another run, whose checksum is not computed again.
    pub(super) fn copy(&mut self, row: Sealed<'_>) {
        self.add(row.key, row.value, |block, run| row.copy_to(block, run));
    }

    /// Puts the blocks and filters that are complete. Call it when the transaction has read all that it needs: each read makes redb write
    /// out a changed page, which it reads and writes again at the commit. Returns the room that they take, in bytes.
    pub(super) fn write(&mut self, tables: &mut Tables<'_>) -> Result<usize, Cause> {
        let bytes = self.ready.iter().map(Checked::page_bytes).sum();
        self.ready.drain(..).try_for_each(|value| tables.put_checked(value))?;
        Ok(bytes)
    }

    fn add(&mut self, key: &[u8], value: Option<&[u8]>, write: impl FnOnce(&mut Vec<u8>, u64)) {
        let rows = &self.block[CHECKSUM_BYTES..];
        assert!(
            *key >= self.start && *key < LAST && (rows.is_empty() || *key > self.last[..]),
            "row {} is out of order",
            key.escape_ascii()
        );
        let row = block::row_bytes(key, value) + SEAL_BYTES;
        // The end is the next row's key, whose length is not known: about that of this one.
        let around = RUN_BYTES + self.start.len() + CHECKSUM_BYTES + END_BYTES + key.len() + END_SPARE;
        let is_full = rows.len() + row + around > self.sizes.block;
        if !rows.is_empty() && (is_full || self.sections.open_bytes(rows) + row > self.sizes.section) {
            // The shortest key between the two rows: memory holds one for each section.
            let between = &key[..=shared_bytes(key, &self.last)];
            match is_full {
                true => self.cut(between),
                false => self.sections.cut(rows, between),
            }
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        write(&mut self.block, self.run);
        if self.has_filter {
            self.hashes.push(hash(key));
        }
    }

    /// Ends the block under way: the next one covers the keys from `end` on.
    pub(super) fn cut(&mut self, end: &[u8]) {
        if *end <= self.start {
            return;
        }
        let mut block = std::mem::replace(&mut self.block, empty_block(self.sizes));
        self.sections.cut(&block[CHECKSUM_BYTES..], end);
        self.lists.push(self.sections.list());
        self.sections.begin(end);
        block::close(&mut block, end);
        self.bytes += (block.len() - CHECKSUM_BYTES + RUN_BYTES + self.start.len()) as u64;
        let key = block_key(self.run, &self.start);
        self.ready.push(Checked::new(Table::Blocks, key, block));
        let end = Bytes::copy_from_slice(end);
        self.blocks.push(&std::mem::replace(&mut self.start, end));
        if self.blocks.count() >= STRETCH_BLOCKS || self.start == LAST {
            self.stretch();
        }
    }

    /// Ends the run.
    pub(super) fn end(&mut self) {
        self.cut(&LAST);
        if let Some(whole) = self.whole.take() {
            let stretch = Stretch::of_whole_run(LAST, whole);
            match stretch.bytes() <= STORED_BLOOM_BYTES_MAX {
                true => self.add_stretch(stretch),
                false => self.stretches.push(stretch),
            }
        }
    }

    /// The filters that were written since the last call.
    pub(super) fn take_stretches(&mut self) -> Vec<Stretch> {
        std::mem::take(&mut self.stretches)
    }

    /// Makes the filter and the beginnings of the blocks since the last call. A merge that is interrupted loses what this has not made.
    pub(super) fn stretch(&mut self) {
        let start = std::mem::replace(&mut self.filtered_from, self.start.clone());
        let blocks = std::mem::take(&mut self.blocks);
        if blocks.count() == 0 {
            return;
        }
        let hashes = std::mem::take(&mut self.hashes);
        if let Some(whole) = &mut self.whole {
            whole.add(&hashes);
        }
        let hashes = self.has_filter.then_some(&hashes[..]);
        let stretch = Stretch::new(
            start,
            self.start.clone(),
            hashes,
            blocks,
            std::mem::take(&mut self.lists),
        );
        self.add_stretch(stretch);
    }

    fn add_stretch(&mut self, stretch: Stretch) {
        let key = block_key(self.run, &stretch.start);
        let value = postcard::to_extend(&stretch, vec![0; CHECKSUM_BYTES]).expect("plain data");
        self.ready.push(Checked::new(Table::Filters, key, value));
        self.stretches.push(stretch);
    }
}

fn empty_block(sizes: Sizes) -> Vec<u8> {
    let mut block = Vec::with_capacity(sizes.block);
    block.resize(CHECKSUM_BYTES, 0);
    block
}

/// How much of the file is read at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// For a few rows.
    Sections,
    /// For many. It also finds damage that lies between the rows.
    Blocks,
}

/// What lets a short scan read less of a run. Without them it reads whole blocks.
#[derive(Default)]
pub(super) struct ScanHints {
    filter: Option<Arc<Filter>>,
    empty: Option<Arc<EmptyRange>>,
}

/// One run's rows, in order.
pub(super) struct RunRows {
    blocks: Arc<View>,
    run: u64,
    /// Where sections are read.
    filter: Option<Arc<Filter>>,
    /// Only the first `step` uses and updates it.
    empty: Option<Arc<EmptyRange>>,
    /// The first key that is not wanted.
    to: Bytes,
    /// The next row is at or behind this.
    at: Bytes,
    open: Option<OpenBlock>,
    /// Blocks that it is through with: first key, end and size in bytes.
    passed: Vec<(Bytes, Bytes, usize)>,
}

/// A block or a section.
struct OpenBlock {
    start: Bytes,
    end: Bytes,
    rows: Vec<u8>,
    /// Where the row lies that was read last, and its key.
    row: Range<usize>,
    key: Range<usize>,
    /// The key of the last row before the first one that was wanted.
    skipped: Option<Range<usize>>,
}

impl OpenBlock {
    fn new(start: &[u8], end: &[u8], rows: &[u8]) -> Self {
        Self {
            start: Bytes::copy_from_slice(start),
            end: Bytes::copy_from_slice(end),
            rows: rows.to_vec(),
            row: 0..0,
            key: 0..0,
            skipped: None,
        }
    }

    /// Goes to the next row at or behind a key, and returns its key.
    fn step(&mut self, run: u64, from: &[u8]) -> Option<&[u8]> {
        let has_begun = self.row.end > 0;
        loop {
            let (at, mut left) = (self.row.end, &self.rows[self.row.end..]);
            let key = Sealed::next(&mut left, run)?.key;
            self.row = at..self.rows.len() - left.len();
            self.key = at + block::ROW_BYTES..at + block::ROW_BYTES + key.len();
            if has_begun || key >= from {
                return Some(key);
            }
            self.skipped = Some(self.key.clone());
        }
    }

    /// Records the range between the skipped rows and the row that the first `step` has found, if it has found one.
    fn record_empty(&self, has_row: bool, empty: &EmptyRange) {
        let after = self.skipped.clone().map_or(&self.start[..], |key| &self.rows[key]);
        let end = if has_row {
            &self.rows[self.key.clone()]
        } else {
            &self.end[..]
        };
        empty.set(after, end);
    }
}

impl RunRows {
    /// Those with `from <= key < to`.
    fn new(blocks: Arc<View>, run: u64, hints: ScanHints, from: Bytes, to: Bytes) -> Self {
        Self {
            blocks,
            filter: hints.filter,
            empty: hints.empty,
            run,
            to,
            at: from,
            open: None,
            passed: Vec::new(),
        }
    }

    /// The key of the row that `step` has found.
    fn key(&self) -> &[u8] {
        self.open.as_ref().map_or(&[], |open| &open.rows[open.key.clone()])
    }

    fn row(&self) -> Option<Sealed<'_>> {
        let open = self.open.as_ref()?;
        Sealed::next(&mut &open.rows[open.row.clone()], self.run)
    }

    /// Goes to the next row; false at the end. Before a row that can't be read it stays where it is.
    fn step(&mut self) -> Result<bool, ReadFault> {
        let mut empty = self.empty.take();
        if empty.as_ref().is_some_and(|empty| empty.covers(&self.at, &self.to)) {
            self.at = self.to.clone();
        }
        loop {
            if self.open.is_none() {
                if self.at >= self.to {
                    return Ok(false);
                }
                self.open = Some(self.open_next()?);
            }
            let open = self.open.as_mut().expect("opened above");
            let has_row = match open.step(self.run, &self.at) {
                Some(key) if *key < self.to => return Ok(true),
                found => found.is_some(),
            };
            if let Some(empty) = empty.take() {
                open.record_empty(has_row, &empty);
            }
            if has_row {
                self.at = self.to.clone();
            } else {
                self.at = open.end.clone();
                self.passed.push((open.start.clone(), self.at.clone(), open.rows.len()));
            }
            self.open = None;
        }
    }

    fn open_next(&self) -> Result<OpenBlock, ReadFault> {
        let known = self.filter.as_ref().map(|filter| filter.place(&self.at));
        let Some(Known::In { start, sections }) = known else {
            return open_block(&self.blocks, self.run, &self.at, &self.at);
        };
        let open = |section: &Section, rows: &[u8]| {
            section
                .is_whole(rows, self.run)
                .then(|| OpenBlock::new(&section.start, &section.end, rows))
        };
        match section(&self.blocks, self.run, (start, sections), &self.at, open) {
            Some(open) => Ok(open),
            None => open_block(&self.blocks, self.run, start, &self.at),
        }
    }

    /// Steps over what can't be read here; says which keys that are.
    fn skip_lost(&mut self) -> Result<(Bytes, Bytes), ReadFault> {
        let end = block_key(self.run + 1, &[]);
        let start = self.at.clone();
        // The block itself may be there, under this key or an earlier one.
        let next = self
            .blocks
            .key_behind(&block_key(self.run, &just_behind(&start)), &end, 0)?;
        self.at = next.map_or(LAST, |key| key.slice(RUN_BYTES..));
        self.passed.push((start.clone(), self.at.clone(), 0));
        Ok((start, self.at.clone()))
    }
}

fn just_behind(key: &Bytes) -> Bytes {
    [key, &[0][..]].concat().into()
}

/// The block that covers a key. It is likely to begin at `start`.
fn open_block(blocks: &View, run: u64, start: &[u8], key: &[u8]) -> Result<OpenBlock, ReadFault> {
    let open = |start: &[u8], content: &[u8]| {
        let (rows, end) = block::split(content)?;
        Some(OpenBlock::new(start, end, rows))
    };
    match beginning(blocks, run, start, key, |content| open(start, content))? {
        Some(block) => Ok(block),
        None => covering(blocks, run, key, open),
    }
}

/// Gives `check` what may be the rows of the section that covers a key, if a shortcut leads there. `None` says nothing about them.
pub(super) fn section<T>(
    blocks: &View,
    run: u64,
    (start, list): (&[u8], &[u8]),
    key: &[u8],
    check: impl FnOnce(&Section, &[u8]) -> Option<T>,
) -> Option<T> {
    let section = sections::find(list, start, key)?;
    blocks.part(&block_key(run, start), section.place.clone(), |rows| {
        check(&section, rows)
    })
}

/// Gives the block that begins there and covers a key to `read`; `None` where there is none.
pub(super) fn beginning<T>(
    blocks: &View,
    run: u64,
    start: &[u8],
    key: &[u8],
    read: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, ReadFault> {
    let found = blocks.read(&block_key(run, start), |content| {
        let covers = block::split(content).is_some_and(|(_, end)| key < end);
        covers.then(|| read(content)).flatten()
    });
    match found {
        Ok(found) => Ok(found.flatten()),
        Err(ReadFault::Checksum { .. }) => Ok(None),
        Err(failed) => Err(failed),
    }
}

/// Gives the block that covers a key to `read`, which says nothing where it is none.
pub(super) fn covering<T>(
    blocks: &View,
    run: u64,
    key: &[u8],
    read: impl FnOnce(&[u8], &[u8]) -> Option<T>,
) -> Result<T, ReadFault> {
    let missing = || ReadFault::Checksum {
        key: Bytes::copy_from_slice(key),
    };
    let found = blocks.last(&run.to_be_bytes(), &block_key(run, key), |place, content| {
        let covers = block::split(content).is_some_and(|(_, end)| key < end);
        let read = covers.then(|| read(&place[RUN_BYTES..], content)).flatten();
        read.ok_or_else(missing)
    });
    match found {
        Ok(found) => found.ok_or_else(missing),
        // Told by the row that was asked for.
        Err(ReadFault::Checksum { .. }) => Err(missing()),
        Err(failed) => Err(failed),
    }
}

/// Several runs' rows as one sequence: of a key that several know the newest counts. Removals are told.
pub(super) struct MergedRows {
    /// Newest first.
    sources: Vec<Source>,
    /// Sources that stand at their next row. The least key comes last, and of equal keys the newest.
    heads: Vec<usize>,
    /// The source that stands at the row which `step` has found.
    found: Option<usize>,
    /// Sources whose next row is not read yet.
    unread: Vec<usize>,
    /// Whether any source hides keys.
    hides: bool,
}

struct Source {
    run: u64,
    rows: RunRows,
    /// Keys of which nothing counts that is older.
    hides: Ranges,
}

impl MergedRows {
    /// Rows with `from <= key < to` of these runs, newest first, each with the keys of which nothing counts that is older. Of those with a filter,
    /// sections are read.
    pub(super) fn new<'r>(
        blocks: &Arc<View>,
        runs: impl Iterator<Item = (&'r Run, Ranges, ScanHints)>,
        from: &Bytes,
        to: &Bytes,
    ) -> Self {
        let (mut sources, mut unread) = (Vec::new(), Vec::new());
        for (run, hides, hints) in runs {
            unread.extend(run.has_rows().then_some(sources.len()));
            sources.push(Source {
                run: run.number,
                rows: RunRows::new(blocks.clone(), run.number, hints, from.clone(), to.clone()),
                hides,
            });
        }
        // The newest is read first: where it is damaged, it hides the older ones.
        unread.reverse();
        Self {
            heads: Vec::with_capacity(sources.len()),
            found: None,
            hides: sources.iter().any(|source| !source.hides.is_empty()),
            sources,
            unread,
        }
    }

    /// Goes to the next row.
    ///
    /// # Errors
    /// The number of the source that can't be read there, and why.
    pub(super) fn step(&mut self) -> Result<(), (usize, ReadFault)> {
        loop {
            self.read_heads()?;
            let Some(least) = self.heads.pop() else { return Ok(()) };
            let key = self.sources[least].rows.key();
            self.unread.push(least);
            while let Some(older) = self.heads.pop_if(|older| self.sources[*older].rows.key() == key) {
                self.unread.insert(0, older);
            }
            if !(self.hides && self.sources[..least].iter().any(|newer| newer.hides.contains(key))) {
                self.found = Some(least);
                return Ok(());
            }
        }
    }

    /// The row that `step` has just found; `None` at the end.
    pub(super) fn row(&self) -> Option<Sealed<'_>> {
        self.sources[self.found?].rows.row()
    }

    /// The key of the next row, whether it counts or not; `None` at the end.
    pub(super) fn next_key(&mut self) -> Result<Option<Bytes>, (usize, ReadFault)> {
        self.read_heads()?;
        let least = self.heads.last().map(|&least| self.sources[least].rows.key());
        Ok(least.map(Bytes::copy_from_slice))
    }

    fn read_heads(&mut self) -> Result<(), (usize, ReadFault)> {
        self.found = None;
        while let Some(&number) = self.unread.last() {
            if self.sources[number].rows.step().map_err(|fault| (number, fault))? {
                let head = (self.sources[number].rows.key(), number);
                let is_later = |&other: &usize| (self.sources[other].rows.key(), other) > head;
                // Mostly the base has the next row too.
                let at = match self.heads.last().is_none_or(is_later) {
                    true => self.heads.len(),
                    false => self.heads.partition_point(is_later),
                };
                self.heads.insert(at, number);
            }
            self.unread.pop();
        }
        Ok(())
    }

    /// Steps over what a source can't read. What is older there is out of date for all that is known. Returns the keys of which nothing is
    /// known now.
    pub(super) fn skip_lost(&mut self, number: usize) -> Result<Ranges, ReadFault> {
        let (start, end) = self.sources[number].rows.skip_lost()?;
        let mut lost = Ranges::default();
        lost.add(&start, &end);
        self.sources[number].hides.add(&start, &end);
        self.hides = true;
        for newer in &self.sources[..number] {
            lost.remove_all(&newer.hides);
        }
        Ok(lost)
    }

    /// Reads on in a later state of the file, which still has the blocks that it has not opened.
    pub(super) fn renew(&mut self, blocks: &Arc<View>) {
        self.sources
            .iter_mut()
            .for_each(|source| source.rows.blocks = blocks.clone());
    }

    /// Takes the places of blocks that cover nothing from `done` on, and that it is through with; each with its size in bytes.
    pub(super) fn take_passed(&mut self, done: &Bytes) -> Vec<(Bytes, usize)> {
        let mut taken = Vec::new();
        for source in &mut self.sources {
            let run = source.run;
            source.rows.passed.retain(|(start, end, bytes)| {
                if end <= done {
                    taken.push((block_key(run, start), *bytes));
                }
                end > done
            });
        }
        taken
    }
}

/// The run's number before a block's first key. Unit: bytes.
pub(super) const RUN_BYTES: usize = 8;
/// How much longer than the key before it the next one may be before a block grows over its page. Unit: bytes.
const END_SPARE: usize = 16;
/// A larger Bloom filter of a whole run lasts until the next start: it would be one long write. Unit: bytes.
const STORED_BLOOM_BYTES_MAX: usize = 4_000_000;
/// Unit: blocks.
const STRETCH_BLOCKS: usize = 512;
