//! The log's file on a real disk: written past the file system's cache where that is possible, grown ahead of need.
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::segments::{FILLER, Medium};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

/// The file, open for one process.
pub(crate) struct LogFile {
    file: File,
    /// For reads, which go through the cache: those of a start lie anywhere in memory. Also for growing the file, which must work
    /// when the process has no descriptor left.
    cached: Arc<File>,
    /// Whether a write that has returned is on the disk.
    writes_through: bool,
    places: u32,
    /// Adds a place meanwhile.
    growing: Option<JoinHandle<io::Result<()>>>,
}

impl LogFile {
    /// Makes an empty one.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = File::create_new(path)?;
        // On btrfs, each small write would copy its block and update the trees. Other file systems refuse or ignore the flag.
        let _ = ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::NOCOW));
        Self::open(path)
    }

    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let with = |flags| OpenOptions::new().read(true).write(true).custom_flags(flags).open(path);
        let (file, writes_through) = match with(libc::O_DIRECT | libc::O_DSYNC) {
            Ok(file) => (file, true),
            // Not every file system can do that.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => (with(0)?, false),
            Err(error) => return Err(error),
        };
        let places = (file.metadata()?.len() / PLACE_BYTES) as u32;
        Ok(Self {
            file,
            cached: Arc::new(with(0)?),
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
        match self.file.write_all_at(blocks, at) {
            // The device's sectors are larger than a block, so direct writes are impossible.
            Err(error) if self.writes_through && error.raw_os_error() == Some(libc::EINVAL) => {
                (self.file, self.writes_through) = (self.cached.try_clone()?, false);
                self.file.write_all_at(blocks, at)?;
            }
            written => written?,
        }
        match self.writes_through {
            true => Ok(()),
            false => self.file.sync_data(),
        }
    }

    fn add_place(&mut self) -> io::Result<()> {
        let grown = self.growing.take().map(JoinHandle::join);
        if !matches!(grown, Some(Ok(Ok(())))) {
            // No segment is being added, or there was no room before. Try now.
            fill(&self.cached, u64::from(self.places) * PLACE_BYTES)?;
        }
        self.places += 1;
        Ok(())
    }

    fn prepare_place(&mut self) {
        if self.growing.is_none() {
            let (file, at) = (self.cached.clone(), u64::from(self.places) * PLACE_BYTES);
            let thread = std::thread::Builder::new().name("isx-log-room".to_owned());
            self.growing = thread.spawn(move || fill(&file, at)).ok();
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

/// Writes a whole place: room that was only reserved would cost each later write an update of the file system's own records.
fn fill(file: &File, from: u64) -> io::Result<()> {
    let filler = vec![FILLER; FILLED_AT_ONCE];
    for at in (from..from + PLACE_BYTES).step_by(FILLED_AT_ONCE) {
        file.write_all_at(&filler, at)?;
    }
    file.sync_all()
}

/// Room for some 20,000 entries of 300 bytes. Unit: bytes.
pub(crate) const PLACE_BYTES: u64 = 8 << 20;
const FILLED_AT_ONCE: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_sync_their_data_but_no_timestamps() {
        // Beside the test program: the temporary directory may be a tmpfs without direct I/O.
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let log = LogFile::create(&dir.path().join("log")).unwrap();
        let flags = rustix::fs::fcntl_getfl(&log.file).unwrap().bits().cast_signed();
        let wanted = if log.writes_through {
            libc::O_DIRECT | libc::O_DSYNC
        } else {
            0
        };
        // O_SYNC is O_DSYNC and one more bit.
        assert_eq!(flags & (libc::O_DIRECT | libc::O_SYNC), wanted);
    }

    #[test]
    fn growing_opens_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogFile::create(&dir.path().join("log")).unwrap();
        std::fs::remove_file(dir.path().join("log")).unwrap();
        log.add_place().unwrap();
        log.prepare_place();
        log.add_place().unwrap();
        assert_eq!(log.file.metadata().unwrap().len(), 2 * PLACE_BYTES);
    }
}
