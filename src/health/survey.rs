//! The answers of a cluster's nodes at one time, and what follows from them.
use std::collections::{BTreeMap, BTreeSet};

use crate::{Amount, Services, ShardHealth};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::inbox::HandlerStats;
use isx_protocol::key::Position;
use isx_protocol::level::NodeLevels;
use isx_protocol::observation::Observation;
use isx_protocol::operator::Policy;
use isx_protocol::request::NodeStatus;
use isx_protocol::shard_map::{MapView, Membership, NodeInfo, ShardDescriptor, ShardMap};
use isx_protocol::units::instant_text;
use isx_protocol::waits::{Object, Wait, WaitCode};

/// What all nodes that answered know together.
pub struct Survey {
    /// Members, and hosts that wait to be let in.
    pub nodes: Vec<NodeInfo>,
    pub answered: BTreeMap<NodeId, NodeStatus>,
    /// Members that did not answer, with the reason.
    pub silent: BTreeMap<NodeId, String>,
    /// Members that answered only through a peer.
    pub relayed: BTreeMap<NodeId, Relay>,
    /// What the caller finds at the addresses of both, where a probe was possible.
    pub ports: BTreeMap<NodeId, isx_protocol::observation::Reach>,
    /// Silent members at whose address a container waits to enter the cluster.
    pub waiting_containers: Vec<NodeId>,
    /// The statuses have only what a user with a scope may see.
    pub is_scoped: bool,
    /// By id; each the newest descriptor any node told.
    pub shards: BTreeMap<ShardId, ShardDescriptor>,
    pub services: Services,
    /// What operators laid down.
    pub policy: Policy,
    /// When the answers were in. Unit: ms since 1970.
    pub as_of_ms: u64,
    /// How long asking took: the answers are of that time. Unit: ms.
    pub took_ms: u64,
    /// Whether a copy speaks for a shard that has no quorum.
    pub takes_stale: bool,
    /// Empty unless the command has asked for them.
    pub handlers: Handlers,
    /// The same.
    pub schemas: Vec<isx_protocol::schema::bundle::SchemaText>,
    pub settings: BTreeMap<NodeId, Vec<isx_protocol::inspection::Setting>>,
    pub hosts: BTreeMap<NodeId, crate::checks::Examined>,
    /// Formats a number of bytes.
    pub size: fn(u64) -> String,
    /// Formats a time in a finding, given in ms since 1970.
    pub timestamp: fn(u64) -> String,
}

/// How a node was reached that does not answer the caller.
pub struct Relay {
    pub via: NodeId,
    /// Why the direct attempt failed.
    pub why: String,
}

/// The figures of the handlers. Each node counts the shards that it leads.
#[derive(Debug, Default)]
pub struct Handlers {
    pub by_node: BTreeMap<NodeId, Vec<HandlerStats>>,
    /// Nodes that gave their status but not these figures, with the reason.
    pub unanswered: BTreeMap<NodeId, String>,
}

impl Handlers {
    pub fn merged(&self) -> Vec<HandlerStats> {
        HandlerStats::merge(self.by_node.values().flatten().cloned())
    }
}

/// The newest descriptor of each shard that still exists. A node can report a replica for seconds after its service was dropped
/// or its shard was merged into another.
pub fn current_shards<'a>(
    mapped: &'a [ShardDescriptor],
    reported: impl Iterator<Item = &'a ShardDescriptor>,
    dropped: &[(String, isx_protocol::shard_map::Dropped)],
) -> BTreeMap<ShardId, ShardDescriptor> {
    let mut drops = ShardMap::default();
    drops.dropped.extend(dropped.iter().cloned());
    let mut shards: BTreeMap<ShardId, ShardDescriptor> = BTreeMap::new();
    for shard in mapped.iter().chain(reported.filter(|shard| !drops.is_dropped(shard))) {
        if shards.get(&shard.id).is_none_or(|known| known.epoch < shard.epoch) {
            shards.insert(shard.id, shard.clone());
        }
    }
    let absorbed: Vec<ShardId> = shards.values().flat_map(|shard| &shard.absorbed).copied().collect();
    for id in absorbed {
        shards.remove(&id);
    }
    shards
}

