//! The operator's own cluster as the planner's view, from what its nodes report.
use std::collections::BTreeSet;

use super::{Now, SimulateArgs, let_happen};
use crate::command::quota;
use crate::command::settings::settings;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, ShardHealth, find_node};
use crate::operation::plan::PlanFile;
use crate::render::shell::command;
use isx_placement::rulebook::Rulebook;
use isx_placement::rules::Rule;
use isx_placement::view::{ClusterView, Health, Intent, NodeView, ReplicaView, Settings, ShardView};
use isx_protocol::id::{ReplicaId, ShardId};
use isx_protocol::message::DiskHealth;
use isx_protocol::op::{Goal, Scope};
use isx_protocol::operator::ShardMarks;
use isx_protocol::shard_map::{NodeInfo, ReplicaRole};
use isx_protocol::waits::WaitCode;

/// The cluster before and after what happens to it.
pub(super) async fn view(env: &Environment, args: &SimulateArgs) -> Result<(Now, ClusterView), CtlError> {
    let plan = args
        .plan
        .as_deref()
        .map(|path| Ok::<_, CtlError>((path, PlanFile::read(path)?)))
        .transpose()?;
    let (mut cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
    cluster.warn_of_old_settings(env);
    // What a shard without a leader holds has to be moved too.
    cluster.takes_stale = true;
    let settings = match cluster.leads_directory() {
        Some(_) => settings(&client).await?,
        None => {
            env.say("the directory has no leader: the default settings are assumed");
            Settings::default()
        }
    };
    let history = match cluster.leads_directory() {
        Some(_) => quota::status(&client).await?.history,
        None => Default::default(),
    };
    let first_new = client
        .cached_map()
        .nodes
        .iter()
        .map(|node| node.id.0)
        .max()
        .unwrap_or(0)
        + 1;
    client.close().await;
    let mut view = of(&cluster, settings);
    for (service, usage) in history {
        add_history(&mut view, &service, usage.bytes);
    }
    let now = Now::of(&with_broken_links(&cluster, view.clone()));
    if let Some((path, file)) = plan {
        if file.cluster != client.cluster().to_string() {
            return Err(
                CtlError::new(exit::CONFLICT, format!("the plan is for the cluster {}", file.cluster))
                    .next("isxctl context list"),
            );
        }
        assume(&mut view, &file.plan.goal).ok_or_else(|| {
            let text = format!("`{}` names a shard or a copy that is no more", file.plan.goal);
            CtlError::new(exit::CONFLICT, text).next(command!("isxctl plan check {}", path.display()))
        })?;
    }
    let_happen(
        &mut view,
        args,
        |name| find_node(&cluster, name).map(|node| node.id),
        first_new,
    )?;
    cluster.say_who_is_missing(env);
    for node in cluster.isolated() {
        let name = cluster.node_name(node);
        env.say(&format!("{name} is cut off from most of its peers, and counts as down"));
    }
    Ok((now, with_broken_links(&cluster, view)))
}

/// Nodes report the size of history only by service, so it is divided among the shards in proportion to their documents.
fn add_history(view: &mut ClusterView, service: &str, bytes: u64) {
    let services = &view.services;
    let is_own = |shard: &&mut ShardView| services[usize::from(shard.service)].name == service;
    let shards = Vec::from_iter(view.shards.iter_mut().filter(is_own));
    let total: u128 = shards.iter().map(|shard| u128::from(shard.bytes.max(1))).sum();
    for shard in shards {
        shard.bytes += (u128::from(bytes) * u128::from(shard.bytes.max(1)) / total) as u64;
    }
}

/// Discounts one end of each broken link between a shard's voters. Call it after the losses: a lost node's links do not matter.
fn with_broken_links(cluster: &Cluster, mut view: ClusterView) -> ClusterView {
    let up = view.nodes.iter().filter(|node| node.health == Health::Up);
    let up = BTreeSet::from_iter(up.map(|node| node.id));
    for shard in &mut view.shards {
        let counts =
            |replica: &&ReplicaView| replica.role.votes() && replica.is_caught_up && up.contains(&replica.node);
        let cut_off = cluster.cut_off(
            shard
                .replicas
                .iter()
                .filter(counts)
                .map(|replica| replica.node)
                .collect(),
        );
        for replica in &mut shard.replicas {
            replica.is_caught_up &= !cut_off.contains(&replica.node);
        }
    }
    view
}

fn of(cluster: &Cluster, settings: Settings) -> ClusterView {
    let members = cluster.nodes.iter().filter(|node| node.membership.is_member());
    let isolated = cluster.isolated();
    let mut view = ClusterView {
        settings,
        nodes: members
            .map(|node| node_of(cluster, node, isolated.contains(&node.id)))
            .collect(),
        ..ClusterView::default()
    };
    let mut rulebook = Rulebook::begin(&mut view, cluster.services.iter(), None, None);
    for health in cluster.in_order() {
        let marks = cluster
            .policy
            .marks
            .get(&health.shard.id)
            .map(|marks| marks.at(cluster.as_of_ms))
            .unwrap_or_default();
        let numbers = rulebook.find(&mut view, &cluster.policy, health.shard, &marks);
        view.shards.push(shard_of(cluster, &health, &marks, numbers));
    }
    view
}

fn node_of(cluster: &Cluster, node: &NodeInfo, is_isolated: bool) -> NodeView {
    let status = cluster.answered.get(&node.id);
    let is_up = status.is_some() && !is_isolated;
    let has =
        |codes: &[WaitCode]| status.is_some_and(|status| status.waits.iter().any(|wait| codes.contains(&wait.code)));
    let (total, free) = status.map_or((0, 0), |status| (status.disk_total_bytes, status.disk_free_bytes));
    NodeView {
        membership: node.membership,
        health: if is_up { Health::Up } else { Health::Down },
        // A node that is down is assumed to stay down.
        down_ms: if is_up { 0 } else { u64::MAX },
        intent: node.overlay.intent,
        maintenance: node.overlay.maintenance_until_ms > cluster.as_of_ms,
        disk: DiskHealth {
            sync_us: 0,
            is_slow: has(&[WaitCode::DiskSlow]),
            is_short: has(&[WaitCode::DiskShort, WaitCode::DiskFull]),
        },
        disk_used: total.saturating_sub(free),
        broken_links: Vec::from_iter(
            cluster
                .answered
                .keys()
                .copied()
                .filter(|&other| is_up && cluster.is_link_down(node.id, other)),
        ),
        ..NodeView::up(node.id, &node.zone, total)
    }
}

fn shard_of(cluster: &Cluster, health: &ShardHealth<'_>, marks: &ShardMarks, (service, rule): (u16, u16)) -> ShardView {
    let (shard, told) = (health.shard, health.speaker());
    let replicas = shard.replicas.iter().map(|replica| ReplicaView {
        node: replica.node,
        id: replica.id,
        role: replica.role,
        is_caught_up: cluster.answered.contains_key(&replica.node)
            && !shard.is_quarantined(replica.id)
            && !cluster.has_lost_files(replica.node),
    });
    ShardView {
        id: shard.id,
        epoch: shard.epoch,
        bytes: told.map_or(0, |told| told.bytes),
        entities: told.map_or(0, |told| told.entities),
        load: told.map_or(0, |told| told.requests_per_s),
        replicas: replicas.collect(),
        leader: health.leader.map(|(node, _)| node),
        service,
        rule,
        is_pinned: marks.pin.is_some(),
        is_busy: shard.is_joint() || shard.sealed.is_some(),
        is_sticky: marks.sticky_until_ms > 0,
    }
}

/// Changes the view as an operation would. What the planner does by itself is left to it.
fn assume(view: &mut ClusterView, goal: &Goal) -> Option<()> {
    let place = |view: &ClusterView, id: ShardId| view.shards.iter().position(|shard| shard.id == id);
    if let Some(id) = goal.node() {
        let node = view.nodes.iter_mut().find(|node| node.id == id)?;
        node.intent = if goal.emptied().is_some() {
            Intent::DrainAll
        } else {
            Intent::DrainLeaders
        };
    }
    match goal {
        Goal::Move { shard, .. } | Goal::AddReplica { shard, .. } | Goal::RemoveReplica { shard, .. } => {
            let at = place(view, *shard)?;
            let shard = &mut view.shards[at];
            if let Goal::Move { to, .. } | Goal::AddReplica { to, .. } = *goal {
                let id = ReplicaId(shard.replicas.iter().map(|replica| replica.id.0).max()? + 1);
                shard.replicas.push(ReplicaView {
                    node: to,
                    id,
                    role: ReplicaRole::Voter,
                    is_caught_up: true,
                });
            }
            if let Goal::Move { from, .. } | Goal::RemoveReplica { from, .. } = *goal {
                shard
                    .replicas
                    .remove(shard.replicas.iter().position(|replica| replica.node == from)?);
                shard.leader = shard
                    .leader
                    .filter(|leader| *leader != from)
                    .or(Some(shard.replicas.first()?.node));
            }
        }
        Goal::Replace { old, new } => {
            let holds = |shard: &ShardView, node| shard.replicas.iter().any(|replica| replica.node == node);
            let moved = view
                .shards
                .iter()
                .filter(|shard| holds(shard, *old) && !holds(shard, *new));
            for shard in Vec::from_iter(moved.map(|shard| shard.id)) {
                assume(
                    view,
                    &Goal::Move {
                        shard,
                        from: *old,
                        to: *new,
                    },
                )?;
            }
        }
        Goal::SetReplicas { of, replicas } => {
            let is_of = |at: &usize| match of {
                Scope::Shard(id) => view.shards[*at].id == *id,
                Scope::Service(name) => view.services[usize::from(view.shards[*at].service)].name == *name,
            };
            let places: Vec<usize> = (0..view.shards.len()).filter(is_of).collect();
            let of_service = view.rules[usize::from(view.shards[*places.first()?].service)].replicas;
            set_replicas(view, &places, replicas.unwrap_or(of_service));
        }
        Goal::Split { shard, at: cuts } => {
            let (at, parts) = (place(view, *shard)?, cuts.len() as u64 + 1);
            let first_new = view.shards.iter().map(|shard| shard.id.0).max()? + 1;
            let whole = &mut view.shards[at];
            (whole.bytes, whole.entities, whole.load, whole.is_sticky) =
                (whole.bytes / parts, whole.entities / parts, whole.load / parts, true);
            let new: Vec<ShardView> = (first_new..)
                .take(cuts.len())
                .map(|id| ShardView {
                    id: ShardId(id),
                    ..whole.clone()
                })
                .collect();
            view.shards.splice(at + 1..at + 1, new);
        }
        Goal::Merge { left, right } => {
            let gone = view.shards.remove(place(view, *right)?);
            let at = place(view, *left)?;
            let kept = &mut view.shards[at];
            (kept.bytes, kept.entities, kept.load) = (
                kept.bytes + gone.bytes,
                kept.entities + gone.entities,
                kept.load + gone.load,
            );
        }
        Goal::Drain { .. } | Goal::Leave { .. } | Goal::Heal { .. } | Goal::Rebalance | Goal::Scatter { .. } => {}
    }
    Some(())
}

fn set_replicas(view: &mut ClusterView, places: &[usize], replicas: u32) {
    for &at in places {
        let rule = Rule {
            replicas,
            ..view.rules[usize::from(view.shards[at].rule)].clone()
        };
        let known = view.rules.iter().position(|known| *known == rule);
        view.shards[at].rule = known.unwrap_or(view.rules.len()) as u16;
        view.rules.extend(known.is_none().then_some(rule));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::sample;
    use isx_protocol::id::NodeId;

    /// The nodes that may still be lost, and the shards that refuse writes.
    fn after_losing(cluster: &Cluster, lost: &[u64]) -> (u32, u64) {
        let mut view = of(cluster, Settings::default());
        for node in view.nodes.iter_mut().filter(|node| lost.contains(&node.id.0)) {
            node.health = Health::Down;
        }
        let tolerance = Now::of(&with_broken_links(cluster, view)).tolerance;
        (tolerance.nodes, tolerance.without_quorum)
    }

    #[test]
    fn an_isolated_node_counts_as_down() {
        assert_eq!(after_losing(&sample::cluster(), &[]), (1, 0));
        let cluster = sample::cluster().cut(1, 2, 8_000).cut(1, 3, 8_000);
        assert_eq!(cluster.isolated(), [NodeId(1)]);
        assert_eq!(after_losing(&cluster, &[]), (0, 0));
        assert_eq!(after_losing(&cluster, &[1]), (0, 0));
        assert_eq!(after_losing(&cluster, &[2]), (0, 4));
    }

    #[test]
    fn history_counts_towards_the_shards_of_its_service() {
        let mut view = of(&sample::cluster(), Settings::default());
        for (shard, bytes) in view.shards.iter_mut().zip([5, 100, 300, 7]) {
            shard.bytes = bytes;
        }
        add_history(&mut view, "campaign", 4_000);
        let sizes = Vec::from_iter(view.shards.iter().map(|shard| shard.bytes));
        assert_eq!(sizes, [5, 1_100, 3_300, 7]);
    }

    #[test]
    fn either_end_of_one_broken_link_may_be_lost() {
        let cluster = sample::cluster().cut(1, 3, 8_000);
        assert_eq!(cluster.isolated(), []);
        assert_eq!(after_losing(&cluster, &[]), (0, 0));
        assert_eq!([1, 2, 3].map(|lost| after_losing(&cluster, &[lost]).1), [0, 4, 0]);
    }
}
