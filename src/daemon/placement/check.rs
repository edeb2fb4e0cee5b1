//! Questions before something is done: what can be lost, may this node be stopped, drained, sent away?
use std::collections::BTreeSet;

use super::plan::{BlockCode, Blocker, Goals, Plan, plan_with};
use super::quorum::Quorum;
pub use super::quorum::{Tolerance, majority, tolerance};
use super::view::{ClusterView, Health, Intent, NodeView};
use super::words::{list, plural};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::shard_map::Membership;

/// Whether all of these nodes can be stopped together for a while, with every shard going on.
pub fn ok_to_stop(view: &ClusterView, nodes: &[NodeId]) -> Result<(), Vec<Blocker>> {
    let mut blockers = unknown(view, nodes);
    let stopped: BTreeSet<NodeId> = nodes.iter().copied().collect();
    let mut count = 0;
    let mut first = None;
    for shard in &view.shards {
        if !shard.replicas.iter().any(|replica| stopped.contains(&replica.node)) {
            continue;
        }
        let quorum = Quorum::without(view, shard, &stopped);
        if quorum.good < majority(quorum.voters) {
            count += 1;
            first.get_or_insert((shard, quorum.good, quorum.voters));
        }
    }
    if let Some((shard, good, voters)) = first {
        let names = list(nodes);
        let directory = if shard.id == DIRECTORY_SHARD {
            " (the directory)"
        } else {
            ""
        };
        let absent: BTreeSet<NodeId> = shard
            .replicas
            .iter()
            .filter(|r| !r.is_caught_up || view.node(r.node).is_none_or(|node| node.health != Health::Up))
            .map(|r| r.node)
            .filter(|node| !stopped.contains(node))
            .collect();
        let already = if absent.is_empty() {
            String::new()
        } else {
            let absent: Vec<NodeId> = absent.into_iter().collect();
            format!("; {} can't be counted on now", list(&absent))
        };
        let mut next = vec![format!("isxctl shard show {}", shard.id)];
        if nodes.len() > 1 {
            next.push(format!("isxctl node ok-to-stop {}          one at a time", nodes[0]));
        } else if voters == 1 {
            next.push(format!("isxctl node drain {names} --for leave"));
        }
        blockers.push(Blocker {
            code: BlockCode::Quorum,
            object: names.clone(),
            shards: count,
            text: format!(
                "without {names} {count} {} would have no majority; first {}{directory}: {good} of {voters} voters, \
                 {} needed{already}",
                plural(count, "shard"),
                shard.id,
                majority(voters)
            ),
            next,
        });
        blockers.extend(
            view.broken_link_of(shard)
                .map(|(one, other)| Blocker::broken_link(one, other)),
        );
    }
    if blockers.is_empty() { Ok(()) } else { Err(blockers) }
}

/// What it would take to hand over the leaders of these nodes, before a restart: the same plan that the drain carries
/// out. It is refused where the shards could not go on without them.
pub fn check_restart(view: &ClusterView, nodes: &[NodeId]) -> Result<Plan, Vec<Blocker>> {
    ok_to_stop(view, nodes)?;
    // A node that is drained may be stopped at any moment: these nodes are stopped beside it.
    let is_drained = |node: &&NodeView| node.intent != Intent::Stay && node.membership != Membership::Gone;
    let drained = view.nodes.iter().filter(is_drained).map(|node| node.id);
    let drained: Vec<NodeId> = drained.filter(|node| !nodes.contains(node)).collect();
    if !drained.is_empty() {
        let together: Vec<NodeId> = nodes.iter().chain(&drained).copied().collect();
        ok_to_stop(view, &together).map_err(|blockers| {
            let tell = |blocker: Blocker| Blocker {
                text: format!("{}; {} drained already", blocker.text, are(&drained)),
                next: drained
                    .iter()
                    .map(|node| format!("isxctl node undrain {node}"))
                    .collect(),
                ..blocker
            };
            blockers.into_iter().map(tell).collect::<Vec<_>>()
        })?;
    }
    check(view, nodes, Intent::DrainLeaders)
}

fn are(nodes: &[NodeId]) -> String {
    format!("{} {}", list(nodes), if nodes.len() == 1 { "is" } else { "are" })
}

/// What it would take to empty these nodes, together: the same plan that the drain carries out.
pub fn check_drain(view: &ClusterView, nodes: &[NodeId]) -> Result<Plan, Vec<Blocker>> {
    check(view, nodes, Intent::DrainAll)
}

/// What it would take to send these nodes away for good.
pub fn check_leave(view: &ClusterView, nodes: &[NodeId]) -> Result<Plan, Vec<Blocker>> {
    check(view, nodes, Intent::DrainAll)
}

fn check(view: &ClusterView, nodes: &[NodeId], intent: Intent) -> Result<Plan, Vec<Blocker>> {
    let unknown = unknown(view, nodes);
    if !unknown.is_empty() {
        return Err(unknown);
    }
    let intents: Vec<(NodeId, Intent)> = nodes.iter().map(|&node| (node, intent)).collect();
    // Healing comes first in the real run too; its own refusals are not the drain's.
    let goals = Goals {
        heal: true,
        drain: true,
        ..Goals::none()
    };
    let already = plan_with(view, &goals, &[], &[]).refusals;
    let plan = plan_with(view, &goals, &intents, &[]);
    let is_new = |blocker: &Blocker| {
        !already
            .iter()
            .any(|a| (a.code, &a.object, a.shards) == (blocker.code, &blocker.object, blocker.shards))
    };
    let touches = |blocker: &Blocker| is_new(blocker) || nodes.iter().any(|node| blocker.object == node.to_string());
    let blockers: Vec<Blocker> = plan.refusals.iter().filter(|b| touches(b)).cloned().collect();
    if blockers.is_empty() { Ok(plan) } else { Err(blockers) }
}

fn unknown(view: &ClusterView, nodes: &[NodeId]) -> Vec<Blocker> {
    let missing = nodes.iter().filter(|&&id| view.node(id).is_none());
    let blocker = |id: &NodeId| Blocker {
        code: BlockCode::NoSuchNode,
        object: id.to_string(),
        shards: 0,
        text: format!("there is no node {id}"),
        next: vec!["isxctl node list".to_owned()],
    };
    missing.map(blocker).collect()
}
