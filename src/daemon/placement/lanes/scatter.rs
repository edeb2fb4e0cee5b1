//! Gives each lane number the same count of a service's shards. It counts over all hosts, so no move on one host undoes another.
use std::collections::BTreeMap;

use super::moves::{Lanes, swap};
use crate::plan::{Step, Why};
use crate::view::ShardView;
use isx_protocol::id::NodeId;

impl<'v> Lanes<'v> {
    /// For each shard that has to move, the lanes of its first replica to do so. The other replicas follow that one.
    pub(super) fn moves_by_count(&self) -> Vec<(&'v ShardView, NodeId, NodeId)> {
        let key = |lane: NodeId| (self.of(lane).len(), lane.lane());
        let (mut counts, mut at_rest) = (BTreeMap::<_, usize>::new(), Vec::new());
        for shard in &self.view.shards {
            let receiver = self.receivers.get(&shard.id).copied();
            let Some(model) = receiver.or_else(|| self.model(shard)) else {
                continue;
            };
            *counts.entry(key(model)).or_default() += 1;
            if receiver.is_none()
                && shard
                    .replicas
                    .iter()
                    .all(|replica| self.are_paired(replica.node, model))
            {
                at_rest.push((shard, model));
            }
        }
        // The fullest lanes give first, so that no shard moves twice.
        at_rest.sort_by_key(|&(_, lane)| std::cmp::Reverse(counts[&key(lane)]));
        let mut moves = Vec::new();
        for (shard, from) in at_rest {
            let count = |lane: NodeId| counts.get(&key(lane)).copied().unwrap_or(0);
            let emptiest = self
                .of(from)
                .iter()
                .copied()
                .filter(|&lane| self.is_open(lane))
                .min_by_key(|&lane| count(lane));
            if let Some(to) = emptiest.filter(|&to| count(to) + 1 < count(from)) {
                *counts.entry(key(from)).or_default() -= 1;
                *counts.entry(key(to)).or_default() += 1;
                moves.push((shard, from, to));
            }
        }
        moves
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
