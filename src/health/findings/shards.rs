//! What is wrong with shards, and what operators have laid down for them.
use std::collections::BTreeMap;

use super::hosts;
use super::{Found, Severity};
use crate::command;
use crate::text::span;
use crate::{ShardHealth, Survey};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::{Membership, ShardDescriptor};

pub(super) fn look(cluster: &Survey, found: &mut Found) {
    let shards = cluster.in_order();
    let in_state = |state: &str| shards.iter().filter(|shard| shard.state() == state).collect::<Vec<_>>();
    states(cluster, &in_state, found);
    leaderless(&in_state("electing"), found);
    few_copies(cluster, &shards, found);
    at_risk(&shards, found);
    uncovered(cluster, found);
    for shard in cluster.shards.values() {
        frozen(cluster, shard, found);
    }
    for derived in &cluster.policy.unbuilt {
        let is_live = |name: &str| {
            cluster
                .services
                .iter()
                .any(|info| info.name == name && info.dropping.is_none())
        };
        let (what, next) = match derived {
            Derived::Index(index) if !is_live(index) => continue,
            Derived::Index(index) => (
                format!("{index} is not built yet and may miss older entities"),
                command!("isxctl index rebuild {}", index),
            ),
            Derived::Links { .. } | Derived::Timers(_) => (
                format!("{derived} are being rebuilt"),
                command!("isxctl why {}", derived.source()),
            ),
        };
        found.add("INDEX_UNBUILT", Severity::Warn, None, what, next);
    }
}

/// States that follow from which copies answer.
fn states<'a>(cluster: &Survey, in_state: &dyn Fn(&str) -> Vec<&'a ShardHealth<'a>>, found: &mut Found) {
    let no_quorum = match cluster
        .down()
        .all(|(node, _)| hosts::is_known_to_be_down(cluster, node))
    {
        true => "too few replicas up: reads and writes are refused",
        false => {
            "too few replicas can be reached, so reads and writes fail here; the others may be down or beyond a partition"
        }
    };
    let under_replicated = match in_state("under-replicated")
        .iter()
        .all(|health| health.unreachable.is_empty())
    {
        true => "a replica is down",
        false => "a replica is unreachable from its leader",
    };
    for (state, code, severity, what) in [
        ("no quorum", "SHARD_NO_QUORUM", Severity::Critical, no_quorum),
        (
            "starting",
            "SHARD_NO_LEADER",
            Severity::Warn,
            "replicas are being created or removed",
        ),
        (
            "under-replicated",
            "SHARD_UNDER_REPLICATED",
            Severity::Warn,
            under_replicated,
        ),
        (
            "catching up",
            "SHARD_BEHIND",
            Severity::Warn,
            "a replica is catching up",
        ),
    ] {
        let ill = in_state(state);
        if !ill.is_empty() {
            let since = ill.iter().filter_map(|health| in_state_for_ms(cluster, health)).max();
            let words = format!("{}: {what}", some(&ill));
            found.add(code, severity, since, words, "isxctl shard list --problem");
        }
    }
}

fn in_state_for_ms(cluster: &Survey, health: &ShardHealth<'_>) -> Option<u64> {
    if health.tolerance() < 0 {
        return cluster.quorum_lost_ms(health);
    }
    let replicas = health.shard.replicas.iter();
    let silent = replicas.filter_map(|replica| cluster.silent_for_ms(replica.node));
    let unheard = |&node| cluster.unheard_ms(health.leader?.0, node);
    silent.chain(health.unreachable.iter().filter_map(unheard)).max()
}

/// Reports keys that no shard holds. A silent node may know a shard that the others have not heard of yet.
fn uncovered(cluster: &Survey, found: &mut Found) {
    if !cluster.silent.is_empty() {
        return;
    }
    let mut ranges = Vec::from_iter(cluster.shards.values().map(|shard| &shard.range));
    ranges.sort_by_key(|range| &range.start);
    for service in cluster.services.iter().filter(|service| service.dropping.is_none()) {
        let (mut start, mut end) = (Position::new(&service.name, ""), Position::end_of(&service.name));
        for range in &ranges[ranges.partition_point(|range| range.start < start)..] {
            if range.start > start {
                end = end.min(range.start.clone());
                break;
            }
            start = start.max(range.end.clone());
        }
        if start < end {
            let what = format!(
                "no shard holds {}: reads and writes of these keys fail",
                KeyRange { start, end }
            );
            found.add(
                "KEYS_WITHOUT_SHARD",
                Severity::Critical,
                None,
                what,
                "isxctl health KEYS_WITHOUT_SHARD",
            );
        }
    }
}

