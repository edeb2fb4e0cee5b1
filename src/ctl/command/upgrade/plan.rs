//! Chooses the nodes to restart and their order, and refuses an upgrade that is unsafe.
use std::collections::BTreeSet;

use super::baseline::problems;
use super::survey::{DrainedBy, Survey};
use super::version::Version;
use super::{Selection, blocker, node_down, refuse};
use crate::command::health::findings::Severity;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::{Cluster, find_node};
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::{exit, operation};
use isx_client::Client;
use isx_protocol::id::NodeId;
use isx_protocol::level::NEWEST;
use isx_protocol::op::Goal;
use isx_protocol::shard_map::{NodeInfo, ShardDescriptor};

pub(super) struct Plan {
    /// `None` for a plain restart.
    pub(super) target: Option<Version>,
    pub(super) steps: Vec<Step>,
}

pub(super) struct Step {
    pub(super) node: NodeInfo,
    pub(super) drained_by: DrainedBy,
    pub(super) needs_restart: bool,
    /// Shards that have no quorum without this node. The directory refuses to drain such a node.
    pub(super) unavailable: usize,
}

impl Step {
    pub(super) fn needs_drain(&self) -> bool {
        self.drained_by == DrainedBy::None && self.unavailable == 0
    }

    pub(super) fn drain_goal(&self) -> Goal {
        Goal::Drain {
            node: self.node.id,
            everything: false,
        }
    }

    pub(super) fn actions(&self) -> Vec<&'static str> {
        let all = [
            self.needs_drain().then_some("drain"),
            self.needs_restart.then_some("restart"),
            Some("check"),
            (self.needs_drain() || self.drained_by == DrainedBy::Upgrade).then_some("undrain"),
        ];
        all.into_iter().flatten().collect()
    }
}

impl Plan {
    pub(super) fn new(survey: &Survey, selection: &Selection) -> Result<Self, CtlError> {
        let (cluster, target) = (&survey.cluster, selection.to.unwrap_or_else(Version::own));
        let named = ids(cluster, &selection.nodes)?;
        check_target(cluster, target, selection.to.is_some())?;
        let is_outdated = |node| cluster.answered.get(&node).and_then(Version::of) != Some(target);
        Self::of(survey, &named, Some(target), is_outdated)
    }

    /// Restarts the named nodes, or all, except those that are `done`.
    pub(super) fn restart(survey: &Survey, names: &[String], done: &BTreeSet<NodeId>) -> Result<Self, CtlError> {
        let named = ids(&survey.cluster, names)?;
        if let Some(&other) = named
            .iter()
            .find(|&&id| survey.cluster.member_nodes().all(|node| node.id != id))
        {
            let message = format!("{} is not a member of the cluster", survey.cluster.node_name(other));
            return Err(CtlError::new(exit::REFUSED, message).next("isxctl node list"));
        }
        Self::of(survey, &named, None, |node| !done.contains(&node))
    }

    fn of(
        survey: &Survey,
        named: &[NodeId],
        target: Option<Version>,
        needs_restart: impl Fn(NodeId) -> bool,
    ) -> Result<Self, CtlError> {
        let cluster = &survey.cluster;
        let mut steps: Vec<Step> = cluster
            .member_nodes()
            .filter(|node| named.is_empty() || named.contains(&node.id))
            .map(|node| Step {
                node: node.clone(),
                drained_by: survey.drained_by(node.id),
                needs_restart: needs_restart(node.id),
                unavailable: cluster
                    .shards
                    .values()
                    .filter(|shard| depends_on(shard, node.id))
                    .count(),
            })
            .filter(|step| step.needs_restart || step.drained_by == DrainedBy::Upgrade)
            .collect();
        // The directory's leader is last, so that the directory changes its leader only once.
        let leader = cluster.leads_directory();
        steps.sort_by_key(|step| (step.drained_by, Some(step.node.id) == leader, step.node.zone.clone()));
        let plan = Self { target, steps };
        if !plan.steps.is_empty() {
            plan.check_health(cluster)?;
        }
        Ok(plan)
    }

    /// The node at which an earlier run stopped.
    pub(super) fn resumed(&self) -> Option<NodeId> {
        let first = self.steps.first()?;
        (first.drained_by == DrainedBy::Upgrade).then_some(first.node.id)
    }

