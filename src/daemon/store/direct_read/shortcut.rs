//! Reads a part of a block with one system call, without redb's tree, cache and locks.
//!
//! Through redb, a block that is not cached costs a descent of the tree, a zeroed page and an eviction, and the reader may have to write out
//! one of the writer's pages first. So the store watches the leaf pages that redb writes and reads, and notes where in the file each value lies.
//!
//! A note is only a hint. The bytes count if they have the checksum that the reader expects, and otherwise the reader asks redb.
use std::cell::{Cell, RefCell};
use std::io::{self, IoSliceMut};
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use redb::{BackendError, StorageBackend};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::row_shortcut::RowShortcuts;
use crate::layout::CHECKSUM_BYTES;
use crate::pages::page::pairs;
use crate::pages::verify::Verifier;
use crate::runs::filter::hash;

/// A note is `offset | part of the key's hash`, which reaches over the first 16 TiB of a file. Unit: bits.
const TAG_BITS: u32 = 20;
const OFFSET_BITS: u32 = 64 - TAG_BITS;
/// What a thread keeps of its buffer. Unit: bytes.
const BUFFER_BYTES: usize = 64 << 10;

thread_local! {
    /// Used again and again, so that it stays in the processor's cache.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static WAITED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// How long this thread has waited for the device, and not read from the page cache, since the last call.
pub(crate) fn take_waited() -> Duration {
    WAITED.take()
}

/// One line of the processor's cache, newest note first. Threads that race may lose a note.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Set([AtomicU64; 8]);

/// Memory for notes. Unit: bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NoteRoom {
    pub(crate) blocks: usize,
    pub(crate) rows: usize,
}

impl NoteRoom {
    /// For the simulator.
    pub(crate) const SMALL: Self = Self {
        blocks: 512,
        rows: 3_584,
    };
}

/// A file, and where values were last seen in it.
#[derive(Debug)]
pub(crate) struct Shortcuts {
    backend: Box<dyn StorageBackend>,
    /// The same file, where it is a real one.
    file: Option<std::fs::File>,
    can_tell_waits: bool,
    sets: Vec<Set>,
    pub(crate) rows: RowShortcuts,
    is_open: AtomicBool,
    has_lost_writes: AtomicBool,
}

impl Shortcuts {
    pub(crate) fn new(backend: impl StorageBackend, file: Option<std::fs::File>, room: NoteRoom) -> Arc<Self> {
        // Not every file system can say whether a read would wait.
        let can_tell = |file: &std::fs::File| matches!(read_cached(file, 0, &mut [0]), Ok(_) | Err(Errno::AGAIN));
        Arc::new(Self {
            backend: Box::new(backend),
            can_tell_waits: file.as_ref().is_some_and(can_tell),
            file,
            sets: std::iter::repeat_with(Set::default)
                .take(room.blocks.div_ceil(size_of::<Set>()))
                .collect(),
            rows: RowShortcuts::new(room.rows),
            is_open: AtomicBool::new(false),
            has_lost_writes: AtomicBool::new(false),
        })
    }

    /// Begins to take notes. While redb repairs a file it may read blocks of a commit that it then rolls back, whose keys are used again.
    pub(crate) fn opened(&self) {
        self.is_open.store(true, Relaxed);
    }

