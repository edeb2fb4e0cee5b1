//! Operations name hosts, and their tasks name lanes.
use super::{Conductor, Seen, far};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ReplicaId, ShardId};
use isx_protocol::lanes::{HostLanes, are_paired};
use isx_protocol::op::TaskStep;
use isx_protocol::shard_map::Membership;

impl Conductor {
    pub(crate) fn utilization_reported(&mut self, host: NodeId, lanes: &HostLanes) {
        let shares = lanes
            .utilization
            .iter()
            .take(lanes.count() as usize)
            .map(|&share| share.min(1000));
        let shares = Vec::from_iter(shares);
        let known = self.utilization.entry(host).or_default();
        if known.len() != shares.len()
            || known
                .iter()
                .zip(&shares)
                .any(|(&old, &new)| far(old.into(), new.into()))
        {
            *known = shares;
            self.load_changes += 1;
        }
    }
}

impl Seen<'_> {
    /// The lanes of a host that are members, with lane 0 first.
    pub(super) fn lanes_of(&self, host: NodeId) -> impl Iterator<Item = NodeId> {
        let lanes = self.directory.lanes_of(host).map(|lane| lane.id);
        std::iter::once(host).chain(lanes)
    }

    /// The step that gives a shard a replica on one host, and takes away the one on another.
    pub(super) fn swap_hosts(&self, shard: ShardId, add: Option<NodeId>, remove: Option<NodeId>) -> TaskStep {
        TaskStep::Swap {
            add: add.map(|host| (self.lane_for(shard, host).unwrap_or(host), ReplicaId(0))),
            remove: remove.map(|host| self.lane_with(shard, host).unwrap_or(host)),
        }
    }

    fn lane_with(&self, shard: ShardId, host: NodeId) -> Option<NodeId> {
        Some(self.map.shard(shard)?.replica_on_host(host)?.node)
    }

    /// The lane that has the shard already, or one that is paired with its newest replica.
    fn lane_for(&self, shard: ShardId, host: NodeId) -> Option<NodeId> {
        if shard == DIRECTORY_SHARD {
            return None;
        }
        let newest = self
            .map
            .shard(shard)?
            .replicas
            .iter()
            .max_by_key(|replica| replica.id)?
            .node;
        let sized = |lane: NodeId| (lane, self.lanes_of(lane.host()).count());
        let is_open = |lane: NodeId| {
            self.is_up(lane)
                && self
                    .directory
                    .map
                    .nodes
                    .get(&lane)
                    .is_some_and(|info| info.membership == Membership::Active)
        };
        let paired = || {
            self.lanes_of(host)
                .find(|&lane| is_open(lane) && are_paired(sized(lane), sized(newest)))
        };
        self.lane_with(shard, host).or_else(paired)
    }
}
