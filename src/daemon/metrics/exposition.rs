//! Everything that a node tells to who monitors it.
use std::collections::BTreeMap;

use super::text::{Format, Text, seconds};
use super::{Histogram, OUTCOMES, Requests, handlers, process};
use bytes::Bytes;
use isx_health::findings::Finding;
use isx_protocol::hello::PROTOCOL_NEWEST;
use isx_protocol::inbox::HandlerStats;
use isx_protocol::lanes::LaneStatus;
use isx_protocol::request::{NodeStatus, ReplicaStatus, Response};

/// The status has them among its counters.
const ELECTIONS: &str = "shell.elections";

/// Where the figures are.
pub(crate) struct Sources<'a> {
    pub(crate) status: &'a NodeStatus,
    pub(crate) requests: &'a Requests,
    pub(crate) handlers: &'a [HandlerStats],
    /// By service: its bytes in the shards that this node leads, and its quota.
    pub(crate) services: &'a BTreeMap<String, (u64, Option<u64>)>,
    /// When the operator's certificate for the gateway ends. Unit: ms since 1970.
    pub(crate) gateway_ends_ms: Option<u64>,
    /// Waits of requests for their turn.
    pub(crate) queue: &'a Histogram,
    pub(crate) log_sync: &'a Histogram,
    pub(crate) checkpoint: &'a Histogram,
    /// When the authority's certificate ends. Unit: ms since 1970.
    pub(crate) authority_ends_ms: u64,
    /// Connections of callers with a certificate.
    pub(crate) clients: usize,
    pub(crate) snapshot_bytes: u64,
    pub(crate) shards_without_quorum: usize,
    /// What callers hold of the node, each with its name and what it is.
    pub(crate) held: &'a [(&'static str, &'static str, usize)],
}

/// The answer for `/metrics`.
pub(crate) fn exposition(sources: &Sources<'_>, format: Format) -> Response {
    let status = sources.status;
    let mut text = Text::new(status.name.clone(), format);
    text.family(
        "isx_build_info",
        "gauge",
        "Always 1. The label `version` is the version of isxd.",
    );
    text.sample("isx_build_info", &[("version", &status.version)], 1);
    text.gauge(
        "isx_protocol_version",
        "The newest protocol version that this node supports.",
        PROTOCOL_NEWEST,
    );
    let levels = status.levels;
    text.gauge(
        "isx_feature_level",
        "The cluster's active feature level, as seen by this node.",
        levels.active,
    );
    text.gauge(
        "isx_feature_level_supported",
        "The highest feature level that this node supports.",
        levels.supported,
    );
    text.counter(
        "isx_snapshot_sent_bytes_total",
        "Bytes of snapshots sent to other nodes.",
        sources.snapshot_bytes,
    );
    requests(&mut text, sources);
    for (name, help, held) in sources.held {
        text.gauge(name, help, held);
    }
    text.gauge(
        "isx_clients",
        "Open connections of clients that have presented a certificate.",
        sources.clients,
    );
    disk(&mut text, sources);
    shards(&mut text, status);
    lanes(&mut text, status);
    text.gauge(
        "isx_shards_without_quorum",
        "Shards of the whole cluster for which this node cannot reach a majority of voters, including idle shards. Quarantined replicas count as reachable.",
        sources.shards_without_quorum,
    );
    let name = "isx_backup_age_seconds";
    text.family(
        name,
        "gauge",
        "Age of the last complete backup, or of a cluster that has none, on the nodes that hold the directory.",
    );
    if let Some(cut_ms) = status.backups.last_ms.or(status.backups.expected_ms) {
        text.sample(name, &[], status.wall_ms.saturating_sub(cut_ms) / 1_000);
    }
    for (name, time_ms, help) in [
        (
            "isx_backup_lag_seconds",
            status.backups.restorable_ms,
            "Age of the latest time that the continuous backup can restore, on the nodes that hold the directory.",
        ),
        (
            "isx_standby_lag_seconds",
            status.backups.standby_ms,
            "Age of a standby's data, on the nodes that hold the directory.",
        ),
    ] {
        text.family(name, "gauge", help);
        if let Some(time_ms) = time_ms {
            text.sample(name, &[], status.wall_ms.saturating_sub(time_ms) / 1_000);
        }
    }
    services(&mut text, sources);
    messages(&mut text, status);
    handlers::write(&mut text, sources.handlers, status.wall_ms);
    peers(&mut text, status);
    text.family(
        "isx_certificate_not_after_timestamp_seconds",
        "gauge",
        "When a certificate expires, in Unix time. The label `certificate` is node, authority or gateway.",
    );
    for (of, ends_ms) in [
        ("node", status.certificate_ends_ms),
        ("authority", sources.authority_ends_ms),
    ]
    .into_iter()
    .chain(sources.gateway_ends_ms.map(|ends_ms| ("gateway", ends_ms)))
    {
        let ends = ends_ms as f64 / 1e3;
        text.sample(
            "isx_certificate_not_after_timestamp_seconds",
            &[("certificate", of)],
            ends,
        );
    }
    text.gauge(
        "isx_findings",
        "Problems that this node reports to `isxctl health`.",
        status.findings.len(),
    );
    process::tell(&mut text, status.wall_ms.saturating_sub(status.uptime_ms));
    Response::Metrics(text.finish())
}

