//! Nodes that are drained or leave: leaderships go, and when they are empty.
use std::collections::BTreeSet;

use super::{
    Asks, Conductor, HAND_OVER_EVERY, HAND_OVER_EVERY_PER_THOUSAND, HAND_OVERS_AT_ONCE, SPLIT_AGAIN_AFTER, Seen,
};
use crate::small_map::SmallMap;
use crate::waiting::Waiter;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::op::Intent;
use isx_protocol::request::Request;
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};
use isx_state::time::Span;

impl Conductor {
    /// Leaders leave drained nodes, and do not come back; and transfers that the planner wants.
    pub(super) fn hand_over_drained(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        self.split_tried.retain(|_, at| now.since(*at) < SPLIT_AGAIN_AFTER);
        self.handed_over.retain(|_, (at, _)| now.since(*at) < Span::secs(10));
        let mut transfers = std::mem::take(&mut self.transfers);
        let drained: BTreeSet<NodeId> = see
            .map
            .nodes
            .values()
            .filter(|info| info.overlay.intent != Intent::Stay || !see.keeps_leadership(info.id))
            .map(|info| info.id)
            .collect();
        let within = see.hands_over_within();
        let held: usize = drained.iter().map(|&node| see.map.replicas_on_host(node)).sum();
        let is_due = now.since(self.last_hand_over).0 >= HAND_OVER_EVERY_PER_THOUSAND.0 * held as u64 / 1_000;
        if !drained.is_empty() && is_due && !see.disks_are_unsettled {
            self.last_hand_over = now;
            self.leave_drained(see, &drained, within, &mut transfers);
        }
        transfers.extend(self.pinned_elsewhere(see, &drained, within));
        for (shard, to) in transfers {
            self.handed_over.insert(shard, (now, to));
            out.request(
                Waiter::Own,
                Request::TransferLeader {
                    shard,
                    to,
                    dry_run: false,
                },
            );
        }
    }

    /// Leaderships of drained nodes, each with the voter that leads least.
    fn leave_drained(
        &self,
        see: &Seen<'_>,
        drained: &BTreeSet<NodeId>,
        within: Span,
        transfers: &mut Vec<(ShardId, NodeId)>,
    ) {
        let now = see.now();
        let mut leads: SmallMap<NodeId, usize> = SmallMap::default();
        let leader_of = |shard: &ShardDescriptor| see.map.leader(shard.id).map(|(_, node)| node);
        let led_by = |lane: NodeId| {
            see.map
                .shards_on(lane)
                .filter(move |shard| leader_of(shard) == Some(lane))
        };
        for (leader, shard) in drained
            .iter()
            .flat_map(|&lane| led_by(lane).map(move |shard| (lane, shard)))
        {
            let asked = self.handed_over.get(&shard.id);
            if transfers.len() >= HAND_OVERS_AT_ONCE || asked.is_some_and(|&(at, _)| now.since(at) < within) {
                continue;
            }
            let load = self.loads.get(&shard.id).filter(|(node, _)| *node == leader);
            let behind = |id: ReplicaId| load.is_some_and(|(_, load)| load.behind.contains(&id));
            let fit = shard.replicas.iter().filter(|replica| {
                is_sound_voter(shard, replica.node)
                    && !drained.contains(&replica.node)
                    && see.is_up(replica.node)
                    && !behind(replica.id)
            });
            let mut count = |node: NodeId| *leads.entry(node).or_insert_with(|| led_by(node).count());
            if let Some(to) = fit.min_by_key(|replica| (count(replica.node), replica.node)) {
                *leads.entry(to.node).or_default() += 1;
                transfers.push((shard.id, to.node));
            }
        }
    }

    /// Shards that are not led by the node they are pinned to, although that node could lead them.
    fn pinned_elsewhere(&self, see: &Seen<'_>, drained: &BTreeSet<NodeId>, within: Span) -> Vec<(ShardId, NodeId)> {
        let now = see.now();
        let mut transfers = Vec::new();
        for (&id, marks) in &see.map.policy.marks {
            let Some(pin) = marks.at(see.clock.wall_ms).pin else {
                continue;
            };
            let Some((_, leader)) = see.map.leader(id).filter(|(_, leader)| leader.host() != pin.node) else {
                continue;
            };
            let pinned = see.map.shard(id).and_then(|shard| shard.replica_on_host(pin.node));
            let to = pinned.map_or(pin.node, |replica| replica.node);
            let asked = self.handed_over.get(&id);
            let votes = see.map.shard(id).is_some_and(|shard| is_sound_voter(shard, to));
            let may_lead = votes && see.is_up(to) && see.is_up(leader) && !drained.contains(&to);
            if may_lead && asked.is_none_or(|&(at, _)| now.since(at) >= within) {
                transfers.push((id, to));
            }
        }
        transfers
    }
}

fn is_sound_voter(shard: &ShardDescriptor, node: NodeId) -> bool {
    let replica = shard.replica_on(node);
    replica.is_some_and(|replica| replica.role == ReplicaRole::Voter && !shard.is_quarantined(replica.id))
}

impl Seen<'_> {
    /// A transfer has had its time after this: the question, the election, and the report of it come and go.
    pub(super) fn hands_over_within(&self) -> Span {
        Span(HAND_OVER_EVERY.0 + 4 * self.longest_round_trip().0)
    }

    pub(super) fn longest_round_trip(&self) -> Span {
        let round_trip = |node: &NodeId| self.nodes.get(node).map(|seen| seen.round_trip);
        self.map.nodes.keys().filter_map(round_trip).max().unwrap_or_default()
    }
}
