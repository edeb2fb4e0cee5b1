//! What time brings: ticks, reports, unanswered requests, checkpoints.
use crate::disk::Disks;
use crate::peers::Peers;
use crate::replica::Waiting;
use crate::shards::{Shards, membership};
use crate::turn::Turn;
use isx_state::limits::{ELECTION_TICKS_MIN, HEARTBEAT_TICKS, REPORT_EVERY, TICK};
use isx_state::time::{Span, Time};

/// When what has to be done now and then was last done.
#[derive(Debug)]
pub(crate) struct Clockwork {
    pub(super) last_tick: Time,
    pub(super) last_report: Time,
    pub(super) last_expiry: Time,
    pub(super) last_count: Time,
    /// The others should hear at once.
    pub(super) is_report_wanted: bool,
}

impl Clockwork {
    pub(super) fn new(now: Time) -> Self {
        Self {
            last_tick: now,
            last_report: Time(0),
            last_expiry: now,
            last_count: now,
            is_report_wanted: false,
        }
    }

    /// The others should hear how this node is with the next tick.
    pub(crate) fn report_with_tick(&mut self) {
        self.last_report = Time(0);
    }

    /// The others should hear how this node is when the step has settled.
    pub(crate) fn report_at_once(&mut self) {
        self.is_report_wanted = true;
    }

    /// Whether the others should hear at once; asked once.
    pub(super) fn is_report_wanted(&mut self) -> bool {
        std::mem::take(&mut self.is_report_wanted)
    }

    /// When Raft's clocks move next.
    pub(super) fn next_tick(&self) -> Time {
        self.last_tick + TICK
    }

    /// How many ticks Raft's clocks move on now.
    pub(super) fn take_ticks(&mut self, now: Time) -> u64 {
        let elapsed = now.since(self.last_tick).0 / TICK.0;
        // After a stall Raft's clock may run behind real time, never ahead: leases depend on that. A few ticks at most,
        // so that what waits in the sockets is heard before any node calls an election.
        self.last_tick = if elapsed > TICKS_AT_ONCE {
            now
        } else {
            self.last_tick + Span(elapsed * TICK.0)
        };
        elapsed.min(TICKS_AT_ONCE)
    }

    /// Whether a report is due, which the caller then makes.
    pub(super) fn begins_report(&mut self, now: Time) -> bool {
        is_due(&mut self.last_report, REPORT_EVERY, now)
    }
}

/// Whether something is due that is done so often, and was `last` done then. It counts as done now.
pub(super) fn is_due(last: &mut Time, every: Span, now: Time) -> bool {
    let is_due = now.since(*last) >= every;
    if is_due {
        *last = now;
    }
    is_due
}

impl Shards {
    /// Moves Raft's clock on for all replicas that are awake.
    pub(super) fn tick(&mut self, ticks: u64, disks: &Disks, peers: &Peers, turn: &Turn) {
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
            replica.renew_lease(&self.liveness, now);
            replica.tick_times(ticks, now);
            replica.review_pledge(&mut self.liveness);
            if replica.has_work() {
                self.touched.insert(shard);
            }
        }
    }

    /// Requests that have waited for too long, by whether they may have been done: those that were not, and whether the replica
    /// leads its shard; and the others. Also gives up snapshots that don't go on.
    pub(super) fn take_expired(&mut self, now: Time) -> (Vec<(Waiting, bool)>, Vec<Waiting>) {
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
    pub(super) fn count_requests(&mut self, time: Span) {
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

/// Ticks that are made up for after a stall.
const TICKS_AT_ONCE: u64 = 4;
const _: () = assert!(TICKS_AT_ONCE as usize + HEARTBEAT_TICKS < ELECTION_TICKS_MIN);
// A pledged follower withdraws before it would vote.
const _: () =
    assert!(TICKS_AT_ONCE as usize + crate::replica::pledge::WITHDRAW_TICKS <= isx_state::limits::ELECTION_TICKS);
pub(super) const EXPIRE_EVERY: Span = Span::millis(250);
pub(super) const COUNT_EVERY: Span = Span::secs(2);
