//! Changing who holds a shard's copies: one step at a time, each a Raft entry of its own.
//!
//! A leader refuses a step that it can see to be dangerous before it proposes it; what decides when it is applied is
//! only what every replica knows: the epoch, and whether the shard stands still. A step with more than one change of
//! voters goes through a joint configuration, in which each of two majorities is needed; the leader ends it by itself,
//! and so does its successor.
use std::collections::BTreeSet;

use super::Shards;
use crate::cluster::disk::Disks;
use crate::cluster::peers::Peers;
use crate::config::NodeConfig;
use crate::replica::{self, Replica};
use crate::waiting::{Waiter, Waiting};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::request::{ReplicaChange, Response};
use isx_protocol::shard_map::{ReplicaDescriptor, ShardDescriptor, ShardMap};
use isx_state::command::Command;
use isx_state::knobs;
use isx_state::marks::{Mark, reached};
use isx_state::shape::membership::{is_done, well_formed};
use isx_state::shape::refusals::{busy, stale_epoch};
use isx_state::time::Time;

/// What a leader looks at to see whether a step is dangerous.
pub(crate) struct Seen<'a> {
    pub(crate) map: &'a ShardMap,
    pub(crate) peers: &'a Peers,
    pub(crate) disks: &'a Disks,
    /// Whether the shard's sound replicas have been read in full since one was quarantined.
    pub(crate) is_sound: &'a dyn Fn(&ShardDescriptor) -> bool,
    /// Whether its sound voters have been found equal since then.
    pub(crate) voters_agree: &'a dyn Fn(&ShardDescriptor) -> bool,
    pub(crate) config: &'a NodeConfig,
    pub(crate) now: Time,
}

impl Shards {
    /// `Request::ChangeReplicas` at the shard's leader, which may propose the step if this is `Ok`. `Err` is the answer where
    /// there is nothing to propose.
    pub(crate) fn may_change(
        &mut self,
        shard: ShardId,
        epoch: Epoch,
        changes: &[ReplicaChange],
        seen: &Seen,
    ) -> Result<(), Response> {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return Err(Response::Error(replica::not_leader()));
        };
        if is_done(&replica.shard, changes) {
            return Err(Response::Shard(Box::new(replica.shard.clone())));
        }
        let voters_after = seen.check(replica, epoch, changes).map_err(Response::Error)?;
        let leaves: BTreeSet<ReplicaId> = changes.iter().filter_map(loses_vote).collect();
        if !leaves.contains(&replica.id) {
            let confirmed = seen.confirm_majority(replica, &voters_after);
            self.touch(shard);
            return confirmed.map_err(Response::Error);
        }
        // A leader does not remove itself: it hands over, and the next one is asked.
        let successor_among = |mut nodes: BTreeSet<NodeId>| {
            nodes.retain(|&node| {
                replica
                    .shard
                    .replica_on(node)
                    .is_some_and(|there| !leaves.contains(&there.id))
            });
            replica.successor(&nodes)
        };
        // A node with a bad disk or a broken link would hand the lead back before it is asked, unless this one has such a fault too.
        let (alive, reaches) = (seen.peers.alive(seen.now), &seen.peers.reaches);
        let mut fit = seen.disks.well(seen.peers, seen.now);
        fit.retain(|&node| reaches.broken_at(node).is_empty());
        let is_fit = seen.disks.health(seen.now).is_well() && reaches.own().broken.is_empty();
        let unfit = successor_among(alive);
        let Some(successor) = successor_among(fit).or(unfit.filter(|_| !is_fit)) else {
            let why = unfit.map_or_else(String::new, |other| match reaches.broken_at(other.node) {
                [] => format!(", because the disk of {} is slow or nearly full", other.node),
                [end, ..] => format!(", because the link between {} and {end} is broken", other.node),
            });
            let text = format!(
                "{} leads {shard} and nobody can take over{why}; nothing was changed",
                seen.config.node
            );
            return Err(Response::Error(WireError::new(Code::TooFewReplicas, text)));
        };
        reached(Mark::LeaderRemovesItself);
        replica.transfer(successor.id, seen.now);
        self.touch(shard);
        Err(Response::Error(replica::not_leader()))
    }
}

