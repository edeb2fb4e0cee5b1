//! Follows connections to peers, and takes the requests and answers that they forward.

use crate::effect::Effects;
use crate::group::request::forward::Forwarded;
use crate::group::request::route::Router;
use crate::turn::turn;
use crate::waiting::Waiter;
use isx_protocol::calls::Kind;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::message::Principal;
use isx_protocol::request::{Request, Response, RouteHint};
use isx_state::apply::outcome_unknown;
use isx_state::marks::{Mark, reached};
use isx_state::rows::State;

use super::ShardGroup;

impl ShardGroup {
    pub(crate) fn heard_from(&mut self, from: NodeId, effects: &mut Effects) {
        if self.cluster.peers.heard_from(from, &mut turn!(self, effects)) {
            self.shards.wake_leaders_of(from, false);
        }
    }

    pub(crate) fn connection(&mut self, peer: NodeId, up: bool, effects: &mut Effects) {
        self.cluster.peers.connection(peer, up, effects);
        if up {
            self.cluster.clockwork.report_with_tick();
            self.shards.wake_leaders_of(peer, true);
            self.messages.book_clocks();
            return;
        }
        for replica in self.shards.replicas.values_mut() {
            replica.unreachable(peer);
        }
        for forwarded in self.requests.abandon(|forwarded| forwarded.to == peer) {
            reached(Mark::ForwardLostWithPeer);
            self.end_forward(&forwarded, format!("{peer} went away"), effects);
        }
    }

    /// Ends forwarded requests that wait for a former or unreachable leader. Their callers repeat them under the same id.
    pub(super) fn fail_over_forwards(&mut self, effects: &mut Effects) {
        let router = Router {
            me: self.config.node,
            map: &self.cluster.map,
            shards: &self.shards,
            peers: &self.cluster.peers,
        };
        for forwarded in self.requests.abandon(|forwarded| router.is_overtaken(forwarded)) {
            let why = format!("{} no longer leads the shard, or does not answer", forwarded.to);
            self.end_forward(&forwarded, why, effects);
        }
    }

    fn end_forward(&mut self, forwarded: &Forwarded, why: String, effects: &mut Effects) {
        let response = if forwarded.may_change {
            outcome_unknown(forwarded.waiting.id)
        } else {
            Response::Error(WireError::new(Code::NoLeader, why))
        };
        self.reply(forwarded.waiting, response, None, None, effects);
    }

    /// A peer has forwarded a request, under its own `id`.
    pub(crate) fn forwarded(
        &mut self,
        (from, id): (NodeId, u64),
        (hops, timeout_ms): (u8, u32),
        principal: Principal,
        request: Request,
        state: &mut dyn State,
        effects: &mut Effects,
    ) {
        // Each node that hands it on counts one more, and answers by itself what needs no shard.
        let is_local = match request {
            _ if let Some(node) = request.addressee() => node != self.config.node,
            Request::Pull { .. } | Request::MapFrom { .. } => false,
            _ => request.call().kind == Kind::Local,
        };
        if hops == 0 || is_local {
            return self.drop_message(from, "a request that no node hands on like that", effects);
        }
        if !self.requests.is_new_from(from, id) {
            reached(Mark::ForwardDoubled);
            return self.drop_message(from, "a request that was handed on before", effects);
        }
        let waiting = self.waits(Waiter::Peer { node: from, id }, timeout_ms);
        if !self.knows_members() {
            return self.reply(
                waiting,
                Response::Error(self.too_early("who is a member")),
                None,
                None,
                effects,
            );
        }
        self.asked(waiting, principal, request, hops, state, effects);
    }

    /// What a request came to that was handed on.
    pub(crate) fn forward_answered(
        &mut self,
        from: NodeId,
        id: u64,
        response: Response,
        hint: Option<Box<RouteHint>>,
        effects: &mut Effects,
    ) {
        // Only the node that was asked can know the answer.
        if self.requests.was_for_another(id, from) {
            return self.drop_message(from, "an answer to what another node was asked", effects);
        }
        if let Some(hint) = &hint {
            hint.correct(&mut self.cluster.map);
        }
        if let Some(waiting) = self.requests.came_back(id) {
            if let Response::Error(error) = &response
                && matches!(error.code, Code::LeaderChanged | Code::NoLeader)
            {
                self.counters.add("forward_retry", 1);
            }
            self.reply(waiting, response, hint, None, effects);
        }
    }

    /// Whether the directory has told this life of the node who is a member. Before that a node that has left may look like one
    /// that has just joined, and nothing is done for others in the name of clients or entities.
    pub(crate) fn knows_members(&self) -> bool {
        self.cluster.map.version > 0 || self.cluster.directory.is_some()
    }

    /// Whether a service that the map lacks can be called missing. After a start, the map is empty or as old as the last checkpoint.
    pub(super) fn knows_services(&self) -> bool {
        let directory = self.shards.replicas.get(&DIRECTORY_SHARD);
        self.cluster.map.version > 0 && directory.is_none_or(|replica| !replica.is_replaying())
    }

    pub(super) fn too_early(&self, unknown: &str) -> WireError {
        let node = self.config.node;
        let text = format!("{node} has just started and does not know yet {unknown}; nothing was done");
        let mut error = WireError::new(Code::NotServing, text);
        error.retry_after_ms = TOO_EARLY_RETRY_MS;
        error
    }

    /// Counts and tells that a message is dropped.
    pub(crate) fn drop_message(&mut self, from: NodeId, why: &'static str, effects: &mut Effects) {
        turn!(self, effects).drop_message(from, why);
    }
}

/// A node that starts hears of the members with the first answers to its reports. Unit: ms.
const TOO_EARLY_RETRY_MS: u32 = 100;
