//! Opens a directory or an S3 URL as an object store.
use std::error::Error;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use clap::Args;
use isx_security::sealed::Secret;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;

use super::retries::{chain, root_cause};
use super::{Repository, s3};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;

#[derive(Debug, Clone, Default, Args)]
pub struct Access {
    /// File with the encryption key: 64 hex digits, as from `openssl rand -hex 32`
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,
    /// Without AWS_ACCESS_KEY_ID, get S3 credentials from the cloud's metadata service
    #[arg(long)]
    instance_credentials: bool,
}

impl Access {
    pub(crate) fn secret(&self) -> Result<Option<Secret>, CtlError> {
        self.key_file.as_deref().map(super::read_secret).transpose()
    }
}

#[derive(Debug, Clone, Args)]
pub struct Origin {
    /// Where the backups are: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "DEST")]
    pub(crate) from: String,
    #[command(flatten)]
    access: Access,
}

impl Origin {
    pub(crate) fn with_key_file(&self, path: &std::path::Path) -> Self {
        let mut other = self.clone();
        other.access.key_file = Some(path.to_owned());
        other
    }

    pub(crate) async fn open(&self, env: &Environment) -> Result<Repository, CtlError> {
        Repository::open(&self.from, &self.access, false, env.notifier()).await
    }
}

/// Returns the store, and its path if it is a directory.
pub(super) fn open(
    name: &str,
    access: &Access,
    create: bool,
) -> Result<(Box<dyn ObjectStore>, Option<PathBuf>), CtlError> {
    // Neither `host:/path` nor an unexpanded `~` means a directory below the current one.
    let is_path = name
        .split('/')
        .next()
        .is_some_and(|first| !first.contains(':') && !first.starts_with('~'));
    let dir = match name.split_once("://") {
        Some(("s3", rest)) => return Ok((s3::open(name, rest, access.instance_credentials)?, None)),
        Some(("file", path)) => PathBuf::from(path),
        None if !name.is_empty() && is_path => PathBuf::from(name),
        _ => {
            return Err(CtlError::new(
                exit::USAGE,
                "a destination is a directory on this machine, or s3://BUCKET/PREFIX; put ./ before a name with `:` or `~`",
            ));
        }
    };
    if create && !dir.exists() {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .map_err(|error| failure("create", name, &error))?;
    }
    std::fs::read_dir(&dir).map_err(|error| failure("open", name, &error))?;
    let store = LocalFileSystem::new_with_prefix(&dir).map_err(|error| failure("open", name, &error))?;
    Ok((Box::new(store.with_fsync(true)), Some(dir)))
}

/// Names the root cause, and chooses the exit code by it.
pub(super) fn failure(action: &str, what: &str, error: &(dyn Error + 'static)) -> CtlError {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    let cause = root_cause(error);
    if cause.contains("InvalidObjectState") {
        let text = format!(
            "cannot {action} {what}: it is in an archive storage class; restore the bucket's objects to a standard class first"
        );
        return CtlError::new(exit::UNREACHABLE, text);
    }
    let kind = chain(error)
        .find_map(|error| error.downcast_ref::<io::Error>())
        .map(io::Error::kind);
    let code = match (kind, error.downcast_ref()) {
        (Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge), _) => exit::EXHAUSTED,
        (Some(ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem), _)
        | (_, Some(PermissionDenied { .. } | Unauthenticated { .. })) => exit::NOT_ALLOWED,
        (Some(ErrorKind::NotFound), _) | (_, Some(NotFound { .. })) => exit::NOT_FOUND,
        (Some(ErrorKind::NotADirectory | ErrorKind::AlreadyExists), _) => exit::INVALID,
        _ => exit::UNREACHABLE,
    };
    CtlError::new(code, format!("cannot {action} {what}: {cause:.400}"))
}
