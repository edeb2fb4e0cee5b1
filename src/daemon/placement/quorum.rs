//! What shards can lose: their voters, which of them can be counted on, and how many nodes and zones that leaves to spare.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::view::{ClusterView, Health, ShardView};
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::{Membership, ReplicaRole};

/// How many of so many voters decide.
pub fn majority(voters: u32) -> u32 {
    voters / 2 + 1
}

/// How many nodes and zones can still be lost, whichever they are, without a shard that refuses writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tolerance {
    /// Nodes.
    pub nodes: u32,
    /// Zones.
    pub zones: u32,
    /// Shards that refuse writes already.
    pub without_quorum: u64,
}

impl Tolerance {
    /// What is left when it is this for one shard and that for another.
    pub(super) fn with(self, (nodes, zones): (u32, u32)) -> Self {
        Self {
            nodes: self.nodes.min(nodes),
            zones: self.zones.min(zones),
            ..self
        }
    }

    pub(super) const UNBOUNDED: Self = Self {
        nodes: u32::MAX,
        zones: u32::MAX,
        without_quorum: 0,
    };

    /// Of no shards at all there is nothing to lose.
    pub(super) fn or_zero(self) -> Self {
        if self.nodes == u32::MAX { Self::default() } else { self }
    }
}

/// The voters of a shard, and which of them can be counted on now.
pub(super) struct Quorum<'v> {
    pub voters: u32,
    pub good: u32,
    /// Good voters by zone.
    pub zones: Vec<(&'v str, u32)>,
}

impl<'v> Quorum<'v> {
    pub fn of(view: &'v ClusterView, shard: &ShardView) -> Self {
        Self::without(view, shard, &BTreeSet::new())
    }

    /// As if these nodes were stopped.
    pub fn without(view: &'v ClusterView, shard: &ShardView, stopped: &BTreeSet<NodeId>) -> Self {
        let mut quorum = Self {
            voters: 0,
            good: 0,
            zones: Vec::new(),
        };
        let voters = shard
            .replicas
            .iter()
            .filter(|replica| replica.role == ReplicaRole::Voter);
        quorum.voters = voters.clone().count() as u32;
        let good = voters
            .filter(|voter| voter.is_caught_up)
            .filter_map(|voter| view.node(voter.node))
            .filter(|node| {
                node.health == Health::Up && node.membership != Membership::Gone && !stopped.contains(&node.id)
            });
        let cut_off = view.cut_off(good.clone().map(|node| node.id));
        for node in good.filter(|node| !cut_off.contains(&node.id)) {
            quorum.good += 1;
            match quorum.zones.iter_mut().find(|(zone, _)| *zone == node.zone) {
                Some((_, count)) => *count += 1,
                None => quorum.zones.push((&node.zone, 1)),
            }
        }
        quorum
    }

    pub fn spare_nodes(&self) -> u32 {
        self.good.saturating_sub(majority(self.voters))
    }

    pub fn spare_zones(&self) -> u32 {
        let mut counts: Vec<u32> = self.zones.iter().map(|&(_, count)| count).collect();
        spare_zones(&mut counts, self.voters)
    }
}

/// How many zones can be lost, the largest first, of good voters counted by zone.
pub(super) fn spare_zones(by_zone: &mut [u32], voters: u32) -> u32 {
    by_zone.sort_unstable_by(|a, b| b.cmp(a));
    let mut left: u32 = by_zone.iter().sum();
    let mut spare = 0;
    for &count in by_zone.iter() {
        left -= count;
        if left < majority(voters) {
            break;
        }
        spare += 1;
    }
    spare
}

/// How many nodes and zones can still be lost.
pub fn tolerance(view: &ClusterView) -> Tolerance {
    let mut least = Tolerance::UNBOUNDED;
    for shard in &view.shards {
        let quorum = Quorum::of(view, shard);
        least = least.with((quorum.spare_nodes(), quorum.spare_zones()));
        least.without_quorum += u64::from(quorum.good < majority(quorum.voters));
    }
    least.or_zero()
}
