//! Keeps objects in a temporary file without a name, so that no exit leaves them behind.
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::destination::failure;
use crate::error::CtlError;

pub(super) struct Scratch {
    file: File,
    length: u64,
    /// The offset and the length of each object, by its path.
    objects: BTreeMap<String, (u64, usize)>,
}

fn failed(error: io::Error) -> CtlError {
    let place = format!("a temporary file in {} (TMPDIR)", std::env::temp_dir().display());
    failure("use", &place, &error)
}

impl Scratch {
    pub(super) fn new() -> Result<Self, CtlError> {
        Ok(Self {
            file: tempfile::tempfile().map_err(failed)?,
            length: 0,
            objects: BTreeMap::new(),
        })
    }

    pub(super) fn put(&mut self, path: &str, bytes: &[u8]) -> Result<(), CtlError> {
        self.file.write_all_at(bytes, self.length).map_err(failed)?;
        self.objects.insert(path.to_owned(), (self.length, bytes.len()));
        self.length += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.objects.contains_key(path)
    }

    pub(super) fn get(&self, path: &str) -> Option<Result<Vec<u8>, CtlError>> {
        let &(offset, length) = self.objects.get(path)?;
        let mut bytes = vec![0; length];
        Some(
            self.file
                .read_exact_at(&mut bytes, offset)
                .map(|()| bytes)
                .map_err(failed),
        )
    }
}
