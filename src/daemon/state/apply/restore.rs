//! Applies the steps of a restore.
use bytes::Bytes;

use super::{Applier, Consequence};
use crate::backup::load::{self, CutRows};
use crate::rows::StateError;
use isx_protocol::backup::BackupResponse;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, NodeId};
use isx_protocol::key::split_row_key;
use isx_protocol::reclaim::Floors;
use isx_protocol::request::Response;
use isx_protocol::shard_clock::ShardClock;

impl Applier<'_, '_, '_> {
    pub(super) fn load(&mut self, first: u64, rows: &[(Bytes, Bytes)]) -> Result<Response, StateError> {
        if load::loaded(self.shard) == Some(first) {
            for (row, value) in rows {
                // After a restart, a half that was split off later may already have newer rows from a snapshot.
                if split_row_key(row).is_some_and(|(entity, ..)| !self.host.others.hold(&entity)) {
                    load::put(row, value, self.shard, self.rows)?;
                }
            }
            self.shard.history += rows.len() as u64;
        }
        Ok(self.progress())
    }

    pub(super) fn apply_cut(&mut self, cut: &CutRows) -> Result<Response, StateError> {
        if !self.shard.shard.is_restoring() || cut.round < self.shard.extension.standby_round {
            let text = "the standby has a later cut, or has been promoted; nothing was changed";
            return Ok(Response::Error(WireError::new(Code::OpConflict, text)));
        }
        for (row, value) in &cut.rows {
            // The shard may have been split since the proposal. The sender then repeats the cut.
            let is_own = |entity| self.shard.shard.range.contains(&entity) && !self.host.others.hold(&entity);
            if split_row_key(row).is_some_and(|(entity, ..)| is_own(entity)) {
                load::replace(row, value.as_ref(), self.shard, self.rows)?;
            }
        }
        let state = &mut *self.shard;
        state.history = (state.history + cut.rows.len() as u64).max(cut.place);
        state.extension.standby_round = cut.round;
        state.extension.floors.raise(cut.floors);
        for (part, clock) in &cut.clocks {
            state.clock.adopt_part(clock, part, &state.shard.range);
        }
        Ok(self.progress())
    }

    pub(super) fn open(&mut self, clock: &ShardClock, floors: Floors) -> Response {
        let state = &mut *self.shard;
        if state.shard.is_restoring() {
            state.shard.frozen = None;
            state.extension.standby_round = 0;
            // A restored shard starts a new change history. A recovered one continues above the changes that it has lost.
            let is_recovered = state.apply_level().recovers_in_place() && floors.place > state.history;
            let place = if is_recovered { floors.place } else { 0 };
            state.extension.floors = Floors { place, ..floors };
            state.history = state.history.max(place);
            state.enter_epoch(Epoch(state.shard.epoch.0 + 1));
            state.clock.adopt(clock, &state.shard.range);
            // Backups have no history.
            state.edit_history(|history| history.since_ms = self.entry.payload.wall_ms);
            self.report(Consequence::Opened);
        }
        self.progress()
    }

    /// [`super::Routing`] fills in the node and its position in the log.
    fn progress(&self) -> Response {
        BackupResponse::Shard(self.shard.to_backup(NodeId(0), (0, 0))).into()
    }
}
