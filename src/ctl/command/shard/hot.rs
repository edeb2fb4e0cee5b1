//! `isxctl shard hot`.
use std::time::Duration;

use crate::environment::{Ended, Environment};
use crate::link::Cluster;
use crate::link::traffic::{Load, per_second};
use crate::render::table::{Listing, Rows};
use crate::render::text::{named, size};
use isx_protocol::id::ShardId;

pub(super) async fn run(env: &Environment, last: Duration, limit: u32) -> Ended {
    let (mut cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
    let load = Load::ask(&mut cluster, &client, last).await;
    client.close().await;
    let mut shards: Vec<ShardId> = load.shards.keys().copied().collect();
    shards.sort_by(|a, b| load.of_shard(*b).requests.total_cmp(&load.of_shard(*a).requests));
    let (cluster, load) = (&cluster, &load);
    let mut listing = Listing::new("isx.shard.hot/1")
        .kept(&["VERDICT"])
        .column("SHARD", "shard", |shard: &ShardId| shard.to_string())
        .column("REQ/S", "requestsPerSecond", |shard| {
            per_second(load.of_shard(*shard).requests)
        })
        .column("BYTES/S", "bytesPerSecond", |shard| {
            let bytes = load.of_shard(*shard).bytes as u64;
            (size(bytes), bytes)
        })
        .column("TOP ENTITY", "topEntity", |shard| {
            load.top_entity(cluster, *shard).map(|(key, _)| named(key))
        })
        .column("SHARE", "topEntityPercent", |shard| {
            let top = load.top_entity(cluster, *shard);
            top.map(|(_, percent)| (format!("{percent} %"), percent))
        })
        .column("VERDICT", "verdict", |shard| load.heat(cluster, *shard).word())
        .next_step(|shard| load.heat(cluster, *shard).next(*shard).map(|next| env.here(&next)))
        .with(&shards);
    env.keep(&mut listing, Rows::First(limit))?;
    listing.about = cluster.envelope();
    let ended = env.print_listing(&listing)?;
    load.say_what_is_missing(env, cluster);
    Ok(ended)
}
