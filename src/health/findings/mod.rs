//! What is wrong with the cluster.
pub mod handlers;
pub mod hosts;
mod network;
pub mod nodes;
pub mod rules;
mod schemas;
mod shards;
mod waits;

use std::collections::BTreeSet;

use crate::advice::{CODES, OF_RECOVERY};
use crate::text::span;
use crate::{Amount, Survey, command};

use isx_protocol::op::{OpState, OpView};
use isx_protocol::request::NodeStatus;
use isx_protocol::shard_map::{Membership, NodeInfo};

/// How bad a finding is, and so how the cluster is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// As an operator wants it, and worth knowing. The cluster counts as well.
    Note,
    /// Requests are served; there is less in reserve than there should be.
    Warn,
    /// Some requests are not served.
    Critical,
}

impl Severity {
    /// How the cluster is, with this as its worst finding.
    pub fn word(this: Option<Self>) -> &'static str {
        match this {
            None | Some(Self::Note) => "OK",
            Some(Self::Warn) => "WARN",
            Some(Self::Critical) => "CRITICAL",
        }
    }

    /// The label of a finding with this severity.
    pub fn label(self) -> &'static str {
        match self {
            Self::Note => "NOTE",
            _ => Self::word(Some(self)),
        }
    }
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub code: &'static str,
    pub severity: Severity,
    /// For how long, where that is known. Unit: ms.
    pub since_ms: Option<u64>,
    pub what: String,
    /// The command to go on with, or what else to do.
    pub next: String,
}

/// What has been found so far.
#[derive(Default)]
struct Found(Vec<Finding>);

impl Found {
    fn add(
        &mut self,
        code: &'static str,
        severity: Severity,
        since_ms: Option<u64>,
        what: impl Into<String>,
        next: impl Into<String>,
    ) {
        let (what, next) = (what.into(), next.into());
        self.0.push(Finding {
            code,
            severity,
            since_ms,
            what,
            next,
        });
    }
}

/// All findings, the worst first. `work` has the unfinished operations, and is `None` if the directory did not answer.
pub fn findings(cluster: &Survey, work: Option<&[OpView]>) -> Vec<Finding> {
    let mut found = Found::default();
    shards::look(cluster, &mut found);
    silent_nodes(cluster, &mut found);
    nodes::look(cluster, &mut found);
    let (mut told, leaders) = (BTreeSet::new(), cluster.leaders());
    for (&node, status) in &cluster.answered {
        // `shards::look` reports shards without a leader. A single node may remember leaders that are gone.
        let mut lost = status.replicas.iter().filter(|copy| copy.leader.is_none());
        // A broken link is the finding for a leader behind it.
        let is_cut_off = lost.any(|copy| leaders.contains_key(&copy.shard.id))
            && !cluster
                .answered
                .keys()
                .any(|&other| network::is_broken(cluster, node, other));
        own_findings(&cluster.node_name(node), status, is_cut_off, &mut told, &mut found);
    }
    network::links(cluster, &mut found);
    waits::look(cluster, &mut found);
    rules::look(cluster, &mut found);
    clocks(cluster, &mut found);
    signers(cluster, &mut found);
    messages(cluster, &mut found);
    handlers::look(cluster, &mut found);
    schemas::look(cluster, &mut found);
    versions(cluster, &mut found);
    unfinalized(cluster, &mut found);
    operations(cluster, work, &mut found);
    let Found(mut findings) = found;
    for finding in &mut findings {
        let muted = cluster.policy.muted.get(finding.code);
        if let Some(mute) = muted.filter(|mute| mute.until_ms > cluster.as_of_ms) {
            finding.severity = Severity::Note;
            finding.what += &format!(" (muted by {} until {})", mute.by, (cluster.timestamp)(mute.until_ms));
        }
    }
    let rank = |code| CODES.iter().position(|(known, _)| *known == code);
    findings.sort_by_key(|finding| (std::cmp::Reverse(finding.severity), rank(finding.code)));
    findings
}

fn silent_nodes(cluster: &Survey, found: &mut Found) {
    for (node, why) in cluster.down() {
        let (name, since) = (cluster.node_name(node), cluster.silent_for_ms(node));
        let diagnosis = hosts::silence(cluster, node, why);
        found.add(
            "NODE_DOWN",
            Severity::Warn,
            since,
            format!("{name} {}", diagnosis.what),
            diagnosis.remedy,
        );
    }
    for node in cluster.member_nodes() {
        if let Some((code, diagnosis)) = hosts::reported(cluster, node.id) {
            found.add(
                code,
                Severity::Warn,
                None,
                format!("{} {}", node.name, diagnosis.what),
                diagnosis.remedy,
            );
        }
    }
}

