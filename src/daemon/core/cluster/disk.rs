//! How well this node's disk is, and who leads instead where it is not.
//!
//! A disk that takes seconds for a sync fails no liveness check: the node answers, and its shards stand still, since a leader applies
//! what is on its own disk only. And a leader without room refuses writes while others have room. So a node measures its own
//! syncs, from the moment a write is given out until it is reported, and hands its leaderships to voters on nodes that say that
//! their disks are well. If no disk is healthy, leaders stay: a transfer would not help.
//!
//! * Slow is a disk with a write that has waited for `SYNC_SLOW`, finished or not. It is well again after a time without a sync
//!   of over `SYNC_WELL`, and with some that were faster; that time doubles each time it becomes slow again soon after.
//! * Short of room is a disk with less than `DISK_SHORT_BYTES` free, until it has `DISK_ROOMY_BYTES`: leaderships leave before
//!   writes have to be refused.
//! * A slow node's copies leave elections to others for a while, and the conductor puts no leadership there (`conductor`).
use std::collections::{BTreeSet, VecDeque};

use super::peers::Peers;
use crate::event::Event;
use crate::small_map::SmallMap;
use crate::turn::Turn;
use crate::waits::Reasons;
use isx_protocol::id::NodeId;
use isx_protocol::message::DiskHealth;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::waits::WaitCode;
use isx_state::limits::{DISK_RESERVE_BYTES, DISK_ROOMY_BYTES, DISK_SHORT_BYTES, REPORT_EVERY, TICK};
use isx_state::stored::LogSeq;
use isx_state::time::{Span, Time};

/// What a node knows of its own disk and of the others'.
#[derive(Debug)]
pub(crate) struct Disks {
    own: NodeId,
    /// Log writes that were given out and are not synced, and when.
    unsynced: VecDeque<(LogSeq, Time)>,
    /// Syncs that have ended: the slowest of this period and of the one before, and when this one began.
    slowest: [Span; 2],
    turned: Time,
    /// Syncs that were fast since the last one that was not.
    fast: u32,
    last_sync: Time,
    /// Since when it is slow.
    slow_since: Option<Time>,
    /// The last time that it was seen to be slow.
    last_slow: Time,
    /// How long it has to be fast to be well again.
    rest: Span,
    is_short: bool,
    /// Since when writes are refused for want of room, where they are.
    refusing_since: Option<Time>,
    /// What peers said of theirs.
    peers: SmallMap<NodeId, Told>,
    last_look: Time,
    /// When this was last called.
    seen: Time,
    /// Since when it has been too early to say which disks are slow.
    unsettled_since: Option<Time>,
    room: Room,
    /// The store's open files are no longer in the data directory, so a restart would lose them.
    pub(crate) has_lost_files: bool,
}

/// How large this node's disk is and what is left of it. Unit: bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// 0 until the driver has told it.
    pub(crate) total: u64,
    pub(crate) free: u64,
    /// What the store takes.
    pub(crate) store: u64,
}

/// What a peer said of its disk.
#[derive(Debug, Clone, Copy)]
struct Told {
    at: Time,
    health: DiskHealth,
    /// When it was first heard that it is slow, where it is.
    slow_since: Option<Time>,
}

impl Disks {
    pub(crate) fn new(now: Time, own: NodeId) -> Self {
        Self {
            own,
            unsynced: VecDeque::new(),
            slowest: [Span(0); 2],
            turned: now,
            fast: 0,
            last_sync: now,
            slow_since: None,
            last_slow: Time(0),
            rest: REST_MIN,
            is_short: false,
            refusing_since: None,
            peers: SmallMap::default(),
            last_look: now,
            seen: now,
            unsettled_since: None,
            room: Room {
                total: 0,
                free: u64::MAX,
                store: 0,
            },
            has_lost_files: false,
        }
    }

