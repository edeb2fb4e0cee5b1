//! Kills and power losses for tests, on real files in a temporary directory.
//!
//! A kill keeps everything. A power loss empties each file that was not synced, and keeps any subset of the changes to
//! directories that were not synced. A rename is one change.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{Step, parent};

/// The step after which a run was killed, and its path on the disk.
pub type Window = (Step, PathBuf);

/// A directory, and the history of what [`Disk::run`] did in it.
pub struct Disk {
    root: TempDir,
    history: History,
}

impl Default for Disk {
    fn default() -> Self {
        let (root, history) = (temporary(), History::default());
        Self { root, history }
    }
}

impl Disk {
    /// The directory, which is empty at first.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// Runs `work` in the directory, and kills it after `steps` steps. Returns `None` if it ended earlier.
    pub fn run(&mut self, steps: usize, work: impl FnOnce(&Path)) -> Option<Window> {
        self.history.root = self.root().to_owned();
        self.history.steps_left = steps;
        RUNNING.set(Some(std::mem::take(&mut self.history)));
        let ended = catch_unwind(AssertUnwindSafe(|| work(self.root())));
        self.history = RUNNING.take().unwrap();
        Some(*ended.err()?.downcast().unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// A copy of the directory for each state that a power loss can leave now.
    pub fn power_losses(&self) -> impl Iterator<Item = TempDir> {
        let unsynced = self.history.changes.iter().filter(|change| !change.is_synced).count();
        (0..1 << unsynced).map(|kept| self.history.restore(kept))
    }
}

#[derive(Default)]
struct History {
    root: PathBuf,
    steps_left: usize,
    changes: Vec<Change>,
    /// Synced contents by inode.
    contents: BTreeMap<u64, Vec<u8>>,
    /// Keeps the file system from reusing an inode.
    open: Vec<File>,
}

struct Change {
    path: PathBuf,
    /// The name that a rename removes.
    from: Option<PathBuf>,
    /// What has this name from now on.
    inode: Option<Metadata>,
    is_synced: bool,
}

impl History {
    fn record(&mut self, step: Step, path: &Path) {
        let inode = path.metadata().ok();
        match step {
            Step::Write => {}
            Step::Sync => drop(self.contents.insert(inode.unwrap().ino(), fs::read(path).unwrap())),
            Step::SyncDirectory => {
                for change in &mut self.changes {
                    change.is_synced |= parent(&change.path) == path;
                }
            }
            Step::MakeDirectory | Step::Create | Step::Remove | Step::Rename => {
                self.open.extend(File::open(path));
                let ino = |inode: &Option<Metadata>| inode.as_ref().map(Metadata::ino);
                let earlier = self
                    .changes
                    .iter()
                    .rfind(|change| step == Step::Rename && ino(&change.inode) == ino(&inode));
                let from = earlier.map(|change| change.path.clone());
                self.changes.push(Change {
                    path: path.to_owned(),
                    from,
                    inode,
                    is_synced: false,
                });
            }
        }
    }

    /// `kept` has one bit for each change that was not synced.
    fn restore(&self, kept: u32) -> TempDir {
        let mut bits = (0..u32::BITS).map(|bit| kept & (1 << bit) != 0);
        let mut names: BTreeMap<&Path, &Metadata> = BTreeMap::new();
        for change in self
            .changes
            .iter()
            .filter(|change| change.is_synced || bits.next().unwrap())
        {
            names.retain(|&name, _| name != change.path && Some(name) != change.from.as_deref());
            if let Some(inode) = &change.inode {
                names.insert(&change.path, inode);
            }
        }
        let copy = temporary();
        for (path, inode) in names {
            let path = copy.path().join(path.strip_prefix(&self.root).unwrap());
            if !parent(&path).exists() {
                continue;
            }
            match inode.is_dir() {
                true => fs::create_dir(&path).unwrap(),
                false => fs::write(&path, self.contents.get(&inode.ino()).cloned().unwrap_or_default()).unwrap(),
            }
            fs::set_permissions(&path, inode.permissions()).unwrap();
        }
        copy
    }
}

thread_local! {
    static RUNNING: RefCell<Option<History>> = const { RefCell::new(None) };
}

/// A kill unwinds, so that no error handling runs.
pub(super) fn after(step: Step, path: &Path) {
    RUNNING.with_borrow_mut(|history| {
        let Some(history) = history else { return };
        let Ok(name) = path.strip_prefix(&history.root) else {
            return;
        };
        history.record(step, path);
        history.steps_left -= 1;
        if history.steps_left == 0 {
            resume_unwind(Box::new((step, name.to_owned())));
        }
    });
}

/// Within [`Disk::run`] the history decides what is durable, and real syncs would only make thousands of runs slow.
/// All other callers get a real sync, because the programs of a test build have this feature too.
pub(super) fn sync_all(file: &File) -> io::Result<()> {
    match RUNNING.with_borrow(Option::is_some) {
        true => Ok(()),
        false => file.sync_all(),
    }
}

/// In memory where possible: on a disk, these tests mostly wait.
fn temporary() -> TempDir {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    in_memory.or_else(|_| tempfile::tempdir()).unwrap()
}
