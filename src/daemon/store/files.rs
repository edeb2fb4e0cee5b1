//! A store in a directory: made so that a crash leaves nothing half made, opened by one process at a time.
use std::fs::{self, File as OsFile, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use redb::Database;

use super::layout::Files;
use super::open::{self, Opened, StoreIdentityCheck, owner};
use super::pages::tables::File;
use super::paths::{create_log, exists, fresh, open_file, refused, remove_leftover, sync_dir, told};
use super::runs::Sizes;
use super::snapshot::area::Area;
use super::wal::log_file::LogFile;
use super::wal::segments::Segments;
use super::{FileKind, OpenError, legacy};
use isx_durable::first_start::{Found, MARK, consume_mark, find_mark};
use isx_protocol::id::{ClusterId, NodeId};
use isx_state::memory::Memory;

/// Opens the store in `dir`; makes it where there is none, `expected` says so and the mark of a first start is there, which
/// this uses up.
///
/// The state file's commits carry what redb needs to open at once after a kill, and the log is read anyway.
pub fn open(dir: &Path, expected: StoreIdentityCheck) -> Result<Opened, OpenError> {
    open_telling(dir, expected, Memory::USUAL, |_, _| {})
}

/// As [`open`]; tells which file redb repairs after a crash and how far it is, from 0 to 1. The service manager may want
/// to know that a long start is making progress. A conversion reports [`CONVERSION`](crate::CONVERSION) in place of a file.
pub fn open_telling(
    dir: &Path,
    expected: StoreIdentityCheck,
    memory: Memory,
    progress: impl Fn(&'static str, f64) + 'static,
) -> Result<Opened, OpenError> {
    let state = dir.join(FileKind::State.name());
    let log = dir.join(FileKind::Log.name());
    if !dir.is_dir() {
        return Err(absent(dir, expected));
    }
    let lock = lock(dir)?;
    legacy::finish_switch(dir)?;
    if legacy::is_unconverted(dir)? {
        legacy::convert(dir, expected, memory, &progress)?;
    }
    match (exists(&log)?, exists(&state)?) {
        (true, true) => {
            remove_leftover(&fresh(&log))?;
            remove_leftover(&fresh(&state))?;
        }
        (false, false) => {
            check_mark(dir, expected)?;
            create(
                dir,
                &log,
                &state,
                expected,
                expected.create.ok_or_else(|| absent(dir, expected))?,
            )?;
        }
        (true, false) => finish_creation(dir, &log, &state)?,
        (false, true) => return Err(half(dir, FileKind::State, FileKind::Log)),
    }
    // The store is on disk, and this node has sent nothing yet.
    consume_mark(dir).map_err(told("use up the mark of a first start in", dir))?;
    let log_file = open_log(&log)?;
    let state_file = open_file(&state, FileKind::State.name(), memory, progress)?;
    let (log_path, state_path) = (log.clone(), state.clone());
    // Not its length: redb makes a file longer long before it uses it.
    let size = |path: &Path| fs::metadata(path).map_or(0, |found| found.blocks() * 512);
    let files = Files {
        log,
        state,
        bytes: Arc::new(move || size(&log_path) + size(&state_path)),
        _lock: Some(Arc::new(lock)),
    };
    let staging = Area::Dir(dir.join(STAGING));
    let mut opened = open::assemble(
        log_file,
        state_file,
        staging,
        files,
        Sizes::real(memory),
        Some(expected),
    )?;
    opened.load_refusal(dir)?;
    Ok(opened)
}

/// Opens the store in `dir`, whosever it is, to look into it: files are repaired as at a start,
/// the start itself is not counted.
///
/// A store of release be0e491 stays unchanged: a copy of it is converted in the temporary directory.
pub fn inspect(dir: &Path) -> Result<Opened, OpenError> {
    open_uncounted(dir, Memory::USUAL)
}

pub(super) fn open_uncounted(dir: &Path, memory: Memory) -> Result<Opened, OpenError> {
    if !dir.is_dir() {
        return Err(OpenError::NoStore { path: dir.to_owned() });
    }
    let lock = lock(dir)?;
    let state = dir.join(FileKind::State.name());
    let log = dir.join(FileKind::Log.name());
    legacy::finish_switch(dir)?;
    if legacy::is_unconverted(dir)? {
        return legacy::inspect(dir);
    }
    match (exists(&log)?, exists(&state)?) {
        (true, true) => {}
        (false, false) => return Err(OpenError::NoStore { path: dir.to_owned() }),
        (true, false) => return Err(half(dir, FileKind::Log, FileKind::State)),
        (false, true) => return Err(half(dir, FileKind::State, FileKind::Log)),
    }
    let log_file = open_log(&log)?;
    let state_file = open_file(&state, FileKind::State.name(), memory, |_, _| {})?;
    let files = Files {
        log,
        state,
        bytes: Arc::new(|| 0),
        _lock: Some(Arc::new(lock)),
    };
    open::assemble(
        log_file,
        state_file,
        Area::Dir(dir.join(STAGING)),
        files,
        Sizes::real(memory),
        None,
    )
}

/// Makes both files. redb survives a crash at any time but one, while a file is first made (measured): so that happens
/// under another name.
///
/// Order: both files whole and synced under their temporary names, then the log gets its name, then the state. A crash
/// in between leaves the log with its name and the state under its temporary one: `finish_creation`. A state file
/// without a log can therefore never come from here.
pub(super) fn create(
    dir: &Path,
    log: &Path,
    state: &Path,
    expected: StoreIdentityCheck,
    store_id: u128,
) -> Result<(), OpenError> {
    let identity = expected.identity(store_id);
    // From a creation that a crash cut short: no peer was ever told of it.
    remove_leftover(&fresh(log))?;
    remove_leftover(&fresh(state))?;
    create_log(&fresh(log), |file| Segments::create(Box::new(file), identity))?;
    let path = fresh(state);
    let database = Database::builder()
        .create(&path)
        .map_err(|error| refused(&path, error))?;
    let file = File::Redb(Arc::new(database.into()));
    open::format(&file, FileKind::State, &identity)?;
    drop(file);
    OsFile::open(&path)
        .and_then(|file| file.sync_all())
        .map_err(told("sync", &path))?;
    sync_dir(dir)?;
    fs::rename(fresh(log), log).map_err(told("give its name to", log))?;
    sync_dir(dir)?;
    fs::rename(fresh(state), state).map_err(told("give its name to", state))?;
    sync_dir(dir)
}

/// The log is there and the state is not: fine where the creation of just this store was cut short, else a loss.
fn finish_creation(dir: &Path, log: &Path, state: &Path) -> Result<(), OpenError> {
    let made = fresh(state);
    if !exists(&made)? {
        return Err(half(dir, FileKind::Log, FileKind::State));
    }
    let log_owner = open_log(log)?.owner();
    let state_owner = owner(
        &open_file(&made, FileKind::State.name(), Memory::USUAL, |_, _| {})?,
        FileKind::State,
        &made,
    )?;
    if log_owner != state_owner {
        return Err(half(dir, FileKind::Log, FileKind::State));
    }
    fs::rename(&made, state).map_err(told("give its name to", state))?;
    sync_dir(dir)
}

fn open_log(path: &Path) -> Result<Segments, OpenError> {
    let file = LogFile::open(path).map_err(told("open", path))?;
    open::open_log(Box::new(file), path)
}

#[derive(Debug)]
pub(crate) struct DirectoryLock(OsFile);

impl Drop for DirectoryLock {
    /// Closing is not enough: a child that another thread has just forked shares the lock until it calls exec.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Keeps a second isxd out even while the files are being made. The lock lies on the directory itself, so that no lock
/// file is left behind, and ends with the process, however it ends.
fn lock(dir: &Path) -> Result<DirectoryLock, OpenError> {
    let handle = OsFile::open(dir).map_err(told("open", dir))?;
    match handle.try_lock() {
        Ok(()) => Ok(DirectoryLock(handle)),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { path: dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(told("lock", dir)(source)),
    }
}

fn check_mark(dir: &Path, expected: StoreIdentityCheck) -> Result<(), OpenError> {
    let (path, node) = (dir.join(MARK), expected.node);
    match find_mark(dir, expected.cluster, node).map_err(told("look for the mark of a first start in", dir))? {
        Found::Own => Ok(()),
        Found::None => Err(absent(dir, expected)),
        Found::Old => Err(OpenError::OldMark { path, node }),
        Found::Other => Err(OpenError::OtherMark { path }),
    }
}

/// Checks that `dir` has the files of a store, or the mark that allows a new one. It opens neither file.
pub fn check_directory(dir: &Path, cluster: ClusterId, node: NodeId) -> Result<(), OpenError> {
    let [log, state] = [FileKind::Log, FileKind::State].map(|kind| dir.join(kind.name()));
    match (exists(&log)?, exists(&state)?) {
        // A start converts the store, or finishes its conversion.
        _ if exists(&dir.join("log.redb"))? => Ok(()),
        (false, false) => check_mark(
            dir,
            StoreIdentityCheck {
                cluster,
                node,
                create: None,
            },
        ),
        (false, true) => Err(half(dir, FileKind::State, FileKind::Log)),
        (true, false) if !exists(&fresh(&state))? => Err(half(dir, FileKind::Log, FileKind::State)),
        (true, _) => Ok(()),
    }
}

fn absent(dir: &Path, expected: StoreIdentityCheck) -> OpenError {
    OpenError::Absent {
        path: dir.to_owned(),
        node: expected.node,
    }
}

pub(super) fn half(dir: &Path, present: FileKind, missing: FileKind) -> OpenError {
    OpenError::Half {
        path: dir.to_owned(),
        present: present.name(),
        missing: missing.name(),
    }
}

/// Directory of what is staged.
pub(super) const STAGING: &str = "staging";

#[cfg(test)]
mod tests {
    use super::*;
    use isx_durable::first_start::{HOLDS_FOR, write_mark, write_mark_of};
    use isx_protocol::id::{ClusterId, NodeId};

    const CHECK: StoreIdentityCheck = StoreIdentityCheck {
        cluster: ClusterId(7),
        node: NodeId(2),
        create: Some(42),
    };

    /// Everything that a first start leaves in the directory, in the order in which it comes.
    fn moments(dir: &Path) -> Vec<Vec<&'static str>> {
        let made: Vec<String> = fs::read_dir(dir)
            .expect("there")
            .map(|entry| entry.expect("readable").file_name().display().to_string())
            .collect();
        assert!(!made.iter().any(|name| name == MARK), "the mark is used up: {made:?}");
        vec![
            vec![MARK],
            vec![MARK, "log.wal.new"],
            vec![MARK, "log.wal.new", "state.redb.new"],
            vec![MARK, "log.wal", "state.redb.new"],
            vec![MARK, "log.wal", "state.redb"],
            vec!["log.wal", "state.redb"],
        ]
    }

    /// A first start that is cut short anywhere may be done again as long as no node can have heard of it, and afterwards the
    /// store is there. An empty directory, or one with leftovers only, is no first start.
    #[test]
    fn a_first_start_happens_once() {
        let place = tempfile::tempdir().expect("a directory");
        let whole = place.path().join("whole");
        write_mark(&whole, CHECK.cluster, CHECK.node).expect("a mark");
        drop(open(&whole, CHECK).expect("a first start"));
        for (number, moment) in moments(&whole).into_iter().enumerate() {
            for keeps_mark in [true, false] {
                let dir = place.path().join(format!("{number}-{keeps_mark}"));
                fs::create_dir(&dir).expect("new");
                for name in &moment {
                    match *name {
                        MARK if keeps_mark => write_mark(&dir, CHECK.cluster, CHECK.node).expect("a mark"),
                        MARK => {}
                        name => fs::copy(whole.join(name.trim_end_matches(".new")), dir.join(name))
                            .map(|_| ())
                            .expect("copied"),
                    }
                }
                let has_store = moment.contains(&"log.wal");
                let opened = open(&dir, CHECK).map(drop);
                match keeps_mark && moment[0] == MARK || has_store {
                    true => opened.unwrap_or_else(|error| panic!("{moment:?}, mark {keeps_mark}: {error}")),
                    false => assert!(
                        matches!(opened, Err(OpenError::Absent { .. })),
                        "{moment:?}: {opened:?}"
                    ),
                }
                assert!(!dir.join(MARK).exists(), "{moment:?}: the mark is still there");
                // Lost afterwards: never again.
                for entry in fs::read_dir(&dir)
                    .expect("there")
                    .flatten()
                    .filter(|entry| entry.path().is_file())
                {
                    fs::remove_file(entry.path()).expect("removed");
                }
                assert!(
                    matches!(open(&dir, CHECK).map(drop), Err(OpenError::Absent { .. })),
                    "{moment:?}"
                );
            }
        }
        // Lost, and the original files put there again, long after they were made.
        let again = place.path().join("again");
        let made = std::time::SystemTime::now() - 2 * HOLDS_FOR;
        write_mark_of(&again, CHECK.cluster, CHECK.node, made).expect("a mark");
        for _ in 0..2 {
            let refused = open(&again, CHECK).map(drop).expect_err("an old mark");
            assert!(matches!(refused, OpenError::OldMark { .. }), "{refused}");
            assert!(
                refused.to_string().contains("isxd init-data --never-started"),
                "{refused}"
            );
        }
        write_mark(&again, CHECK.cluster, CHECK.node).expect("as init-data does");
        drop(open(&again, CHECK).expect("a first start"));
        let other = place.path().join("other");
        write_mark(&other, CHECK.cluster, NodeId(3)).expect("a mark");
        assert!(matches!(
            open(&other, CHECK).map(drop),
            Err(OpenError::OtherMark { .. })
        ));
        assert!(matches!(
            open(&place.path().join("nowhere"), CHECK).map(drop),
            Err(OpenError::Absent { .. })
        ));
    }

    #[test]
    fn a_lock_ends_although_its_descriptor_is_shared() {
        let dir = tempfile::tempdir().unwrap();
        let _inherited = lock(dir.path()).unwrap().0.try_clone().unwrap();
        lock(dir.path()).unwrap();
    }
}
