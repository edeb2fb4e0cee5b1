//! `isxctl slow`: requests that took long, and where their time went.
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::args::{span, within};
use crate::environment::{Ended, Environment};
use crate::link::Cluster;
use crate::render::shell::command;
use crate::render::table::{Cell, Listing, Rows};
use crate::render::text::{counted, millis, timestamp};
use isx_protocol::id::NodeId;
use isx_protocol::inspection::{Inspected, SLOW_MS, SlowRequest, Topic};
use isx_protocol::units::{ANY, SpanRange};
use isx_protocol::waits::Object;

/// Which requests.
#[derive(Debug, Clone, Args)]
pub struct SlowArgs {
    /// Show only entries newer than this
    #[arg(long, value_name = "SPAN", value_parser = span, default_value = "10m")]
    since: Duration,
    /// Show only requests at least this slow; nodes record none below 20ms
    #[arg(long, value_name = "SPAN", value_parser = within(SpanRange::new(SLOW_MS, ANY.most_ms)), default_value = "50ms")]
    min: Duration,
    /// Show this many of the slowest requests
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// A request, and the node that its caller asked.
type Row = (NodeId, SlowRequest);

pub(crate) async fn run(env: &Environment, args: SlowArgs) -> Ended {
    let (mut cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
    let mut rows: Vec<Row> = Vec::new();
    for (node, answer) in cluster.inspect(&client, Topic::Slow).await {
        let Inspected::Slow(Some(all)) = answer else {
            env.say(&format!(
                "{} keeps no slow requests: `telemetry.sampling` is off",
                cluster.node_name(node)
            ));
            continue;
        };
        // By the node's own clock.
        let since = cluster.answered[&node]
            .wall_ms
            .saturating_sub(args.since.as_millis() as u64);
        let is_wanted =
            |slow: &SlowRequest| slow.wall_ms >= since && u128::from(slow.total_us()) >= args.min.as_micros();
        rows.extend(all.into_iter().filter(is_wanted).map(|slow| (node, slow)));
    }
    client.close().await;
    rows.sort_by_key(|(_, slow)| std::cmp::Reverse(slow.total_us()));
    let time = |us: u64| (millis(us), us);
    let mut listing = Listing::new("isx.slow/1")
        .kept(&["KEY", "TOTAL"])
        .column("TIME", "time", |(_, slow): &Row| timestamp(slow.wall_ms))
        .column("SERVICE", "service", |(_, slow)| slow.position.parts().0.to_owned())
        .column("KEY", "key", |(_, slow)| {
            Cell::or_dash(slow.position.parts().1.unwrap_or_default())
        })
        .column("VERB", "verb", |(_, slow)| slow.verb.clone())
        .column("TOTAL", "totalUs", move |(_, slow)| time(slow.total_us()))
        .column("QUEUE", "queueUs", move |(_, slow)| time(slow.queue_us))
        .column("RAFT", "raftUs", move |(_, slow)| time(slow.raft_us))
        .column("DISK", "diskUs", move |(_, slow)| time(slow.disk_us))
        .column("APPLY", "applyUs", move |(_, slow)| time(slow.apply_us))
        .column("SHARD", "shard", |(_, slow)| {
            slow.shard.map(|(shard, _)| shard.to_string())
        })
        .column("NODE", "node", |(node, _)| cluster.node_name(*node))
        .wide("WHO", "who", |(_, slow)| slow.who.clone())
        .with(&rows);
    env.keep(&mut listing, Rows::First(args.limit))?;
    let most = most_time(&rows).map(|(of, part, percent)| (cluster.name_of(&of), part, percent));
    listing.about = cluster.envelope();
    let told = most
        .as_ref()
        .map(|(node, part, percent)| json!({"of": node, "part": part, "percent": percent}));
    listing
        .about
        .extend([("count", json!(rows.len())), ("mostTime", json!(told))]);
    listing
        .next
        .extend(most.iter().map(|(node, ..)| command!("isxctl why {}", node)));
    let ended = env.print_listing(&listing)?;
    if let (Some((node, part, percent)), Some(next)) = (most, listing.next.first()) {
        env.say(&format!(
            "{}; {percent} % of their time is {part} of {node}   {next}",
            counted(rows.len(), "slow request")
        ));
    }
    cluster.say_who_is_missing(env);
    Ok(ended)
}

/// The part that took the most time, and their share of all. Unit: percent.
fn most_time(rows: &[Row]) -> Option<(Object, &'static str, u64)> {
    let mut sums: BTreeMap<(Object, &str), u128> = BTreeMap::new();
    for (node, slow) in rows {
        for (part, us) in [
            ("queue", slow.queue_us),
            ("raft", slow.raft_us),
            ("disk", slow.disk_us),
            ("apply", slow.apply_us),
        ] {
            // Time for other nodes says nothing about the one that waited.
            let shard = slow.shard.filter(|_| part == "raft");
            let of = shard.map_or(Object::Node(*node), |(shard, _)| Object::Shard(shard));
            *sums.entry((of, part)).or_default() += u128::from(us);
        }
    }
    let all: u128 = sums.values().sum();
    let ((node, part), us) = sums.into_iter().max_by_key(|(_, us)| *us)?;
    Some((node, part, (us * 100 / all.max(1)) as u64))
}
