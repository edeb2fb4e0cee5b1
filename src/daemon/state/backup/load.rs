//! Writes restored rows, and computes the rows that a backup leaves out.
use bytes::Bytes;

use isx_protocol::codec::encode;
use isx_protocol::key::{RowKind, split_row_key};
use isx_protocol::{generation, level};

use super::json;
use super::record::Record;
use crate::entity::document::subject::residue;
use crate::entity::messages::message::{Tally, body_uses_row, read_row, shared_body, tally_row};
use crate::entity::write::machine::decode_current;
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::reclaim::Residue;

/// How many records a shard has, while it is being restored. Each record takes one place in the change history.
pub fn loaded(shard: &ShardState) -> Option<u64> {
    shard
        .shard
        .is_restoring()
        .then(|| shard.history - generation::origin(shard.history))
}

pub struct Translated {
    pub rows: Vec<(Bytes, Bytes)>,
    /// The feature level that a cluster needs to store them.
    pub level: u32,
}

/// Translates records that follow `first` others. Only the leader does this, so the log does not depend on the backup format.
pub fn rows(shard: &ShardState, first: u64, revision_offset: u64, records: &[u8]) -> Result<Translated, String> {
    let (range, mut place) = (
        &shard.shard.range,
        generation::origin(shard.history).saturating_add(first),
    );
    let mut needed = level::BACKUPS;
    let row = |line| {
        place = place.saturating_add(1);
        let record = Record::parse(line, range)?;
        needed = record.level().max(needed);
        Ok(record.into_row(range, place, revision_offset))
    };
    let rows = json::lines(records).map(row).collect::<Result<_, String>>()?;
    Ok(Translated { rows, level: needed })
}

/// Writes a row that the shard does not have yet. Rows may come in any order.
pub(crate) fn put(row: &Bytes, value: &Bytes, shard: &mut ShardState, state: &mut dyn State) -> Result<(), StateError> {
    let Some((entity, kind, rest)) = split_row_key(row) else {
        return Ok(());
    };
    state.put(row.clone(), Some(value.clone()));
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
    if kind != RowKind::Parked || shard.level() < level::PARKED_REFUSALS {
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
