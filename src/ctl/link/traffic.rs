//! Where requests go: the samples of all nodes, added up.
use std::collections::BTreeMap;
use std::time::Duration;

use super::Cluster;
use crate::environment::Environment;
use crate::render::shell::command;
use isx_client::Client;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::inspection::{Inspected, SAMPLES_KEPT_S, SLOT_S, Topic, Traffic, Usage};
use isx_protocol::key::Position;
use isx_protocol::units::SpanRange;
use isx_protocol::waits::some_of;

/// How far back samples can be asked for.
pub(crate) const LAST: SpanRange = SpanRange::new(SLOT_S as u64 * 1_000, SAMPLES_KEPT_S as u64 * 1_000);

/// No shard with fewer requests is hot. Unit: requests per second.
const HOT_FROM: f64 = 20.0;
/// A hot shard has so many times the mean of the other shards of its service.
const HOT_TIMES: f64 = 3.0;

/// Amounts per second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Rate {
    pub(crate) requests: f64,
    pub(crate) writes: f64,
    pub(crate) bytes: f64,
    took_us: f64,
}

impl Rate {
    fn add(&mut self, usage: Usage, span_ms: u64) {
        let per_s = |sum: u64| sum as f64 * 1_000.0 / span_ms.max(1_000) as f64;
        self.requests += per_s(usage.requests);
        self.writes += per_s(usage.writes);
        self.bytes += per_s(usage.bytes);
        self.took_us += per_s(usage.took_us);
    }

    /// The mean time of a request; `None` without any. Unit: us.
    pub(crate) fn mean_us(&self) -> Option<u64> {
        (self.requests > 0.0).then(|| (self.took_us / self.requests) as u64)
    }
}

/// The traffic of a cluster, as far as its nodes sample it.
#[derive(Default)]
pub(crate) struct Load {
    /// As each node reported it.
    pub(crate) told: BTreeMap<NodeId, Traffic>,
    /// By the node that the caller asked.
    pub(crate) nodes: BTreeMap<NodeId, Rate>,
    pub(crate) shards: BTreeMap<ShardId, Rate>,
    pub(crate) entities: BTreeMap<Position, Rate>,
    /// Nodes that take no samples.
    blind: Vec<String>,
}

/// Why a shard is hot.
pub(crate) enum Heat<'a> {
    /// It is not.
    Even,
    /// Half of its requests or more are for this entity, which no split can share out.
    Key(&'a Position),
    /// Its requests are for many entities.
    Shard,
}

impl Heat<'_> {
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Heat::Even => "even",
            Heat::Key(_) => "hot key",
            Heat::Shard => "hot shard",
        }
    }

    /// What helps.
    pub(crate) fn next(&self, shard: ShardId) -> Option<String> {
        match self {
            Heat::Even => None,
            Heat::Key(_) => Some("spread the entity over several keys, or cache it: no split helps".to_owned()),
            Heat::Shard => Some(command!("isxctl shard split {} --by load", shard)),
        }
    }
}

impl Load {
    pub(crate) async fn ask(cluster: &mut Cluster, client: &Client, last: Duration) -> Self {
        let last_s = last.as_secs() as u32;
        let mut this = Self::default();
        for (node, answer) in cluster.inspect(client, Topic::Traffic { last_s }).await {
            match answer {
                Inspected::Traffic(Some(traffic)) => this.add(node, traffic),
                _ => this.blind.push(cluster.node_name(node)),
            }
        }
        this
    }

    pub(crate) fn add(&mut self, node: NodeId, traffic: Traffic) {
        let own = self.nodes.entry(node).or_default();
        for shard in &traffic.shards {
            own.add(shard.usage, traffic.span_ms);
            self.shards
                .entry(shard.shard)
                .or_default()
                .add(shard.usage, traffic.span_ms);
        }
        for (position, usage) in &traffic.entities {
            self.entities
                .entry(position.clone())
                .or_default()
                .add(*usage, traffic.span_ms);
        }
        self.told.insert(node, traffic);
    }

