//! The simulator's disk: two files that forget what was not synced, fail on demand and flip bits.
//!
//! The state file is modelled ([`SimDisk::modelled`]) for speed, or real redb over memory ([`SimDisk::redb`]) for everything that redb
//! does with its pages. The log is the real one in both, over sectors that are torn, stale or out of order after a crash. Both are driven
//! the same way:
//!
//! ```text
//! let opened = disk.open(check)?;                  // as often as the node starts
//! opened.log.append(..)                            // at the virtual time at which the sync is done
//! disk.power_off_at_sync(SimFile::Log, 0);         // or: the machine dies while that sync is under way:
//! opened.log.append(..) -> Err                     //   the write is made, not synced, not acknowledged
//! disk.crash(chance);                              // handles are dead; unsynced sectors stay or go by `chance`
//! ```
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::{BackendError, Database, StorageBackend};

use super::fault::{Switch, SyncOutcome};
use super::model::ModelFile;
use crate::direct_read::shortcut::{NoteRoom, Shortcuts};
use crate::layout::{Files, Table};
use crate::open::{self, Opened, StoreIdentityCheck};
use crate::pages::tables::File;
use crate::runs::Sizes;
use crate::snapshot::area::{Area, ModelArea};
use crate::wal::segments::{self, Segments};
use crate::{FileKind, OpenError};

/// Which of the two files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SimFile {
    /// `log.wal`.
    Log,
    /// `state.redb`.
    State,
}

/// A simulated disk; clones are the same disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    engine: Engine,
    /// Length of the log's places. Unit: bytes.
    place_bytes: u64,
    sizes: Sizes,
    /// Both or neither: making them is one step here. The crash in between is tested on real files.
    files: Arc<Mutex<Option<Pair>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Engine {
    Modelled,
    Redb,
}

#[derive(Debug, Clone)]
struct Pair {
    /// Always sectors.
    log: Medium,
    state: Medium,
    staging: Arc<ModelArea>,
}

/// One file's content.
#[derive(Debug, Clone)]
enum Medium {
    Modelled(Arc<ModelFile>),
    Sectors(Arc<Sectors>),
}

impl SimDisk {
    /// An empty disk, as fast as can be: ordered maps instead of redb, whole transactions instead of sectors.
    pub fn modelled() -> Self {
        Self {
            engine: Engine::Modelled,
            place_bytes: PLACE_BYTES,
            sizes: Sizes::SMALL,
            files: Arc::default(),
        }
    }

    /// An empty disk for real redb.
    pub fn redb() -> Self {
        Self {
            engine: Engine::Redb,
            place_bytes: PLACE_BYTES,
            sizes: Sizes::SMALL,
            files: Arc::default(),
        }
    }

    /// The same, with a log of segments of this length.
    pub fn with_segments_of(self, place_bytes: u64) -> Self {
        Self { place_bytes, ..self }
    }

    /// The same, with blocks and runs as large as a real store's. The usual ones are tiny, so that a few rows fill many of them.
    pub fn with_real_sizes(self) -> Self {
        let sizes = Sizes {
            seed: 0,
            ..Sizes::real(isx_state::memory::Memory::USUAL)
        };
        Self { sizes, ..self }
    }

    /// Opens the store on this disk, as [`crate::open`] does in a directory.
    pub fn open(&self, expected: StoreIdentityCheck) -> Result<Opened, OpenError> {
        let mut files = self.lock();
        let pair = match files.as_ref() {
            Some(pair) => pair.clone(),
            None => {
                let store_id = expected.create.ok_or_else(|| OpenError::Absent {
                    path: "sim".into(),
                    node: expected.node,
                })?;
                let pair = Pair {
                    log: Medium::Sectors(Arc::default()),
                    state: Medium::new(self.engine),
                    staging: Arc::default(),
                };
                let identity = expected.identity(store_id);
                let made = Segments::create(self.log(&pair), identity);
                made.map_err(|source| OpenError::Create {
                    path: FileKind::Log.name().into(),
                    source,
                })?;
                open::format(&pair.state.open(FileKind::State)?, FileKind::State, &identity)?;
                *files = Some(pair.clone());
                pair
            }
        };
        drop(files);
        let log = open::open_log(self.log(&pair), FileKind::Log.name().as_ref())?;
        let state = pair.state.open(FileKind::State)?;
        let staging = Area::Model(pair.staging.clone());
        let files = Files::simulated(move || pair.log.bytes() + pair.state.bytes());
        open::assemble(log, state, staging, files, self.sizes, Some(expected))
    }

