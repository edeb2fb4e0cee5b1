//! Changes a shard's voters and learners.
use std::collections::BTreeSet;

use raft_proto::eraftpb::{ConfChangeType, ConfChangeV2, ConfState};

use super::refusals::{busy, stale_epoch};
use crate::apply::Entry;
use crate::command::Command;
use crate::directory::FIRST_ALLOCATED_ID;
use crate::shard::ShardState;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, ReplicaId};
use isx_protocol::request::ReplicaChange;
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};

/// Applies a step, or the end of one that is under way. Returns the new members, or `None` if nothing changes.
pub(crate) fn apply(
    state: &mut ShardState,
    members: &ConfState,
    entry: &Entry,
    command: &Command,
) -> Result<Option<ConfState>, WireError> {
    let mut shard = state.shard.clone();
    match command {
        Command::ChangeReplicas { epoch, changes, .. } => {
            if is_done(&shard, changes) {
                return Ok(None);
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
        _ if !shard.is_joint() => return Ok(None),
        _ => {}
    }
    let Some(change) = &entry.config else {
        return Err(WireError::new(Code::BadChange, "not a change of the configuration"));
    };
    let members = changed(members, change);
    set_roles(&mut shard, &members);
    shard.epoch = Epoch(shard.epoch.0 + 1);
    state.set_shard(shard);
    Ok(Some(members))
}

/// The configuration after a well-formed change. A replica asserts that Raft computes the same one.
fn changed(before: &ConfState, change: &ConfChangeV2) -> ConfState {
    let mut after = ConfState {
        voters: before.voters.clone(),
        learners: before.learners.clone(),
        ..ConfState::default()
    };
    if change.leave_joint() {
        after.learners.extend(&before.learners_next);
    } else if change.enter_joint().is_some() {
        after.voters_outgoing.clone_from(&before.voters);
    }
    for single in &change.changes {
        let id = single.node_id;
        after.voters.retain(|&other| other != id);
        after.learners.retain(|&other| other != id);
        match single.change_type {
            ConfChangeType::AddNode => after.voters.push(id),
            // An outgoing voter becomes a learner only when the joint configuration ends.
            ConfChangeType::AddLearnerNode if after.voters_outgoing.contains(&id) => after.learners_next.push(id),
            ConfChangeType::AddLearnerNode => after.learners.push(id),
            ConfChangeType::RemoveNode => {}
        }
    }
    after
}

/// Whether the shard is already as the step would make it.
pub fn is_done(shard: &ShardDescriptor, changes: &[ReplicaChange]) -> bool {
    let role = |id: ReplicaId| shard.replica(id).map(|replica| replica.role);
    !shard.is_joint()
        && changes.iter().all(|change| match *change {
            ReplicaChange::AddLearner { node, replica } => shard.replica(replica).is_some_and(|r| r.node == node),
            ReplicaChange::Promote { replica } => role(replica) == Some(ReplicaRole::Voter),
            ReplicaChange::Demote { replica } => role(replica) == Some(ReplicaRole::Learner),
            ReplicaChange::Remove { replica } => role(replica).is_none(),
        })
}

/// The voters after the step, if it can be made at all. The same on every replica.
pub fn well_formed(shard: &ShardDescriptor, changes: &[ReplicaChange]) -> Result<BTreeSet<ReplicaId>, WireError> {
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