/// Messages between entities, as the leaders of their shards count them.
pub struct Messages {
    /// Not known to be applied.
    pub outstanding: Amount,
    /// How long the oldest of them has waited, as far as its present leader knows. Unit: ms.
    pub oldest_ms: Amount,
    /// Pairs whose sending an operator stopped.
    pub parked: Amount,
    /// Tentative operations that are open.
    pub tentative: Amount,
    /// Taken by receivers since the nodes started.
    pub applied: Amount,
    /// Those of them that were refused.
    pub refused: Amount,
    /// Taken by receivers each second, over the last seconds.
    pub per_s: Amount,
}

impl Default for Survey {
    fn default() -> Self {
        Self {
            nodes: Default::default(),
            answered: Default::default(),
            silent: Default::default(),
            relayed: Default::default(),
            ports: Default::default(),
            waiting_containers: Default::default(),
            shards: Default::default(),
            services: Default::default(),
            policy: Default::default(),
            handlers: Default::default(),
            schemas: Default::default(),
            settings: Default::default(),
            is_scoped: false,
            takes_stale: false,
            as_of_ms: 0,
            took_ms: 0,
            timestamp: instant_text,
            hosts: BTreeMap::new(),
            size: |bytes| format!("{bytes} B"),
        }
    }
}

impl Survey {
    /// A survey of statuses alone. `nodes` are the members, each of which is in `answered` or in `silent`.
    pub fn new(
        map: &MapView,
        mut nodes: Vec<NodeInfo>,
        answered: BTreeMap<NodeId, NodeStatus>,
        silent: BTreeMap<NodeId, String>,
    ) -> Self {
        let is_waiting = |node: &&NodeInfo| node.membership == Membership::Pending;
        nodes.extend(map.nodes.iter().filter(is_waiting).cloned());
        nodes.sort_by_key(|node| node.id);
        let reported = answered.values().flat_map(|status| &status.replicas);
        Self {
            shards: current_shards(&map.shards, reported.map(|replica| &replica.shard), &map.dropped),
            services: Services::of(map),
            policy: (*map.policy).clone(),
            nodes,
            answered,
            silent,
            ..Self::default()
        }
    }

    /// How it stands with messages between entities. Each shard's are counted by its leader, so without one some are missing.
    pub fn messages(&self) -> Messages {
        let is_led = self.shards.values().all(|shard| self.health_of(shard).leader.is_some());
        let counted = |name: &str| {
            self.answered
                .values()
                .map(|status| status.counter(name))
                .collect::<Vec<u64>>()
        };
        let amount = |n: u64, is_whole: bool| match is_whole {
            true => Amount::Exactly(n),
            false => Amount::at_least(n),
        };
        let sum = |name: &str| amount(counted(name).into_iter().sum(), is_led);
        // Counted by each node since it started.
        let total = |name: &str| amount(counted(name).into_iter().sum(), self.silent.is_empty());
        Messages {
            outstanding: sum("messages_outstanding"),
            oldest_ms: amount(counted("messages_oldest_ms").into_iter().max().unwrap_or(0), is_led),
            parked: sum("messages_parked_pairs"),
            tentative: sum("messages_tentative"),
            applied: total("messages_applied"),
            refused: total("messages_refused"),
            per_s: sum("messages_per_s"),
        }
    }

    /// Whether some shards are known only to nodes that do not answer. In a large cluster only the directory's nodes know them all.
    pub fn lacks_shards(&self) -> bool {
        if self.silent.is_empty() || self.is_scoped {
            return false;
        }
        let starts = BTreeSet::from_iter(self.shards.values().map(|shard| &shard.range.start));
        let firsts = self.services.iter().map(|service| Position::new(&service.name, ""));
        let ends = self.shards.values().map(|shard| shard.range.end.clone());
        let mut wanted = firsts.chain(ends.filter(|end| end.parts().1.is_some()));
        !self.services.are_known || wanted.any(|start| !starts.contains(&start))
    }

