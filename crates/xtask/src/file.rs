//! Rewrites the files in which xtask keeps seeds and progress.
use std::fs::{self, File};
use std::io::{ErrorKind, Write};

use crate::Result;
use crate::cargo::repository;

const TEMPORARY: &str = "partial";

/// Whether [`update`] writes this file, to rename it a moment later.
pub fn is_temporary(path: &str) -> bool {
    path.starts_with("tests/") && path.rsplit_once('.').is_some_and(|(_, end)| end == TEMPORARY)
}

/// A missing file reads as empty.
pub fn read(path: &str) -> Result<String> {
    match fs::read_to_string(repository().join(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => Ok(text.map_err(|error| format!("cannot read {path}: {error}"))?),
    }
}

/// Replaces a file's text. A kill leaves the old text or the new one, and concurrent updates take turns.
pub fn update(path: &str, change: impl FnOnce(&str) -> Result<String>) -> Result {
    let file = repository().join(path);
    let folder = File::open(file.parent().expect("a file is in a folder"))?;
    folder.lock()?;
    let text = change(&read(path)?)?;
    let write = || {
        let temporary = file.with_extension(TEMPORARY);
        let mut new = File::create(&temporary)?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        fs::rename(temporary, &file)
    };
    Ok(write().map_err(|error| format!("cannot write {path}: {error}"))?)
}
