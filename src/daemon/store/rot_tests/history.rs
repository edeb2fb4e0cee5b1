//! A store with a past: checkpoints, merges, an install, a crash and recycled log segments. Also what it must answer.
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;

use super::image::{Device, Image, LogDevice};
use crate::direct_read::shortcut::{NoteRoom, Shortcuts};
use crate::layout::{Cause, Files};
use crate::pages::tables::{File, guarded};
use crate::runs::Sizes;
use crate::snapshot::area::Area;
use crate::tests::{CHECK, batch, meta, row_of, staged, write};
use crate::wal::segments::Segments;
use crate::{FileKind, Merged, Opened, WriteError, open};
use isx_protocol::id::ShardId;
use isx_state::rows::State;
use isx_state::stored::Recovered;
use isx_state::stored::{Install, LogSeq};

pub(super) const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
/// Unit: keys of one shard.
const KEYS: u64 = 20;

/// Both files of a store.
pub(super) struct Disk {
    pub(super) log: Device,
    pub(super) state: Device,
    pub(super) sizes: Sizes,
    place_bytes: u64,
}

impl Disk {
    fn new(block: usize, place_bytes: u64) -> Self {
        let sizes = Sizes {
            block,
            section: block / 3,
            piece: 2 * block,
            synced: 6 * block,
            ..Sizes::SMALL
        };
        let disk = Self {
            log: Device::default(),
            state: Device::default(),
            sizes,
            place_bytes,
        };
        let identity = CHECK.identity(42);
        Segments::create(Box::new(LogDevice::new(&disk.log, place_bytes)), identity).unwrap();
        open::format(&disk.state_file().unwrap(), FileKind::State, &identity).unwrap();
        disk
    }

    /// The files as a kill would leave them.
    pub(super) fn copy(&self) -> Self {
        Self {
            log: Device::of(&self.log.lock().image),
            state: Device::of(&self.state.lock().image),
            ..*self
        }
    }

    pub(super) fn device(&self, file: FileKind) -> &Device {
        match file {
            FileKind::Log => &self.log,
            FileKind::State => &self.state,
        }
    }

    /// Without a page cache, so that each read meets the damage.
    pub(super) fn state_file(&self) -> Result<File, Cause> {
        let shortcuts = Shortcuts::new(self.state.clone(), None, NoteRoom::SMALL);
        guarded(
            || Ok(File::watched(redb::Builder::new().set_cache_size(0), shortcuts)?),
            |cause| cause,
        )
    }

    pub(super) fn open(&self) -> Result<Opened, Cause> {
        let log = Segments::open(Box::new(LogDevice::new(&self.log, self.place_bytes)))?;
        let (area, files) = (Area::Model(Arc::default()), Files::simulated(|| 0));
        Ok(open::assemble(
            log,
            self.state_file()?,
            area,
            files,
            self.sizes,
            Some(CHECK),
        )?)
    }
}

/// What was written, kept without any code of the store.
#[derive(Clone)]
pub(super) struct Truth {
    /// Every key of each shard, with or without a row.
    pub(super) rows: [BTreeMap<Bytes, Option<Bytes>>; 2],
    pub(super) recovered: Recovered,
    /// The number of the next start.
    pub(super) life: u64,
    value_bytes_max: usize,
}

impl Truth {
    /// Log write n holds entry n of each shard, and a vote in term n.
    pub(super) fn append(&mut self, rng: &mut Rng, opened: &mut Opened) -> Result<(), WriteError> {
        let seq = self.recovered.last_seq.0 + 1;
        let writes = SHARDS.map(|shard| {
            let mut write = write(shard.0, [(seq, seq)]);
            write.entries[0].data = noise(rng, 3_000);
            let state = write.hard_state.insert(Default::default());
            (state.term, state.vote) = (seq, rng.u64(1..4));
            write
        });
        let record = [(LogSeq(seq), batch(writes))];
        opened.log.append(&record)?;
        self.recovered.log.extend(record);
        self.recovered.last_seq = LogSeq(seq);
        Ok(())
    }

