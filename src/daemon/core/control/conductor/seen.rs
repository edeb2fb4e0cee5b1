//! What the conductor may look at.
use std::collections::BTreeSet;

use crate::cluster::disk::Disks;
use crate::cluster::peers::Peers;
use crate::config::NodeConfig;
use crate::group::shards::Replicas;
use crate::group::shards::Shards;
use crate::small_map::SmallMap;
use isx_placement::plan::{Step, StepKind, Why};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ReplicaId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::DiskHealth;
use isx_protocol::op::{Scope, Task, TaskStep};
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor, ShardMap};
use isx_state::directory::Directory;
use isx_state::knobs;
use isx_state::limits::PEER_SILENT_AFTER;
use isx_state::time::{Clock, Span, Time};

/// The cluster as the directory's leader sees it during one round, or one question: nothing of it changes meanwhile.
pub(crate) struct Seen<'a> {
    pub(crate) clock: Clock,
    pub(crate) config: &'a NodeConfig,
    /// What this node knows of shards, nodes and services. It may be newer than the directory.
    pub(crate) map: &'a ShardMap,
    pub(crate) directory: &'a Directory,
    /// The replicas on this node.
    pub(crate) replicas: &'a Replicas,
    /// Every node that is a member or was heard from, this one too.
    pub(crate) nodes: SmallMap<NodeId, SeenNode>,
    /// How many shards this node leads.
    pub(crate) led: u64,
    /// This node's disk: total and free. Unit: bytes.
    pub(crate) disk: (u64, u64),
    /// Whether it is too early to say which disks are slow.
    pub(crate) disks_are_unsettled: bool,
    pub(crate) copying: Copying,
    /// If set, views have only these shards, in key order. See [`Seen::focus_on`].
    pub(super) focus: Option<Vec<&'a ShardDescriptor>>,
}

/// What one node is like.
#[derive(Debug, Clone)]
pub(crate) struct SeenNode {
    /// When it was last heard from, if ever.
    pub(crate) heard: Option<Time>,
    /// A node that was not heard from for longer than this is not up.
    pub(crate) silent_after: Span,
    /// How long a message and its answer take.
    pub(crate) round_trip: Span,
    pub(crate) disk: DiskHealth,
    /// The running nodes that it does not reach.
    pub(crate) broken_links: Vec<NodeId>,
}

/// How fast snapshots are sent, and what writes suffer from it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Copying {
    /// The p99 of the slowest writes that exceed their limit, and that limit. Unit: us.
    pub(crate) suffering: Option<(u64, u64)>,
    /// The lowest rate that any node holds its snapshots to. Unit: bytes per second.
    pub(crate) lowest_rate: u64,
}

impl<'a> Seen<'a> {
    /// What the directory's leader sees now.
    pub(crate) fn new(
        clock: Clock,
        config: &'a NodeConfig,
        map: &'a ShardMap,
        directory: &'a Directory,
        shards: &'a Shards,
        peers: &Peers,
        disks: &Disks,
    ) -> Self {
        let node = |&node: &NodeId| {
            let seen = SeenNode {
                heard: peers.heard_at(node),
                silent_after: peers.distances.silent_after(node),
                round_trip: peers.distances.round_trip(node),
                disk: disks.health_of(node, clock.now),
                broken_links: match node == config.node {
                    true => peers.reaches.own().broken.clone(),
                    false if peers.is_alive(node, clock.now) => peers.reaches.broken_at(node).to_vec(),
                    false => Vec::new(),
                },
            };
            (node, seen)
        };
        let members = map.nodes.keys().chain(directory.map.nodes.keys());
        let nodes = members.chain(peers.all_heard()).chain([&config.node]);
        let room = disks.room();
        Self {
            clock,
            config,
            map,
            directory,
            replicas: &shards.replicas,
            nodes: nodes.map(node).collect(),
            led: shards.led(),
            disk: (room.total, room.free),
            disks_are_unsettled: disks.are_unsettled(clock.now),
            copying: Copying {
                suffering: peers.copies.suffering(),
                lowest_rate: peers.copies.lowest_rate(),
            },
            focus: None,
        }
    }
}

