//! Applies `Command::Reclaim`: removes expired requests and deleted entities, and raises the shard's floors in their place.
//!
//! The leader only nominates rows. Every condition is checked again here, because the entity may have changed since.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use isx_protocol::client_record::ClientRecords;
use isx_protocol::codec;
use isx_protocol::key::{KeyRange, Position, RowKind, row_key, split_row_key, work_start};
use isx_protocol::reclaim::{Floors, Residue};
use isx_protocol::shard_clock::ShardClock;

use super::head::{Head, Remembered};
use super::subject::residue;
use crate::entity::document::packing::decode_head;
use crate::entity::pools::tentative::Requests;
use crate::entity::write::keys;
use crate::entity::write::machine::{BUCKET_MS, bucket_counts};
use crate::history;
use crate::marks::{Mark, reached};
use crate::rows::{State, StateError};

/// One entry stops reclaiming once it has written this much. Unit: bytes.
const MADE_BYTES_MAX: usize = 2 << 20;
/// Reading so many unwanted rows costs about as much as starting a new scan.
const SKIPPED_ROWS_MAX: usize = 16;

/// Decides which rows may go.
pub struct Criteria<'a> {
    pub clock: &'a ShardClock,
    pub clients: &'a ClientRecords,
    /// By the wall clock, on which only the length of the history depends. 0 keeps all entities. Unit: ms since 1970.
    pub deleted_before_ms: u64,
    /// Whether the shard may have history rows. They hold their entity.
    pub has_history: bool,
    /// See [`ShardState::retry_window_ms`](crate::shard::ShardState::retry_window_ms).
    pub retry_window_ms: u64,
}

/// What a command has done to its shard's bookkeeping.
#[derive(Debug, Default)]
pub struct Reclaimed {
    pub floors: Floors,
    pub residue: Residue,
}

impl Criteria<'_> {
    /// Whether a request row with this rest of its key has expired.
    pub fn is_expired(&self, entity: &Position, rest: &[u8]) -> bool {
        rest.first_chunk()
            .is_some_and(|&bucket| !bucket_counts(u64::from_be_bytes(bucket), self.clock.at(entity)))
    }

    /// Whether the head refers to request rows, and all of them have expired.
    pub fn has_only_expired(&self, entity: &Position, head: &Head) -> bool {
        head.lineage.sweep_ms == 0
            && head
                .overflow
                .is_some_and(|(_, last)| !bucket_counts(last, self.clock.at(entity)))
    }

    /// Whether the entity was deleted long enough ago, and no retry needs its requests.
    pub fn is_reclaimable(&self, entity: &Position, head: &Head) -> bool {
        let is_settled = |request: &Remembered| {
            self.clients.has_answer(request.id)
                || !bucket_counts(request.shard_time_ms / BUCKET_MS, self.clock.at(entity))
        };
        !head.exists
            && head.updated_ms < self.deleted_before_ms
            && (head.overflow.is_none() || self.has_only_expired(entity, head))
            && head.requests.iter().all(is_settled)
            && head.lineage.sweep_ms == 0
            && !head
                .requests
                .iter()
                .any(|request| keys::is_kept(request, self.clock.at(entity), self.retry_window_ms))
    }

    /// Removes from a nomination the deleted entities that still have history, which can last for months. Returns the size of
    /// their heads in bytes.
    pub fn remove_held_by_history(&self, rows: &mut Vec<Bytes>, state: &dyn State) -> Result<usize, StateError> {
        let mut deleted = BTreeMap::new();
        for row in &*rows {
            if let Some((entity, ..)) = split_row_key(row).filter(|(_, kind, _)| *kind == RowKind::Head as u8)
                && let Some(value) = state.get(row)?
                && self.is_reclaimable(&entity, &decode_head(row, &value)?)
            {
                deleted.insert(entity, (row.clone(), row.len() + value.len()));
            }
        }
        let has_history = are_occupied(&Vec::from_iter(deleted.keys().map(history::row::range_of)), state)?;
        let held = deleted.into_values().zip(has_history).filter(|(_, is_held)| *is_held);
        let held = BTreeMap::from_iter(held.map(|(head, _)| head));
        rows.retain(|row| !held.contains_key(row));
        Ok(held.values().sum())
    }
}

