//! The node's status, waits and running operations.
use super::Node;
use crate::group::integrity::{blocked, quarantine};
use crate::group::request::status;
use crate::waits::Reasons;
use isx_protocol::backup::LAST_BACKUP_COUNTER;
use isx_protocol::request::NodeStatus;
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};
use isx_protocol::waits::WaitCode;

impl Node {
    // --- how the node is ---------------------------------------------------------------------------------------

    /// Everything that waits on this node, with its reason. It looks at each replica once.
    pub fn reasons(&self) -> Reasons {
        let now = self.clock.now;
        let mut reasons = Reasons::new(now, self.config.node, self.peers.alive(now));
        self.peers.list_waits(&self.map, self.life.started(), &mut reasons);
        self.disks.list_waits(&mut reasons);
        if self.checkpoint.is_full(self.config.memory) {
            reasons.add_own(WaitCode::Checkpoint);
        }
        for replica in self.shards.replicas.values() {
            replica.list_waits(self.clock.wall_ms, &mut reasons);
        }
        self.shards.list_seals(&mut reasons);
        self.requests.list_waits(&self.router(), &mut reasons);
        self.watchers.list_waits(&mut reasons);
        let mut held = self
            .handlers
            .workers
            .waiting()
            .chain(self.handlers.callers.waiting())
            .peekable();
        if held.peek().is_some() {
            // Released clients cannot decode a new code.
            reasons
                .add_own(WaitCode::Watch)
                .holding(held)
                .detail("workers wait for tasks, or callers for replies".to_owned());
        }
        self.integrity.list_waits(&mut reasons);
        self.messages.list_waits(&self.map, &mut reasons);
        if let Some(directory) = &self.directory {
            // Also for the moment between the loss of the lead and the next round.
            self.conductor.list_waits(directory, &mut reasons);
        }
        reasons
    }

    /// How many shards lack a majority among the nodes that this one hears. Includes hibernating shards, and those with no replica here.
    pub fn shards_without_quorum(&self) -> usize {
        let mut alive = self.peers.alive(self.clock.now);
        alive.insert(self.config.node);
        // A shard that is changing its voters needs the old and the new majority.
        let lacks_quorum = |shard: &&ShardDescriptor| {
            [ReplicaRole::Incoming, ReplicaRole::Outgoing].into_iter().any(|side| {
                let voters = shard
                    .replicas
                    .iter()
                    .filter(|replica| [ReplicaRole::Voter, side].contains(&replica.role));
                2 * voters.clone().filter(|voter| alive.contains(&voter.node)).count() <= voters.count()
            })
        };
        self.map.shards().filter(lacks_quorum).count()
    }

    pub(super) fn status(&self) -> NodeStatus {
        let mut ailments = blocked::findings(&self.shards);
        ailments.extend(quarantine::findings(&self.shards));
        ailments.extend(self.shards.overdue_births());
        ailments.extend(self.integrity.differences());
        ailments.extend(self.shards.seal_findings(self.clock.now));
        ailments.extend(self.integrity.incomplete_finding());
        ailments.extend(self.recovery_findings());
        let led = self.directory.as_ref().filter(|_| self.shards.lead_directory());
        ailments.extend(led.and_then(|directory| directory.backup_finding(self.clock.wall_ms)));
        let overview = status::Overview {
            clock: self.clock,
            started: self.life.started(),
            config: &self.config,
            map: &self.map,
            shards: &self.shards,
            peers: &self.peers,
            disks: &self.disks,
            messages: &self.messages,
            counters: &self.counters,
        };
        let mut status = overview.status(ailments);
        let last_backup = self.directory.as_ref().and_then(|directory| directory.last_backup_ms());
        status
            .counters
            .extend(last_backup.map(|cut_ms| (LAST_BACKUP_COUNTER.to_owned(), cut_ms)));
        let recounting = self.replicas().filter(|replica| replica.needs_recount());
        self.levels()
            .add_to(&mut status, recounting.map(|replica| replica.shard.id));
        for replica in self.shards.leaders() {
            replica.residue().add_to(&mut status, replica.shard.id);
        }
        for replica in &mut status.replicas {
            if let Some(state) = self.recovery.state_of(replica.shard.id) {
                state.clone_into(&mut replica.state);
            }
        }
        status
    }

    // --- the conductor and operators ---------------------------------------------------------------------------

    /// Operations that are not over, and what shards are going through for them, with what is in the way. Empty where this
    /// node does not lead the directory.
    pub fn undertakings(&self) -> Vec<String> {
        let directory = self.directory.as_ref().filter(|_| self.shards.lead_directory());
        directory.map_or_else(Vec::new, |directory| self.conductor.undertakings(directory))
    }
}
