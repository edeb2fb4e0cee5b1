//! Refusals of requests that would change a shard's shape.
use super::seal;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::key::Position;
use isx_protocol::shard_map::ShardDescriptor;

/// Why a shard can't be reshaped right now.
pub fn busy(shard: &ShardDescriptor) -> Option<WireError> {
    if shard.sealed.is_some() {
        Some(seal::refusal(shard))
    } else if shard.is_joint() {
        Some(change_pending(shard.id))
    } else {
        None
    }
}

/// The refusal of a change that was planned for another epoch.
pub fn stale_epoch(shard: &ShardDescriptor, planned: Epoch) -> WireError {
    let text = format!(
        "{} is at epoch {}, this was planned for {planned}; nothing was changed",
        shard.id, shard.epoch
    );
    WireError::new(Code::StaleEpoch, text)
}

/// The refusal of a merge, or of taking it back.
pub fn bad_merge(why: String) -> WireError {
    WireError::new(Code::BadMerge, format!("{why}; nothing was changed"))
}

/// The refusal of a split at a place that leaves one half empty.
pub fn bad_split(shard: &ShardDescriptor, at: &Position) -> WireError {
    WireError::new(
        Code::BadSplit,
        format!("{at} is not inside {} {}; nothing was changed", shard.id, shard.range),
    )
}

/// The refusal of a split whose right half would be taken for a shard from before: where a service was dropped and another one
/// has its name, older shards of that name are no more.
pub fn old_child(shard: &ShardDescriptor, child: ShardId) -> WireError {
    let text = format!(
        "{child} is not younger than {}, which it is to be split from; nothing was changed",
        shard.id
    );
    WireError::new(Code::BadSplit, text)
}

/// The error of a change of replicas while another is under way.
pub fn change_pending(shard: ShardId) -> WireError {
    let text = format!("{shard} is at another change of its replicas; nothing was changed");
    let mut error = WireError::new(Code::ChangePending, text);
    error.retry_after_ms = 20;
    error
}

/// The refusal of a key that has left the shard. It speaks of this attempt alone: the key's new shard may know the request.
pub fn stale_route(shard: &ShardDescriptor, position: &Position) -> Option<WireError> {
    let refuse = || WireError::new(Code::StaleRoute, format!("{} no longer holds {position}", shard.id));
    (!shard.range.contains(position)).then(refuse)
}
