//! Replaces a node's certificates and keys even where their directory is read-only, as `/etc/isx` is under systemd.
//!
//! The replacement then lies in `tls/` in the data directory, named by the hash of the text that it replaces. If an operator changes
//! the configured file, the hash no longer matches and that file counts again.
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::ca::FileError;
use crate::durable;
use crate::files::read_credentials;
use isx_protocol::id::base32;

fn path_for(data_dir: &Path, original: &str) -> PathBuf {
    let hash = ring::digest::digest(&ring::digest::SHA256, original.as_bytes());
    data_dir
        .join("tls")
        .join(format!("{}.pem", base32().encode(&hash.as_ref()[..10])))
}

/// The text to use in place of a configured file that contains `original`.
pub fn resolve(data_dir: &Path, original: String) -> Result<String, FileError> {
    let path = path_for(data_dir, &original);
    match read_credentials(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(original),
        read => read.map_err(|source| FileError::Read { path, source }),
    }
}

/// Replaces the configured file at `path` atomically and durably, or else writes its overlay.
pub fn replace(data_dir: &Path, path: &Path, text: &str, mode: u32) -> Result<(), FileError> {
    // A file that is a mount point, as in a container, is busy.
    let is_read_only = |error: &io::Error| {
        matches!(
            error.kind(),
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::ResourceBusy
        )
    };
    let write = || match durable::replace(path, text, mode) {
        Err(error) if is_read_only(&error) => {
            let overlay = path_for(data_dir, &read_credentials(path)?);
            durable::make_directory(durable::parent(&overlay), 0o700)?;
            durable::replace(&overlay, text, mode)
        }
        written => written,
    };
    write().map_err(|source| FileError::Write {
        path: path.to_owned(),
        source,
    })
}
