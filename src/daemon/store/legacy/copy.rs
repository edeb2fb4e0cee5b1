//! Copies an old store into a new one through the ordinary writers. The identity, the count of starts and all log positions stay.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use serde::Deserialize;

use super::remove_tree;
use super::tables::{FLOORS, INSTALLS, LOG, OldStore, REPLICAS, ROWS};
use super::values::{Reader, decode};
use crate::files::{STAGING, create, open_uncounted};
use crate::layout::{Cause, StoredReplica, Table};
use crate::memory::memtable::Memtable;
use crate::open::LIFE_KEY;
use crate::paths::{open_file, told};
use crate::runs::Sizes;
use crate::{CheckpointJob, FileKind, Merged, OpenError, Opened, StoreIdentityCheck};
use isx_protocol::codec;
use isx_protocol::key::{RowKind, split_row_key};
use isx_state::directory::Directory;
use isx_state::entity::messages::message::{Tally, read_row, tally_row};
use isx_state::local::fence_row;
use isx_state::memory::Memory;
use isx_state::rows::State;
use isx_state::stored::{LogSeq, StagedCopy};

/// No isxd of level 1 can decode a marked entry. The newest level leaves a converted cluster nothing to finalize.
const FENCE_LEVEL: u32 = isx_protocol::level::NEWEST;
/// The directory's table of nodes.
const NODE_PREFIX: &[u8] = b"\0n";
/// The size of one log record, and of one read of a staged snapshot.
const STEP_BYTES: usize = 1 << 20;
const WRITES_PER_RECORD: usize = 256;

type RowRanges = Vec<(Bytes, Bytes)>;

/// The remainder of a snapshot's installation or a replica's removal. The replica's meta already describes the result.
#[derive(Deserialize)]
struct PendingInstall {
    clear: RowRanges,
    /// The staged snapshot, its ranges, and the key of the first chunk that is not installed.
    chunks: Option<(StagedCopy, RowRanges, Bytes)>,
}

struct Copier<'a> {
    old: &'a OldStore,
    new: Opened,
    work: &'a Path,
    progress: &'a dyn Fn(f64),
    /// The share of the old rows that has been read, from 0 to 1.
    done: f64,
    unwritten_bytes: usize,
    memtable_bytes: usize,
}

pub(super) fn copy(old: &OldStore, work: &Path, memory: Memory, progress: &dyn Fn(f64)) -> Result<(), OpenError> {
    let replicas = old.state.collect(REPLICAS, |_, value| decode(value, Reader::replica))?;
    let (covered, count): (LogSeq, u64) = old.state.about("checkpoint")?.unwrap_or_default();
    old.state.check_count(REPLICAS, replicas.len() as u64, count)?;
    let mut copier = Copier {
        old,
        new: create_store(old, work, memory)?,
        work,
        progress,
        done: 0.0,
        unwritten_bytes: 0,
        memtable_bytes: Sizes::real(memory).memtable,
    };
    copier.copy_log(covered)?;
    copier.copy_rows(&replicas)?;
    Directory::load(&copier.new.store).map_err(|error| old.state.damaged(error))?;
    let (key, value) = fence_row(FENCE_LEVEL);
    copier.new.store.put(key, Some(value));
    copier.flush()?;
    let metas = CheckpointJob::new(Memtable::new(copier.memtable_bytes).freeze(), replicas);
    copier.new.writer.checkpoint(metas).map(drop).map_err(write_error(work))
}

fn create_store(old: &OldStore, work: &Path, memory: Memory) -> Result<Opened, OpenError> {
    let [log, state] = [FileKind::Log, FileKind::State].map(|kind| work.join(kind.name()));
    let owner = StoreIdentityCheck {
        cluster: old.identity.cluster,
        node: old.identity.node,
        create: None,
    };
    create(work, &log, &state, owner, old.identity.store_id)?;
    let life: [u8; 8] = old.state.about("life")?.unwrap_or_default();
    open_file(&state, FileKind::State.name(), memory, |_, _| {})?
        .write(true, |tables| tables.put(Table::About, &LIFE_KEY, &life))
        .map_err(write_error(work))?;
    open_uncounted(work, memory)
}