/// What a node says of itself: a code, how bad it is, and the command to go on with.
fn class_of(text: &str, name: &str) -> (&'static str, Severity, String) {
    const OF_COPIES: [&str; 4] = [
        "REPLICAS_DIFFER",
        "ENTRY_BLOCKED",
        "REPLICA_DAMAGED",
        "REPLICA_QUARANTINED",
    ];
    const FOLLOWERS: [(&str, &str); 2] = [
        ("BACKUP_BEHIND", "isxctl backup follow"),
        ("STANDBY_BEHIND", "isxctl standby follow"),
    ];
    let begins = |code: &&&str| text.starts_with(**code);
    if let Some(code) = OF_RECOVERY.iter().chain(&["LOG_RECOVERED"]).find(begins) {
        let severity = match *code {
            "WRITES_LOST" | "DATA_DELETED" => Severity::Critical,
            "LOG_RECOVERED" => Severity::Note,
            _ => Severity::Warn,
        };
        (code, severity, command!("isxctl health {}", code))
    } else if let Some((code, service)) = FOLLOWERS.iter().find(|(code, _)| text.starts_with(code)) {
        let next = match text.contains("last error") {
            true => format!("correct that error where `{service}` runs, and start it if it has stopped"),
            false if *code == "STANDBY_BEHIND" => {
                format!("start `{service}`; if it runs, check the health of its source")
            }
            false => format!("start `{service} --to DEST`, or its systemd unit"),
        };
        (code, Severity::Warn, next)
    } else if let Some(code) = ["BACKUP_OVERDUE", "BACKUP_FAILED"].iter().find(begins) {
        (code, Severity::Warn, command!("isxctl health {}", code))
    } else if let Some(code) = ["RESTORE_UNFINISHED", "CLUSTER_RETIRED"].iter().find(begins) {
        (code, Severity::Critical, command!("isxctl health {}", code))
    } else if text.starts_with("disk nearly full") {
        ("DISK_FULL", Severity::Critical, "free space on its disk".to_owned())
    } else if text.starts_with("disk slow") {
        (
            "DISK_SLOW",
            Severity::Warn,
            format!("relieve or replace the disk of {name}"),
        )
    } else if text.starts_with("disk short") {
        ("DISK_SHORT", Severity::Warn, "free space on its disk".to_owned())
    } else if let Some(code) = OF_COPIES.iter().find(begins) {
        let severity = match *code {
            "REPLICA_QUARANTINED" => Severity::Warn,
            _ => Severity::Critical,
        };
        (code, severity, "isxctl shard list --problem".to_owned())
    } else if let Some(rest) = text.strip_prefix("SHARD_STANDS_STILL ") {
        let shard = rest.split(' ').next().unwrap_or_default();
        match rest.contains("for a merge") {
            true => (
                "SHARD_STANDS_STILL",
                Severity::Critical,
                command!("isxctl shard thaw {}", shard),
            ),
            // It must not be used any more.
            false => (
                "SHARD_STANDS_STILL",
                Severity::Warn,
                command!("isxctl shard show {}", shard),
            ),
        }
    } else if text.starts_with("CERTIFICATE_ENDS the gateway's") {
        (
            "CERTIFICATE_ENDS",
            Severity::Warn,
            format!("replace the files in `http.certificate` and `http.key` on {name}"),
        )
    } else if text.starts_with("CERTIFICATE_FILES") {
        (
            "CERTIFICATE_FILES",
            Severity::Warn,
            format!("install the correct files on {name} before you restart it"),
        )
    } else if text.starts_with("CALLER_THROTTLED") {
        (
            "CALLER_THROTTLED",
            Severity::Warn,
            command!("isxctl doctor --node {}", name),
        )
    } else if text.starts_with("CERTIFICATE_ENDS") {
        ("CERTIFICATE_ENDS", Severity::Warn, "isxctl cert status".to_owned())
    } else if text.ends_with("have no leader") {
        ("NODE_LEADERLESS", Severity::Warn, command!("isxctl node show {}", name))
    } else {
        ("NODE_FINDING", Severity::Warn, command!("isxctl node show {}", name))
    }
}

/// A finding about a token or a quota, which is not the reporting node's own: its code, its text and its remedy.
fn of_cluster(text: &str) -> Option<(&'static str, &str, String)> {
    let (code, what) = text.split_once(' ')?;
    let code = [
        "TOKEN_EXPIRES",
        "TOKEN_EXPIRED",
        "QUOTA_NEAR",
        "QUOTA_REACHED",
        "HISTORY_SHORT",
    ]
    .into_iter()
    .find(|known| *known == code)?;
    let (subject, rest) = what.split_once(' ')?;
    let next = match rest.strip_prefix('(').and_then(|rest| rest.split_once(')')) {
        Some((whose, _)) => match whose.strip_prefix("user ") {
            Some(user) => command!("isxctl token create --http --user {}   and give it to the client", user),
            None => command!(
                "isxctl token create --http --role {}   and give it to the client",
                whose
            ),
        },
        None if code == "HISTORY_SHORT" => command!("isxctl service set {} --history-max SIZE", subject),
        None => raise_quota(subject),
    };
    Some((code, what, next))
}

