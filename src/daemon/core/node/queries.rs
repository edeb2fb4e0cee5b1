//! What drivers and tests ask a node between its steps.
use std::sync::Arc;

use crate::replica::Replica;
use crate::waiting::Waiting;
use crate::waits::Reasons;
use isx_protocol::access_list::AccessList;
use isx_protocol::error::WireError;
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_protocol::level::NodeLevels;
use isx_protocol::message::Principal;
use isx_protocol::request::Request;
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor, ShardMap};
use isx_state::backup::manifest::Catalog;
use isx_state::directory::Directory;
use isx_state::stored::LogSeq;
use isx_state::time::{Span, Time};

use super::Node;
use isx_protocol::inbox::HandlerStats;

impl Node {
    /// When `Input::Ticked` is due next.
    pub fn next_deadline(&self) -> Time {
        let is_active = self.group.messages.are_active()
            || self.group.handlers.has_changed
            || self.group.handlers.index.is_counting();
        if self.group.shards.touched.is_empty() && !self.group.requests.answered.has_left() && !is_active {
            self.group.cluster.clockwork.next_tick()
        } else {
            self.group.clock.now
        }
    }

    /// How long after [`Node::next_deadline`] the driver may wake, if nothing else wakes it. With no shard awake but the directory, and
    /// that at rest, only its heartbeats have to be on time.
    pub fn slack(&self) -> Span {
        let awake = &self.group.shards.watch.awake;
        let is_idle =
            self.next_deadline() > self.group.clock.now && awake.iter().all(|&shard| shard == DIRECTORY_SHARD);
        let is_idle = is_idle && self.group.shards.liveness.is_idle(self.group.clock.now);
        let directory = self.group.shards.replicas.get(&DIRECTORY_SHARD).filter(|_| is_idle);
        Span(isx_state::limits::TICK.0 * directory.map_or(0, |replica| replica.idle_ticks()))
    }

    /// What this node knows of shards, nodes and services.
    pub fn map(&self) -> &ShardMap {
        &self.group.cluster.map
    }

    /// Whether [`Node::map`] has only this node's own shards and a cache of others.
    pub fn has_partial_map(&self) -> bool {
        self.group.has_partial_map()
    }

    /// A plan that the driver should run on another thread, and pass to [`Node::take_plan`]. If the driver does not ask, the node runs
    /// it in a later step.
    pub fn next_plan_job(&mut self) -> Option<super::PlanJob> {
        self.control.conductor.take_job()
    }

    /// Takes the result of the latest [`Self::next_plan_job`].
    pub fn take_plan(&mut self, plan: super::Planned) {
        self.control.conductor.take_plan(plan);
    }

    /// The peers that the driver must keep connections to. `None` stands for all members. It may close any other connection once
    /// the peer has stopped using it.
    pub fn wanted_peers(&self) -> Option<impl Iterator<Item = isx_protocol::id::NodeId>> {
        self.group.cluster.peers.links.watched()
    }

    /// Changes whenever [`Node::wanted_peers`] does.
    pub fn wanted_peers_version(&self) -> u64 {
        self.group.cluster.peers.links.version()
    }

