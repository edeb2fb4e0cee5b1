//! Liveness for each pair of nodes: heartbeats, support and withdrawals. docs/internals/liveness.md has the safety argument.
use std::collections::VecDeque;

use crate::small_map::SmallMap;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::liveness::{Heartbeat, Support};
use isx_protocol::message::Message;
use isx_protocol::shard_map::ShardDescriptor;

use crate::turn::Turn;
use isx_state::knobs;
use isx_state::limits::{ELECTION_TICKS, HEARTBEAT_TICKS, LEASE, TICK};
use isx_state::time::{Span, Time};

/// After an answer to a leader, a follower helps no election for this long.
pub(crate) const PROMISE: Span = Span(TICK.0 * ELECTION_TICKS as u64);
// The follower's clock may run a tenth faster than the leader's.
const _: () = assert!(PROMISE.0 / 10 * 9 >= LEASE.0);
/// A leader announces a shard with requests this often.
pub(crate) const ANNOUNCE_EVERY: Span = Span::secs(1);
/// A follower treats its shard as busy for this long after an announcement.
pub(crate) const BUSY_FOR: Span = Span::secs(2);
/// Heartbeats outlast `BUSY_FOR`, so that their end wakes no follower.
const HEARTBEATS_FOR: Span = Span::secs(3);
/// A pledge this far beyond the processed withdrawals is from another incarnation.
const PLEDGE_WINDOW: u64 = 1 << 20;

/// This node's side of all pairs.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    pub(crate) incarnation: u64,
    followers: SmallMap<NodeId, FollowerNode>,
    leaders: SmallMap<NodeId, LeaderNode>,
    ticks_since_heartbeat: usize,
}

/// A peer with followers of shards that this node leads.
#[derive(Debug, Default)]
struct FollowerNode {
    heartbeats_until: Time,
    unannounced: Vec<ShardId>,
    /// When this node sent the latest heartbeat that the peer has answered.
    confirmed_at: Option<Time>,
    next_withdrawal: u64,
    /// Grows when withdrawals were missed, which voids all earlier pledges.
    generation: u64,
}

/// A peer that leads shards which have followers here.
#[derive(Debug)]
struct LeaderNode {
    incarnation: Option<u64>,
    /// Ticks since its last heartbeat.
    silent_ticks: usize,
    /// Until when the last support binds the pledged replicas.
    promised_until: Time,
    first_withdrawal: u64,
    withdrawn: VecDeque<ShardId>,
}

impl Liveness {
    /// Sends the heartbeats that are due. Returns the peers whose own heartbeats have just lapsed.
    pub(crate) fn tick(&mut self, ticks: usize, turn: &mut Turn) -> Vec<NodeId> {
        self.ticks_since_heartbeat += ticks;
        let (now, is_due) = (turn.now(), self.ticks_since_heartbeat >= HEARTBEAT_TICKS);
        self.ticks_since_heartbeat %= HEARTBEAT_TICKS;
        for (&node, peer) in self
            .followers
            .iter_mut()
            .filter(|(_, peer)| is_due && now < peer.heartbeats_until)
        {
            turn.send(node, peer.heartbeat(self.incarnation, now));
        }
        let mut lapsed = Vec::new();
        for (&node, peer) in self
            .leaders
            .iter_mut()
            .filter(|(_, peer)| peer.silent_ticks < ELECTION_TICKS)
        {
            // Ticks that make up for a stall may lie before the heartbeat.
            peer.silent_ticks += if peer.silent_ticks == 0 { 1 } else { ticks };
            lapsed.extend((peer.silent_ticks >= ELECTION_TICKS).then_some(node));
        }
        lapsed
    }

    /// Whether no heartbeat is being sent or awaited.
    pub(crate) fn is_idle(&self, now: Time) -> bool {
        self.followers.values().all(|peer| now >= peer.heartbeats_until)
            && self.leaders.values().all(|peer| peer.silent_ticks >= ELECTION_TICKS)
    }

    /// A shard that this node leads has requests.
    pub(crate) fn announce(&mut self, shard: &ShardDescriptor, turn: &mut Turn) {
        let (now, own) = (turn.now(), turn.config.node);
        for replica in shard.replicas.iter().filter(|replica| replica.node != own) {
            let peer = self.followers.entry(replica.node).or_default();
            peer.unannounced.push(shard.id);
            if std::mem::replace(&mut peer.heartbeats_until, now + HEARTBEATS_FOR) <= now {
                turn.send(replica.node, peer.heartbeat(self.incarnation, now));
            }
        }
    }

    /// Renews the leases of idle shards once. Each peer of this shard gets a heartbeat, unless it has just had one.
    pub(crate) fn request_support(&mut self, shard: &ShardDescriptor, turn: &mut Turn) {
        let (now, own) = (turn.now(), turn.config.node);
        for replica in shard.replicas.iter().filter(|replica| replica.node != own) {
            let peer = self.followers.entry(replica.node).or_default();
            if peer.heartbeats_until <= now {
                peer.heartbeats_until = now + TICK;
                turn.send(replica.node, peer.heartbeat(self.incarnation, now));
            }
        }
    }

