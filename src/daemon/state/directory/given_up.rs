//! Voters that `isxd accept-loss` or a recovery gave up. One may hold the only copy of an acknowledged write, which a leader would overwrite.
use super::Directory;
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::events::{ClusterEvent, EventKind};
use isx_protocol::id::NodeId;
use isx_protocol::member::GIVEN_UP_STORE;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{NodeInfo, ReplicaRole, ShardDescriptor};

/// Whether the voters that stay can elect a leader and commit, also during a change of voters.
pub(crate) fn has_majority(shard: &ShardDescriptor, stays: impl Fn(NodeId) -> bool) -> bool {
    [ReplicaRole::Incoming, ReplicaRole::Outgoing].into_iter().all(|side| {
        let voters = shard
            .replicas
            .iter()
            .filter(|replica| [ReplicaRole::Voter, side].contains(&replica.role));
        2 * voters.clone().filter(|voter| stays(voter.node)).count() > voters.count()
    })
}

impl Directory {
    /// Whether every shard keeps its majorities without these nodes and those that were given up.
    pub fn can_give_up(&self, nodes: &[NodeId]) -> bool {
        let stays = |node: NodeId| {
            let info = self.map.nodes.get(&node);
            !nodes.contains(&node) && info.is_some_and(|info| !info.is_given_up())
        };
        self.map.shards().all(|shard| has_majority(shard, stays))
    }

    pub(super) fn give_up(&mut self, nodes: &[NodeId], state: &mut dyn State) -> Response {
        if self.can_give_up(nodes) {
            self.refuse(nodes, "isxd accept-loss", state);
        }
        Response::Asked
    }

    pub(super) fn expel(&mut self, host: NodeId, state: &mut dyn State) -> Response {
        let lanes = Vec::from_iter(self.members().map(|node| node.id).filter(|node| node.host() == host));
        let (code, text) = if lanes.is_empty() {
            (Code::NoSuchNode, format!("{host} is no member"))
        } else if !self.can_give_up(&lanes) {
            (
                Code::UnsafeOp,
                format!("without {host}, a shard would have no majority: let it leave without --now"),
            )
        } else {
            self.refuse(&lanes, "isxctl node leave --now", state);
            return Response::Asked;
        };
        Response::Error(WireError::new(code, format!("{text}; nothing was changed")))
    }

    /// Returns whether any of the nodes was not refused yet.
    pub(super) fn refuse(&mut self, nodes: &[NodeId], command: &str, state: &mut dyn State) -> bool {
        let named = self
            .members()
            .filter(|info| nodes.contains(&info.id) && !info.is_given_up());
        let named = Vec::from_iter(named.cloned());
        for info in &named {
            let what = format!("{} was given up by `{command}`, and is refused", info.name);
            self.journal.note_own(
                ClusterEvent::new(self.wall_ms, EventKind::Node, info.id.host(), what),
                self.entry_level,
                state,
            );
            self.update_node(
                NodeInfo {
                    store_id: GIVEN_UP_STORE,
                    ..info.clone()
                },
                state,
            );
        }
        !named.is_empty()
    }
}