    /// A resumed node may be down or unhealthy: another restart is the way to repair it.
    fn check_health(&self, cluster: &Cluster) -> Result<(), CtlError> {
        let resumed = self.resumed();
        let is_down = |node: &&NodeInfo| cluster.silent.contains_key(&node.id) && Some(node.id) != resumed;
        let critical = problems(cluster)
            .into_iter()
            .filter(|finding| finding.severity == Severity::Critical && resumed.is_none())
            .map(|finding| {
                blocker(
                    finding.code,
                    "",
                    finding.what,
                    command!("isxctl health {}", finding.code),
                )
            });
        let blockers = cluster.member_nodes().filter(is_down).map(node_down).chain(critical);
        refuse(
            exit::REFUSED,
            "the cluster is not healthy enough to restart a node",
            blockers,
        )
    }

    /// The directory counts a drained node as stopped, so one that stays drained can block the other drains for ever.
    pub(super) async fn check_drains(&self, client: &Client, survey: &Survey) -> Result<(), CtlError> {
        let is_drained = |node: &NodeInfo| survey.drained_by(node.id) != DrainedBy::None;
        if self.resumed().is_none() && survey.cluster.member_nodes().any(is_drained) {
            for step in self.steps.iter().filter(|step| step.needs_drain()) {
                operation::plan::make(client, step.drain_goal(), None, None).await?;
            }
        }
        Ok(())
    }

    pub(super) fn print(&self, env: &Environment, cluster: &Cluster) -> Ended {
        let mut listing = Listing::new(self.target.map_or("isx.node.restart/1", |_| "isx.upgrade.plan/1"))
            .column("NODE", "node", |step: &Step| step.node.name.clone())
            .column("ZONE", "zone", |step| step.node.zone.clone());
        if let Some(target) = self.target {
            listing = listing
                .column("FROM", "from", |step| cluster.version_of(&step.node).map(str::to_owned))
                .column("TO", "to", move |_| target.to_string());
        }
        let mut listing = listing
            .column("STEPS", "steps", |step| (step.actions().join(","), step.actions()))
            .column("UNAVAILABLE", "shardsUnavailable", |step| step.unavailable)
            .with(&self.steps);
        listing.about = cluster.envelope();
        if self.steps.is_empty() && env.format().is_table() {
            return env.print(&format!("{}\n", self.nothing_to_do()));
        }
        env.print_listing(&listing)
    }

    pub(super) fn nothing_to_do(&self) -> String {
        let purpose = self.target.map(|target| format!(" to run {target}"));
        format!(
            "nothing to change: no node needs a restart{}",
            purpose.unwrap_or_default()
        )
    }
}

fn ids(cluster: &Cluster, names: &[String]) -> Result<Vec<NodeId>, CtlError> {
    names.iter().map(|name| Ok(find_node(cluster, name)?.id)).collect()
}

fn depends_on(shard: &ShardDescriptor, node: NodeId) -> bool {
    let voters = || shard.replicas.iter().filter(|replica| replica.role.votes());
    voters().count() < 3 && voters().any(|voter| voter.node == node)
}

fn check_target(cluster: &Cluster, target: Version, is_explicit: bool) -> Result<(), CtlError> {
    for (&node, status) in &cluster.answered {
        let (name, levels) = (cluster.node_name(node), status.levels);
        let required = levels.fenced.max(levels.active);
        let message = if required > NEWEST || !is_explicit && Version::of(status) > Some(target) {
            format!(
                "{name} runs the newer version {}: use that release's isxctl",
                status.version
            )
        } else if required > target.level() {
            format!("cannot go back to {target}: the store of {name} needs feature level {required}")
        } else {
            continue;
        };
        return Err(CtlError::new(exit::SKEW, message).next("isxctl upgrade status"));
    }
    match unfinished_upgrade(cluster, target) {
        Some(message) => Err(CtlError::new(exit::SKEW, message)),
        None => Ok(()),
    }
}

/// Why no node may run `target` yet. That release would raise the cluster's level for good, and cut off any older node.
pub(super) fn unfinished_upgrade(cluster: &Cluster, target: Version) -> Option<String> {
    let (level, previous) = (cluster.levels().map(|node| node.active).max()?, target.previous()?);
    let needed = previous.level();
    (level < needed).then(|| {
        format!(
            "the cluster is at feature level {level}, and a rolling upgrade to {target} needs level {needed}: \
             upgrade it to {previous} and finalize, with the isxctl of {previous}"
        )
    })
}

pub(super) async fn run(env: &Environment, selection: &Selection) -> Ended {
    let client = env.connect().await?;
    let survey = Survey::take(env, &client).await?;
    let plan = Plan::new(&survey, selection)?;
    plan.check_drains(&client, &survey).await?;
    plan.print(env, &survey.cluster)
}
