//! Writes the state file: checkpoints, installs, and merges between them.
//!
//! Rows come to the disk as a new run, in pieces that count for nothing until the last of them: it names the run and holds the metas of the
//! replicas, in one synced transaction. So a checkpoint or an install is there whole or not at all, however long it takes.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::filter::Filters;
use super::levels::{Levels, Run};
use super::merge::{self, Merge, write_levels};
use super::ranges::Ranges;
use super::shrink::{Progress, Shrink};
use crate::direct_read::refill::Refill;
use crate::layout::{CHECKPOINT_KEY, Cause, Checkpointed, Files, GENERATION_KEY, StoredReplica, Table, number_key};
use crate::memory::memtable::Memtable;
use crate::pages::tables::{File, Tables};
use crate::runs::{RunWriter, Sizes, block_key};
use crate::snapshot::staging::Staging;
use crate::{FileKind, Trim, WriteError, fence};
use isx_protocol::extension;
use isx_protocol::id::ShardId;
use isx_protocol::key::KeyRange;
use isx_state::stored::{LogSeq, StagedCopy};

/// A frozen memtable on its way to the disk.
pub struct CheckpointJob {
    /// The file with all earlier checkpoints. An install that it lacks shares no key with `rows`, or replaces them.
    pub(crate) below: Option<Arc<super::view::StateView>>,
    rows: Arc<Memtable>,
    replicas: Vec<StoredReplica>,
}

impl CheckpointJob {
    pub(crate) fn new(rows: Arc<Memtable>, replicas: Vec<StoredReplica>) -> Self {
        Self {
            rows,
            replicas,
            below: None,
        }
    }
}

/// Where the rows of a replica are, in which ranges they lie, and where the next chunk begins.
type ChunksLeft = (StagedCopy, Vec<(Bytes, Bytes)>, Bytes);

/// A replica on its way to the disk, with those that it takes the place of.
pub struct InstallJob {
    replicas: Vec<StoredReplica>,
    /// Whatever lies here is not the new replica's.
    clears: Ranges,
    chunks: Option<ChunksLeft>,
    run: Option<Box<RunWriter>>,
}

impl InstallJob {
    pub(crate) fn new(
        clear: &[KeyRange],
        range: &KeyRange,
        rows: Option<StagedCopy>,
        replicas: Vec<StoredReplica>,
    ) -> Self {
        let mut clears = Ranges::default();
        for (start, end) in clear.iter().flat_map(|range| extension::row_ranges(range, true)) {
            clears.add(&start, &end);
        }
        let has_side_rows = |replica: &StoredReplica| replica.meta.extension.has_side_rows();
        let ranges = extension::row_ranges(range, replicas.first().is_some_and(has_side_rows));
        let first = ranges.first().map(|(start, _)| start.clone());
        Self {
            replicas,
            clears,
            chunks: rows.zip(first).map(|(copy, first)| (copy, ranges, first)),
            run: None,
        }
    }
}

/// What [`StateWriter::merge`] has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merged {
    /// Nothing: there is nothing to do before the next checkpoint or install.
    Nothing,
    /// Nothing: a reader still uses an older state of the file.
    Waits,
    /// A piece; there is more.
    Piece,
    /// The same, and readers should look at the file anew: [`crate::Store::merged`].
    Synced,
}

/// Writes the state file. One thread owns it, and writes jobs in the order in which they were made.
pub struct StateWriter {
    file: File,
    files: Files,
    staging: Arc<Staging>,
    sizes: Sizes,
    levels: Levels,
    filters: Filters,
    readers: Arc<()>,
    /// Runs that were begun and not finished before the last start.
    left: Vec<u64>,
    merge: Option<Merge>,
    shrink: Option<Shrink>,
    refill: Option<Refill>,
    /// Written since the last durable commit. Unit: bytes.
    unsynced: usize,
    /// Shards with a meta in the file.
    shards: BTreeSet<ShardId>,
    covered: LogSeq,
    generation: u64,
    dead: bool,
    /// The last frozen memtable: freeing its hundred thousand rows is this thread's work, not the core's.
    retired: Option<Arc<Memtable>>,
}

