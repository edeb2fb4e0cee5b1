//! Writes restored rows, and computes the rows that a backup leaves out.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use isx_protocol::codec::{self, encode};
use isx_protocol::generation;
use isx_protocol::key::{KeyRange, RowKind, split_row_key};

use super::json;
use super::record::Record;
use crate::entity::document::packing::decode_current;
use crate::entity::document::subject::residue;
use crate::entity::handlers::workflow;
use crate::entity::messages::message::{Tally, body_uses_row, read_row, shared_body, tally_row};
use crate::row_kinds::{self, Backup};
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::reclaim::{Floors, Residue};
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::standby::CutPart;

/// How many records a shard has, while it is being restored. Each record takes one place in the change history.
pub fn loaded(shard: &ShardState) -> Option<u64> {
    shard
        .shard
        .is_restoring()
        .then(|| shard.history - generation::origin(shard.history))
}

/// Translates records that follow `first` others. Only the leader does this, so the log does not depend on the backup format.
pub fn rows(
    shard: &ShardState,
    first: u64,
    (revision_offset, age_ms, outage_ms): (u64, u64, u64),
    records: &[u8],
) -> Result<Vec<(Bytes, Bytes)>, String> {
    let (range, mut place) = (
        &shard.shard.range,
        generation::origin(shard.history).saturating_add(first),
    );

    let row = |line| {
        place = place.saturating_add(1);
        Ok(Record::parse(line, range)?
            .aged(age_ms)
            .postponed(outage_ms)
            .into_row(range, place, revision_offset))
    };
    json::lines(records).map(row).collect()
}

/// A [`CutPart`] as the log has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutRows {
    pub round: u64,
    /// The highest place in history that the leader has given one of the rows.
    pub place: u64,
    pub rows: Vec<(Bytes, Option<Bytes>)>,
    pub clocks: Vec<(KeyRange, ShardClock)>,
    pub floors: Floors,
}

/// Translates a part of a cut. Apply leaves out the rows of a range that has been split off.
pub fn cut_rows(shard: &ShardState, part: &CutPart) -> Result<CutRows, String> {
    let (range, mut place) = (&shard.shard.range, shard.history);
    let (service, mut rows) = (KeyRange::all_of(range.service()), Vec::new());
    for line in json::lines(&part.records) {
        place += 1;
        let (row, value) = Record::parse(line, &service)?.into_row(range, place, part.revision_offset);
        rows.push((row, Some(value)));
    }
    let removed = (!part.removed.is_empty()).then(|| codec::decode::<Vec<Bytes>>(&part.removed));
    let removed = removed.transpose().map_err(|error| format!("invalid keys: {error}"))?;
    rows.extend(removed.into_iter().flatten().filter(is_recorded).map(|row| (row, None)));
    Ok(CutRows {
        round: part.round,
        place,
        rows,
        clocks: part.clocks.clone(),
        floors: part.floors,
    })
}

/// Whether a backup has a record for the row.
pub(crate) fn is_recorded(row: &Bytes) -> bool {
    let kind = split_row_key(row).and_then(|(_, kind, _)| RowKind::of(kind));
    kind.is_some_and(|kind| matches!(row_kinds::describe(kind).backup, Backup::Entity | Backup::Record(_)))
}

/// Writes or removes a row that the shard may have, and corrects the rows and totals that [`put`] has computed from the old one.
pub(crate) fn replace(
    row: &Bytes,
    value: Option<&Bytes>,
    shard: &mut ShardState,
    state: &mut dyn State,
) -> Result<(), StateError> {
    if let Some(old) = state.get(row)? {
        remove(row, &old, shard, state)?;
    }
    value.map_or(Ok(()), |value| put(row, value, shard, state))
}

