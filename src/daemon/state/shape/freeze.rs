//! Freezes a shard for an operator, and refuses writes while it is frozen or being restored.
use super::refusals::busy;
use crate::shard::ShardState;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::Epoch;
use isx_protocol::shard_map::{Frozen, ShardDescriptor};

pub const RETIRED: &str = "this cluster is retired, and serves nothing: a standby was promoted in its place";

/// The refusal of a shard that a restore has yet to open.
pub fn restoring(shard: &ShardDescriptor) -> Option<WireError> {
    shard.is_restoring().then(|| WireError {
        retry_after_ms: 500,
        ..WireError::new(Code::ShardHeld, format!("{} is being restored from a backup", shard.id))
    })
}

/// The refusal of a shard that serves nothing until a restore or an operator opens it.
pub fn closed(shard: &ShardDescriptor) -> Option<WireError> {
    let retired = || WireError {
        retry_after_ms: 500,
        ..WireError::new(Code::ShardHeld, RETIRED)
    };
    restoring(shard).or_else(|| shard.is_retired().then(retired))
}

/// Applies `Command::SetRetired`. False if the shard is in that state already.
pub(crate) fn set_retired(state: &mut ShardState, epoch: Epoch, is_retired: bool) -> Result<bool, WireError> {
    let shard = &mut state.shard;
    if shard.is_retired() == is_retired {
        return Ok(false);
    }
    if let Some(error) = busy(shard).or_else(|| restoring(shard)) {
        return Err(error);
    }
    if shard.epoch != epoch {
        return Err(WireError::new(
            Code::StaleEpoch,
            format!("{} has left epoch {epoch}", shard.id),
        ));
    }
    shard.frozen = is_retired.then_some(Frozen::Retired);
    state.enter_epoch(Epoch(epoch.0 + 1));
    Ok(true)
}

/// The refusal of a write, where the shard is frozen at this moment of its clock.
pub fn refusal(shard: &ShardDescriptor, shard_time_ms: u64) -> Option<WireError> {
    let Frozen::ByOperator { until_ms, .. } = shard.frozen? else {
        return closed(shard);
    };
    let left_ms = until_ms.checked_sub(shard_time_ms).filter(|&left_ms| left_ms > 0)?;
    let text = format!(
        "an operator has frozen {} for {} s more: it takes no writes; nothing was changed",
        shard.id,
        left_ms.div_ceil(1_000)
    );
    let mut error = WireError::new(Code::ShardHeld, text);
    error.retry_after_ms = left_ms.clamp(20, 1_000) as u32;
    Some(error)
}

/// Applies `Command::Freeze`. False where the shard is frozen like that already.
pub(crate) fn apply(state: &mut ShardState, for_ms: u64, wall_ms: u64) -> Result<bool, WireError> {
    if let Some(error) = busy(&state.shard).or_else(|| closed(&state.shard)) {
        return Err(error);
    }
    let frozen = (for_ms > 0).then(|| Frozen::ByOperator {
        until_ms: state.clock.now_ms().saturating_add(for_ms),
        ends_ms: wall_ms.saturating_add(for_ms),
    });
    if state.shard.frozen == frozen {
        return Ok(false);
    }
    state.shard.frozen = frozen;
    state.enter_epoch(Epoch(state.shard.epoch.0 + 1));
    Ok(true)
}