    /// The process may have stood still, with the machine or alone: that is no time that the disk took. Otherwise a node that was
    /// stopped for seconds has a slow disk for seconds more, and where a second one was, elections wait for both.
    fn wake(&mut self, now: Time) {
        let gap = now.since(self.seen);
        self.seen = now;
        if gap >= STOOD_STILL {
            for (_, given) in &mut self.unsynced {
                *given = Time((given.0 + gap.0).min(now.0));
            }
        }
    }

    /// A log write is given to the driver.
    pub(crate) fn given(&mut self, now: Time, seq: LogSeq) {
        self.wake(now);
        self.unsynced.push_back((seq, now));
    }

    /// Log writes up to `seq` are synced.
    pub(crate) fn synced(&mut self, now: Time, seq: LogSeq) {
        self.wake(now);
        while let Some(&(number, given)) = self.unsynced.front()
            && number <= seq
        {
            self.unsynced.pop_front();
            let took = now.since(given);
            self.turn(now);
            self.slowest[0] = self.slowest[0].max(took);
            self.last_sync = now;
            self.fast = if took <= SYNC_WELL {
                self.fast.saturating_add(1)
            } else {
                0
            };
        }
    }

    fn turn(&mut self, now: Time) {
        if now.since(self.turned) >= PERIOD {
            let is_recent = now.since(self.turned).0 < 2 * PERIOD.0;
            self.slowest = [Span(0), if is_recent { self.slowest[0] } else { Span(0) }];
            self.turned = now;
        }
    }

    /// How long the oldest write has waited that is not synced.
    fn oldest(&self, now: Time) -> Span {
        self.unsynced.front().map_or(Span(0), |(_, given)| now.since(*given))
    }

    /// The slowest sync of the last seconds, the one that is not over included.
    fn sync_time(&self, now: Time) -> Span {
        self.slowest[0].max(self.slowest[1]).max(self.oldest(now))
    }

    /// Judges anew. True where the verdict is another one than before.
    fn look(&mut self, now: Time) -> bool {
        self.wake(now);
        self.turn(now);
        self.unsettled_since = match self.became_slow_just_now(now) {
            true => self.unsettled_since.or(Some(now)),
            false => None,
        };
        let sync = self.sync_time(now);
        if sync >= SYNC_SLOW {
            if self.slow_since.is_none() {
                let is_soon = now.since(self.last_slow) < RELAPSE_WITHIN && self.last_slow > Time(0);
                self.rest = if is_soon {
                    Span((self.rest.0 * 2).min(REST_MAX.0))
                } else {
                    REST_MIN
                };
            }
            self.last_slow = now;
            return self.slow_since.replace(self.slow_since.unwrap_or(now)).is_none();
        }
        if sync > SYNC_WELL && self.slow_since.is_some() {
            self.last_slow = now;
        }
        let is_well = self.fast >= FAST_ENOUGH && now.since(self.last_slow) >= self.rest;
        is_well && self.slow_since.take().is_some()
    }

    /// Whether any disk is known to be slow.
    fn any_is_slow(&self) -> bool {
        self.slow_since.is_some() || self.peers.values().any(|told| told.health.is_slow)
    }

    /// A peer speaks of its own. True where it was not known whether it is well, or otherwise.
    pub(crate) fn told(&mut self, now: Time, from: NodeId, health: DiskHealth) -> bool {
        let known = self.peers.get(&from).copied();
        let since = known.and_then(|known| known.slow_since).unwrap_or(now);
        let told = Told {
            at: now,
            health,
            slow_since: health.is_slow.then_some(since),
        };
        self.peers.insert(from, told);
        known.is_none_or(|known| known.health.is_well() != health.is_well())
    }

    /// Whether it is too early to say which disks are slow: one became slow a moment ago, and others that became slow with it have
    /// not all said so. Leaderships that are moved now may be moved to them, and then the shards have no leader for several of their syncs.
    pub(crate) fn are_unsettled(&self, now: Time) -> bool {
        let lasts = self.unsettled_since.map_or(Span(0), |since| now.since(since));
        lasts < UNSETTLED_MAX && self.became_slow_just_now(now)
    }

