//! The replicas of a node, and the requests, messages and workers that they serve.
//!
//! Each part owns one kind of state, and gets what it needs of the others as arguments. The other modules hold the methods of
//! [`ShardGroup`] that connect the parts, one job each.

// The parts.
pub(crate) mod changes;
pub(crate) mod checkpoint;
mod commit_indexes;
pub(crate) mod handlers;
mod history;
pub(crate) mod integrity;
pub(crate) mod messages;
pub(crate) mod recovery;
pub(crate) mod request;
pub(crate) mod schemas;
pub(crate) mod shards;

// The methods.
mod accepted_loss;
mod answers;
mod apply;
mod backup;
mod backup_batches;
mod cleanup;
mod consequences;
mod damage;
mod delivery;
mod directory;
mod journals;
mod leases;
mod lifecycle;
mod lookups;
mod neighbours;
mod peers;
mod periodic;
mod quiet;
pub(crate) mod quotas;
mod reads;
mod recount;
mod replication;
mod requests;
mod salvage;
mod settle;
mod status;
mod trying;
mod workers;

use self::changes::Watchers;
use self::checkpoint::Checkpoint;
use self::handlers::Handlers;
use self::integrity::Integrity;
use self::messages::Messages;
use self::recovery::Recovery;
use self::request::Requests;
use self::schemas::Schemas;
use self::shards::Shards;
use crate::cluster::Cluster;
use crate::config::NodeConfig;
use crate::turn::Counters;
use isx_protocol::request::Response;
use isx_state::time::Clock;

/// All replicas that share one log and one store, with the view of the cluster by which they route.
pub(crate) struct ShardGroup {
    pub(crate) config: NodeConfig,
    pub(crate) clock: Clock,
    pub(crate) counters: Counters,
    pub(crate) cluster: Cluster,
    pub(crate) shards: Shards,
    commit_indexes: commit_indexes::CommitIndexes,
    raft_peers: neighbours::RaftPeers,
    lookups: lookups::Lookups,
    pub(crate) requests: Requests,
    pub(crate) integrity: Integrity,
    pub(crate) recovery: Recovery,
    pub(crate) watchers: Watchers,
    pub(crate) checkpoint: Checkpoint,
    /// Messages between entities under way.
    pub(crate) messages: Messages,
    /// Schemas as read, and on their way into logs.
    schemas: Schemas,
    backups: backup::Backups,
    salvages: salvage::Salvages,
    pub(crate) journals: journals::Journals,
    pub(crate) cleanups: cleanup::Cleanups,
    pub(crate) handlers: Handlers,
    /// Answers to the conductor's requests, by token, until the control plane collects them at its next turn.
    pub(crate) conductor_answers: Vec<(u64, Response)>,
}
