//! `isxctl top`: the busiest nodes, shards and entities, and the shards whose messages wait.
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::args::within;
use crate::command::handler;
use crate::command::shard::view::service_of;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Cluster;
use crate::link::traffic::{LAST, Load, Rate, per_second};
use crate::render::table::{Cell, Listing, Rows};
use crate::render::text::{millis, named, size, span};
use isx_protocol::id::NodeId;
use isx_protocol::key::Position;
use isx_protocol::lanes::{LaneState, LaneStatus};
use isx_protocol::request::NodeStatus;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::waits::{Object, Wait, WaitCode, some_of};

/// What is ranked, and by what.
#[derive(Debug, Clone, Args)]
pub struct TopArgs {
    /// What to rank
    #[arg(value_enum, default_value = "nodes")]
    what: What,
    /// Metric to rank by; defaults to lag for messages and qps otherwise
    #[arg(long, value_enum)]
    by: Option<By>,
    /// Time window
    #[arg(long, value_name = "SPAN", value_parser = within(LAST), default_value = "30s")]
    last: Duration,
    /// Maximum number of rows
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum What {
    /// Nodes, by client requests received
    Nodes,
    /// Shards, by requests for their keys
    Shards,
    /// Entities, estimated from a sample
    Entities,
    /// Sending shards, by their oldest pending message
    Messages,
    /// Handlers, by their runs during one second; ignores --last
    Handlers,
    /// Lanes of the nodes, by their busy share of the last ten seconds; ignores --last
    Lanes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum By {
    /// Requests per second
    Qps,
    /// Bytes per second
    Bytes,
    /// Mean request latency
    Latency,
    /// Replication lag in log entries, or message age
    Lag,
}

/// An item with its traffic, and its lag where it has one.
type Row<T> = (T, Rate, Option<u64>);

fn ranked<T>(mut rows: Vec<Row<T>>, args: &TopArgs) -> Vec<Row<T>> {
    let key = |(_, rate, lag): &Row<T>| match args.by.unwrap_or(By::Qps) {
        By::Qps => rate.requests,
        By::Bytes => rate.bytes,
        By::Latency => rate.mean_us().unwrap_or(0) as f64,
        By::Lag => lag.unwrap_or(0) as f64,
    };
    rows.sort_by(|a, b| key(b).total_cmp(&key(a)));
    rows
}

fn with_rates<T>(listing: Listing<'_, Row<T>>) -> Listing<'_, Row<T>> {
    listing
        .column("REQ/S", "requestsPerSecond", |row| per_second(row.1.requests))
        .column("WRITES/S", "writesPerSecond", |row| per_second(row.1.writes))
        .column("BYTES/S", "bytesPerSecond", |row| {
            (size(row.1.bytes as u64), row.1.bytes as u64)
        })
        .column("LATENCY", "meanUs", |row| time(row.1.mean_us()))
}

fn time(us: Option<u64>) -> Cell {
    us.map(|us| (millis(us), us)).into()
}

fn print<T>(env: &Environment, cluster: &Cluster, mut listing: Listing<'_, T>, limit: u32) -> Ended {
    env.keep(&mut listing, Rows::First(limit))?;
    listing.about = cluster.envelope();
    env.print_listing(&listing)
}

pub(crate) async fn run(env: &Environment, args: TopArgs) -> Ended {
    match (args.what, args.by) {
        (What::Messages, Some(By::Qps | By::Bytes | By::Latency)) => {
            return Err(CtlError::new(exit::USAGE, "messages are ranked by lag only"));
        }
        (What::Entities, Some(By::Lag)) => {
            return Err(CtlError::new(exit::USAGE, "entities have no lag; their shards have"));
        }
        (What::Handlers, Some(By::Bytes | By::Latency)) => {
            return Err(CtlError::new(exit::USAGE, "handlers are ranked by qps or lag"));
        }
        (What::Handlers, by) => return handler::rates::run(env, by == Some(By::Lag), args.limit).await,
        (What::Lanes, Some(_)) => return Err(CtlError::new(exit::USAGE, "lanes are ranked by their busy share only")),
        (What::Lanes, None) => {
            let cluster = Cluster::ask(env).await?;
            let ended = print(env, &cluster, lanes(&cluster), args.limit);
            cluster.say_who_is_missing(env);
            return ended;
        }
        _ => {}
    }
    let (mut cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
    let load = Load::ask(&mut cluster, &client, args.last).await;
    client.close().await;
    let ended = match args.what {
        What::Nodes => print(env, &cluster, nodes(&cluster, &load, &args), args.limit),
        What::Shards => print(env, &cluster, shards(&cluster, &load, &args), args.limit),
        What::Entities => print(env, &cluster, entities(&cluster, &load, &args), args.limit),
        What::Messages => print(env, &cluster, messages(&cluster), args.limit),
        What::Handlers | What::Lanes => unreachable!("it needs no samples, and has returned above"),
    };
    load.say_what_is_missing(env, &cluster);
    ended
}

fn nodes<'a>(cluster: &'a Cluster, load: &Load, args: &TopArgs) -> Listing<'a, Row<&'a NodeStatus>> {
    let leaders = cluster.leaders();
    let rows = cluster.answered.iter().map(|(node, status): (&NodeId, _)| {
        let behind = status
            .replicas
            .iter()
            .filter_map(|copy| Some(leaders.get(&copy.shard.id)?.1.committed.saturating_sub(copy.applied)));
        (status, load.nodes.get(node).copied().unwrap_or_default(), behind.max())
    });
    let percent = |percent: u32| (format!("{percent} %"), percent);
    with_rates(
        Listing::new("isx.top.nodes/1").column("NODE", "node", |row: &Row<&NodeStatus>| cluster.node_name(row.0.node)),
    )
    .column("READ P99", "readP99Us", |row| time(row.0.load.read_p99_us))
    .column("WRITE P99", "writeP99Us", |row| time(row.0.load.write_p99_us))
    .column("CORE", "corePercent", move |row| percent(row.0.load.core_percent))
    .column("DISK", "diskPercent", move |row| percent(row.0.load.disk_percent))
    .column("SYNC", "logSyncUs", |row| time(Some(row.0.log_sync_us)))
    .column("MEMORY", "memoryBytes", |row| {
        (size(row.0.load.memory_bytes), row.0.load.memory_bytes)
    })
    .column("LAG", "lag", |row| row.2)
    .with(ranked(rows.collect(), args))
}

fn lanes(cluster: &Cluster) -> Listing<'_, (NodeId, LaneStatus)> {
    let mut rows = Vec::new();
    for status in cluster.answered.values() {
        let mut lanes = status.lanes.clone();
        if lanes.is_empty() {
            lanes.push(LaneStatus::of(
                status,
                LaneState::Active,
                status.load.core_percent.into(),
            ));
        }
        rows.extend(lanes.into_iter().map(|lane| (status.node, lane)));
    }
    rows.sort_by_key(|(_, lane)| (lane.state == LaneState::Active, std::cmp::Reverse(lane.busy_percent)));
    Listing::new("isx.top.lanes/1")
        .column("NODE", "node", |(node, _): &(NodeId, LaneStatus)| {
            cluster.node_name(*node)
        })
        .column("LANE", "lane", |(_, lane)| u64::from(lane.lane))
        .column("STATE", "state", |(_, lane)| lane.state.to_string())
        .column("BUSY", "busyPercent", |(_, lane)| {
            (format!("{} %", lane.busy_percent), lane.busy_percent)
        })
        .column("REPLICAS", "replicas", |(_, lane)| match lane.state {
            LaneState::Lost => ("-".to_owned(), lane.replicas),
            _ => (lane.replicas.to_string(), lane.replicas),
        })
        .column("LEADERS", "leaders", |(_, lane)| lane.leaders)
        .column("STORE", "storeBytes", |(_, lane)| {
            (size(lane.store_bytes), lane.store_bytes)
        })
        .with(rows)
}

fn shards<'a>(cluster: &'a Cluster, load: &Load, args: &TopArgs) -> Listing<'a, Row<&'a ShardDescriptor>> {
    let rows = cluster
        .in_order()
        .into_iter()
        .map(|health| (health.shard, load.of_shard(health.shard.id), health.lag));
    let listing = Listing::new("isx.top.shards/1")
        .column("SHARD", "shard", |row: &Row<&ShardDescriptor>| row.0.id.to_string())
        .column("SERVICE", "service", |row| service_of(row.0))
        .column("LEADER", "leader", |row| {
            cluster.health_of(row.0).leader.map(|(node, _)| cluster.node_name(node))
        });
    with_rates(listing)
        .column("LAG", "lag", |row| row.2)
        .with(ranked(rows.collect(), args))
}

fn entities<'a>(cluster: &'a Cluster, load: &'a Load, args: &TopArgs) -> Listing<'a, Row<&'a Position>> {
    let rows = load.entities.iter().map(|(key, rate)| (key, *rate, None));
    let listing = Listing::new("isx.top.entities/1")
        .column("ENTITY", "entity", |row: &Row<&Position>| named(row.0))
        .column("SHARD", "shard", |row| {
            cluster.shard_of(row.0).map(|shard| shard.id.to_string())
        });
    with_rates(listing).with(ranked(rows.collect(), args))
}

fn messages(cluster: &Cluster) -> Listing<'_, &Wait> {
    let waits = cluster.waits().map(|(_, wait)| wait);
    let mut waits: Vec<&Wait> = waits
        .filter(|wait| matches!(wait.code, WaitCode::Messages | WaitCode::Parked))
        .collect();
    waits.sort_by_key(|wait| std::cmp::Reverse(wait.for_ms));
    Listing::new("isx.top.messages/1")
        .column("FROM", "from", |wait: &&Wait| wait.of.to_string())
        .column("TO", "to", |wait| {
            Cell::or_dash(&some_of(wait.on.iter().map(Object::to_string)))
        })
        .column("STATE", "state", |wait| {
            if wait.code == WaitCode::Parked {
                "parked"
            } else {
                "pending"
            }
        })
        .column("OLDEST", "oldestMs", |wait| (span(wait.for_ms), wait.for_ms))
        .column("PAIR", "pair", |wait| wait.detail.clone())
        .with(waits)
}
