//! Opens a directory or an S3 URL as an object store.
use std::error::Error;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};

use super::{Repository, invalid};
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

#[derive(Debug, Clone, Args)]
pub struct Origin {
    /// Where the backups are: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "DEST")]
    pub(crate) from: String,
    #[command(flatten)]
    access: Access,
}

impl Origin {
    pub(crate) async fn open(&self) -> Result<Repository, CtlError> {
        Repository::open(&self.from, &self.access, false).await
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
        Some(("s3", rest)) => return Ok((open_s3(name, rest, access)?, None)),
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

fn open_s3(name: &str, rest: &str, access: &Access) -> Result<Box<dyn ObjectStore>, CtlError> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty()
        || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        || prefix.contains('?')
    {
        let text = "an S3 URL is s3://BUCKET/PREFIX; the endpoint and the credentials come from AWS_ variables";
        return Err(CtlError::new(exit::USAGE, text));
    }
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    let value = |key| builder.get_config_value(&key).filter(|value| !value.is_empty());
    if value(AmazonS3ConfigKey::AccessKeyId).is_none() && !access.instance_credentials {
        let text = format!(
            "no credentials for {name}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --instance-credentials"
        );
        return Err(CtlError::new(exit::NOT_ALLOWED, text));
    }
    // The library panics on values that cannot be part of a request.
    let endpoint = value(AmazonS3ConfigKey::S3Endpoint).or_else(|| value(AmazonS3ConfigKey::Endpoint));
    let sent = [
        AmazonS3ConfigKey::AccessKeyId,
        AmazonS3ConfigKey::Token,
        AmazonS3ConfigKey::Region,
    ]
    .map(value);
    if sent
        .iter()
        .chain([&endpoint])
        .flatten()
        .any(|text| !text.chars().all(|c| c.is_ascii_graphic()))
    {
        return Err(invalid(
            "an AWS_ variable contains a space, a line break or a character outside ASCII",
        ));
    }
    let is_plain = match endpoint.map(|url| reqwest::Url::parse(&url)) {
        None => false,
        Some(Ok(url)) if ["http", "https"].contains(&url.scheme()) => url.scheme() == "http",
        Some(_) => {
            return Err(invalid(
                "AWS_ENDPOINT_URL must be a URL that starts with https:// or http://",
            ));
        }
    };
    _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig {
        max_retries: 7,
        retry_timeout: Duration::from_secs(60),
        ..RetryConfig::default()
    };
    let store = builder
        .with_allow_http(is_plain)
        .with_retry(retry)
        .build()
        .map_err(|error| invalid(format!("cannot use {name}: {error}")))?;
    let prefix =
        object_store::path::Path::parse(prefix).map_err(|error| CtlError::new(exit::USAGE, error.to_string()))?;
    Ok(Box::new(PrefixStore::new(store, prefix)))
}

/// Names the root cause, and chooses the exit code by it.
pub(super) fn failure(action: &str, what: &str, error: &(dyn Error + 'static)) -> CtlError {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    let chain = || std::iter::successors(Some(error), |&error| error.source());
    let kind = chain()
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
    let cause = chain().last().unwrap_or(error).to_string().replace('\n', " ");
    CtlError::new(code, format!("cannot {action} {what}: {cause:.400}"))
}
