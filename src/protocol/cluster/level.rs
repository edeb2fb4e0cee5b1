//! Feature levels. A level names everything that nodes send, store and compute. A new binary keeps to the cluster's level until an
//! operator finalizes the upgrade.
//!
//! | level | adds |
//! |---|---|
//! | 1 | the formats of release bbddf4b |
//! | 2 | the changes of release 0.2.0 |
//! | 3 | the changes of release 0.3.0 |
//! | 4 | the changes of release 0.4.0 |
//!
//! [`crate::released`] lists the rules of apply that each level has added.
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::hello::PROTOCOL_NEWEST;
use crate::id::{DIRECTORY_SHARD, Epoch};
use crate::key::Position;
use crate::shard::ShardDescriptor;

/// The level of a store or a shard that has recorded none.
pub const BASE: u32 = 1;
/// The lowest level at which this build serves: that of the previous release. Older data rises to it automatically.
pub const SERVED: u32 = 3;
/// The highest level that this build supports.
pub const NEWEST: u32 = 4;

/// The newest format of backups, which adds the rounds of continuous backup. This build reads all earlier ones.
pub const BACKUP_FORMAT: u32 = 2;
/// The format of full backups, which has not changed since release 0.2.0.
#[doc(hidden)]
pub const FULL_BACKUP_FORMAT: u32 = 1;
/// The newest format of `state.redb`.
pub const STATE_FORMAT: u32 = state_format(NEWEST);
/// The format of `log.wal`.
pub const LOG_FORMAT: u32 = 1;

/// The format of a state file that is fenced at this level. A binary refuses formats above its own.
pub const fn state_format(level: u32) -> u32 {
    level + 4
}

/// What `--version` prints after the program's name.
pub fn version_text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        format!(
            "{}\nfeature levels: {SERVED} to {NEWEST}\nprotocol: {PROTOCOL_NEWEST}\n\
             state formats: {} to {STATE_FORMAT} (converts 2)\nlog format: {LOG_FORMAT}\nbackup format: {BACKUP_FORMAT}",
            env!("CARGO_PKG_VERSION"),
            state_format(BASE),
        )
    });
    &TEXT
}

/// How far a node is in finalizing. Nodes exchange this with their reports, once finalizing has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The level at which every node is to fence its store.
    pub target: u32,
    /// The level at which the sender's store is durably fenced.
    pub fenced: u32,
    /// The level that the directory has recorded.
    pub active: u32,
}

impl Progress {
    /// A node at this level, with no finalizing under way.
    pub fn at(level: u32) -> Self {
        Self {
            target: level,
            fenced: level,
            active: level,
        }
    }
}

/// The levels of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeLevels {
    /// The highest level that its binary supports.
    pub supported: u32,
    /// Binaries below this level refuse its store.
    pub fenced: u32,
    /// The cluster's level, as far as the node knows.
    pub active: u32,
    /// The lowest level of its replicas.
    pub shards: u32,
    /// How many of its replicas are below `active`.
    pub shards_behind: u64,
}

impl NodeLevels {
    /// The levels of a node whose replicas have the given levels.
    pub fn new(supported: u32, progress: Progress, replicas: impl Iterator<Item = u32>) -> Self {
        let behind: Vec<u32> = replicas.filter(|&level| level < progress.active).collect();
        Self {
            supported,
            fenced: progress.fenced,
            active: progress.active,
            shards: behind.iter().copied().min().unwrap_or(progress.active),
            shards_behind: behind.len() as u64,
        }
    }
}

/// The refusal of something that the cluster's level lacks.
pub fn not_finalized(what: &str) -> crate::error::WireError {
    let text =
        format!("{what} needs the newest feature level: run `isxctl upgrade finalize` first; nothing was changed");
    crate::error::WireError::new(crate::error::Code::ProtocolVersion, text)
}

/// False only if the shard's totals were never halved. Level 1 keeps no record of that, so a move can look like a split.
pub fn may_have_been_split(shard: &ShardDescriptor) -> bool {
    let service = shard.range.service();
    let is_whole = shard.range.start == Position::new(service, "") && shard.range.end == Position::end_of(service);
    shard.id != DIRECTORY_SHARD && shard.epoch > Epoch(1) && !(is_whole && shard.absorbed.is_empty())
}
