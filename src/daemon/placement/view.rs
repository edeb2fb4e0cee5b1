//! What the planner is told: nodes, shards, rules and settings at one moment.
//!
//! The whole view is made by the caller; nothing in here is remembered between two plans, but for [`RecentMove`]s, which
//! the caller keeps. A million shards fit: about 140 bytes each.
use serde::{Deserialize, Serialize};

use isx_protocol::id::{Epoch, NodeId, ReplicaId, ShardId};
use isx_protocol::message::DiskHealth;
pub use isx_protocol::op::{Intent, Pace, Settings};
use isx_protocol::operator;
use isx_protocol::shard_map::{Membership, ReplicaRole};

/// Everything a plan depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// Version of the directory that this was taken from: a plan is applied at this one or refused as stale.
    pub version: u64,
    /// When it was taken, on the clock of [`RecentMove::at_ms`]. Unit: ms.
    pub now_ms: u64,
    /// Members, by id.
    pub nodes: Vec<NodeView>,
    /// Shards in key order: two next to each other of one service are neighbours.
    pub shards: Vec<ShardView>,
    /// Services, as [`ShardView::service`] counts them.
    pub services: Vec<ServiceView>,
    /// Rules, as [`ShardView::rule`] counts them.
    pub rules: Vec<Rule>,
    /// The operator's settings.
    pub settings: Settings,
    /// What was moved lately; as far back as [`Settings::cooldown_ms`] at least, better four times that.
    pub recent: Vec<RecentMove>,
}

/// How well a node is; whether it is a member is another question.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Heard from.
    #[default]
    Up,
    /// Silent for a moment: gets nothing new, and is not counted on.
    Suspect,
    /// Silent for long.
    Down,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    /// The node.
    pub id: NodeId,
    /// Failure domain; nodes without one share the zone "".
    pub zone: String,
    /// Where it stands in the life of a member.
    pub membership: Membership,
    /// How well it is.
    pub health: Health,
    /// For how long it has been silent. Unit: ms.
    pub down_ms: u64,
    /// What the operator wants of it.
    pub intent: Intent,
    /// In maintenance: what it holds is not healed meanwhile, and nothing is moved to it.
    pub maintenance: bool,
    /// How well its disk is.
    pub disk: DiskHealth,
    /// The running nodes that it does not reach.
    pub broken_links: Vec<NodeId>,
    /// Size of its disk. Unit: bytes.
    pub disk_total: u64,
    /// Used on its disk, by whomever. Unit: bytes.
    pub disk_used: u64,
}

impl NodeView {
    /// A healthy member with a disk of this size, half of a percent of it used.
    pub fn up(id: NodeId, zone: &str, disk_total: u64) -> Self {
        Self {
            id,
            zone: zone.to_owned(),
            membership: Membership::Active,
            health: Health::Up,
            down_ms: 0,
            intent: Intent::Stay,
            maintenance: false,
            disk: DiskHealth::default(),
            broken_links: Vec::new(),
            disk_total,
            disk_used: disk_total / 200,
        }
    }

    /// Whether everything is to leave it, by the operator's will.
    pub fn is_leaving(&self) -> bool {
        self.membership == Membership::Leaving || self.intent == Intent::DrainAll
    }

    /// Whether what it held counts as lost and is made again elsewhere.
    pub fn is_lost(&self, settings: &Settings) -> bool {
        match (self.membership, self.health) {
            (Membership::Gone, _) => true,
            _ if self.maintenance => false,
            // A node that an operator told to leave gets no time to return.
            (_, Health::Down) => self.is_leaving() || self.down_ms >= settings.heal_after_ms,
            _ => false,
        }
    }

    /// Whether copies may be put on it: on a slow disk, too, which is better than none.
    pub fn is_target(&self) -> bool {
        self.takes_part() && !self.maintenance && !self.disk.is_short
    }

    /// Whether it may be asked to lead.
    pub fn may_lead(&self) -> bool {
        self.takes_part() && self.disk.is_well() && self.broken_links.is_empty()
    }

    fn takes_part(&self) -> bool {
        self.membership == Membership::Active && self.health == Health::Up && self.intent == Intent::Stay
    }

    /// What is to leave it: by the operator's will, or because its disk is not well.
    pub fn sheds(&self) -> Intent {
        let asked = if self.is_leaving() {
            Intent::DrainAll
        } else {
            self.intent
        };
        match self.disk {
            DiskHealth { is_short: true, .. } => Intent::DrainAll,
            DiskHealth { is_slow: true, .. } => asked.max(Intent::DrainLeaders),
            _ => asked,
        }
    }

    /// Above this the planner puts nothing more on its disk; no limit for one that has not said yet how large its disk is: it
    /// has joined within the last second, or the directory's leader is as new. Unit: bytes.
    pub fn disk_limit(&self, settings: &Settings) -> u64 {
        if self.disk_total == 0 {
            return u64::MAX;
        }
        self.disk_total / 100 * u64::from(settings.disk_limit_percent)
    }
}

