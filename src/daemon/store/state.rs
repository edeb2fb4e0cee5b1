//! Applied rows: a memtable over `state.redb`, and the writer that moves the one into the other.
//!
//! ```text
//! get    active, frozen, cache, then the file       the first that knows the row (a removal counts as knowing)
//! put    active, and the cache
//! checkpoint()     active becomes frozen; a job carries it to the writer's thread
//! checkpointed()   the file has it: frozen goes, reads see the file as it is now
//! install()        the range's rows leave active at once; a job carries the new ones
//! installed()      reads see the file as it is now
//! merged()         the same: runs were merged meanwhile, and their old pages can be used again
//! ```
//! Jobs must be written in the order in which they were made. Between `checkpoint` and `checkpointed` it makes no
//! difference whether a read finds a row in frozen or in the file: both have the same value. A frozen memtable that
//! still holds rows of a range for which `install` was called does no harm either: it is written before, and the
//! install removes them; reads of that range between `install` and `installed` see the old rows or nothing, and the core
//! must not ask. Nothing may be put there in that time.
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;

use super::direct_read::paged::PagedScans;
use super::layout::{Files, ReadFault, StoredReplica};
use super::memory::cache::RowCache;
use super::memory::memtable::{FrozenRows, Memtable, Slot};
use super::pages::tables::File;
use super::runs::block::Entry;
use super::runs::filter::{Filters, hash};
use super::runs::view::StateView;
use super::runs::writer::{CheckpointJob, InstallJob};
use super::runs::{Reading, Sizes};
use super::snapshot::slice::KeptSlice;
use super::snapshot::staging::Staging;
use super::snapshot::{Layers, SnapshotRows};
use isx_protocol::extension;
use isx_protocol::id::ShardId;
use isx_protocol::key::KeyRange;
use isx_state::rows::{RowVisitor, State, StateError, Undo};
use isx_state::slice::{SLICES_AT_ONCE, Slice};
use isx_state::stored::{Install, LogSeq, ReplicaMeta};

/// Applied rows. The thread that runs the core owns it.
pub struct Store {
    active: Memtable,
    undo: Undo<Slot>,
    frozen: Option<Arc<Memtable>>,
    sizes: Sizes,
    view: Arc<StateView>,
    reader: FileReader,
    /// Slices that wait to be summed up.
    kept: BTreeMap<(ShardId, u64), KeptSlice>,
    /// Installs that are not on the disk yet, and the rows that each takes the place of.
    installing: BTreeMap<ShardId, Vec<(Bytes, Bytes)>>,
    /// Why the file can't be read any more.
    broken: Option<StateError>,
    state: File,
    filters: Filters,
    /// One for each who reads the file as it was a while ago, one for the writer, and this.
    readers: Arc<()>,
    files: Files,
    staging: Arc<Staging>,
    appended: Arc<AtomicU64>,
}

/// Lets other threads read rows of the state file ahead, so that the store's own thread does not wait for the disk.
#[derive(Clone)]
pub struct FileReader {
    view: Arc<Mutex<Weak<StateView>>>,
    counts: Arc<ReadCounts>,
    /// Never differs from what the memtables and the store's view say. Other threads look rows up in it, and change no value.
    cache: Arc<Mutex<RowCache>>,
    scans: Arc<PagedScans>,
}

/// A read counts for at most so long: one stall of the device or the process does not show that the file is out of memory.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// See [`Reads`].
#[derive(Default)]
struct ReadCounts {
    rows: AtomicU64,
    waits: AtomicU64,
    waited_us: AtomicU64,
}

/// Reads of the state file in some span of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reads {
    /// Rows that were looked for.
    pub rows: u64,
    /// How many of them had to wait for the device.
    pub waits: u64,
    /// For how long, in all threads together. A row that was loaded ahead counts when it is needed.
    pub waited: Duration,
}

