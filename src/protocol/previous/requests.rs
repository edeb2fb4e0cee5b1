//! The requests of protocol 3 that are fields of other requests now.
use serde::{Deserialize, Serialize};

use crate::change::Since;
use crate::form::{Retired, Variant};
use crate::id::{NodeId, OpId, RequestId, ShardId};
use crate::inbox::Pull;
use crate::key::Position;
use crate::op::{Goal, NodeChange, OpAction, Pace, Settings};
use crate::operator::Order;
use crate::request::{ChangeContent, ListContent, Request, Write};
use crate::shard_map::ShardSizes;
use crate::trace::TraceParent;

#[rustfmt::skip]
pub(super) const VARIANTS: &[&str] = &[
    "Get", "Write", "List", "Children", "ShowPair", "Activities", "ListActivities", "ShowRequest", "Operations", "Ledger", "Map",
    "Status", "AllocateIds", "SplitShard", "TransferLeader", "HoldShard", "VerifyShard", "ChangeReplicas", "FreezeShard",
    "MergeShards", "ThawShard", "BumpEpoch", "StartOp", "ListOps", "ControlOp", "ChangeNode", "MayStop", "ShowSettings", "SetSettings",
    "SetService", "CreateService", "DropService", "ShowSchemas", "SetSchemas", "Join", "Samples", "Question", "Order", "RegisterNode",
    "Changes", "History", "NoteAudit", "MapFrom", "Certificates", "SignCertificate", "TryWrite", "TryChange", "TryShard", "Metrics",
    "Gateway", "TracedWrite", "MetricsProtobuf", "StatusOf", "Inspect", "ChosenIdWrite", "Reservations", "MessageOutcome", "Scan",
    "ShowIndexes", "Rebuild", "BackupShard", "BackupDirectory", "BackupNode", "Trust", "PlainPull", "Inbox", "ListInboxes",
    "HandlerStats", "Pull", "Routes", "SchemaRevision", "Salvage", "Retained", "SearchHistory", "Versions", "EraseHistory", "SkipTime",
];

#[rustfmt::skip]
pub(super) const CHANGES: &[&str] = &[
    "Put", "Post", "Patch", "Delete", "Send", "Activity", "PutFor", "Tentative", "Reindex", "PutUntil", "Commit", "Inbox",
];

#[rustfmt::skip]
pub(super) const BODIES: &[&str] = &[
    "Put", "Merge", "Delete", "Detach", "Call", "Attach", "Leave", "Reserve", "Confirm", "Cancel", "Decided", "Refused",
    "Cancelled", "Settlement", "Reply", "Timer", "Ask", "Answer",
];

#[rustfmt::skip]
pub(super) const INBOX_WRITES: &[&str] = &[
    "Call", "Results", "Retry", "Skip", "Clear", "EarlyResults", "CallWithDeadline", "Cancel", "Turn", "ToRun",
];

pub(super) const ACTIVITY_ACTIONS: &[&str] = &["Retry", "Park", "Unpark", "Cancel", "Skip", "SendAgain", "Drop"];

pub(super) type OldRequest<R> = Variant<Old, R>;

#[derive(Serialize, Deserialize)]
#[serde(rename = "Request")]
pub(super) enum Old {
    TracedWrite(Write, TraceParent),
    ChosenIdWrite(Write, Option<TraceParent>),
    TryWrite(Write),
    TryChange(Trial),
    TryShard(ShardId, ShardTrial),
    /// From, to, limit, and whether it reads backward.
    Scan(Position, Position, u32, bool),
    /// Ranges, limit and time to wait.
    Versions(Vec<Since>, u32, u32),
    /// Service and key.
    Operations(String, String),
    /// Only workers of 0.2.0 send it.
    PlainPull(Box<Pull>),
}

impl Retired for Old {
    const NAME: &str = "Request";
    const ALL: &[&str] = VARIANTS;
    #[rustfmt::skip]
    const OWN: &[&str] = &["TracedWrite", "ChosenIdWrite", "TryWrite", "TryChange", "TryShard", "Scan", "Versions", "Operations", "PlainPull"];
}

/// The dry run of a request to the directory, with that request's fields in their order.
#[derive(Serialize, Deserialize)]
pub(super) enum Trial {
    StartOp(
        Goal,
        Option<Pace>,
        Option<u64>,
        String,
        Option<u64>,
        Option<OpId>,
        RequestId,
    ),
    ControlOp(OpId, OpAction),
    ChangeNode(NodeId, NodeChange),
    SetSettings(Settings),
    SetService(String, u32, ShardSizes),
    Order(Order),
}