/// One copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaView {
    /// Where it is.
    pub node: NodeId,
    /// Its name in the Raft group.
    pub id: ReplicaId,
    /// Voter or learner.
    pub role: ReplicaRole,
    /// Whether it could take part in a majority at once.
    pub is_caught_up: bool,
}

/// One shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardView {
    /// The shard.
    pub id: ShardId,
    /// Its descriptor's epoch: a step is for this one.
    pub epoch: Epoch,
    /// Size of one copy. Unit: bytes.
    pub bytes: u64,
    /// Entities in it.
    pub entities: u64,
    /// Requests, smoothed over some minutes by who reports it. Unit: requests per second.
    pub load: u64,
    /// Its copies.
    pub replicas: Vec<ReplicaView>,
    /// Who leads it.
    pub leader: Option<NodeId>,
    /// Its service, in [`ClusterView::services`].
    pub service: u16,
    /// Its rule, in [`ClusterView::rules`].
    pub rule: u16,
    /// Its leader was chosen by the operator.
    pub is_pinned: bool,
    /// A change of it is under way, or it is sealed: it is left alone.
    pub is_busy: bool,
    /// It was cut by hand: not merged.
    pub is_sticky: bool,
}

/// How a service's shards are cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceView {
    /// Its name.
    pub name: String,
    /// A larger shard is cut. Unit: bytes.
    pub split_bytes: u64,
    /// A busier shard is cut. Unit: requests per second; 0: never.
    pub split_load: u64,
    /// Two neighbours that are smaller together become one, at most half of `split_bytes`. Unit: bytes; 0: never.
    pub merge_bytes: u64,
    /// Never fewer shards than this.
    pub min_shards: u32,
}

impl ServiceView {
    /// A service with the usual sizes.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            split_bytes: 512 << 20,
            split_load: 2_000,
            merge_bytes: 32 << 20,
            min_shards: 1,
        }
    }

    /// Two neighbours that together stay below this may become one: a fresh half never qualifies.
    pub fn merge_below(&self) -> u64 {
        self.merge_bytes.min(self.split_bytes / 2)
    }
}

/// What holds for the shards of a service, or for those within a prefix of its keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// Its name.
    pub name: String,
    /// The service; none: all of them.
    pub service: Option<String>,
    /// Only shards that hold no keys but those with this prefix.
    pub prefix: Option<String>,
    /// Copies wanted.
    pub replicas: u32,
    /// The copies are in at least this many zones. They are spread over more where there are more; this is the number
    /// below which a drain is refused.
    pub zones: u32,
    /// Leaders are in this zone where a copy is there and well.
    pub leader_zone: Option<String>,
}

impl Default for Rule {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            service: None,
            prefix: None,
            replicas: 3,
            zones: 1,
            leader_zone: None,
        }
    }
}

impl Rule {
    /// Service and prefix, as the operator reads it.
    pub fn scope(&self) -> String {
        operator::scope(self.service.as_deref(), self.prefix.as_deref())
    }
}

/// What was moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Moved {
    /// A copy.
    Replica,
    /// The lead.
    Leader,
}

/// A move that was made lately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentMove {
    /// Of this shard.
    pub shard: ShardId,
    /// Copy or lead.
    pub what: Moved,
    /// From here.
    pub from: NodeId,
    /// To there.
    pub to: NodeId,
    /// When it was done, on the clock of [`ClusterView::now_ms`]. Unit: ms.
    pub at_ms: u64,
}

impl ClusterView {
    /// The member with this id.
    pub fn node(&self, id: NodeId) -> Option<&NodeView> {
        self.node_index(id).map(|at| &self.nodes[at])
    }

    /// Whether either of two nodes fails to reach the other, although both run.
    pub fn is_link_broken(&self, one: NodeId, other: NodeId) -> bool {
        let lacks = |from, to| self.node(from).is_some_and(|node| node.broken_links.contains(&to));
        lacks(one, other) || lacks(other, one)
    }

    /// Those of these voters that do not count towards a majority, because of broken links among them.
    pub(crate) fn cut_off(&self, voters: impl Iterator<Item = NodeId> + Clone) -> Vec<NodeId> {
        let has_broken_link = |id| self.node(id).is_some_and(|node| !node.broken_links.is_empty());
        match voters.clone().any(has_broken_link) {
            true => isx_protocol::links::cut_off(voters.collect(), |one, other| self.is_link_broken(one, other)),
            false => Vec::new(),
        }
    }

    /// A broken link at one of a shard's replicas.
    pub(crate) fn broken_link_of(&self, shard: &ShardView) -> Option<(NodeId, NodeId)> {
        let mut nodes = shard.replicas.iter().filter_map(|replica| self.node(replica.node));
        nodes.find_map(|node| Some((node.id, *node.broken_links.first()?)))
    }

    /// Where the member with this id is in `nodes`.
    pub(super) fn node_index(&self, id: NodeId) -> Option<usize> {
        self.nodes.binary_search_by_key(&id, |node| node.id).ok()
    }

    /// The rule of this shard; a shard whose rule does not exist follows the usual one.
    pub fn rule_of(&self, shard: &ShardView) -> Rule {
        self.rules.get(usize::from(shard.rule)).cloned().unwrap_or_default()
    }
}