pub fn apply(
    rows: &[Bytes],
    range: &KeyRange,
    criteria: &Criteria<'_>,
    state: &mut dyn State,
) -> Result<Reclaimed, StateError> {
    let (mut done, mut deleted) = (Reclaimed::default(), BTreeMap::new());
    for row in rows {
        let Some((entity, kind, rest)) = split_row_key(row).filter(|(entity, ..)| range.contains(entity)) else {
            continue;
        };
        if kind == RowKind::Request as u8 && criteria.is_expired(&entity, &rest) {
            reached(Mark::RequestRowExpired);
            state.put(row.clone(), None);
        } else if kind == RowKind::Head as u8
            && state.made() < MADE_BYTES_MAX
            && let Some(value) = state.get(row)?
        {
            let mut head = decode_head(row, &value)?;
            let before = residue(&head, row, &value);
            if criteria.is_reclaimable(&entity, &head) {
                deleted.insert(entity, (head, before));
            } else if criteria.has_only_expired(&entity, &head) {
                head.overflow = None;
                let value = head.encode();
                done.residue -= before;
                done.residue += residue(&head, row, &value);
                state.put(row.clone(), Some(value));
            }
        }
    }
    let work = deleted
        .keys()
        .map(|entity| (work_start(entity), work_start(&entity.successor())));
    let has_work = are_occupied(&Vec::from_iter(work), state)?;
    let has_rows = are_occupied(&Vec::from_iter(deleted.keys().map(other_rows)), state)?;
    let histories = deleted
        .keys()
        .filter(|_| criteria.has_history)
        .map(history::row::range_of);
    let has_history = are_occupied(&Vec::from_iter(histories), state)?;
    for (at, (entity, (head, residue))) in deleted.into_iter().enumerate() {
        let is_held = has_work[at] || has_history.get(at) == Some(&true) || state.made() >= MADE_BYTES_MAX;
        if is_held || has_rows[at] && !remove_outcomes(&entity, &mut done.floors, state)? {
            continue;
        }
        reached(Mark::EntityReclaimed);
        let Head {
            version,
            sessions,
            closed,
            changed_at: place,
            ..
        } = head;
        done.floors.raise(Floors {
            version,
            sessions,
            closed,
            place,
            ..Floors::default()
        });
        done.residue -= residue;
        state.put(row_key(&entity, RowKind::Head, &[]), None);
    }
    Ok(done)
}

/// The range of an entity's rows after its head and requests.
fn other_rows(entity: &Position) -> (Bytes, Bytes) {
    (row_key(entity, RowKind::Source, &[]), entity.successor().0)
}

/// Removes the outcomes of an entity's messages and reservations. Returns false, and removes nothing, if it has any other row.
fn remove_outcomes(entity: &Position, floors: &mut Floors, state: &mut dyn State) -> Result<bool, StateError> {
    let ((start, end), mut rows, mut found, mut is_held) = (other_rows(entity), Vec::new(), Floors::default(), false);
    state.scan(&start, &end, &mut |row, value| {
        let kind = split_row_key(row).and_then(|(_, kind, rest)| Some((RowKind::of(kind)?, rest.first().copied())));
        match kind {
            Some((RowKind::Skipped, _)) => return ControlFlow::Continue(()),
            Some((RowKind::Rejected, _) | (RowKind::Tentative, Some(b'e' | b'k'))) => {}
            Some((RowKind::Tentative, Some(b'c'))) if let Ok(requests) = codec::decode::<Requests>(value) => {
                found.reservations = requests.last
            }
            Some((RowKind::Tentative, Some(b'p'))) if let Ok(period) = codec::decode(value) => {
                found.period = found.period.max(period)
            }
            _ => {
                is_held = true;
                return ControlFlow::Break(());
            }
        }
        rows.push(row.clone());
        ControlFlow::Continue(())
    })?;
    if !is_held {
        floors.raise(found);
        rows.into_iter().for_each(|row| state.put(row, None));
    }
    Ok(!is_held)
}

/// Whether each of these ascending ranges has a row. Neighbouring ranges share one scan.
fn are_occupied(ranges: &[(Bytes, Bytes)], state: &dyn State) -> Result<Vec<bool>, StateError> {
    let mut found = Vec::with_capacity(ranges.len());
    while let Some(((start, _), (_, end))) = ranges.get(found.len()).zip(ranges.last()) {
        let mut skipped = 0;
        state.scan_with_removed(start, end, &mut |row, value| {
            while ranges.get(found.len()).is_some_and(|(_, end)| end <= row) {
                found.push(false);
                skipped = 0;
            }
            match ranges.get(found.len()) {
                Some((start, _)) if start <= row => found.extend(value.map(|_| true)),
                _ => skipped += 1,
            }
            if skipped < SKIPPED_ROWS_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        if skipped < SKIPPED_ROWS_MAX {
            found.resize(ranges.len(), false);
        }
    }
    Ok(found)
}