#[derive(Serialize, Deserialize)]
pub(super) enum ShardTrial {
    TransferLeader(NodeId),
    HoldShard(u64),
    Close,
}

#[rustfmt::skip]
pub(super) fn outgoing(request: &Request) -> OldRequest<&Request> {
    Variant::Retired(match request {
        Request::Write { write, dry_run: true, .. } => Old::TryWrite(write.clone()),
        Request::Write { write, trace, has_chosen_id: true, .. } => Old::ChosenIdWrite(write.clone(), *trace),
        Request::Write { write, trace: Some(trace), .. } => Old::TracedWrite(write.clone(), *trace),
        Request::List { from, to, limit, content: ListContent::Candidates { backward } } => Old::Scan(from.clone(), to.clone(), *limit, *backward),
        Request::Changes { ranges, limit, content: ChangeContent::Versions, wait_ms } => Old::Versions(ranges.clone(), *limit, *wait_ms),
        Request::TransferLeader { shard, to, dry_run: true } => Old::TryShard(*shard, ShardTrial::TransferLeader(*to)),
        Request::HoldShard { shard, for_ms, dry_run: true, .. } => Old::TryShard(*shard, ShardTrial::HoldShard(*for_ms)),
        Request::TryClose { shard } => Old::TryShard(*shard, ShardTrial::Close),
        Request::StartOp { goal, pace, protect_p99_us, because, at, undoes, id, dry_run: true } => {
            Old::TryChange(Trial::StartOp(goal.clone(), *pace, *protect_p99_us, because.clone(), *at, *undoes, *id))
        }
        Request::ControlOp { op, action, dry_run: true, .. } => Old::TryChange(Trial::ControlOp(*op, *action)),
        Request::ChangeNode { node, change, dry_run: true, .. } => Old::TryChange(Trial::ChangeNode(*node, change.clone())),
        Request::SetSettings { settings, dry_run: true, .. } => Old::TryChange(Trial::SetSettings(settings.clone())),
        Request::SetService { name, replicas, sizes, dry_run: true, .. } => Old::TryChange(Trial::SetService(name.clone(), *replicas, *sizes)),
        Request::Order { order, dry_run: true, .. } => Old::TryChange(Trial::Order(order.clone())),
        _ => return Variant::Current(request),
    })
}

pub(super) enum Incoming {
    Request(Request),
    /// Its answer must become a `Response::Operations`.
    Operations(Request),
    TooOld,
}

#[rustfmt::skip]
pub(super) fn incoming(request: OldRequest<Request>) -> Incoming {
    let (id, dry_run) = (RequestId(0), true);
    Incoming::Request(match request {
        Variant::Current(request) => request,
        Variant::Retired(old) => match old {
            Old::TracedWrite(write, trace) => Request::write(write, Some(trace)),
            Old::ChosenIdWrite(write, trace) => Request::Write { write, trace, has_chosen_id: true, dry_run: false },
            Old::TryWrite(write) => Request::try_write(write),
            Old::Scan(from, to, limit, backward) => Request::List { from, to, limit, content: ListContent::Candidates { backward } },
            Old::Versions(ranges, limit, wait_ms) => Request::Changes { ranges, limit, content: ChangeContent::Versions, wait_ms },
            Old::TryShard(shard, ShardTrial::TransferLeader(to)) => Request::TransferLeader { shard, to, dry_run },
            Old::TryShard(shard, ShardTrial::HoldShard(for_ms)) => Request::HoldShard { shard, for_ms, id, dry_run },
            Old::TryShard(shard, ShardTrial::Close) => Request::TryClose { shard },
            Old::TryChange(Trial::StartOp(goal, pace, protect_p99_us, because, at, undoes, id)) => {
                Request::StartOp { goal, pace, protect_p99_us, because, at, undoes, id, dry_run }
            }
            Old::TryChange(Trial::ControlOp(op, action)) => Request::ControlOp { op, action, id, dry_run },
            Old::TryChange(Trial::ChangeNode(node, change)) => Request::ChangeNode { node, change, id, dry_run },
            Old::TryChange(Trial::SetSettings(settings)) => Request::SetSettings { settings, id, dry_run },
            Old::TryChange(Trial::SetService(name, replicas, sizes)) => Request::SetService { name, replicas, sizes, id, dry_run },
            Old::TryChange(Trial::Order(order)) => Request::Order { order, id, dry_run },
            Old::Operations(service, key) => return Incoming::Operations(Request::Reservations { service, key, numbers: Vec::new() }),
            Old::PlainPull(_) => return Incoming::TooOld,
        },
    })
}
