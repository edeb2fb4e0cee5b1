//! Findings about single nodes: their own faults, their machines, newcomers, and settings that differ.
use std::collections::BTreeMap;

use super::hosts::{self, Diagnosis};
use super::network;
use super::{Found, Severity};
use crate::Survey;
use crate::checks::{self, Check};
use crate::command;
use crate::text::{counted, span};
use isx_protocol::failures::CONNECT_TO;
use isx_protocol::id::NodeId;
use isx_protocol::inspection::Setting;
use isx_protocol::member::is_loopback;
use isx_protocol::observation::Observation;
use isx_protocol::request::NodeStatus;
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_protocol::waits::some_of;

/// Older crashes are only shown by `node show`. Unit: ms.
const CRASHES_WITHIN_MS: u64 = 3_600_000;
/// So many crashes are a loop, until the node has run for twice their mean interval.
const CRASH_LOOP: usize = 3;
const RECENT_MS: u64 = 60_000;
/// A task that has failed for less may just have met a restart. Unit: ms.
const FAILING_MS: u64 = 4_000;
/// Settings that are each node's own.
const INDIVIDUAL: [&str; 6] = ["cluster.", "node.", "tls.", "dev.", "http.key", "network.mtu_max"];
/// Of these it matters only whether they are set.
const ADDRESSES: [&str; 4] = ["http.listen", "http.plain", "http.certificate", "telemetry.otlp"];

pub(super) fn look(cluster: &Survey, found: &mut Found) {
    for node in &cluster.nodes {
        for (code, severity, Diagnosis { what, remedy }) in of_node(cluster, node) {
            found.add(code, severity, None, format!("{} {what}", node.name), remedy);
        }
    }
    settings(cluster, found);
    machines(cluster, found);
}

/// The checks of `doctor` that fail, unless another finding reports the same.
fn machines(cluster: &Survey, found: &mut Found) {
    const REPORTED_ELSEWHERE: [&str; 5] = ["answers", "network", "certificate", "version", "clock"];
    // A cluster on one machine is a trial, which needs no advice for production.
    let is_trial = cluster.nodes.iter().all(|node| is_loopback(&node.address));
    let mut groups: BTreeMap<_, Vec<Check>> = BTreeMap::new();
    for check in checks::all(cluster, &Vec::from_iter(cluster.hosts.keys().copied())) {
        if let Some(fix) = check.fix.clone()
            && (check.is_urgent || !is_trial && !REPORTED_ELSEWHERE.contains(&check.name))
        {
            groups
                .entry((check.name, check.is_urgent, fix))
                .or_default()
                .push(check);
        }
    }
    for ((name, is_urgent, fix), failed) in groups {
        let nodes = some_of(failed.iter().map(|check| &check.node));
        let severity = if is_urgent { Severity::Warn } else { Severity::Note };
        found.add(
            "CHECK_FAILED",
            severity,
            None,
            format!("{name} on {nodes}: {}", failed[0].detail),
            fix,
        );
    }
}

/// A fault that comes and goes is a warning while it is recent.
pub(super) fn severity_after(ago_ms: u64) -> Severity {
    if ago_ms < RECENT_MS {
        Severity::Warn
    } else {
        Severity::Note
    }
}

/// What a node has observed of itself.
fn own_faults(cluster: &Survey, node: &NodeInfo) -> impl Iterator<Item = (&'static str, Severity, Diagnosis)> {
    let (name, status) = (&node.name, cluster.answered.get(&node.id));
    // `NODE_DOWN` and `LINK_DOWN` report these.
    let is_dial = |task: &str| task.starts_with(CONNECT_TO);
    let observations = status.into_iter().flat_map(|status| &status.observations);
    observations.filter_map(move |seen| match seen {
        Observation::Failing(failure) if failure.lasted_ms() >= FAILING_MS && !is_dial(&failure.task) => {
            let what = format!("cannot {}: {}", failure.task, failure.error);
            let remedy = format!("correct the cause of that error on {name}; the node retries by itself");
            Some(("TASK_FAILING", Severity::Warn, Diagnosis { what, remedy }))
        }
        &Observation::Stalled { percent, ago_ms } => {
            let what = format!(
                "got no CPU for about {percent} % of the time, last {} ago",
                span(ago_ms)
            );
            let remedy = format!("check the CPU quota, the load and the swapping on {name} and on its hypervisor");
            Some(("NODE_STALLED", severity_after(ago_ms), Diagnosis { what, remedy }))
        }
        _ => None,
    })
}

