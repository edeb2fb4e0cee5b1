//! `isxctl upgrade finalize`. The nodes finish by themselves once the directory has accepted the order.
use std::cmp::Ordering;
use std::time::Duration;

use super::plan::unfinished_upgrade;
use super::survey::check_access;
use super::version::Version;
use super::wait::until_clear;
use super::{blocker, node_down, refuse, status};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, ask};
use crate::render::text::counted;
use isx_protocol::id::RequestId;
use isx_protocol::level::NEWEST;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;

pub(super) async fn run(env: &Environment, limit: Duration) -> Ended {
    let client = env.connect().await?;
    let mut cluster = Cluster::poll(env, &client).await?;
    check_access(&client, &cluster).await?;
    check(&cluster)?;
    let what = format!(
        "raise {} to feature level {NEWEST}, which older versions of isxd cannot run",
        cluster.name
    );
    if obstacle(&cluster).is_none() {
        env.say(&format!("nothing to change: the cluster is at feature level {NEWEST}"));
        return status::print(env, &cluster);
    }
    if env.global.dry_run {
        env.say(&format!("would {what}"));
        return status::print(env, &cluster);
    }
    if !is_recorded(&cluster) {
        env.type_name(&what, &cluster.name)?;
    }
    // The order is repeated, because a leader that crashes right after accepting it may not have passed it on.
    let finish = until_clear(env, limit, async || {
        if !env.only_tries() && cluster.levels().all(|node| node.fenced < NEWEST) {
            let order = Order::Finalize { level: NEWEST };
            ask(
                &client,
                Request::Order {
                    order,
                    id: RequestId::random(),
                    dry_run: false,
                },
            )
            .await?;
        }
        cluster = Cluster::poll(env, &client).await?;
        Ok(obstacle(&cluster))
    });
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => {
            env.say("interrupted; nodes that have the order continue\nnext  isxctl upgrade status");
            return Ok(exit::INTERRUPTED);
        }
        finished = finish => finished.map_err(|error| error.next("isxctl upgrade status"))?,
    }
    status::print(env, &cluster)
}

fn is_recorded(cluster: &Cluster) -> bool {
    cluster.levels().any(|node| node.active >= NEWEST)
}

/// The directory checks the same, but an older one cannot decode the order.
pub(super) fn check(cluster: &Cluster) -> Result<(), CtlError> {
    if let Some(message) = unfinished_upgrade(cluster, Version::own()) {
        return Err(CtlError::new(exit::SKEW, message));
    }
    let skewed = cluster.answered.iter().filter_map(|(&node, status)| {
        let (advice, next) = match status.levels.supported.cmp(&NEWEST) {
            Ordering::Less => ("upgrade it first", "isxctl upgrade plan"),
            Ordering::Equal => return None,
            Ordering::Greater => ("use that release's isxctl", "isxctl version --all"),
        };
        let name = cluster.node_name(node);
        Some(blocker(
            "VERSION_SKEW",
            &name,
            format!("{name} runs {}: {advice}", status.version),
            next,
        ))
    });
    let message = format!("cannot finalize at feature level {NEWEST}");
    refuse(exit::SKEW, &message, skewed)?;
    if is_recorded(cluster) {
        return Ok(());
    }
    let down = cluster
        .member_nodes()
        .filter(|node| cluster.silent.contains_key(&node.id));
    refuse(exit::REFUSED, &message, down.map(node_down))
}

/// What is left to do on the nodes that answer. The others follow from their logs.
fn obstacle(cluster: &Cluster) -> Option<String> {
    cluster.answered.iter().find_map(|(&node, status)| {
        let (name, levels) = (cluster.node_name(node), status.levels);
        if levels.fenced.min(levels.active) < NEWEST {
            return Some(format!("{name} has not reached feature level {NEWEST}"));
        }
        let behind = counted(levels.shards_behind as usize, "replica");
        (levels.shards_behind > 0).then(|| format!("{name} has {behind} below feature level {NEWEST}"))
    })
}
