//! Adds up the answers of a host's lanes.
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use super::Lanes;
use isx_protocol::codec;
use isx_protocol::id::NodeId;
use isx_protocol::inbox::{HandlerStats, InboxResponse};
use isx_protocol::inspection::{Inspected, SLOW_KEPT, TRAFFIC_ENTITIES_MAX, TRAFFIC_SHARDS_MAX, Traffic};
use isx_protocol::lanes::{LaneState, LaneStatus};
use isx_protocol::request::{BackupTimes, NodeStatus, ReplicaStatus, Response, STATUS_BYTES_MAX};
use isx_protocol::timeline;

/// Adds the answers of the other lanes to that of lane 0.
pub(in crate::shell) fn responses(lanes: &Lanes, sum: &mut Response, others: Vec<Response>) {
    if let Response::Status(status) = sum
        && status.node.lane() == 0
        && (lanes.threads() > 1 || !lanes.report().lost.is_empty())
    {
        let others = others.into_iter().filter_map(|other| match other {
            Response::Status(other) => Some(*other),
            _ => None,
        });
        return statuses(lanes, status, others.collect());
    }
    for other in others {
        match (&mut *sum, other) {
            (Response::Inbox(sum), Response::Inbox(other)) => {
                if let (InboxResponse::Stats(sum), InboxResponse::Stats(other)) = (&mut **sum, *other) {
                    *sum = HandlerStats::merge(sum.drain(..).chain(other));
                }
            }
            (Response::Inspected(sum), Response::Inspected(other)) => match (&mut **sum, *other) {
                (Inspected::Traffic(Some(sum)), Inspected::Traffic(Some(other))) => traffic(sum, other),
                (Inspected::Slow(Some(sum)), Inspected::Slow(Some(other))) => {
                    sum.extend(other);
                    sum.sort_by_key(|slow| Reverse(slow.total_us()));
                    sum.truncate(SLOW_KEPT);
                }
                _ => {}
            },
            _ => {}
        }
    }
}

fn statuses(lanes: &Lanes, sum: &mut NodeStatus, others: Vec<NodeStatus>) {
    let mut described =
        BTreeMap::from_iter((0..lanes.plan.count).map(|lane| (lane, LaneStatus::new(lane, LaneState::Waiting))));
    let lost = lanes.report().lost.into_iter().map(NodeId::lane);
    described.extend(lost.map(|lane| (lane, LaneStatus::new(lane, LaneState::Lost))));
    described.extend(
        others
            .iter()
            .chain([&*sum])
            .map(|status| (status.node.lane(), describe(lanes, status))),
    );
    let mut places = BTreeMap::from_iter(
        sum.counters
            .iter()
            .enumerate()
            .map(|(place, (name, _))| (name.clone(), place)),
    );
    for other in others {
        // A new lane has yet to hear of the level, so only its replicas count.
        if other.levels.shards_behind > 0 {
            sum.levels.shards_behind += other.levels.shards_behind;
            sum.levels.shards = sum.levels.shards.min(other.levels.shards);
        }
        if let Some((own, other)) = sum.timeline.as_mut().zip(other.timeline) {
            for (slot, figures) in other.slots {
                timeline::add(own.slots.entry(slot).or_default(), &figures);
            }
        }
        let (own, more) = (sum.backups, other.backups);
        sum.backups = BackupTimes {
            last_ms: own.last_ms.max(more.last_ms),
            expected_ms: own.expected_ms.max(more.expected_ms),
            restorable_ms: own.restorable_ms.max(more.restorable_ms),
            standby_ms: own.standby_ms.max(more.standby_ms),
        };
        for (name, value) in other.counters {
            match places.get(&name) {
                Some(&place) => sum.counters[place].1 = combine(&name, sum.counters[place].1, value),
                None => {
                    places.insert(name.clone(), sum.counters.len());
                    sum.counters.push((name, value));
                }
            }
        }
        sum.replicas.extend(other.replicas);
        sum.peers.extend(other.peers);
        sum.waits.extend(other.waits);
        other
            .findings
            .into_iter()
            .for_each(|finding| add_finding(&mut sum.findings, finding));
        sum.store_bytes += other.store_bytes;
        sum.log_sync_us = sum.log_sync_us.max(other.log_sync_us);
        let (load, more) = (&mut sum.load, other.load);
        load.core_percent = load.core_percent.max(more.core_percent);
        load.disk_percent = load.disk_percent.max(more.disk_percent);
        load.read_p99_us = load.read_p99_us.max(more.read_p99_us);
        load.write_p99_us = load.write_p99_us.max(more.write_p99_us);
    }
    keep_one_replica_per_shard(sum);
    sum.waits
        .sort_by(|a, b| (a.code, &a.of, &a.on, b.for_ms).cmp(&(b.code, &b.of, &b.on, a.for_ms)));
    sum.waits.dedup_by(|wait, kept| {
        let is_same = (wait.code, &wait.of, &wait.on) == (kept.code, &kept.of, &kept.on);
        kept.requests += if is_same { wait.requests } else { 0 };
        is_same
    });
    sum.waits.sort_by_key(|wait| (wait.code, Reverse(wait.for_ms)));
    sum.waits = isx_core::waits::told(&sum.waits);
    for lane in described.into_values() {
        if lane.state == LaneState::Lost {
            sum.findings.push(format!(
                "lane {} is lost; a shard without a quorum needs its files back, or `isxctl recover`",
                lane.lane
            ));
        }
        sum.lanes.push(lane);
    }
}

