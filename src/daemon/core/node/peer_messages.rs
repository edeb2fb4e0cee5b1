//! Routes a peer's message to the part that it is for.

use super::Node;
use crate::effect::Effects;
use crate::group::integrity::quarantine;
use crate::turn::turn;
use isx_protocol::id::NodeId;
use isx_protocol::message::Message;
use isx_state::rows::State;
use isx_state::time::Time;

impl Node {
    pub(super) fn received(&mut self, from: NodeId, message: Message, state: &mut dyn State, effects: &mut Effects) {
        let group = &mut self.group;
        match message {
            Message::Raft(raft) => group.raft_received(from, raft, effects),
            Message::Forward {
                id,
                hops,
                timeout_ms,
                principal,
                request,
            } => {
                group.forwarded((from, id), (hops, timeout_ms), principal, request, state, effects);
            }
            Message::ForwardReply { id, response, hint } => group.forward_answered(from, id, response, hint, effects),
            Message::Deliver { id, .. } if !group.knows_members() => {
                let (receipts, failed) = (Vec::new(), true);
                turn!(group, effects).send(from, Message::Delivered { id, receipts, failed });
            }
            Message::Deliver { id, shard, parcels } => {
                if let Err(error) = group.delivered_here(from, id, shard, parcels, state, effects) {
                    group.halt(format!("a message's receiver in {shard}: {error}"), effects);
                }
            }
            Message::Delivered { id, .. } if !group.messages.is_batch_for(id, from) => {
                group.drop_message(from, "receipts for what another node was sent", effects);
            }
            Message::Delivered { id, receipts, failed } => {
                group
                    .messages
                    .batch_back(id, receipts, failed, &mut group.cluster.map, group.clock.now);
            }
            Message::StampedDeliver(clock, id, shard, parcels) => {
                group.journals.clock.raise(clock);
                self.received(from, Message::Deliver { id, shard, parcels }, state, effects);
            }
            Message::StampedDelivered(clock, id, receipts, failed) => {
                group.journals.clock.raise(clock);
                self.received(from, Message::Delivered { id, receipts, failed }, state, effects);
            }
            Message::Summed {
                shard,
                replica,
                index,
                sum,
            } => group.summed(from, shard, replica, index, sum, effects),
            // The shell takes these out before they come here.
            Message::Certificate(_) => {}
            Message::Damaged { shard, replica, .. } => {
                quarantine::reported(&mut group.shards, from, shard, replica, group.clock.now);
            }
            Message::Report(report) if report.node != from => {
                group.drop_message(from, "a report in the name of another node", effects);
            }
            Message::Report(report) => self.control.reported(group, from, &report, effects),
            Message::Heartbeat(heartbeat) => {
                group
                    .shards
                    .answer_heartbeat(from, &heartbeat, &mut turn!(group, effects))
            }
            Message::Support(support) => group.shards.take_support(from, &support, group.clock.now),
            Message::Pledge(answer, next_withdrawal) => group.shards.pledge_heard(from, answer, next_withdrawal),
            Message::Sleep(offer) if group.recovery.is_diverged(offer.shard) => {}
            Message::Sleep(offer) => group.shards.sleep_heard(from, offer, false),
            Message::SleepAccepted(answer) => group.shards.sleep_heard(from, answer, true),
            Message::WorkWanted(names) => {
                group.handlers.workers.wanted(from, &names, group.clock.now);
                group.handlers.has_changed = true;
            }
            Message::WorkersAt(workers) => group.workers_relayed(&workers),
            Message::WorkOffered(work) => {
                group.handlers.workers.offered(from, &work, group.clock.now);
                group.handlers.has_changed = true;
            }
            Message::Leases(handover) => {
                group.handlers.index.take_over(*handover, group.clock.now);
                group.handlers.has_changed = true;
            }
            Message::Quotas(status) => crate::control::quotas::quotas_heard(group, from, *status),
            Message::Usage(usage) => self.control.usage_reported(group, from, &usage),
            Message::Lanes(lanes) => self.control.lanes_reported(group, from, &lanes),
            Message::GiveUp(nodes) => self.control.give_up(group, &nodes),
            Message::Ping { at } => turn!(group, effects).send(from, Message::Pong { at }),
            Message::Pong { at } => {
                let (started, now) = (group.cluster.life.started(), group.clock.now);
                group.cluster.peers.distances.ponged(from, Time(at), started, now);
            }
            Message::Level(progress) => {
                if group.cluster.levels.reported(from, progress) {
                    group.shards.review_levels();
                }
            }
            Message::Map(view) => {
                self.control
                    .map_heard(group, from, &view, &Default::default(), &Default::default(), effects)
            }
            Message::MapUpdate(update) => self.control.update_heard(group, from, &update, effects),
            Message::Lookup(lookup) => group.answer_lookup(from, &lookup, effects),
            Message::MapWithAccess(all) => self.control.map_heard(group, from, &all.0, &all.1, &all.2, effects),
        }
    }
}
