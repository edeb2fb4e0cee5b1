//! How far the peers are, measured by messages of this node's own, and what Raft's clock makes of it.
//!
//! A peer sends back at once what this node's clock showed. Of the last round trips the middle one counts: one that was held up
//! by a lost packet or a busy machine says nothing of the distance. Raft's elections and quorum checks are counted in ticks; a
//! copy whose furthest peer is so far that they would end before an answer can come counts every second, third ... tick only.
//! Counting fewer ticks is always safe: a replica that counts them refuses its vote for longer, never shorter, than leases assume.
use std::collections::{BTreeSet, VecDeque};

use crate::small_map::SmallMap;
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::limits::{ELECTION_TICKS, PEER_SILENT_AFTER, TICK};
use isx_state::time::{Span, Time};

/// Round trips to the peers.
#[derive(Debug, Default)]
pub(crate) struct Distances {
    peers: SmallMap<NodeId, Distance>,
    /// Some peer is so far that Raft's clock goes slower for it.
    any_is_far: bool,
}

#[derive(Debug, Default)]
struct Distance {
    /// The latest round trips, the newest last.
    trips: VecDeque<Span>,
    /// The middle one of them.
    trip: Span,
    /// See [`Replica::set_pace`](crate::replica::Replica::set_pace).
    pace: u32,
    /// When the last of them was over.
    heard: Time,
}

impl Distance {
    /// What was asked at `at` is back. A peer that stood still for seconds sends back at once all that it was asked meanwhile: that is
    /// one pause and no distance, so only what was asked after the last answer came counts.
    fn ponged(&mut self, at: Time, now: Time) {
        if at >= self.heard {
            self.heard = now;
            self.add(now.since(at));
        }
    }

    fn add(&mut self, trip: Span) {
        self.trips.push_back(trip);
        while self.trips.len() > TRIPS_KEPT {
            self.trips.pop_front();
        }
        let mut sorted: Vec<Span> = self.trips.iter().copied().collect();
        sorted.sort_unstable();
        self.trip = sorted[sorted.len() / 2];
        let (wanted, lower) = (pace_for(self.trip), pace_for(Span(self.trip.0 + self.trip.0 / 4)));
        // Slower at once, faster only where a quarter more would not slow it down again.
        self.pace = if wanted >= self.pace {
            wanted
        } else {
            self.pace.min(lower)
        };
    }
}

/// Every how many ticks Raft's clock moves for a peer at this distance: an election timeout is `TRIPS_PER_ELECTION` round trips
/// at least.
fn pace_for(trip: Span) -> u32 {
    let election = TICK.0 * ELECTION_TICKS as u64;
    (trip.0 * TRIPS_PER_ELECTION).div_ceil(election).clamp(1, PACE_MAX) as u32
}

impl Distances {
    /// A peer has sent back what was asked at `at`.
    pub(crate) fn ponged(&mut self, from: NodeId, at: Time, started: Time, now: Time) {
        // Asked by an earlier life of this node, before its clock began anew.
        if at < started || at > now || now.since(at) > TRIP_MAX {
            return;
        }
        self.peers.entry(from).or_default().ponged(at, now);
        self.any_is_far = self.peers.values().any(|peer| peer.pace > 1);
    }

    /// When a peer has last answered a ping.
    pub(super) fn answered(&self, peer: NodeId) -> Time {
        self.peers.get(&peer).map_or(Time(0), |peer| peer.heard)
    }

    /// Whether some peer is so far that elections take longer.
    pub(crate) fn any_is_far(&self) -> bool {
        self.any_is_far
    }

    /// How long a peer's answer takes to come, as far as that is known.
    pub(crate) fn round_trip(&self, peer: NodeId) -> Span {
        self.peers.get(&peer).map_or(Span(0), |peer| peer.trip)
    }

    /// A peer unheard of for this long counts as silent: the further it is the longer a lost packet takes to be sent again.
    pub(crate) fn silent_after(&self, peer: NodeId) -> Span {
        Span(PEER_SILENT_AFTER.0 + self.round_trip(peer).0 * TRIPS_OF_SILENCE)
    }

    /// Every how many ticks Raft's clock moves for a shard's copy: see [`Replica::set_pace`](crate::replica::Replica::set_pace). The
    /// furthest of the others counts, and `sync`, which a majority takes to write a vote to disk. A silent peer does not count: its last round
    /// trips were often long, and no new one would correct them.
    pub(crate) fn pace(&self, shard: &ShardDescriptor, silent: &BTreeSet<NodeId>, sync: Span) -> u32 {
        let far = |node: NodeId| {
            self.peers
                .get(&node)
                .filter(|_| !silent.contains(&node))
                .map_or(1, |peer| peer.pace)
        };
        let furthest = match self.any_is_far {
            true => shard.replicas.iter().map(|copy| far(copy.node)).max().unwrap_or(1),
            false => 1,
        };
        furthest.max(pace_for(sync))
    }
}

/// An election timeout is at least so many round trips: one for the question, one more where a packet was lost, and one to spare.
const TRIPS_PER_ELECTION: u64 = 3;
/// Raft's clock goes no slower than this: a leader that is gone is missed for ten seconds and more then.
const PACE_MAX: u64 = 40;
/// Round trips of which the middle one counts: four seconds of them.
const TRIPS_KEPT: usize = 7;
/// A longer one is none: the peer was stopped, or the message is an old one.
const TRIP_MAX: Span = Span::secs(10);
/// A packet that is lost twice comes after about so many round trips.
const TRIPS_OF_SILENCE: u64 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_trip_counts_and_the_pace_comes_down_late() {
        let mut peer = Distance::default();
        peer.add(Span::millis(1));
        assert_eq!(peer.pace, 1);
        // One that was held up changes nothing.
        for trip in [1, 900, 1, 2, 1, 700, 1] {
            peer.add(Span::millis(trip));
            assert!(peer.pace == 1 || peer.trips.len() < 3, "{peer:?}");
        }
        (0..7).for_each(|_| peer.add(Span::millis(300)));
        assert_eq!((peer.trip, peer.pace), (Span::millis(300), 4));
        (0..7).for_each(|_| peer.add(Span::millis(240)));
        assert_eq!(peer.pace, 4, "a quarter more would be 300 ms again");
        (0..7).for_each(|_| peer.add(Span::millis(1)));
        assert_eq!(peer.pace, 1);
    }

    #[test]
    fn a_pause_is_no_distance() {
        let at = |ms: u64| Time(Span::millis(ms).0);
        let mut peer = Distance::default();
        (0..8).for_each(|n| peer.ponged(at(n * 500), at(n * 500 + 1)));
        // It stands still for four seconds; then all is answered in one moment.
        (8..16).for_each(|n| peer.ponged(at(n * 500), at(8_000 + n)));
        assert_eq!(peer.pace, 1, "{peer:?}");
        // What is far stays far, also where answers take longer than the pause between two questions.
        let mut far = Distance::default();
        (0..20).for_each(|n| far.ponged(at(n * 500), at(n * 500 + 900)));
        assert_eq!(far.trip, Span::millis(900));
    }

    #[test]
    fn an_election_lasts_three_round_trips_at_least() {
        for ms in 0..1_000 {
            let election = TICK.0 * ELECTION_TICKS as u64 * u64::from(pace_for(Span::millis(ms)));
            assert!(election >= TRIPS_PER_ELECTION * Span::millis(ms).0, "{ms}");
        }
        assert_eq!(pace_for(Span::secs(100)), PACE_MAX as u32);
    }
}
