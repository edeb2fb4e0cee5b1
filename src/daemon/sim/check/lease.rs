//! S18 LEASE: while a leader may answer reads by its lease, no replica leads its shard in a later term. It breaks if a leader keeps its
//! lease when it asks another copy to take over (mutant `TransfersUnderLease`), whether or not any client reads in that moment.
use std::collections::BTreeMap;

use raft::eraftpb::MessageType;

use isx_core::effect::{Effect, Effects};
use isx_core::input::Input;
use isx_core::node::Node;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::message::{Message, SleepOffer};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::limits::LEASE;
use isx_state::time::Time;

use super::{Cover, Lead, Property, Violation};

/// Judges a node's leases by the elections that were seen anywhere. `now` is what its clock shows.
pub fn judge_leases(lead: &Lead, cover: &Cover, id: NodeId, node: &Node, now: Time) -> Result<(), Violation> {
    for replica in node.replicas() {
        let Some(until) = replica.lease().filter(|&until| now < until) else {
            continue;
        };
        let (shard, term) = (replica.shard.id, replica.term());
        let is_outdated =
            |newest: &&ShardDescriptor| newest.epoch > replica.shard.epoch && newest.range != replica.shard.range;
        if let Some(newest) = cover.shard(shard).filter(is_outdated)
            && replica.is_readable()
        {
            return Err(Violation::new(
                Property::Lease,
                format!(
                    "{id} may answer reads of {}, and others have applied {newest:?}",
                    replica.shard.range
                ),
            ));
        }
        if let Some((newest, leader)) = lead.newest(shard).filter(|(newest, _)| *newest > term) {
            let text = format!(
                "{id} may answer reads of {shard} for {} more by its lease of term {term}, and {leader} leads in term {newest}",
                until.since(now)
            );
            return Err(Violation::new(Property::Lease, text));
        }
    }
    Ok(())
}

/// An answer that was read under a lease may leave only while no follower would vote for another leader.
pub fn judge_answer(id: NodeId, valid_until: Option<Time>, now: Time) -> Result<(), Violation> {
    match valid_until.map(|until| until.since(now)) {
        Some(span) if span > LEASE => Err(Violation::new(
            Property::Lease,
            format!("{id} lets an answer leave for {span} after it was read"),
        )),
        _ => Ok(()),
    }
}

/// A replica that answers a heartbeat promises not to help another leader for as long as a lease lasts, whether or not it sleeps or restarts
/// meanwhile (mutants `SleeperCampaignsAtOnce`, `VotesAtOnce`). No election has to succeed for this to break.
#[derive(Debug, Default)]
pub struct Promises {
    /// Shards whose heartbeats have arrived in this round.
    heard: Vec<ShardId>,
    /// Vote requests of this round, hand-overs excepted: the shard, the candidate and the term.
    asked: Vec<(ShardId, u64, u64)>,
    /// A write has ended in this round.
    is_synced: bool,
    /// Term and time of each replica's last promise.
    made: BTreeMap<(ShardId, ReplicaId), (u64, Time)>,
    /// By follower and leader: the number of the next withdrawal, and the open pledges, each with that number as it then was.
    pledges: BTreeMap<(NodeId, NodeId), (u64, Pledges)>,
}

type Pledges = BTreeMap<ShardId, (SleepOffer, u64)>;

impl Promises {
    /// An input of the round.
    pub fn hears(&mut self, input: &Input) {
        self.is_synced |= matches!(input, Input::Persisted { .. } | Input::Installed { .. });
        let Input::Received { messages, .. } = input else {
            return;
        };
        for message in messages {
            let Message::Raft(raft) = message else { continue };
            match raft.message.msg_type {
                MessageType::MsgHeartbeat => self.heard.push(raft.shard),
                // A leader that hands over has given up its lease, which `judge_leases` checks.
                MessageType::MsgRequestVote if raft.message.context != raft::CAMPAIGN_TRANSFER => {
                    self.asked.push((raft.shard, raft.message.from, raft.message.term));
                }
                _ => {}
            }
        }
    }

    /// The effects of the round. `now` is the world's time.
    pub fn judge(&mut self, id: NodeId, node: &Node, effects: &Effects, now: Time) -> Result<(), Violation> {
        let sent = effects.iter().filter_map(|effect| match effect {
            Effect::Send {
                message: Message::Raft(raft),
                ..
            } => Some(raft),
            _ => None,
        });
        self.judge_votes(node, now)?;
        // What else a round says may come from before its heartbeats.
        for raft in sent.clone() {
            let helps = matches!(
                raft.message.msg_type,
                MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse
            ) && !raft.message.reject;
            // A message that waited for the disk may be older than the promise. Votes always wait, so `judge_votes` checks them.
            if helps
                && let Some(&(term, at)) = self.made.get(&(raft.shard, raft.from))
                && now < at + LEASE
                && raft.message.term > term
                && !self.is_synced
            {
                let text = format!(
                    "{} of {} sends {:?} {} after it answered its leader of term {term}",
                    raft.from,
                    raft.shard,
                    raft.message.msg_type,
                    now.since(at)
                );
                return Err(Violation::new(Property::Lease, text));
            }
        }
        for raft in sent.filter(|raft| {
            raft.message.msg_type == MessageType::MsgHeartbeatResponse
                && self.heard.contains(&raft.shard)
                && !self.is_synced
        }) {
            self.made.insert((raft.shard, raft.from), (raft.message.term, now));
        }
        for effect in effects {
            if let Effect::Send { to, message } = effect {
                self.follow_pledges((id, *to), message, now);
            }
        }
        self.heard.clear();
        self.is_synced = false;
        Ok(())
    }

    /// Checks each vote in the round in which it is cast.
    fn judge_votes(&mut self, node: &Node, now: Time) -> Result<(), Violation> {
        for (shard, candidate, term) in self.asked.drain(..) {
            let mut replicas = node.replicas();
            let voter =
                replicas.find(|replica| (replica.shard.id, replica.term(), replica.vote()) == (shard, term, candidate));
            if let Some(voter) = voter
                && let Some(&(promised, at)) = self.made.get(&(shard, voter.id))
                && now < at + LEASE
                && term > promised
            {
                let text = format!(
                    "{} of {shard} votes in term {term}, {} after it answered its leader of term {promised}",
                    voter.id,
                    now.since(at)
                );
                return Err(Violation::new(Property::Lease, text));
            }
        }
        Ok(())
    }

    /// A node's support is a promise of every replica whose pledge it does not withdraw.
    fn follow_pledges(&mut self, pair: (NodeId, NodeId), message: &Message, now: Time) {
        match message {
            Message::Pledge(offer, number) => {
                _ = self
                    .pledges
                    .entry(pair)
                    .or_default()
                    .1
                    .insert(offer.shard, (*offer, *number))
            }
            Message::Support(support) => {
                let (next, pledges) = self.pledges.entry(pair).or_default();
                let numbers = support.first_withdrawal..=support.first_withdrawal + support.withdrawn.len() as u64;
                if !numbers.contains(&std::mem::replace(next, *numbers.end())) {
                    pledges.clear();
                }
                for (number, shard) in numbers.zip(&support.withdrawn) {
                    pledges.retain(|pledged, (_, since)| pledged != shard || number < *since);
                }
                self.made.extend(
                    pledges
                        .values()
                        .map(|(offer, _)| ((offer.shard, offer.from), (offer.term, now))),
                );
            }
            _ => {}
        }
    }
}