    fn became_slow_just_now(&self, now: Time) -> bool {
        let peers = self.peers.values().filter_map(|told| told.slow_since);
        peers
            .chain(self.slow_since)
            .any(|since| now.since(since) < SETTLED_AFTER)
    }

    /// Whether a peer has become slow since then, as far as is known.
    pub(crate) fn became_slow(&self, peer: NodeId, since: Time) -> bool {
        let told = self.peers.get(&peer).and_then(|told| told.slow_since);
        told.is_some_and(|slow| slow >= since)
    }

    /// How long the syncs take that a majority of a shard's voters waits for: no vote leaves before it is on disk. Nothing where all
    /// disks are well.
    pub(crate) fn sync_of_majority(&self, shard: &ShardDescriptor, now: Time) -> Span {
        if !self.any_is_slow() {
            return Span(0);
        }
        let votes = shard.replicas.iter().filter(|copy| copy.role.votes());
        let mut syncs: Vec<Span> = votes.map(|copy| self.sync_of(copy.node, now)).collect();
        syncs.sort_unstable();
        syncs.get(syncs.len() / 2).copied().unwrap_or_default()
    }

    fn sync_of(&self, node: NodeId, now: Time) -> Span {
        match self.peers.get(&node) {
            _ if node == self.own => self.sync_time(now),
            Some(told) => Span::micros(told.health.sync_us),
            None => Span(0),
        }
    }

    /// Whether a peer may be handed something because this disk is slow: it must have said since then that its own syncs are short.
    /// Disks that become slow together know it of each other a moment later.
    fn is_proven(&self, node: NodeId) -> bool {
        let Some(since) = self.slow_since else { return true };
        let said = self.peers.get(&node);
        said.is_some_and(|told| told.at > since + PROVEN_AFTER && Span::micros(told.health.sync_us) <= SYNC_WELL)
    }

    /// Whether a write has to be made for no other reason than to measure the disk: it was slow, and there are no other writes.
    pub(crate) fn wants_probe(&self, now: Time) -> bool {
        self.slow_since.is_some() && self.unsynced.is_empty() && now.since(self.last_sync) >= PROBE_EVERY
    }

    /// What this node says of its disk.
    pub(crate) fn health(&self, now: Time) -> DiskHealth {
        DiskHealth {
            sync_us: self.sync_time(now).0 / 1_000,
            is_slow: self.slow_since.is_some(),
            is_short: self.is_short,
        }
    }

    /// What a node's disk is like, as far as this one knows; well where nothing is known to the contrary.
    pub(crate) fn health_of(&self, node: NodeId, now: Time) -> DiskHealth {
        match node == self.own {
            true => self.health(now),
            false => self.peers.get(&node).map(|told| told.health).unwrap_or_default(),
        }
    }

    /// Nodes heard from lately whose disks are well.
    pub(crate) fn well(&self, peers: &Peers, now: Time) -> BTreeSet<NodeId> {
        let mut alive = peers.alive(now);
        alive.retain(|&node| self.health_of(node, now).is_well());
        alive
    }

    /// Nodes that can lead in this one's place, because its disk is not well.
    pub(crate) fn successors(&self, peers: &Peers, now: Time) -> BTreeSet<NodeId> {
        let mut well = self.well(peers, now);
        well.retain(|&node| self.is_proven(node) && peers.reaches.broken_at(node).is_empty());
        well
    }

    /// How much room there is on this node's disk.
    pub(crate) fn room(&self) -> Room {
        self.room
    }

    /// The driver has looked how much room there is. True where this node's disk has become short of it, or is so no more.
    pub(crate) fn room_told(&mut self, room: Room, turn: &mut Turn) -> bool {
        // Without free space, leaderships and replicas leave the node, and it refuses writes that no other voter can lead.
        let room = Room {
            free: if self.has_lost_files { 0 } else { room.free },
            ..room
        };
        self.room = room;
        // Hysteresis: writes come back with half as much again as the reserve.
        let reserve = match self.is_refusing() {
            true => DISK_RESERVE_BYTES / 2 * 3,
            false => DISK_RESERVE_BYTES,
        };
        let refusing = room.free < reserve;
        if refusing != self.is_refusing() {
            self.refusing_since = refusing.then_some(turn.now());
            if !self.has_lost_files {
                turn.tell(Event::DiskPressure { refusing });
            }
        }
        let limit = match self.is_short {
            true => DISK_ROOMY_BYTES,
            false => DISK_SHORT_BYTES,
        };
        let was_short = std::mem::replace(&mut self.is_short, room.free < limit);
        was_short != self.is_short
    }

