//! Nodes as they are shown.
use clap::Args;
use serde_json::{Value, json};

use crate::args::Limit;
use crate::command::health::nodes::exits;
use crate::command::shard::view::service_of;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::amount::Part;
use crate::link::{Amount, Cluster, find_node, marked, membership};
use crate::render::json::camel;
use crate::render::shell::command;
use crate::render::table::{Cell, Format, Listing};
use crate::render::text::{counted, millis, size, span, summary, timestamp};
pub(crate) use isx_health::checks::disk_used;
use isx_protocol::id::NodeId;
use isx_protocol::lanes::LaneState;
use isx_protocol::observation::{HOST_LOST, KILLED};
use isx_protocol::request::{NodeStatus, ReplicaStatus};
use isx_protocol::shard_map::{Membership, NodeInfo};

/// Which nodes.
#[derive(Debug, Clone, Args)]
pub struct Wanted {
    /// Show only nodes in this zone
    #[arg(long)]
    zone: Option<String>,
    /// Show only nodes with this health or membership state
    #[arg(long, value_parser = STATES)]
    state: Option<String>,
    #[command(flatten)]
    limit: Limit,
}

const STATES: [&str; 10] = [
    "up",
    "suspect",
    "down",
    "pending",
    "joining",
    "active",
    "leaving",
    "draining",
    "drained",
    "maintenance",
];

/// A node, with its own answer if it gave one.
struct Seen<'a> {
    node: &'a NodeInfo,
    status: Option<&'a NodeStatus>,
    membership: String,
    /// For how long no node has heard from it. Unit: ms.
    silent_ms: Option<u64>,
    /// Its copies that say that they lead; `None` where too few nodes answer for it to be more than a memory.
    led: Vec<Option<&'a ReplicaStatus>>,
}

impl Seen<'_> {
    fn health(&self) -> &'static str {
        let is_joining = matches!(self.node.membership, Membership::Pending | Membership::Joining);
        match (self.status, self.silent_ms) {
            (Some(_), _) => "up",
            // No node has heard from it yet, which is expected.
            (None, _) if is_joining => "-",
            (None, Some(ms)) if ms < SUSPECT_BELOW_MS => "suspect",
            (None, _) => "down",
        }
    }

    /// A sum over what it leads, as far as that is known.
    fn leads(&self, of: fn(&ReplicaStatus) -> u64) -> Option<u64> {
        let parts = self
            .led
            .iter()
            .map(|copy| copy.map_or(Part::Missing, |copy| Part::Told(of(copy))));
        self.status.and_then(|_| Amount::sum(parts).known())
    }

    fn seen(&self) -> String {
        match (self.status, self.silent_ms) {
            (Some(_), _) => "now".to_owned(),
            (None, Some(ms)) => format!("{} ago", span(ms)),
            (None, None) => "-".to_owned(),
        }
    }
}

fn certificate_ends_ms(status: &NodeStatus) -> Option<u64> {
    Some(status.certificate_ends_ms).filter(|&ms| ms > 0)
}

/// A number that a node tells of itself, for people. The last word of its name is its unit.
fn figure(name: &str, value: u64) -> String {
    match name.rsplit('_').next() {
        Some("bytes") => size(value),
        Some("ms") => span(value),
        Some("us") => millis(value),
        _ => value.to_string(),
    }
}

/// Its name without the unit: `disk_free_bytes` is `disk free`.
fn title(name: &str) -> String {
    let words = name.rsplit_once('_').map_or(name, |(words, _)| words);
    words.replace('_', " ")
}

