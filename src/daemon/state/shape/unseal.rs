//! Ends a seal whose merge can no longer happen.
use super::refusals::bad_merge;
use super::seal::check_ahead;
use crate::shard::ShardState;
use isx_protocol::error::WireError;
use isx_protocol::id::Epoch;
use isx_protocol::shard_map::ShardDescriptor;

/// What of an unseal every replica judges alike. The proof is the left shard's descriptor, or that of the shard that has
/// absorbed it since.
pub fn check(shard: &ShardDescriptor, proof: &ShardDescriptor) -> Result<(), WireError> {
    let Some(sealed) = shard.sealed else { return Ok(()) };
    let is_past = (proof.id == sealed.into && proof.epoch > sealed.left_epoch) || proof.absorbed.contains(&sealed.into);
    if !is_past {
        let text = format!(
            "{} {} does not prove that the merge can't happen",
            proof.id, proof.epoch
        );
        return Err(bad_merge(text));
    }
    if proof.absorbed.contains(&shard.id) || proof.range.contains(&shard.range.start) {
        return Err(bad_merge(format!("{} has taken over {}", proof.id, shard.id)));
    }
    Ok(())
}

/// Applies `Command::Unseal`. False where the shard does not stand still.
pub(crate) fn apply(state: &mut ShardState, proof: &ShardDescriptor) -> Result<bool, WireError> {
    check(&state.shard, proof)?;
    if state.shard.sealed.take().is_none() {
        return Ok(false);
    }
    state.enter_epoch(Epoch(state.shard.epoch.0 + 1));
    Ok(true)
}

/// Applies `Command::BumpEpoch`: the shard leaves an epoch behind for which a merge was planned. False where it has done so
/// already, or can't.
pub(crate) fn leave_behind(state: &mut ShardState, epoch: Epoch) -> bool {
    // A seal may have been planned for an epoch that never was: that is left behind as well.
    let is_ahead = state.shard.epoch <= epoch && check_ahead(&state.shard, epoch).is_ok();
    if !is_ahead || state.shard.sealed.is_some() {
        return false;
    }
    state.enter_epoch(Epoch(epoch.0 + 1));
    true
}
