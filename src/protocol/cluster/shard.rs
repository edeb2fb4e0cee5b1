//! One shard: its range, its copies, and what it is at.
use serde::{Deserialize, Serialize};

use crate::id::{Epoch, NodeId, ReplicaId, ShardId};
use crate::key::KeyRange;

/// What a replica counts for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaRole {
    /// Votes, and counts towards the majority.
    Voter,
    /// Receives the log and does not count.
    Learner,
    /// Votes from now on and not before: the shard is between two configurations, and needs a majority of each.
    Incoming,
    /// Voted before and soon will not: the shard is between two configurations, and needs a majority of each.
    Outgoing,
}

impl ReplicaRole {
    /// Whether it votes, in either of two configurations.
    pub fn votes(self) -> bool {
        self != ReplicaRole::Learner
    }
}

/// A shard that its left neighbour is to absorb: it serves nothing until it is absorbed or unsealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The left neighbour.
    pub into: ShardId,
    /// The neighbour's epoch for which the merge was planned: at any other it is off.
    pub left_epoch: Epoch,
    /// The log entry that sealed the shard: nothing behind it changes rows.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
}

/// Why a shard takes no writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedFrozen", into = "EncodedFrozen")]
pub enum Frozen {
    /// An operator has frozen it for a while.
    ByOperator {
        /// Until then, on the shard's own clock. Unit: ms.
        until_ms: u64,
        /// About when that is, for people. Unit: ms since 1970.
        ends_ms: u64,
    },
    /// A restore has yet to open it.
    Restoring,
    /// A standby has taken the place of its cluster. It serves nothing, with no deadline.
    Retired,
}

/// The stored and sent form of [`Frozen`].
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename = "Frozen")]
struct EncodedFrozen {
    until_ms: u64,
    ends_ms: u64,
}

impl From<Frozen> for EncodedFrozen {
    fn from(frozen: Frozen) -> Self {
        match frozen {
            Frozen::ByOperator { until_ms, ends_ms } => Self { until_ms, ends_ms },
            Frozen::Restoring => Self {
                until_ms: u64::MAX,
                ends_ms: 253_370_764_800_000,
            },
            Frozen::Retired => Self {
                until_ms: u64::MAX,
                ends_ms: 253_370_764_800_001,
            },
        }
    }
}

impl From<EncodedFrozen> for Frozen {
    fn from(encoded: EncodedFrozen) -> Self {
        let EncodedFrozen { until_ms, ends_ms } = encoded;
        if encoded == Self::Restoring.into() {
            Self::Restoring
        } else if encoded == Self::Retired.into() {
            Self::Retired
        } else {
            Self::ByOperator { until_ms, ends_ms }
        }
    }
}

/// One copy of a shard: where it is and what it counts for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaDescriptor {
    /// The node that holds it.
    pub node: NodeId,
    /// Its name in the Raft group.
    pub id: ReplicaId,
    /// Voter or learner.
    pub role: ReplicaRole,
}

/// What a shard is at one epoch. The shard's own log is the truth; everything else is a cache of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardDescriptor {
    /// The shard.
    pub id: ShardId,
    /// What it holds.
    pub range: KeyRange,
    /// Grows with every change of range or replicas.
    pub epoch: Epoch,
    /// Its copies, by replica id.
    pub replicas: Vec<ReplicaDescriptor>,
    /// Set while it waits to be absorbed by its left neighbour.
    pub sealed: Option<Sealed>,
    /// Set during a restore, and during an operator's freeze and for a while after.
    pub frozen: Option<Frozen>,
    /// Shards that this one has absorbed, and those that they had: the latest [`ABSORBED_KEPT`]. They are no more.
    pub absorbed: Vec<ShardId>,
    /// The newest replica that was ever added: a later one has a higher id. A replica that was removed must never be
    /// added again under its id; its node remembers that it destroyed it.
    pub newest_replica: ReplicaId,
    /// Copies that are damaged or differ from the others: they serve nothing, are not counted on, and are to be replaced.
    pub quarantined: Vec<ReplicaId>,
}

/// How many absorbed shards a descriptor remembers. A merge that was given up must be settled before its shard has taken
/// part in this many others.
pub const ABSORBED_KEPT: usize = 128;

impl ShardDescriptor {
    /// Whether a restore has yet to open the shard. Until then it serves no reads or writes, and sends no messages.
    pub fn is_restoring(&self) -> bool {
        self.frozen == Some(Frozen::Restoring)
    }

    /// Whether a standby has taken the place of the shard's cluster.
    pub fn is_retired(&self) -> bool {
        self.frozen == Some(Frozen::Retired)
    }

    /// When an operator's freeze ends, unless it has ended by `wall_ms`. Unit: ms since 1970.
    pub fn freeze_ends_ms(&self, wall_ms: u64) -> Option<u64> {
        match self.frozen? {
            Frozen::ByOperator { ends_ms, .. } => (ends_ms > wall_ms).then_some(ends_ms),
            Frozen::Restoring | Frozen::Retired => None,
        }
    }

    /// Whether a restore, a promotion or an operator keeps writes away, by the label that people read.
    pub fn is_frozen(&self, wall_ms: u64) -> bool {
        self.is_restoring() || self.is_retired() || self.freeze_ends_ms(wall_ms).is_some()
    }

    /// Whether the shard is between two configurations.
    pub fn is_joint(&self) -> bool {
        let between = |r: &ReplicaDescriptor| matches!(r.role, ReplicaRole::Incoming | ReplicaRole::Outgoing);
        self.replicas.iter().any(between)
    }

    /// The nodes that hold a copy, in order, where all copies are voters of one configuration.
    pub fn settled_nodes(&self) -> Option<Vec<NodeId>> {
        let mut nodes = Vec::new();
        for replica in &self.replicas {
            if replica.role != ReplicaRole::Voter {
                return None;
            }
            nodes.push(replica.node);
        }
        nodes.sort();
        Some(nodes)
    }

    /// Whether this descriptor proves that another shard, last seen as `other`, was absorbed: where a shard begins stays
    /// with it as long as it lives, and epochs only grow at every place.
    pub fn has_taken(&self, other: &ShardDescriptor) -> bool {
        self.id != other.id && self.epoch > other.epoch && self.range.contains(&other.range.start)
    }

    /// Whether a copy is known to be damaged or to differ from the others.
    pub fn is_quarantined(&self, id: ReplicaId) -> bool {
        self.quarantined.contains(&id)
    }

    /// The copy on `node`.
    pub fn replica_on(&self, node: NodeId) -> Option<&ReplicaDescriptor> {
        self.replicas.iter().find(|r| r.node == node)
    }

    /// The copy with this replica id.
    pub fn replica(&self, id: ReplicaId) -> Option<&ReplicaDescriptor> {
        self.replicas.iter().find(|r| r.id == id)
    }

    /// At least what it takes in a frame. Unit: bytes.
    pub fn size(&self) -> usize {
        let ids = self.absorbed.len() + self.quarantined.len();
        self.range.start.0.len() + self.range.end.0.len() + self.replicas.len() * 21 + ids * 10 + 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn a_freeze_and_a_restore_keep_their_bytes() {
        let (until_ms, ends_ms) = (u64::MAX, 7);
        for (frozen, bytes) in [
            (Frozen::ByOperator { until_ms, ends_ms }, encode(&(until_ms, ends_ms))),
            (Frozen::Restoring, encode(&(u64::MAX, 253_370_764_800_000u64))),
        ] {
            assert_eq!((encode(&frozen), decode(&bytes)), (bytes, Ok(frozen)));
        }
    }
}