/// What a writer goes on from.
pub(crate) struct Written {
    pub(crate) levels: Levels,
    pub(crate) left: Vec<u64>,
    pub(crate) shards: BTreeSet<ShardId>,
    pub(crate) covered: LogSeq,
    pub(crate) generation: u64,
}

impl StateWriter {
    pub(crate) fn new(
        file: File,
        files: Files,
        staging: Arc<Staging>,
        filters: Filters,
        readers: Arc<()>,
        written: Written,
        sizes: Sizes,
    ) -> Self {
        // A stop may have interrupted the last pass.
        let has_free_pages = (files.bytes)() > 2 * written.levels.bytes() + sizes.slack;
        Self {
            file,
            files,
            sizes,
            shrink: has_free_pages.then(Shrink::default),
            staging,
            levels: written.levels,
            filters,
            readers,
            left: written.left,
            merge: None,
            refill: None,
            unsynced: 0,
            shards: written.shards,
            covered: written.covered,
            generation: written.generation,
            dead: false,
            retired: None,
        }
    }

    /// Writes rows and metas, whole or not at all.
    pub fn checkpoint(&mut self, job: CheckpointJob) -> Result<Trim, WriteError> {
        self.retired = None;
        let step = "write a checkpoint";
        self.fence(fence::level_of(&job.replicas, Some(&job.rows)))?;
        let mut run = None;
        let piece = self.sizes.piece;
        // Most rows of messages and calls come and go between two checkpoints. Their removals would slow down later reads.
        let may_hide = |key: &[u8]| {
            job.below
                .as_ref()
                .is_none_or(|file| file.may_hold(key, super::filter::hash(key)))
        };
        let mut rows = job.rows.rows().peekable();
        while rows.peek().is_some() {
            let run = run.get_or_insert_with(|| self.begin_run());
            // Nothing lies under the first run that a removal could hide.
            let keeps_removals = !self.levels.is_empty();
            self.piece(step, piece, |tables| {
                let mut bytes = 0;
                while bytes < piece
                    && let Some((key, value)) = rows.next()
                {
                    bytes += key.len() + value.map_or(0, <[u8]>::len);
                    if value.is_some() || keeps_removals && may_hide(key) {
                        run.push(key, value);
                    }
                }
                run.write(tables)
            })?;
        }
        drop(rows);
        if let Some(run) = &run {
            let hashes: Vec<u64> = job.rows.slots().map(|slot| slot.hash).collect();
            let bytes: u64 = job.rows.slots().map(|slot| u64::from(slot.bytes)).sum();
            let base_share = (self.levels.base_bytes() / bytes) as usize;
            self.filters
                .summarise(|summaries, free| summaries.add(run.number(), &hashes, base_share, free));
        }
        let trim = self.finish(step, &job.replicas, run, None)?;
        self.retired = Some(job.rows);
        Ok(trim)
    }

    /// Does the next piece of an install; `None` while there is more to do. Until the last one everything is as it was, and checkpoints that
    /// were made after the install may be written between two pieces: they hold nothing of its ranges and replicas.
    pub fn install(&mut self, job: &mut InstallJob) -> Result<Option<Trim>, WriteError> {
        let step = "install a snapshot";
        if let Some((copy, ranges, from)) = job.chunks.take() {
            let read = self.staging.read(&copy, &ranges, &from, self.sizes.synced as u64);
            let (chunks, next) = read.map_err(|source| self.failed(step, source.into()))?;
            let run = job.run.get_or_insert_with(|| Box::new(self.begin_run()));
            let bytes = chunks
                .iter()
                .flat_map(|chunk| &chunk.rows)
                .map(|(key, value)| key.len() + value.len());
            self.piece(step, bytes.sum(), |tables| {
                for (key, value) in chunks.iter().flat_map(|chunk| &chunk.rows) {
                    run.push(key, Some(value));
                }
                run.write(tables)
            })?;
            if let Some(next) = next {
                job.chunks = Some((copy, ranges, next));
                return Ok(None);
            }
        }
        self.fence(fence::level_of(&job.replicas, None))?;
        let trim = self.finish(
            step,
            &job.replicas,
            job.run.take().map(|run| *run),
            Some(std::mem::take(&mut job.clears)),
        )?;
        for replica in &job.replicas {
            self.staging.remove(replica.meta.shard.id, replica.meta.replica);
        }
        Ok(Some(trim))
    }

