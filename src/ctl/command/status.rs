//! `isxctl status`: how the cluster is, on one screen.
use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::command::health::findings::{self, Finding, Severity};
use crate::command::node::view::disk_used;
use crate::environment::{Ended, Environment};
use crate::exit;
use crate::link::{Amount, Cluster, Messages, ShardHealth, marked, membership};
use crate::operation::view::{in_short, view_json};
use crate::operation::watch::under_way;
use crate::render::shell::{Typed, command};
use crate::render::text::{counted, millis, size, span, timestamp};
use isx_protocol::id::NodeId;
use isx_protocol::inspection::NodeLoad;
use isx_protocol::op::OpView;
use isx_protocol::schema::index;
use isx_protocol::waits::some_of;

/// What the screen says, put together from the nodes that answered.
struct Screen<'a> {
    typed: &'a Typed,
    cluster: &'a Cluster,
    shards: Vec<ShardHealth<'a>>,
    findings: Vec<Finding>,
    /// Operations that are not over; `None` where the directory did not say.
    work: Option<&'a [OpView]>,
    /// Entries of indexes are not among them.
    entities: Amount,
    bytes: Amount,
    requests_per_s: Amount,
    /// Files of the nodes that answered.
    store_bytes: Amount,
    messages: Messages,
}

pub(crate) async fn run(env: &Environment, exit_code: bool) -> Ended {
    let (cluster, work) = tokio::join!(Cluster::ask_with_handlers(env), under_way(env));
    let cluster = cluster?;
    let screen = Screen::new(&env.global.typed, &cluster, work.as_deref());
    if env.wants_document() {
        env.print_json(&screen.json())?;
    } else {
        env.print(&screen.text())?;
    }
    cluster.say_what_is_stale(env);
    let worst = screen.worst();
    Ok(if exit_code {
        findings::exit_code(worst)
    } else {
        exit::OK
    })
}

/// The screen as JSON and as text, where no operation is under way.
#[cfg(test)]
pub(crate) fn of(cluster: &Cluster) -> (Value, String) {
    both(&Typed::default(), cluster, Some(&[]))
}

/// The screen as JSON and as text.
pub(crate) fn both(typed: &Typed, cluster: &Cluster, work: Option<&[OpView]>) -> (Value, String) {
    let screen = Screen::new(typed, cluster, work);
    (screen.json(), screen.text())
}

impl<'a> Screen<'a> {
    fn new(typed: &'a Typed, cluster: &'a Cluster, work: Option<&'a [OpView]>) -> Self {
        let shards = cluster.in_order();
        let is_index = |health: &&ShardHealth<'_>| index::parts(health.shard.range.service()).is_some();
        let store = cluster.answered.values().map(|status| status.store_bytes).sum();
        Self {
            typed,
            findings: findings::findings(typed, cluster, work),
            entities: Amount::sum(shards.iter().filter(|s| !is_index(s)).map(|s| s.held(|r| r.entities))),
            bytes: Amount::sum(shards.iter().map(|shard| shard.held(|r| r.bytes))),
            requests_per_s: Amount::sum(shards.iter().map(|shard| shard.led(|r| r.requests_per_s))),
            store_bytes: match cluster.silent.is_empty() {
                true => Amount::Exactly(store),
                false => Amount::at_least(store),
            },
            messages: cluster.messages(),
            cluster,
            shards,
            work,
        }
    }

    fn worst(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }

    /// The time and the age of the last backup.
    fn last_backup(&self) -> Option<(u64, u64)> {
        self.latest_time(|times| times.last_ms)
    }

    /// The latest time that any node reports, and its age.
    fn latest_time(&self, time: fn(isx_protocol::request::BackupTimes) -> Option<u64>) -> Option<(u64, u64)> {
        let known = self.cluster.answered.values().filter_map(|status| {
            let cut_ms = time(status.backups)?;
            Some((cut_ms, status.wall_ms.saturating_sub(cut_ms)))
        });
        known.max()
    }

    fn is_estimate(&self) -> bool {
        self.shards.iter().any(|shard| shard.is_estimate)
    }

    fn in_state(&self, state: &str) -> usize {
        self.shards.iter().filter(|shard| shard.state() == state).count()
    }

    /// Nodes that may be lost; `None` where no shard is known.
    fn tolerance(&self) -> Option<i64> {
        self.shards.iter().map(ShardHealth::tolerance).min()
    }

    /// Zones that may be lost.
    fn zone_tolerance(&self) -> Option<usize> {
        self.shards
            .iter()
            .map(|health| self.cluster.zone_tolerance(health))
            .min()
    }