impl FileReader {
    /// Reads a row for a get that will follow, unless the cache has it. Returns whether there is such a row. Damage is left to that get.
    pub fn load(&self, key: &[u8]) -> bool {
        let cached = self.cache().get(key, hash(key)).map(|value| value.is_some());
        cached.unwrap_or_else(|| self.load_from_file(key))
    }

    /// Reads the first rows of a range for a listing that will follow, which then finds them in the kernel's page cache.
    pub fn load_range(&self, start: &[u8], end: &[u8], rows: usize) {
        let Some(view) = self.lock().upgrade() else { return };
        let mut bytes = 0;
        for (key, value) in view
            .range(start, end, Reading::Sections)
            .take(rows)
            .map_while(Result::ok)
        {
            bytes += key.len() + value.map_or(0, |value| value.len());
            if bytes >= isx_state::limits::LOOK_BYTES_MAX {
                break;
            }
        }
        self.count_scan();
    }

    /// Like [`Self::load_range`], for the last rows of the range.
    pub fn load_range_backward(&self, start: &[u8], end: &[u8], mut rows: usize) {
        let Some(view) = self.lock().upgrade() else { return };
        let (mut end, mut bytes) = (Bytes::copy_from_slice(end), 0);
        while rows > 0 && bytes < isx_state::limits::LOOK_BYTES_MAX && *start < *end {
            let Some(from) = view.last_block_start(&end).filter(|from| *from < end) else {
                break;
            };
            for (key, value) in view.range(&from, &end, Reading::Sections).map_while(Result::ok) {
                bytes += key.len() + value.map_or(0, |value| value.len());
                rows = rows.saturating_sub(1);
            }
            end = from;
        }
        self.count_scan();
    }

    /// Sets who loads the next page of a long scan while scans wait for the device. It gets the arguments for [`Self::load_range`],
    /// on the store's thread.
    pub fn on_next_page(&self, load: impl Fn(Bytes, Bytes, usize) + Send + Sync + 'static) {
        self.scans.set_loader(Box::new(load));
    }

    /// Counts the time for which this thread's scan has waited for the device.
    fn count_scan(&self) {
        let waited = super::direct_read::shortcut::take_waited().min(WAIT_MAX);
        if !waited.is_zero() {
            self.scans.waited();
        }
        self.counts
            .waited_us
            .fetch_add(waited.as_micros() as u64, Ordering::Relaxed);
    }

    pub(super) fn load_from_file(&self, key: &[u8]) -> bool {
        let Some(view) = self.lock().upgrade() else {
            return false;
        };
        let Ok((value, waited)) = self.get(&view, key, hash(key)) else {
            return false;
        };
        let is_there = value.is_some();
        view.loaded.add(key, value, waited);
        is_there
    }

    /// What gets and loads have read of the file since the last call.
    pub fn take_reads(&self) -> Reads {
        let take = |count: &AtomicU64| count.swap(0, Ordering::Relaxed);
        Reads {
            rows: take(&self.counts.rows),
            waits: take(&self.counts.waits),
            waited: Duration::from_micros(take(&self.counts.waited_us)),
        }
    }

    /// A row, and how long its read has waited for the device.
    fn get(&self, view: &StateView, key: &[u8], hash: u64) -> Result<(Option<Bytes>, Duration), ReadFault> {
        let found = view.get(key, hash);
        let (counts, waited) = (&self.counts, super::direct_read::shortcut::take_waited());
        counts.rows.fetch_add(1, Ordering::Relaxed);
        if !waited.is_zero() {
            counts.waits.fetch_add(1, Ordering::Relaxed);
        }
        Ok((found?, waited.min(WAIT_MAX)))
    }

