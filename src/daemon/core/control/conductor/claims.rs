//! The shards that running operations arrange by themselves. The planner would undo their moves, so that they never ended.
use std::collections::{BTreeMap, BTreeSet};

use super::Seen;
use isx_placement::plan::{Step, StepKind, Why};
use isx_placement::view::{ClusterView, ShardView};
use isx_protocol::id::{OpId, ShardId};
use isx_protocol::op::{Goal, OpState};
use isx_protocol::shard_map::ReplicaRole;

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The shards that an operation names.
    pub shards: BTreeMap<ShardId, OpId>,
    /// The services that are being scattered.
    services: BTreeSet<String>,
}

impl Claims {
    pub(super) fn of(see: &Seen<'_>) -> Self {
        let mut claims = Self::default();
        for op in see.directory.ledger.open().filter(|op| op.state == OpState::Running) {
            match &op.goal {
                Goal::Scatter { service, .. } => _ = claims.services.insert(service.clone()),
                // The planner carries this one out.
                Goal::SetReplicas { .. } => {}
                goal => claims
                    .shards
                    .extend(goal.shards().into_iter().map(|shard| (shard, op.id))),
            }
        }
        claims
    }

    /// Drops the steps of claimed shards, except those that cannot wait.
    pub(super) fn filter(&self, view: &ClusterView, steps: &mut Vec<Step>) {
        let is_claimed = |shard: &&ShardView| {
            self.shards.contains_key(&shard.id)
                || self.services.contains(&view.services[usize::from(shard.service)].name)
        };
        let claimed = BTreeMap::from_iter(view.shards.iter().filter(is_claimed).map(|shard| (shard.id, shard)));
        steps.retain(|step| claimed.get(&step.shard).is_none_or(|shard| cannot_wait(shard, step)));
    }
}

/// Repairs, drains, and the removal of a learner that a move left behind: a merge waits until that learner is gone.
fn cannot_wait(shard: &ShardView, step: &Step) -> bool {
    let mut learners = shard
        .replicas
        .iter()
        .filter(|replica| replica.role == ReplicaRole::Learner);
    step.why <= Why::Drain || learners.any(|learner| step.kind == StepKind::RemoveReplica { node: learner.node })
}
