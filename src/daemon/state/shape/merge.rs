//! Decides whether a shard may absorb its right neighbour.
use super::refusals::{bad_merge, busy, stale_epoch};
use super::seal::is_sealed_for;
use isx_protocol::error::WireError;
use isx_protocol::id::Epoch;
use isx_protocol::shard_map::ShardDescriptor;

/// Whether the left shard has taken over the right one.
pub fn is_merged(left: &ShardDescriptor, right: &ShardDescriptor) -> bool {
    left.absorbed.contains(&right.id)
}

/// What of a merge every replica judges alike.
pub fn check(left: &ShardDescriptor, left_epoch: Epoch, right: &ShardDescriptor) -> Result<(), WireError> {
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
pub fn check_neighbours(left: &ShardDescriptor, right: &ShardDescriptor) -> Result<(), WireError> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::unseal;
    use isx_protocol::id::{NodeId, ReplicaId, ShardId};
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
