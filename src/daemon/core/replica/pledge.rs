//! Pledges, by which the [heartbeats between nodes](crate::cluster::peers::liveness) renew a shard's lease.
use isx_protocol::id::{NodeId, ReplicaId};
use isx_protocol::message::SleepOffer;
use isx_protocol::shard_map::ReplicaRole;

use super::Replica;
use super::read::LEASE_RENEW;
use crate::cluster::peers::liveness::{ANNOUNCE_EVERY, BUSY_FOR, Liveness};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_state::limits::{ELECTION_TICKS, LEASE};
use isx_state::marks::{Mark, reached};
use isx_state::time::{Span, Time};

/// An awake follower withdraws after this long without a message from its leader. Unit: ticks.
pub(crate) const WITHDRAW_TICKS: usize = 6;

#[derive(Debug, Default)]
pub(super) struct Pledges {
    given: Option<Pledge>,
    /// Each with the generation of its node's support.
    received: Vec<(Pledge, u64)>,
    /// Which node last announced that the shard has requests, and when. Only that node has promised heartbeats.
    announced: Option<(NodeId, Time)>,
}

/// The other party of a pledge, and its term.
#[derive(Debug, Clone, Copy)]
struct Pledge {
    node: NodeId,
    replica: ReplicaId,
    term: u64,
}

impl Pledge {
    fn with(node: NodeId, offer: &SleepOffer) -> Self {
        Self {
            node,
            replica: offer.from,
            term: offer.term,
        }
    }
}

impl Replica {
    /// Whether the shard sleeps between requests. Among distant replicas a lease would end before the support arrives.
    pub(crate) fn uses_pledges(&self) -> bool {
        self.has_served_level() && self.pace == 1 && self.shard.id != DIRECTORY_SHARD
    }

    /// A leader has a request. Returns whether the shard is to be announced as busy.
    pub(crate) fn is_announcement_due(&mut self, now: Time) -> bool {
        let is_due = self.uses_pledges() && !self.is_announced(self.node, ANNOUNCE_EVERY, now);
        if is_due {
            self.pledges.announced = Some((self.node, now));
        }
        is_due
    }

    /// A heartbeat names this shard as busy. A former leader's may arrive after its successor's, and is ignored.
    pub(crate) fn announced(&mut self, by: NodeId, now: Time) {
        if self.leader().is_none_or(|leader| leader == by) {
            self.pledges.announced = Some((by, now));
        }
    }

    fn is_announced(&self, by: NodeId, within: Span, now: Time) -> bool {
        let announced = self.pledges.announced;
        announced.is_some_and(|(node, at)| node == by && now.since(at) < within)
    }

    /// This follower has accepted an offer of sleep, and pledges to its sender.
    pub(crate) fn give_pledge(&mut self, leader: NodeId, offer: &SleepOffer) {
        self.raft.raft.election_elapsed = 0;
        self.pledges.given = Some(Pledge::with(leader, offer));
    }

    /// While a pledge is open, the node's support is a promise of this replica.
    pub(crate) fn inherit_promise(&mut self, liveness: &Liveness) {
        if let Some(pledge) = self.pledges.given {
            self.promise_until(liveness.promised_until(pledge.node));
        }
    }

    /// Withdraws a pledge if the follower has lost its leader, so that the node's support no longer binds it.
    pub(crate) fn review_pledge(&mut self, liveness: &mut Liveness) {
        let raft = &self.raft.raft;
        let Some(pledge) = self.pledges.given else { return };
        let follows = (raft.term, raft.leader_id) == (pledge.term, pledge.replica.0);
        if follows && raft.election_elapsed < WITHDRAW_TICKS {
            return;
        }
        reached(Mark::PledgeWithdrawn);
        self.inherit_promise(liveness);
        self.pledges.given = None;
        liveness.withdraw(pledge.node, self.state.shard.id);
    }

    /// Wakes the follower of a busy shard whose leader's node has been silent for so many ticks. Returns whether it did.
    pub(crate) fn wake_if_busy(&mut self, leader: NodeId, silent_ticks: usize, now: Time) -> bool {
        let is_busy = self.is_announced(leader, BUSY_FOR, now);
        if !is_busy || !self.is_asleep() || self.leader() != Some(leader) {
            return false;
        }
        reached(Mark::SupportLapsed);
        self.wake(false);
        self.raft.raft.election_elapsed = (silent_ticks / self.pace as usize).min(ELECTION_TICKS);
        true
    }

    pub(crate) fn take_pledge(&mut self, follower: NodeId, answer: &SleepOffer, generation: u64) {
        let (term, received) = (self.term(), &mut self.pledges.received);
        if answer.term == term {
            received.retain(|(pledge, _)| pledge.node != follower && pledge.term == term);
            received.push((Pledge::with(follower, answer), generation));
        }
    }

    pub(crate) fn drop_pledge(&mut self, follower: NodeId) {
        self.pledges.received.retain(|(pledge, _)| pledge.node != follower);
    }

    /// Extends the lease for as long as a majority's pledges hold.
    pub(crate) fn renew_lease(&mut self, liveness: &Liveness, now: Time) {
        if !self.leases() || now + LEASE_RENEW <= self.lease_until || !self.uses_pledges() || self.shard.is_joint() {
            return;
        }
        let until = |id: ReplicaId| {
            let mut received = self.pledges.received.iter();
            let (pledge, generation) =
                received.find(|(pledge, _)| (pledge.replica, pledge.term) == (id, self.term()))?;
            liveness.supported_until(pledge.node, *generation)
        };
        let voters = self
            .shard
            .replicas
            .iter()
            .filter(|replica| replica.role == ReplicaRole::Voter);
        let mut ends: Vec<Option<Time>> = voters
            .map(|voter| {
                if voter.id == self.id {
                    Some(now + LEASE)
                } else {
                    until(voter.id)
                }
            })
            .collect();
        ends.sort_unstable();
        if let Some(&Some(end)) = ends.iter().nth_back(ends.len() / 2) {
            self.lease_until = self.lease_until.max(end);
        }
    }
}