    /// Syncs the file. The kernel tells of lost writes only once, and redb must not commit over them: after a failure all syncs fail.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if self.has_lost_writes.load(Relaxed) {
            return Err(io::Error::other("an earlier sync has failed"));
        }
        let synced = self.backend.sync_data();
        synced.inspect_err(|_| self.has_lost_writes.store(true, Relaxed))
    }

    /// See [`crate::pages::free::free_ranges`].
    pub(crate) fn free_ranges(&self) -> io::Result<Option<Vec<Range<u64>>>> {
        crate::pages::free::free_ranges(&*self.backend)
    }

    /// Releases the disk blocks of a range, which then reads as zeros.
    pub(crate) fn punch(&self, range: Range<u64>) -> io::Result<()> {
        let (flags, length) = (
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            range.end - range.start,
        );
        match &self.file {
            Some(file) => Ok(fallocate(file, flags, range.start, length)?),
            None => self.backend.write(range.start, &vec![0; length as usize]),
        }
    }

    /// Gives `check` a part of the bytes where this key's value was last seen. They may be anything by now.
    pub(crate) fn read<T>(&self, key: &[u8], part: Range<usize>, check: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        self.read_checked(self.offset_of(key)? + part.start as u64, part.len(), check)
    }

    /// Notes the rows of a block that was just read through redb, where their keys have no notes.
    pub(crate) fn found(&self, key: &[u8], block: &[u8]) {
        if let (Some(run), Some(offset)) = (key.first_chunk(), self.offset_of(key)) {
            self.rows
                .found(offset + CHECKSUM_BYTES as u64, u64::from_be_bytes(*run), block);
        }
    }

    fn offset_of(&self, key: &[u8]) -> Option<u64> {
        let (set, tag) = self.place(key);
        let mut notes = set.0.iter().map(|note| note.load(Relaxed));
        Some(notes.find(|note| tag_of(*note) == tag)? >> TAG_BITS)
    }

    /// Gives `check` some bytes of the file.
    pub(crate) fn read_checked<T>(
        &self,
        offset: u64,
        length: usize,
        check: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Option<T> {
        BUFFER.with_borrow_mut(|buffer| {
            buffer.resize(buffer.len().max(length), 0);
            let bytes = &mut buffer[..length];
            let read = self.read_at(offset, bytes);
            let checked = read.ok().and_then(|()| check(bytes));
            buffer.truncate(BUFFER_BYTES);
            buffer.shrink_to(BUFFER_BYTES);
            checked
        })
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let Some(file) = self.file.as_ref().filter(|_| self.can_tell_waits) else {
            return self.backend.read(offset, out);
        };
        if read_cached(file, offset, out) == Ok(out.len()) {
            return Ok(());
        }
        let began = Instant::now();
        let read = self.backend.read(offset, out);
        WAITED.set(WAITED.get() + began.elapsed());
        read
    }

    fn note(&self, offset: u64, page: &[u8]) {
        if !self.is_open.load(Relaxed) {
            return;
        }
        for (key, value) in pairs(page) {
            let offset = offset + value.start as u64;
            if offset >> OFFSET_BITS != 0 {
                continue;
            }
            let (set, tag) = self.place(key);
            let mut note = offset << TAG_BITS | tag;
            for slot in &set.0 {
                note = slot.swap(note, Relaxed);
                if note == 0 || tag_of(note) == tag {
                    break;
                }
            }
        }
    }

    /// Notes the rows of a leaf of blocks that was written.
    fn note_rows(&self, offset: u64, page: &[u8]) {
        for (key, value) in pairs(page).filter(|_| self.is_open.load(Relaxed)) {
            let block = value.start + CHECKSUM_BYTES..value.end;
            if let (Some(run), Some(rows)) = (key.first_chunk(), page.get(block.clone())) {
                self.rows
                    .written(offset + block.start as u64, u64::from_be_bytes(*run), rows);
            }
        }
    }

    fn place(&self, key: &[u8]) -> (&Set, u64) {
        let hash = hash(key);
        let set = ((hash >> 32) * self.sets.len() as u64) >> 32;
        (&self.sets[set as usize], tag_of(hash).max(1))
    }
}

fn tag_of(number: u64) -> u64 {
    number % (1 << TAG_BITS)
}

fn read_cached(file: &std::fs::File, offset: u64, out: &mut [u8]) -> rustix::io::Result<usize> {
    preadv2(file, &mut [IoSliceMut::new(out)], offset, ReadWriteFlags::NOWAIT)
}

/// The file as redb gets it.
#[derive(Debug)]
pub(crate) struct Watched(Arc<Shortcuts>, Verifier);

impl Watched {
    /// Fails if a page is damaged that redb needs to open the file. `is_block` tells whether a key and its stored value are a block.
    pub(crate) fn new(shortcuts: Arc<Shortcuts>, is_block: fn(&[u8], &[u8]) -> bool) -> io::Result<Self> {
        let verifier = Verifier::open(&*shortcuts.backend, is_block)?;
        Ok(Self(shortcuts, verifier))
    }
}

/// Methods for locks, which are the file's own.
macro_rules! locks {
    ($($name:ident -> $result:ty,)+) => {$(
        fn $name(&self, start: Bound<u64>, end: Bound<u64>) -> Result<$result, BackendError> {
            self.0.backend.$name(start, end)
        }
    )+};
}

impl StorageBackend for Watched {
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, out)?;
        self.1.check(offset, out)?;
        self.0.note(offset, out);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        Verifier::check_write(offset, data)?;
        self.0.backend.write(offset, data)?;
        if self.1.note(offset, data) {
            self.0.note_rows(offset, data);
        }
        self.0.note(offset, data);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.0.backend.len()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.backend.set_len(length)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn close(&self) -> io::Result<()> {
        self.0.backend.close()
    }

    locks! {
        try_lock_range -> bool,
        try_lock_shared_range -> bool,
        lock_range -> (),
        lock_shared_range -> (),
        unlock_range -> (),
        query_lock_range -> bool,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its first sync fails, as the kernel's does after lost writes.
    #[derive(Debug, Default)]
    struct FailsOnce(AtomicBool);

    impl StorageBackend for FailsOnce {
        fn sync_data(&self) -> io::Result<()> {
            match self.0.swap(true, Relaxed) {
                true => Ok(()),
                false => Err(Errno::IO.into()),
            }
        }

        fn len(&self) -> io::Result<u64> {
            Ok(0)
        }

        fn read(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            Ok(())
        }

        fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn redb_learns_of_a_failed_sync_that_was_not_its_own() {
        let shortcuts = Shortcuts::new(FailsOnce::default(), None, NoteRoom::SMALL);
        let watched = Watched::new(shortcuts.clone(), |_, _| false).unwrap();
        assert!(shortcuts.sync().is_err());
        assert!(watched.sync_data().is_err());
    }
}
