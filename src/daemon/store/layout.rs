//! What lies where: the two files and their tables, the keys and rows that more than one part of the store reads.
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use redb::TableDefinition;
use serde::{Deserialize, Serialize};

use super::{Durable, FileKind, OpenError};
use isx_protocol::extension::ShardExtension;
use isx_protocol::level;
use isx_state::stored::{LogSeq, ReplicaMeta};

/// Where the files are, and what keeps others away from them.
#[derive(Clone)]
pub(super) struct Files {
    pub(super) log: PathBuf,
    pub(super) state: PathBuf,
    /// How large they are together. Unit: bytes.
    pub(super) bytes: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The locked directory; unlocked when the last part of the store is dropped.
    pub(super) _lock: Option<Arc<crate::files::DirectoryLock>>,
}

impl Files {
    pub(super) fn simulated(bytes: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self {
            log: FileKind::Log.name().into(),
            state: FileKind::State.name().into(),
            bytes: Arc::new(bytes),
            _lock: None,
        }
    }

    pub(super) fn path(&self, kind: FileKind) -> &PathBuf {
        match kind {
            FileKind::Log => &self.log,
            FileKind::State => &self.state,
        }
    }
}

/// What went wrong below the store, for the `#[source]` of its errors.
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A table. The number is part of each checksum: never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Table {
    /// Format, identity and the bookkeeping of the last checkpoint.
    About = 0,
    /// State file: shard -> `ReplicaMeta`.
    Replicas = 1,
    // 2 to 5 belong to earlier formats.
    /// State file: run and first key -> rows that lie next to each other; see `runs`.
    Blocks = 6,
    /// State file: run and first key -> which keys it may hold from there on; see `filter`.
    Filters = 7,
}

/// In front of each value of a table. Unit: bytes.
pub(super) const CHECKSUM_BYTES: usize = 4;
/// One more than the highest number of a table. Unit: tables.
pub(super) const TABLES: usize = 8;

impl Table {
    /// Tables of the state file.
    pub(super) const OF_STATE: [Table; 4] = [Table::About, Table::Replicas, Table::Blocks, Table::Filters];

    pub(super) fn definition(self) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
        TableDefinition::new(match self {
            Table::About => "about",
            Table::Replicas => "replicas",
            Table::Blocks => "blocks",
            Table::Filters => "filters",
        })
    }
}

/// Why a value could not be had.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadFault {
    #[error("the value fails its checksum")]
    Checksum { key: Bytes },
    #[error("the file could not be read")]
    Failed(#[source] Cause),
}

impl ReadFault {
    pub(super) fn failed(error: impl Into<redb::Error>) -> Self {
        ReadFault::Failed(Box::new(error.into()))
    }
}

/// A row of the table of replicas.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredReplica {
    pub(super) meta: ReplicaMeta,
    /// Hard states in log writes up to here are older than the meta's.
    pub(super) covered: LogSeq,
}

impl StoredReplica {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&[REPLICA_VERSION][..], &self.meta.extension.encode_after(self)].concat()
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self, String> {
        match value.split_first() {
            Some((&REPLICA_VERSION, content)) => {
                let (mut replica, extension): (Self, _) =
                    ShardExtension::decode_after(content).map_err(|error| error.to_string())?;
                replica.meta.extension = extension;
                Ok(replica)
            }
            Some((version, _)) => Err(format!("its version is {version}; this isxd reads {REPLICA_VERSION}")),
            None => Err("it is empty".to_owned()),
        }
    }

    pub(super) fn durable(&self) -> Durable {
        // What was written before a replica was destroyed is no longer needed. What comes later belongs to the next
        // replica of the shard on this node.
        let log_from = match self.meta.destroyed {
            true => self.meta.log_from.max(self.covered),
            false => self.meta.log_from,
        };
        Durable {
            applied: self.meta.applied,
            covered: self.covered,
            log_from,
        }
    }
}

/// Bookkeeping, written with each checkpoint and install.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpointed {
    /// Newest log write that was synced when any of the metas was made.
    pub(super) covered: LogSeq,
    /// Metas in the file.
    pub(super) replicas: u64,
}

/// A row that could not be read, while opening.
pub(super) fn row_error(path: &std::path::Path, what: &str, fault: ReadFault) -> OpenError {
    let row = match &fault {
        ReadFault::Checksum { key } => match <[u8; 8]>::try_from(key.as_ref()) {
            Ok(number) => format!("{what} {}", u64::from_be_bytes(number)),
            Err(_) => format!("{what} `{}`", key.escape_ascii()),
        },
        ReadFault::Failed(_) => format!("a {what}"),
    };
    OpenError::Row {
        path: path.to_owned(),
        row,
        source: fault.into(),
    }
}

/// Key of a table whose keys are numbers.
pub(super) fn number_key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The newest format that this build reads and writes.
pub(super) const FORMAT: u32 = level::STATE_FORMAT;
/// The oldest format that opens without a conversion.
pub(super) const FORMAT_OLDEST: u32 = level::state_format(level::BASE);
pub(super) const FORMAT_KEY: Bytes = Bytes::from_static(b"format");
pub(super) const LEVELS_KEY: Bytes = Bytes::from_static(b"levels");
pub(super) const CHECKPOINT_KEY: Bytes = Bytes::from_static(b"checkpoint");
/// Counts starts, checkpoints and installs. The log repeats it, which shows a state file that has gone back to an earlier commit.
pub(super) const GENERATION_KEY: Bytes = Bytes::from_static(b"generation");

/// First byte of a row of the table of replicas.
const REPLICA_VERSION: u8 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_keys_sort_like_numbers() {
        let mut numbers = vec![65_536, 1, u64::MAX, 256, 0, 255];
        numbers.sort_by_key(|&number| number_key(number));
        assert_eq!(numbers, [0, 1, 255, 256, 65_536, u64::MAX]);
    }
}