    /// Changes rows, and applies the whole log.
    pub(super) fn checkpoint(&mut self, rng: &mut Rng, opened: &mut Opened) -> Result<(), WriteError> {
        for _ in 0..rng.u32(5..25) {
            let shard = rng.usize(..SHARDS.len());
            let key = row_of(SHARDS[shard], rng.u64(..KEYS));
            let value = (rng.u32(..4) > 0).then(|| noise(rng, self.value_bytes_max));
            opened.store.put(key.clone(), value.clone());
            self.rows[shard].insert(key, value);
        }
        for (seq, batch) in self.recovered.log.drain(..) {
            for (meta, write) in self.recovered.replicas.iter_mut().zip(batch.shards) {
                (meta.applied, meta.hard_state) = (seq.0, write.hard_state.unwrap());
            }
        }
        let job = opened.store.checkpoint(self.recovered.replicas.clone());
        let trim = opened.writer.checkpoint(job)?;
        opened.store.checkpointed();
        opened.log.trim(trim)
    }

    /// Replaces the first shard by a snapshot that lacks some of its rows.
    fn install(&mut self, opened: &mut Opened) {
        self.rows[0].values_mut().step_by(3).for_each(|value| *value = None);
        let rows: Vec<_> = self
            .present(0)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        let mut job = opened.store.install(Install {
            also: Vec::new(),
            meta: self.recovered.replicas[0].clone(),
            clear: Vec::new(),
            rows: Some(staged(&opened.store, SHARDS[0], &rows)),
        });
        let trim = (0..100).find_map(|_| opened.writer.install(&mut job).unwrap());
        opened.log.trim(trim.unwrap()).unwrap();
        opened.store.installed(SHARDS[0]);
    }

    pub(super) fn present(&self, shard: usize) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows[shard]
            .iter()
            .filter_map(|(key, value)| Some((key, value.as_ref()?)))
    }
}

fn noise(rng: &mut Rng, bytes_max: usize) -> Bytes {
    let mut bytes = vec![0; rng.usize(..bytes_max)];
    rng.fill(&mut bytes);
    bytes.into()
}

/// Returns whether all merges have ended.
pub(super) fn merge(opened: &mut Opened, pieces: usize) -> Result<bool, WriteError> {
    for _ in 0..pieces {
        opened.writer.refill()?;
        match opened.writer.merge()? {
            Merged::Nothing => return Ok(true),
            Merged::Piece | Merged::Waits => {}
            Merged::Synced => opened.store.merged(),
        }
    }
    Ok(false)
}

/// Closed files and their content.
pub(super) struct History {
    pub(super) disk: Disk,
    pub(super) truth: Truth,
    /// The content without the very last write.
    pub(super) before_last: Truth,
    /// Where that write lies in the log; `None` if it was a checkpoint.
    pub(super) last_record: Option<Range<usize>>,
}

impl History {
    pub(super) fn new(rng: &mut Rng, block: usize, place_bytes: u64) -> Self {
        let mut disk = Disk::new(block, place_bytes);
        // The metas of many replicas take several pages.
        let replicas = (1..=[2, 2, 2, 70][rng.usize(..4)])
            .map(|shard| meta(ShardId(shard), 0))
            .collect();
        let mut truth = Truth {
            rows: SHARDS.map(|shard| (0..KEYS).map(|n| (row_of(shard, n), None)).collect()),
            recovered: Recovered {
                replicas,
                ..Recovered::default()
            },
            life: 3,
            value_bytes_max: block / 3,
        };
        let mut opened = disk.open().unwrap();
        let (crash, install) = (rng.u32(5..8), rng.u32(2..8));
        for step in 0..8 {
            truth.append(rng, &mut opened).unwrap();
            if step == crash {
                // Leaves valid pages of a checkpoint that never counted.
                disk.state.lock().fails_syncs = true;
                truth.clone().checkpoint(rng, &mut opened).unwrap_err();
                disk = disk.copy();
                opened = disk.open().unwrap();
            }
            truth.checkpoint(rng, &mut opened).unwrap();
            if step == install {
                truth.install(&mut opened);
            }
            merge(&mut opened, rng.usize(..5)).unwrap();
            truth.append(rng, &mut opened).unwrap();
        }
        for _ in 0..rng.u32(..6) {
            truth.append(rng, &mut opened).unwrap();
        }
        let before_last = truth.clone();
        let last_record = match rng.u32(..4) {
            0 => truth.checkpoint(rng, &mut opened).map(|()| None),
            _ => truth
                .append(rng, &mut opened)
                .map(|()| Some(disk.log.lock().last_write.clone())),
        };
        let killed = disk.copy();
        drop(opened);
        let disk = if rng.bool() { killed } else { disk };
        Self {
            disk,
            truth,
            before_last,
            last_record: last_record.unwrap(),
        }
    }

    pub(super) fn image(&self, file: FileKind) -> Image {
        self.disk.device(file).image()
    }
}
