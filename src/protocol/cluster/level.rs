//! Feature levels. A level names everything that nodes send, store and compute. A new binary keeps to the cluster's level until an
//! operator finalizes the upgrade.
//!
//! | level | adds |
//! |---|---|
//! | 1 | the formats of release bbddf4b |
//! | 2 | the changes of release 0.2.0 |
//! | 3 | the changes of release 0.3.0 |
//! | 4 | the changes of release 0.4.0 |
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::error::{Code, WireError};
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

/// A drop starts a new [generation](crate::generation) of the service's name.
pub const GENERATIONS: u32 = 2;
/// A bearer token can act as a user.
pub const USER_TOKENS: u32 = 2;
/// The id of an event can name shards instead of keys.
pub const BOUNDED_IDS: u32 = 2;
/// A write can declare that its caller chose its id.
pub const CHOSEN_IDS: u32 = 2;
/// Replicas recount their entities and bytes after a split.
pub const EXACT_TOTALS: u32 = 2;
/// Commits; conditions, operations and compensations in schemas; partial confirms, refunds and resets.
pub const COMMITS: u32 = 2;
/// Entities keep the outcomes of reservations and refused messages, and report messages that had no effect.
pub const KEPT_OUTCOMES: u32 = 2;
/// Objects, compound and list indexes, instants in indexes, backward scans, and rebuilds by the cluster.
pub const QUERIES: u32 = 2;
/// Dropping a service never lowers the revision of the schemas.
pub const MONOTONIC_REVISIONS: u32 = 2;

/// The directory records backups, restores them, and keeps counts of deletes. A backup itself needs only binaries of this level.
pub const BACKUPS: u32 = 2;
/// Nodes refuse removed users and revoked keys, and users can have scopes.
pub const ACCESS_LISTS: u32 = 2;
/// A node's certificate can name hosts, and a node can trust two CAs.
pub const CERTIFICATES: u32 = 2;
/// A joining host can replace a lost node, and nodes report their file systems.
pub const HOSTS: u32 = 2;
/// A shard can predict whether it would close for a drop.
pub const DROP_TRIALS: u32 = 2;
/// Heartbeats between nodes renew leases, so a shard sleeps between its requests.
pub const NODE_LIVENESS: u32 = 2;
/// Shards reclaim deleted entities and expired requests, and close for a drop at any size.
pub const RECLAIMING: u32 = 2;
/// An action or a cascade for many children is sent in pages.
pub const BROADCASTS: u32 = 2;
/// Inboxes, workers and named timers.
pub const HANDLERS: u32 = 2;

/// A quarantined replica reports a full backlog, and still stores the entries that repair its shard.
pub const BACKLOG_REPORTS: u32 = 3;
/// The directory records the voters that `isxd accept-loss` gave up, and all nodes refuse them.
pub const GIVEN_UP_VOTERS: u32 = 3;
/// A late copy of a client library's request changes nothing, even if a caller sends its id as a chosen one.
pub const MARKED_CLIENTS: u32 = 3;
/// The directory records failed backups, and since when it expects one.
pub const BACKUP_REPORTS: u32 = 3;
/// A sender parks each refused message that nothing else takes, and parked messages do not count towards its limits.
pub const PARKED_REFUSALS: u32 = 3;
/// A timer keeps its stage through schema changes and restores, and a new schema timer reaches existing entities.
pub const LASTING_TIMERS: u32 = 3;
/// A condition on a member of a list is refused, new schedules follow crontab, and a continuation names its listing.
pub const ONE_GRAMMAR: u32 = 3;
/// A leader hands its leases to its successor, and a worker can commit results without ending its lease.
pub const LASTING_LEASES: u32 = 3;
/// A call can be cancelled or have a deadline, and a handler can be stateless or refuse after its last attempt.
pub const CALL_CONTROL: u32 = 3;
/// The directory records quotas, and nodes enforce them.
pub const QUOTAS: u32 = 3;
/// A node that is still replacing another can itself be replaced.
pub const CHAINED_REPLACEMENTS: u32 = 3;
/// A message that puts the same document again removes the time to live, as every other put does.
pub const PUTS_END_EXPIRY: u32 = 3;
/// A client can request the routes of a few keys, and check its cached schema at an entity's shard.
pub const SMALL_LOOKUPS: u32 = 3;
/// A node of a large cluster reports only to its neighbours, and connects to other peers on demand.
pub const NEIGHBOURS: u32 = 3;
/// A host can run several [lanes](crate::lanes).
pub const LANES: u32 = 3;
/// A node of a large cluster knows only some shards, and looks the others up at the directory.
pub const PARTIAL_MAPS: u32 = 3;
/// One request holds or cuts many shards of a node.
pub const BATCHED_CUTS: u32 = 3;
/// One ticket opens sessions with all entities of a shard, and closing a session rewrites no document.
pub const SHARD_TICKETS: u32 = 3;
/// A service that is created again or restored repeats no session number of its predecessor.
pub const SESSION_GENERATIONS: u32 = 3;
/// An index entry takes updates without a session, and the higher version wins.
pub const INDEX_UPDATES: u32 = 3;
/// An index can include fields of its entities.
pub const INCLUDED_FIELDS: u32 = 3;
/// A call that finds its inbox empty needs no row to mark it.
pub const UNMARKED_CALLS: u32 = 3;
/// Shards keep journals for continuous backup, entries and parcels carry stamps, and a cluster can be a standby.
pub const JOURNALS: u32 = 3;
/// Shards without a majority can be replaced while the others serve.
pub const RECOVERY_IN_PLACE: u32 = 3;
/// A restore keeps the bearer tokens of its source.
pub const RESTORED_TOKENS: u32 = 3;
/// A service can retain earlier versions, and a timeline of each entity.
pub const HISTORY: u32 = 3;
/// A service can be a workflow, whose entities are runs with journals.
pub const WORKFLOWS: u32 = 3;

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

/// The error for a feature that the cluster's level does not include.
pub fn refusal(code: Code, feature: &str, needed: u32) -> WireError {
    let text = format!("{feature} needs feature level {needed}: upgrade all nodes, then run `isxctl upgrade finalize`");
    WireError::new(code, text)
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

/// False only if the shard's totals were never halved. Level 1 keeps no record of that, so a move can look like a split.
pub fn may_have_been_split(shard: &ShardDescriptor) -> bool {
    let service = shard.range.service();
    let is_whole = shard.range.start == Position::new(service, "") && shard.range.end == Position::end_of(service);
    shard.id != DIRECTORY_SHARD && shard.epoch > Epoch(1) && !(is_whole && shard.absorbed.is_empty())
}
