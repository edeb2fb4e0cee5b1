//! Keeps the views of backups until isxctl has read them.
//!
//! A view stops the store from merging runs and reusing pages. So one thread copies each view to a file at once, however slowly the
//! backup is uploaded. The file has no name, and a crash leaves nothing behind.
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use isx_protocol::backup::{BackupResponse, NodeStep};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::ShardId;
use isx_protocol::request::Response;
use isx_state::backup::{interrupted, record};
use isx_state::limits::DISK_RESERVE_BYTES;
use isx_state::rows::StateError;

const PAGE_BYTES: usize = 64 << 10;
/// A cut expires after this long without a request.
const EXPIRY: Duration = Duration::from_secs(120);
/// A further cut replaces the one that was used least recently.
const CUTS_MAX: usize = 2;
const NICENESS: i32 = 10;

pub(super) type Rows = Box<dyn Iterator<Item = Result<(Bytes, Bytes), StateError>> + Send>;

pub(super) enum Job {
    Keep(ShardId, Rows),
    Step(NodeStep, Box<dyn FnOnce(Response) + Send>),
}

/// The handle of the thread, which starts with the first job. The bounds on requests limit its queue.
pub(super) struct Spool {
    dir: PathBuf,
    jobs: Mutex<Option<Sender<(u64, Job)>>>,
}

struct Cut {
    file: File,
    length: u64,
    used: Instant,
    views: BTreeMap<ShardId, Rows>,
    /// Offset, length and checksum of each page.
    pages: BTreeMap<ShardId, Vec<(u64, usize, u32)>>,
}

impl Spool {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            jobs: Mutex::default(),
        }
    }

    /// Ends the thread, which drops its views.
    pub(super) fn close(&self) {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    pub(super) fn send(&self, cut: u64, job: Job) {
        let mut sender = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        let jobs = sender.get_or_insert_with(|| {
            let ((jobs, queue), dir) = (channel(), self.dir.clone());
            _ = std::thread::Builder::new()
                .name("isx-spool".to_owned())
                .spawn(move || work(&queue, dir));
            jobs
        });
        if let Err(unsent) = jobs.send((cut, job)) {
            *sender = None;
            if let (_, Job::Step(_, answer)) = unsent.0 {
                answer(Response::Error(interrupted(
                    "the node cannot start a thread for the backup",
                )));
            }
        }
    }
}

fn work(queue: &Receiver<(u64, Job)>, dir: PathBuf) {
    _ = rustix::process::nice(NICENESS);
    let mut cuts: BTreeMap<u64, Cut> = BTreeMap::new();
    // Why the latest cut that failed did so.
    let mut failed: Option<(u64, WireError)> = None;
    loop {
        cuts.retain(|_, cut| cut.used.elapsed() < EXPIRY);
        let unspooled = cuts.iter().find_map(|(&id, cut)| Some((id, *cut.views.keys().next()?)));
        let wait = if unspooled.is_some() {
            Duration::ZERO
        } else {
            EXPIRY / 8
        };
        let (id, result) = match (queue.recv_timeout(wait), unspooled) {
            (Err(RecvTimeoutError::Disconnected), _) => return,
            (Err(_), None) => continue,
            (Err(_), Some((id, shard))) => (id, cuts.get_mut(&id).map_or(Ok(()), |cut| cut.spool_page(shard))),
            (Ok((id, Job::Keep(..))), _) if failed.as_ref().is_some_and(|(failed, _)| *failed == id) => continue,
            (Ok((id, Job::Keep(shard, rows))), _) => (id, keep(&mut cuts, id, &dir).map(|cut| cut.add(shard, rows))),
            (Ok((id, Job::Step(step, answer))), _) => {
                let result = match (step, cuts.get_mut(&id)) {
                    (NodeStep::Release, _) => {
                        cuts.remove(&id);
                        Ok(Response::Asked)
                    }
                    (step, Some(cut)) => cut.answer(step),
                    (_, None) => Err(failed
                        .clone()
                        .filter(|(failed, _)| *failed == id)
                        .map_or_else(lost, |(_, why)| why)),
                };
                answer(result.clone().unwrap_or_else(Response::Error));
                (id, result.map(drop))
            }
        };
        if let Err(error) = result {
            cuts.remove(&id);
            failed = Some((id, error));
        }
    }
}

