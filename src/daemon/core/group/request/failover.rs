//! Keeps forwarded requests from waiting for a leader that has been replaced or cannot be reached.
use super::forward::Forwarded;
use super::route::Router;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::request::Request;
use isx_protocol::target::Target;
use raft::StateRole;

/// What this node knew about a shard when it forwarded a request that its caller can safely repeat.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Course {
    shard: ShardId,
    /// The term of the last known leader.
    term: Option<u64>,
    had_contact: bool,
}

impl Router<'_> {
    /// Chooses the next node for a request that is routed to `node`. If this node has lost contact with it, another replica may still
    /// reach the leader. Only the first node takes that detour, so that requests do not circle.
    pub(crate) fn next_hop(&self, request: &Request, hops: u8, node: NodeId) -> (NodeId, Option<Course>) {
        let shard = match request.target() {
            _ if request.may_change() && !request.is_remembered() => None,
            Target::Position(position) => self.shard_of(&position),
            Target::Shard(shard) => Some(shard),
            Target::Any => None,
        };
        let Some(shard) = shard else { return (node, None) };
        let node = self.detour(shard, node).filter(|_| hops == 0).unwrap_or(node);
        let course = Course {
            shard,
            term: self.map.leader(shard).map(|(term, _)| term),
            had_contact: self.has_contact(shard, node),
        };
        (node, Some(course))
    }

    /// Whether a repeat of a forwarded request would be answered sooner than the request itself.
    pub(crate) fn is_overtaken(&self, forwarded: &Forwarded) -> bool {
        let (Some(course), to) = (forwarded.course, forwarded.to) else {
            return false;
        };
        let is_new = |(term, leader): (u64, NodeId)| leader != to && course.term.is_some_and(|known| term > known);
        self.map.leader(course.shard).is_some_and(is_new)
            || (course.had_contact && self.detour(course.shard, to).is_some())
    }

    /// A replica asks for votes when it has not heard its leader for an election timeout.
    fn has_contact(&self, shard: ShardId, node: NodeId) -> bool {
        let replica = self.shards.replicas.get(&shard);
        let is_campaigning = replica.is_some_and(|replica| replica.role() == StateRole::PreCandidate);
        let misses_leader = is_campaigning && self.map.leader(shard).is_some_and(|(_, leader)| leader == node);
        !misses_leader && !self.peers.silent().contains(&node)
    }

    /// The node of another replica, if this node has lost contact with `node`.
    fn detour(&self, shard: ShardId, node: NodeId) -> Option<NodeId> {
        if self.has_contact(shard, node) || self.map.policy.router.hops < 2 {
            return None;
        }
        let mut nodes = self.map.shard(shard)?.replicas.iter().map(|replica| replica.node);
        nodes.find(|&other| {
            other != self.me && self.peers.is_reachable(other, self.map) && self.has_contact(shard, other)
        })
    }
}
