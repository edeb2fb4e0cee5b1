//! The steps that files of a store are made, opened and removed with, and how their failures are told.
use std::fs::{self, File as OsFile};
use std::io;
use std::path::{Path, PathBuf};

use redb::backends::FileBackend;
use redb::{Database, DatabaseError, StorageError};

use super::OpenError;
use super::direct_read::shortcut::{NoteRoom, Shortcuts};
use super::layout::Cause;
use super::pages::tables::{File, guarded};
use super::wal::log_file::LogFile;
use super::wal::segments::Segments;
use isx_state::memory::Memory;

/// Makes a log under a temporary name.
pub(super) fn create_log(
    path: &Path,
    make: impl FnOnce(LogFile) -> Result<Segments, Cause>,
) -> Result<Segments, OpenError> {
    let made = LogFile::create(path).map_err(Into::into).and_then(make);
    made.map_err(|source| OpenError::Create {
        path: path.to_owned(),
        source,
    })
}

pub(super) fn open_file(
    path: &Path,
    name: &'static str,
    memory: Memory,
    progress: impl Fn(&'static str, f64) + 'static,
) -> Result<File, OpenError> {
    let file = OsFile::options()
        .read(true)
        .write(true)
        .open(path)
        .map_err(told("open", path))?;
    if file.metadata().map_err(told("open", path))?.len() == 0 {
        // redb would make a new database in it.
        return Err(OpenError::Damaged {
            path: path.to_owned(),
            source: "it is empty".into(),
        });
    }
    let same = file.try_clone().map_err(told("open", path))?;
    let backend = FileBackend::new(file).map_err(|error| refused(path, error))?;
    let mut builder = Database::builder();
    builder
        .set_cache_size(memory.page_cache())
        .set_repair_callback(move |session| progress(name, session.progress()));
    let room = NoteRoom {
        blocks: memory.block_notes(),
        rows: memory.row_notes(),
    };
    let opened = guarded(
        || Ok(File::watched(&builder, Shortcuts::new(backend, Some(same), room))),
        |source| OpenError::Damaged {
            path: path.to_owned(),
            source,
        },
    )?;
    opened.map_err(|error| refused(path, error))
}

pub(super) fn refused(path: &Path, error: DatabaseError) -> OpenError {
    let path = path.to_owned();
    match error {
        DatabaseError::DatabaseAlreadyOpen => OpenError::InUse { path },
        DatabaseError::Storage(StorageError::Io(source))
            if !matches!(source.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
        {
            OpenError::Io {
                step: "open",
                path,
                source,
            }
        }
        error => OpenError::Damaged {
            path,
            source: error.into(),
        },
    }
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), OpenError> {
    OsFile::open(dir)
        .and_then(|handle| handle.sync_all())
        .map_err(told("sync the directory", dir))
}

pub(super) fn exists(path: &Path) -> Result<bool, OpenError> {
    path.try_exists().map_err(told("look for", path))
}

pub(super) fn remove_leftover(path: &Path) -> Result<(), OpenError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(told("remove the leftover", path)(error)),
        _ => Ok(()),
    }
}

/// The temporary name.
pub(super) fn fresh(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

pub(super) fn told(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Io { step, path, source }
}