    /// Whether writes are refused for want of room.
    pub(crate) fn is_refusing(&self) -> bool {
        self.refusing_since.is_some()
    }

    /// Whether writes to this shard are refused for want of room: not while another voter is about to lead that has room. What is
    /// written until then is little against the reserve.
    pub(crate) fn has_no_room_for(
        &self,
        has_successor: impl FnOnce(&BTreeSet<NodeId>) -> bool,
        peers: &Peers,
        now: Time,
    ) -> bool {
        let Some(since) = self.refusing_since else { return false };
        let is_late = now.since(since) > HANDED_OVER_WITHIN;
        is_late || !has_successor(&self.well(peers, now))
    }

    /// On each tick: looks at the disk. True where it has become slow or well.
    pub(crate) fn tend(&mut self, turn: &mut Turn) -> bool {
        let now = turn.now();
        let had = self.slow_since;
        if !self.look(now) {
            return false;
        }
        let slow_for = had.map(|since| now.since(since));
        let sync = self.sync_time(now);
        turn.tell(Event::DiskSpeed { sync, slow_for });
        true
    }

    /// Whether it is time to look who should lead elsewhere, because some disk is not well.
    pub(crate) fn is_hand_over_due(&mut self, now: Time) -> bool {
        let has_reason = !self.health(now).is_well() || self.any_is_slow();
        let is_due = has_reason && now.since(self.last_look) >= HAND_OVER_EVERY;
        if is_due {
            self.last_look = now;
        }
        is_due
    }

    /// Whether copies here leave elections to others for a while.
    pub(crate) fn is_reluctant(&self, peers: &Peers, now: Time) -> bool {
        self.slow_since.is_some() && !self.well(peers, now).is_empty()
    }

    /// Lists what is wrong with this node's disk.
    pub(crate) fn list_waits(&self, reasons: &mut Reasons) {
        let free = || format!("{} MiB are free", self.room.free >> 20);
        // A node that has lost its files reports no free space, but its disk is not full.
        let knows_free_space = !self.has_lost_files;
        if knows_free_space && self.is_refusing() {
            reasons
                .add_own(WaitCode::DiskFull)
                .since(self.refusing_since)
                .detail(free());
        } else if knows_free_space && self.is_short {
            reasons.add_own(WaitCode::DiskShort).detail(free());
        }
        if let Some(since) = self.slow_since {
            let detail = self.slowness(reasons.now);
            reasons.add_own(WaitCode::DiskSlow).since(since).detail(detail);
        }
    }

    fn slowness(&self, now: Time) -> String {
        match self.sync_time(now) {
            time if time < SYNC_WELL => "syncs are fast again, and must stay so for ten seconds or more".to_owned(),
            time => format!("a sync took {} ms within the last seconds", time.as_millis()),
        }
    }

    /// What is to be said about the disk of a node that leads so many shards.
    pub(crate) fn findings(&self, led: u64, peers: &Peers, now: Time) -> Vec<String> {
        let way_out = match (led, self.well(peers, now).is_empty()) {
            (0, _) => "it leads nothing meanwhile".to_owned(),
            (led, true) => format!("it goes on leading {led} shards: no other node's disk is well"),
            (led, false) => format!("it hands over what it leads, {led} shards are left"),
        };
        let slow = self.slow_since.map(|since| {
            format!(
                "disk slow for {} s: {}, the oldest write waits for {} ms; {way_out}",
                now.since(since).as_millis() / 1_000,
                self.slowness(now),
                self.oldest(now).as_millis(),
            )
        });
        let short = self.is_short && !self.is_refusing();
        let short = short.then(|| format!("disk short of room, {} MiB free; {way_out}", self.room.free >> 20));
        slow.into_iter().chain(short).collect()
    }
}

