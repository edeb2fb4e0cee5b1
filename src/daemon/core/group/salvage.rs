//! Reports, stops and exports the replicas that a recovery in place replaces. docs/internals/recovery.md has the design.
use std::collections::BTreeMap;

use super::ShardGroup;
use super::backup::later;
use crate::effect::{Effect, Effects, RowChanges};
use crate::replica::{Committed, Replica};
use isx_protocol::backup::BackupResponse;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ShardId};
use isx_protocol::key::{KeyRange, Position, RowKind, split_row_key};
use isx_protocol::recovery::{Salvage, Survivor};
use isx_protocol::request::Response;
use isx_protocol::shard_map::{Membership, ShardDescriptor};
use isx_state::apply::{self, Consequence, Entry, Host, OtherReplicas};
use isx_state::rows::State;
use isx_state::rules::RuleCache;
use isx_state::shard::ShardState;
use isx_state::sketch::Sketch;

/// An answer ends at the first of these bounds.
const ANSWER_REPLICAS_MAX: usize = 128;
const ANSWER_BYTES: usize = 1 << 20;
/// The most keys of one replica that are listed as possibly uncommitted.
const UNCOMMITTED_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct Salvages {
    /// Replicas that start in one of these ranges, below its epoch, take no Raft message.
    stopped: Vec<(KeyRange, Epoch)>,
    stopped_for: Option<u64>,
    /// The latest cut, and its replicas. A repeated request must describe the same views.
    kept: (u64, BTreeMap<ShardId, Survivor>),
}

impl Salvages {
    fn has_stopped(&self, shard: &ShardDescriptor) -> bool {
        let stops = |&(_, epoch): &(KeyRange, Epoch)| Epoch(0) < shard.epoch && shard.epoch < epoch;
        range_at(&self.stopped, &shard.range.start).is_some_and(stops)
    }
}

fn range_at<'a>(ranges: &'a [(KeyRange, Epoch)], place: &Position) -> Option<&'a (KeyRange, Epoch)> {
    let next = ranges.get(ranges.partition_point(|(range, _)| range.end <= *place));
    next.filter(|(range, _)| range.start <= *place)
}

/// The tail of a log ends before a split or a merge, so it meets no rows of other replicas.
struct Alone;

impl OtherReplicas for Alone {
    fn sealed(&self, _: &ShardDescriptor) -> Option<(&ShardState, bool)> {
        None
    }

    fn hold(&self, _: &Position) -> bool {
        false
    }
}

fn describe(replica: &Replica, is_stopped: bool) -> Survivor {
    let log = replica.log();
    let time = |index| {
        let entry = Entry::decode(&log.entry(index)?.clone().into()).ok()?;
        Some(entry.payload.wall_ms).filter(|&wall_ms| wall_ms > 0)
    };
    let is_damaged = replica.is_quarantined() || replica.damage().is_some();
    Survivor {
        shard: replica.shard.clone(),
        state: replica.backup_state(),
        is_sound: !is_damaged && !replica.shard.is_restoring(),
        is_stopped,
        complete_ms: (log.first()..=replica.applied()).rev().find_map(time).unwrap_or(0),
        uncommitted: Vec::new(),
    }
}

/// Applies the rest of the log to a copy of the replica, up to a change of its shape or an entry that fails.
fn apply_tail(replica: &Replica, survivor: &mut Survivor, accepts_relay: bool, rows: &dyn State) -> RowChanges {
    let (mut shard, mut rows) = (ShardState::from_manifest(replica.to_manifest()), Sketch::over(rows));
    let (mut rules, mut position) = (RuleCache::default(), survivor.state.position);
    for logged in replica.log().entries_behind(replica.applied()) {
        let entry = Entry::decode(&Committed::from(logged)).ok();
        let Some(entry) = entry.filter(|entry| entry.config.is_none() && !entry.is_about_shape()) else {
            break;
        };
        let host = Host {
            replica: replica.id,
            members: &replica.log().conf_state,
            is_written_off: false,
            directory: None,
            rules: &mut rules,
            accepts_relay,
            others: &Alone,
        };
        let Ok((applied, transaction)) = apply::apply(&mut shard, &entry, host, &mut rows) else {
            break;
        };
        transaction.commit(&mut rows);
        let is_damage = |consequence: &Consequence<'_>| matches!(consequence, Consequence::Damaged { .. });
        survivor.is_sound &= !applied.consequences.iter().any(is_damage);
        position = (entry.term, entry.index);
    }
    survivor.state = shard.to_backup(survivor.state.node, position);
    let changes = rows.into_changes(&replica.shard.range.row_ranges());
    let heads = changes.0.keys().filter_map(split_row_key);
    let heads = heads.filter(|(_, kind, _)| *kind == RowKind::Head as u8);
    let keys = heads.filter_map(|(entity, ..)| Some(entity.parts().1?.to_owned()));
    survivor.uncommitted = keys.take(UNCOMMITTED_MAX).collect();
    changes
}