    /// The node's copies of shards, for status and for checks.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.group.shards.replicas.values()
    }

    /// Sets [`NodeConfig::turn_work`](super::NodeConfig::turn_work). The core has no clock within a turn, so only the driver knows when turns take too long.
    pub fn set_turn_work(&mut self, work: u64) {
        self.group.config.turn_work = work;
    }

    /// The [work](isx_state::work) of the entries that the last turn has applied: of all, and of all but the last.
    pub fn last_turn_work(&self) -> (u64, u64) {
        (self.group.shards.spent, self.group.shards.spent_before_last)
    }

    /// Committed entries that the last turn had no time to apply.
    pub fn entries_left(&self) -> u64 {
        let waiting = self
            .group
            .shards
            .touched
            .iter()
            .filter_map(|shard| self.group.shards.replicas.get(shard));
        waiting
            .map(|replica| replica.committed().saturating_sub(replica.reached()))
            .sum()
    }

    /// How often this node has compared the copies of a shard from end to end.
    pub fn shards_verified(&self) -> u64 {
        self.group.counters.get("shards_verified")
    }

    /// By service, what the shards that this node leads count towards a quota, and that quota. Unit: bytes.
    pub fn service_sizes(&self) -> std::collections::BTreeMap<&str, (u64, Option<u64>)> {
        let quotas = &self.group.cluster.quotas.status().quotas.bytes;
        let mut sizes: std::collections::BTreeMap<_, _> = quotas
            .iter()
            .map(|(service, &quota)| (service.as_str(), (0, Some(quota))))
            .collect();
        for replica in self
            .group
            .shards
            .leaders()
            .filter(|replica| replica.shard.id != isx_protocol::id::DIRECTORY_SHARD)
        {
            let (bytes, _) = sizes.entry(crate::group::quotas::owner(&replica.shard)).or_default();
            *bytes += self.group.stored_bytes(replica).unwrap_or(replica.bytes);
        }
        sizes
    }

    /// How fast copies may leave this node now. Unit: bytes per second.
    pub fn copy_rate(&self) -> u64 {
        self.group.cluster.peers.copies.rate()
    }

    /// What is to be said about this node's disk.
    pub fn disk_findings(&self) -> Vec<String> {
        self.group
            .cluster
            .disks
            .findings(self.group.shards.led(), &self.group.cluster.peers, self.group.clock.now)
    }

    /// Whether the log may still lack writes that this node acknowledged.
    pub fn is_recovering(&self) -> bool {
        self.group.recovery.is_running()
    }

    /// Findings about an incomplete log and diverged replicas.
    pub fn recovery_findings(&self) -> Vec<String> {
        self.group
            .recovery
            .findings(&self.group.shards, self.group.config.node, self.group.clock.now)
    }

    /// The last log write given out.
    pub fn last_seq(&self) -> LogSeq {
        self.group.checkpoint.last_write()
    }

    /// The driver must refuse peers and joining hosts whose binaries are below this level.
    pub fn required_level(&self) -> u32 {
        self.group.cluster.levels.progress().target
    }

    /// Confirms every read with a majority from now on, for a host whose clock can stand still.
    pub fn disable_leases(&mut self) {
        self.group.shards.disable_leases();
    }

    /// The answer to `Request::Status`, for a driver that adds up the lanes of a host.
    pub fn status(&self) -> isx_protocol::request::NodeStatus {
        self.group.status()
    }

    /// Tells lane 0 of its host's lanes. The driver starts each lane once it is a member in this node's map.
    pub fn set_lanes(&mut self, lanes: isx_protocol::lanes::HostLanes) {
        self.control.lanes = lanes;
    }

    /// Makes this node stand in for an older binary in a simulation.
    pub fn limit_level(&mut self, level: u32) {
        self.group.cluster.levels.limit(level);
        self.group.shards.review_levels();
    }

    /// The access list, as far as this node has received it.
    pub fn access_list(&self) -> &Arc<AccessList> {
        self.group.cluster.access.list()
    }

    /// The catalog, if this node has a replica of the directory.
    pub fn backup_catalog(&self) -> Option<Catalog> {
        self.group.cluster.directory.as_ref().map(Directory::backup_catalog)
    }

    /// For tests that replay a log: reports the outcomes of the shard's next entry, as if this node had proposed it. Takes one
    /// waiter for each command.
    pub fn await_next_entry(&mut self, shard: ShardId, waiters: Vec<Waiting>) {
        if let Some(replica) = self.group.shards.replicas.get_mut(&shard) {
            replica.await_next_entry(waiters, self.group.clock.now);
        }
    }

    /// How many shards lack a majority without the nodes that this one misses. Includes hibernating shards, and those with no replica here.
    pub fn shards_without_quorum(&self) -> usize {
        let (peers, now) = (&self.group.cluster.peers, self.group.clock.now);
        let is_up = |node| node == self.group.config.node || !peers.is_missed(node, now);
        // A shard that is changing its voters needs the old and the new majority.
        let lacks_quorum = |shard: &&ShardDescriptor| {
            [ReplicaRole::Incoming, ReplicaRole::Outgoing].into_iter().any(|side| {
                let voters = shard
                    .replicas
                    .iter()
                    .filter(|replica| [ReplicaRole::Voter, side].contains(&replica.role));
                2 * voters.clone().filter(|voter| is_up(voter.node)).count() <= voters.count()
            })
        };
        // Cached descriptors may be old.
        let is_current =
            |shard: &&ShardDescriptor| !self.has_partial_map() || self.group.shards.replicas.contains_key(&shard.id);
        self.group
            .cluster
            .map
            .shards()
            .filter(is_current)
            .filter(lacks_quorum)
            .count()
    }

    /// Operations that are not over, and what shards are going through for them, with what is in the way. Empty where this
    /// node does not lead the directory.
    pub fn undertakings(&self) -> Vec<String> {
        let directory = self
            .group
            .cluster
            .directory
            .as_ref()
            .filter(|_| self.group.shards.lead_directory());
        directory.map_or_else(Vec::new, |directory| self.control.conductor.undertakings(directory))
    }

    /// This node's feature levels.
    pub fn levels(&self) -> NodeLevels {
        self.group.levels()
    }

    /// Checks the caller's role and the access list. A driver must call this for the requests that it answers itself.
    pub fn authorize(&mut self, principal: &Principal, request: &Request) -> Result<(), WireError> {
        self.group.authorize(principal, request)
    }

    /// The figures of the handlers, for the shards that this node leads.
    pub fn handler_stats(&self) -> Vec<HandlerStats> {
        self.group.handler_stats()
    }

    /// How far the clocks can move, up to `limit`, before a timer is due. `Err` says what is under way.
    pub fn quiet_for(&self, limit: Span, clock: isx_state::time::Clock) -> Result<Span, String> {
        self.group.quiet_for(limit, clock)
    }

    /// Everything that waits on this node, with its reason. It looks at each replica once.
    pub fn reasons(&self) -> Reasons {
        let mut reasons = self.group.reasons();
        if let Some(directory) = &self.group.cluster.directory {
            // Also for the moment between the loss of the lead and the next round.
            self.control.conductor.list_waits(directory, &mut reasons);
        }
        reasons
    }
}