impl Seen<'_> {
    /// A peer counts as alive for over a second after its death. If the new voters tolerate fewer failures, the change could
    /// therefore end the majority of a shard that still serves. So a majority of them must answer after the first request.
    fn confirm_majority(&self, replica: &mut Replica, voters_after: &BTreeSet<ReplicaId>) -> Result<(), WireError> {
        let tolerated = |voters: usize| voters.saturating_sub(1) / 2;
        let voters = replica.shard.replicas.iter().filter(|voter| voter.role.votes());
        if tolerated(voters_after.len()) >= tolerated(voters.count()) {
            return Ok(());
        }
        let since = replica.probe_voters(self.now);
        let has_answered = |voter: &&ReplicaDescriptor| {
            voters_after.contains(&voter.id)
                && (voter.id == replica.id || self.peers.heard_at(voter.node) > Some(since))
        };
        if 2 * replica.shard.replicas.iter().filter(has_answered).count() > voters_after.len() {
            return Ok(());
        }
        let text = format!(
            "the remaining voters of {} have not answered yet; nothing was changed",
            replica.shard.id
        );
        let mut error = WireError::new(Code::NotCaughtUp, text);
        error.retry_after_ms = 50;
        Err(error)
    }

    /// Whether the leader may propose the step. Returns the voters after it.
    fn check(
        &self,
        replica: &Replica,
        epoch: Epoch,
        changes: &[ReplicaChange],
    ) -> Result<BTreeSet<ReplicaId>, WireError> {
        let shard = &replica.shard;
        if let Some(error) = busy(shard) {
            return Err(error);
        }
        if shard.epoch != epoch {
            return Err(stale_epoch(shard, epoch));
        }
        if replica.has_pending_change() {
            return Err(replica::change_pending(shard.id));
        }
        let voters_after = well_formed(shard, changes)?;
        check_hosts(shard, changes, |id| voters_after.contains(&id))?;

        let alive = self.peers.alive(self.now);
        let follows = |id: ReplicaId, node: NodeId| -> Result<(), String> {
            if node != self.config.node && !alive.contains(&node) {
                return Err(format!("{node} is not heard from"));
            }
            match replica.lag(id) {
                Some(lag) if lag <= knobs::caught_up_within() => Ok(()),
                Some(lag) => Err(format!("{id} on {node} is {lag} entries behind")),
                None => Err(format!("{id} on {node} does not follow yet")),
            }
        };
        let health = |id: ReplicaId, node: NodeId| match shard.is_quarantined(id) {
            true => Err(format!("{id} on {node} is quarantined")),
            false => follows(id, node),
        };
        let is_healthy = |replica: &&ReplicaDescriptor| health(replica.id, replica.node).is_ok();
        for change in changes {
            if let ReplicaChange::Promote { replica: id } = *change
                && let Some(learner) = shard.replica(id)
                && let Err(why) = health(id, learner.node)
            {
                let mut error = WireError::new(Code::NotCaughtUp, format!("{why}; nothing was changed"));
                error.retry_after_ms = 50;
                return Err(error);
            }
        }
        let gives_up = |change: &ReplicaChange| matches!(*change, ReplicaChange::Remove { replica } if shard.is_quarantined(replica));
        let adds = |change: &ReplicaChange| loses_vote(change).is_none();
        let adds_to_damaged = !shard.quarantined.is_empty() && changes.iter().any(adds);
        // What is damaged here may be whole there.
        if (changes.iter().any(gives_up) && !(self.is_sound)(shard)) || (adds_to_damaged && !(self.voters_agree)(shard))
        {
            let text = format!("the other copies of {} {NOT_COMPARED}; nothing was changed", shard.id);
            let mut error = WireError::new(Code::NotCaughtUp, text);
            error.retry_after_ms = 500;
            return Err(error);
        }
        let before = shard
            .replicas
            .iter()
            .filter(|r| r.role.votes())
            .filter(is_healthy)
            .count();
        let stays = |replica: &&ReplicaDescriptor| voters_after.contains(&replica.id);
        let after = shard.replicas.iter().filter(stays).filter(is_healthy).count();
        let majority = voters_after.len() / 2 + 1;
        // Two voters on one host are no safer than one, and no third can be promoted until one of them is gone.
        let hosts = shard
            .replicas
            .iter()
            .filter(|replica| replica.role.votes())
            .map(|replica| replica.node.host());
        let wanted = if before == 2 && BTreeSet::from_iter(hosts).len() == 1 {
            1
        } else {
            self.wanted(shard)
        };
        // A quarantined voter still stores entries, so it counts for the majority of a change that keeps all healthy voters.
        let following = shard.replicas.iter().filter(stays);
        let following = following
            .filter(|replica| follows(replica.id, replica.node).is_ok())
            .count();
        let has_majority = after >= majority || (after >= before.max(1) && following >= majority);
        if !has_majority || (after < before && after < wanted) {
            reached(Mark::ChangeWouldLoseQuorum);
            let text = format!(
                "{after} of {} voters of {} would be healthy, {before} are now and {wanted} are wanted; nothing was changed",
                voters_after.len(),
                shard.id
            );
            return Err(WireError::new(Code::TooFewReplicas, text));
        }
        Ok(voters_after)
    }

    /// How many voters a shard should have at least.
    fn wanted(&self, shard: &ShardDescriptor) -> usize {
        if shard.id == DIRECTORY_SHARD {
            // As the planner wants it. With more than there are nodes for, the last but one could never leave.
            let staying = self
                .map
                .nodes
                .values()
                .filter(|node| node.stays() && node.id.lane() == 0)
                .count();
            return DIRECTORY_VOTERS_MIN.min(staying.max(1));
        }
        if let Some(replicas) = self.map.policy.replicas_of(shard) {
            return replicas as usize;
        }
        let service = self.map.services.get(shard.range.service());
        service.map_or(DIRECTORY_VOTERS_MIN, |service| service.replicas as usize)
    }
}

