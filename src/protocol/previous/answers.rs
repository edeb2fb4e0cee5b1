//! The answers of protocol 3. It carries a node's newer figures in the names of counters, and a member's gateway in a label.
use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::form::Variant;
use crate::id::ShardId;
use crate::lanes::{LaneState, LaneStatus};
use crate::request::{MemberGateway, NodeStatus, ReplicaStatus, Response};
use crate::tentative::Operation;
use crate::timeline::FIGURES;
use crate::waits::WaitCode;

#[rustfmt::skip]
pub(super) const VARIANTS: &[&str] = &[
    "Error", "Entity", "Written", "Listed", "Request", "Operations", "Ledger", "Map", "Status", "Ids", "Split", "Shard", "Asked", "Op",
    "Samples", "Told", "Ops", "Settings", "Pair", "Children", "Schemas", "Joined", "Registered", "Activities", "ActivitiesListed",
    "Receipts", "Verified", "Changed", "History", "Certificates", "Signed", "Metrics", "Gateway", "MetricsProtobuf", "Inspected",
    "Committed", "Reservations", "MessageOutcome", "Indexes", "Rebuild", "Backup", "Trust", "Inbox", "Routes", "SchemaRevision",
    "Retained", "Skipped",
];

#[rustfmt::skip]
pub(super) const INBOX_VARIANTS: &[&str] = &[
    "Call", "Receipt", "Tasks", "Flag", "View", "Listed", "Stats", "Assignments", "EarlyReceipt", "Progress", "Turn", "Journal",
];

const GATEWAY_LABEL: &str = "isx.gateway";
const LANE_STATES: [LaneState; 4] = [
    LaneState::Waiting,
    LaneState::Active,
    LaneState::Draining,
    LaneState::Lost,
];

pub(super) type OldResponse<'r> = Variant<Old<'r>, Cow<'r, Response>>;

#[derive(Serialize)]
#[serde(rename = "Response")]
pub(super) enum Old<'r> {
    Operations(Vec<&'r Operation>),
}

pub(super) fn outgoing(response: &Response, wants_operations: bool) -> OldResponse<'_> {
    let changed = match response {
        Response::Reservations(all) if wants_operations => {
            return Variant::Retired(Old::Operations(all.items.iter().map(|item| &item.operation).collect()));
        }
        Response::Status(status) => {
            let mut status = status.clone();
            status.counters.extend(counters(&status));
            for wait in &mut status.waits {
                wait.code = match wait.code {
                    WaitCode::Work => WaitCode::Watch,
                    WaitCode::BackupStep => WaitCode::Forward,
                    code => code,
                };
            }
            Response::Status(status)
        }
        Response::Joined(joined) if let Some(MemberGateway { listen, node_port }) = joined.gateway => {
            let mut joined = joined.clone();
            joined
                .node
                .overlay
                .labels
                .insert(GATEWAY_LABEL.to_owned(), format!("{listen} {node_port}"));
            Response::Joined(joined)
        }
        _ => return Variant::Current(Cow::Borrowed(response)),
    };
    Variant::Current(Cow::Owned(changed))
}

pub(super) fn incoming(mut response: Response) -> Response {
    match &mut response {
        Response::Status(status) => {
            let mut counters = std::mem::take(&mut status.counters);
            let places = BTreeMap::from_iter(status.replicas.iter().map(|replica| replica.shard.id).zip(0..));
            counters.retain(|(name, value)| take_counter(status, &places, name, *value).is_none());
            status.counters = counters;
        }
        Response::Joined(joined) => {
            let label = joined.node.overlay.labels.remove(GATEWAY_LABEL);
            joined.gateway = label.and_then(|text| {
                let (listen, port) = text.split_once(' ')?;
                Some(MemberGateway {
                    listen: listen.parse().ok()?,
                    node_port: port.parse().ok()?,
                })
            });
        }
        _ => {}
    }
    response
}