/// Whatever a node tells of itself is shown here: a line is a column, and a field of JSON. Its figures have theirs by themselves.
fn listing(cluster: &Cluster) -> Listing<'_, Seen<'_>> {
    let days_left = |ends_ms: u64| ends_ms.saturating_sub(cluster.as_of_ms) / 86_400_000;
    let mut listing = Listing::new("isx.node.list/1")
        .column("NODE", "node", |seen: &Seen<'_>| seen.node.name.clone())
        .column("ZONE", "zone", |seen| Cell::or_dash(&seen.node.zone))
        .column("MEMBERSHIP", "membership", |seen| seen.membership.clone())
        .column("HEALTH", "health", |seen| seen.health())
        .column("LEADERS", "leaders", |seen| seen.leads(|_| 1))
        .column("REPLICAS", "replicas", |seen| seen.status.map(|s| s.replicas.len()))
        .column("DISK", "diskUsedPercent", |seen| {
            let used = seen.status.and_then(disk_used);
            used.map(|percent| (format!("{percent} %"), percent))
        })
        .column("LOAD", "requestsPerSecond", |seen| {
            seen.leads(|replica| replica.requests_per_s)
        })
        .column("VERSION", "version", |seen| seen.status.map(|s| s.version.clone()))
        .column("CERT", "certificateEnds", move |seen| {
            let ends_ms = seen.status.and_then(certificate_ends_ms);
            ends_ms.map(|ms| (format!("{} d", days_left(ms)), timestamp(ms)))
        })
        .column("SEEN", "silentMs", |seen| (seen.seen(), seen.silent_ms))
        .wide("ADDRESS", "address", |seen| seen.node.address.clone())
        .wide("ID", "id", |seen| seen.node.id.to_string())
        .json("labels", |seen| json!(seen.node.overlay.labels))
        .hidden("certificateEndsMs", |seen| seen.status.and_then(certificate_ends_ms))
        .json_order(&[
            "node",
            "id",
            "address",
            "zone",
            "membership",
            "health",
            "leaders",
            "requestsPerSecond",
            "replicas",
            "storeBytes",
            "version",
            "uptimeMs",
            "silentMs",
            "diskFreeBytes",
            "diskTotalBytes",
            "diskUsedPercent",
            "labels",
            "certificateEnds",
        ]);
    for &(name, of) in NodeStatus::FIGURES {
        let heading = title(name).replace(' ', "-").to_uppercase();
        listing = listing.wide(&heading, &camel(name), move |seen| {
            let value = seen.status.map(of);
            value.map(|value| (figure(name, value), value))
        });
    }
    listing
        .wide("GATEWAY", "gateway", |seen| {
            seen.status.and_then(|status| status.gateway.clone())
        })
        .wide("LANES", "lanes", |seen| {
            seen.status.map(|status| status.lanes.len().max(1))
        })
}

fn seen(cluster: &Cluster) -> Vec<Seen<'_>> {
    let leaders = cluster.leaders();
    let led_by = |node: NodeId| {
        let copies = cluster
            .answered
            .get(&node)
            .into_iter()
            .flat_map(|status| &status.replicas);
        let leading = copies.filter(|copy| copy.state == "leader");
        let told = leading.map(|copy| leaders.get(&copy.shard.id).copied());
        // Another one leads, and this copy has not heard of it.
        let own = told.filter(|leader| leader.is_none_or(|(leader, _)| leader == node));
        own.map(|leader| leader.map(|(_, copy)| copy)).collect()
    };
    cluster
        .nodes
        .iter()
        .map(|node| Seen {
            node,
            status: cluster.answered.get(&node.id),
            membership: membership(cluster, node),
            silent_ms: cluster.silent_for_ms(node.id),
            led: led_by(node.id),
        })
        .collect()
}

pub(crate) fn list_nodes(env: &Environment, cluster: &Cluster, wanted: &Wanted) -> Ended {
    let mut nodes = seen(cluster);
    nodes.retain(|seen| {
        let is_in = |state: &str| seen.health() == state || seen.membership.split([',', ' ']).any(|word| word == state);
        wanted.zone.as_ref().is_none_or(|zone| *zone == seen.node.zone) && wanted.state.as_deref().is_none_or(is_in)
    });
    let states = nodes.iter().map(|seen| match seen.health() {
        "-" => "not yet heard",
        health => health,
    });
    let summary = summary("node", &states.collect::<Vec<_>>());
    let mut listing = listing(cluster).with(nodes);
    listing.about = cluster.envelope();
    let ended = env.print_summed_up(&mut listing, wanted.limit, &summary)?;
    cluster.say_who_is_missing(env);
    Ok(ended)
}

/// The nodes as JSON and as a table.
#[cfg(test)]
pub(crate) fn of(cluster: &Cluster) -> (Vec<Value>, String) {
    let listing = listing(cluster).with(seen(cluster));
    (listing.items().to_vec(), listing.text())
}

/// Silent for longer is down; as in the core.
const SUSPECT_BELOW_MS: u64 = 5_000;

