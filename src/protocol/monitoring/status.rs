//! How a node sees itself, its copies of shards, and the others.
use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, NodeId};
use crate::inspection::NodeLoad;
use crate::lanes::{LaneState, LaneStatus};
use crate::level::NodeLevels;
use crate::observation::Observation;
use crate::shard::{ReplicaDescriptor, ShardDescriptor};
use crate::timeline::Timeline;
use crate::waits::Wait;

/// Counters of messages by how long they were on their way, each without those before it. Unit: ms.
pub const MESSAGE_LAGS: [(u64, &str); 11] = [
    (2, "messages_within_2_ms"),
    (5, "messages_within_5_ms"),
    (10, "messages_within_10_ms"),
    (20, "messages_within_20_ms"),
    (50, "messages_within_50_ms"),
    (100, "messages_within_100_ms"),
    (200, "messages_within_200_ms"),
    (500, "messages_within_500_ms"),
    (1_000, "messages_within_1000_ms"),
    (2_000, "messages_within_2000_ms"),
    (5_000, "messages_within_5000_ms"),
];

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
    /// Its feature levels.
    #[serde(default)]
    pub levels: NodeLevels,
    /// The base address of its HTTPS gateway.
    #[serde(default)]
    pub gateway: Option<String>,
    /// What it has observed of its peers, and of its own earlier runs.
    #[serde(default)]
    pub observations: Vec<Observation>,
    /// The lanes of its host, in order. A host with one lane lists none.
    #[serde(default)]
    pub lanes: Vec<LaneStatus>,
    /// Known on the nodes that hold the directory.
    #[serde(default)]
    pub backups: BackupTimes,
    /// Its recent requests. Only the answer to `StatusOf` has them.
    #[serde(default)]
    pub timeline: Option<Timeline>,
}

/// How recent the cluster's backups are. Unit: ms since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTimes {
    /// The cut of the last complete backup.
    pub last_ms: Option<u64>,
    /// Since when a cluster without a backup has expected one.
    pub expected_ms: Option<u64>,
    /// The latest time that the continuous backup can restore.
    pub restorable_ms: Option<u64>,
    /// The time of a standby's data.
    pub standby_ms: Option<u64>,
}

impl NodeStatus {
    /// The value of a counter, or 0.
    pub fn counter(&self, name: &str) -> u64 {
        self.counters
            .iter()
            .find(|(known, _)| known == name)
            .map_or(0, |(_, count)| *count)
    }

    /// Whether a replica that the status lacks may be gone with the files of a lane.
    pub fn has_lost_lane(&self) -> bool {
        self.lanes.iter().any(|lane| lane.state == LaneState::Lost)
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
        levels gateway observations lanes backups timeline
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
    /// Whether `entities` and `bytes` are estimates, as after a split.
    #[serde(default)]
    pub is_estimate: bool,
    /// The deleted entities that it keeps, and their bytes.
    #[serde(default)]
    pub deleted: (u64, u64),
    /// The lane of its host that holds it.
    #[serde(default)]
    pub lane: u32,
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
