//! `isxctl upgrade status`. It needs no quorum.
use std::collections::BTreeSet;

use super::plan::unfinished_upgrade;
use super::version::Version;
use crate::environment::{Ended, Environment};
use crate::link::{Cluster, membership};
use crate::render::table::Listing;
use isx_protocol::op::Intent;
use isx_protocol::shard_map::NodeInfo;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    NotStarted,
    Mixed,
    NotFinalized,
    Finalizing,
    Complete,
}

impl Phase {
    pub(super) fn of(cluster: &Cluster) -> Self {
        let versions: BTreeSet<&str> = cluster
            .member_nodes()
            .filter_map(|node| cluster.version_of(node))
            .collect();
        let highest = cluster.levels().map(|node| node.fenced.max(node.active)).max();
        if versions.len() > 1 {
            Self::Mixed
        } else if cluster
            .levels()
            .any(|node| Some(node.fenced.min(node.shards)) < highest)
        {
            Self::Finalizing
        } else if cluster.levels().all(|node| node.active < node.supported) {
            Self::NotFinalized
        } else if cluster
            .answered
            .values()
            .any(|status| Version::of(status) < Some(Version::own()))
        {
            Self::NotStarted
        } else {
            Self::Complete
        }
    }

    /// Its name, its meaning, and the next command.
    fn description(self) -> (&'static str, &'static str, Option<&'static str>) {
        let (plan, finalize) = (Some("isxctl upgrade plan"), Some("isxctl upgrade finalize"));
        match self {
            Self::NotStarted => ("not-started", "the nodes are older than this program", plan),
            Self::Mixed => ("mixed", "the nodes run different versions", plan),
            Self::NotFinalized => (
                "not-finalized",
                "new features are off, and you can still go back to the previous release",
                finalize,
            ),
            Self::Finalizing => ("finalizing", "the nodes are raising the feature level", finalize),
            Self::Complete => (
                "complete",
                "the nodes run one version at its highest feature level",
                None,
            ),
        }
    }
}

pub(super) async fn run(env: &Environment) -> Ended {
    print(env, &Cluster::ask(env).await?)
}

pub(super) fn print(env: &Environment, cluster: &Cluster) -> Ended {
    let levels = |node: &NodeInfo| cluster.answered.get(&node.id).map(|status| status.levels);
    let mut listing = Listing::new("isx.upgrade.status/1")
        .column("NODE", "node", |node: &NodeInfo| node.name.clone())
        .column("MEMBERSHIP", "membership", |node| membership(cluster, node))
        .column("HEALTH", "health", |node| levels(node).map_or("down", |_| "up"))
        .column("VERSION", "version", |node| cluster.version_of(node).map(str::to_owned))
        .column("SUPPORTS", "supportedLevel", |node| Some(levels(node)?.supported))
        .column("STORE", "storeLevel", |node| Some(levels(node)?.fenced))
        .column("ACTIVE", "activeLevel", |node| Some(levels(node)?.active))
        .column("BEHIND", "replicasBehind", |node| Some(levels(node)?.shards_behind))
        .with(cluster.member_nodes());
    let (phase, meaning, next) = Phase::of(cluster).description();
    let unfinished = unfinished_upgrade(cluster, Version::own());
    let next = next.filter(|_| unfinished.is_none());
    listing.about = cluster.envelope();
    listing.about.push(("phase", phase.into()));
    listing
        .about
        .push(("level", cluster.levels().map(|node| node.active).max().into()));
    listing.next.extend(next.map(str::to_owned));
    let ended = env.print_listing(&listing)?;
    cluster.say_who_is_missing(env);
    env.say(&format!("{phase}: {meaning}"));
    if let Some(why) = &unfinished {
        env.say(why);
    }
    for node in cluster
        .member_nodes()
        .filter(|node| node.overlay.intent == Intent::DrainLeaders)
    {
        env.say(&format!(
            "{} is drained; if an upgrade stopped there, run it again to resume",
            node.name
        ));
    }
    if let Some(next) = next {
        env.say(&format!("next  {next}"));
    }
    Ok(ended)
}
