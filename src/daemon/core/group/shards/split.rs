//! Splitting a shard: the left half keeps its id and its log, the right half begins as a new shard with the same replicas.
//!
//! Each replica decides by the parent's log alone, so all of them cut at the same entry. After a restart the parent's log makes
//! the right half's replica again, until a checkpoint holds it.
use super::Shards;
use crate::config::NodeConfig;
use crate::replica::Replica;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::RaftMessage;
use isx_state::marks::{Mark, reached};
use isx_state::stored::ReplicaMeta;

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