    /// The machine goes down and up again. Whatever was opened before is dead. Of what was written and not synced, each
    /// 512-byte sector (in the model: each transaction) stays or goes by `chance`.
    pub fn crash(&self, chance: u64) {
        self.each(|medium, salt| match medium {
            Medium::Modelled(file) => file.crash(mix(chance ^ salt)),
            Medium::Sectors(sectors) => sectors.crash(mix(chance ^ salt)),
        });
        if let Some(pair) = self.lock().as_ref() {
            pair.staging.crash(mix(chance ^ 3));
        }
    }

    /// The power goes off at the sync of `file` behind `syncs` good ones: that sync and all that follows fails until
    /// [`SimDisk::crash`]. A log append is one sync; a checkpoint is two or more on redb, one in the model. Syncs between
    /// redb's commits do not count: they would draw the cut away from where it can do harm.
    pub fn power_off_at_sync(&self, file: SimFile, syncs: u32) {
        self.switch(file, |switch| switch.power_off_at_sync(syncs));
    }

    /// The next write to `file` fails, and all that follows until [`SimDisk::crash`].
    pub fn fail_write(&self, file: SimFile) {
        self.switch(file, Switch::fail_write);
    }

    /// The next sync of `file` fails, and all that follows until [`SimDisk::crash`].
    pub fn fail_sync(&self, file: SimFile) {
        self.switch(file, Switch::fail_sync);
    }

    /// Flips one bit, chosen by `chance`, of what `file` holds; says which. In the model it is a bit of a value.
    pub fn flip_bit(&self, file: SimFile, chance: u64) -> Option<String> {
        let files = self.lock();
        match files.as_ref()?.medium(file) {
            Medium::Modelled(file) => file.flip_bit(chance, None),
            Medium::Sectors(sectors) => sectors.flip_bit(chance),
        }
    }

    /// Flips one bit, chosen by `chance`, of the log's latest write. The same `chance` flips it back.
    pub fn damage_log_tail(&self, chance: u64) {
        if let Some(Medium::Sectors(sectors)) = self.lock().as_ref().map(|pair| &pair.log) {
            let mut bytes = sectors.lock();
            // Every record is at least this long; its header takes 16 bytes.
            let at = bytes.last_write + chance as usize % 21;
            bytes.live[at] ^= 1 << (mix(chance) % 8);
        }
    }

    /// Flips one bit, chosen by `chance`, of the rows in the state file; says which. Of a modelled disk only: elsewhere a
    /// bit may be anything.
    pub fn flip_row(&self, chance: u64) -> Option<String> {
        let files = self.lock();
        match files.as_ref()?.medium(SimFile::State) {
            Medium::Modelled(file) => file.flip_bit(chance, Some(Table::Blocks)),
            Medium::Sectors(_) => None,
        }
    }

    /// An independent disk with what is synced on this one: to be put in its place later, as operators do with backups,
    /// or run beside it, as they do with cloned machines.
    pub fn image(&self) -> SimDisk {
        let image = self.lock().as_ref().map(|pair| Pair {
            log: pair.log.image(),
            state: pair.state.image(),
            staging: Arc::new(pair.staging.image()),
        });
        SimDisk {
            files: Arc::new(Mutex::new(image)),
            ..self.clone()
        }
    }

    /// An independent disk with one file of another disk in place of its own: half of a restored backup.
    pub fn with_file_of(&self, other: &SimDisk, file: SimFile) -> SimDisk {
        let image = self.image();
        let other = other.image();
        if let (Some(pair), Some(from)) = (image.lock().as_mut(), other.lock().as_ref()) {
            match file {
                SimFile::Log => pair.log = from.log.clone(),
                SimFile::State => {
                    pair.state = from.state.clone();
                    pair.staging = from.staging.clone();
                }
            }
        }
        image
    }

    /// An empty disk again; whatever was opened before is dead.
    pub fn wipe(&self) {
        self.crash(0);
        *self.lock() = None;
    }

    /// The log as one process has it open.
    fn log(&self, pair: &Pair) -> Box<dyn segments::Medium> {
        let Medium::Sectors(sectors) = &pair.log else {
            unreachable!("logs are made of sectors")
        };
        Box::new(SimLog {
            file: Backend::of(sectors),
            place_bytes: self.place_bytes,
        })
    }

