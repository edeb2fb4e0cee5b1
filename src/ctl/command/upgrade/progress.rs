//! The nodes that an unfinished `node restart` has restarted. An upgrade needs no such file, because versions show its progress.
use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::CtlError;
use crate::exit;
use crate::render::text::now_ms;
use isx_protocol::id::NodeId;
use isx_security::files::Draft;

/// After a longer pause, the same command probably rolls out another change.
const RESUMABLE_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    #[serde(skip)]
    path: PathBuf,
    /// The restart command and the named nodes. Only an identical run resumes.
    arguments: Vec<String>,
    updated_ms: u64,
    pub(super) done: BTreeSet<NodeId>,
}

impl Progress {
    /// An unreadable file counts as none: restarting a node twice is harmless.
    pub(super) fn load(folder: &Path, arguments: Vec<String>) -> Self {
        let path = folder.join("restart.json");
        let stored = std::fs::read(&path)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let resumes =
            |stored: &Self| stored.arguments == arguments && now_ms().abs_diff(stored.updated_ms) < RESUMABLE_MS;
        let stored = stored.filter(resumes).unwrap_or_default();
        Self {
            path,
            arguments,
            ..stored
        }
    }

    pub(super) fn save(&mut self) -> Result<(), CtlError> {
        self.updated_ms = now_ms();
        let write = || {
            let mut draft = Draft::replacing(&self.path)?;
            draft.write_all(&serde_json::to_vec(self)?)?;
            draft.finish()
        };
        write().map_err(|error| self.failed(&error))
    }

    pub(super) fn remove(&self) -> Result<(), CtlError> {
        std::fs::remove_file(&self.path).map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> CtlError {
        CtlError::new(
            exit::UNEXPECTED,
            format!("cannot update `{}`: {error}", self.path.display()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_identical_unfinished_run_resumes() {
        let folder = tempfile::tempdir().unwrap();
        let load = |command: &str| Progress::load(folder.path(), vec![command.to_owned()]);
        let mut first = load("restart");
        first.done.insert(NodeId(2));
        first.save().unwrap();
        assert_eq!(
            (load("restart").done, load("other").done.len()),
            (first.done.clone(), 0)
        );

        first.updated_ms -= RESUMABLE_MS;
        std::fs::write(&first.path, serde_json::to_vec(&first).unwrap()).unwrap();
        assert!(load("restart").done.is_empty());

        first.save().unwrap();
        first.remove().unwrap();
        assert!(load("restart").done.is_empty());
    }
}
