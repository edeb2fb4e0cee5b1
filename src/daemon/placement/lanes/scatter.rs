//! Evens out the number of a service's replicas in the lanes of each host.
//!
//! A shard's replicas change lanes together, so a move must help its hosts taken together. Each move lowers the sum of the squared counts,
//! which is why no move on one host undoes another.
use std::collections::{BTreeMap, BTreeSet};

use super::moves::{Lanes, swap};
use crate::plan::{Step, Why};
use crate::view::ShardView;
use isx_protocol::id::NodeId;

impl<'v> Lanes<'v> {
    /// For each shard that has to move, the lanes of its first replica to do so. The other replicas follow that one.
    pub(super) fn moves_by_count(&self) -> Vec<(&'v ShardView, NodeId, NodeId)> {
        let (mut counts, mut at_rest) = (BTreeMap::<NodeId, usize>::new(), Vec::new());
        for shard in &self.view.shards {
            let receiver = self.receivers.get(&shard.id).copied();
            // The receiver will have the newest replica.
            let candidates = self.model(shard).into_iter().chain(receiver);
            let Some(model) = candidates.max_by_key(|&lane| self.of(lane).len()) else {
                continue;
            };
            for lane in self.lanes_following(shard, model) {
                *counts.entry(lane).or_default() += 1;
            }
            if receiver.is_none()
                && shard
                    .replicas
                    .iter()
                    .all(|replica| self.are_paired(replica.node, model))
            {
                at_rest.push((shard, model));
            }
        }
        // The fullest lanes give first, so that few shards move twice.
        at_rest.sort_by_key(|(_, lane)| std::cmp::Reverse(counts[lane]));
        let mut moves = Vec::new();
        for (shard, from) in at_rest {
            for lane in self.lanes_following(shard, from) {
                *counts.entry(lane).or_default() -= 1;
            }
            let others = |model| {
                self.lanes_following(shard, model)
                    .iter()
                    .filter_map(|lane| counts.get(lane))
                    .sum::<usize>()
            };
            let open = self.of(from).iter().copied().filter(|&lane| self.is_open(lane));
            let to = open.min_by_key(|&lane| (others(lane), lane != from)).unwrap_or(from);
            for lane in self.lanes_following(shard, to) {
                *counts.entry(lane).or_default() += 1;
            }
            moves.extend((to != from).then_some((shard, from, to)));
        }
        moves
    }

    /// The lanes of a shard's replicas once they have followed `model`.
    fn lanes_following(&self, shard: &ShardView, model: NodeId) -> BTreeSet<NodeId> {
        let follow = |lane: NodeId| {
            let fits = |&to: &NodeId| self.is_open(to) && self.are_paired(to, model);
            // Saves a search of all lanes, unless the host's numbers have a gap.
            let siblings = self.of(lane);
            let by_number = siblings.get(model.lane() as usize % siblings.len().max(1)).copied();
            match self.are_paired(lane, model) {
                true => lane,
                false => by_number
                    .filter(fits)
                    .or_else(|| self.choose(shard.id, lane.host(), Some(model)).filter(fits))
                    .unwrap_or(lane),
            }
        };
        shard.replicas.iter().map(|replica| follow(replica.node)).collect()
    }

    /// The moves of all replicas of those shards.
    pub(super) fn all_moves_by_count(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (shard, _, model) in self.moves_by_count() {
            for stray in shard
                .replicas
                .iter()
                .filter(|replica| !self.are_paired(replica.node, model))
            {
                let to = self
                    .choose(shard.id, stray.node.host(), Some(model))
                    .filter(|&to| to != stray.node);
                steps.extend(to.map(|to| swap(shard, stray.node, to, Why::Load)));
            }
        }
        steps
    }
}
