//! Where backups are kept, and how isxctl reaches a cluster for them. docs/internals/backup.md has the format.
mod chunker;
mod copier;
mod credentials;
mod destination;
mod erasures;
mod identity;
mod link;
mod lock;
mod objects;
mod point;
mod process;
pub(crate) mod prune;
mod repository;
mod retries;
mod rounds;
mod s3;
mod scratch;
mod seal;
mod spans;
mod successor;
#[cfg(test)]
mod tests;
mod verify;

pub(crate) use self::chunker::Chunker;
pub(crate) use self::copier::{Copier, Failure};
pub(crate) use self::destination::{Access, Origin};
pub(crate) use self::identity::{Destination, name_hash};
pub(crate) use self::link::Link;
pub(crate) use self::lock::{Lock, Purpose};
pub(crate) use self::point::Point;
pub(crate) use self::process::Process;
pub(crate) use self::repository::{Repository, Upload, misdated, new_id};
pub(crate) use self::retries::FAILURES;
pub(crate) use self::rounds::Chain;
pub(crate) use self::seal::read_secret;
pub(crate) use self::spans::Span;

use crate::error::CtlError;
use crate::exit;

/// How many shards or chunks are copied at a time.
pub(crate) const PARALLEL: usize = 4;

pub(crate) fn invalid(why: impl Into<String>) -> CtlError {
    CtlError::new(exit::INVALID, why)
}

/// Refuses a JSON object whose member `format` this build does not know, before its other members are read.
pub(crate) fn parse_versioned<T: serde::de::DeserializeOwned>(json: &[u8], what: &str) -> Result<T, CtlError> {
    use isx_protocol::level::BACKUP_FORMAT;
    #[derive(serde::Deserialize)]
    struct Versioned {
        format: u64,
    }
    let damaged = |error| invalid(format!("{what} is damaged or incomplete: {error}"));
    match serde_json::from_slice::<Versioned>(json).map_err(damaged)?.format {
        format if format > BACKUP_FORMAT.into() => Err(CtlError::new(
            exit::SKEW,
            format!("{what} has backup format {format}, and this isxctl reads up to {BACKUP_FORMAT}: upgrade isx"),
        )),
        _ => serde_json::from_slice(json).map_err(damaged),
    }
}
