//! Hosts that join in the place of a lost node. Such a host may take that node's address and name, and gets its replicas.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::op::{Goal, OpState};
use isx_protocol::request::Response;
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_protocol::token::{NewToken, TokenHash};

pub(super) const TABLE: u8 = b'R';

/// By the lost node, until its replacement starts.
pub(super) type Replacements = BTreeMap<NodeId, Successor>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Successor {
    Invited(TokenHash),
    Joined(NodeId),
}

impl Directory {
    /// Revokes an earlier token for the same node.
    pub(super) fn invite_successor(
        &mut self,
        old: NodeId,
        token: &NewToken,
        by: &str,
        state: &mut dyn State,
    ) -> Response {
        if !self.members().any(|node| node.id == old && old.lane() == 0) {
            return Response::Error(WireError::new(
                Code::NoSuchNode,
                format!("{old} is not a member of this cluster"),
            ));
        }
        let response = self.create_token(token, by, state);
        if !matches!(response, Response::Error(_)) {
            if let Some(Successor::Invited(earlier)) = self.replacements.insert(old, Successor::Invited(token.hash))
                && earlier != token.hash
            {
                self.revoke_token(earlier.id(), state);
            }
            put(state, TABLE, b"", &self.replacements);
        }
        response
    }

    /// The node that the holder of this token replaces.
    pub(super) fn replaced_by(&self, token: TokenHash) -> Option<NodeId> {
        self.replacements
            .iter()
            .find_map(|(&old, &successor)| (successor == Successor::Invited(token)).then_some(old))
    }

    pub(super) fn record_successor(&mut self, token: TokenHash, new: &NodeInfo, state: &mut dyn State) {
        let Some(old) = self.replaced_by(token) else { return };
        if let Some(mut namesake) = self.map.nodes.get(&old).filter(|old| old.name == new.name).cloned() {
            namesake.name = old.to_string();
            self.put_node(namesake, state);
        }
        // If the old node is a successor that never started, the new one also replaces its predecessor.
        let follows_chains = self.apply_level().chains_replacements();
        for successor in self.replacements.values_mut() {
            if follows_chains && *successor == Successor::Joined(old) {
                *successor = Successor::Joined(new.id);
            }
        }
        self.replacements.insert(old, Successor::Joined(new.id));
        put(state, TABLE, b"", &self.replacements);
    }

    /// An operation removes the node now. If an operator cancels it, it must not start again.
    pub(super) fn forget_successor(&mut self, old: NodeId, state: &mut dyn State) {
        if matches!(self.replacements.get(&old), Some(Successor::Joined(_))) {
            self.replacements.remove(&old);
            put(state, TABLE, b"", &self.replacements);
        }
    }

    /// The node that takes the replicas which are meant for this one: the node itself, unless it is being or has been replaced.
    pub fn last_successor(&self, node: NodeId) -> NodeId {
        let ops = self.ledger.ops.values();
        let in_effect = ops.filter(|op| !op.state.is_over() || op.state == OpState::Done);
        in_effect.fold(node, |last, op| match op.goal {
            Goal::Replace { old, new } if old == last => new,
            _ => last,
        })
    }

    /// The pairs of a lost node and a successor that has started.
    pub fn due_replacements(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        let membership = |id| self.map.nodes.get(&id).map_or(Membership::Gone, |node| node.membership);
        self.replacements
            .iter()
            .filter_map(move |(&old, &successor)| match successor {
                Successor::Joined(new) if membership(new) == Membership::Active && membership(old).is_member() => {
                    Some((old, new))
                }
                _ => None,
            })
    }
}