/// No host gets two voters of a shard, and only lane 0 holds the directory.
fn check_hosts(
    shard: &ShardDescriptor,
    changes: &[ReplicaChange],
    votes: impl Fn(ReplicaId) -> bool,
) -> Result<(), WireError> {
    let voters = Vec::from_iter(shard.replicas.iter().filter(|replica| votes(replica.id)));
    let hosts = BTreeSet::from_iter(voters.iter().map(|voter| voter.node.host()));
    let is_promotion = |change: &ReplicaChange| matches!(change, ReplicaChange::Promote { .. });
    let is_to_lane =
        |change: &ReplicaChange| matches!(change, ReplicaChange::AddLearner { node, .. } if node.lane() > 0);
    // An only voter that changes its lane needs a second one to hand over to.
    let hands_over = voters.len() == 2 && shard.replicas.iter().filter(|replica| replica.role.votes()).count() == 1;
    let why = if changes.iter().any(is_promotion) && hosts.len() < voters.len() && !hands_over {
        "would have two voters on one host"
    } else if shard.id == DIRECTORY_SHARD && changes.iter().any(is_to_lane) {
        "is the directory, which only lane 0 of a host can hold"
    } else {
        return Ok(());
    };
    Err(WireError::new(
        Code::BadChange,
        format!("{} {why}; nothing was changed", shard.id),
    ))
}

/// Ends a step that goes through a joint configuration, if this is the leader and the time has come.
pub(crate) fn leave_joint(replica: &mut Replica, now: Time) {
    if !replica.should_leave_joint() {
        return;
    }
    let waiting = Waiting {
        waiter: Waiter::Own,
        deadline: now,
        id: RequestId(0),
    };
    replica.propose(Command::LeaveJoint, waiting);
}

fn loses_vote(change: &ReplicaChange) -> Option<ReplicaId> {
    match *change {
        ReplicaChange::Demote { replica } | ReplicaChange::Remove { replica } => Some(replica),
        _ => None,
    }
}

/// The directory never goes below so many voters by itself.
const DIRECTORY_VOTERS_MIN: usize = 3;

/// Part of the refusal of a repair that waits for a comparison.
pub(crate) const NOT_COMPARED: &str = "have not been read from end to end since";
