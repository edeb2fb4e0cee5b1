//! `isxctl doctor`: the machines under a cluster and the network between them, each check with its remedy.
mod bundle;
mod checks;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::environment::{Ended, Environment};
use crate::exit;
use crate::link::{Cluster, find_node};
use crate::render::table::Listing;
use crate::render::text::{millis, now_ms, summary};
use checks::{Check, Examined};
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::NodeId;
use isx_protocol::inspection::Setting;
use isx_protocol::member::is_loopback;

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

/// Of so many round trips to a node, the shortest measures its clock.
const CLOCK_PROBES: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A larger cluster's matrix fits no screen; JSON has it.
const MATRIX_NODES_MAX: usize = 8;

pub(crate) async fn run(env: &Environment, args: DoctorArgs) -> Ended {
    let (cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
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
    let mut asked = JoinSet::new();
    for &node in cluster.answered.keys() {
        let client = client.clone();
        asked.spawn(async move { Some((node, examine(&client, node).await?)) });
    }
    let examined: BTreeMap<NodeId, Examined> = asked.join_all().await.into_iter().flatten().collect();
    let checks = checks::all(&cluster, &examined, &nodes);
    let mut listing = Listing::new("isx.doctor/1")
        .kept(&["NODE", "RESULT", "DETAIL"])
        .column("CHECK", "check", |check: &Check| check.name)
        .column("NODE", "node", |check| check.node.clone())
        .column("RESULT", "result", |check| check.result())
        .column("DETAIL", "detail", |check| check.detail.clone())
        .json("fix", |check| check.fix.as_ref().map(|fix| env.here(fix)))
        .with(&checks);
    listing.about = cluster.envelope();
    listing.about.push(("paths", paths(&cluster, &examined, &nodes)));
    if let Some(path) = args.bundle.as_ref().filter(|_| !env.global.dry_run) {
        let report = json!({"checks": listing.items(), "paths": paths(&cluster, &examined, &nodes)});
        bundle::write(env, &cluster, &client, &nodes, &report, path).await?;
    }
    client.close().await;
    env.print_listing(&listing)?;
    if env.format().is_table() {
        env.print(&(matrix(&cluster, &examined, &nodes) + &fixes(&checks)))?;
    }
    env.say(&summary("check", &checks.iter().map(Check::result).collect::<Vec<_>>()));
    let has_fix = checks.iter().any(|check| check.fix.is_some());
    Ok(if args.exit_code && has_fix {
        exit::WARN
    } else {
        exit::OK
    })
}

async fn examine(client: &Client, node: NodeId) -> Option<Examined> {
    let has_gateway = has_gateway(client, node).await?;
    let blocked_gateway = blocked_gateway(client, node).await;
    let file_system = client.ask(node, ask::file_system()).await.ok().flatten();
    let mut best: Option<Examined> = None;
    for _ in 0..CLOCK_PROBES {
        let (began, sent_ms) = (Instant::now(), now_ms());
        let Ok(host) = client.ask(node, ask::host()).await else {
            break;
        };
        let error_ms = (began.elapsed().as_millis() as u64).div_ceil(2) + 1;
        if best.as_ref().is_none_or(|best| error_ms < best.error_ms) {
            let ahead_ms = host.wall_ms as i64 - (sent_ms + error_ms - 1) as i64;
            best = Some(Examined {
                host,
                file_system: file_system.clone(),
                has_gateway,
                blocked_gateway: blocked_gateway.clone(),
                ahead_ms,
                error_ms,
            });
        }
    }
    best
}

/// A gateway on loopback is not meant for this machine.
async fn blocked_gateway(client: &Client, node: NodeId) -> Option<String> {
    let (urls, ..) = client.ask(node, ask::gateway()).await.ok()?;
    let address = urls
        .iter()
        .find_map(|url| url.strip_prefix("https://"))
        .filter(|address| !is_loopback(address))?;
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    (!matches!(connected, Ok(Ok(_)))).then(|| address.to_owned())
}

async fn has_gateway(client: &Client, node: NodeId) -> Option<bool> {
    let settings = client.ask(node, ask::config()).await.ok()?;
    let is_listener = |setting: &&Setting| matches!(&*setting.key, "http.listen" | "http.plain");
    Some(
        settings
            .iter()
            .filter(is_listener)
            .any(|setting| setting.value != r#""""#),
    )
}

fn paths(cluster: &Cluster, examined: &BTreeMap<NodeId, Examined>, nodes: &[NodeId]) -> Value {
    let from = nodes.iter().filter_map(|node| Some((*node, examined.get(node)?)));
    let all = from.flat_map(|(node, examined)| examined.host.paths.iter().map(move |path| (node, path)));
    all.map(|(node, path)| {
        json!({"from": cluster.node_name(node), "to": cluster.node_name(path.to), "heard": checks::hears(cluster, node, path.to),
               "roundTripUs": path.round_trip_us, "mtu": path.mtu, "sent": path.sent, "lost": path.lost})
    })
    .collect()
}

/// Who reaches whom: round trip, MTU, loss.
fn matrix(cluster: &Cluster, examined: &BTreeMap<NodeId, Examined>, nodes: &[NodeId]) -> String {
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
        let cell = |&to: &NodeId| match examined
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
