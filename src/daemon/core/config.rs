//! What a node is told when it is made, and a new cluster with it.
use std::collections::BTreeSet;

use isx_protocol::id::{ClusterId, KeyHash, NodeId};
use isx_protocol::operator::SkippedEntry;
use isx_protocol::shard_map::NodeInfo;
use isx_protocol::shard_map::{ServiceInfo, ShardDescriptor};
use isx_state::founding::ServiceConfig;
use isx_state::memory::Memory;
use isx_state::stored::{ReplicaMeta, first_meta};
use isx_state::time::Span;

/// What a node is told when it is made.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where peers and clients reach it, `host:port`.
    pub address: String,
    /// Its failure domain.
    pub zone: String,
    /// Identity of its store.
    pub store_id: u128,
    /// Version of its software.
    pub version: String,
    /// Seed of the node's generator: the only source of chance in the core.
    pub seed: u64,
    /// The members a new cluster begins with; the same on each of them. Used only by a node whose store is empty.
    pub founders: Vec<NodeInfo>,
    /// The services a new cluster begins with; the same on each founder.
    pub services: Vec<ServiceConfig>,
    /// The memory for its data.
    pub memory: Memory,
    /// The [work](isx_state::work) of one turn: `TURN_WORK_MAX`, but for the simulator, whose logs are short.
    pub turn_work: u64,
    /// Most log entries kept in memory for followers that are behind. The simulator makes it small, so that snapshots are
    /// frequent.
    pub log_tail_entries: usize,
    /// Requests that the node has in hand at once, of those that wait for one shard, for other nodes, or for a merge to go on:
    /// `PENDING_REQUESTS_MAX`, but for the simulator, which has not got so many clients.
    pub requests_max: usize,
    /// A checkpoint is made after this long, if anything changed: `CHECKPOINT_EVERY`, but for the simulator, which has not
    /// got the time.
    pub checkpoint_every: Span,
    /// Whether this node carries out operations while it leads the directory; a scenario of the simulator's wants no
    /// hand but its own.
    pub conducts: bool,
    /// When groups in which nothing happens sleep.
    pub hibernation: Hibernation,
    /// Sessions between entities with nothing outstanding end after this long: `CLOSE_SESSIONS_AFTER`, but for the
    /// simulator, which has not got the time.
    pub close_sessions_after: Span,
    /// A shard that stands still for a merge serves again after this long: `UNSEAL_AFTER`, but for the simulator.
    pub unseal_after: Span,
    /// Whether every message between entities is told as an event, and `relay` is accepted: for the simulator.
    pub tells_messages: bool,
    /// The key that the node's certificate is for; `None` where no certificates are, as in simulations.
    pub key: Option<KeyHash>,
    /// Whether the node holds the authority's key, so that it can let hosts join.
    pub signs: bool,
    /// The copies of a shard that has changed are compared with each other this often.
    pub verify_every: Span,
    /// ... and those of a shard that has not changed this often: disks go bad without being written to.
    pub scrub_every: Span,
    /// Entries that take no effect, beside those that the directory knows: how one gets past an entry of the directory itself.
    pub skips: BTreeSet<SkippedEntry>,
}

/// How eagerly replicas sleep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hibernation {
    /// Quiet ticks after which a group sleeps; `None`: never.
    pub after_ticks: Option<u32>,
    /// Replicas that wake in one tick, of those that no request waits for.
    pub wakes_per_tick: usize,
}

impl Hibernation {
    /// As it is unless the simulator wants it otherwise: after a second, so that readers who come back keep their lease; two
    /// thousand in a second.
    pub const USUAL: Self = Self {
        after_ticks: Some(40),
        wakes_per_tick: 50,
    };
    /// No replica sleeps.
    pub const NEVER: Self = Self {
        after_ticks: None,
        wakes_per_tick: 0,
    };
}

impl NodeConfig {
    /// Whether the cluster begins with this node.
    pub(crate) fn is_founder(&self) -> bool {
        self.founders.iter().any(|founder| founder.id == self.node)
    }

    /// This node's copies of the first shards.
    pub(crate) fn first_metas(&self) -> Vec<ReplicaMeta> {
        if !self.is_founder() {
            return Vec::new();
        }
        let (_, shards) = self.founding();
        let mine = shards.into_iter().filter(|shard| shard.replica_on(self.node).is_some());
        mine.map(|shard| first_meta(shard, Default::default())).collect()
    }

    /// The services and shards that the cluster begins with.
    pub(crate) fn founding(&self) -> (Vec<ServiceInfo>, Vec<ShardDescriptor>) {
        isx_state::founding::first_shards(&self.founders, &self.services)
    }
}
