//! Converts a data directory of release be0e491. Frozen: all nodes of a cluster must convert to the same bytes.
//!
//! 1. `copy` builds a complete store in `converting/`. The old files are only read. After a crash this step starts again, because the
//!    old isxd may have run since.
//! 2. Renaming the old state file commits the conversion. From then on the old isxd refuses the directory.
//! 3. The new files move into place, the state file last. After a crash the next start repeats this step.
//!
//! The old files remain for the operator to delete. `log.redb` keeps its name, because the old isxd would create an empty store in a
//! directory that has neither of its files.
//!
//! A node alone cannot tell which log entries are committed, so it applies none and drops none. It marks them, and the core applies
//! marked entries by the rules in [`isx_protocol::released`].
mod copy;
mod overlay;
mod tables;
#[cfg(test)]
mod tests;
mod values;

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use self::tables::OldStore;
use crate::files::{STAGING, open_uncounted};
use crate::paths::{exists, sync_dir, told};
use crate::wal::log_file::PLACE_BYTES;
use crate::{FileKind, OpenError, Opened, StoreIdentityCheck, is_disk_full};
use isx_state::memory::Memory;

/// The name under which [`open_telling`](crate::open_telling) reports the progress of a conversion.
pub const CONVERSION: &str = "the store of release be0e491";

const OLD_LOG: &str = "log.redb";
const OLD_STATE: &str = "state.redb";
const KEPT_STATE: &str = "state.redb.be0e491";
const KEPT_STAGING: &str = "staging.be0e491";
const WORK_DIR: &str = "converting";

pub(crate) fn is_unconverted(dir: &Path) -> Result<bool, OpenError> {
    Ok(exists(&dir.join(OLD_LOG))? && !exists(&dir.join(FileKind::Log.name()))?)
}

/// The caller holds the directory's lock.
pub(crate) fn convert(
    dir: &Path,
    expected: StoreIdentityCheck,
    memory: Memory,
    progress: &dyn Fn(&'static str, f64),
) -> Result<(), OpenError> {
    let old = OldStore::open(dir)?;
    if old.identity != expected.identity(old.identity.store_id) {
        return Err(OpenError::Foreign {
            path: old.state.path,
            found: old.identity,
            cluster: expected.cluster,
            node: expected.node,
        });
    }
    tracing::info!("converting {CONVERSION} in `{}`", dir.display());
    let work = dir.join(WORK_DIR);
    remove_tree(&work)?;
    drop(build(&old, &work, memory, &|done| progress(CONVERSION, done))?);
    sync_dir(dir)?;
    rename_if_present(&old.state.path, &dir.join(KEPT_STATE))?;
    finish_switch(dir)
}

/// Completes a committed conversion, if there is one.
pub(crate) fn finish_switch(dir: &Path) -> Result<(), OpenError> {
    let (work, state) = (dir.join(WORK_DIR), FileKind::State.name());
    if !exists(&dir.join(state))? && exists(&dir.join(KEPT_STATE))? && exists(&work.join(state))? {
        sync_dir(dir)?;
        if exists(&dir.join(STAGING))? {
            remove_tree(&dir.join(KEPT_STAGING))?;
            rename_if_present(&dir.join(STAGING), &dir.join(KEPT_STAGING))?;
        }
        for name in [FileKind::Log.name(), state] {
            rename_if_present(&work.join(name), &dir.join(name))?;
            sync_dir(dir)?;
        }
        tracing::info!(
            "converted {CONVERSION}; delete `{OLD_LOG}` and `*.be0e491` in `{}` once the cluster is healthy",
            dir.display()
        );
    }
    // This removes only an empty directory.
    let _ = fs::remove_dir(work);
    Ok(())
}

/// Opens a converted copy. Its files have no names, so they disappear with the process.
pub(crate) fn inspect(dir: &Path) -> Result<Opened, OpenError> {
    let work = std::env::temp_dir().join(format!("isxd-inspect-{}-{:x}", std::process::id(), fastrand::u64(..)));
    let opened = build(&OldStore::open(dir)?, &work, Memory::USUAL, &|_| {})?;
    remove_tree(&work)?;
    Ok(opened)
}

/// Creates `work` with a converted store, and opens that with the checks of a start. Removes `work` after an error.
fn build(old: &OldStore, work: &Path, memory: Memory, progress: &dyn Fn(f64)) -> Result<Opened, OpenError> {
    let needed = space_needed(old);
    let explain = |error| match is_disk_full(&error) {
        true => too_little_space(work, needed),
        false => error,
    };
    let created = fs::DirBuilder::new().mode(0o700).create(work);
    created.map_err(told("create", work)).map_err(explain)?;
    check_space(work, needed)
        .and_then(|()| copy::copy(old, work, memory, progress))
        .and_then(|()| open_uncounted(work, memory))
        .map_err(|error| {
            let _ = remove_tree(work);
            explain(error)
        })
}

/// An estimate in bytes. The new formats are denser than the old ones, but the log grows in large steps.
fn space_needed(old: &OldStore) -> u64 {
    let size = |path: &PathBuf| fs::metadata(path).map_or(0, |file| file.blocks() * 512);
    let staged = fs::read_dir(&old.staging).into_iter().flatten().flatten();
    let staged: u64 = staged.map(|file| size(&file.path())).sum();
    size(&old.state.path) + size(&old.log.path) + 2 * staged + 4 * PLACE_BYTES
}

fn check_space(work: &Path, needed: u64) -> Result<(), OpenError> {
    match rustix::fs::statvfs(work) {
        Ok(disk) if disk.f_bavail.saturating_mul(disk.f_frsize) < needed => Err(too_little_space(work, needed)),
        // Without a measurement, a failed write reports a full disk.
        _ => Ok(()),
    }
}

fn too_little_space(work: &Path, needed: u64) -> OpenError {
    let text = format!(
        "too little disk space: the conversion needs about {} MiB free. The old store is unchanged; free some space and try again",
        needed.div_ceil(1 << 20)
    );
    told("write the converted store to", work)(io::Error::new(ErrorKind::StorageFull, text))
}

fn rename_if_present(from: &Path, to: &Path) -> Result<(), OpenError> {
    match exists(from)? {
        true => fs::rename(from, to).map_err(told("rename", from)),
        false => Ok(()),
    }
}

fn remove_tree(dir: &Path) -> Result<(), OpenError> {
    match exists(dir)? {
        true => fs::remove_dir_all(dir).map_err(told("remove", dir)),
        false => Ok(()),
    }
}