    /// Takes an answer. The caller must drop the peer's pledges for the returned shards.
    pub(crate) fn take_support<'a>(&mut self, from: NodeId, support: &'a Support, now: Time) -> &'a [ShardId] {
        let sent_at = Time(support.sent_at);
        let is_own = support.incarnation == self.incarnation && sent_at <= now;
        let Some(peer) = self
            .followers
            .get_mut(&from)
            .filter(|peer| is_own && peer.confirmed_at < Some(sent_at))
        else {
            return &[];
        };
        let processed = peer.next_withdrawal.wrapping_sub(support.first_withdrawal);
        peer.next_withdrawal = support.first_withdrawal.wrapping_add(support.withdrawn.len() as u64);
        peer.confirmed_at = Some(sent_at);
        let news = usize::try_from(processed)
            .ok()
            .and_then(|processed| support.withdrawn.get(processed..));
        peer.generation += u64::from(news.is_none());
        news.unwrap_or(&support.withdrawn)
    }

    /// The generation in which a pledge counts. `None` if its withdrawal may have overtaken it.
    pub(crate) fn admit_pledge(&self, from: NodeId, next_withdrawal: u64) -> Option<u64> {
        let peer = self.followers.get(&from)?;
        (next_withdrawal.wrapping_sub(peer.next_withdrawal) < PLEDGE_WINDOW).then_some(peer.generation)
    }

    /// Until when a peer's pledges of this generation hold.
    pub(crate) fn supported_until(&self, node: NodeId, generation: u64) -> Option<Time> {
        let peer = self.followers.get(&node).filter(|peer| peer.generation == generation)?;
        Some(peer.confirmed_at? + LEASE)
    }

    /// Whether a heartbeat shows that its sender has restarted.
    pub(crate) fn has_restarted(&mut self, from: NodeId, heartbeat: &Heartbeat) -> bool {
        self.leader(from)
            .incarnation
            .is_some_and(|known| known != heartbeat.incarnation)
    }

    /// Answers a heartbeat. Every pledge that no longer holds must be withdrawn first.
    pub(crate) fn support(&mut self, from: NodeId, heartbeat: &Heartbeat, now: Time) -> Support {
        let peer = self.leader(from);
        peer.incarnation = Some(heartbeat.incarnation);
        peer.silent_ticks = 0;
        peer.promised_until = now + PROMISE;
        let processed = heartbeat.next_withdrawal.wrapping_sub(peer.first_withdrawal);
        if processed <= peer.withdrawn.len() as u64 {
            peer.drop_oldest(processed as usize);
        }
        Support {
            incarnation: heartbeat.incarnation,
            sent_at: heartbeat.sent_at,
            first_withdrawal: peer.first_withdrawal,
            withdrawn: peer.withdrawn.iter().copied().collect(),
        }
    }

    /// The number that the next withdrawal from this leader gets.
    pub(crate) fn next_withdrawal(&mut self, leader: NodeId) -> u64 {
        let peer = self.leader(leader);
        peer.first_withdrawal.wrapping_add(peer.withdrawn.len() as u64)
    }

    pub(crate) fn withdraw(&mut self, leader: NodeId, shard: ShardId) {
        let peer = self.leader(leader);
        peer.withdrawn.push_back(shard);
        peer.drop_oldest(peer.withdrawn.len().saturating_sub(knobs::withdrawals_max()));
    }

    /// Ticks since this node last supported a leader, up to an election timeout.
    pub(crate) fn silent_ticks(&self, leader: NodeId) -> usize {
        self.leaders
            .get(&leader)
            .map_or(ELECTION_TICKS, |peer| peer.silent_ticks)
    }

    pub(crate) fn promised_until(&self, leader: NodeId) -> Time {
        self.leaders.get(&leader).map_or(Time(0), |peer| peer.promised_until)
    }

    fn leader(&mut self, node: NodeId) -> &mut LeaderNode {
        self.leaders.entry(node).or_insert_with(|| LeaderNode {
            incarnation: None,
            silent_ticks: ELECTION_TICKS,
            promised_until: Time(0),
            // A restart forgets all pledges. The jump in the numbers tells the leader.
            first_withdrawal: self.incarnation,
            withdrawn: VecDeque::new(),
        })
    }
}

impl FollowerNode {
    fn heartbeat(&mut self, incarnation: u64, now: Time) -> Message {
        Message::Heartbeat(Heartbeat {
            incarnation,
            sent_at: now.0,
            next_withdrawal: self.next_withdrawal,
            busy: std::mem::take(&mut self.unannounced),
        })
    }
}

impl LeaderNode {
    fn drop_oldest(&mut self, count: usize) {
        self.withdrawn.drain(..count);
        self.first_withdrawal = self.first_withdrawal.wrapping_add(count as u64);
    }
}