#[rustfmt::skip]
fn counters(status: &NodeStatus) -> Vec<(String, u64)> {
    let (mut all, levels, backups) = (Vec::new(), status.levels, status.backups);
    let mut add = |name: String, value: u64| all.push((name, value));
    for (name, value) in [
        ("feature_level.supported", Some(levels.supported.into())), ("feature_level.fenced", Some(levels.fenced.into())),
        ("feature_level.active", Some(levels.active.into())), ("feature_level.shards", Some(levels.shards.into())),
        ("feature_level.shards_behind", Some(levels.shards_behind)),
        ("backup.last_ms", backups.last_ms), ("backup.expected_ms", backups.expected_ms),
        ("backup.restorable_ms", backups.restorable_ms), ("standby.time_ms", backups.standby_ms),
    ] {
        value.into_iter().for_each(|value| add(name.to_owned(), value));
    }
    status.gateway.iter().for_each(|url| add(format!("gateway={url}"), 0));
    for observation in &status.observations {
        add(format!("observed={}", serde_json::json!(observation)), 0);
    }
    for LaneStatus { lane, state, replicas, leaders, busy_percent, store_bytes } in &status.lanes {
        let figures = [("replicas", replicas), ("leaders", leaders), ("busy_percent", busy_percent), ("store_bytes", store_bytes)];
        add(format!("lane.{lane}.state"), *state as u64);
        figures.into_iter().for_each(|(name, value)| add(format!("lane.{lane}.{name}"), *value));
    }
    if let Some(timeline) = &status.timeline {
        add("timeline.from_ms".to_owned(), timeline.from_ms);
        add("timeline.to_ms".to_owned(), timeline.to_ms);
        for (slot, figures) in &timeline.slots {
            let named = FIGURES.iter().zip(figures).filter(|(_, value)| **value > 0);
            named.for_each(|(name, value)| add(format!("timeline.{slot}.{name}"), *value));
        }
    }
    for ReplicaStatus { shard, is_estimate, deleted, lane, .. } in &status.replicas {
        let figures = [
            ("recounting.", "", u64::from(*is_estimate)), ("lane.", "", u64::from(*lane)),
            ("deleted.", ".entities", deleted.0), ("deleted.", ".bytes", deleted.1),
        ];
        for (prefix, suffix, value) in figures.into_iter().filter(|(.., value)| *value > 0) {
            add(format!("{prefix}{}{suffix}", shard.id), value);
        }
    }
    all
}

/// Moves a counter into the field that it stands for. Returns `None` for a real counter.
fn take_counter(status: &mut NodeStatus, places: &BTreeMap<ShardId, usize>, name: &str, value: u64) -> Option<()> {
    if let Some(url) = name.strip_prefix("gateway=") {
        status.gateway = Some(url.to_owned());
        return Some(());
    }
    if let Some(json) = name.strip_prefix("observed=") {
        status
            .observations
            .extend(serde_json::from_str::<crate::observation::Observation>(json));
        return Some(());
    }
    let parts = Vec::from_iter(name.split('.'));
    let place = parts.get(1).and_then(|shard| places.get(&shard.parse().ok()?));
    let replica = place.map(|&place| &mut status.replicas[place]);
    match (&parts[..], replica) {
        (["feature_level", "supported"], _) => status.levels.supported = value as u32,
        (["feature_level", "fenced"], _) => status.levels.fenced = value as u32,
        (["feature_level", "active"], _) => status.levels.active = value as u32,
        (["feature_level", "shards"], _) => status.levels.shards = value as u32,
        (["feature_level", "shards_behind"], _) => status.levels.shards_behind = value,
        (["backup", "last_ms"], _) => status.backups.last_ms = Some(value),
        (["backup", "expected_ms"], _) => status.backups.expected_ms = Some(value),
        (["backup", "restorable_ms"], _) => status.backups.restorable_ms = Some(value),
        (["standby", "time_ms"], _) => status.backups.standby_ms = Some(value),
        (["timeline", "from_ms"], _) => status.timeline.get_or_insert_default().from_ms = value,
        (["timeline", "to_ms"], _) => status.timeline.get_or_insert_default().to_ms = value,
        (["timeline", slot, figure], _) => {
            let figures = status
                .timeline
                .get_or_insert_default()
                .slots
                .entry(slot.parse().ok()?)
                .or_default();
            figures[FIGURES.iter().position(|known| known == figure)?] = value;
        }
        // The state comes first among the counters of a lane.
        (["lane", lane, "state"], _) => status
            .lanes
            .push(LaneStatus::new(lane.parse().ok()?, *LANE_STATES.get(value as usize)?)),
        (["lane", _, "replicas"], _) => status.lanes.last_mut()?.replicas = value,
        (["lane", _, "leaders"], _) => status.lanes.last_mut()?.leaders = value,
        (["lane", _, "busy_percent"], _) => status.lanes.last_mut()?.busy_percent = value,
        (["lane", _, "store_bytes"], _) => status.lanes.last_mut()?.store_bytes = value,
        (["lane", _], Some(replica)) => replica.lane = value as u32,
        (["recounting", _], Some(replica)) => replica.is_estimate = true,
        (["deleted", _, "entities"], Some(replica)) => replica.deleted.0 = value,
        (["deleted", _, "bytes"], Some(replica)) => replica.deleted.1 = value,
        // The status had no room for this replica.
        (["recounting" | "deleted", ..], None) => {}
        _ => return None,
    }
    Some(())
}
