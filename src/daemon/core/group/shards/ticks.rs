//! Moves the replicas' clocks, and ends what has waited too long.
use super::{Shards, membership};
use crate::cluster::clockwork::TICKS_AT_ONCE;
use crate::cluster::disk::Disks;
use crate::cluster::peers::Peers;
use crate::turn::Turn;
use crate::waiting::Waiting;
use isx_state::time::{Span, Time};

impl Shards {
    /// Moves Raft's clock on for all replicas that are awake.
    pub(crate) fn tick(&mut self, ticks: u64, disks: &Disks, peers: &Peers, turn: &Turn) {
        let now = turn.now();
        let may_send = self.may_send_snapshots();
        let is_reluctant = disks.is_reluctant(peers, now);
        for &shard in &self.watch.awake {
            let Some(replica) = self.replicas.get_mut(&shard) else {
                continue;
            };
            if self.condemned.contains_key(&shard) {
                continue;
            }
            replica.allow_snapshots(may_send);
            membership::leave_joint(replica, now);
            let sync = disks.sync_of_majority(&replica.shard, now);
            replica.set_pace(peers.distances.pace(&replica.shard, peers.silent(), sync));
            replica.set_reluctant(is_reluctant);
            replica.review_backlogs(|node| peers.is_missed(node, now));
            replica.renew_lease(&self.liveness, now);
            replica.inherit_promise(&self.liveness);
            replica.tick_times(ticks, now);
            replica.review_pledge(&mut self.liveness);
            if replica.has_work() {
                self.touched.insert(shard);
            }
        }
    }

    /// Requests that have waited for too long, by whether they may have been done: those that were not, and whether the replica
    /// leads its shard; and the others. Also gives up snapshots that don't go on.
    pub(crate) fn take_expired(&mut self, now: Time) -> (Vec<(Waiting, bool)>, Vec<Waiting>) {
        let (mut harmless, mut unknown) = (Vec::new(), Vec::new());
        for &shard in &self.watch.awake {
            let Some(replica) = self.replicas.get_mut(&shard) else {
                continue;
            };
            replica.forget_followers(now);
            let (not_done, rest) = replica.take_expired(now);
            let leads = replica.is_leader();
            harmless.extend(not_done.into_iter().map(|waiting| (waiting, leads)));
            unknown.extend(rest);
            if replica.give_up_snapshots(now) {
                self.touched.insert(shard);
            }
        }
        (harmless, unknown)
    }

    /// Works out how many requests per second the replicas had. `time`: since that was last done.
    pub(crate) fn count_requests(&mut self, time: Span) {
        self.watch.busy.retain(|shard| {
            self.replicas.get_mut(shard).is_some_and(|replica| {
                // It stays for one more period, so that reports carry its rate of 0.
                let was_busy = replica.has_requests();
                replica.count_requests(time.as_millis());
                was_busy
            })
        });
    }
}

// A pledged follower withdraws before its election timeout ends.
const _: () =
    assert!(TICKS_AT_ONCE as usize + crate::replica::pledge::WITHDRAW_TICKS <= isx_state::limits::ELECTION_TICKS);
