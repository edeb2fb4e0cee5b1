//! Decides whether a shard may be split.
use super::refusals::{bad_split, busy, old_child, stale_epoch};
use crate::shard::ShardState;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::Response;
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};

/// The answer to a split that has happened already.
pub fn done(left: &ShardDescriptor, at: &Position, child: ShardId, map: &ShardMap) -> Option<Response> {
    let right = map.shard(child).filter(|right| right.range.start == *at)?;
    (left.range.end <= *at).then(|| Response::Split {
        left: Box::new(left.clone()),
        right: Box::new(right.clone()),
    })
}

/// Refuses a child whose id belongs to other keys, or to a shard that was absorbed. Only the leader asks, because maps differ.
pub fn check_id(parent: &ShardDescriptor, child: ShardId, map: &ShardMap) -> Result<(), WireError> {
    let has_other_keys = map
        .shard(child)
        .is_some_and(|other| !other.range.overlaps(&parent.range));
    if has_other_keys || map.absorber(child).is_some() {
        let text = format!("{child} is the id of another shard; nothing was changed");
        return Err(WireError::new(Code::BadSplit, text));
    }
    Ok(())
}

/// Like [`check`], but a standby's shard may be split although it is being restored.
pub fn check_state(
    state: &ShardState,
    epoch: Epoch,
    at: &Position,
    child: ShardId,
) -> Result<(KeyRange, KeyRange), WireError> {
    let mut shard = state.shard.clone();
    shard.frozen.take_if(|_| state.is_standby());
    check(&shard, epoch, at, child)
}

/// The two halves, if the shard may be split there. The leader asks before it proposes, and every replica when it applies.
pub fn check(
    shard: &ShardDescriptor,
    epoch: Epoch,
    at: &Position,
    child: ShardId,
) -> Result<(KeyRange, KeyRange), WireError> {
    if shard.epoch != epoch {
        return Err(stale_epoch(shard, epoch));
    }
    if let Some(error) = busy(shard).or_else(|| super::freeze::restoring(shard)) {
        return Err(error);
    }
    let Some(halves) = shard.range.split(at) else {
        return Err(bad_split(shard, at));
    };
    if child <= shard.id {
        return Err(old_child(shard, child));
    }
    Ok(halves)
}
