//! What a node reports of its traffic and its host when an operator asks. It answers from memory, without a quorum.
use serde::{Deserialize, Serialize};

use crate::id::{NodeId, ShardId};
use crate::key::Position;

/// Traffic is sampled in slots of this length. Unit: s.
pub const SLOT_S: u32 = 10;
/// How far back a node keeps samples. Unit: s.
pub const SAMPLES_KEPT_S: u32 = 3_600;
/// Shards in one [`Traffic`], the busiest first.
pub const TRAFFIC_SHARDS_MAX: usize = 500;
/// Entities in one [`Traffic`], the busiest first.
pub const TRAFFIC_ENTITIES_MAX: usize = 200;
/// A request that takes this long is slow. Unit: ms.
pub const SLOW_MS: u64 = 20;
/// Slow requests that a node keeps.
pub const SLOW_KEPT: usize = 512;
/// Log lines that a node keeps. Unit: bytes.
pub const LOG_KEPT_BYTES: usize = 256 << 10;

/// What is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Topic {
    /// Where the requests of this node's callers went.
    Traffic {
        /// How far back. Unit: s.
        last_s: u32,
    },
    /// Their slowest requests.
    Slow,
    /// The machine, and the paths to the other nodes.
    Host,
    /// The configuration in effect. It holds paths of keys, and no key.
    Config,
    /// The latest log lines.
    Log,
    /// The file system of its data directory.
    FileSystem,
}

/// The answer to a [`Topic`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Inspected {
    /// To `Traffic`; `None` where sampling is switched off.
    Traffic(Option<Traffic>),
    /// To `Slow`; `None` where sampling is switched off.
    Slow(Option<Vec<SlowRequest>>),
    /// To `Host`.
    Host(Host),
    /// To `Config`.
    Config(Vec<Setting>),
    /// To `Log`.
    Log(String),
    /// The type, such as `ext4`, if the system reports it.
    FileSystem(Option<String>),
}

/// An estimate from a random sample of requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The time that it covers: less than was asked for where the node is younger. Unit: ms.
    pub span_ms: u64,
    /// By the shards that hold the keys now.
    pub shards: Vec<ShardTraffic>,
    /// Entities that were sampled more than once.
    pub entities: Vec<(Position, Usage)>,
}

/// The requests for one shard's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardTraffic {
    /// The shard.
    pub shard: ShardId,
    /// All of them.
    pub usage: Usage,
    /// Requests in each slot that has any: seconds since the slot began, and their number.
    pub slots: Vec<(u32, u64)>,
}

/// Sums over requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// All requests.
    pub requests: u64,
    /// Writes among them.
    pub writes: u64,
    /// Requests and answers. Unit: bytes.
    pub bytes: u64,
    /// From arrival to answer. Unit: us.
    pub took_us: u64,
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, more: Self) {
        self.requests = self.requests.saturating_add(more.requests);
        self.writes = self.writes.saturating_add(more.writes);
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.took_us = self.took_us.saturating_add(more.took_us);
    }
}

/// A request that took [`SLOW_MS`] or more, and where the time went. The four parts add up to the whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowRequest {
    /// When it was answered. Unit: ms since 1970.
    pub wall_ms: u64,
    /// The entity, or where a listing began.
    pub position: Position,
    /// `get`, `put`, ...
    pub verb: String,
    /// Who asked.
    pub who: String,
    /// The shard that holds it, and its leader, as far as the node knew then.
    pub shard: Option<(ShardId, Option<NodeId>)>,
    /// Behind other requests. Unit: us.
    pub queue_us: u64,
    /// For this node's log, which syncs while the followers' do. Unit: us.
    pub disk_us: u64,
    /// For other nodes: a majority, an election, or the leader that it was forwarded to. Unit: us.
    pub raft_us: u64,
    /// The round of the core that answered it. Unit: us.
    pub apply_us: u64,
}

impl SlowRequest {
    /// From arrival to answer. Unit: us.
    pub fn total_us(&self) -> u64 {
        let parts = [self.queue_us, self.disk_us, self.raft_us, self.apply_us];
        parts.into_iter().fold(0, u64::saturating_add)
    }
}

/// A node's machine. What the system does not report is `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// The most that the kernel grants a socket for receiving, and for sending. Unit: bytes.
    pub udp_buffers: Option<(u64, u64)>,
    /// Open files, and their limit.
    pub files: Option<(u64, u64)>,
    /// The setting `runtime.memory` in effect. Unit: bytes.
    pub memory_setting: u64,
    /// The memory of the machine, or the container's limit. Unit: bytes.
    pub memory_limit: Option<u64>,
    /// Median and p99 of the log's syncs since the start. Unit: us.
    pub sync_us: Option<(u64, u64)>,
    /// Files with private keys, and their permission bits.
    pub key_files: Vec<(String, Option<u32>)>,
    /// The connections to other nodes.
    pub paths: Vec<Path>,
}

/// A connection to a peer, since it was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    /// The peer.
    pub to: NodeId,
    /// Unit: us.
    pub round_trip_us: u64,
    /// The largest datagram that passes. Unit: bytes.
    pub mtu: u16,
    /// Packets sent.
    pub sent: u64,
    /// Packets lost.
    pub lost: u64,
}

/// One key of a node's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// `section.key`.
    pub key: String,
    /// As TOML.
    pub value: String,
    /// `file`, `default`, or the environment's variable.
    pub source: String,
    /// What applies where it is not set, as TOML; empty where it must be set.
    pub default: String,
    /// What it means.
    pub meaning: String,
}

/// How busy a node is, over the last seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoad {
    /// Of the time, how much the core's thread ran. Unit: percent.
    pub core_percent: u32,
    /// Of the time, how much the log was syncing. Unit: percent.
    pub disk_percent: u32,
    /// Resident memory. Unit: bytes.
    pub memory_bytes: u64,
    /// The p99 of its callers' sampled reads; `None` without any. Unit: us.
    pub read_p99_us: Option<u64>,
    /// The same of their writes. Unit: us.
    pub write_p99_us: Option<u64>,
}

/// Starts the finding of a node whose open files are no longer in its data directory.
#[doc(hidden)]
pub const DATA_DELETED: &str = "DATA_DELETED";
