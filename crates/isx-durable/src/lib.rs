//! File operations that survive a crash. Each reports its steps, so that a test can crash after any of them.
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

#[cfg(feature = "test-crashes")]
pub mod crash;
pub mod first_start;

#[cfg(feature = "test-crashes")]
use crash::{after, sync_all};

/// One system call that changes what a crash leaves behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Step {
    MakeDirectory,
    Remove,
    Create,
    Write,
    Sync,
    Rename,
    SyncDirectory,
}

/// Makes a directory and its missing parents. Their names are on disk when this returns.
pub fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() || path.parent().is_none() {
        // A killed attempt may have made it without the sync. Otherwise the parent may be unreadable, and needs no sync.
        let _ = sync_directory(parent(path));
        return Ok(());
    }
    if parent(path) != path {
        make_directory(parent(path), mode)?;
    }
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    after(Step::MakeDirectory, path);
    sync_directory(parent(path))
}

/// Writes or replaces a file: whole or not at all, and on disk when this returns.
pub fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let draft = draft_of(path);
    // A crash may have left one.
    match fs::remove_file(&draft) {
        Ok(()) => after(Step::Remove, &draft),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    create(&draft, text, mode)?;
    rename(&draft, path)
}

/// Where [`replace`] writes a file before the file gets its name.
pub fn draft_of(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Writes a new file and syncs its contents, but not its name. A crash can leave a part of it.
pub fn create(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    after(Step::Create, path);
    file.write_all(text.as_bytes())?;
    after(Step::Write, path);
    sync_all(&file)?;
    after(Step::Sync, path);
    Ok(())
}

/// Renames a file within its directory, and syncs the directory.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    after(Step::Rename, to);
    sync_directory(parent(to))
}

/// Syncs the names in a directory.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    sync_all(&File::open(path)?)?;
    after(Step::SyncDirectory, path);
    Ok(())
}

/// The directory that holds `path`; `.` for a bare name.
pub fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(not(feature = "test-crashes"))]
fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

#[cfg(not(feature = "test-crashes"))]
fn after(_: Step, _: &Path) {}
