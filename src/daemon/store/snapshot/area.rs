//! Where staging files lie: a directory, or the simulator's memory.
use std::collections::BTreeMap;
use std::fs::{self, File as OsFile};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use isx_protocol::id::{ReplicaId, ShardId};

/// Whose chunks: one file each.
pub(crate) type Name = (ShardId, ReplicaId);

/// Where staging files are.
#[derive(Clone)]
pub(crate) enum Area {
    Dir(PathBuf),
    Model(Arc<ModelArea>),
}

/// One file of the area.
pub(crate) enum Blob {
    File(OsFile, PathBuf),
    Model(Arc<ModelArea>, Name),
}

impl Area {
    pub(crate) fn open(&self, name: Name) -> io::Result<Blob> {
        match self {
            Area::Dir(dir) => {
                fs::create_dir_all(dir)?;
                let mut options = OsFile::options();
                let options = options.read(true).write(true).create(true).truncate(false);
                Ok(Blob::File(options.open(self.path(name))?, dir.clone()))
            }
            Area::Model(area) => Ok(Blob::Model(area.clone(), name)),
        }
    }

    pub(crate) fn path(&self, name: Name) -> PathBuf {
        let file = format!("{}.{}", name.0, name.1);
        match self {
            Area::Dir(dir) => dir.join(file),
            Area::Model(_) => file.into(),
        }
    }

    pub(crate) fn remove(&self, name: Name) -> io::Result<()> {
        match self {
            Area::Dir(_) => match fs::remove_file(self.path(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
            Area::Model(area) => {
                lock(&area.blobs).remove(&name);
                Ok(())
            }
        }
    }

    pub(crate) fn names(&self) -> Vec<Name> {
        match self {
            Area::Dir(_) => self.entries().into_iter().map(|(name, _)| name).collect(),
            Area::Model(area) => lock(&area.blobs).keys().copied().collect(),
        }
    }

    pub(crate) fn idle_names(&self, idle: std::time::Duration) -> Vec<Name> {
        let is_idle = |about: &fs::Metadata| {
            let age = about.modified().ok().and_then(|at| at.elapsed().ok());
            age.is_some_and(|age| age > idle)
        };
        let entries = self.entries().into_iter();
        entries
            .filter(|(_, about)| is_idle(about))
            .map(|(name, _)| name)
            .collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Area::Dir(_) => self.entries().iter().map(|(_, about)| about.len()).sum(),
            Area::Model(area) => lock(&area.blobs).values().map(|blob| blob.bytes.len() as u64).sum(),
        }
    }

    fn entries(&self) -> Vec<(Name, fs::Metadata)> {
        let Area::Dir(dir) = self else { return Vec::new() };
        let Ok(entries) = fs::read_dir(dir) else {
            return Vec::new();
        };
        let entry = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.ok()?;
            let name = entry.file_name().into_string().ok()?;
            let (shard, replica) = name.split_once('.')?;
            Some(((shard.parse().ok()?, replica.parse().ok()?), entry.metadata().ok()?))
        };
        entries.filter_map(entry).collect()
    }
}

impl Blob {
    pub(crate) fn len(&self) -> io::Result<u64> {
        match self {
            Blob::File(file, _) => Ok(file.metadata()?.len()),
            Blob::Model(area, name) => Ok(area.with(*name, |blob| blob.bytes.len() as u64)),
        }
    }

    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match self {
            Blob::File(file, _) => file.write_all_at(bytes, offset),
            Blob::Model(area, name) => {
                area.with(*name, |blob| {
                    blob.bytes.truncate(offset as usize);
                    blob.synced = blob.synced.min(offset as usize);
                    blob.bytes.extend_from_slice(bytes);
                });
                Ok(())
            }
        }
    }

    pub(crate) fn cut(&self, length: u64) -> io::Result<()> {
        match self {
            Blob::File(file, _) if file.metadata()?.len() > length => file.set_len(length),
            Blob::File(..) => Ok(()),
            Blob::Model(area, name) => {
                area.with(*name, |blob| {
                    blob.bytes.truncate(length as usize);
                    blob.synced = blob.synced.min(length as usize);
                });
                Ok(())
            }
        }
    }

    /// Up to `length` bytes: fewer at the end of the file.
    pub(crate) fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        match self {
            Blob::File(file, _) => {
                let mut bytes = vec![0; length];
                let mut filled = 0;
                while filled < length {
                    match file.read_at(&mut bytes[filled..], offset + filled as u64) {
                        Ok(0) => break,
                        Ok(read) => filled += read,
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        Err(error) => return Err(error),
                    }
                }
                bytes.truncate(filled);
                Ok(bytes)
            }
            Blob::Model(area, name) => Ok(area.with(*name, |blob| {
                let start = blob.bytes.len().min(offset as usize);
                let end = blob.bytes.len().min(start + length);
                blob.bytes[start..end].to_vec()
            })),
        }
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        match self {
            Blob::File(file, dir) => {
                file.sync_all()?;
                // Its name may be new.
                OsFile::open(dir)?.sync_all()
            }
            Blob::Model(area, name) => {
                area.with(*name, |blob| blob.synced = blob.bytes.len());
                Ok(())
            }
        }
    }
}

/// The simulator's staging files: what was not synced is torn by a crash.
#[derive(Debug, Default)]
pub(crate) struct ModelArea {
    blobs: Mutex<BTreeMap<Name, ModelBlob>>,
}

#[derive(Debug, Default, Clone)]
struct ModelBlob {
    bytes: Vec<u8>,
    synced: usize,
}

impl ModelArea {
    /// The machine goes down: of what was not synced each sector is kept or lost, and the file may be shorter.
    pub(crate) fn crash(&self, chance: u64) {
        let mut rng = fastrand::Rng::with_seed(chance);
        for blob in lock(&self.blobs).values_mut() {
            let length = rng.usize(blob.synced..=blob.bytes.len());
            blob.bytes.truncate(length);
            for sector in blob.bytes[blob.synced..].chunks_mut(SECTOR_BYTES) {
                if rng.bool() {
                    sector.fill(0);
                }
            }
            blob.synced = blob.bytes.len();
        }
    }

    /// An independent copy of what is synced.
    pub(crate) fn image(&self) -> Self {
        let mut blobs = lock(&self.blobs).clone();
        for blob in blobs.values_mut() {
            blob.bytes.truncate(blob.synced);
        }
        Self {
            blobs: Mutex::new(blobs),
        }
    }

    fn with<T>(&self, name: Name, act: impl FnOnce(&mut ModelBlob) -> T) -> T {
        act(lock(&self.blobs).entry(name).or_default())
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic elsewhere leaves an index that its file proves or refutes.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

const SECTOR_BYTES: usize = 512;
