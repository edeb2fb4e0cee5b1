//! Changing who holds a shard's copies: one step at a time, each a Raft entry of its own.
//!
//! A leader refuses a step that it can see to be dangerous before it proposes it; what decides when it is applied is
//! only what every replica knows: the epoch, and whether the shard stands still. A step with more than one change of
//! voters goes through a joint configuration, in which each of two majorities is needed; the leader ends it by itself,
//! and so does its successor.
use std::collections::BTreeSet;

use raft::eraftpb::ConfState;

use super::Shards;
use super::refusals::{busy, stale_epoch};
use crate::disk::Disks;
use crate::event::Event;
use crate::integrity::Integrity;
use crate::node::NodeConfig;
use crate::peers::Peers;
use crate::replica::{self, Committed, Replica, Waiter, Waiting};
use crate::turn::Turn;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::request::{ReplicaChange, Response};
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor, ShardMap};
use isx_state::command::Command;
use isx_state::directory::FIRST_ALLOCATED_ID;
use isx_state::knobs;
use isx_state::marks::{Mark, reached};
use isx_state::time::Time;

/// What a leader looks at to see whether a step is dangerous.
pub(crate) struct Seen<'a> {
    pub(crate) map: &'a ShardMap,
    pub(crate) peers: &'a Peers,
    pub(crate) disks: &'a Disks,
    pub(crate) integrity: &'a Integrity,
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
        seen.check(replica, epoch, changes).map_err(Response::Error)?;
        let leaves: BTreeSet<ReplicaId> = changes.iter().filter_map(loses_vote).collect();
        if !leaves.contains(&replica.id) {
            return Ok(());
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
        // A node with a slow or short disk would hand the lead back before it is asked.
        let well = successor_among(seen.disks.well(seen.peers, seen.now));
        let Some(successor) = well.or_else(|| successor_among(seen.peers.alive(seen.now))) else {
            let text = format!(
                "{} leads {shard} and nobody can take over; nothing was changed",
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
    /// Whether the leader may propose the step.
    fn check(&self, replica: &Replica, epoch: Epoch, changes: &[ReplicaChange]) -> Result<(), WireError> {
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

        let alive = self.peers.alive(self.now);
        let health = |id: ReplicaId, node: NodeId| -> Result<(), String> {
            if shard.is_quarantined(id) {
                return Err(format!("{id} on {node} is quarantined"));
            }
            if node != self.config.node && !alive.contains(&node) {
                return Err(format!("{node} is not heard from"));
            }
            match replica.lag(id) {
                Some(lag) if lag <= knobs::caught_up_within() => Ok(()),
                Some(lag) => Err(format!("{id} on {node} is {lag} entries behind")),
                None => Err(format!("{id} on {node} does not follow yet")),
            }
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
        let mut gives_up = changes
            .iter()
            .filter_map(loses_vote)
            .filter(|&id| shard.is_quarantined(id));
        if gives_up.next().is_some() && !self.integrity.is_sound(shard) {
            // What is damaged here may be whole there.
            let text = format!(
                "the other copies of {} have not been read from end to end since; nothing was changed",
                shard.id
            );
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
        let wanted = self.wanted(shard);
        if after < majority || (after < before && after < wanted) {
            reached(Mark::ChangeWouldLoseQuorum);
            let text = format!(
                "{after} of {} voters of {} would be healthy, {before} are now and {wanted} are wanted; nothing was changed",
                voters_after.len(),
                shard.id
            );
            return Err(WireError::new(Code::TooFewReplicas, text));
        }
        Ok(())
    }

    /// How many voters a shard should have at least.
    fn wanted(&self, shard: &ShardDescriptor) -> usize {
        if shard.id == DIRECTORY_SHARD {
            // As the planner wants it. With more than there are nodes for, the last but one could never leave.
            let staying = self.map.nodes.values().filter(|node| node.stays()).count();
            return DIRECTORY_VOTERS_MIN.min(staying.max(1));
        }
        if let Some(replicas) = self.map.policy.replicas_of(shard) {
            return replicas as usize;
        }
        let service = self.map.services.get(shard.range.service());
        service.map_or(DIRECTORY_VOTERS_MIN, |service| service.replicas as usize)
    }
}

/// Applies a step, or the end of one that is under way. False where there is nothing to be done.
pub(crate) fn apply(
    replica: &mut Replica,
    entry: &Committed,
    command: &Command,
    map: &mut ShardMap,
    turn: &mut Turn,
) -> Result<bool, WireError> {
    let mut shard = replica.shard.clone();
    match command {
        Command::ChangeReplicas { epoch, changes, .. } => {
            if is_done(&shard, changes) {
                return Ok(false);
            }
            if let Some(error) = busy(&shard) {
                return Err(error);
            }
            if shard.epoch != *epoch {
                return Err(stale_epoch(&shard, *epoch));
            }
            well_formed(&shard, changes)?;
            for change in changes {
                if let ReplicaChange::AddLearner { node, replica } = *change {
                    let role = ReplicaRole::Learner;
                    shard.newest_replica = replica;
                    shard.replicas.push(ReplicaDescriptor {
                        node,
                        id: replica,
                        role,
                    });
                }
            }
        }
        _ if !shard.is_joint() => return Ok(false),
        _ => {}
    }
    let Some(change) = &entry.config else {
        return Err(WireError::new(Code::BadChange, "not a change of the configuration"));
    };
    let state = replica
        .apply_conf_change(entry, change)
        .map_err(|why| WireError::new(Code::BadChange, format!("{why}; nothing was changed")))?;
    set_roles(&mut shard, &state);
    shard.epoch = Epoch(shard.epoch.0 + 1);
    replica.set_shard(shard);
    replica.pin_commit();
    map.learn_shard(&replica.shard);
    turn.tell(Event::Changed {
        shard: replica.shard.clone(),
    });
    Ok(true)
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

/// Whether the shard is already as the step would make it.
fn is_done(shard: &ShardDescriptor, changes: &[ReplicaChange]) -> bool {
    let role = |id: ReplicaId| shard.replica(id).map(|replica| replica.role);
    !shard.is_joint()
        && changes.iter().all(|change| match *change {
            ReplicaChange::AddLearner { node, replica } => shard.replica(replica).is_some_and(|r| r.node == node),
            ReplicaChange::Promote { replica } => role(replica) == Some(ReplicaRole::Voter),
            ReplicaChange::Demote { replica } => role(replica) == Some(ReplicaRole::Learner),
            ReplicaChange::Remove { replica } => role(replica).is_none(),
        })
}

fn loses_vote(change: &ReplicaChange) -> Option<ReplicaId> {
    match *change {
        ReplicaChange::Demote { replica } | ReplicaChange::Remove { replica } => Some(replica),
        _ => None,
    }
}

/// The voters after the step, if it can be made at all. The same on every replica.
fn well_formed(shard: &ShardDescriptor, changes: &[ReplicaChange]) -> Result<BTreeSet<ReplicaId>, WireError> {
    let bad = |text: String| Err(WireError::new(Code::BadChange, format!("{text}; nothing was changed")));
    let voters: BTreeSet<ReplicaId> = shard.replicas.iter().filter(|r| r.role.votes()).map(|r| r.id).collect();
    let mut after = voters.clone();
    let mut named = BTreeSet::new();
    for change in changes {
        let (id, wanted) = match *change {
            ReplicaChange::AddLearner { node, replica } => {
                let taken = shard.replicas.iter().any(|other| other.id >= replica);
                if taken || replica <= shard.newest_replica || replica < ReplicaId(FIRST_ALLOCATED_ID) {
                    return bad(format!("{replica} is no fresh replica id"));
                }
                if shard.replica_on(node).is_some() {
                    return bad(format!("{node} has a replica of {} already", shard.id));
                }
                (replica, None)
            }
            ReplicaChange::Promote { replica } => {
                after.insert(replica);
                (replica, Some(ReplicaRole::Learner))
            }
            ReplicaChange::Demote { replica } => {
                after.remove(&replica);
                (replica, Some(ReplicaRole::Voter))
            }
            ReplicaChange::Remove { replica } => {
                after.remove(&replica);
                let role = shard
                    .replica(replica)
                    .map_or(ReplicaRole::Voter, |replica| replica.role);
                (replica, Some(role))
            }
        };
        if !named.insert(id) {
            return bad(format!("{id} is named twice"));
        }
        if let Some(wanted) = wanted
            && shard.replica(id).is_none_or(|replica| replica.role != wanted)
        {
            return bad(format!("{id} is no {wanted:?} of {}", shard.id).to_lowercase());
        }
    }
    if changes.is_empty() || (changes.len() > 1 && after == voters) {
        return bad(String::from("learners are added and removed one at a time"));
    }
    if after.is_empty() {
        return bad(format!("{} would have no voter left", shard.id));
    }
    Ok(after)
}

/// Roles as Raft has them; who is in neither configuration is gone.
fn set_roles(shard: &mut ShardDescriptor, state: &ConfState) {
    let joint = !state.voters_outgoing.is_empty();
    shard.replicas.retain_mut(|replica| {
        let (new, old) = (
            state.voters.contains(&replica.id.0),
            state.voters_outgoing.contains(&replica.id.0),
        );
        replica.role = match (new, old) {
            (true, true) => ReplicaRole::Voter,
            (true, false) if joint => ReplicaRole::Incoming,
            (true, false) => ReplicaRole::Voter,
            (false, true) => ReplicaRole::Outgoing,
            (false, false) => ReplicaRole::Learner,
        };
        new || old || state.learners.contains(&replica.id.0)
    });
    shard.replicas.sort_by_key(|replica| replica.id);
    let replicas = &shard.replicas;
    shard
        .quarantined
        .retain(|id| replicas.iter().any(|replica| replica.id == *id));
}

/// The directory never goes below so many voters by itself.
const DIRECTORY_VOTERS_MIN: usize = 3;
