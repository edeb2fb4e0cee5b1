//! Seals a shard for a merge or a drop. A sealed shard does not change and serves nothing.
use super::refusals::{bad_merge, busy, stale_epoch};
use crate::apply::Entry;
use crate::directory::dropping::{closed_for, is_of_a_drop};
use crate::limits::EPOCHS_AHEAD_MAX;
use crate::shard::ShardState;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ShardId};
use isx_protocol::shard_map::{Sealed, ShardDescriptor};

/// The error of a request to a shard that stands still.
pub fn refusal(shard: &ShardDescriptor) -> WireError {
    if closed_for(shard).is_some() {
        let text = format!("{} is being dropped with its service; nothing was changed", shard.id);
        let mut error = WireError::new(Code::ShardFrozen, text);
        error.retry_after_ms = 50;
        return error;
    }
    let into = shard
        .sealed
        .map_or_else(String::new, |sealed| format!(" into {}", sealed.into));
    let text = format!("{} is being merged{into}; nothing was changed", shard.id);
    let mut error = WireError::new(Code::ShardFrozen, text);
    error.retry_after_ms = 20;
    error
}

/// Whether the shard stands still for this very merge.
pub fn is_sealed_for(shard: &ShardDescriptor, into: ShardId, left_epoch: Epoch) -> bool {
    let is_it = |sealed: Sealed| sealed.into == into && sealed.left_epoch == left_epoch;
    shard.sealed.is_some_and(is_it)
}

/// Refuses an epoch that is further ahead of a shard than any delay of news explains.
pub fn check_ahead(shard: &ShardDescriptor, epoch: Epoch) -> Result<(), WireError> {
    if epoch.0.saturating_sub(shard.epoch.0) <= EPOCHS_AHEAD_MAX {
        return Ok(());
    }
    let text = format!(
        "{} is at epoch {}, and {epoch} is over {EPOCHS_AHEAD_MAX} ahead of that",
        shard.id, shard.epoch
    );
    Err(bad_merge(text))
}

/// What of a seal every replica judges alike.
pub fn check(shard: &ShardDescriptor, epoch: Epoch, into: ShardId, left_epoch: Epoch) -> Result<(), WireError> {
    // A shard that can never be merged would serve nothing until it is unsealed.
    if shard.id == DIRECTORY_SHARD || into == shard.id {
        return Err(bad_merge(format!("{} is merged into nothing like {into}", shard.id)));
    }
    if is_of_a_drop(left_epoch) != (into == DIRECTORY_SHARD) {
        return Err(bad_merge(format!("{left_epoch} is no epoch of {into}")));
    }
    if let Some(error) = busy(shard) {
        return Err(error);
    }
    if shard.epoch != epoch {
        return Err(stale_epoch(shard, epoch));
    }
    if shard.settled_nodes().is_none() {
        return Err(bad_merge(format!("{} has replicas that are no voters", shard.id)));
    }
    Ok(())
}

/// Applies `Command::Seal`. False where the shard stands still for this merge already.
pub(crate) fn apply(
    state: &mut ShardState,
    entry: &Entry,
    epoch: Epoch,
    into: ShardId,
    left_epoch: Epoch,
) -> Result<bool, WireError> {
    if is_sealed_for(&state.shard, into, left_epoch) {
        return Ok(false);
    }
    check(&state.shard, epoch, into, left_epoch)?;
    state.shard.sealed = Some(Sealed {
        into,
        left_epoch,
        index: entry.index,
        term: entry.term,
    });
    state.enter_epoch(Epoch(epoch.0 + 1));
    Ok(true)
}
