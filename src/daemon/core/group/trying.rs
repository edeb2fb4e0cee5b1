//! Dry runs of what concerns a shard as a whole.
use super::ShardGroup;
use crate::group::shards::closing;
use crate::replica::Replica;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};
use isx_state::command::Command;
use isx_state::rows::State;

/// What a change of the shard would be answered, by the checks of the real one. `None`: the shard is not here any more.
pub(crate) fn try_shard(group: &ShardGroup, shard: ShardId, request: Request, state: &dyn State) -> Option<Response> {
    let replica = group.shards.replicas.get(&shard)?;
    let is_done = || Response::Shard(Box::new(replica.shard.clone()));
    Some(match request {
        Request::TryClose { .. } => try_close(group, replica, state).map_or_else(Response::Error, |()| is_done()),
        Request::HoldShard { for_ms: 0, .. } if group.shards.is_sealed(shard) => is_done(),
        request => match group.command_for(replica, request) {
            Ok(_) => is_done(),
            Err(response) => response,
        },
    })
}

fn try_close(group: &ShardGroup, replica: &Replica, state: &dyn State) -> Result<(), WireError> {
    let ShardDescriptor { id: shard, epoch, .. } = replica.shard;
    let seal = Command::Seal {
        epoch,
        into: DIRECTORY_SHARD,
        left_epoch: epoch,
        id: Default::default(),
    };
    match isx_state::shape::closing::refusal(
        replica,
        replica.is_written_off(),
        &closing::prepare(replica, seal, group.is_drained(replica.shard.id), state)?,
        state,
    ) {
        Ok(refusal) => refusal.map_or(Ok(()), Err),
        Err(error) => Err(WireError::new(Code::UnsafeOp, format!("cannot read {shard}: {error}"))),
    }
}

/// The replica on this node, if it may lead the shard. Operators name hosts, so lane 0 stands for any lane.
pub(crate) fn may_lead(shard: &ShardDescriptor, node: NodeId) -> Result<ReplicaId, WireError> {
    let voter = shard
        .replica_on(node)
        .filter(|replica| matches!(replica.role, ReplicaRole::Voter | ReplicaRole::Incoming));
    match voter.or_else(|| shard.replica_on_host(node).filter(|_| node.lane() == 0)) {
        // It would hand the lead back at once, and each new term restarts the check that its replacement waits for.
        Some(copy) if shard.is_quarantined(copy.id) => {
            let text = format!(
                "the replica of {} on {node} is quarantined; nothing was changed",
                shard.id
            );
            Err(WireError::new(Code::BadTarget, text))
        }
        Some(copy) if matches!(copy.role, ReplicaRole::Voter | ReplicaRole::Incoming) => Ok(copy.id),
        _ => {
            let text = format!("{node} is no voter of {}; nothing was changed", shard.id);
            Err(WireError::new(Code::BadTarget, text))
        }
    }
}