impl Copier<'_> {
    /// `covered` is the last write that the state file depends on.
    fn copy_log(&mut self, covered: LogSeq) -> Result<(), OpenError> {
        let (old, new) = (&self.old.log, &mut self.new.log);
        // A shard's entries in writes up to its floor are obsolete.
        let floors = BTreeMap::from_iter(old.collect(FLOORS, |shard, floor| {
            Ok((
                u64::from_be_bytes(shard.try_into()?),
                u64::from_le_bytes(floor.try_into()?),
            ))
        })?);
        let (mut record, mut bytes, mut expected_rows) = (Vec::new(), 0, 0);
        old.scan(LOG, |key, value| {
            let value = value.map_err(old.bad_row(LOG, &key))?;
            let (rows, mut batches) = decode(&value, Reader::log_row).map_err(old.bad_row(LOG, &key))?;
            for (seq, batch) in &mut batches {
                for write in &mut batch.shards {
                    if Some(&seq.0) <= floors.get(&write.shard.0) {
                        write.entries.clear();
                    }
                }
            }
            expected_rows = rows;
            bytes += value.len();
            record.extend(batches);
            if bytes >= STEP_BYTES || record.len() >= WRITES_PER_RECORD {
                new.append(&std::mem::take(&mut record))
                    .map_err(write_error(self.work))?;
                bytes = 0;
                (self.progress)(0.0);
            }
            Ok(())
        })?;
        old.check_count(LOG, old.count(LOG)?, expected_rows)?;
        let last = new.append(&record).map_err(write_error(self.work))?;
        if last < covered {
            return Err(OpenError::LogBehind {
                path: old.path.clone(),
                last,
                needed: covered,
            });
        }
        new.close_tail().map_err(write_error(self.work))
    }

    fn copy_rows(&mut self, replicas: &[StoredReplica]) -> Result<(), OpenError> {
        let old = &self.old.state;
        let installs: Vec<PendingInstall> = old.collect(INSTALLS, |_, value| Ok(codec::decode(value)?))?;
        let is_written_off = |key: &Bytes| {
            let mut metas = replicas.iter().map(|replica| &replica.meta);
            metas.any(|meta| meta.written_off && !meta.destroyed && contains(&meta.shard.range.row_ranges(), key))
        };
        let share = 1.0 / old.count(ROWS)? as f64;
        old.scan(ROWS, |key, value| {
            self.done += share;
            let is_cleared = installs.iter().any(|install| contains(&install.clear, &key));
            if is_cleared || value.is_err() && is_written_off(&key) {
                return Ok(());
            }
            self.add_row(&key, value)
        })?;
        for (staged, ranges, from) in installs.into_iter().filter_map(|install| install.chunks) {
            self.copy_snapshot(&staged, &ranges, from)?;
        }
        Ok(())
    }

    fn copy_snapshot(&mut self, staged: &StagedCopy, ranges: &RowRanges, from: Bytes) -> Result<(), OpenError> {
        // `Staging` truncates or deletes a damaged file, so it reads a copy.
        let name = format!("{}.{}", staged.shard, staged.replica);
        let (source, dir) = (self.old.staging.join(&name), self.work.join(STAGING));
        fs::create_dir(&dir)
            .and_then(|()| fs::copy(&source, dir.join(name)))
            .map_err(told("copy", &source))?;
        let mut next = Some(from);
        while let Some(from) = next {
            let read = self.new.store.staging().read(staged, ranges, &from, STEP_BYTES as u64);
            let (chunks, rest) = read.map_err(|error| OpenError::Damaged {
                path: source.clone(),
                source: error.into(),
            })?;
            for (key, value) in chunks.into_iter().flat_map(|chunk| chunk.rows) {
                self.add_row(&key, Ok(value))?;
            }
            next = rest;
        }
        remove_tree(&dir)
    }

    fn add_row(&mut self, key: &Bytes, value: Result<Bytes, Cause>) -> Result<(), OpenError> {
        value
            .and_then(|value| self.convert_row(key, value))
            .map_err(self.old.state.bad_row(ROWS, key))?;
        if self.unwritten_bytes >= self.memtable_bytes {
            self.flush()?;
        }
        Ok(())
    }

    fn convert_row(&mut self, key: &Bytes, mut value: Bytes) -> Result<(), Cause> {
        let (entity, kind, _) = split_row_key(key).ok_or("the key is malformed")?;
        if kind == RowKind::Tally as u8 {
            let counts = codec::decode(&value)?;
            return self.update_tally(key.clone(), |tally| (tally.outstanding, tally.parked) = counts);
        } else if kind == RowKind::Outbox as u8 || kind == RowKind::Parked as u8 {
            self.update_tally(tally_row(&entity), |tally| {
                tally.bytes += (key.len() + value.len()) as u64
            })?;
        } else if kind == RowKind::Head as u8 {
            value = decode(&value, Reader::head)?.encode();
        } else if key.starts_with(NODE_PREFIX) {
            value = codec::encode(&decode(&value, Reader::node)?);
        }
        self.put(key.clone(), value);
        Ok(())
    }

    /// An old tally lacks the size of the entity's messages.
    fn update_tally(&mut self, key: Bytes, update: impl FnOnce(&mut Tally)) -> Result<(), Cause> {
        let mut tally = read_row(&key, &self.new.store)?.unwrap_or_default();
        update(&mut tally);
        self.put(key, codec::encode(&tally));
        Ok(())
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        self.unwritten_bytes += key.len() + value.len();
        self.new.store.put(key, Some(value));
    }

    fn flush(&mut self) -> Result<(), OpenError> {
        let Opened { store, writer, .. } = &mut self.new;
        writer
            .checkpoint(store.checkpoint(Vec::new()))
            .map_err(write_error(self.work))?;
        store.checkpointed();
        self.unwritten_bytes = 0;
        loop {
            (self.progress)(self.done.min(1.0));
            match writer.merge().map_err(write_error(self.work))? {
                Merged::Nothing | Merged::Waits => return Ok(()),
                Merged::Synced => store.merged(),
                Merged::Piece => {}
            }
        }
    }
}

fn contains(ranges: &[(Bytes, Bytes)], key: &Bytes) -> bool {
    ranges.iter().any(|(start, end)| (start..end).contains(&key))
}

fn write_error<E: Into<Cause>>(work: &Path) -> impl FnOnce(E) -> OpenError {
    move |error| OpenError::Create {
        path: work.to_owned(),
        source: error.into(),
    }
}