pub(crate) fn show_node(env: &Environment, cluster: &Cluster, wanted: &str) -> Ended {
    let node = find_node(cluster, wanted)?;
    let Some(status) = cluster.answered.get(&node.id) else {
        if !node.membership.is_member() {
            let text = format!("{} waits to be let in, and answers nothing before", node.name);
            return Err(CtlError::new(exit::UNREACHABLE, text).next(command!("isxctl node approve {}", node.name)));
        }
        let why = cluster.silent.get(&node.id).cloned().unwrap_or_default();
        let mut error = CtlError::new(
            exit::UNREACHABLE,
            format!("{} at {} does not answer", node.name, node.address),
        );
        error.causes.push(why);
        return Err(error.next("isxctl status"));
    };
    if env.wants_document() {
        let counters: serde_json::Map<String, Value> = status
            .counters
            .iter()
            .map(|(name, count)| (name.clone(), json!(count)))
            .collect();
        let replicas: Vec<Value> = status
            .replicas
            .iter()
            .map(|replica| {
                json!({"shard": replica.shard.id.to_string(), "state": replica.state, "term": replica.term,
                       "applied": replica.applied, "committed": replica.committed, "lastIndex": replica.last_index,
                       "entities": replica.entities, "bytes": replica.bytes, "estimated": replica.is_estimate})
            })
            .collect();
        let mut object = json!({
            "schema": "isx.node.show/1", "node": node.name, "id": node.id.to_string(), "address": node.address,
            "zone": node.zone, "version": status.version, "findings": status.findings, "counters": counters,
            "certificateEnds": certificate_ends_ms(status).map(timestamp), "replicas": replicas,
            "certificateEndsMs": status.certificate_ends_ms, "gateway": status.gateway.as_deref(),
            "lanes": status.lanes,
            "exits": Vec::from_iter(exits(status).into_iter().map(|(at_ms, why)| json!({"at": timestamp(at_ms), "why": why}))),
        });
        for (name, of) in NodeStatus::FIGURES {
            object[camel(name)] = json!(of(status));
        }
        return env.print_json(&object);
    }
    if env.format() == Format::Name {
        return env.print_name(&node.name);
    }
    let figures = NodeStatus::FIGURES.iter();
    let figures: Vec<String> = figures
        .map(|(name, of)| format!("{} {}", title(name), figure(name, of(status))))
        .collect();
    let mut text = format!(
        "{} ({})   {}   zone {}   {:?}   isx {}\n{}\n",
        node.name,
        node.id,
        node.address,
        if node.zone.is_empty() { "-" } else { &node.zone },
        node.membership,
        status.version,
        figures.join("   ")
    );
    if status.certificate_ends_ms > 0 {
        text += &format!("certificate  good until {}\n", timestamp(status.certificate_ends_ms));
    }
    if let Some(url) = status.gateway.as_deref() {
        text += &format!("gateway  {url}\n");
    }
    for (at_ms, why) in exits(status) {
        text += &exit_line(at_ms, &why);
    }
    for lane in &status.lanes {
        if lane.state == LaneState::Lost {
            text += &format!("lane  {}   {}\n", lane.lane, lane.state);
            continue;
        }
        let (replicas, leaders) = (
            counted(lane.replicas as usize, "replica"),
            counted(lane.leaders as usize, "leader"),
        );
        let (busy, store) = (lane.busy_percent, size(lane.store_bytes));
        text += &format!(
            "lane  {}   {}   {replicas}   {leaders}   {busy} % busy   store {store}\n",
            lane.lane, lane.state
        );
    }
    for peer in &status.peers {
        let heard = peer
            .heard_ms_ago
            .map_or_else(|| "never heard".to_owned(), |ms| format!("heard {} ago", span(ms)));
        let link = if peer.connected { "connected" } else { "not connected" };
        text += &format!("peer  {}   {link}   {heard}\n", cluster.node_name(peer.node));
    }
    let counters: Vec<String> = status
        .counters
        .iter()
        .map(|(name, count)| format!("{name} {count}"))
        .collect();
    text += &format!("counters  {}\n", counters.join("  "));
    for finding in &status.findings {
        text += &format!("finding  {finding}\n");
    }
    let listing = Listing::new("")
        .column("SHARD", "", |replica: &ReplicaStatus| replica.shard.id.to_string())
        .column("SERVICE", "", |replica| service_of(&replica.shard))
        .column("STATE", "", |replica| replica.state.clone())
        .column("TERM", "", |replica| replica.term)
        .column("APPLIED", "", |replica| replica.applied)
        .column("COMMITTED", "", |replica| replica.committed)
        .column("ENTITIES", "", |replica| {
            (marked(replica.entities, replica.is_estimate), replica.entities)
        })
        .column("SIZE", "", |replica| marked(size(replica.bytes), replica.is_estimate))
        .column("REQ/S", "", |replica| replica.requests_per_s)
        .with(&status.replicas);
    env.print_above(&text, &listing)
}

/// A run that could not record its end has the time of the next start.
pub(crate) fn exit_line(at_ms: u64, why: &str) -> String {
    let before = if [KILLED, HOST_LOST].contains(&why) {
        "before "
    } else {
        ""
    };
    format!("exit  {before}{}   {why}\n", timestamp(at_ms))
}