fn remove(row: &Bytes, value: &Bytes, shard: &mut ShardState, state: &mut dyn State) -> Result<(), StateError> {
    let Some((entity, kind, rest)) = split_row_key(row) else {
        return Ok(());
    };
    state.put(row.clone(), None);
    shard.bytes = shard.bytes.saturating_sub(workflow::counted_bytes(kind, &rest, value));
    let mut tally: Tally = match RowKind::of(kind) {
        Some(RowKind::Outbox | RowKind::Parked | RowKind::Body) => {
            read_row(&tally_row(&entity), state)?.unwrap_or_default()
        }
        Some(RowKind::Head) => {
            let head = decode_current(row, value)?;
            shard.add_residue(residue(&head, row, value).map(|count| -count));
            if head.exists {
                let bytes = entity.parts().1.map_or(0, str::len) + head.document.len();
                (shard.entities, shard.bytes) = (
                    shard.entities.saturating_sub(1),
                    shard.bytes.saturating_sub(bytes as u64),
                );
            }
            return Ok(());
        }
        other => {
            shard.add_residue(Residue {
                sources: -i64::from(other == Some(RowKind::Source)),
                ..Residue::default()
            });
            return Ok(());
        }
    };
    let (is_message, is_parked) = (kind == RowKind::Outbox as u8, kind == RowKind::Parked as u8);
    let mut freed = if is_parked { 0 } else { row.len() + value.len() };
    if let Some((body, _)) = shared_body(value).filter(|_| is_message) {
        let uses_row = body_uses_row(&entity, body);
        let before: u64 = read_row(&uses_row, state)?.unwrap_or(1);
        let after = (before > 1).then(|| encode(&(before - 1)));
        let size = |uses: &Bytes| uses_row.len() + uses.len();
        freed += size(&encode(&before)) - after.as_ref().map_or(0, size);
        state.put(uses_row, after);
    }
    tally.outstanding = tally.outstanding.saturating_sub(is_message.into());
    tally.parked = tally.parked.saturating_sub(is_parked.into());
    tally.bytes = tally.bytes.saturating_sub(freed as u64);
    let is_empty = (tally.outstanding, tally.parked, tally.bytes) == (0, 0, 0);
    state.put(tally_row(&entity), (!is_empty).then(|| encode(&tally)));
    Ok(())
}

/// Writes a row that the shard does not have yet. Rows may come in any order.
pub(crate) fn put(row: &Bytes, value: &Bytes, shard: &mut ShardState, state: &mut dyn State) -> Result<(), StateError> {
    let Some((entity, kind, rest)) = split_row_key(row) else {
        return Ok(());
    };
    state.put(row.clone(), Some(value.clone()));
    shard.bytes += workflow::counted_bytes(kind, &rest, value);
    let kind = RowKind::of(kind);
    shard.add_residue(Residue {
        sources: (kind == Some(RowKind::Source)).into(),
        ..Residue::default()
    });
    if kind == Some(RowKind::Head) {
        let head = decode_current(row, value)?;
        shard.add_residue(residue(&head, row, value));
        if head.exists {
            shard.entities += 1;
            shard.bytes += (entity.parts().1.map_or(0, str::len) + head.document.len()) as u64;
        }
    }
    let Some(kind @ (RowKind::Outbox | RowKind::Parked | RowKind::Body)) = kind else {
        return Ok(());
    };
    let mut tally: Tally = read_row(&tally_row(&entity), state)?.unwrap_or_default();
    if kind != RowKind::Parked || !shard.apply_level().parks_refusals() {
        tally.bytes += (row.len() + value.len()) as u64;
    }
    match kind {
        RowKind::Outbox => tally.outstanding += 1,
        RowKind::Parked => tally.parked += 1,
        _ => tally.bodies = tally.bodies.max(rest[..].try_into().map_or(0, u64::from_be_bytes)),
    }
    if let Some((body, _)) = shared_body(value).filter(|_| kind == RowKind::Outbox) {
        let uses_row = body_uses_row(&entity, body);
        let before: Option<u64> = read_row(&uses_row, state)?;
        let uses = encode(&(before.unwrap_or(0) + 1));
        tally.bytes += before.map_or(uses_row.len() + uses.len(), |before| uses.len() - encode(&before).len()) as u64;
        state.put(uses_row, Some(uses));
    }
    state.put(tally_row(&entity), Some(encode(&tally)));
    Ok(())
}