pub fn raise_quota(service: &str) -> String {
    command!(
        "delete entities and shorten any retained history, or run `isxctl quota set --service {} --size SIZE`",
        service
    )
}

fn own_findings(name: &str, status: &NodeStatus, is_cut_off: bool, told: &mut BTreeSet<String>, found: &mut Found) {
    for text in status
        .findings
        .iter()
        .filter(|text| !hosts::CODES.iter().any(|code| text.starts_with(code)))
    {
        if let Some(what) = text.strip_prefix("CA_ROTATION_UNFINISHED ") {
            if told.insert(text.clone()) {
                found.add(
                    "CA_ROTATION_UNFINISHED",
                    Severity::Note,
                    None,
                    what,
                    "isxctl cert rotate-ca --finish",
                );
            }
            continue;
        }
        if let Some((code, what, next)) = of_cluster(text) {
            if told.insert(text.clone()) {
                found.add(code, Severity::Warn, None, what, next);
            }
            continue;
        }
        let (code, severity, next) = class_of(text, name);
        if code == "NODE_LEADERLESS" && !is_cut_off {
            continue;
        }
        let text = text.strip_prefix(code).map_or(text.as_str(), str::trim_start);
        // Of what is not the node's own each node tells, in other words for a moment at most.
        let whose = text.split(':').next().filter(|_| code == "CERTIFICATE_ENDS");
        match whose.filter(|whose| whose.starts_with("client ") || whose.starts_with("the authority")) {
            Some(whose) if told.insert(whose.to_owned()) => found.add(code, severity, None, text, next),
            Some(_) => {}
            None if [
                "BACKUP_OVERDUE",
                "BACKUP_FAILED",
                "BACKUP_BEHIND",
                "STANDBY_BEHIND",
                "RESTORE_UNFINISHED",
                "CLUSTER_RETIRED",
            ]
            .contains(&code) =>
            {
                found.add(code, severity, None, text, next)
            }
            None => {
                let since = status
                    .waits
                    .iter()
                    .find(|wait| wait.code.word() == code)
                    .map(|wait| wait.for_ms);
                found.add(code, severity, since, format!("{name}: {text}"), next);
            }
        }
    }
}

/// The answers were given within `took_ms`, so clocks that agree differ by that at most.
fn clocks(cluster: &Survey, found: &mut Found) {
    let clocks = || cluster.answered.iter().map(|(&node, status)| (status.wall_ms, node));
    let (Some((first, behind)), Some((last, ahead))) = (clocks().min(), clocks().max()) else {
        return;
    };
    let apart = last - first;
    if apart > CLOCKS_APART_MS + cluster.took_ms {
        let (ahead, behind) = (cluster.node_name(ahead), cluster.node_name(behind));
        // The wrong one is further from the others.
        let is_behind = 2 * clocks().filter(|(ms, _)| last - ms < ms - first).count() > cluster.answered.len();
        let what = match is_behind {
            true => format!("the clock of {behind} is {} behind that of {ahead}", span(apart)),
            false => format!("the clock of {ahead} is {} ahead of that of {behind}", span(apart)),
        };
        let next = format!("synchronize the clocks of {ahead} and {behind} (NTP)");
        found.add("CLOCKS_DIFFER", Severity::Warn, None, what, next);
    }
}

/// Unit: ms.
pub const CLOCKS_APART_MS: u64 = 2_000;