fn at_risk(shards: &[ShardHealth<'_>], found: &mut Found) {
    let at_risk = Vec::from_iter(shards.iter().filter(|shard| shard.needs_quarantined()));
    if !at_risk.is_empty() {
        let what = format!(
            "{}: the majority includes a quarantined replica: writes stop when its backlog is full",
            some(&at_risk)
        );
        found.add(
            "SHARD_AT_RISK",
            Severity::Critical,
            None,
            what,
            "isxctl health SHARD_AT_RISK",
        );
    }
}

/// An election is part of every restart and drain; one that does not end is not.
fn leaderless(electing: &[&ShardHealth<'_>], found: &mut Found) {
    let lasts = |health: &ShardHealth<'_>| health.leaderless_ms.unwrap_or(0);
    let (stuck, usual): (Vec<&ShardHealth<'_>>, Vec<_>) =
        electing.iter().partition(|health| lasts(health) >= ELECTION_MS_MAX);
    for (shards, severity, what) in [
        (stuck, Severity::Critical, "no leader: reads and writes wait"),
        (usual, Severity::Warn, "a leader is being elected"),
    ] {
        if !shards.is_empty() {
            let since = shards.iter().filter_map(|health| health.leaderless_ms).max();
            let words = format!("{}: {what}", some(&shards));
            found.add("SHARD_NO_LEADER", severity, since, words, "isxctl shard list --problem");
        }
    }
}

/// Elections usually take less than a second, and a few seconds after a start. Unit: ms.
const ELECTION_MS_MAX: u64 = 5_000;

fn few_copies(cluster: &Survey, shards: &[ShardHealth<'_>], found: &mut Found) {
    let members = cluster.nodes.iter();
    let members = members.filter(|node| node.membership == Membership::Active).count();
    let mut alone: BTreeMap<&str, Vec<&ShardHealth<'_>>> = BTreeMap::new();
    for health in shards.iter().filter(|health| health.voters == 1) {
        alone.entry(health.shard.range.service()).or_default().push(health);
    }
    for (service, shards) in alone {
        let what = format!("{}: only one replica: a disk failure loses data", some(&shards));
        let first = shards[0].shard;
        let next = match first.id {
            // A node holds one copy of a shard at most, and the directory gets its copies by itself.
            _ if members < COPIES_USUAL => "isxctl node add".to_owned(),
            DIRECTORY_SHARD => "isxctl op list".to_owned(),
            id if (cluster.policy.marks.get(&id)).is_some_and(|marks| marks.replicas == Some(1)) => {
                command!("isxctl shard set-replicas {} auto", id)
            }
            _ if let Some(rule) = cluster.policy.rule_of(first).filter(|rule| rule.replicas == Some(1)) => {
                command!("isxctl rule set {} --copies {}", rule.name, COPIES_USUAL)
            }
            _ => command!("isxctl shard set-replicas --service {} {}", service, COPIES_USUAL),
        };
        found.add("SHARD_ONE_COPY", Severity::Note, None, what, next);
    }
}

/// Copies with which one node may be lost.
const COPIES_USUAL: usize = 3;

fn frozen(cluster: &Survey, shard: &ShardDescriptor, found: &mut Found) {
    let Some(ends_ms) = shard.freeze_ends_ms(cluster.as_of_ms) else {
        return;
    };
    let left = span(ends_ms - cluster.as_of_ms);
    let what = format!(
        "{}: an operator froze it: writes are refused until {}, for {left}",
        shard.id,
        (cluster.timestamp)(ends_ms)
    );
    found.add(
        "SHARD_FROZEN",
        Severity::Warn,
        None,
        what,
        command!("isxctl shard thaw {}", shard.id),
    );
}

/// `s-1, s-2, s-3 and 5 more shards`, in words short enough for a line.
fn some(shards: &[&ShardHealth<'_>]) -> String {
    const NAMED: usize = 4;
    let names: Vec<String> = shards
        .iter()
        .take(NAMED)
        .map(|health| health.shard.id.to_string())
        .collect();
    match shards.len().saturating_sub(NAMED) {
        0 => names.join(", "),
        1 => format!("{} and 1 more shard", names.join(", ")),
        more => format!("{} and {more} more shards", names.join(", ")),
    }
}
