//! Notices when the store's open files are deleted, moved, replaced or truncated under a running node.
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::StatVfs;

pub(in crate::shell) struct DataFiles {
    /// Each path, and the file that it named at the start. A store in memory has none.
    files: Vec<(PathBuf, File)>,
    /// The greatest length of the log, which never shrinks, and whether it has.
    log_bytes: u64,
    is_truncated: bool,
    were_lost: bool,
}

impl DataFiles {
    pub(in crate::shell) fn open(dir: &Path) -> Self {
        let paths = isx_store::files_in(dir);
        let opened = paths
            .into_iter()
            .filter_map(|path| File::open(&path).ok().map(|file| (path, file)));
        Self {
            files: opened.collect(),
            log_bytes: 0,
            is_truncated: false,
            were_lost: false,
        }
    }

    /// Whether a restart would miss one of the files. Logs each change.
    pub(in crate::shell) fn are_lost(&mut self) -> bool {
        let log = self
            .files
            .iter()
            .find(|(path, _)| path.extension().is_some_and(|extension| extension == "wal"));
        if let Some(bytes) = log.and_then(|(_, file)| Some(file.metadata().ok()?.len())) {
            self.is_truncated |= bytes < self.log_bytes;
            self.log_bytes = bytes;
        }
        let lost = self
            .files
            .iter()
            .find(|(path, file)| match (std::fs::metadata(path), file.metadata()) {
                (Ok(named), Ok(open)) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
                (Err(error), _) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
                (_, Err(_)) => false,
            })
            .or(log.filter(|_| self.is_truncated));
        match (lost, self.were_lost) {
            (Some((path, _)), false) => {
                tracing::error!(
                    "`{}` was deleted, moved or truncated: see `isxctl health DATA_DELETED` before you stop this node",
                    path.display()
                );
            }
            (None, true) => tracing::info!("the data files are back in the data directory"),
            _ => {}
        }
        self.were_lost = lost.is_some();
        self.were_lost
    }

    /// The figures of the file system that holds the files, even if `dir` is gone.
    pub(in crate::shell) fn file_system(&self, dir: &Path) -> rustix::io::Result<StatVfs> {
        match self.files.first() {
            Some((_, file)) => rustix::fs::fstatvfs(file),
            None => rustix::fs::statvfs(dir),
        }
    }
}