    fn json(&self) -> Value {
        let cluster = self.cluster;
        let mut value = json!({"schema": "isx.status/1"});
        for (name, part) in cluster.envelope() {
            value[name] = part;
        }
        let listing = findings::listing();
        let findings: Vec<Value> = self.findings.iter().map(|finding| listing.item(finding)).collect();
        let directory = cluster.directory();
        let rest = json!({
            "cluster": cluster.name, "health": Severity::word(self.worst()), "findings": findings,
            "tolerance": {"nodes": self.tolerance(), "zones": self.zone_tolerance()},
            "load": Limits::of(cluster).json(cluster),
            "nodes": {"total": cluster.members(), "up": cluster.answered.len()},
            "shards": {"total": self.shards.len(), "noQuorum": self.in_state("no quorum"), "electing": self.in_state("electing"),
                       "underReplicated": self.in_state("under-replicated"), "catchingUp": self.in_state("catching up")},
            // Numbers are null where no node could say them, and too small where `complete` is false.
            "data": {"entities": self.entities, "bytes": self.bytes, "storeBytes": self.store_bytes,
                     "complete": self.entities.is_exact() && self.bytes.is_exact() && self.store_bytes.is_exact(),
                     "estimated": self.is_estimate()},
            "traffic": {"perSecond": self.requests_per_s, "complete": self.requests_per_s.is_exact()},
            "messages": messages_json(&self.messages),
            "lastBackup": self.last_backup().map(|(cut_ms, age_ms)| json!({"time": timestamp(cut_ms), "ageMs": age_ms})),
            "continuousBackup": self.latest_time(|times| times.restorable_ms).map(|(time_ms, lag_ms)| json!({"time": timestamp(time_ms), "lagMs": lag_ms})),
            "standby": self.latest_time(|times| times.standby_ms).map(|(time_ms, lag_ms)| json!({"time": timestamp(time_ms), "lagMs": lag_ms})),
            "work": self.work.map(|work| work.iter().map(view_json).collect::<Vec<_>>()),
            "directoryLeader": cluster.leads_directory().map(|node| cluster.node_name(node)),
            "directoryLeaderlessMs": directory.and_then(|health| health.leaderless_ms),
        });
        if let (Some(value), Value::Object(rest)) = (value.as_object_mut(), rest) {
            value.extend(rest);
        }
        value
    }

    fn text(&self) -> String {
        let cluster = self.cluster;
        let versions = cluster.answered.values().map(|status| status.version.as_str());
        let versions: BTreeSet<&str> = versions.collect();
        let mut text = format!(
            "cluster   {}   isx {}   {}, {} of {} nodes answered\n",
            cluster.name,
            versions.into_iter().collect::<Vec<_>>().join(", "),
            timestamp(cluster.as_of_ms),
            cluster.answered.len(),
            cluster.members()
        );
        let word = Severity::word(self.worst());
        text += &match &self.findings[..] {
            [] => format!("health    {word}\n"),
            [one] => format!("health    {word}  {}  {}\n", one.code, one.what),
            more => format!("health    {word}  {} findings, below\n", more.len()),
        };
        text += &match self.tolerance() {
            None => "tolerance unknown: no shard is known\n".to_owned(),
            Some(i64::MIN..0) => "tolerance writes to some shards are refused: too few replicas are up\n".to_owned(),
            Some(0) => "tolerance no further node may be lost without refusing writes\n".to_owned(),
            Some(nodes) => format!(
                "tolerance can lose {} or {} without refusing writes\n",
                counted(nodes as usize, "more node"),
                counted(self.zone_tolerance().unwrap_or(0), "whole zone")
            ),
        };
        text += &nodes_line(cluster);
        text += &self.shards_line();
        text += &self.data_lines();
        text += &messages_line(&self.messages);
        text += &Limits::of(cluster).line(cluster);
        text += &uptime_line(cluster);
        if let Some((cut_ms, age_ms)) = self.last_backup() {
            text += &format!("backup    {} old, from {}\n", span(age_ms), timestamp(cut_ms));
        }
        if let Some((time_ms, lag_ms)) = self.latest_time(|times| times.restorable_ms) {
            text += &format!("follow    {} behind, at {}\n", span(lag_ms), timestamp(time_ms));
        }
        if let Some((time_ms, lag_ms)) = self.latest_time(|times| times.standby_ms) {
            text += &format!(
                "standby   {} behind, at {}; not serving\n",
                span(lag_ms),
                timestamp(time_ms)
            );
        }
        text + &directory_line(cluster) + &self.work_lines() + &self.finding_lines()
    }

