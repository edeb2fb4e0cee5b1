//! `isxctl doctor`: the machines under a cluster and the network between them, each check with its remedy.
mod bundle;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};

use crate::environment::{Ended, Environment};
use crate::exit;
use crate::link::{Cluster, find_node};
use crate::render::table::Listing;
use crate::render::text::{millis, summary};
use isx_health::checks::{self, Check};
use isx_protocol::id::NodeId;

/// What is examined.
#[derive(Debug, Clone, Args)]
pub struct DoctorArgs {
    /// Check only this node
    #[arg(long)]
    node: Option<String>,
    /// Write a support bundle (tar) of logs, configuration, status, metrics and events, without keys or documents
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// Exit with 11 if a check fails
    #[arg(long)]
    exit_code: bool,
}

/// A larger cluster's matrix fits no screen; JSON has it.
const MATRIX_NODES_MAX: usize = 8;

pub(crate) async fn run(env: &Environment, args: DoctorArgs) -> Ended {
    let (mut cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
    cluster.examine_hosts(&client, env.global.timeout).await;
    let only = args
        .node
        .as_deref()
        .map(|name| find_node(&cluster, name))
        .transpose()?
        .map(|node| node.id);
    let members = cluster.nodes.iter().filter(|node| node.membership.is_member());
    let nodes: Vec<NodeId> = members
        .map(|node| node.id)
        .filter(|node| only.is_none_or(|only| only == *node))
        .collect();
    let checks = checks::all(&cluster, &nodes);
    let mut listing = Listing::new("isx.doctor/1")
        .kept(&["NODE", "RESULT", "DETAIL"])
        .column("CHECK", "check", |check: &Check| check.name)
        .column("NODE", "node", |check| check.node.clone())
        .column("RESULT", "result", |check| check.result())
        .column("DETAIL", "detail", |check| check.detail.clone())
        .json("fix", |check| check.fix.as_ref().map(|fix| env.here(fix)))
        .with(&checks);
    listing.about = cluster.envelope();
    listing.about.push(("paths", paths(&cluster, &nodes)));
    if let Some(path) = args.bundle.as_ref().filter(|_| !env.global.dry_run) {
        let report = json!({"checks": listing.items(), "paths": paths(&cluster, &nodes)});
        bundle::write(env, &cluster, &client, &nodes, &report, path).await?;
    }
    client.close().await;
    env.print_listing(&listing)?;
    if env.format().is_table() {
        env.print(&(matrix(&cluster, &nodes) + &fixes(&checks)))?;
    }
    env.say(&summary("check", &checks.iter().map(Check::result).collect::<Vec<_>>()));
    let has_fix = checks.iter().any(|check| check.fix.is_some());
    Ok(if args.exit_code && has_fix {
        exit::WARN
    } else {
        exit::OK
    })
}

fn paths(cluster: &Cluster, nodes: &[NodeId]) -> Value {
    let from = nodes.iter().filter_map(|node| Some((*node, cluster.hosts.get(node)?)));
    let all = from.flat_map(|(node, examined)| examined.host.paths.iter().map(move |path| (node, path)));
    all.map(|(node, path)| {
        json!({"from": cluster.node_name(node), "to": cluster.node_name(path.to), "heard": checks::hears(cluster, node, path.to),
               "roundTripUs": path.round_trip_us, "mtu": path.mtu, "sent": path.sent, "lost": path.lost})
    })
    .collect()
}

/// Who reaches whom: round trip, MTU, loss.
fn matrix(cluster: &Cluster, nodes: &[NodeId]) -> String {
    let all: Vec<NodeId> = cluster
        .nodes
        .iter()
        .filter(|node| node.membership.is_member())
        .map(|node| node.id)
        .collect();
    if !(2..=MATRIX_NODES_MAX).contains(&all.len()) {
        return String::new();
    }
    let line = |name: &str, cells: Vec<String>| {
        let cells: String = cells.iter().map(|cell| format!("  {cell:22}")).collect();
        format!("{name:8}{}\n", cells.trim_end())
    };
    let mut text = "\nround trip, MTU and loss\n".to_owned()
        + &line("from\\to", all.iter().map(|node| cluster.node_name(*node)).collect());
    for &from in nodes {
        let cell = |&to: &NodeId| match cluster
            .hosts
            .get(&from)
            .map(|own| own.host.paths.iter().find(|path| path.to == to))
        {
            _ if from == to || !checks::needs(cluster, from, to) => "-".to_owned(),
            None => "?".to_owned(),
            Some(Some(path)) if checks::hears(cluster, from, to) => {
                format!(
                    "{}, {}, {:.1} %",
                    millis(path.round_trip_us),
                    path.mtu,
                    checks::loss_percent(path)
                )
            }
            Some(_) => "unreachable".to_owned(),
        };
        text += &line(&cluster.node_name(from), all.iter().map(cell).collect());
    }
    text
}

/// Each remedy once, with the nodes that need it.
fn fixes(checks: &[Check]) -> String {
    let mut by_fix: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for check in checks {
        if let Some(fix) = &check.fix {
            by_fix.entry((check.name, fix)).or_default().push(&check.node);
        }
    }
    let lines = by_fix
        .iter()
        .map(|((name, fix), nodes)| format!("FIX {name} on {}: {fix}\n", isx_protocol::waits::some_of(nodes)));
    let lines: String = lines.collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}
