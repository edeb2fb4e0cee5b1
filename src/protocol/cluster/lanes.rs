//! Lanes: a host runs one node for each of its cores. To Raft a lane is a node, and to operators the host is.
//!
//! | bits of a node id | meaning |
//! |---|---|
//! | 0 to 31 | the host; lane 0 has no other bits |
//! | 32 to 39 | the lane's number |
//! | 52 to 63 | how many earlier lanes of the host had that number, because no id is used twice |
use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::shard::{ReplicaDescriptor, ShardDescriptor};

/// The most lanes of a host.
pub const LANES_MAX: u32 = 256;
const GENERATION_SHIFT: u32 = 52;

#[doc(hidden)]
impl NodeId {
    /// The host that runs this node.
    pub fn host(self) -> Self {
        Self(self.0 & u64::from(u32::MAX))
    }

    /// The number of this node's lane on its host.
    pub fn lane(self) -> u32 {
        (self.0 >> u32::BITS) as u32 % LANES_MAX
    }

    /// The first id of this lane on the same host.
    pub fn with_lane(self, lane: u32) -> Self {
        Self(self.host().0 | u64::from(lane % LANES_MAX) << u32::BITS)
    }

    /// The id of the lane that takes this one's number after it has left.
    pub fn next_generation(self) -> Option<Self> {
        self.0.checked_add(1 << GENERATION_SHIFT).map(Self)
    }
}

#[doc(hidden)]
impl ShardDescriptor {
    /// The replica in any lane of a node's host. During a move between two lanes, it is the one that votes.
    pub fn replica_on_host(&self, node: NodeId) -> Option<&ReplicaDescriptor> {
        let replicas = self
            .replicas
            .iter()
            .filter(|replica| replica.node.host() == node.host());
        replicas.min_by_key(|replica| !replica.role.votes())
    }
}

/// What lane 0 reports of its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostLanes {
    /// One entry for each lane that the host wants: the share of the last ten seconds in which its thread worked, in thousandths.
    pub utilization: Vec<u32>,
    /// The lanes whose files an operator has given up.
    pub lost: Vec<NodeId>,
}

impl HostLanes {
    /// How many lanes the host wants.
    pub fn count(&self) -> u32 {
        self.utilization.len().clamp(1, LANES_MAX as usize) as u32
    }
}

/// Whether two lanes hold the same shards, given how many lanes each host has. A lane of the smaller host pairs with several.
pub fn are_paired((a, of_a): (NodeId, usize), (b, of_b): (NodeId, usize)) -> bool {
    let count = of_a.min(of_b).max(1) as u32;
    a.lane() % count == b.lane() % count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_generation_of_a_lane_keeps_its_host_and_number() {
        let host = NodeId(u32::MAX.into());
        assert_eq!((host.with_lane(0), host.lane()), (host, 0));
        let ids = std::iter::successors(Some(host.with_lane(LANES_MAX - 1)), |id| id.next_generation());
        let same = ids.filter(|id| (id.host(), id.lane()) == (host, LANES_MAX - 1));
        assert_eq!(same.count(), 4_096);
    }
}