    fn switch(&self, file: SimFile, set: impl FnOnce(&mut Switch)) {
        if let Some(pair) = self.lock().as_ref() {
            match pair.medium(file) {
                Medium::Modelled(file) => file.switch(set),
                Medium::Sectors(sectors) => set(&mut sectors.lock().switch),
            }
        }
    }

    fn each(&self, mut visit: impl FnMut(&Medium, u64)) {
        if let Some(pair) = self.lock().as_ref() {
            visit(&pair.log, 1);
            visit(&pair.state, 2);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Pair>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pair {
    fn medium(&self, file: SimFile) -> &Medium {
        match file {
            SimFile::Log => &self.log,
            SimFile::State => &self.state,
        }
    }
}

impl Medium {
    fn new(engine: Engine) -> Self {
        match engine {
            Engine::Modelled => Medium::Modelled(Arc::default()),
            Engine::Redb => Medium::Sectors(Arc::default()),
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            Medium::Modelled(file) => file.bytes(),
            Medium::Sectors(sectors) => sectors.lock().length as u64,
        }
    }

    fn image(&self) -> Self {
        match self {
            Medium::Modelled(file) => Medium::Modelled(Arc::new(file.image())),
            Medium::Sectors(sectors) => Medium::Sectors(Arc::new(sectors.image())),
        }
    }

    fn open(&self, kind: FileKind) -> Result<File, OpenError> {
        match self {
            Medium::Modelled(file) => Ok(File::Model(file.handle())),
            Medium::Sectors(sectors) => {
                let backend = Backend {
                    is_redb: true,
                    ..Backend::of(sectors)
                };
                let opened = crate::pages::tables::guarded(
                    || {
                        File::watched(
                            Database::builder().set_cache_size(CACHE_BYTES),
                            Shortcuts::new(backend, None, NoteRoom::SMALL),
                        )
                        .map_err(|error| Box::new(error) as _)
                    },
                    |cause| cause,
                );
                opened.map_err(|source| OpenError::Damaged {
                    path: kind.name().into(),
                    source,
                })
            }
        }
    }
}

/// A file's bytes, and what the unsynced sectors held before.
#[derive(Debug, Default)]
struct Sectors(Mutex<Bytes>);

#[derive(Debug, Default, Clone)]
struct Bytes {
    /// As seen by readers; always whole sectors.
    live: Vec<u8>,
    length: usize,
    synced_length: usize,
    /// Where the latest write began.
    last_write: usize,
    /// Sector -> all contents since the last sync, the synced one first.
    unsynced: BTreeMap<usize, Vec<[u8; SECTOR_BYTES]>>,
    switch: Switch,
}

impl Sectors {
    fn lock(&self) -> MutexGuard<'_, Bytes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn image(&self) -> Sectors {
        let mut bytes = self.lock().clone();
        // Nothing unsynced survives: the first content of each sector is the synced one.
        bytes.settle(|_, _| 0, 0);
        bytes.switch = Switch::default();
        Sectors(Mutex::new(bytes))
    }

    fn crash(&self, chance: u64) {
        let mut bytes = self.lock();
        // By sector number, not by the order of writes: redb's order may depend on its hash tables.
        bytes.settle(
            |sector, contents| mix(chance ^ sector as u64) as usize % contents,
            chance,
        );
        bytes.switch.next_generation();
    }

    fn flip_bit(&self, chance: u64) -> Option<String> {
        let mut bytes = self.lock();
        if bytes.length == 0 {
            return None;
        }
        let bit = mix(chance) as usize % (bytes.length * 8);
        bytes.live[bit / 8] ^= 1 << (bit % 8);
        Some(format!("bit {} of byte {}", bit % 8, bit / 8))
    }
}

impl Bytes {
    /// Makes what is on the disk out of what was written: per sector, the content that `pick` chooses.
    fn settle(&mut self, mut pick: impl FnMut(usize, usize) -> usize, chance: u64) {
        if chance & 1 == 0 {
            self.length = self.synced_length;
        }
        for (sector, mut contents) in std::mem::take(&mut self.unsynced) {
            contents.push(self.sector(sector));
            let chosen = contents[pick(sector, contents.len())];
            if (sector + 1) * SECTOR_BYTES > self.live.len() {
                self.live.resize((sector + 1) * SECTOR_BYTES, 0);
            }
            self.live[sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES].copy_from_slice(&chosen);
        }
        let length = self.length;
        self.live.resize(length.next_multiple_of(SECTOR_BYTES), 0);
        self.live[length..].fill(0);
        self.synced_length = self.length;
    }

    fn sector(&self, sector: usize) -> [u8; SECTOR_BYTES] {
        let mut content = [0; SECTOR_BYTES];
        if let Some(held) = self.live.get(sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES) {
            content.copy_from_slice(held);
        }
        content
    }

    /// Before sectors `from..to` change.
    fn remember(&mut self, from: usize, to: usize) {
        for sector in from..to {
            let content = self.sector(sector);
            self.unsynced.entry(sector).or_default().push(content);
        }
    }
}

/// A process's way to the sectors, until the next crash.
#[derive(Debug)]
struct Backend {
    sectors: Arc<Sectors>,
    generation: u64,
    /// Each sync of a commit then follows a write to the first sector.
    is_redb: bool,
}

impl Backend {
    fn of(sectors: &Arc<Sectors>) -> Self {
        Self {
            sectors: sectors.clone(),
            generation: sectors.lock().switch.generation(),
            is_redb: false,
        }
    }
}

/// The log's way to them.
struct SimLog {
    file: Backend,
    place_bytes: u64,
}

impl segments::Medium for SimLog {
    fn places(&self) -> u32 {
        (self.file.sectors.lock().length as u64 / self.place_bytes) as u32
    }

    fn place_bytes(&self) -> u64 {
        self.place_bytes
    }

    fn read(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read(at, into)
    }

    fn write(&mut self, at: u64, blocks: &[u8]) -> io::Result<()> {
        self.file.write(at, blocks)?;
        self.file.sync_data()
    }

    fn add_place(&mut self) -> io::Result<()> {
        self.file.set_len(u64::from(self.places() + 1) * self.place_bytes)?;
        self.file.sync_data()
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, io::Error> {
        Ok(self.sectors.lock().length as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        let bytes = self.sectors.lock();
        bytes.switch.check(self.generation)?;
        let start = offset as usize;
        let end = start.checked_add(out.len()).filter(|&end| end <= bytes.length);
        let end = end.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(&bytes.live[start..end]);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), io::Error> {
        let mut bytes = self.sectors.lock();
        bytes.switch.write(self.generation)?;
        let length = length as usize;
        if length < bytes.length {
            let to = bytes.live.len() / SECTOR_BYTES;
            bytes.remember(length / SECTOR_BYTES, to);
        }
        bytes.length = length;
        bytes.live.resize(length.next_multiple_of(SECTOR_BYTES), 0);
        bytes.live[length..].fill(0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), io::Error> {
        let mut bytes = self.sectors.lock();
        let is_counted = !self.is_redb || bytes.unsynced.contains_key(&0);
        match bytes.switch.sync(self.generation, is_counted) {
            SyncOutcome::Synced => {
                bytes.unsynced.clear();
                bytes.synced_length = bytes.length;
                Ok(())
            }
            SyncOutcome::Failed(error) => Err(error),
        }
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        let mut bytes = self.sectors.lock();
        bytes.switch.write(self.generation)?;
        let (start, end) = (offset as usize, offset as usize + data.len());
        if end > bytes.length {
            bytes.length = end;
            bytes.live.resize(end.next_multiple_of(SECTOR_BYTES), 0);
        }
        bytes.remember(start / SECTOR_BYTES, end.div_ceil(SECTOR_BYTES));
        bytes.live[start..end].copy_from_slice(data);
        bytes.last_write = start;
        Ok(())
    }

    // One simulated node has the disk; a lock that survived its crash would only be in the way.
    fn try_lock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }

    fn unlock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }
}

/// SplitMix64's finalizer: one caller-supplied number becomes an independent choice for each sector.
fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The unit in which a disk writes all or nothing. Unit: bytes.
const SECTOR_BYTES: usize = 512;
/// Short segments: each protocol of the log is gone through often. Unit: bytes.
const PLACE_BYTES: u64 = 64 << 10;
/// redb's page cache per simulated file. Unit: bytes.
const CACHE_BYTES: usize = 8 << 20;