fn keep<'a>(cuts: &'a mut BTreeMap<u64, Cut>, id: u64, dir: &Path) -> Result<&'a mut Cut, WireError> {
    if !cuts.contains_key(&id) {
        let oldest = cuts
            .values()
            .map(|cut| cut.used)
            .min()
            .filter(|_| cuts.len() >= CUTS_MAX);
        cuts.retain(|_, cut| Some(cut.used) != oldest);
        // A backup is the only rescue if the data directory was deleted under the node.
        let file = if dir.is_dir() {
            tempfile::tempfile_in(dir)
        } else {
            tempfile::tempfile()
        };
        let file = file.map_err(disk_error)?;
        cuts.insert(
            id,
            Cut {
                file,
                length: 0,
                used: Instant::now(),
                views: BTreeMap::new(),
                pages: BTreeMap::new(),
            },
        );
    }
    cuts.get_mut(&id).ok_or_else(lost)
}

impl Cut {
    fn add(&mut self, shard: ShardId, rows: Rows) {
        self.pages.insert(shard, Vec::new());
        self.views.insert(shard, rows);
    }

    fn spool_page(&mut self, shard: ShardId) -> Result<(), WireError> {
        let view = self.views.get_mut(&shard).ok_or_else(lost)?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some((row, value)) = view.next().transpose().map_err(unreadable)?
        {
            bytes += row.len() + value.len();
            rows.push((row, value));
        }
        if bytes < PAGE_BYTES {
            self.views.remove(&shard);
        }
        // The backup must fail well before the node refuses writes.
        let disk = rustix::fs::fstatvfs(&self.file).map_err(|error| disk_error(error.into()))?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < 2 * DISK_RESERVE_BYTES {
            return Err(disk_error(io::ErrorKind::StorageFull.into()));
        }
        let page = codec::encode(&rows);
        self.file.write_all_at(&page, self.length).map_err(disk_error)?;
        self.pages
            .entry(shard)
            .or_default()
            .push((self.length, page.len(), crc32c::crc32c(&page)));
        self.length += page.len() as u64;
        Ok(())
    }

    fn answer(&mut self, step: NodeStep) -> Result<Response, WireError> {
        self.used = Instant::now();
        let NodeStep::Read { shard, page } = step else {
            return Ok(Response::Asked);
        };
        let page = page as usize;
        while self.pages.get(&shard).ok_or_else(lost)?.len() <= page {
            self.spool_page(shard)?;
        }
        let pages = &self.pages[&shard];
        let (offset, length, checksum) = pages[page];
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset).map_err(disk_error)?;
        let rows: Vec<(Bytes, Bytes)> = (crc32c::crc32c(&bytes) == checksum)
            .then(|| codec::decode(&bytes).ok())
            .flatten()
            .ok_or_else(lost)?;
        let (records, entities) = record::export(&rows).map_err(unreadable)?;
        let is_last = page + 1 == pages.len() && !self.views.contains_key(&shard);
        Ok(BackupResponse::Page {
            records: records.into(),
            entities,
            is_last,
        }
        .into())
    }
}

fn lost() -> WireError {
    interrupted("the node no longer has its part of the cut")
}

fn unreadable(error: StateError) -> WireError {
    WireError::new(Code::Corrupt, error.to_string())
}

fn disk_error(error: io::Error) -> WireError {
    WireError::new(
        Code::DiskFull,
        format!("cannot keep a temporary copy of its shards in the data directory: {error}"),
    )
}