    /// The directory, with how it is.
    pub fn directory(&self) -> Option<ShardHealth<'_>> {
        self.shards.get(&DIRECTORY_SHARD).map(|shard| self.health_of(shard))
    }

    /// The node that leads the directory, as it says itself.
    pub fn leads_directory(&self) -> Option<NodeId> {
        self.directory()?.leader.map(|(node, _)| node)
    }

    /// How many members there are.
    pub fn members(&self) -> usize {
        self.member_nodes().count()
    }

    pub fn member_nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.nodes.iter().filter(|node| node.membership.is_member())
    }

    /// The version that a node runs or, if it is down, the one that it last registered.
    pub fn version_of<'a>(&'a self, node: &'a NodeInfo) -> Option<&'a str> {
        let version = self
            .answered
            .get(&node.id)
            .map_or(&node.version, |status| &status.version);
        (!version.is_empty()).then_some(version)
    }

    /// The feature levels of the nodes that answered.
    pub fn levels(&self) -> impl Iterator<Item = NodeLevels> {
        self.answered.values().map(|status| status.levels)
    }

    /// Members that should answer and do not, with the reason. One that has only just been let in need not run yet.
    pub fn down(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let is_new = |id: NodeId| {
            let mut nodes = self.nodes.iter();
            nodes.any(|node| node.id == id && node.membership == Membership::Joining)
        };
        let silent = self.silent.iter().map(|(&node, why)| (node, why.as_str()));
        silent.filter(move |&(node, _)| !is_new(node))
    }

    /// Since any node heard from a node that does not answer. Unit: ms.
    pub fn silent_for_ms(&self, node: NodeId) -> Option<u64> {
        if !self.silent.contains_key(&node) {
            return None;
        }
        let peers = self.answered.values().flat_map(|status| &status.peers);
        peers
            .filter(|peer| peer.node == node)
            .filter_map(|peer| peer.heard_ms_ago)
            .min()
    }

    /// Everything that the nodes have observed, with the node that reports it.
    pub fn observations(&self) -> impl Iterator<Item = (NodeId, Observation)> {
        let statuses = self.answered.iter();
        statuses.flat_map(|(&node, status)| {
            status
                .observations
                .iter()
                .cloned()
                .map(move |observation| (node, observation))
        })
    }

    /// The last error of a node's task, while that keeps failing.
    pub fn last_error(&self, node: NodeId, task: &str) -> Option<&str> {
        self.answered
            .get(&node)?
            .observations
            .iter()
            .find_map(|seen| match seen {
                Observation::Failing(failure) if failure.task == task => Some(&*failure.error),
                _ => None,
            })
    }

    /// Everything that waits, with the node that reports it.
    pub fn waits(&self) -> impl Iterator<Item = (NodeId, &Wait)> {
        let statuses = self.answered.iter();
        statuses.flat_map(|(&node, status)| status.waits.iter().map(move |wait| (node, wait)))
    }

    /// For each node that answered, the other answering nodes that it does not hear, or that do not hear it.
    pub fn silent_links(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        let mut links: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for (reporter, wait) in self.waits().filter(|(_, wait)| wait.code == WaitCode::NodeSilent) {
            if let Object::Node(node) = wait.of
                && self.answered.contains_key(&node)
            {
                links.entry(node).or_default().insert(reporter);
                links.entry(reporter).or_default().insert(node);
            }
        }
        links
    }

    /// The shard that holds a key.
    pub fn shard_of(&self, position: &Position) -> Option<&ShardDescriptor> {
        let holding = self.shards.values().filter(|shard| shard.range.contains(position));
        holding.max_by_key(|shard| shard.epoch)
    }

    /// Whether every shard of the handler's service is counted. Otherwise the figures are lower bounds.
    pub fn is_complete(&self, stats: &HandlerStats) -> bool {
        let mut shards = self
            .shards
            .values()
            .filter(|shard| shard.range.service() == stats.name.service);
        let is_counted = |(node, _): (NodeId, _)| self.handlers.by_node.contains_key(&node);
        !stats.is_partial && shards.all(|shard| self.health_of(shard).leader.is_some_and(is_counted))
    }

    /// As operators type it.
    pub fn name_of(&self, object: &Object) -> String {
        match object {
            Object::Node(node) => self.node_name(*node),
            other => other.to_string(),
        }
    }

    pub fn node_name(&self, id: NodeId) -> String {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .map_or_else(|| id.to_string(), |node| node.name.clone())
    }
}