impl<'a> Seen<'a> {
    /// Whether there are too many shards to read them all in one step.
    pub(super) fn is_large(&self) -> bool {
        self.map.shard_count() > knobs::whole_map_shards_max()
    }

    /// As many shards as one step may read, from `cursor` on. After the last shard the cursor is at its default again.
    pub(super) fn next_slice(&self, cursor: &mut Position) -> Vec<&'a ShardDescriptor> {
        let mut shards = self.map.shards_from(cursor);
        let slice = shards.by_ref().take(knobs::whole_map_shards_max()).collect();
        *cursor = shards.next().map(|next| next.range.start.clone()).unwrap_or_default();
        slice
    }

    /// The cluster as the directory has it on record, which plans are made from and judged by.
    pub(super) fn on_record(&self) -> Seen<'a> {
        Seen {
            map: &self.directory.map,
            nodes: self.nodes.clone(),
            focus: None,
            ..*self
        }
    }

    /// Whether the directory has a replica on record.
    pub(super) fn is_listed(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.directory
            .map
            .shard(shard)
            .is_some_and(|shard| shard.replica(replica).is_some())
    }

    /// The monotonic clock.
    pub(super) fn now(&self) -> Time {
        self.clock.now
    }

    /// When a node was last heard from, if ever.
    pub(super) fn heard(&self, node: NodeId) -> Option<Time> {
        self.nodes.get(&node)?.heard
    }

    /// A node that was not heard from for longer than this is not up.
    pub(super) fn silent_after(&self, node: NodeId) -> Span {
        let seen = self.nodes.get(&node);
        seen.map_or(PEER_SILENT_AFTER, |seen| seen.silent_after)
    }

    /// Whether a node was heard from a moment ago.
    pub(super) fn is_up(&self, node: NodeId) -> bool {
        let is_recent = |heard: Time| self.now().since(heard) <= self.silent_after(node);
        node == self.config.node || self.heard(node).is_some_and(is_recent)
    }

    /// A node that has a replica of the shard and is down.
    pub(super) fn down_node_of(&self, shard: &ShardDescriptor) -> Option<NodeId> {
        let mut nodes = shard.replicas.iter().map(|replica| replica.node);
        nodes.find(|&node| !self.is_up(node))
    }

    /// What a node's disk is like; well where nothing is known to the contrary.
    pub(super) fn disk_of(&self, node: NodeId) -> DiskHealth {
        self.nodes.get(&node).map(|seen| seen.disk).unwrap_or_default()
    }

    pub(super) fn broken_links(&self, node: NodeId) -> &[NodeId] {
        self.nodes.get(&node).map_or(&[], |seen| &seen.broken_links)
    }

    /// Whether a node would keep a leadership. One with a bad disk or a broken link passes it on.
    pub(super) fn keeps_leadership(&self, node: NodeId) -> bool {
        self.disk_of(node).is_well() && self.broken_links(node).is_empty()
    }

    /// A pause that is longer the more shards there are, so that looking at all of them costs about the same at any size.
    pub(super) fn pause(&self, per_thousand: Span) -> Span {
        Span(per_thousand.0 * self.map.shard_count() as u64 / 1_000)
    }

    /// The part of that pause that goes with one [slice](Self::next_slice).
    pub(super) fn pause_per_slice(&self, per_thousand: Span) -> Span {
        Span(per_thousand.0 * self.map.shard_count().min(knobs::whole_map_shards_max()) as u64 / 1_000)
    }

    /// How many replicas a shard is to have, by mark, rule or service.
    pub(super) fn replicas_wanted(&self, shard: &ShardDescriptor) -> usize {
        let service = self.map.services.get(shard.range.service());
        let wanted = self.map.policy.replicas_of(shard).or_else(|| Some(service?.replicas));
        wanted.unwrap_or(3) as usize
    }

    /// Whether a shard is what a scope names, or belongs to it.
    pub(super) fn is_within(&self, shard: ShardId, of: &Scope) -> bool {
        match of {
            Scope::Shard(one) => *one == shard,
            Scope::Service(name) => self
                .map
                .shard(shard)
                .is_some_and(|shard| shard.id != DIRECTORY_SHARD && shard.range.service() == name),
        }
    }

    /// The shards that a host leads.
    pub(super) fn led_by(&self, host: NodeId) -> impl Iterator<Item = &'a ShardDescriptor> + use<'a> {
        let map = self.map;
        map.shards_on_host(host)
            .filter(move |shard| map.leader(shard.id).is_some_and(|(_, leader)| leader.host() == host))
    }

    /// Whether a shard has a replica at `to` now, and none at `from`.
    pub(super) fn has_moved(&self, shard: ShardId, from: NodeId, to: NodeId) -> bool {
        let shard = self.map.shard(shard);
        shard.is_some_and(|shard| shard.replica_on(to).is_some() && shard.replica_on(from).is_none())
    }

    /// Whether another voter can lead while `added` takes the vote of `removed`. If only `added` would keep the leadership, none should.
    pub(super) fn has_other_voter(&self, shard: &ShardDescriptor, removed: &ReplicaDescriptor, added: NodeId) -> bool {
        let leads = self
            .map
            .leader(shard.id)
            .is_some_and(|(_, leader)| leader == removed.node);
        let may_wait = leads && added.host() != removed.node.host() && self.keeps_leadership(added);
        let is_fit = |other: &ReplicaDescriptor| {
            other.id != removed.id
                && other.role == ReplicaRole::Voter
                && self.is_up(other.node)
                && (!may_wait || self.keeps_leadership(other.node))
        };
        shard.replicas.iter().any(is_fit)
    }

    /// The leader and the target of a task, if the link between them is broken.
    pub(super) fn broken_link_of(&self, task: &Task) -> Option<(NodeId, NodeId)> {
        let TaskStep::Swap { add: Some((to, _)), .. } = task.step else {
            return None;
        };
        let (_, leader) = self.map.leader(task.shard)?;
        self.broken_links(leader).contains(&to).then_some((leader, to))
    }

    /// What the tasks under way are to the planner.
    pub(super) fn running_steps(&self) -> Vec<Step> {
        self.steps_of(self.directory.ledger.tasks.values())
    }

    pub(super) fn steps_of<'t>(&self, tasks: impl Iterator<Item = &'t Task>) -> Vec<Step> {
        let step = |task: &Task| {
            let shard = self.map.shard(task.shard)?;
            let kind = match task.step {
                TaskStep::Swap {
                    add: Some((to, _)),
                    remove: Some(from),
                } => StepKind::SwapReplica { from, to, lead: None },
                TaskStep::Swap {
                    add: Some((node, _)),
                    remove: None,
                } => StepKind::AddReplica { node },
                TaskStep::Swap {
                    add: None,
                    remove: Some(node),
                } => StepKind::RemoveReplica { node },
                TaskStep::Swap { .. } => return None,
                TaskStep::Merge { right } => StepKind::Merge { right },
            };
            Some(Step {
                shard: shard.id,
                epoch: shard.epoch,
                kind,
                why: Why::Drain,
                bytes: 0,
            })
        };
        tasks.filter_map(step).collect()
    }

    /// Shards that are the right half of a merge under way.
    pub(super) fn right_of_merges(&self) -> BTreeSet<ShardId> {
        let right = |task: &Task| match task.step {
            TaskStep::Merge { right } => Some(right),
            TaskStep::Swap { .. } => None,
        };
        self.directory.ledger.tasks.values().filter_map(right).collect()
    }
}
