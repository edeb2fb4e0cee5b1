//! Replaces quarantined replicas. The planner chooses a successor, and a task carries out the change like any other.
use super::{Conductor, Seen};
use crate::group::shards::membership::NOT_COMPARED;
use isx_protocol::id::ShardId;
use isx_protocol::op::{Task, TaskStep};
use isx_protocol::request::ReplicaChange;
use isx_protocol::shard_map::{ReplicaDescriptor, ShardDescriptor};
use isx_state::time::{Span, Time};

const STUCK_AFTER: Span = Span::secs(30);

impl Seen<'_> {
    /// Whether a task would occupy a shard that needs a repair, to wait for a node that is down.
    pub(super) fn would_delay_repair(&self, task: &Task) -> bool {
        let is_damaged = self
            .map
            .shard(task.shard)
            .is_some_and(|shard| !shard.quarantined.is_empty());
        is_damaged && matches!(task.step, TaskStep::Swap { add: Some((node, _)), .. } if !self.is_up(node))
    }

    /// Whether a shard's sound voters that are up are no majority.
    pub(super) fn needs_quarantined(&self, shard: &ShardDescriptor) -> bool {
        let voters = shard.replicas.iter().filter(|replica| replica.role.votes());
        let sound = voters
            .clone()
            .filter(|voter| self.is_up(voter.node) && !shard.is_quarantined(voter.id));
        2 * sound.count() <= voters.count()
    }
}

impl Conductor {
    /// Whether a shard's task has waited long for a comparison, which may never succeed. It then no longer counts against the pace.
    pub(super) fn is_repair_stuck(&self, now: Time, shard: ShardId) -> bool {
        let trouble = self.trouble.get(&shard);
        trouble.is_some_and(|trouble| trouble.text.contains(NOT_COMPARED) && now.since(trouble.first) > STUCK_AFTER)
    }

    /// Removes a quarantined voter that has no successor. The remaining voters must be a majority, so the other quarantined
    /// voters go too, and the lost ones if necessary.
    pub(super) fn removal_of_quarantined(&self, see: &Seen<'_>, shard: &ShardDescriptor) -> Vec<ReplicaChange> {
        let voters = shard.replicas.iter().filter(|replica| replica.role.votes());
        let (mut removed, sound): (Vec<&ReplicaDescriptor>, Vec<_>) =
            voters.partition(|voter| shard.is_quarantined(voter.id));
        let (lost, kept): (Vec<&ReplicaDescriptor>, Vec<_>) =
            sound.into_iter().partition(|voter| self.is_lost(see, voter.node));
        if kept.iter().filter(|voter| see.is_up(voter.node)).count() * 2 <= kept.len() + lost.len() {
            removed.extend(lost);
        }
        removed
            .into_iter()
            .map(|voter| ReplicaChange::Remove { replica: voter.id })
            .collect()
    }

    /// Whether a shard has a replica that is quarantined or on a lost node.
    pub(super) fn needs_repair(&self, see: &Seen<'_>, shard: &ShardDescriptor) -> bool {
        !shard.quarantined.is_empty() || self.has_lost_copy(see, shard)
    }
}
