//! Shards as they are shown.
use serde_json::{Value, json};

use crate::args::Limit;
use crate::command::reserved::DIRECTORY;
use crate::environment::{Ended, Environment};
use crate::link::{Cluster, ShardHealth, find_node, marked};
use crate::render::table::{Format, Listing};
use crate::render::text::{copies, dash, size, span, summary};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::ReplicaStatus;
use isx_protocol::shard_map::{ReplicaDescriptor, ShardDescriptor};

pub(crate) fn service_of(shard: &ShardDescriptor) -> String {
    if shard.id == DIRECTORY_SHARD {
        DIRECTORY.to_owned()
    } else {
        shard.range.service().to_owned()
    }
}

pub(crate) fn bounds(range: &KeyRange) -> (String, String) {
    let show = |position: &Position| match position.parts() {
        (_, Some("")) | (_, None) => "-".to_owned(),
        (_, Some(key)) => key.to_owned(),
    };
    if range.service().is_empty() {
        ("-".to_owned(), "-".to_owned())
    } else {
        (show(&range.start), show(&range.end))
    }
}

/// What operators laid down for a shard, and what it is going through.
fn marks_of(cluster: &Cluster, shard: &ShardDescriptor) -> Vec<String> {
    let mut marks = Vec::new();
    if let Some(sealed) = shard.sealed {
        marks.push(match sealed.into {
            DIRECTORY_SHARD => "closed to be dropped".to_owned(),
            into => format!("frozen for {into}"),
        });
    }
    if shard.is_restoring() {
        marks.push("being restored".to_owned());
    } else if let Some(ends_ms) = shard.freeze_ends_ms(cluster.as_of_ms) {
        let left = span(ends_ms.saturating_sub(cluster.as_of_ms));
        marks.push(format!("frozen by an operator for {left}"));
    }
    let Some(laid_down) = cluster.policy.marks.get(&shard.id) else {
        return marks;
    };
    let left = |until_ms: u64| span(until_ms.saturating_sub(cluster.as_of_ms));
    let laid_down = laid_down.at(cluster.as_of_ms);
    if let Some(pin) = laid_down.pin {
        marks.push(format!(
            "pinned to {} for {}",
            cluster.node_name(pin.node),
            left(pin.until_ms)
        ));
    }
    if let Some(replicas) = laid_down.replicas {
        marks.push(copies(replicas));
    }
    if laid_down.sticky_until_ms > 0 {
        marks.push(format!("not merged for {}", left(laid_down.sticky_until_ms)));
    }
    marks
}

/// Whatever is known of a shard is shown here: a line is a column, and a field of JSON.
fn listing(cluster: &Cluster) -> Listing<'_, ShardHealth<'_>> {
    let copies = |health: &ShardHealth<'_>| {
        let replicas = health.shard.replicas.iter();
        let item = |replica: &ReplicaDescriptor| json!({"node": cluster.node_name(replica.node), "replica": replica.id.to_string()});
        let names: Vec<String> = replicas
            .clone()
            .map(|replica| cluster.node_name(replica.node))
            .collect();
        (names.join(","), replicas.map(item).collect::<Vec<Value>>())
    };
    fn led<C>(health: &ShardHealth<'_>, of: fn(&ReplicaStatus) -> C) -> Option<C> {
        health.leader.map(|(_, status)| of(status))
    }
    Listing::new("isx.shard.list/1")
        .kept(&["LEADER", "STATE"])
        .column("SHARD", "shard", |health: &ShardHealth<'_>| health.shard.id.to_string())
        .column("SERVICE", "service", |health| service_of(health.shard))
        .column("START", "start", |health| bounds(&health.shard.range).0)
        .column("END", "end", |health| bounds(&health.shard.range).1)
        .column("LEADER", "leader", |health| {
            health.leader.map(|(node, _)| cluster.node_name(node))
        })
        .column("REPLICAS", "replicas", copies)
        .column("SIZE", "bytes", |health| {
            health
                .speaker()
                .map(|s| (marked(size(s.bytes), health.is_estimate), s.bytes))
        })
        .column("ENTITIES", "entities", |health| {
            health
                .speaker()
                .map(|s| (marked(s.entities, health.is_estimate), s.entities))
        })
        .column("REQ/S", "requestsPerSecond", |health| led(health, |s| s.requests_per_s))
        .column("LAG", "lag", |health| health.lag)
        .column("EPOCH", "epoch", |health| {
            (health.shard.epoch.to_string(), health.shard.epoch.0)
        })
        .column("STATE", "state", |health| health.state())
        .column("MARKS", "marks", |health| {
            let marks = marks_of(cluster, health.shard);
            (dash(&marks.join(", ")), marks)
        })
        .wide("TERM", "term", |health| led(health, |s| s.term))
        .wide("COMMITTED", "committed", |health| led(health, |s| s.committed))
        .wide("DELETED", "deleted", |health| {
            health
                .deleted
                .map(|(count, _)| (marked(count, health.is_estimate), count))
        })
        .wide("DELETED SIZE", "deletedBytes", |health| {
            health
                .deleted
                .map(|(_, bytes)| (marked(size(bytes), health.is_estimate), bytes))
        })
        .wide("LANES", "lanes", |health| {
            let lane = |node| {
                let held = &cluster.answered.get(&node)?.replicas;
                let found = held.binary_search_by_key(&health.shard.id, |replica| replica.shard.id);
                Some(held[found.ok()?].lane)
            };
            let lanes = Vec::from_iter(health.shard.replicas.iter().map(|replica| lane(replica.node)));
            let texts = lanes
                .iter()
                .map(|lane| lane.map_or_else(|| "-".to_owned(), |lane| lane.to_string()));
            (Vec::from_iter(texts).join(","), json!(lanes))
        })
        .json("estimated", |health| health.is_estimate)
        .json_order(&[
            "shard",
            "service",
            "start",
            "end",
            "epoch",
            "leader",
            "replicas",
            "bytes",
            "entities",
            "requestsPerSecond",
            "term",
            "committed",
            "lag",
            "state",
            "marks",
        ])
}