    fn cache(&self) -> MutexGuard<'_, RowCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Weak<StateView>> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store {
    pub(super) fn new(
        state: File,
        filters: Filters,
        readers: Arc<()>,
        files: Files,
        staging: Arc<Staging>,
        appended: Arc<AtomicU64>,
        sizes: Sizes,
    ) -> Result<Self, ReadFault> {
        let view = Arc::new(StateView::new(&state, &filters)?);
        Ok(Self {
            reader: FileReader {
                view: Arc::new(Mutex::new(Arc::downgrade(&view))),
                counts: Arc::default(),
                scans: Arc::default(),
                cache: Arc::new(Mutex::new(RowCache::new(sizes.cache + sizes.notes, sizes.seed))),
            },
            active: Memtable::new(sizes.memtable),
            sizes,
            undo: Undo::default(),
            frozen: None,
            view,
            kept: BTreeMap::new(),
            installing: BTreeMap::new(),
            broken: None,
            state,
            filters,
            readers,
            files,
            staging,
            appended,
        })
    }

    /// Freezes the memtable: what was put so far is what the job writes, with the replicas as they are now.
    ///
    /// # Panics
    /// If the last checkpoint's [`Store::checkpointed`] is still due.
    pub fn checkpoint(&mut self, replicas: Vec<ReplicaMeta>) -> CheckpointJob {
        assert!(self.frozen.is_none(), "one checkpoint at a time");
        self.undo.clear();
        assert_eq!(self.check(), Ok(()));
        let rows = std::mem::replace(&mut self.active, Memtable::new(self.sizes.memtable)).freeze();
        self.frozen = Some(rows.clone());
        let mut job = CheckpointJob::new(rows, self.stored(replicas));
        job.below = self.broken.is_none().then(|| self.view.clone());
        job
    }

    /// The job is on the disk: the frozen memtable may go.
    ///
    /// # Panics
    /// If no checkpoint is under way.
    pub fn checkpointed(&mut self) {
        self.frozen.take().expect("a checkpoint has ended that was not begun");
        self.refresh();
    }

    /// Drops the memtable's rows in the replica's old and new ranges; the job replaces those in the file. Until
    /// [`Store::installed`] nothing may be put there.
    pub fn install(&mut self, install: Install) -> InstallJob {
        let range = install.meta.shard.range.clone();
        let mut clear = install.clear;
        clear.push(range.clone());
        let rows: Vec<(Bytes, Bytes)> = clear
            .iter()
            .flat_map(|range| extension::row_ranges(range, true))
            .collect();
        for (start, end) in &rows {
            self.active.forget(start, end);
            self.reader.cache().forget(start.clone(), end.clone());
        }
        let shard = install.meta.shard.id;
        let before = self.installing.insert(shard, rows);
        assert!(
            before.is_none(),
            "{shard} is installed while an install of it is under way"
        );
        let replicas = self.stored(std::iter::once(install.meta).chain(install.also).collect());
        InstallJob::new(&clear, &range, install.rows, replicas)
    }

    /// The install of this shard is on the disk.
    ///
    /// # Panics
    /// If it was not asked for.
    pub fn installed(&mut self, shard: ShardId) {
        let ranges = self.installing.remove(&shard);
        // A read may have cached rows of the range meanwhile.
        for (start, end) in ranges.unwrap_or_else(|| panic!("{shard} is installed, and was not to be")) {
            self.reader.cache().forget(start, end);
        }
        self.refresh();
    }

    /// Runs were merged: what they took is free when no view reads it any more.
    pub fn merged(&mut self) {
        self.refresh();
    }

    /// The rows of a range exactly as they are now, whatever happens afterwards; for another thread.
    ///
    /// Costs a copy of the range's part of the active memtable (without the bytes of keys and values) at once; the rest
    /// is read as the iterator goes. It keeps the state file from reusing pages while it lives.
    pub fn snapshot(&self, range: &KeyRange) -> Result<SnapshotRows, StateError> {
        self.snapshot_of(&range.row_ranges_sorted())
    }

    /// The same for the row ranges of a snapshot's manifest, which can include the shard's journal and history.
    pub fn snapshot_of(&self, ranges: &[(Bytes, Bytes)]) -> Result<SnapshotRows, StateError> {
        self.readable()?;
        let mut rows = SnapshotRows::new(self.readers.clone());
        for (start, end) in ranges {
            let active = self.active.shared(Bound::Included(start), end).collect();
            self.add_part(&mut rows, active, start, end);
        }
        Ok(rows)
    }

