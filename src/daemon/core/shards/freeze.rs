//! A shard that an operator has frozen: for a while it takes no writes, and goes on serving reads.
//!
//! The freeze is an entry of the shard's own log, and is over by the shard's own clock: no write behind it takes effect on any
//! copy before that, and no wall clock that jumps makes it longer. Messages for its entities, and its timers, wait as well; what
//! its entities have sent goes on. Copies may be moved, made again and split meanwhile; only a merge has to wait.
use super::refusals::busy;
use super::seal;
use crate::event::Event;
use crate::replica::Replica;
use crate::turn::Turn;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch};
use isx_protocol::shard_map::{Frozen, ShardDescriptor, ShardMap};
use isx_protocol::units::FREEZE;
use isx_state::time::Time;

/// The refusal of a shard that a restore has yet to open.
pub(crate) fn restoring(shard: &ShardDescriptor) -> Option<WireError> {
    shard.is_restoring().then(|| WireError {
        retry_after_ms: 500,
        ..WireError::new(Code::ShardHeld, format!("{} is being restored from a backup", shard.id))
    })
}

/// The refusal of a write, where the shard is frozen at this moment of its clock.
pub(crate) fn refusal(shard: &ShardDescriptor, shard_time_ms: u64) -> Option<WireError> {
    let left_ms = shard.frozen?.until_ms.saturating_sub(shard_time_ms);
    if left_ms == 0 || shard.is_restoring() {
        return restoring(shard);
    }
    let text = format!(
        "an operator has frozen {} for {} s more: it takes no writes; nothing was changed",
        shard.id,
        left_ms.div_ceil(1_000)
    );
    let mut error = WireError::new(Code::ShardHeld, text);
    error.retry_after_ms = left_ms.clamp(20, 1_000) as u32;
    Some(error)
}

/// The same for a leader, which need not trouble the log.
pub(crate) fn refusal_now(replica: &Replica, now: Time) -> Option<WireError> {
    replica.shard.frozen?;
    let (clock, unbooked) = replica.clock_now(now);
    // Before the first entry of a term the shard's clock stands still: the log decides, and moves it.
    if unbooked.0 == 0 {
        return None;
    }
    refusal(&replica.shard, clock)
}

/// Whether the leader may propose a freeze, or its end (0).
pub(crate) fn check_proposal(shard: &ShardDescriptor, for_ms: u64, map: &ShardMap) -> Result<(), WireError> {
    if let Some(error) = busy(shard).or_else(|| restoring(shard)) {
        return Err(error);
    }
    if shard.id == DIRECTORY_SHARD {
        let text = "the directory can't be frozen: nothing else could be done; nothing was changed";
        return Err(WireError::new(Code::BadRequest, text));
    }
    if for_ms > 0 {
        FREEZE
            .check(for_ms)
            .map_err(|why| WireError::new(Code::BadRequest, format!("for: {why}")))?;
    }
    let mut right = map.shards().filter(|right| {
        let into = right.sealed.map(|sealed| sealed.into);
        into == Some(shard.id)
    });
    match right.next() {
        Some(right) => Err(seal::refusal(right)),
        None => Ok(()),
    }
}

/// Applies `Command::Freeze`. False where the shard is frozen like that already.
pub(crate) fn apply(
    replica: &mut Replica,
    for_ms: u64,
    wall_ms: u64,
    map: &mut ShardMap,
    turn: &mut Turn,
) -> Result<bool, WireError> {
    if let Some(error) = busy(&replica.shard).or_else(|| restoring(&replica.shard)) {
        return Err(error);
    }
    let frozen = (for_ms > 0).then(|| Frozen {
        until_ms: replica.clock.now_ms().saturating_add(for_ms),
        ends_ms: wall_ms.saturating_add(for_ms),
    });
    if replica.shard.frozen == frozen {
        return Ok(false);
    }
    replica.shard.frozen = frozen;
    replica.enter_epoch(Epoch(replica.shard.epoch.0 + 1));
    map.learn_shard(&replica.shard);
    let shard = replica.shard.id;
    turn.tell(Event::Frozen { shard, for_ms });
    Ok(true)
}