    fn fence(&mut self, level: u32) -> Result<(), WriteError> {
        self.alive()?;
        fence::raise(&self.file, level).map_err(|fault| self.failed("raise the format", fault))
    }

    /// Does a piece of what keeps the file small and quick to read: some milliseconds of work.
    pub fn merge(&mut self) -> Result<Merged, WriteError> {
        self.retired.take_if(|rows| Arc::strong_count(rows) == 1);
        self.fit_notes();
        if let Some(&run) = self.left.last() {
            return self.remove_left(run);
        }
        // A file that is read as it was can't use its pages again: it would grow by all that is merged, and never get smaller.
        let is_read = Arc::strong_count(&self.readers) > OWN_READERS;
        if !is_read && !self.levels.is_merging() && !self.levels.is_behind(self.sizes.behind) && self.shrink()? {
            return Ok(Merged::Synced);
        }
        // Another merge can begin only where the one under way has ended a block.
        let due = self
            .levels
            .due(self.sizes.runs, self.sizes.slack, self.sizes.memtable as u64)
            .filter(|_| self.merge.as_ref().is_none_or(Merge::is_cut));
        if due.is_none() && !self.levels.is_merging() {
            return Ok(if self.shrink.is_some() {
                Merged::Waits
            } else {
                Merged::Nothing
            });
        }
        if is_read && !self.levels.is_behind(self.sizes.behind) {
            self.merge.take_if(|merge| merge.is_cut());
            return Ok(Merged::Waits);
        }
        let step = "merge runs";
        if let Some((first, count)) = due {
            self.merge = None;
            let into = self.levels.begin(first, count);
            let runs: Vec<u64> = self.levels.merged().0.iter().map(|run| run.number).collect();
            self.filters
                .summarise(|summaries, _| summaries.merging(&runs, into, first == 0));
        }
        let mut merge = match self.merge.take() {
            Some(merge) => merge,
            None => match Merge::new(&self.file, &mut self.levels, &self.filters, self.sizes) {
                Ok(merge) => merge,
                Err(fault) => return Err(self.failed(step, fault.into())),
            },
        };
        let run = self.levels.merging().expect("begun above").into.number;
        let is_synced = self.is_commit_due(self.sizes.piece);
        let (mut levels, mut is_last) = (self.levels.clone(), false);
        let written = self.piece(step, self.sizes.piece, |tables| {
            let bytes;
            (bytes, is_last) = merge.piece(is_synced, &mut levels, tables)?;
            Ok(bytes)
        });
        // Overwritten rows leave pages that the next checkpoints need again. Deleted rows do not.
        let dropped = self.levels.cleared_bytes().saturating_sub(levels.cleared_bytes());
        if dropped > (levels.bytes() / SHRINK_SHARE).max(self.sizes.piece as u64) {
            self.shrink = Some(Shrink::default());
        }
        self.levels = levels;
        written?;
        for stretch in merge.take_stretches() {
            // Behind the last piece `merged` would name the runs of an outer merge.
            for passed in self.levels.merged().0.iter().filter(|_| !is_last) {
                self.filters.forget_before(passed.number, &stretch.end);
            }
            self.filters.add(run, stretch);
        }
        if is_last {
            self.filters.keep(|run| self.levels.has(run));
            return Ok(Merged::Synced);
        }
        if merge.is_cut() {
            merge
                .renew(&self.file)
                .map_err(|fault| self.failed(step, fault.into()))?;
        }
        self.merge = Some(merge);
        Ok(if is_synced { Merged::Synced } else { Merged::Piece })
    }