    fn shards_line(&self) -> String {
        let services = self.shards.iter().map(|shard| shard.shard.range.service());
        // Indexes have shards of their own, and are listed by `index list`.
        let is_one = |service: &&str| !service.is_empty() && index::parts(service).is_none();
        let services: BTreeSet<&str> = services.filter(is_one).collect();
        let mut text = format!(
            "shards    {} in {} and the directory: no quorum {}, electing {}, under-replicated {}, catching up {}",
            self.shards.len(),
            counted(services.len(), "service"),
            self.in_state("no quorum"),
            self.in_state("electing"),
            self.in_state("under-replicated"),
            self.in_state("catching up")
        );
        for state in ["starting", "closing", "unknown"] {
            match self.in_state(state) {
                0 => {}
                n => text += &format!(", {state} {n}"),
            }
        }
        text + "\n"
    }

    fn data_lines(&self) -> String {
        let whose = match self.cluster.silent.len() {
            0 => "all nodes".to_owned(),
            _ => format!("{} of {} nodes", self.cluster.answered.len(), self.cluster.members()),
        };
        let held = match self.entities {
            Amount::Unknown => "unknown: no shard has a leader that answers".to_owned(),
            entities => format!(
                "{} entities, {}",
                entities.text(|n| marked(n, self.is_estimate())),
                self.bytes.text(|n| marked(size(n), self.is_estimate()))
            ),
        };
        let files = size(self.store_bytes.known().unwrap_or_default());
        let rate = match self.requests_per_s {
            Amount::Unknown => "unknown".to_owned(),
            rate => format!("{} req/s", rate.text(|n| n.to_string())),
        };
        format!("data      {held}; files of {whose} {files}\ntraffic   {rate}\n")
    }

    fn work_lines(&self) -> String {
        let Some(work) = self.work else {
            return "work      not known: the directory does not answer\n".to_owned();
        };
        let mut text: String = work
            .iter()
            .take(SHOWN_MAX)
            .map(|shown| format!("work      {}\n", in_short(shown)))
            .collect();
        if work.len() > SHOWN_MAX {
            text += &format!("work      and {} operations more\n", work.len() - SHOWN_MAX);
        }
        text
    }

    fn finding_lines(&self) -> String {
        let mut text = String::new();
        if self.findings.len() > 1 {
            for finding in self.findings.iter().take(SHOWN_MAX) {
                text += &format!("finding   {}  {}\n", finding.code, finding.what);
            }
            if self.findings.len() > SHOWN_MAX {
                text += &format!("finding   and {} more\n", self.findings.len() - SHOWN_MAX);
            }
        }
        text + &self.typed.here(&match self.findings.first() {
            None => "next      isxctl shard list        isxctl node list\n".to_owned(),
            Some(worst) => command!("next      isxctl why {}        isxctl health\n", worst.code),
        })
    }
}

fn nodes_line(cluster: &Cluster) -> String {
    let down = cluster.down().map(|(node, _)| match cluster.silent_for_ms(node) {
        Some(ms) => format!("{}, {}", cluster.node_name(node), span(ms)),
        None => cluster.node_name(node),
    });
    let down: Vec<String> = down.collect();
    let (all, up) = (cluster.members(), cluster.answered.len());
    let mut text = format!("nodes     {all}: up {up}, down {}", down.len());
    if !down.is_empty() {
        text += &format!(" ({})", first_of(down).join("; "));
    }
    let special = cluster.nodes.iter().filter_map(|node| {
        let standing = membership(cluster, node);
        (standing != "active").then(|| format!("{} {}", node.name, standing.trim_start_matches("active, ")))
    });
    text.extend(first_of(special.collect()).iter().map(|part| format!("; {part}")));
    text + "\n"
}

/// What fits a line, whatever the size of the cluster.
fn first_of(mut parts: Vec<String>) -> Vec<String> {
    if parts.len() > SHOWN_MAX {
        let more = parts.split_off(SHOWN_MAX - 1).len();
        parts.push(format!("{more} more"));
    }
    parts
}

/// In a large cluster, the nodes that started last.
fn uptime_line(cluster: &Cluster) -> String {
    let mut nodes: Vec<(NodeId, u64)> = cluster
        .answered
        .iter()
        .map(|(&node, status)| (node, status.uptime_ms))
        .collect();
    if nodes.len() > 4 {
        nodes.sort_by_key(|&(_, ms)| ms);
    }
    let nodes = nodes
        .iter()
        .map(|&(node, ms)| format!("{} {}", cluster.node_name(node), span(ms)));
    format!("uptime    {}\n", some_of(nodes))
}

