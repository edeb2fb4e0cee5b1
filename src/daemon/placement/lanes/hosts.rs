//! Views and steps with each host as one node.
use std::collections::BTreeSet;

use crate::plan::{Step, StepKind};
use crate::view::{ClusterView, Health, RecentMove, ReplicaView};
use isx_protocol::shard_map::ReplicaRole;

/// The view with each host as one node. Lane 0 stands for its host's zone, disk, health and membership.
pub fn hosts(mut view: ClusterView) -> ClusterView {
    if view.nodes.iter().all(|node| node.id.lane() == 0) {
        return view;
    }
    let up = view.nodes.iter().filter(|lane| lane.health == Health::Up);
    let up = BTreeSet::from_iter(up.map(|lane| lane.id));
    view.nodes.retain(|node| node.id.lane() == 0);
    for shard in &mut view.shards {
        let mut replicas: Vec<ReplicaView> = Vec::with_capacity(shard.replicas.len());
        for replica in &shard.replicas {
            let replica = ReplicaView {
                node: replica.node.host(),
                is_caught_up: replica.is_caught_up && up.contains(&replica.node),
                ..*replica
            };
            // During a move within a host, the voter stands for both replicas.
            match replicas.iter_mut().find(|other| other.node == replica.node) {
                None => replicas.push(replica),
                Some(other) if other.role != ReplicaRole::Voter => *other = replica,
                Some(_) => {}
            }
        }
        shard.is_busy |= replicas.len() < shard.replicas.len();
        shard.replicas = replicas;
        shard.leader = shard.leader.map(|lane| lane.host());
    }
    view.recent.retain_mut(|RecentMove { from, to, .. }| {
        (*from, *to) = (from.host(), to.host());
        from != to
    });
    view
}

/// A move within a host becomes the addition of a replica that is there. That locks the shard, and changes no host's counts.
pub(super) fn step(step: &Step) -> Step {
    let kind = match step.kind {
        StepKind::SwapReplica { from, to, .. } if from.host() == to.host() => StepKind::AddReplica { node: to.host() },
        StepKind::SwapReplica { from, to, lead } => StepKind::SwapReplica {
            from: from.host(),
            to: to.host(),
            lead: lead.map(|lane| lane.host()),
        },
        StepKind::AddReplica { node } => StepKind::AddReplica { node: node.host() },
        StepKind::RemoveReplica { node } => StepKind::RemoveReplica { node: node.host() },
        StepKind::TransferLeader { from, to } => StepKind::TransferLeader {
            from: from.host(),
            to: to.host(),
        },
        kind @ (StepKind::Split { .. } | StepKind::Merge { .. }) => kind,
    };
    Step { kind, ..step.clone() }
}
