//! Merging two neighbours: the right one stands still, all its copies apply that, the left one takes over.
//!
//! ```text
//! right's log   ... write, write, SEAL | writes and reads are refused from here on
//! left's log    ... write, write, MERGE(left at the planned epoch, right as sealed) | serves both ranges
//! ```
//! The merge entry is proposed only when every copy of the right shard has said that it applied the seal. So each copy
//! of the left one finds the right one's rows on its own disk, complete; where a restart has brought them back behind
//! the seal, the merge entry proves the seal committed, and the right copy's log has it.
//!
//! A merge that does not come about is given up by making it impossible (the left shard's epoch moves on) and showing
//! that to the right one, which serves again. The node that asked for the merge does that, or the right shard's leader (`unseal`).
use super::Shards;
use crate::cluster::peers::Peers;
use crate::config::NodeConfig;
use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, NodeId, ShardId};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::marks::{Mark, reached};
use isx_state::shape::merge::check;
pub(crate) use isx_state::shape::merge::is_merged;
use isx_state::stored::ReplicaMeta;

/// Why an absorbed copy goes.
pub(crate) const ABSORBED: &str = "its left neighbour took over";

/// Whether the left shard's leader may propose the merge. `NotFrozenYet` gets better by waiting.
pub(crate) fn check_proposal(
    left: &ShardDescriptor,
    left_epoch: Epoch,
    right: &ShardDescriptor,
    shards: &Shards,
    peers: &Peers,
    config: &NodeConfig,
) -> Result<(), WireError> {
    check(left, left_epoch, right)?;
    let nodes = right.replicas.iter().map(|replica| replica.node);
    let has_applied = |node: &NodeId| {
        if *node == config.node {
            let here = shards.replicas.get(&right.id);
            let is_whole = |here: &Replica| !here.is_installing() && !here.is_written_off();
            return here.is_some_and(|here| here.shard == *right && is_whole(here));
        }
        peers.has_sealed(*node, right.id, right.epoch)
    };
    let missing: Vec<String> = nodes
        .filter(|node| !has_applied(node))
        .map(|node| node.to_string())
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!(
        "{} is not yet known to stand still on {}, or the left shard is still being copied there; nothing was changed",
        right.id,
        missing.join(", ")
    );
    let mut error = WireError::new(Code::NotFrozenYet, text);
    error.retry_after_ms = 20;
    Err(error)
}

impl Shards {
    /// Whether the right shard's copy here is behind its seal and may apply up to there: the merge proves the seal committed.
    pub(crate) fn prove_seal(&mut self, right: &ShardDescriptor) -> bool {
        let (Some(here), Some(seal)) = (self.replicas.get_mut(&right.id), right.sealed) else {
            return false;
        };
        // Another entry at that place would not be what the merge proves committed.
        here.shard.epoch < right.epoch && here.has_entry(seal.index, seal.term) && here.prove_committed(seal.index)
    }

    /// The right shard's replica, if it has applied the seal that a merge names.
    pub(crate) fn at_seal(&self, right: &ShardDescriptor) -> Option<&Replica> {
        let here = self.replicas.get(&right.id)?;
        (here.shard == *right && !here.is_installing()).then_some(here)
    }

    /// The right shard's copy has gone over into the left one's: its destroyed meta, and those of copies that it had taken over
    /// itself, are written together with the left one's.
    pub(crate) fn keep_absorbed(&mut self, left: ShardId, right: ReplicaMeta) {
        // After a restart both would serve the right one's keys.
        assert!(
            right.destroyed,
            "{} would outlive its merge into {left}",
            right.shard.id
        );
        for (absorber, _) in &mut self.absorbed_metas {
            if *absorber == right.shard.id {
                reached(Mark::MergesInARow);
                *absorber = left;
            }
        }
        self.absorbed_metas.push((left, right));
    }

    // --- snapshots ---------------------------------------------------------------------------------------------

    /// Copies on this node that a snapshot with this descriptor takes the place of.
    pub(crate) fn taken_over_by(&self, shard: &ShardDescriptor) -> Result<Vec<ShardId>, &'static str> {
        let mut taken = Vec::new();
        for other in self.replicas.values() {
            let overlaps = other.is_initialized() && other.shard.range.overlaps(&shard.range);
            if other.shard.id == shard.id || !overlaps {
                continue;
            }
            if !shard.has_taken(&other.shard) {
                reached(Mark::SnapshotOverParent);
                return Err("a snapshot over another shard that has not shrunk yet");
            }
            if other.is_installing() {
                return Err("a snapshot over a shard that is being installed");
            }
            // A later split of the absorber has these keys now. The absorber's copy here has not come that far: it needs
            // the copy that it takes over. Unless it goes by this very snapshot, or leaps over the merge by it.
            let leaps = |left: &ShardDescriptor| left.id == shard.id || shard.has_taken(left);
            if self.may_be_absorbed(&other.shard, &leaps) {
                return Err("a snapshot over a shard that is still to be absorbed here");
            }
            taken.push(other.shard.id);
        }
        Ok(taken)
    }
}
