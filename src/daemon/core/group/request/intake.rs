//! Whether a shard's leader takes a request at this moment, whatever the entity says: bounds on what waits, on messages that are
//! outstanding, and on the disk.
use crate::cluster::disk::Disks;
use crate::cluster::peers::Peers;
use crate::config::NodeConfig;
use crate::group::messages::Messages;
use crate::group::shards::freeze;
use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::{self, KeyOrder, RowKind};
use isx_protocol::request::{Change, Request, Write};
use isx_protocol::schema::{ChildRelation, OnDelete};
use isx_protocol::shard_map::ShardMap;
use isx_protocol::target::Target;
use isx_state::entity::messages::outbox;
use isx_state::limits::{OUTBOX_SHARD_BYTES_MAX, OUTBOX_SHARD_MAX};
use isx_state::rows::State;
use isx_state::time::Time;

/// The refusal where as many requests wait for a shard as may.
pub(crate) fn has_too_many(replica: &Replica, config: &NodeConfig, map: &ShardMap) -> Option<WireError> {
    let pending = replica.waiting();
    if pending < config.requests_max {
        return None;
    }
    let text = format!("{} has {pending} requests in hand; nothing was done", replica.shard.id);
    let mut error = WireError::new(Code::Busy, text);
    error.retry_after_ms = map.policy.router.retry_ms as u32;
    Some(error)
}

const RELINK_RETRY_MS: u32 = 200;

/// The refusal of a write that the leader does not take now.
pub(crate) fn takes_no(
    write: &Write,
    replica: &Replica,
    messages: &Messages,
    disks: &Disks,
    peers: &Peers,
    now: Time,
) -> Option<WireError> {
    let shard = replica.shard.id;
    if let Some(error) = freeze::refusal_now(replica, now) {
        return Some(error);
    }
    let restricts_deletes = || {
        let is_restricted = |relation: &ChildRelation| relation.on_delete == OnDelete::Refuse;
        replica
            .schema
            .read()
            .is_ok_and(|rules| rules.own.schema.children.iter().any(is_restricted))
    };
    if replica.extension.is_relinking && write.change.deletes() && restricts_deletes() {
        let text = format!(
            "the cluster is still finding the children of {}; nothing was done",
            write.service
        );
        return Some(WireError {
            retry_after_ms: RELINK_RETRY_MS,
            ..WireError::new(Code::Busy, text)
        });
    }
    let (outstanding, kept) = messages.outstanding(shard);
    let kept = outbox::outstanding_bytes(outstanding, kept);
    let sends = match &write.change {
        Change::Commit(commit) => commit.receivers().next().is_some(),
        Change::Inbox(write) => write.commits().any(|commit| commit.receivers().next().is_some()),
        other => matches!(other, Change::Send { .. }),
    };
    // No entity's outbox limits the updates of index entries. An operator must still be able to unpark.
    let may_update = || {
        let has_indexes = replica
            .rules
            .iter()
            .any(|rules| rules.own.schema.indexes().next().is_some());
        let is_exempt = write.change.deletes() || matches!(write.change, Change::Activity { .. });
        has_indexes && !is_exempt
    };
    if (outstanding >= OUTBOX_SHARD_MAX || kept >= OUTBOX_SHARD_BYTES_MAX) && (sends || may_update()) {
        let text = match outstanding >= OUTBOX_SHARD_MAX {
            true => format!("{shard} has reached its limit of {OUTBOX_SHARD_MAX} outstanding messages"),
            false => format!("{shard} has reached its limit of {OUTBOX_SHARD_BYTES_MAX} bytes of outstanding messages"),
        };
        return Some(WireError::new(Code::ShardOutboxFull, text));
    }
    if !disks.has_no_room_for(|well| replica.successor(well).is_some(), peers, now) {
        return None;
    }
    if disks.has_lost_files {
        return Some(WireError::new(
            Code::DiskFull,
            "the leader's data files were deleted or moved",
        ));
    }
    if write.change.deletes() && replica.keeps_history() {
        let service = &write.service;
        let text = format!(
            "the leader's disk is nearly full, and a delete would copy the document into the history of {service}; \
             first run `isxctl service set {service} --keep-history off`"
        );
        return Some(WireError::new(Code::DiskFull, text));
    }
    (sends || !write.change.deletes()).then(|| WireError::new(Code::DiskFull, "the leader's disk is nearly full"))
}

/// Notes which keys of a shard are asked for, now and then.
pub(crate) fn note_sample(replica: &mut Replica, request: &Request) {
    if replica.wants_sample()
        && matches!(request, Request::Get { .. } | Request::Write { dry_run: false, .. })
        && let Target::Position(position) = request.target()
    {
        replica.note_sample(position);
    }
}

/// The size of the row that a write reads and writes beside its own bytes: most change one that holds all of the document.
pub(crate) fn head_bytes(write: &Write, order: KeyOrder, state: &dyn State) -> u64 {
    let bytes = match &write.change {
        Change::Put(_)
        | Change::Post(_)
        | Change::PutFor { .. }
        | Change::Reinstate(_)
        | Change::PutUntil { .. }
        | Change::Delete => 0,
        Change::Patch(_)
        | Change::Send { .. }
        | Change::Activity { .. }
        | Change::Tentative(_)
        | Change::Commit(_)
        | Change::Inbox(_)
        | Change::Reindex { .. } => {
            let head = key::row_key(&order.position(&write.service, &write.key), RowKind::Head, &[]);
            // One that can't be read is found out when it is applied.
            state.get(&head).ok().flatten().map_or(0, |head| head.len())
        }
    };
    bytes as u64
}
