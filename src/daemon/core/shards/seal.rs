//! A shard stands still: its left neighbour is to take it over (`merge`), or its service is being dropped (`closing`).
//!
//! Behind the seal in its log nothing changes, and nothing is served, until the shard is no more or an entry of the same log
//! ends the seal (`unseal`).
use super::refusals::{bad_merge, busy, stale_epoch};
use super::{Shards, merge};
use crate::event::Event;
use crate::replica::{Committed, Replica};
use crate::turn::Turn;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ShardId};
use isx_protocol::shard_map::{Sealed, ShardDescriptor, ShardMap};
use isx_state::directory::dropping::{closed_for, epoch_of, is_of_a_drop};
use isx_state::limits::EPOCHS_AHEAD_MAX;

/// The error of a request to a shard that stands still.
pub(crate) fn refusal(shard: &ShardDescriptor) -> WireError {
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
pub(crate) fn is_sealed_for(shard: &ShardDescriptor, into: ShardId, left_epoch: Epoch) -> bool {
    let is_it = |sealed: Sealed| sealed.into == into && sealed.left_epoch == left_epoch;
    shard.sealed.is_some_and(is_it)
}

// --- asked -----------------------------------------------------------------------------------------------------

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

/// Refuses an epoch that is further ahead of a shard than any delay of news explains.
pub(crate) fn check_ahead(shard: &ShardDescriptor, epoch: Epoch) -> Result<(), WireError> {
    if epoch.0.saturating_sub(shard.epoch.0) <= EPOCHS_AHEAD_MAX {
        return Ok(());
    }
    let text = format!(
        "{} is at epoch {}, and {epoch} is over {EPOCHS_AHEAD_MAX} ahead of that",
        shard.id, shard.epoch
    );
    Err(bad_merge(text))
}

// --- applied ---------------------------------------------------------------------------------------------------

/// What of a seal every replica judges alike.
fn check(shard: &ShardDescriptor, epoch: Epoch, into: ShardId, left_epoch: Epoch) -> Result<(), WireError> {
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
    replica: &mut Replica,
    entry: &Committed,
    epoch: Epoch,
    into: ShardId,
    left_epoch: Epoch,
    map: &mut ShardMap,
    turn: &mut Turn,
) -> Result<bool, WireError> {
    if is_sealed_for(&replica.shard, into, left_epoch) {
        return Ok(false);
    }
    check(&replica.shard, epoch, into, left_epoch)?;
    replica.shard.sealed = Some(Sealed {
        into,
        left_epoch,
        index: entry.index,
        term: entry.term,
    });
    replica.enter_epoch(Epoch(epoch.0 + 1));
    map.learn_shard(&replica.shard);
    let shard = replica.shard.id;
    turn.tell(Event::Sealed { shard, into });
    Ok(true)
}

impl Shards {
    /// Shards whose seal the copies on this node have applied, for all to hear.
    pub(crate) fn sealed_here(&self) -> Vec<(ShardId, Epoch)> {
        self.watch
            .sealed
            .iter()
            .filter_map(|shard| self.replicas.get(shard))
            .filter(|replica| replica.shard.sealed.is_some() && !replica.is_installing())
            // Damaged rows are better replaced before they become a part of more.
            .filter(|replica| !replica.is_written_off())
            .map(|replica| (replica.shard.id, replica.shard.epoch))
            .collect()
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
