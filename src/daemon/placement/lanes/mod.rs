//! Planning for hosts that run several lanes.
//!
//! The planner sees each host as one node, so it never puts two voters on a host, and its zones, disks and tolerance need no
//! knowledge of lanes. This module then chooses a lane for each of its steps, and adds the moves within hosts.
//!
//! A shard's replicas follow its newest one into the lanes with the same number. A lane therefore has one Raft peer on each other host.
mod hosts;
mod moves;
mod scatter;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use self::hosts::hosts;
use self::moves::Lanes;
use super::plan::{self, Goals, Limits, Step, Why};
use super::view::{ClusterView, Health, NodeView};
use isx_protocol::id::{NodeId, ShardId};

/// The share of time that each lane's thread works, in thousandths, by host and lane number.
pub type Utilization = BTreeMap<NodeId, Vec<u32>>;

/// [`plan::next_repairs_and_steps`] for a view whose nodes are lanes.
pub fn next_steps(
    view: &ClusterView,
    utilization: &Utilization,
    goals: &Goals,
    running: &[Step],
    limits: &Limits,
    requested_ms: Option<u64>,
    quarantined: &BTreeMap<ShardId, NodeId>,
) -> Vec<Step> {
    steps_for(
        view,
        Spread::AsNeeded(utilization),
        goals,
        running,
        limits,
        requested_ms,
        quarantined,
    )
}

/// The same for a scatter, whose view has the shards of one service. With the goal `load`, it also evens out each host's lanes.
pub fn next_scatter_steps(
    view: &ClusterView,
    goals: &Goals,
    running: &[Step],
    limits: &Limits,
    requested_ms: Option<u64>,
) -> Vec<Step> {
    steps_for(
        view,
        Spread::ByCount,
        goals,
        running,
        limits,
        requested_ms,
        &BTreeMap::new(),
    )
}

/// All moves within hosts that such a scatter would make.
pub fn plan_scatter(view: &ClusterView, goals: &Goals) -> Vec<Step> {
    match goals.load {
        true => Lanes::new(view, Spread::ByCount, &[]).all_moves_by_count(),
        false => Vec::new(),
    }
}

/// What moves shards between the lanes of a host.
#[derive(Clone, Copy)]
enum Spread<'a> {
    /// A lane is busy, or has far more bytes than another.
    AsNeeded(&'a Utilization),
    ByCount,
}

fn steps_for(
    view: &ClusterView,
    spread: Spread<'_>,
    goals: &Goals,
    running: &[Step],
    limits: &Limits,
    requested_ms: Option<u64>,
    quarantined: &BTreeMap<ShardId, NodeId>,
) -> Vec<Step> {
    if view.nodes.iter().all(|node| node.id.lane() == 0) {
        return plan::next_repairs_and_steps(view, goals, running, limits, requested_ms, quarantined);
    }
    let mut lanes = Lanes::new(view, spread, running);
    let mut host_view = hosts(view.clone());
    for (shard, with_lanes) in host_view.shards.iter_mut().zip(&view.shards) {
        // Its leader refuses promotions until `repairs` has removed that voter.
        shard.is_busy |= moves::superseded_voter(with_lanes).is_some();
        // A merge would undo the split that spread this load.
        shard.is_sticky |= shard.load > 0 && shard.leader.is_some_and(|host| !lanes.is_quiet(host));
    }
    let host_running = Vec::from_iter(running.iter().map(hosts::step));
    let mut damaged = BTreeMap::from_iter(stranded(view).filter(|_| goals.heal));
    damaged.extend(quarantined.iter().map(|(&shard, node)| (shard, node.host())));
    let mut steps = plan::next_repairs_and_steps(&host_view, goals, &host_running, limits, requested_ms, &damaged);
    lanes.assign(&mut steps);

    // A step for balance may never begin, for example while an operation names its shard. So it must not keep a repair from being planned.
    let optional = Vec::from_iter(steps.extract_if(.., |step| step.why > Why::Drain));
    lanes.limit(limits.copies_per_node, quarantined.keys().copied());
    lanes.reserve(running);
    lanes.reserve(&steps);
    let repairs = lanes.repairs(goals);
    let repaired = BTreeSet::from_iter(repairs.iter().map(|step| step.shard));
    let optional = Vec::from_iter(
        optional
            .into_iter()
            .filter(|step| step.shards().all(|shard| !repaired.contains(&shard))),
    );
    lanes.reserve(&optional);
    let left = (limits.total as usize).saturating_sub(running.len() + steps.len());
    steps.extend(
        [repairs, optional, lanes.spread(goals)]
            .into_iter()
            .flatten()
            .take(left),
    );
    steps
}

/// The shards with a replica in a lost lane whose host runs but takes no replicas, each with that host.
fn stranded(view: &ClusterView) -> impl Iterator<Item = (ShardId, NodeId)> {
    let is_closed = |host: &NodeView| host.health == Health::Up && !host.is_target();
    let is_stranded =
        |lane: &&NodeView| lane.is_lost(&view.settings) && view.node(lane.id.host()).is_some_and(is_closed);
    let lanes = BTreeSet::from_iter(view.nodes.iter().filter(is_stranded).map(|lane| lane.id));
    view.shards.iter().filter_map(move |shard| {
        let replica = shard.replicas.iter().find(|replica| lanes.contains(&replica.node))?;
        Some((shard.id, replica.node.host()))
    })
}
