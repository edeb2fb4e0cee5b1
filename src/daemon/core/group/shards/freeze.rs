//! A shard that an operator has frozen: for a while it takes no writes, and goes on serving reads.
//!
//! The freeze is an entry of the shard's own log, and is over by the shard's own clock: no write behind it takes effect on any
//! copy before that, and no wall clock that jumps makes it longer. Messages for its entities, and its timers, wait as well; what
//! its entities have sent goes on. Copies may be moved, made again and split meanwhile; only a merge has to wait.
use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_protocol::units::FREEZE;
pub(crate) use isx_state::shape::freeze::{closed, refusal};
use isx_state::shape::refusals::busy;
use isx_state::shape::seal;
use isx_state::time::Time;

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
    if let Some(error) = busy(shard).or_else(|| closed(shard)) {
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