/// The shards as JSON and as a table.
#[cfg(test)]
pub(crate) fn of(cluster: &Cluster) -> (Vec<Value>, String) {
    let listing = listing(cluster).with(cluster.in_order());
    (listing.items().to_vec(), listing.text())
}

pub(crate) async fn list_shards(
    env: &Environment,
    service: Option<String>,
    node: Option<String>,
    problem: bool,
    limit: Limit,
) -> Ended {
    let cluster = Cluster::ask(env).await?;
    let node = node
        .map(|node| find_node(&cluster, &node).map(|info| info.id))
        .transpose()?;
    let mut listing = listing(&cluster);
    listing.about = cluster.envelope();
    let shards = cluster.in_order();
    if let Some(service) = &service
        && !shards.iter().any(|health| service_of(health.shard) == *service)
    {
        // A name that is misspelt is no service without problems.
        cluster.services.find(service)?;
    }
    let mut states = Vec::new();
    for health in shards {
        let shard = health.shard;
        let wanted = service.as_ref().is_none_or(|service| service_of(shard) == *service)
            && node.is_none_or(|node| shard.replica_on(node).is_some())
            && (!problem || health.state() != "ok");
        if wanted {
            states.push(health.state());
            listing.push(&health);
        }
    }
    let ended = env.print_summed_up(&mut listing, limit, &summary("shard", &states))?;
    cluster.say_who_is_missing(env);
    Ok(ended)
}

pub(crate) fn show_shard(env: &Environment, cluster: &Cluster, health: &ShardHealth<'_>) -> Ended {
    let shard = health.shard;
    if env.wants_document() {
        let mut value = listing(cluster).item(health);
        value["schema"] = "isx.shard.show/1".into();
        return env.print_json(&value);
    }
    if env.format() == Format::Name {
        return env.print_name(&shard.id.to_string());
    }
    let (start, end) = bounds(&shard.range);
    let leader = health
        .leader
        .map_or_else(|| "none".to_owned(), |(node, _)| cluster.node_name(node));
    let mut text = format!(
        "{}  {}  [{start} .. {end})   epoch {}   leader {leader}   {}\n",
        shard.id,
        service_of(shard),
        shard.epoch,
        health.state()
    );
    if let Some((_, status)) = health.leader {
        text += &format!(
            "{} entities   {}   {} req/s   term {}   committed {}\n",
            marked(status.entities, health.is_estimate),
            marked(size(status.bytes), health.is_estimate),
            status.requests_per_s,
            status.term,
            status.committed
        );
    }
    let last = health.leader.map(|(_, leader)| leader.committed);
    let told = |replica: &ReplicaDescriptor| {
        let found = cluster.answered.get(&replica.node)?;
        found.replicas.iter().find(|status| status.shard.id == shard.id)
    };
    let listing = Listing::new("")
        .kept(&["STATE", "BEHIND"])
        .column("NODE", "", |replica: &ReplicaDescriptor| {
            cluster.node_name(replica.node)
        })
        .column("REPLICA", "", |replica| replica.id.to_string())
        .column("STATE", "", |replica| match told(replica) {
            Some(status) => status.state.clone(),
            None if cluster.is_in_lost_lane(replica.node, shard.id) => "lane lost".to_owned(),
            None => "no answer".to_owned(),
        })
        .column("TERM", "", |replica| told(replica).map(|s| s.term))
        .column("LAST", "", |replica| told(replica).map(|s| s.last_index))
        .column("COMMITTED", "", |replica| told(replica).map(|s| s.committed))
        .column("APPLIED", "", |replica| told(replica).map(|s| s.applied))
        .column("BEHIND", "", |replica| {
            Some(last?.saturating_sub(told(replica)?.applied))
        })
        .with(&shard.replicas);
    env.print_above(&text, &listing)
}