    /// The rows of a slice as they are now. Copies what the memtable has of them; the rest is read when it is summed up.
    fn rows_of(&self, slice: &Slice) -> Result<SnapshotRows, StateError> {
        self.readable()?;
        let mut rows = SnapshotRows::new(self.readers.clone());
        for (start, end) in &slice.ranges {
            // Every row that is there counts towards the slice's end: what lies behind so many of them is not in it, nor is
            // it the first row behind it.
            let mut there = 0;
            let mut active = Vec::new();
            for (key, value) in self.active.shared(Bound::Included(start), end) {
                there += u32::from(value.is_some());
                active.push((key, value));
                if there > slice.rows {
                    break;
                }
            }
            self.add_part(&mut rows, active, start, end);
        }
        Ok(rows)
    }

    fn add_part(&self, rows: &mut SnapshotRows, active: Vec<Entry>, start: &Bytes, end: &Bytes) {
        let frozen = self.frozen.clone();
        let frozen = frozen.map(|frozen| FrozenRows::new(frozen, start.clone(), end.clone()));
        rows.push(active, frozen, self.view.range(start, end, Reading::Blocks));
    }

    /// The slice that [`State::keep`] kept for this entry.
    pub fn take_kept(&mut self, shard: ShardId, index: u64) -> Option<KeptSlice> {
        self.kept.remove(&(shard, index))
    }

    /// A reader for other threads. It follows checkpoints and merges, and does not keep the file open.
    pub fn reader(&self) -> FileReader {
        self.reader.clone()
    }

    /// Where snapshots to this node are staged.
    pub fn staging(&self) -> &Arc<Staging> {
        &self.staging
    }

    /// Size of both files. Unit: bytes.
    pub fn bytes(&self) -> u64 {
        (self.files.bytes)()
    }

