//! Marks a replica whose rows cannot be trusted.
use crate::shard::ShardState;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, ReplicaId};
use isx_protocol::shard_map::ShardDescriptor;

/// Applies the decision, the same on every copy. False if it was applied before.
pub(crate) fn set_aside(state: &mut ShardState, id: ReplicaId) -> Result<bool, WireError> {
    if state.shard.is_quarantined(id) {
        return Ok(false);
    }
    check(&state.shard, id)?;
    let mut shard = state.shard.clone();
    shard.quarantined.push(id);
    shard.quarantined.sort();
    shard.epoch = Epoch(shard.epoch.0 + 1);
    state.set_shard(shard);
    Ok(true)
}

/// Whether the log may set a copy aside: one must be left that votes and serves.
pub fn check(shard: &ShardDescriptor, id: ReplicaId) -> Result<(), WireError> {
    let bad = |text: String| Err(WireError::new(Code::BadChange, format!("{text}; nothing was changed")));
    if shard.replica(id).is_none() {
        return bad(format!("{id} is no copy of {}", shard.id));
    }
    if shard.sealed.is_some() {
        return bad(format!("{} is being merged", shard.id));
    }
    let stays = |other: ReplicaId| other != id && !shard.is_quarantined(other);
    if !shard.replicas.iter().any(|other| other.role.votes() && stays(other.id)) {
        return bad(format!("{} would have no copy left to serve", shard.id));
    }
    Ok(())
}
