//! The node's status, and what waits in the group.
use super::ShardGroup;
use crate::group::integrity::{blocked, quarantine};
use crate::group::request::status;
use crate::replica::Replica;
use crate::waits::Reasons;
use isx_protocol::level::NodeLevels;
use isx_protocol::request::{BackupTimes, NodeStatus};
use isx_protocol::waits::WaitCode;

impl ShardGroup {
    /// Everything that waits in the group, with its reason.
    pub(crate) fn reasons(&self) -> Reasons {
        let now = self.clock.now;
        let mut reasons = Reasons::new(now, self.config.node, self.cluster.peers.alive(now));
        self.cluster
            .peers
            .list_waits(&self.cluster.map, self.cluster.life.started(), &mut reasons);
        self.cluster.disks.list_waits(&mut reasons);
        self.cluster.quotas.list_waits(&mut reasons);
        if self.checkpoint.is_full(self.config.memory) {
            reasons.add_own(WaitCode::Checkpoint);
        }
        for replica in self.shards.replicas.values() {
            replica.list_waits(self.clock.wall_ms, &mut reasons);
        }
        self.shards.list_seals(&mut reasons);
        self.requests.list_waits(&self.router(), &mut reasons);
        self.backups.batches.list_waits(&mut reasons);
        self.watchers.list_waits(&mut reasons);
        let mut held = self
            .handlers
            .workers
            .waiting()
            .chain(self.handlers.callers.waiting())
            .peekable();
        if held.peek().is_some() {
            reasons.add_own(WaitCode::Work).holding(held);
        }
        self.integrity.list_waits(&mut reasons);
        self.messages.list_waits(&self.cluster.map, &mut reasons);
        reasons
    }

    /// This node's feature levels.
    pub(crate) fn levels(&self) -> NodeLevels {
        let replicas = self.shards.replicas.values().filter(|replica| replica.is_initialized());
        NodeLevels::new(
            self.cluster.levels.supported,
            self.cluster.levels.progress(),
            replicas.map(Replica::level),
        )
    }

    // --- how the node is ---------------------------------------------------------------------------------------

    pub(crate) fn status(&self) -> NodeStatus {
        let mut ailments = blocked::findings(&self.shards);
        ailments.extend(quarantine::findings(&self.shards));
        ailments.extend(self.shards.overdue_births());
        ailments.extend(self.integrity.differences());
        ailments.extend(self.shards.seal_findings(self.clock.now));
        ailments.extend(self.integrity.incomplete_finding());
        ailments.extend(self.recovery.findings(&self.shards, self.config.node, self.clock.now));
        ailments.extend(self.accepted_loss_finding());
        let led = self.cluster.directory.as_ref().filter(|_| self.shards.lead_directory());
        ailments.extend(led.and_then(|directory| directory.backup_finding(self.clock.wall_ms)));
        ailments.extend(led.into_iter().flat_map(|directory| directory.backup_failures()));
        ailments.extend(led.and_then(|directory| directory.follower_finding(self.clock.wall_ms)));
        ailments.extend(led.into_iter().flat_map(|_| self.cluster.quotas.findings()));
        let overview = status::Overview {
            clock: self.clock,
            started: self.cluster.life.started(),
            config: &self.config,
            map: &self.cluster.map,
            shards: &self.shards,
            peers: &self.cluster.peers,
            disks: &self.cluster.disks,
            messages: &self.messages,
            counters: &self.counters,
        };
        let mut status = overview.status(ailments);
        status.levels = self.levels();
        if let Some(directory) = &self.cluster.directory {
            let standby = directory.standby().filter(|standby| standby.reached > 0);
            status.backups = BackupTimes {
                last_ms: directory.last_backup_ms(),
                expected_ms: directory.backup_expected_ms(),
                restorable_ms: directory.restorable_ms(),
                standby_ms: standby.map(|standby| standby.time_ms),
            };
        }
        for replica in &mut status.replicas {
            if let Some(state) = self.recovery.state_of(replica.shard.id) {
                state.clone_into(&mut replica.state);
            }
        }
        status
    }
}
