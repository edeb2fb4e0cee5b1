//! The totals of a shard at level 1.
use crate::shard::ShardState;
use isx_protocol::generation;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch};
use isx_protocol::key::Position;

/// Whether the totals may be wrong. Level 1 counts no residue of writes, and keeps no record of having halved the totals in a split.
pub(crate) fn needs_recount(state: &ShardState) -> bool {
    let (shard, service) = (&state.shard, state.shard.range.service());
    let is_whole = shard.range.start == Position::new(service, "") && shard.range.end == Position::end_of(service);
    let may_be_split =
        shard.id != DIRECTORY_SHARD && shard.epoch > Epoch(1) && !(is_whole && shard.absorbed.is_empty());
    state.history > generation::origin(state.history) || may_be_split
}
