//! A shard stands still: its left neighbour is to take it over (`merge`), or its service is being dropped (`closing`).
//!
//! Behind the seal in its log nothing changes, and nothing is served, until the shard is no more or an entry of the same log
//! ends the seal (`unseal`).
use super::Shards;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ShardId};
use isx_protocol::shard_map::{Sealed, ShardDescriptor, ShardMap};
use isx_state::directory::dropping::epoch_of;
use isx_state::shape::merge;
use isx_state::shape::refusals::{bad_merge, stale_epoch};
use isx_state::shape::seal::check;
pub(crate) use isx_state::shape::seal::{check_ahead, is_sealed_for, refusal};

/// Refuses a seal that can't lead to a merge, as far as the node `me` knows.
pub(crate) fn check_proposal(
    shard: &ShardDescriptor,
    epoch: Epoch,
    into: ShardId,
    left_epoch: Epoch,
    map: &ShardMap,
    me: NodeId,
) -> Result<(), WireError> {
    check(shard, epoch, into, left_epoch)?;
    if into == DIRECTORY_SHARD {
        return check_close(shard, left_epoch, map, me);
    }
    match map.shard(into) {
        Some(left) if left.epoch > left_epoch => Err(stale_epoch(left, left_epoch)),
        Some(left) if left.epoch == left_epoch => merge::check_neighbours(left, shard),
        // News of the left shard that have not come here yet.
        Some(left) => check_ahead(left, left_epoch),
        None => Err(bad_merge(format!("{into} is not known here"))),
    }
}

/// Refuses to close a shard for a drop that is not under way, as far as this node has heard. A shard opens again with the proof
/// that its drop was given up, and of a drop that never was there is none.
fn check_close(shard: &ShardDescriptor, left_epoch: Epoch, map: &ShardMap, me: NodeId) -> Result<(), WireError> {
    let name = shard.range.service();
    let dropping = map.services.get(name).and_then(|service| service.dropping);
    if dropping.map(epoch_of) == Some(left_epoch) {
        return Ok(());
    }
    let text = format!("{me} has not heard that `{name}` is being dropped; nothing was changed");
    let mut error = WireError::new(Code::NotCaughtUp, text);
    error.retry_after_ms = 100;
    Err(error)
}

impl Shards {
    /// Shards whose seal the copies on this node have applied, for all to hear.
    pub(crate) fn sealed_here(&self) -> Vec<(ShardId, Epoch)> {
        self.watch
            .sealed
            .iter()
            .filter_map(|shard| self.replicas.get(shard))
            .filter(|replica| replica.shard.sealed.is_some_and(|seal| self.has_absorber(seal)))
            .filter(|replica| !replica.is_installing())
            // Damaged rows are better replaced before they become a part of more.
            .filter(|replica| !replica.is_written_off())
            .map(|replica| (replica.shard.id, replica.shard.epoch))
            .collect()
    }

    /// Whether this node has an initialized replica of the shard that a seal merges into. The seal of a drop needs none.
    ///
    /// An absorbed replica is kept only for an initialized left neighbour ([`Shards::may_be_absorbed`]). One whose first snapshot
    /// is still in transit could reach the merge entry after the absorbed replica has been destroyed.
    fn has_absorber(&self, seal: Sealed) -> bool {
        let left = self.replicas.get(&seal.into);
        seal.into == DIRECTORY_SHARD || left.is_some_and(|left| left.is_initialized() && !left.is_installing())
    }

    /// Whether a sealed shard's snapshot brings nothing that this node's copy does not have in its log: such a copy may
    /// have promised that it will be there for the merge, and must not be busy with a snapshot then.
    pub(crate) fn has_seal_already(&mut self, shard: &ShardDescriptor) -> bool {
        let Some(seal) = shard.sealed else { return false };
        let Some(here) = self.replicas.get_mut(&shard.id) else {
            return false;
        };
        if here.shard.sealed == shard.sealed {
            // Where no merge can come any more it must catch up: the unseal may need its acknowledgement.
            return seal.into != DIRECTORY_SHARD && self.may_be_absorbed(shard, &|left| left.epoch > seal.left_epoch);
        }
        let has_it = here.is_initialized()
            && here.reached() < seal.index
            && here.has_entry(seal.index, seal.term)
            && here.prove_committed(seal.index);
        if has_it {
            self.touch(shard.id);
        }
        has_it
    }
}