fn signers(cluster: &Survey, found: &mut Found) {
    let members = || {
        let is_member = |info: &&NodeInfo| matches!(info.membership, Membership::Active | Membership::Leaving);
        cluster.nodes.iter().filter(is_member)
    };
    let (signing, silent): (Vec<&NodeInfo>, Vec<&NodeInfo>) = members()
        .filter(|info| info.signs && !info.is_given_up())
        .partition(|info| cluster.answered.contains_key(&info.id));
    // Members that have not told yet whether they hold the key are new.
    if members().count() > 1 && signing.len() < 2 && members().all(|info| info.store_id != 0) {
        let named = |nodes: &[&NodeInfo]| {
            nodes
                .iter()
                .map(|info| info.name.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        };
        let (what, next) = match (signing.is_empty(), silent.is_empty()) {
            (true, true) => (
                "no node holds the CA key: hosts can't join and certificates are not renewed".to_owned(),
                None,
            ),
            (true, false) => (
                format!(
                    "no node with the CA key answers ({}): joins and renewals wait",
                    named(&silent)
                ),
                Some(silent[0]),
            ),
            (false, _) => (
                format!("only {} can sign joins and renewals", named(&signing)),
                silent.first().copied(),
            ),
        };
        let next = next.map_or_else(
            || "copy ca.key to another node, set tls.ca_key there, and restart it".to_owned(),
            |info| hosts::silence(cluster, info.id, "").remedy,
        );
        found.add("SIGNERS_FEW", Severity::Warn, None, what, next);
    }
}

fn messages(cluster: &Survey, found: &mut Found) {
    let messages = cluster.messages();
    let number = |n: u64| n.to_string();
    if let Some(oldest_ms) = messages.oldest_ms.known().filter(|&ms| ms >= MESSAGES_LATE_MS) {
        let (count, oldest) = (messages.outstanding.text(number), span(oldest_ms));
        let what = match messages.outstanding.known() {
            Some(1) => format!("{count} message is outstanding, for {oldest}"),
            _ => format!("{count} messages are outstanding, the oldest for {oldest}"),
        };
        let next = "isxctl activity list --state pending --older-than 30s";
        found.add("MESSAGES_LATE", Severity::Warn, Some(oldest_ms), what, next);
    }
    let parked = messages.parked;
    if parked.known().is_some_and(|n| n > 0) {
        let what = match parked {
            Amount::Exactly(1) => "1 pair of entities is parked".to_owned(),
            n => format!("{} pairs of entities are parked", n.text(number)),
        };
        let next = "isxctl activity list --state parked";
        found.add("MESSAGES_PARKED", Severity::Warn, None, what, next);
    }
}

fn versions(cluster: &Survey, found: &mut Found) {
    let statuses = cluster.answered.values();
    let versions: BTreeSet<&str> = statuses.map(|status| status.version.as_str()).collect();
    if versions.len() > 1 {
        let list: Vec<&str> = versions.into_iter().collect();
        let what = format!("nodes run different versions: {}", list.join(", "));
        found.add("VERSION_SKEW", Severity::Warn, None, what, "isxctl upgrade status");
    }
}

/// Reported only while `upgrade finalize` can succeed. A new cluster records its level before its founders register their stores.
fn unfinalized(cluster: &Survey, found: &mut Found) {
    let is_ready = cluster.silent.is_empty() && cluster.member_nodes().all(|node| node.store_id != 0);
    let reached = cluster.levels().map(|node| node.active.max(node.fenced)).max();
    let supported = cluster.levels().map(|node| node.supported).min();
    if let Some((reached, supported)) = reached.zip(supported)
        && is_ready
        && reached < supported
    {
        let what = format!("all nodes support feature level {supported}, but the cluster is at level {reached}");
        found.add(
            "UPGRADE_NOT_FINALIZED",
            Severity::Warn,
            None,
            what,
            "isxctl upgrade finalize",
        );
    }
}

fn operations(cluster: &Survey, work: Option<&[OpView]>, found: &mut Found) {
    let Some(work) = work else {
        // Without a leader of the directory that is a finding about s-0.
        if cluster.leads_directory().is_some() {
            let what = "the directory did not answer in time: whether an operation is blocked is unknown";
            found.add("OPERATIONS_UNKNOWN", Severity::Warn, None, what, "isxctl op list");
        }
        return;
    };
    for shown in work {
        if shown.op.state == OpState::Paused {
            let (op, next) = (&shown.op, command!("isxctl op resume {}", shown.op.id));
            found.add(
                "OPERATION_PAUSED",
                Severity::Note,
                None,
                format!("{} {} is paused", op.id, op.goal),
                next,
            );
            continue;
        }
        let Some(first) = shown.blocked.first() else { continue };
        let since = shown.blocked.iter().filter_map(|blocker| blocker.since_ms).min();
        let since = since.map(|since_ms| cluster.as_of_ms.saturating_sub(since_ms));
        let more = match shown.blocked.len() - 1 {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        let op = &shown.op;
        let text = first.text.strip_prefix(&format!("{} ", first.object));
        let what = format!(
            "{} {}: {} {}{more}",
            op.id,
            op.goal,
            first.object,
            text.unwrap_or(&first.text)
        );
        found.add(
            "OPERATION_BLOCKED",
            Severity::Warn,
            since,
            what,
            command!("isxctl op show {}", op.id),
        );
    }
}

/// A message that waits longer is worth a look. Unit: ms.
const MESSAGES_LATE_MS: u64 = 30_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_is_the_greatest() {
        assert!(Severity::Warn < Severity::Critical);
    }

    #[test]
    fn the_remedy_for_a_full_quota_mentions_history() {
        let (_, _, next) = of_cluster("QUOTA_REACHED order uses 1 GiB of its quota of 1 GiB").unwrap();
        assert!(next.contains("history") && next.contains("--service order"), "{next}");
    }
}