    /// Does a step of returning free pages to the file system. Returns false if there is none to do now.
    fn shrink(&mut self) -> Result<bool, WriteError> {
        let Some(mut shrink) = self.shrink.take() else {
            return Ok(false);
        };
        self.alive()?;
        let progress = shrink
            .step(&self.file)
            .map_err(|source| self.failed("return free space", source))?;
        self.unsynced = 0;
        self.shrink = (!matches!(progress, Progress::Done)).then_some(shrink);
        Ok(!matches!(progress, Progress::Blocked))
    }

    /// Does a piece of what lets a get find its row with one short read: some milliseconds of work. Returns whether there is more to do. It
    /// writes nothing, and gives way to a merge that lags.
    pub fn refill(&mut self) -> Result<bool, WriteError> {
        self.alive()?;
        self.fit_notes();
        if self.levels.lag(self.sizes.slack) > 2.0 * LAG_HALVES_REST {
            return Ok(self.refill.is_some());
        }
        let Some(mut refill) = self.refill.take() else {
            return Ok(false);
        };
        let is_left = refill.piece(&self.file, REFILL_PIECES * self.sizes.piece);
        let is_left = is_left.map_err(|fault| self.failed("read the runs", fault.into()))?;
        self.refill = is_left.then_some(refill);
        Ok(is_left)
    }

    /// Whether enough gets have gone to the file for one more piece of a refill. While the row cache serves nearly all of them, a refill
    /// only takes time from the load. After `true` the count begins again.
    pub fn is_refill_earned(&self) -> bool {
        let notes = self.file.row_shortcuts();
        notes.is_some_and(|notes| notes.take_asked(GETS_PER_REFILL_PIECE))
    }

    /// How long to rest before the next piece of a merge: `rest` where merges just keep up with checkpoints, and less the more they lag.
    ///
    /// `every` is the time between checkpoints, while they come. Then a merge rests as long as that load allows, from a quarter of `rest`
    /// to 16 times as long. Under a steady load within those bounds, merges read and write about the same each second.
    pub fn merge_rest(&self, rest: Duration, every: Option<Duration>) -> Duration {
        let lag = self.levels.lag(self.sizes.slack);
        let rests = |lag: f64| (-lag / LAG_HALVES_REST).exp2();
        let Some(every) = every else {
            return rest.mul_f64(rests(lag.max(0.0)));
        };
        // For each byte of a checkpoint, merges read it and a byte of the base, and write one. A large store reads and writes it once more.
        let is_large = self.levels.is_large(self.sizes.runs, self.sizes.memtable as u64);
        // The newest run may be that of an install.
        let added = self.levels.newest_bytes().clamp(1, 2 * self.sizes.memtable as u64);
        let moved = (3 + 2 * u64::from(is_large)) * added;
        let pieces = moved as f64 / self.piece_moves();
        let usual = (every.div_duration_f64(rest) / pieces).clamp(RESTS_MIN, RESTS_MAX);
        rest.mul_f64((usual * rests(lag)).min(RESTS_MAX))
    }

    /// About what a piece of the current merge reads and writes. Unit: bytes.
    pub(crate) fn piece_moves(&self) -> f64 {
        self.sizes.piece as f64 * (1.0 + self.levels.read_per_byte_written())
    }

    /// Call after each checkpoint. Where merges are far behind, merges several times what the checkpoint added, without a rest: the next
    /// checkpoint waits, and leaders slow writes down. `synced` stands for each [`Merged::Synced`].
    pub fn catch_up(&mut self, mut synced: impl FnMut()) -> Result<(), WriteError> {
        if !self.levels.is_behind(self.sizes.behind) {
            return Ok(());
        }
        for _ in 0..(CATCH_UP_FACTOR * self.levels.newest_bytes()).div_ceil(self.sizes.piece as u64) {
            if self.merge()? == Merged::Synced {
                synced();
            }
        }
        Ok(())
    }