    /// Checks that the parts of the store agree. Debug builds of both drivers, and so all simulations, call it after each round.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn check(&self) -> Result<(), String> {
        if self.undo.is_begun() {
            return Err("what an entry has put is neither kept nor taken back".to_owned());
        }
        if self.kept.len() > SLICES_AT_ONCE {
            return Err(format!("{} slices wait to be summed up", self.kept.len()));
        }
        for (shard, ranges) in &self.installing {
            for (start, end) in ranges {
                if let Some((row, _)) = self.active.copied(start, end).next() {
                    let row = row.escape_ascii();
                    return Err(format!(
                        "row {row} waits for a checkpoint, and {shard} is installed there"
                    ));
                }
            }
        }
        Ok(())
    }

    fn stored(&self, replicas: Vec<ReplicaMeta>) -> Vec<StoredReplica> {
        // The metas hold all that the core has given out for the log so far; what of it is synced is at most that.
        let covered = LogSeq(self.appended.load(Ordering::Acquire));
        let stored = |meta| StoredReplica { meta, covered };
        replicas.into_iter().map(stored).collect()
    }

    fn refresh(&mut self) {
        match StateView::new(&self.state, &self.filters) {
            Ok(view) => {
                self.view = Arc::new(view);
                *self.reader.lock() = Arc::downgrade(&self.view);
                self.reader.cache().allow(self.cache_bytes());
                self.reader.cache().shrink();
            }
            Err(fault) => self.broken = Some(fault.into()),
        }
    }

    /// What filters and notes leave for the row cache. Rows that are not there must not fill more of it than a small store needs. Unit: bytes.
    fn cache_bytes(&self) -> usize {
        let (cache, view) = (self.sizes.cache, &self.view);
        let spare = self.sizes.notes.saturating_sub(view.notes_bytes());
        let wanted = (view.stored_bytes + view.stored_bytes / 4) as usize;
        (cache + spare.min(wanted))
            .saturating_sub(view.filter_bytes)
            .max(cache / 8)
    }

    /// Whether the file can still be read.
    fn readable(&self) -> Result<(), StateError> {
        match &self.broken {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

impl State for Store {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let hash = hash(key);
        let frozen = self.frozen.as_ref();
        let copy = |value: Option<&[u8]>| value.map(Bytes::copy_from_slice);
        let in_memtable = self.active.get(key, hash).or_else(|| frozen?.get(key, hash));
        let cached = || self.reader.cache().get(key, hash).map(copy);
        if let Some(value) = in_memtable.map(copy).or_else(cached) {
            return Ok(value);
        }
        self.readable()?;
        let (value, waited) = match self.view.loaded.take(key) {
            Some(loaded) => loaded,
            None => self.reader.get(&self.view, key, hash)?,
        };
        if !waited.is_zero() {
            let waited_us = &self.reader.counts.waited_us;
            waited_us.fetch_add(waited.as_micros() as u64, Ordering::Relaxed);
        }
        if extension::is_side_row(key) {
            return Ok(value);
        }
        let mut cache = self.reader.cache();
        cache.allow(self.cache_bytes());
        // An entry reads most rows in order to replace them.
        if !self.undo.is_begun() {
            cache.keep(key, value.as_deref(), hash);
        } else if value.is_none() {
            cache.offer_absent(key, hash);
        }
        Ok(value)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.scan_with_removed(start, end, &mut |key, value| {
            value.map_or(ControlFlow::Continue(()), |value| visit(key, value))
        })
    }

    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.readable()?;
        if start >= end {
            return Ok(());
        }
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.copied(start, end));
        let file = self.view.range(start, end, Reading::Sections);
        let rows = Layers::new(self.active.copied(start, end), frozen, file);
        let mut bytes = 0;
        for (count, row) in rows.enumerate() {
            let (key, value) = row?;
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            if visit(&key, value.as_ref()).is_break() {
                self.reader.count_scan();
                self.reader.scans.paused(key, end, count + 1, bytes);
                return Ok(());
            }
        }
        self.reader.count_scan();
        Ok(())
    }

    fn key_shortly_before(&self, end: &[u8]) -> Option<Bytes> {
        let frozen = self.frozen.iter().filter_map(|frozen| frozen.key_shortly_before(end));
        let in_memory = frozen
            .chain(self.active.key_shortly_before(end))
            .max()
            .map(Bytes::copy_from_slice);
        in_memory.max(self.view.last_block_start(end))
    }

    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        // The install would remove it, whichever comes first to the disk.
        let lies_in = |(start, end): &(Bytes, Bytes)| *start <= key && key < *end;
        let mut installing = self.installing.iter();
        let meets = installing.find(|(_, ranges)| ranges.iter().any(lies_in));
        assert!(
            meets.is_none(),
            "row {} is changed while {:?} is installed there",
            key.escape_ascii(),
            meets.map(|(shard, _)| shard)
        );
        let length = value.as_ref().map_or(0, Bytes::len);
        let hash = hash(&key);
        let before = self.active.put(&key, value.as_deref(), hash);
        // Rows of journals and history are rarely read, and must not evict the rows of entities.
        if !extension::is_side_row(&key) {
            self.reader.cache().changed(&key, value.as_deref(), hash);
        }
        self.undo.note(key, length, before);
    }

    fn begin(&mut self) {
        self.undo.begin();
    }

    fn made(&self) -> usize {
        self.undo.made()
    }

    fn commit(&mut self) {
        self.undo.clear();
    }

    fn undo(&mut self) {
        while let Some((key, before)) = self.undo.pop() {
            self.active.restore(&key, hash(&key), before);
            self.reader.cache().changed(&key, None, hash(&key));
        }
        self.undo.clear();
    }

    fn keep(&mut self, slice: Slice) {
        let key = (slice.shard, slice.index);
        let rows = self.rows_of(&slice);
        let kept = KeptSlice::new(slice, rows);
        self.kept.insert(key, kept);
        while self.kept.len() > SLICES_AT_ONCE {
            self.kept.pop_first();
        }
    }
}