/// Findings that start with a count, and are the same after it, add up. The lanes share a disk, so one speaks for all about that.
fn add_finding(findings: &mut Vec<String>, finding: String) {
    fn disk_trouble(text: &str) -> Option<&str> {
        text.strip_prefix("disk ")?.split(' ').next()
    }
    fn split(text: &str) -> Option<(u64, &str)> {
        let (count, rest) = text.split_once(' ')?;
        Some((count.parse().ok()?, rest))
    }
    for known in findings.iter_mut() {
        match (split(known), split(&finding)) {
            (Some((count, rest)), Some((more, same))) if rest == same => {
                return *known = format!("{} {rest}", count + more);
            }
            _ if *known == finding => return,
            _ if disk_trouble(known).is_some_and(|trouble| disk_trouble(&finding) == Some(trouble)) => return,
            _ => {}
        }
    }
    findings.push(finding);
}

fn describe(lanes: &Lanes, status: &NodeStatus) -> LaneStatus {
    let number = status.node.lane();
    let state = match number {
        _ if number >= lanes.plan.count => LaneState::Draining,
        1.. if !lanes.slots[number as usize].is_admitted.load(Relaxed) => LaneState::Waiting,
        _ => LaneState::Active,
    };
    LaneStatus::of(
        status,
        state,
        (lanes.slots[number as usize].utilization.load(Relaxed) / 10).into(),
    )
}

/// Most counters add up.
fn combine(name: &str, own: u64, other: u64) -> u64 {
    match name {
        "messages_oldest_ms" | "shell.log_lines_dropped" => own.max(other),
        _ => own.saturating_add(other),
    }
}

/// During a move within the host two lanes have the shard. The newer one counts, and of equals the one that votes or leads.
fn keep_one_replica_per_shard(status: &mut NodeStatus) {
    let rank = |status: &ReplicaStatus| {
        (
            status.shard.epoch,
            status.replica.role.votes(),
            status.state == "leader",
        )
    };
    status
        .replicas
        .sort_by_key(|replica| (replica.shard.id, Reverse(rank(replica))));
    status.replicas.dedup_by_key(|replica| replica.shard.id);
    let (all, mut bytes) = (status.replicas.len(), 0);
    status.replicas.retain(|replica| {
        bytes += codec::length(replica);
        bytes <= STATUS_BYTES_MAX
    });
    if let missing @ 1.. = all - status.replicas.len() {
        status
            .findings
            .push(format!("this status has no room for {missing} of the node's copies"));
    }
}

fn traffic(sum: &mut Traffic, other: Traffic) {
    sum.span_ms = sum.span_ms.max(other.span_ms);
    for shard in other.shards {
        match sum.shards.iter_mut().find(|known| known.shard == shard.shard) {
            Some(known) => {
                known.usage += shard.usage;
                known.slots.extend(shard.slots);
            }
            None => sum.shards.push(shard),
        }
    }
    for (entity, usage) in other.entities {
        match sum.entities.iter_mut().find(|(known, _)| *known == entity) {
            Some((_, known)) => *known += usage,
            None => sum.entities.push((entity, usage)),
        }
    }
    sum.shards.sort_by_key(|shard| Reverse(shard.usage.requests));
    sum.shards.truncate(TRAFFIC_SHARDS_MAX);
    sum.entities.sort_by_key(|(_, usage)| Reverse(usage.requests));
    sum.entities.truncate(TRAFFIC_ENTITIES_MAX);
}

#[test]
fn the_findings_of_lanes_are_listed_once_with_their_sum() {
    let mut findings = Vec::new();
    for finding in [
        "2 shards wait",
        "disk slow for 2 s",
        "2 shards wait",
        "disk slow for 3 s",
        "s-1 rests",
        "s-1 rests",
    ] {
        add_finding(&mut findings, finding.to_owned());
    }
    assert_eq!(findings, ["4 shards wait", "disk slow for 2 s", "s-1 rests"]);
}
