//! The log's file on a real disk: written past the file system's cache where that is possible, grown ahead of need.
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use rustix::fs::OFlags;

use super::segments::Medium;

/// The file, open for one process.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    /// For reads, which go through the cache: those of a start lie anywhere in memory.
    cached: File,
    /// Whether a write that has returned is on the disk.
    writes_through: bool,
    places: u32,
    /// Adds a place meanwhile.
    growing: Option<JoinHandle<io::Result<()>>>,
}

impl LogFile {
    /// Makes an empty one.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        File::create_new(path)?;
        Self::open(path)
    }

    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let with = |flags: OFlags| {
            let mut options = OpenOptions::new();
            options.read(true).write(true);
            // The bits of open(2), whatever the sign.
            options.custom_flags(flags.bits().cast_signed()).open(path)
        };
        let (file, writes_through) = match with(OFlags::DIRECT | OFlags::DSYNC) {
            Ok(file) => (file, true),
            // Not every file system can do that.
            Err(error) if error.raw_os_error() == Some(INVALID) => (with(OFlags::empty())?, false),
            Err(error) => return Err(error),
        };
        let places = (file.metadata()?.len() / PLACE_BYTES) as u32;
        Ok(Self {
            path: path.to_owned(),
            file,
            cached: File::open(path)?,
            writes_through,
            places,
            growing: None,
        })
    }
}

impl Medium for LogFile {
    fn places(&self) -> u32 {
        self.places
    }

    fn place_bytes(&self) -> u64 {
        PLACE_BYTES
    }

    fn read(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        self.cached.read_exact_at(into, at)
    }

    fn write(&mut self, at: u64, blocks: &[u8]) -> io::Result<()> {
        self.file.write_all_at(blocks, at)?;
        match self.writes_through {
            true => Ok(()),
            false => self.file.sync_data(),
        }
    }

    fn add_place(&mut self) -> io::Result<()> {
        let grown = self.growing.take().map(JoinHandle::join);
        if !matches!(grown, Some(Ok(Ok(())))) {
            // No segment is being added, or there was no room before. Try now.
            fill(&self.path, u64::from(self.places) * PLACE_BYTES)?;
        }
        self.places += 1;
        Ok(())
    }

    fn prepare_place(&mut self) {
        if self.growing.is_none() {
            let (path, at) = (self.path.clone(), u64::from(self.places) * PLACE_BYTES);
            let thread = std::thread::Builder::new().name("isx-log-room".to_owned());
            self.growing = thread.spawn(move || fill(&path, at)).ok();
        }
    }
}

impl Drop for LogFile {
    fn drop(&mut self) {
        // The next user of the file needs exclusive access.
        if let Some(growing) = self.growing.take() {
            _ = growing.join();
        }
    }
}

/// Writes a place full of zeros: room that was only reserved would cost each later write an update of the file system's own records.
fn fill(path: &Path, from: u64) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    io::Seek::seek(&mut file, io::SeekFrom::Start(from))?;
    let zeros = vec![0; FILLED_AT_ONCE];
    for _ in 0..PLACE_BYTES as usize / FILLED_AT_ONCE {
        file.write_all(&zeros)?;
    }
    file.sync_all()
}

/// Room for some 20,000 entries of 300 bytes. Unit: bytes.
pub(super) const PLACE_BYTES: u64 = 8 << 20;
const FILLED_AT_ONCE: usize = 1 << 20;
/// EINVAL.
const INVALID: i32 = 22;
