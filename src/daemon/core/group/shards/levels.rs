//! Brings the cluster's feature level into the logs of idle shards. Any other command brings it along.
use super::Shards;
use crate::replica::propose::LEVEL_TIMEOUT;
use isx_protocol::id::ShardId;
use isx_state::time::Time;

/// A proposal wakes its shard, and a node can have thousands that sleep.
const PROPOSALS_PER_TICK: usize = 32;

impl Shards {
    /// The cluster has a new level.
    pub(crate) fn review_levels(&mut self) {
        self.below_level = self.watch.led.iter().map(|&shard| (shard, None)).collect();
    }

    /// This node has become the shard's leader.
    pub(crate) fn review_level_of(&mut self, shard: ShardId) {
        self.below_level.insert(shard, None);
    }

    /// Proposes the cluster's level to some of the shards that lack it.
    pub(crate) fn tend_levels(&mut self, level: u32, now: Time) {
        let (mut below, mut left) = (std::mem::take(&mut self.below_level), PROPOSALS_PER_TICK);
        below.retain(|&shard, proposed| {
            let replica = self.replicas.get_mut(&shard);
            let Some(replica) = replica.filter(|replica| replica.is_leader() && replica.level() < level) else {
                return false;
            };
            let is_due = proposed.is_none_or(|at| now.since(at) >= LEVEL_TIMEOUT);
            if is_due && left > 0 && replica.shard.sealed.is_none() {
                replica.propose_level(level, now);
                self.touch(shard);
                (*proposed, left) = (Some(now), left - 1);
            }
            true
        });
        self.below_level = below;
    }
}