    fn fit_notes(&mut self) {
        if let Some(table_bytes) = self
            .file
            .row_shortcuts()
            .and_then(|notes| notes.fit(self.levels.bytes()))
        {
            self.refill = Some(Refill::new(&self.levels, table_bytes));
        }
    }

    fn remove_left(&mut self, run: u64) -> Result<Merged, WriteError> {
        let step = "remove what a crash has left";
        let (start, end) = (block_key(run, &[]), block_key(run + 1, &[]));
        let next = self.file.view(Table::Blocks);
        let next = next.and_then(|blocks| blocks.key_behind(&start, &end, BLOCKS_REMOVED));
        let next = next.map_err(|fault| self.failed(step, fault.into()))?;
        self.piece(step, self.sizes.piece, |tables| {
            match &next {
                Some(next) => tables.remove_range(Table::Blocks, &start, next)?,
                None => merge::remove(run, tables)?,
            }
            Ok(0)
        })?;
        if next.is_none() {
            self.left.pop();
        }
        Ok(Merged::Piece)
    }

    fn begin_run(&mut self) -> RunWriter {
        RunWriter::new(self.levels.number(), Bytes::new(), true, self.sizes)
    }

    /// Writes what is only good together with what follows, or does no harm without it. It counts as at least `bytes`. `body` returns
    /// the room that it has taken in the file, which for long rows is several times as much.
    fn piece(
        &mut self,
        step: &'static str,
        bytes: usize,
        body: impl FnOnce(&mut Tables<'_>) -> Result<usize, Cause>,
    ) -> Result<(), WriteError> {
        self.alive()?;
        let (before, is_due, mut taken) = (self.unsynced, self.is_commit_due(bytes), 0);
        let body = |tables: &mut Tables<'_>| body(tables).map(|bytes| taken = bytes);
        let mut written = match is_due {
            true => self.file.write(true, body),
            false => self.file.write_piece(body),
        };
        self.unsynced = if is_due { 0 } else { before + taken.max(bytes) };
        // The log waits less for many small syncs than for one large one.
        if self.unsynced / self.sizes.synced > before / self.sizes.synced {
            written = written.and_then(|()| self.file.flush());
        }
        written.map_err(|source| self.failed(step, source))
    }

    /// Whether a piece of this size is committed durably. Such a commit writes redb's map of all pages, so a larger file gets fewer.
    fn is_commit_due(&self, bytes: usize) -> bool {
        let syncs = (1 + self.levels.bytes() / self.sizes.per_sync).min(SYNCS_PER_COMMIT_MAX);
        self.unsynced + bytes >= syncs as usize * self.sizes.synced
    }

    /// Makes a run count, with the replicas as they are with its rows.
    fn finish(
        &mut self,
        step: &'static str,
        replicas: &[StoredReplica],
        run: Option<RunWriter>,
        clears: Option<Ranges>,
    ) -> Result<Trim, WriteError> {
        self.alive()?;
        let before = self.bytes_of(replicas).map_err(|fault| self.failed(step, fault))?;
        let cleared_bytes = match &clears {
            Some(_) => before,
            None => before.saturating_sub(replicas.iter().map(stored_bytes).sum()),
        };
        self.shards.extend(replicas.iter().map(|replica| replica.meta.shard.id));
        let covered = replicas.iter().map(|replica| replica.covered).max();
        self.covered = self.covered.max(covered.unwrap_or_default());
        let checkpointed = Checkpointed {
            covered: self.covered,
            replicas: self.shards.len() as u64,
        };
        let (mut run, mut levels) = (run, std::mem::take(&mut self.levels));
        self.generation += 1;
        let body = |tables: &mut Tables<'_>| {
            if run.is_some() || clears.is_some() {
                let mut new = Run {
                    clears: clears.unwrap_or_default(),
                    cleared_bytes,
                    ..Run::default()
                };
                match &mut run {
                    Some(run) => {
                        run.end();
                        run.write(tables)?;
                        (new.number, new.bytes) = (run.number(), run.bytes);
                        for stretch in run.take_stretches() {
                            self.filters.add(new.number, stretch);
                        }
                    }
                    None => new.number = levels.number(),
                }
                levels.add(new);
                write_levels(&levels, tables)?;
            }
            for replica in replicas {
                let key = number_key(replica.meta.shard.id.0);
                tables.put(Table::Replicas, &key, &replica.encode())?;
            }
            tables.put(Table::About, &GENERATION_KEY, &self.generation.to_le_bytes())?;
            tables.put(Table::About, &CHECKPOINT_KEY, &postcard::to_stdvec(&checkpointed)?)
        };
        // With quick-repair: opening the file after a kill must not depend on its size.
        let written = self.file.write(true, body);
        self.levels = levels;
        self.unsynced = 0;
        written.map_err(|source| self.failed(step, source))?;
        Ok(trim_of(replicas, self.generation))
    }

