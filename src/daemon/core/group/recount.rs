//! Shares each tick's budget for [recounts](isx_state::shard::recount) among the node's replicas.
use super::ShardGroup;
use crate::effect::Effects;
use isx_state::rows::{State, StateError};
use isx_state::shard::recount::ROW_COST;

/// A tick scans a byte for so much of the work that a turn may do: about 700 entities of 300 bytes.
const WORK_PER_BYTE: u64 = 10;

impl ShardGroup {
    pub(crate) fn recount(&mut self, state: &dyn State, effects: &mut Effects) {
        let mut budget = self.config.turn_work.div_ceil(WORK_PER_BYTE) as usize;
        // A replica that is passed over joins the list again when it has next settled.
        while budget > 0
            && let Some(shard) = self.shards.recounts.pop_first()
        {
            let Some(replica) = self.shards.replicas.get_mut(&shard) else {
                continue;
            };
            let is_readable = !replica.is_installing() && !replica.is_written_off() && replica.damage().is_none();
            if !is_readable || !replica.needs_recount() {
                continue;
            }
            match replica.recount_some(&mut budget, state) {
                Ok(()) if replica.needs_recount() => self.shards.recounts.extend([shard]),
                Ok(()) => replica.mark_changed(),
                Err(StateError::Checksum { key }) => self.row_damaged(shard, &key, effects),
                Err(error) => return self.halt(format!("recounting {shard}: {error}"), effects),
            }
            budget = budget.saturating_sub(ROW_COST);
        }
    }
}