/// The findings of the whole cluster, which the gateway adds to the node's own metrics.
pub(crate) fn findings(node: &str, found: &[Finding], format: Format) -> Bytes {
    const NAME: &str = "isx_health_findings";
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for finding in found {
        *counts.entry((finding.code, finding.severity.label())).or_default() += 1;
    }
    let mut text = Text::new(node.to_owned(), format);
    text.family(
        NAME,
        "gauge",
        "The findings of `isxctl health` as this node sees the cluster, by `code` and `severity`.",
    );
    for ((code, severity), count) in counts {
        text.sample(NAME, &[("code", code), ("severity", severity)], count);
    }
    text.finish()
}

fn requests(text: &mut Text, sources: &Sources<'_>) {
    let Requests {
        by_service, by_outcome, ..
    } = sources.requests;
    let all = || {
        let of_service = by_service
            .iter()
            .flat_map(|(service, known)| known.iter().map(move |series| (service, series)));
        of_service.flat_map(|(service, &(verb, series))| {
            let outcomes = OUTCOMES.iter().zip(&by_outcome[series.0]);
            let outcomes = outcomes.filter(|(_, histogram)| histogram.count() > 0);
            outcomes.map(move |(outcome, histogram)| {
                let labels = [("service", &**service), ("verb", verb), ("outcome", *outcome)];
                (labels, histogram)
            })
        })
    };
    text.family(
        "isx_requests_total",
        "counter",
        "Answered requests, by `service`, `verb` and `outcome`.",
    );
    for (labels, histogram) in all() {
        text.sample("isx_requests_total", &labels, histogram.count());
    }
    // A labelled series appears with its first request, which `rate` then misses. This one starts at zero.
    text.counter(
        "isx_request_failures_total",
        "Requests whose outcome is failed or unknown.",
        sources.requests.failures(),
    );
    let name = "isx_request_duration_seconds";
    text.family(
        name,
        "histogram",
        "Time from a request's arrival to its answer, by `service`, `verb` and `outcome`.",
    );
    for (labels, histogram) in all() {
        text.histogram(name, &labels, histogram);
    }
    let name = "isx_queue_duration_seconds";
    text.family(
        name,
        "histogram",
        "Time that requests waited in the queue before the node began to serve them.",
    );
    text.histogram(name, &[], sources.queue);
}

fn services(text: &mut Text, sources: &Sources<'_>) {
    let name = "isx_service_bytes";
    text.family(
        name,
        "gauge",
        "Size of each `service` in the shards that this node leads, as its quota counts it.",
    );
    for (service, &(bytes, _)) in sources.services {
        text.sample(name, &[("service", service)], bytes);
    }
    let name = "isx_service_quota_bytes";
    text.family(
        name,
        "gauge",
        "The quota of each `service` that has one. It limits the sum of isx_service_bytes over all nodes.",
    );
    for (service, quota) in sources
        .services
        .iter()
        .filter_map(|(service, (_, quota))| Some((service, (*quota)?)))
    {
        text.sample(name, &[("service", service)], quota);
    }
}

fn disk(text: &mut Text, sources: &Sources<'_>) {
    let status = sources.status;
    let name = "isx_log_sync_duration_seconds";
    text.family(name, "histogram", "Time to write and sync a batch of log entries.");
    text.histogram(name, &[], sources.log_sync);
    let name = "isx_checkpoint_duration_seconds";
    text.family(name, "histogram", "Time to write a checkpoint of the state file.");
    text.histogram(name, &[], sources.checkpoint);
    text.gauge(
        "isx_log_sync_slowest_seconds",
        "The longest sync of the log in the last few seconds, including one that is still running.",
        seconds(status.log_sync_us),
    );
    text.gauge("isx_store_bytes", "Size of this node's data files.", status.store_bytes);
    text.gauge(
        "isx_disk_free_bytes",
        "Free space on the file system of the data directory.",
        status.disk_free_bytes,
    );
    text.gauge(
        "isx_disk_size_bytes",
        "Size of the file system of the data directory, or 0 if it is unknown.",
        status.disk_total_bytes,
    );
}

