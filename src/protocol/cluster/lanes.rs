//! Lanes: a host runs one node for each of its cores. To Raft a lane is a node, and to operators the host is.
//!
//! | bits of a node id | meaning |
//! |---|---|
//! | 0 to 31 | the host; lane 0 has no other bits |
//! | 32 to 39 | the lane's number |
//! | 52 to 63 | how many earlier lanes of the host had that number, because no id is used twice |
//!
//! Lane 2 of host `n1` is written `n1/2`, and its first successor `n1/2.1`.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, ParseIdError};
use crate::request::NodeStatus;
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

fn lane_id(host: u64, lane: u64, generation: u64) -> NodeId {
    NodeId(NodeId(host).with_lane(lane as u32).0 | generation << GENERATION_SHIFT)
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, lane, generation) = (self.host().0, self.lane(), self.0 >> GENERATION_SHIFT);
        f.pad(&match generation {
            _ if lane == 0 || lane_id(host, lane.into(), generation) != *self => format!("n{}", self.0),
            0 => format!("n{host}/{lane}"),
            _ => format!("n{host}/{lane}.{generation}"),
        })
    }
}

impl FromStr for NodeId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let number = |digits: &str| {
            digits
                .parse()
                .ok()
                .filter(|_| digits.bytes().all(|b| b.is_ascii_digit()))
        };
        let digits = text.strip_prefix('n').unwrap_or(text);
        let lane = || {
            let (host, lane) = digits.split_once('/')?;
            let (lane, generation) = lane.split_once('.').unwrap_or((lane, "0"));
            let id = lane_id(number(host)?, number(lane)?, number(generation)?);
            (id.to_string() == text).then_some(id)
        };
        number(digits).map(Self).or_else(lane).ok_or_else(|| ParseIdError {
            text: text.to_owned(),
            expected: "a node id such as `n1`",
        })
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

/// What a lane is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LaneState {
    /// It is configured, and the cluster has not admitted it yet.
    #[default]
    Waiting,
    /// It takes replicas.
    Active,
    /// It is no longer configured, and gives up its replicas.
    Draining,
    /// Its files are gone, and the cluster has yet to replace its replicas.
    Lost,
}

impl fmt::Display for LaneState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Waiting => "waiting",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Lost => "lost",
        })
    }
}

/// One lane in its host's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LaneStatus {
    /// Its number on the host.
    pub lane: u32,
    /// What it is doing.
    pub state: LaneState,
    /// The replicas that it holds.
    pub replicas: u64,
    /// The shards that it leads.
    pub leaders: u64,
    /// The share of the last ten seconds in which its thread ran or waited for a CPU.
    pub busy_percent: u64,
    /// The size of its files.
    pub store_bytes: u64,
}

impl LaneStatus {
    /// A lane without figures.
    pub fn new(lane: u32, state: LaneState) -> Self {
        Self {
            lane,
            state,
            ..Self::default()
        }
    }

    /// The figures of the one lane that a status describes.
    pub fn of(status: &NodeStatus, state: LaneState, busy_percent: u64) -> Self {
        Self {
            lane: status.node.lane(),
            state,
            replicas: status.replicas.len() as u64,
            leaders: status
                .replicas
                .iter()
                .filter(|replica| replica.state == "leader")
                .count() as u64,
            busy_percent,
            store_bytes: status.store_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_id_has_one_text() {
        let lane = NodeId(7).with_lane(2);
        let odd = NodeId(1 << 40 | lane.0);
        let ids = [NodeId(7), lane, lane.next_generation().unwrap(), odd];
        assert_eq!(
            ids.map(|id| id.to_string()),
            ["n7", "n7/2", "n7/2.1", &format!("n{}", odd.0)]
        );
        assert_eq!(ids.map(|id| id.to_string().parse()), ids.map(Ok));
        for text in [
            "n7/0",
            "n7/256",
            "n7/2.0",
            "n7/2.4096",
            "n4294967296/1",
            "n7/",
            "n7/+2",
            "7/2",
        ] {
            assert!(text.parse::<NodeId>().is_err(), "{text}");
        }
    }

    #[test]
    fn every_generation_of_a_lane_keeps_its_host_and_number() {
        let host = NodeId(u32::MAX.into());
        assert_eq!((host.with_lane(0), host.lane()), (host, 0));
        let ids = std::iter::successors(Some(host.with_lane(LANES_MAX - 1)), |id| id.next_generation());
        let same = ids.filter(|id| (id.host(), id.lane()) == (host, LANES_MAX - 1));
        assert_eq!(same.count(), 4_096);
    }
}
