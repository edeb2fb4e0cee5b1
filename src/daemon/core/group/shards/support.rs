//! Applies the [heartbeats between nodes](crate::cluster::peers::liveness) to this node's replicas.
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::liveness::{Heartbeat, Support};
use isx_protocol::message::Message;

use super::Shards;
use crate::cluster::peers::Peers;
use crate::turn::Turn;
use isx_state::limits::TICK;
use isx_state::time::Time;

impl Shards {
    /// Makes all present and future replicas confirm each read with a majority.
    pub(crate) fn disable_leases(&mut self) {
        self.lacks_leases = true;
        self.replicas.values_mut().for_each(|replica| replica.disable_leases());
    }

    /// A shard that this node leads has a request.
    pub(crate) fn note_request(&mut self, shard: ShardId, turn: &mut Turn) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        if replica.is_announcement_due(turn.now()) {
            self.liveness.announce(&replica.shard, turn);
        }
    }

    pub(crate) fn tick_liveness(&mut self, ticks: u64, peers: &Peers, turn: &mut Turn) {
        for leader in self.liveness.tick(ticks as usize, turn) {
            // A shard's own heartbeat may be more recent than the node's, and a lease may rest on it.
            let silence = turn.now().since(peers.heard_at(leader).unwrap_or_default());
            let ticks = self.liveness.silent_ticks(leader).min((silence.0 / TICK.0) as usize);
            self.wake_busy_followers(leader, ticks, turn.now());
        }
    }

    fn wake_busy_followers(&mut self, leader: NodeId, silent_ticks: usize, now: Time) {
        for (&shard, replica) in self.replicas.iter_mut() {
            if replica.wake_if_busy(leader, silent_ticks, now) {
                self.touched.insert(shard);
            }
        }
    }

    pub(crate) fn answer_heartbeat(&mut self, from: NodeId, heartbeat: &Heartbeat, turn: &mut Turn) {
        if self.liveness.has_restarted(from, heartbeat) {
            self.wake_busy_followers(from, 0, turn.now());
        }
        // All other replicas were reviewed when they last settled or ticked.
        for shard in &self.touched {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.review_pledge(&mut self.liveness);
            }
        }
        for shard in &heartbeat.busy {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.announced(from, turn.now());
            }
        }
        let support = self.liveness.support(from, heartbeat, turn.now());
        turn.send(from, Message::Support(support));
    }

    pub(crate) fn take_support(&mut self, from: NodeId, support: &Support, now: Time) {
        for shard in self.liveness.take_support(from, support, now) {
            if let Some(replica) = self.replicas.get_mut(shard).filter(|replica| replica.is_leader()) {
                replica.drop_pledge(from);
                // The follower is awake, and would soon call an election.
                replica.stir();
                self.touched.insert(*shard);
            }
        }
    }
}
