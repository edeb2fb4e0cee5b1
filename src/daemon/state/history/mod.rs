//! Retained history: a row for each version of an entity, and for each event that made none.
//!
//! docs/internals/history.md has the design. This file has the shard's setting, and the commands that remove rows.
pub mod chain;
pub(crate) mod events;
pub mod read;
pub mod recorder;
pub mod row;
#[cfg(test)]
mod tests;
pub mod trim;

use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::knobs;
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::erasure::Cursor;
use isx_protocol::history::wire::ShardHistory;
use isx_protocol::id::{Epoch, RequestId};
use isx_protocol::key::Position;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryCommand {
    /// A `keep_ms` of 0 turns history off.
    Set {
        setting: u64,
        keep_ms: u64,
    },
    Trim(HistoryTrim),
    /// The erasure of level 3, which removes only the entity's history rows.
    Erase {
        entity: Position,
        resume: Bytes,
        id: RequestId,
        user: String,
    },
    /// One step of an [erasure](isx_protocol::erasure).
    Erasure {
        entity: Position,
        cursor: Box<Cursor>,
        id: RequestId,
        user: String,
    },
}

/// Removes the rows that the leader has found expired. Apply need not read them again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryTrim {
    /// The shard must still have this epoch and this revision of its history. Otherwise the rows may be gone, or wanted again.
    pub valid_for: (Epoch, u64),
    pub rows: Vec<Bytes>,
    /// The size of their keys and values.
    pub bytes: u64,
    /// The time after the newest row that goes because of its age, or 0. Unit: ms since 1970.
    pub since_ms: u64,
    /// Whether the size limit has chosen that age.
    pub is_shortened: bool,
}

impl ShardState {
    /// `None` if history was never turned on.
    pub fn retained(&self) -> Option<&ShardHistory> {
        self.extension.history.as_deref()
    }

    pub fn keeps_history(&self) -> bool {
        self.retained().is_some_and(|history| history.keep_ms > 0)
    }

    pub fn history_bytes(&self) -> u64 {
        self.retained().map_or(0, |history| history.bytes)
    }

    /// From when on the shard's history is complete and within its retention. Unit: ms since 1970.
    pub fn history_reach_ms(&self, wall_ms: u64) -> u64 {
        let reach = |history: &ShardHistory| history.since_ms.max(wall_ms.saturating_sub(history.keep_ms));
        self.retained().map_or(wall_ms, reach)
    }

    pub(crate) fn edit_history(&mut self, edit: impl FnOnce(&mut ShardHistory)) {
        self.extension.history.as_deref_mut().map(edit);
    }

    pub(crate) fn set_history(&mut self, setting: u64, keep_ms: u64, wall_ms: u64) {
        let (was_on, is_unwritten) = (self.keeps_history(), self.history == 0);
        if !self.apply_level().retains_history() || self.retained().is_some_and(|history| history.setting >= setting) {
            return;
        }
        let history = self.extension.history.get_or_insert_default();
        if !was_on && !is_unwritten {
            history.since_ms = wall_ms;
        }
        (history.setting, history.keep_ms, history.is_shortened) = (setting, keep_ms, false);
        history.revision += 1;
    }

    /// `is_held` says which entities another replica of this store has newer rows of.
    pub(crate) fn trim_history(
        &mut self,
        trim: &HistoryTrim,
        wall_ms: u64,
        is_held: impl Fn(&Position) -> bool,
        rows: &mut dyn State,
    ) {
        if self.retained().map(|history| (self.shard.epoch, history.revision)) != Some(trim.valid_for) {
            return;
        }
        for key in &trim.rows {
            if row::split(key).is_some_and(|(entity, _)| self.shard.range.contains(&entity) && !is_held(&entity)) {
                rows.put(key.clone(), None);
            }
        }
        self.edit_history(|history| {
            history.revision += 1;
            history.bytes = history.bytes.saturating_sub(trim.bytes);
            if trim.since_ms.min(wall_ms) > history.since_ms {
                (history.since_ms, history.is_shortened) = (trim.since_ms.min(wall_ms), trim.is_shortened);
            }
        });
    }

    /// Takes over the right neighbour's history. The newer setting wins.
    pub(crate) fn merge_history(&mut self, right: &Self, wall_ms: u64) {
        if self.retained().is_none() && right.retained().is_none() {
            return;
        }
        let [own, taken] = [&*self, right].map(|shard| shard.retained().copied().unwrap_or_default());
        let newer = if taken.setting > own.setting { taken } else { own };
        let complete_since = |part: ShardHistory| if part.keep_ms > 0 { part.since_ms } else { wall_ms };
        self.extension.history = Some(Box::new(ShardHistory {
            since_ms: complete_since(own).max(complete_since(taken)),
            is_shortened: own.is_shortened || taken.is_shortened,
            revision: own.revision.max(taken.revision),
            bytes: own.bytes + taken.bytes,
            ..newer
        }));
    }
}

/// What one erase command has removed.
#[derive(Default)]
pub(crate) struct Erased {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// The first row that remains.
    pub(crate) resume: Option<Bytes>,
}

/// Removes the oldest rows of this range, from `resume` on.
pub(crate) fn erase((start, end): (Bytes, Bytes), resume: &Bytes, rows: &mut dyn State) -> Result<Erased, StateError> {
    let (mut erased, mut keys) = (Erased::default(), Vec::new());
    rows.scan(resume.max(&start).min(&end), &end, &mut |key, value| {
        if keys.len() >= knobs::look_rows_max() || erased.bytes >= knobs::look_bytes_max() as u64 {
            erased.resume = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        erased.entries += u64::from(row::split(key).is_some_and(|(_, id)| id.is_some()));
        erased.bytes += (key.len() + value.len()) as u64;
        keys.push(key.clone());
        ControlFlow::Continue(())
    })?;
    keys.into_iter().for_each(|key| rows.put(key, None));
    Ok(erased)
}