    /// On standard error: whose requests are not in it.
    pub(crate) fn say_what_is_missing(&self, env: &Environment, cluster: &Cluster) {
        cluster.say_who_is_missing(env);
        if !self.blind.is_empty() {
            env.say(&format!(
                "not counted, as `telemetry.sampling` is off there: {}",
                some_of(&self.blind)
            ));
        }
    }

    pub(crate) fn of_shard(&self, shard: ShardId) -> Rate {
        self.shards.get(&shard).copied().unwrap_or_default()
    }

    /// A shard's busiest entity, and its share of the shard's requests. Unit: percent.
    pub(crate) fn top_entity(&self, cluster: &Cluster, shard: ShardId) -> Option<(&Position, u64)> {
        let range = &cluster.shards.get(&shard)?.range;
        let within = self
            .entities
            .range(Position::new(range.service(), "")..Position::end_of(range.service()))
            .filter(|(key, _)| range.contains(key));
        let (key, rate) = within.max_by(|a, b| a.1.requests.total_cmp(&b.1.requests))?;
        Some((
            key,
            (100.0 * rate.requests / self.of_shard(shard).requests)
                .min(100.0)
                .round() as u64,
        ))
    }

    pub(crate) fn heat(&self, cluster: &Cluster, shard: ShardId) -> Heat<'_> {
        let own = self.of_shard(shard).requests;
        let Some(service) = cluster
            .shards
            .get(&shard)
            .map(|shard| shard.range.service())
            .filter(|_| own >= HOT_FROM)
        else {
            return Heat::Even;
        };
        let others = cluster
            .shards
            .values()
            .filter(|other| other.range.service() == service && other.id != shard);
        let others: Vec<f64> = others.map(|other| self.of_shard(other.id).requests).collect();
        let stands_out = !others.is_empty() && own * others.len() as f64 >= HOT_TIMES * others.iter().sum::<f64>();
        let limit = cluster.services.find(service).map_or(0, |info| info.sizes.split_load);
        match self.top_entity(cluster, shard) {
            Some((key, 50..)) => Heat::Key(key),
            _ if stands_out || limit > 0 && own > limit as f64 => Heat::Shard,
            _ => Heat::Even,
        }
    }
}

/// A rate for people and for programs: whole from ten on, else to a tenth.
pub(crate) fn per_second(rate: f64) -> (String, f64) {
    let rounded = if rate < 10.0 {
        (rate * 10.0).round() / 10.0
    } else {
        rate.round()
    };
    (rounded.to_string(), rounded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::sample;
    use isx_protocol::inspection::ShardTraffic;

    /// The verdict on `s-1`, from requests in ten seconds: of `s-1`, of its busiest key, and of `s-2`.
    fn verdict(own: u64, key: u64, other: u64) -> &'static str {
        let usage = |requests| Usage {
            requests,
            ..Usage::default()
        };
        let shard = |id, requests| ShardTraffic {
            shard: ShardId(id),
            usage: usage(requests),
            slots: Vec::new(),
        };
        let traffic = Traffic {
            span_ms: 10_000,
            shards: vec![shard(1, own), shard(2, other)],
            entities: vec![
                (Position::new("campaign", "a"), usage(key)),
                (Position::new("campaign", "z"), usage(other)),
            ],
        };
        let mut load = Load::default();
        load.add(NodeId(1), traffic);
        load.heat(&sample::cluster(), ShardId(1)).word()
    }

    #[test]
    fn a_shard_is_hot_by_one_key_or_beside_its_neighbours() {
        assert_eq!(verdict(1_000, 10, 900), "even");
        assert_eq!(verdict(1_000, 10, 100), "hot shard");
        assert_eq!(verdict(1_000, 600, 900), "hot key");
        assert_eq!(verdict(100, 100, 0), "even", "too few requests to matter");
    }
}
