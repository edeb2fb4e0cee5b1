//! What survives a crash: the disk of one machine, as the store makes it.
use isx_state::stored::{LogSeq, StoreIdentity};
use isx_store::{OpenError, Opened, SimDisk, SimFile, StoreIdentityCheck};

/// What the files are made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// Ordered maps: fast.
    Model,
    /// redb over files in memory that forget what was not synced.
    Redb,
}

/// The disk of a machine, and whose store is on it.
pub(super) struct Media {
    engine: Engine,
    disk: SimDisk,
    check: StoreIdentityCheck,
}

impl Media {
    /// An empty disk.
    pub fn new(engine: Engine, identity: StoreIdentity) -> Self {
        Self {
            engine,
            disk: match engine {
                Engine::Model => SimDisk::modelled(),
                Engine::Redb => SimDisk::redb(),
            },
            check: StoreIdentityCheck {
                cluster: identity.cluster,
                node: identity.node,
                create: Some(identity.store_id),
            },
        }
    }

    /// A new disk in the place of this one.
    pub fn wiped(&self, store_id: u128) -> Self {
        let identity = StoreIdentity {
            cluster: self.check.cluster,
            node: self.check.node,
            store_id,
        };
        Self::new(self.engine, identity)
    }

    /// An independent copy of what is synced.
    pub fn image(&self) -> Self {
        Self {
            disk: self.disk.image(),
            ..*self
        }
    }

    /// Opens the store, and makes it where there is none.
    pub fn open(&self) -> Result<Opened, Box<OpenError>> {
        self.disk.open(self.check).map_err(Box::new)
    }

    /// A bit of a row goes bad; says which.
    pub fn rot(&self, chance: u64) -> Option<String> {
        self.disk.flip_row(chance)
    }

    /// Damages the log's last record, unless a checkpoint covers it or the log would end before write `keep`.
    pub fn damage_tail(&self, chance: u64, keep: LogSeq) -> bool {
        // On a node that has never held a replica, the latest write is the file's header.
        let has_no_record = || {
            let undamaged = self.disk.image().open(self.check);
            undamaged.is_ok_and(|opened| opened.recovered.last_seq == LogSeq(0))
        };
        let trial = self.disk.image();
        trial.damage_log_tail(chance);
        let opens = match trial.open(self.check) {
            Ok(opened) => opened.recovered.last_seq >= keep,
            // The latest write began a segment or sealed one, which is no last record. Any other error fails the next start.
            Err(OpenError::Damaged { source, .. }) => !source.to_string().contains("segment") && !has_no_record(),
            Err(error) => !matches!(error, OpenError::LogBehind { .. }),
        };
        if opens {
            self.disk.damage_log_tail(chance);
        }
        opens
    }

    /// The next write of the log fails, in the write or in the sync.
    pub fn fail_log(&self, in_sync: bool) {
        self.fail(SimFile::Log, in_sync);
    }

    /// The next write of the state file fails, in the write or in the sync.
    pub fn fail_state(&self, in_sync: bool) {
        self.fail(SimFile::State, in_sync);
    }

    /// The machine dies while the log's next write is under way.
    pub fn power_off_log(&self) {
        self.disk.power_off_at_sync(SimFile::Log, 0);
    }

    /// The machine dies while the state file's next write is under way, before one of its syncs.
    pub fn power_off_state(&self, syncs: u32) {
        self.disk.power_off_at_sync(SimFile::State, syncs);
    }

    /// The machine goes down and up; each unsynced sector is kept or lost, as `chance` has it.
    pub fn crash(&self, chance: u64) {
        self.disk.crash(chance);
    }

    fn fail(&self, file: SimFile, in_sync: bool) {
        if in_sync {
            self.disk.fail_sync(file);
        } else {
            self.disk.fail_write(file);
        }
    }
}