/// The worst of each figure among the nodes that answered.
struct Limits {
    read_p99_us: Option<u64>,
    write_p99_us: Option<u64>,
    /// How busy the busiest resource is, and whose. Unit: percent.
    busiest: Option<(u32, NodeId, &'static str)>,
    /// Unit: percent.
    fullest: Option<(u64, NodeId)>,
}

impl Limits {
    fn of(cluster: &Cluster) -> Self {
        let nodes = || cluster.answered.iter().map(|(&node, status)| (node, status));
        let worst = |of: fn(&NodeLoad) -> Option<u64>| nodes().filter_map(|(_, status)| of(&status.load)).max();
        let resources = nodes().flat_map(|(node, status)| {
            [
                (status.load.core_percent, node, "core"),
                (status.load.disk_percent, node, "disk"),
            ]
        });
        Self {
            read_p99_us: worst(|load| load.read_p99_us),
            write_p99_us: worst(|load| load.write_p99_us),
            busiest: resources.max(),
            fullest: nodes()
                .filter_map(|(node, status)| Some((disk_used(status)?, node)))
                .max(),
        }
    }

    fn line(&self, cluster: &Cluster) -> String {
        let p99 = |us: Option<u64>| us.map_or_else(|| "-".to_owned(), millis);
        let mut text = format!(
            "load      p99 read {}, write {}",
            p99(self.read_p99_us),
            p99(self.write_p99_us)
        );
        if let Some((percent, node, resource)) = self.busiest {
            text += &format!("; limited by {} {resource}, {percent} % busy", cluster.node_name(node));
        }
        if let Some((percent, node)) = self.fullest {
            text += &format!("; fullest disk {}, {percent} %", cluster.node_name(node));
        }
        text + "\n"
    }

    fn json(&self, cluster: &Cluster) -> Value {
        let busiest = self.busiest.map(|(percent, node, resource)| {
            json!({"node": cluster.node_name(node), "resource": resource, "busyPercent": percent})
        });
        let fullest = self
            .fullest
            .map(|(percent, node)| json!({"node": cluster.node_name(node), "usedPercent": percent}));
        json!({"readP99Us": self.read_p99_us, "writeP99Us": self.write_p99_us, "limitedBy": busiest, "fullestDisk": fullest})
    }
}

/// Who leads the directory, or for how long it has had no leader.
fn directory_line(cluster: &Cluster) -> String {
    let Some(directory) = cluster.directory() else {
        return "directory unknown: no node that answered knows of it\n".to_owned();
    };
    if let Some((node, _)) = directory.leader {
        return format!("directory led by {}\n", cluster.node_name(node));
    }
    let since = match directory.leaderless_ms {
        // Of nodes that were all started since, none knows when it began.
        Some(ms) if directory.is_leaderless_longer => format!("no leader for at least {}", span(ms)),
        Some(ms) => {
            let at = timestamp(cluster.as_of_ms.saturating_sub(ms));
            format!("no leader for {}, since {at}", span(ms))
        }
        None => "no leader that a majority confirms".to_owned(),
    };
    format!(
        "directory {since}: {} of {} copies answer\n",
        directory.up, directory.voters
    )
}

fn messages_json(messages: &Messages) -> Value {
    json!({"perSecond": messages.per_s, "outstanding": messages.outstanding, "oldestMs": messages.oldest_ms,
           "parkedPairs": messages.parked, "tentative": messages.tentative, "applied": messages.applied,
           "refused": messages.refused, "complete": messages.outstanding.is_exact()})
}

fn messages_line(messages: &Messages) -> String {
    let number = |n: u64| n.to_string();
    let outstanding = match (messages.outstanding, messages.oldest_ms.known()) {
        (Amount::Exactly(0), _) => "none outstanding".to_owned(),
        (Amount::Unknown, _) => "outstanding unknown".to_owned(),
        (n, Some(ms)) => format!("{} outstanding, the oldest for {}", n.text(number), span(ms)),
        (n, None) => format!("{} outstanding", n.text(number)),
    };
    let rate = match messages.per_s {
        Amount::Unknown => "rate unknown".to_owned(),
        rate => format!("{}/s", rate.text(number)),
    };
    let (parked, tentative) = (messages.parked.text(number), messages.tentative.text(number));
    format!("messages  {rate}; {outstanding}; parked pairs {parked}; tentative {tentative}\n")
}

/// Findings on the one screen; `health` shows all.
const SHOWN_MAX: usize = 6;
