//! Why a replica does not go on.
use super::Replica;
use crate::waiting::Waiting;
use crate::waits::{Reason, Reasons};
use isx_protocol::id::NodeId;
use isx_protocol::units::span_text;
use isx_protocol::waits::{Object, WaitCode};
use isx_state::knobs;

impl Replica {
    /// Lists its reasons. Every request that it holds belongs to one of them.
    pub(crate) fn list_waits(&self, wall_ms: u64, reasons: &mut Reasons) {
        if let Some(reason) = self.standstill(reasons) {
            reason.holding(self.held_requests());
        }
        if !self.is_leader() {
            return;
        }
        let of = || Object::Shard(self.shard.id);
        if self.shard.is_restoring() {
            reasons.add(WaitCode::Frozen, of()).detail(
                "it serves nothing until its restore or recovery has finished, and a thaw does not help".to_owned(),
            );
        } else if let Some(ends_ms) = self.shard.freeze_ends_ms(wall_ms) {
            let left = span_text((ends_ms - wall_ms).div_ceil(1_000) * 1_000);
            reasons.add(WaitCode::Frozen, of()).detail(format!("for {left} more"));
        }
        if self.shard.is_joint() {
            let dead = self.dead_voters(reasons);
            reasons.add(WaitCode::Joint, of()).on_nodes(dead);
        }
        for follower in &self.shard.replicas {
            let detail = match (self.lag(follower.id), self.sending.get(&follower.id)) {
                // A silent node has a reason of its own.
                _ if !reasons.alive.contains(&follower.node) => continue,
                (_, Some(sending)) => {
                    let (sent, total) = (sending.bytes >> 20, sending.total_bytes >> 20);
                    reasons
                        .add(WaitCode::Snapshot, of())
                        .on_nodes([follower.node])
                        .progress(sent)
                        .detail(format!("{sent} of {total} MiB are sent"));
                    continue;
                }
                (Some(lag), _) if lag <= knobs::caught_up_within() => continue,
                (Some(lag), _) => format!("by {lag} entries"),
                (None, _) => "it has acknowledged nothing in this term".to_owned(),
            };
            reasons
                .add(WaitCode::FollowerBehind, of())
                .on_nodes([follower.node])
                .detail(detail);
        }
    }

    /// The first thing that keeps it from serving or applying.
    fn standstill<'r>(&self, reasons: &'r mut Reasons) -> Option<&'r mut Reason> {
        let (of, own) = (Object::Shard(self.shard.id), [self.node]);
        if let Some(blocked) = &self.blocked {
            let detail = format!("entry {} on {}: {}", blocked.at.index, self.node, blocked.why);
            return Some(
                reasons
                    .add(WaitCode::EntryBlocked, of)
                    .since(blocked.since)
                    .detail(detail),
            );
        }
        if self.is_quarantined() || self.damage.is_some() {
            let why = self.damage().unwrap_or("it is quarantined");
            return Some(
                reasons
                    .add(WaitCode::Damaged, of)
                    .detail(format!("on {}: {why}", self.node)),
            );
        }
        if self.is_installing() || !self.is_initialized() {
            return Some(reasons.add(WaitCode::Snapshot, of).on_nodes(own));
        }
        if let Some((code, on)) = self.lack_of_leader(reasons) {
            return Some(reasons.add(code, of).on_nodes(on).since(self.leaderless_since));
        }
        if self.reached() < self.committed() {
            let detail = format!(
                "{} has applied {} of {} entries",
                self.node,
                self.reached(),
                self.committed()
            );
            return Some(
                reasons
                    .add(WaitCode::Apply, of)
                    .on_nodes(own)
                    .progress(self.reached())
                    .detail(detail),
            );
        }
        let oldest = self.held_requests().map(|waiting| waiting.deadline.0).min();
        if !self.is_leader() {
            let progress = oldest?;
            return Some(
                reasons
                    .add(WaitCode::Outcome, of)
                    .on_nodes(self.leader())
                    .progress(progress),
            );
        }
        let last = self.last_index();
        let progress = match self.committed() < last {
            true => self.committed(),
            false => oldest?,
        };
        let matched = self.matched();
        let lacks = |node: &NodeId| matched.iter().any(|(known, index)| known == node && *index < last);
        let mut on: Vec<NodeId> = self.voters().filter(lacks).collect();
        if on.is_empty() {
            on.extend(self.voters().filter(|node| *node != self.node));
        }
        Some(reasons.add(WaitCode::Commit, of).on_nodes(on).progress(progress))
    }

    /// Why no leader serves the shard, and the nodes that this depends on.
    fn lack_of_leader(&self, reasons: &Reasons) -> Option<(WaitCode, Vec<NodeId>)> {
        let is_alive = |node: NodeId| reasons.alive.contains(&node);
        let code = match self.leader() {
            _ if !self.may_be_elected(is_alive) => WaitCode::NoQuorum,
            Some(leader) if !is_alive(leader) => return Some((WaitCode::LeaderSilent, vec![leader])),
            Some(_) if self.is_handing_over() => {
                return Some((WaitCode::Transfer, Vec::from_iter(self.open_offer().map(|(to, _)| to))));
            }
            _ if self.has_leader() => return None,
            _ if self.is_asleep() => WaitCode::Waking,
            _ => WaitCode::Election,
        };
        Some((code, self.dead_voters(reasons)))
    }

    fn voters(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.shard.replicas.iter().filter(|replica| replica.role.votes());
        voters.map(|voter| voter.node)
    }

    fn dead_voters(&self, reasons: &Reasons) -> Vec<NodeId> {
        self.voters().filter(|node| !reasons.alive.contains(node)).collect()
    }

    fn held_requests(&self) -> impl Iterator<Item = &Waiting> {
        let in_round = self.round.iter();
        let reads = self
            .reads
            .iter()
            .chain(&self.confirmed)
            .chain(in_round.flat_map(|round| &round.reads));
        let proposed = self.proposed.values().flat_map(|(_, _, waiters)| waiters);
        let queued = self.queue.iter().map(|queued| &queued.waiting);
        let writes = queued
            .chain(proposed)
            .chain(&self.change_waiters)
            .chain(&self.out_of_sight);
        reads.map(|read| &read.waiting).chain(writes)
    }
}
