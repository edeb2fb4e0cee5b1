//! Applies the steps of a restore.
use bytes::Bytes;

use super::{Applier, Consequence};
use crate::backup::load;
use crate::rows::StateError;
use isx_protocol::backup::BackupResponse;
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

    pub(super) fn open(&mut self, clock: &ShardClock, floors: Floors) -> Response {
        let state = &mut *self.shard;
        if state.shard.is_restoring() {
            state.shard.frozen = None;
            // A restored shard starts a new change history.
            state.clients.extension.floors = Floors { place: 0, ..floors };
            state.enter_epoch(Epoch(state.shard.epoch.0 + 1));
            state.clock.adopt(clock, &state.shard.range);
            self.report(Consequence::Opened);
        }
        self.progress()
    }

    /// [`super::Routing`] fills in the node and its position in the log.
    fn progress(&self) -> Response {
        BackupResponse::Shard(self.shard.to_backup(NodeId(0), (0, 0))).into()
    }
}
