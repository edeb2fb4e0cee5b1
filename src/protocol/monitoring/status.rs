//! How a node sees itself, its copies of shards, and the others.
use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, NodeId};
use crate::inspection::NodeLoad;
use crate::shard::{ReplicaDescriptor, ShardDescriptor};
use crate::waits::Wait;

/// How a node sees itself and its cluster. Needs no quorum and no other node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Version of its software.
    pub version: String,
    /// Since it started. Unit: ms.
    pub uptime_ms: u64,
    /// Its copies of shards.
    pub replicas: Vec<ReplicaStatus>,
    /// Other nodes, as heard from here.
    pub peers: Vec<PeerStatus>,
    /// Who leads the directory, as far as this node knows.
    pub directory_leader: Option<NodeId>,
    /// Named counters since start, such as requests by kind and refusals by reason.
    pub counters: Vec<(String, u64)>,
    /// Files of the store. Unit: bytes.
    pub store_bytes: u64,
    /// Free space where the store lies. Unit: bytes.
    pub disk_free_bytes: u64,
    /// Size of that disk; 0 where it is not known. Unit: bytes.
    pub disk_total_bytes: u64,
    /// When its certificate ends; 0 where that is not known. Unit: ms since 1970.
    pub certificate_ends_ms: u64,
    /// What is wrong, each a sentence; empty when all is well.
    pub findings: Vec<String>,
    /// The slowest sync of the log within the last seconds, one that is still under way included. Unit: us.
    pub log_sync_us: u64,
    /// Its wall clock when it answered. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What waits on it, and for what. The driver fills this in.
    pub waits: Vec<Wait>,
    /// How busy it is. The driver fills this in.
    pub load: NodeLoad,
}

/// The gateway's address travels in the name of a counter, because released clients cannot decode a new field.
const GATEWAY: &str = "gateway=";

impl NodeStatus {
    /// The base address of its HTTPS gateway. `None` if it has none, or runs a release that does not report it.
    pub fn gateway(&self) -> Option<&str> {
        self.counters.iter().find_map(|(name, _)| name.strip_prefix(GATEWAY))
    }

    /// Sets what [`NodeStatus::gateway`] returns. Call it at most once.
    pub fn set_gateway(&mut self, url: &str) {
        self.counters.push((format!("{GATEWAY}{url}"), 0));
    }

    /// The counters, without those that carry the gateway's address, an observation or a lane's figures.
    pub fn counts(&self) -> impl Iterator<Item = &(String, u64)> {
        let prefixes = [GATEWAY, super::observation::COUNTER, crate::lanes::COUNTER];
        self.counters
            .iter()
            .filter(move |(name, _)| !prefixes.iter().any(|prefix| name.starts_with(prefix)))
    }
}

/// Makes [`NodeStatus::FIGURES`]. All fields have to be named, so that a new one does not compile until it is a figure or is said
/// to be none.
macro_rules! figures {
    (figures: $($figure:ident)*, others: $($other:ident)*) => {
        impl NodeStatus {
            /// The numbers that a node tells of itself, each under its field's name, whose last word is the unit: `bytes`, `ms` or
            /// `us`. `isxctl` shows them all.
            pub const FIGURES: &'static [(&'static str, fn(&NodeStatus) -> u64)] =
                &[$((stringify!($figure), |status| status.$figure)),*];
        }

        const _: fn(&NodeStatus) = |NodeStatus { $($figure: _,)* $($other: _,)* }| ();
    };
}

figures! {
    figures: uptime_ms store_bytes disk_free_bytes disk_total_bytes log_sync_us,
    others: node name cluster version replicas peers directory_leader counters certificate_ends_ms findings wall_ms waits load
}

/// One copy of a shard, as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The shard, its range and members.
    pub shard: ShardDescriptor,
    /// This copy.
    pub replica: ReplicaDescriptor,
    /// `leader`, `follower`, `candidate`, `learner`.
    pub state: String,
    /// Raft term.
    pub term: u64,
    /// Who leads, as this copy knows.
    pub leader: Option<NodeId>,
    /// Last index in the log.
    pub last_index: u64,
    /// Committed index.
    pub committed: u64,
    /// Applied index.
    pub applied: u64,
    /// Entities held (may be estimated after a split).
    pub entities: u64,
    /// Bytes of keys and documents held (may be estimated after a split).
    pub bytes: u64,
    /// Callers' requests for entities per second, over the last seconds; a leader's count. What the cluster asks by itself and what
    /// operators scan is not in it.
    pub requests_per_s: u64,
    /// Revision of the schemas that this copy judges writes by; 0: none.
    pub schema_revision: u64,
    /// Where this copy leads: each follower and how far its log is known to match.
    pub matched: Vec<(NodeId, u64)>,
    /// For how long this copy has known no leader; `None` while it knows one. Unit: ms.
    pub leaderless_ms: Option<u64>,
    /// Whether it sleeps: it sends no heartbeats until a request wakes it.
    pub is_asleep: bool,
}

/// Another node, as heard from here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The other node.
    pub node: NodeId,
    /// Whether a connection stands.
    pub connected: bool,
    /// Since anything was heard from it. Unit: ms. `None`: never.
    pub heard_ms_ago: Option<u64>,
}