pub fn of_node(cluster: &Survey, node: &NodeInfo) -> Vec<(&'static str, Severity, Diagnosis)> {
    // A fault of the node's own network explains why this machine does not reach it either.
    let congested = network::congested(cluster, node.id);
    let is_explained = congested.is_some() || hosts::reported(cluster, node.id).is_some();
    let unreachable = network::from_this_machine(cluster, node.id).filter(|_| !is_explained);
    let unreachable = unreachable.map(|diagnosis| ("NODE_UNREACHABLE_HERE", Severity::Note, diagnosis));
    let crashed = cluster
        .answered
        .get(&node.id)
        .and_then(|status| crashes(&node.name, status));
    [
        unreachable,
        crashed,
        newcomer(cluster, node),
        network::flapping(cluster, node.id),
        congested,
    ]
    .into_iter()
    .flatten()
    .chain(own_faults(cluster, node))
    .collect()
}

fn newcomer(cluster: &Survey, node: &NodeInfo) -> Option<(&'static str, Severity, Diagnosis)> {
    if !hosts::is_newcomer(node) || cluster.answered.contains_key(&node.id) {
        return None;
    }
    let (code, diagnosis) = match node.membership {
        Membership::Pending => (
            "NODE_PENDING",
            Diagnosis {
                what: format!("at {} waits for approval", node.address),
                remedy: hosts::next_for_newcomer(node),
            },
        ),
        _ => ("NODE_NOT_STARTED", hosts::of_newcomer(cluster, node)),
    };
    Some((code, Severity::Note, diagnosis))
}

/// The faults that have ended the node's runs since its last clean stop, each with its time, oldest first.
pub fn exits(status: &NodeStatus) -> Vec<(u64, String)> {
    let exits = status.observations.iter().cloned().filter_map(|seen| match seen {
        Observation::Exited { why, at_ms } => Some((at_ms, why)),
        _ => None,
    });
    exits.collect()
}

fn crashes(name: &str, status: &NodeStatus) -> Option<(&'static str, Severity, Diagnosis)> {
    let mut exits = exits(status);
    exits.retain(|(at_ms, _)| status.wall_ms.saturating_sub(*at_ms) < CRASHES_WITHIN_MS);
    let ((first_ms, _), (last_ms, why)) = (exits.first()?, exits.last()?);
    let is_loop = exits.len() >= CRASH_LOOP
        && status.uptime_ms < 2 * last_ms.saturating_sub(*first_ms) / (exits.len() as u64 - 1);
    let diagnosis = Diagnosis {
        what: format!(
            "restarted after a fault {} in the last hour, and has run for {}; the last time, {why}",
            counted(exits.len(), "time"),
            span(status.uptime_ms)
        ),
        remedy: format!("read the logs of isxd and of the kernel on {name}"),
    };
    Some((
        "NODE_CRASHED",
        if is_loop { Severity::Warn } else { Severity::Note },
        diagnosis,
    ))
}

fn comparable(setting: &Setting) -> Option<&str> {
    let value = setting.value.trim_matches('"');
    match setting.key.as_str() {
        key if INDIVIDUAL.iter().any(|own| key.starts_with(own)) => None,
        key if ADDRESSES.contains(&key) => Some(if value.is_empty() { "not set" } else { "set" }),
        _ => Some(value),
    }
}

fn settings(cluster: &Survey, found: &mut Found) {
    let mut by_key: BTreeMap<&str, BTreeMap<&str, Vec<NodeId>>> = BTreeMap::new();
    for (&node, settings) in &cluster.settings {
        for (setting, value) in settings
            .iter()
            .filter_map(|setting| Some((setting, comparable(setting)?)))
        {
            by_key
                .entry(&setting.key)
                .or_default()
                .entry(value)
                .or_default()
                .push(node);
        }
    }
    for (key, values) in by_key.into_iter().filter(|(_, values)| values.len() > 1) {
        let names = |nodes: &[NodeId]| some_of(nodes.iter().map(|&node| cluster.node_name(node)));
        let groups = Vec::from_iter(
            values
                .iter()
                .map(|(value, nodes)| format!("{value} on {}", names(nodes))),
        );
        let what = format!("`{key}` is {}", groups.join("; "));
        let (what, next) = match values.get("not set").filter(|_| key == "http.listen") {
            Some(without) => (
                format!("{what}: a node without it has no HTTP gateway"),
                format!("set `http.listen` on {}, and restart isxd there", names(without)),
            ),
            None => (what, command!("isxctl config explain {}", key)),
        };
        found.add("SETTINGS_DIFFER", Severity::Note, None, what, next);
    }
}