fn shards(text: &mut Text, status: &NodeStatus) {
    let mut states: BTreeMap<&str, usize> = ["leader", "follower", "candidate", "learner"]
        .map(|state| (state, 0))
        .into();
    for replica in &status.replicas {
        *states.entry(&replica.state).or_default() += 1;
    }
    text.family(
        "isx_replicas",
        "gauge",
        "Replicas on this node, by `state`, such as leader or follower.",
    );
    for (state, count) in states {
        text.sample("isx_replicas", &[("state", state)], count);
    }
    let leaderless = status
        .replicas
        .iter()
        .filter(|replica| replica.leaderless_ms.is_some())
        .count();
    let elections = status.counters.iter().find(|(name, _)| name == ELECTIONS);
    text.counter(
        "isx_elections_total",
        "Elections that replicas on this node have started.",
        elections.map_or(0, |(_, count)| *count),
    );
    text.gauge(
        "isx_replicas_leaderless",
        "Replicas on this node that have no leader.",
        leaderless,
    );
    let led = || status.replicas.iter().filter(|replica| replica.state == "leader");
    // Of the leaders only: the sum over the nodes is the cluster's.
    let sum = |of: fn(&ReplicaStatus) -> u64| led().map(of).sum::<u64>();
    text.gauge(
        "isx_entities",
        "Entities in the shards that this node leads; an estimate until a split shard is recounted.",
        sum(|replica| replica.entities),
    );
    text.gauge(
        "isx_entities_bytes",
        "Size of the keys and documents in the shards that this node leads.",
        sum(|replica| replica.bytes),
    );
    let lag = led().flat_map(|replica| {
        replica
            .matched
            .iter()
            .map(|(_, matched)| replica.last_index.saturating_sub(*matched))
    });
    text.gauge(
        "isx_follower_lag_entries",
        "The most log entries by which a follower lags in a shard that this node leads.",
        lag.max().unwrap_or(0),
    );
    let unapplied = status
        .replicas
        .iter()
        .map(|replica| replica.committed.saturating_sub(replica.applied));
    text.gauge(
        "isx_apply_lag_entries",
        "The most committed log entries that a replica on this node has yet to apply.",
        unapplied.max().unwrap_or(0),
    );
}

fn lanes(text: &mut Text, status: &NodeStatus) {
    let mut gauge = |name: &str, help: &str, value: fn(&LaneStatus) -> f64| {
        text.family(name, "gauge", help);
        for lane in &status.lanes {
            text.sample(name, &[("lane", &lane.lane.to_string())], value(lane));
        }
    };
    gauge(
        "isx_lane_busy_ratio",
        "The share of the last ten seconds in which each `lane` ran or waited for a CPU, on nodes with several lanes.",
        |lane| lane.busy_percent as f64 / 100.0,
    );
    gauge(
        "isx_lane_replicas",
        "Replicas in each `lane`, on nodes with several lanes.",
        |lane| lane.replicas as f64,
    );
}

/// What the status has of messages, each with its name here and what a unit of it is.
const MESSAGES: [(&str, &str, &str, f64); 4] = [
    (
        "messages_outstanding",
        "isx_messages_pending",
        "Messages that their receivers have not applied.",
        1.0,
    ),
    (
        "messages_parked_pairs",
        "isx_messages_parked_pairs",
        "Pairs of entities whose messages are parked.",
        1.0,
    ),
    (
        "messages_tentative",
        "isx_messages_tentative",
        "Open reservations.",
        1.0,
    ),
    (
        "messages_oldest_ms",
        "isx_messages_oldest_seconds",
        "How long the oldest pending message has waited.",
        1e3,
    ),
];

fn messages(text: &mut Text, status: &NodeStatus) {
    for (of, name, help, per_unit) in MESSAGES {
        text.gauge(name, help, status.counter(of) as f64 / per_unit);
    }
    let name = "isx_events_total";
    text.family(
        name,
        "counter",
        "Internal events since the node started. The label `event` has the names that `isxctl node show` uses.",
    );
    // Those of messages go up and down; so does the number of tasks.
    let counts = |event: &str| {
        event != ELECTIONS
            && event != "shell.tasks"
            && !MESSAGES.iter().any(|row| row.0 == event)
            && event != "messages_per_s"
    };
    for (event, count) in status.counters.iter().filter(|(event, _)| counts(event)) {
        text.sample(name, &[("event", event)], count);
    }
}

fn peers(text: &mut Text, status: &NodeStatus) {
    let connected = status.peers.iter().filter(|peer| peer.connected).count();
    text.family(
        "isx_peers",
        "gauge",
        "Other nodes that this node watches, by `state`: connected or silent.",
    );
    for (state, count) in [("connected", connected), ("silent", status.peers.len() - connected)] {
        text.sample("isx_peers", &[("state", state)], count);
    }
}
