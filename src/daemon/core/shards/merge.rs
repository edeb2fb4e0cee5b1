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
use super::refusals::{bad_merge, busy, stale_epoch};
use super::seal::is_sealed_for;
use crate::node::NodeConfig;
use crate::peers::Peers;
use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, NodeId, ShardId};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::marks::{Mark, reached};
use isx_state::stored::ReplicaMeta;

/// Why an absorbed copy goes.
pub(crate) const ABSORBED: &str = "its left neighbour took over";

/// Whether the left shard has taken over the right one.
pub(crate) fn is_merged(left: &ShardDescriptor, right: &ShardDescriptor) -> bool {
    left.absorbed.contains(&right.id)
}

// --- asked -----------------------------------------------------------------------------------------------------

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
        "{} is not yet known to stand still on {}; nothing was changed",
        right.id,
        missing.join(", ")
    );
    let mut error = WireError::new(Code::NotFrozenYet, text);
    error.retry_after_ms = 20;
    Err(error)
}

// --- applied ---------------------------------------------------------------------------------------------------

/// What of a merge every replica judges alike.
pub(crate) fn check(left: &ShardDescriptor, left_epoch: Epoch, right: &ShardDescriptor) -> Result<(), WireError> {
    if left.epoch != left_epoch {
        return Err(stale_epoch(left, left_epoch));
    }
    if let Some(error) = busy(left) {
        return Err(error);
    }
    if !is_sealed_for(right, left.id, left_epoch) {
        return Err(bad_merge(format!("{} is not frozen for this merge", right.id)));
    }
    check_neighbours(left, right)
}

/// Refuses two shards that do not lie side by side on the same nodes.
pub(super) fn check_neighbours(left: &ShardDescriptor, right: &ShardDescriptor) -> Result<(), WireError> {
    if left.range.end != right.range.start || left.range.service() != right.range.service() {
        let text = format!("{} {} does not end where {} begins", left.id, left.range, right.id);
        return Err(bad_merge(text));
    }
    left.range.keeps_order_with(&right.range).map_err(bad_merge)?;
    match (left.settled_nodes(), right.settled_nodes()) {
        (Some(a), Some(b)) if a == b => Ok(()),
        _ => Err(bad_merge(format!(
            "the replicas of {} and {} are not voters on the same nodes",
            left.id, right.id
        ))),
    }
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

    /// Takes the right shard's copy out, if it stands still as it should.
    pub(crate) fn take_sealed(&mut self, right: &ShardDescriptor) -> Option<Box<Replica>> {
        let here = self.replicas.get(&right.id)?;
        let is_there = here.shard == *right && !here.is_installing();
        is_there.then(|| self.replicas.remove(&right.id)).flatten()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::unseal;
    use isx_protocol::id::ReplicaId;
    use isx_protocol::key::{KeyRange, Position};
    use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, Sealed};

    fn shard(id: u64, epoch: u64, start: &str, end: &str) -> ShardDescriptor {
        ShardDescriptor {
            id: ShardId(id),
            range: KeyRange {
                start: Position::new("campaign", start),
                end: Position::new("campaign", end),
            },
            epoch: Epoch(epoch),
            replicas: vec![ReplicaDescriptor {
                node: NodeId(1),
                id: ReplicaId(1),
                role: ReplicaRole::Voter,
            }],
            sealed: None,
            frozen: None,
            newest_replica: Default::default(),
            absorbed: Vec::new(),
            quarantined: Vec::new(),
        }
    }

    #[test]
    fn a_thaw_needs_proof_that_the_merge_can_never_happen() {
        let mut right = shard(2, 3, "m", "z");
        right.sealed = Some(Sealed {
            into: ShardId(1),
            left_epoch: Epoch(5),
            index: 9,
            term: 2,
        });
        let is_proof = |proof: &ShardDescriptor| unseal::check(&right, proof).is_ok();
        assert!(!is_proof(&shard(1, 5, "a", "m")), "the merge may still happen");
        assert!(is_proof(&shard(1, 6, "a", "m")));
        assert!(!is_proof(&shard(1, 6, "a", "z")), "it happened");
        let mut split_again = shard(1, 9, "a", "m");
        split_again.absorbed = vec![ShardId(2)];
        assert!(
            !is_proof(&split_again),
            "it happened, and the keys were split off again"
        );
        let mut absorber = shard(7, 9, "a", "m");
        assert!(!is_proof(&absorber), "a stranger");
        absorber.absorbed = vec![ShardId(1)];
        assert!(
            is_proof(&absorber),
            "the left shard is gone, and has not taken this one along"
        );
    }

    #[test]
    fn only_settled_neighbours_at_the_planned_epoch_merge() {
        let left = shard(1, 5, "a", "m");
        let mut right = shard(2, 3, "m", "z");
        assert!(check(&left, Epoch(5), &right).is_err(), "not frozen");
        right.sealed = Some(Sealed {
            into: ShardId(1),
            left_epoch: Epoch(5),
            index: 9,
            term: 2,
        });
        assert_eq!(check(&left, Epoch(5), &right), Ok(()));
        assert!(check(&shard(1, 6, "a", "m"), Epoch(5), &right).is_err());
        assert!(check(&shard(1, 6, "a", "m"), Epoch(6), &right).is_err());
        assert!(check(&shard(1, 5, "a", "g"), Epoch(5), &right).is_err());
        let mut elsewhere = right.clone();
        elsewhere.replicas[0].node = NodeId(2);
        assert!(check(&left, Epoch(5), &elsewhere).is_err());
        let mut learner = right.clone();
        learner.replicas[0].role = ReplicaRole::Learner;
        assert!(check(&left, Epoch(5), &learner).is_err());
    }
}