/// A sync that takes so long makes callers wait for seconds: leaderships are better elsewhere. Healthy disks stay below a tenth
/// of it, busy ones below a half.
const SYNC_SLOW: Span = Span::millis(500);
/// A disk that was slow is well again when it stays below this.
const SYNC_WELL: Span = Span::millis(200);
/// Syncs that a verdict rests on.
const FAST_ENOUGH: u32 = 5;
/// The slowest sync is that of one to two such periods.
const PERIOD: Span = Span::secs(3);
/// How long a disk must have been fast that was slow, the first time; doubled where it becomes slow again within `RELAPSE_WITHIN`.
const REST_MIN: Span = Span::secs(10);
/// ... and at most.
const REST_MAX: Span = Span::secs(600);
const RELAPSE_WITHIN: Span = Span::secs(900);
/// A slow disk is written to at least this often, or its recovery would go unnoticed.
const PROBE_EVERY: Span = Span::secs(1);
/// Disks that became slow together have both said so by then: each with a write that has waited for as long.
const PROVEN_AFTER: Span = SYNC_SLOW;
/// Disks that became slow together have all been heard of by then: with a write that has waited for as long, and the report
/// after it. A node that is not heard by then is silent.
const SETTLED_AFTER: Span = Span(PROVEN_AFTER.0 + 2 * REPORT_EVERY.0);
/// Among many nodes there is always a disk that has just become slow: nothing waits longer than this for the others.
const UNSETTLED_MAX: Span = Span::secs(5);
/// A node looks at its disk on each tick: after a gap of so many it stood still.
const STOOD_STILL: Span = Span(8 * TICK.0);
/// A leader that is asked to hand over is looked at again after this.
const HAND_OVER_EVERY: Span = Span::millis(100);
/// A node without room takes writes for so long, where another one can lead instead.
const HANDED_OVER_WITHIN: Span = Span::secs(1);

