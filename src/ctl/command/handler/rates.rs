//! `top handlers`: rates from two readings of the nodes' counters.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::list::{lower_bound, oldest, say_what_is_missing};
use crate::environment::{Ended, Environment};
use crate::link::Cluster;
use crate::link::handlers::Handlers;
use crate::link::traffic::per_second;
use crate::render::table::{Listing, Rows};
use isx_protocol::inbox::{HandlerName, HandlerStats};

const BETWEEN_READINGS: Duration = Duration::from_secs(1);

/// Handled messages, refused messages and failed attempts.
type Runs = [u64; 3];

pub(crate) async fn run(env: &Environment, by_lag: bool, limit: u32) -> Ended {
    let client = env.connect().await?;
    let mut cluster = Cluster::ask_within_scope(env).await?;
    // The first reading is repeated, so that both use this connection and nothing else lies between them.
    cluster.ask_handlers(env, &client).await;
    let (before, began) = (std::mem::take(&mut cluster.handlers), Instant::now());
    tokio::time::sleep(BETWEEN_READINGS).await;
    cluster.ask_handlers(env, &client).await;
    let seconds = began.elapsed().as_secs_f64();
    client.close().await;
    let runs = runs_between(&before, &cluster.handlers);
    let runs_of = |stats: &HandlerStats| runs.get(&stats.name).copied().unwrap_or_default();
    let mut all = cluster.handlers.merged();
    match by_lag {
        true => all.sort_by_key(|stats| stats.oldest_ms.unwrap_or(u64::MAX)),
        false => all.sort_by_key(|stats| std::cmp::Reverse(runs_of(stats).iter().sum::<u64>())),
    }
    let rate = |stats: &HandlerStats, kind: usize| per_second(runs_of(stats)[kind] as f64 / seconds);
    let mut listing = Listing::new("isx.top.handlers/1")
        .column("HANDLER", "handler", |stats: &HandlerStats| stats.name.to_string())
        .column("HANDLED/S", "handledPerSecond", |stats| rate(stats, 0))
        .column("REFUSED/S", "refusedPerSecond", |stats| rate(stats, 1))
        .column("FAILED/S", "failedPerSecond", |stats| rate(stats, 2))
        .column("WAITING", "waiting", |stats| {
            lower_bound(stats.waiting, cluster.is_complete(stats))
        })
        .column("OLDEST", "oldestMs", |stats| oldest(&cluster, stats))
        .json("complete", |stats| cluster.is_complete(stats))
        .with(&all);
    env.keep(&mut listing, Rows::First(limit))?;
    listing.about = cluster.envelope();
    let ended = env.print_listing(&listing);
    say_what_is_missing(env, &cluster, &all);
    ended
}

/// Counts only nodes that gave both readings. A restart resets a node's counters.
fn runs_between(before: &Handlers, after: &Handlers) -> BTreeMap<HandlerName, Runs> {
    let counters = |stats: &HandlerStats| [stats.handled, stats.refused, stats.failed];
    let mut sums: BTreeMap<HandlerName, Runs> = BTreeMap::new();
    for (node, later) in &after.by_node {
        let Some(earlier) = before.by_node.get(node) else {
            continue;
        };
        for stats in later {
            let old = earlier
                .iter()
                .find(|old| old.name == stats.name)
                .map(counters)
                .unwrap_or_default();
            let sum = sums.entry(stats.name.clone()).or_default();
            for (kind, new) in counters(stats).into_iter().enumerate() {
                sum[kind] += new.saturating_sub(old[kind]);
            }
        }
    }
    sums
}
