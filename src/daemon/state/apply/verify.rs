//! Applies `Command::Verify`: keeps a slice of the rows as they are, for the driver to hash.
use bytes::Bytes;

use super::{Applier, Consequence};
use crate::slice::{SLICE_ROWS, Slice, clip, mix};
use isx_protocol::history::wire::ShardHistory;
use isx_protocol::id::NodeId;
use isx_protocol::request::Response;
use isx_protocol::{codec, extension, level};

impl<'e> Applier<'_, 'e, '_> {
    pub(super) fn verify(&mut self, by: NodeId, from: &'e Bytes, rows: u32) -> Response {
        let (state, shard) = (&*self.shard, &self.shard.shard);
        let is_kept = shard.sealed.is_none() && !shard.is_quarantined(self.host.replica);
        if is_kept {
            // Not its totals: they are estimates, and a copy that was made from a snapshot may have others.
            let mut bookkeeping = codec::encode(&(shard, &state.clock, &state.clients)).to_vec();
            if !state.floors().is_zero() {
                bookkeeping.extend(codec::encode(&state.floors()));
            }
            if state.is_standby() {
                bookkeeping.extend(codec::encode(&state.extension.standby_round));
            }
            if let Some(journal) = state.journal() {
                bookkeeping.extend(codec::encode(journal));
            }
            if let Some(history) = state.retained() {
                bookkeeping.extend(codec::encode(&ShardHistory { bytes: 0, ..*history }));
            }
            self.rows.keep(Slice {
                shard: shard.id,
                index: self.entry.index,
                ranges: clip(
                    extension::row_ranges(&shard.range, state.extension.has_side_rows()),
                    from,
                ),
                rows: rows.clamp(1, SLICE_ROWS),
                seed: mix(u64::from(state.level() - level::BASE), &bookkeeping),
            });
        }
        self.report(Consequence::Verify {
            by,
            from,
            rows,
            is_kept,
        });
        Response::Asked
    }
}