    /// About how much the file holds of these replicas' shards. Unit: bytes.
    fn bytes_of(&self, replicas: &[StoredReplica]) -> Result<u64, Cause> {
        let view = self.file.view(Table::Replicas)?;
        let mut bytes = 0;
        for replica in replicas {
            if let Some(before) = view.get(&number_key(replica.meta.shard.id.0))? {
                bytes += stored_bytes(&StoredReplica::decode(&before)?);
            }
        }
        Ok(bytes)
    }

    fn alive(&self) -> Result<(), WriteError> {
        match self.dead {
            true => Err(WriteError::Dead {
                path: self.files.path(FileKind::State).clone(),
            }),
            false => Ok(()),
        }
    }

    fn failed(&mut self, step: &'static str, source: Cause) -> WriteError {
        self.dead = true;
        WriteError::Failed {
            step,
            path: self.files.path(FileKind::State).clone(),
            source,
        }
    }
}

/// About what a replica's entities take in the file, with deleted ones and history. Unit: bytes.
fn stored_bytes(StoredReplica { meta, .. }: &StoredReplica) -> u64 {
    let bytes = meta.bytes + ENTITY_OVERHEAD * meta.entities + meta.extension.residue.deleted_bytes.max(0) as u64;
    let history = meta.extension.history.as_ref().map_or(0, |history| history.bytes);
    if meta.destroyed { 0 } else { bytes + history }
}

fn trim_of(replicas: &[StoredReplica], generation: u64) -> Trim {
    let shards = replicas
        .iter()
        .map(|replica| (replica.meta.shard.id, replica.durable()));
    Trim {
        shards: shards.collect(),
        generation,
    }
}

/// A head row beyond its key and document. Unit: bytes.
const ENTITY_OVERHEAD: u64 = 64;
/// Space is returned after a merge that dropped deleted data of more than one part in so many.
const SHRINK_SHARE: u64 = 16;
/// The store and this writer. Unit: references.
const OWN_READERS: usize = 2;
/// Pages that merges have freed are used again only after a durable commit, and must fit into the disk's reserve. Unit: syncs.
const SYNCS_PER_COMMIT_MAX: u64 = 8;
/// More than merges write for each byte of a checkpoint.
const CATCH_UP_FACTOR: u64 = 6;
/// Unit: share of a whole merge.
const LAG_HALVES_REST: f64 = 0.125;
/// Load alone does not make a merge rest less; lag does. Unit: usual rests.
const RESTS_MIN: f64 = 0.25;
/// A merge does not rest longer, however far it is ahead. That is the pace of about 2,000 puts of 300 bytes a second: under less load,
/// merges run ahead and then pause. Unit: usual rests.
const RESTS_MAX: f64 = 16.0;
/// In one transaction. Unit: blocks.
const BLOCKS_REMOVED: usize = 16;
/// Reading so many costs about as much as merging one. Unit: pieces.
const REFILL_PIECES: usize = 8;
/// A piece costs about as much as ten times so many notes save. Unit: gets.
const GETS_PER_REFILL_PIECE: usize = 128;