const _: () = assert!(DISK_SHORT_BYTES > DISK_RESERVE_BYTES && DISK_ROOMY_BYTES > DISK_SHORT_BYTES);
const _: () = assert!(SYNC_WELL.0 < SYNC_SLOW.0);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time(1_000_000_000) + Span::millis(ms)
    }

    /// It has looked at its disk all the time.
    fn ticked(disks: &mut Disks, now: Time) -> &mut Disks {
        disks.seen = now;
        disks
    }

    /// A write each 100 ms that takes `took` ms; the verdicts on the way.
    fn run(disks: &mut Disks, from: u64, to: u64, took: u64) -> Vec<(u64, bool)> {
        let mut turns = Vec::new();
        for ms in (from..to).step_by(100) {
            ticked(disks, at(ms)).given(at(ms), LogSeq(ms + 1));
            ticked(disks, at(ms + took)).synced(at(ms + took), LogSeq(ms + 1));
            if ticked(disks, at(ms + took)).look(at(ms + took)) {
                turns.push((ms + took, disks.slow_since.is_some()));
            }
        }
        turns
    }

    #[test]
    fn a_write_that_is_not_synced_makes_the_disk_slow_before_it_ends() {
        let mut disks = Disks::new(at(0), NodeId(1));
        ticked(&mut disks, at(0)).given(at(0), LogSeq(1));
        assert!(!ticked(&mut disks, at(499)).look(at(499)));
        assert!(ticked(&mut disks, at(500)).look(at(500)));
        assert!(disks.slow_since.is_some());
        assert!(!ticked(&mut disks, at(900)).look(at(900)), "it is said once");
    }

    #[test]
    fn a_slow_disk_is_well_again_late_and_later_each_time() {
        let mut disks = Disks::new(at(0), NodeId(1));
        assert_eq!(run(&mut disks, 0, 20_000, 30), []);
        assert_eq!(run(&mut disks, 20_000, 20_100, 900), [(20_900, true)]);
        let well = run(&mut disks, 21_000, 60_000, 30);
        let [(first, false)] = well[..] else { panic!("{well:?}") };
        assert!((30_000..41_000).contains(&first), "{first}");
        assert_eq!(run(&mut disks, 60_000, 60_100, 900), [(60_900, true)]);
        let well = run(&mut disks, 61_000, 120_000, 30);
        let [(second, false)] = well[..] else {
            panic!("{well:?}")
        };
        assert!(second - 61_000 > first - 21_000 + 5_000, "{first} {second}");
    }

    fn health(sync_ms: u64) -> DiskHealth {
        DiskHealth {
            sync_us: sync_ms * 1_000,
            is_slow: sync_ms >= 500,
            is_short: false,
        }
    }

    #[test]
    fn which_disks_are_slow_is_known_when_the_last_of_them_has_had_time_to_say_so() {
        let mut disks = Disks::new(at(0), NodeId(1));
        disks.told(at(0), NodeId(2), health(1));
        assert!(!disks.are_unsettled(at(5_000)));
        // The own one.
        ticked(&mut disks, at(5_000)).given(at(5_000), LogSeq(1));
        assert!(ticked(&mut disks, at(5_500)).look(at(5_500)) && disks.are_unsettled(at(5_500)));
        assert!(!disks.told(at(5_500), NodeId(2), health(400)));
        assert!(disks.are_unsettled(at(6_900)) && !disks.became_slow(NodeId(2), at(0)));
        // Another one a moment later: its time counts from then, however often it says so.
        assert!(disks.told(at(6_900), NodeId(2), health(1_800)));
        assert!(!disks.told(at(8_300), NodeId(2), health(3_000)));
        assert!(disks.are_unsettled(at(8_300)) && !disks.are_unsettled(at(8_400)));
        // An offer from before is off, one that was made although it is slow is not.
        assert!(disks.became_slow(NodeId(2), at(6_800)) && !disks.became_slow(NodeId(2), at(7_000)));
        // It is well, and becomes slow again.
        assert!(disks.told(at(30_000), NodeId(2), health(1)) && !disks.became_slow(NodeId(2), at(0)));
        assert!(disks.told(at(31_000), NodeId(2), health(900)) && disks.are_unsettled(at(32_000)));
    }

    #[test]
    fn where_some_disk_is_always_slow_anew_nobody_waits_for_it() {
        let mut disks = Disks::new(at(0), NodeId(1));
        let mut waited = 0;
        for tick in 0..2_000 {
            let now = at(tick * 10);
            // Another one each second.
            if tick % 100 == 0 {
                disks.told(now, NodeId(2 + tick / 100), health(900));
            }
            disks.look(now);
            waited += u64::from(disks.are_unsettled(now));
        }
        assert!((450..=500).contains(&waited), "{waited} ticks");
    }

    #[test]
    fn a_process_that_stood_still_has_no_slow_disk() {
        let mut disks = Disks::new(at(0), NodeId(1));
        (0..500).for_each(|ms| assert!(!disks.look(at(10 * ms))));
        disks.given(at(5_000), LogSeq(1));
        // Stopped for four seconds, in which the disk has done its work.
        assert!(!disks.look(at(9_000)) && disks.oldest(at(9_000)) == Span(0));
        disks.synced(at(9_001), LogSeq(1));
        assert_eq!(disks.sync_time(at(9_001)), Span::millis(1));
        // One that goes on looking has one.
        disks.given(at(9_100), LogSeq(2));
        assert!((1..=60).any(|n| disks.look(at(9_100 + 10 * n))));
    }

    #[test]
    fn silence_proves_nothing() {
        let mut disks = Disks::new(at(0), NodeId(1));
        run(&mut disks, 0, 100, 900);
        assert!(!ticked(&mut disks, at(100_000)).look(at(100_000)) && disks.slow_since.is_some());
        assert!(disks.wants_probe(at(100_000)));
    }
}