impl ShardGroup {
    pub(super) fn is_stopped(&self, shard: ShardId) -> bool {
        let is_stopped = |replica: &Replica| self.salvages.has_stopped(&replica.shard);
        !self.salvages.stopped.is_empty() && self.shards.replicas.get(&shard).is_some_and(is_stopped)
    }

    pub(super) fn salvage(
        &mut self,
        step: &Salvage,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<Response, WireError> {
        if !step.ranges.is_sorted_by(|a, b| a.0.end <= b.0.start) {
            return Err(WireError::new(Code::BadRequest, "the ranges are not in key order"));
        }
        let not_yet = |why: String| later(Code::NotCaughtUp, format!("{} {why}", step.node));
        let is_refused = |node: &NodeId| {
            let info = self.cluster.map.nodes.get(node);
            info.is_some_and(|info| info.is_given_up() || info.membership == Membership::Gone)
        };
        if let Some(node) = step.refused.iter().find(|node| !is_refused(node)) {
            return Err(not_yet(format!("does not refuse {node} yet")));
        }
        let overlaps = |replica: &&Replica| {
            let own = &replica.shard.range;
            let at = step.ranges.partition_point(|(range, _)| range.end <= own.start);
            let is_data = replica.is_initialized() && replica.shard.id != DIRECTORY_SHARD;
            is_data && step.ranges.get(at).is_some_and(|(range, _)| range.overlaps(own))
        };
        let replicas = || self.shards.replicas.values().filter(overlaps);
        // Committed entries may still split a replica, or change its voters.
        let is_busy =
            |replica: &&Replica| replica.is_installing() || replica.is_behind_its_log() && replica.blocked().is_none();
        if let Some(replica) = replicas().find(is_busy) {
            return Err(not_yet(format!("is still applying the log of {}", replica.shard.id)));
        }
        let own = &mut self.salvages;
        if !step.refused.is_empty() {
            (own.stopped, own.stopped_for) = (step.ranges.clone(), step.cut);
        }
        if let Some(cut) = step.cut.filter(|&cut| cut != own.kept.0) {
            own.kept = (cut, BTreeMap::new());
        }
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut rest = replicas().filter(|replica| replica.shard.id > step.after).peekable();
        while let Some(replica) = rest.next_if(|_| found.len() < ANSWER_REPLICAS_MAX && bytes < ANSWER_BYTES) {
            let (shard, mut survivor) = (replica.shard.id, describe(replica, own.has_stopped(&replica.shard)));
            if let Some(cut) = step.cut.filter(|_| survivor.is_sound) {
                let export = || {
                    // A replica that starts elsewhere has a leader, and may apply entries before the view is taken.
                    let changes = match range_at(&step.ranges, &replica.shard.range.start) {
                        Some(_) => apply_tail(replica, &mut survivor, self.config.tells_messages, state),
                        None => RowChanges::default(),
                    };
                    let range = replica.shard.range.clone();
                    effects.push(Effect::KeepChangedView {
                        cut,
                        shard,
                        range,
                        changes,
                    });
                    survivor
                };
                survivor = own.kept.1.entry(shard).or_insert_with(export).clone();
            }
            bytes += codec::length(&survivor);
            found.push(survivor);
        }
        let answer = BackupResponse::Survivors {
            replicas: found,
            is_last: rest.peek().is_none(),
            stopped_for: own.stopped_for,
        };
        Ok(answer.into())
    }
}
