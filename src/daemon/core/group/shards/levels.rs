//! Brings the cluster's feature level into the logs of the shards that this node leads.
use super::Shards;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::{RequestId, ShardId};
use isx_state::command::Command;
use isx_state::time::{Span, Time};

/// The level is proposed again if its entry has not been applied by then.
const PROPOSE_AGAIN_AFTER: Span = Span::secs(1);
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
            let replica = self.replicas.get(&shard);
            if !replica.is_some_and(|replica| replica.is_leader() && replica.level() < level) {
                return false;
            }
            let is_due = proposed.is_none_or(|at| now.since(at) >= PROPOSE_AGAIN_AFTER);
            if is_due && left > 0 && !self.is_sealed(shard) {
                self.propose_level(shard, level, now);
                (*proposed, left) = (Some(now), left - 1);
            }
            true
        });
        self.below_level = below;
    }

    /// Proposes the level, unless the shard has it. Commands that are proposed afterwards are applied at that level.
    pub(crate) fn propose_level(&mut self, shard: ShardId, level: u32, now: Time) {
        if self.replicas.get(&shard).is_some_and(|replica| replica.level() < level) {
            let waiting = Waiting {
                waiter: Waiter::Own,
                deadline: now + PROPOSE_AGAIN_AFTER,
                id: RequestId(0),
            };
            self.propose(shard, Command::Level(level), waiting);
        }
    }
}
