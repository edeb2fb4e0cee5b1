//! Splitting a shard: the left half keeps its id and its log, the right half begins as a new shard with the same replicas.
//!
//! Each replica decides by the parent's log alone, so all of them cut at the same entry. After a restart the parent's log makes
//! the right half's replica again, until a checkpoint holds it.
use super::Shards;
use super::refusals::{bad_split, busy, old_child, stale_epoch};
use crate::node::NodeConfig;
use crate::replica::Replica;
use isx_protocol::error::WireError;
use isx_protocol::id::{Epoch, NodeId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::message::RaftMessage;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_state::marks::{Mark, reached};
use isx_state::stored::ReplicaMeta;

/// The answer to a split that has happened already.
pub(crate) fn done(left: &ShardDescriptor, at: &Position, child: ShardId, map: &ShardMap) -> Option<Response> {
    let right = map.shard(child).filter(|right| right.range.start == *at)?;
    (left.range.end <= *at).then(|| Response::Split {
        left: Box::new(left.clone()),
        right: Box::new(right.clone()),
    })
}

/// The two halves, if the shard may be split there. The leader asks before it proposes, and every replica when it applies.
pub(crate) fn check(
    shard: &ShardDescriptor,
    epoch: Epoch,
    at: &Position,
    child: ShardId,
) -> Result<(KeyRange, KeyRange), WireError> {
    if shard.epoch != epoch {
        return Err(stale_epoch(shard, epoch));
    }
    if let Some(error) = busy(shard).or_else(|| super::freeze::restoring(shard)) {
        return Err(error);
    }
    let Some(halves) = shard.range.split(at) else {
        return Err(bad_split(shard, at));
    };
    if child <= shard.id {
        return Err(old_child(shard, child));
    }
    Ok(halves)
}

impl Shards {
    /// The right half begins on this node, unless its replica is here already, was destroyed, or is not for this node.
    pub(crate) fn begin_half(
        &mut self,
        parent: &mut Replica,
        meta: ReplicaMeta,
        config: &NodeConfig,
    ) -> Option<&mut Replica> {
        let child = meta.shard.id;
        let id = meta.shard.replica_on(config.node)?.id;
        if self.floors.get(&child).is_some_and(|&floor| floor >= id) {
            return None;
        }
        let known = match self.replicas.remove(&child) {
            Some(born) if born.is_initialized() => {
                self.replicas.insert(child, born);
                return None;
            }
            known => known,
        };
        let mut orphan = self.orphans.remove(&child).unwrap_or_default();
        if let Some(known) = &known {
            reached(Mark::SplitFillsEmptyReplica);
            // It was made by a peer's message and may have voted.
            orphan.hard_state = Some(known.log().hard_state.clone());
        }
        self.add_replica(meta, id, orphan, config);
        self.unsaved_births.insert(child);
        parent.pin_commit();
        let here = self.replicas.get_mut(&child)?;
        if let Some(known) = known {
            here.keep_promises_of(&known);
        } else if parent.is_leader() {
            here.campaign();
        }
        Some(here)
    }

    /// Takes out Raft's messages that came for a shard before its copy was here.
    pub(crate) fn take_stashed(&mut self, shard: ShardId) -> Vec<(NodeId, RaftMessage)> {
        let (mine, others): (Vec<_>, Vec<_>) = self.stash.drain(..).partition(|(_, _, raft)| raft.shard == shard);
        self.stash = others.into();
        mine.into_iter().map(|(_, from, raft)| (from, raft)).collect()
    }
}
