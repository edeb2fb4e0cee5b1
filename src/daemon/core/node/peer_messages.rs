//! Tracks connections to peers and dispatches their messages.

use super::Node;
use crate::effect::Effects;
use crate::group::integrity::quarantine;
use crate::turn::turn;
use crate::waiting::Waiter;
use isx_protocol::calls::Kind;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::message::Message;
use isx_protocol::request::{Request, Response, RouteHint};
use isx_state::apply::outcome_unknown;
use isx_state::marks::{Mark, reached};
use isx_state::rows::State;
use isx_state::time::Time;

/// A node that starts hears of the members with the first answers to its reports. Unit: ms.
const TOO_EARLY_RETRY_MS: u32 = 100;

impl Node {
    pub(super) fn heard_from(&mut self, from: NodeId, effects: &mut Effects) {
        if self.peers.heard_from(from, &mut turn!(self, effects)) {
            self.shards.wake_leaders_of(from, false);
        }
    }

    pub(super) fn connection(&mut self, peer: NodeId, up: bool, effects: &mut Effects) {
        self.peers.connection(peer, up);
        if up {
            self.clockwork.report_with_tick();
            self.shards.wake_leaders_of(peer, true);
            self.messages.book_clocks();
            return;
        }
        for replica in self.shards.replicas.values_mut() {
            replica.unreachable(peer);
        }
        for forwarded in self.requests.lost_with(peer) {
            reached(Mark::ForwardLostWithPeer);
            let response = if forwarded.may_change {
                outcome_unknown(forwarded.waiting.id)
            } else {
                Response::Error(WireError::new(Code::NoLeader, format!("{peer} went away")))
            };
            self.reply(forwarded.waiting, response, None, None, effects);
        }
    }

    // --- messages ----------------------------------------------------------------------------------------------

    pub(super) fn received(&mut self, from: NodeId, message: Message, state: &mut dyn State, effects: &mut Effects) {
        match message {
            Message::Raft(raft) => self.raft_received(from, raft, effects),
            Message::Forward {
                id,
                hops,
                timeout_ms,
                principal,
                request,
            } => {
                // Each node that hands it on counts one more, and answers by itself what needs no shard.
                let is_local = match request {
                    Request::StatusOf(node) | Request::HandlerStats(node) => node != self.config.node,
                    Request::Pull(_) => false,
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
                    return self.reply(waiting, Response::Error(self.too_early()), None, None, effects);
                }
                self.asked(waiting, principal, request, hops, state, effects);
            }
            Message::ForwardReply { id, response, hint } => self.forward_answered(from, id, response, hint, effects),
            Message::Deliver { id, .. } if !self.knows_members() => {
                let (receipts, failed) = (Vec::new(), true);
                turn!(self, effects).send(from, Message::Delivered { id, receipts, failed });
            }
            Message::Deliver { id, shard, parcels } => {
                if let Err(error) = self.delivered_here(from, id, shard, parcels, state, effects) {
                    self.halt(format!("a message's receiver in {shard}: {error}"), effects);
                }
            }
            Message::Delivered { id, .. } if !self.messages.is_batch_for(id, from) => {
                self.drop_message(from, "receipts for what another node was sent", effects);
            }
            Message::Delivered { id, receipts, failed } => {
                self.messages
                    .batch_back(id, receipts, failed, &mut self.map, self.clock.now);
            }
            Message::Summed {
                shard,
                replica,
                index,
                sum,
            } => self.summed(from, shard, replica, index, sum, effects),
            // The shell takes these out before they come here.
            Message::Certificate(_) => {}
            Message::Damaged { shard, replica, .. } => {
                quarantine::reported(&mut self.shards, from, shard, replica, self.clock.now);
            }
            Message::Report(report) if report.node != from => {
                self.drop_message(from, "a report in the name of another node", effects);
            }
            Message::Report(report) => self.reported(from, &report, effects),
            Message::Heartbeat(heartbeat) => self
                .shards
                .answer_heartbeat(from, &heartbeat, &mut turn!(self, effects)),
            Message::Support(support) => self.shards.take_support(from, &support, self.clock.now),
            Message::Pledge(answer, next_withdrawal) => self.shards.pledge_heard(from, answer, next_withdrawal),
            Message::Sleep(offer) if self.recovery.is_diverged(offer.shard) => {}
            Message::Sleep(offer) => self.shards.sleep_heard(from, offer, false),
            Message::SleepAccepted(answer) => self.shards.sleep_heard(from, answer, true),
            Message::WorkWanted(names) => {
                self.handlers.workers.wanted(from, &names, self.clock.now);
                self.handlers.has_changed = true;
            }
            Message::WorkOffered(work) => {
                self.handlers.workers.offered(from, &work, self.clock.now);
                self.handlers.has_changed = true;
            }
            Message::Ping { at } => turn!(self, effects).send(from, Message::Pong { at }),
            Message::Pong { at } => {
                let (started, now) = (self.life.started(), self.clock.now);
                self.peers.distances.ponged(from, Time(at), started, now);
            }
            Message::Level(progress) => {
                if self.levels.reported(from, progress) {
                    self.shards.review_levels();
                }
            }
            Message::Map(view) => self.map_heard(from, &view, &Default::default(), &Default::default(), effects),
            Message::MapWithAccess(all) => self.map_heard(from, &all.0, &all.1, &all.2, effects),
        }
    }

    /// What a request came to that was handed on.
    fn forward_answered(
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
            hint.correct(&mut self.map);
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
    fn knows_members(&self) -> bool {
        self.map.version > 0 || self.directory.is_some()
    }

    fn too_early(&self) -> WireError {
        let text = format!(
            "{} has just started and does not know yet who is a member; nothing was done",
            self.config.node
        );
        let mut error = WireError::new(Code::NotServing, text);
        error.retry_after_ms = TOO_EARLY_RETRY_MS;
        error
    }

    /// Counts and tells that a message is dropped.
    pub(super) fn drop_message(&mut self, from: NodeId, why: &'static str, effects: &mut Effects) {
        turn!(self, effects).drop_message(from, why);
    }
}
