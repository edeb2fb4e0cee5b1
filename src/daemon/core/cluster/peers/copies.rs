//! How fast copies leave this node: at the pace that the operators want, and slower while writes suffer.
//!
//! Every node measures the writes that it leads and tells all others. A node that sends copies looks at all of them: its own copies load
//! its disk, its receivers' disks and the network between. While writes suffer it halves its rate each second, and otherwise the rate
//! grows by a sixteenth of the pace (as TCP shares a link). At the floor a copy still gets done.
use crate::latency::Latencies;
use crate::small_map::SmallMap;
use crate::waiting::Waiting;
use isx_protocol::id::NodeId;
use isx_protocol::message::{CopyRules, Report, WriteLatency};
use isx_state::limits::REPORT_EVERY;
use isx_state::time::{Span, Time};

/// See the module.
#[derive(Debug)]
pub(crate) struct Copies {
    rules: CopyRules,
    /// Unit: bytes per second.
    rate: u64,
    writes: Latencies,
    own: WriteLatency,
    /// What others said of their writes, and how fast their copies may leave.
    heard: SmallMap<NodeId, Heard>,
    last_look: Time,
}

#[derive(Debug)]
struct Heard {
    at: Time,
    writes: WriteLatency,
    /// Unit: bytes per second.
    rate: u64,
}

impl Copies {
    pub(super) fn new(now: Time) -> Self {
        let rules = CopyRules::default();
        Self {
            rate: rules.pace.bytes_per_second(),
            rules,
            writes: Latencies::new(now),
            own: WriteLatency::default(),
            heard: SmallMap::default(),
            last_look: now,
        }
    }

    /// How fast copies may leave this node now. Unit: bytes per second.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// A write of a caller's took this long from its proposal to its end.
    pub(crate) fn write_took(&mut self, took: Span, waiters: &[Waiting], now: Time) {
        self.writes.add_callers(now, took, waiters);
    }

    /// What a peer says of its writes and copies; the directory's leader says what the operators want.
    pub(super) fn reported(&mut self, from: NodeId, report: &Report, now: Time) {
        let heard = Heard {
            at: now,
            writes: report.writes,
            rate: report.copy_rate,
        };
        self.heard.insert(from, heard);
        self.follow(report.copies);
    }

    /// Takes what the operators want, and returns whether that is new. A new limit that writes already exceed applies at once.
    pub(crate) fn follow(&mut self, rules: Option<CopyRules>) -> bool {
        let Some(rules) = rules.filter(|rules| *rules != self.rules) else {
            return false;
        };
        self.rules = rules;
        self.rate = match self.suffering() {
            Some(_) => self.floor(),
            None => rules.pace.bytes_per_second(),
        };
        true
    }

    /// For the report: how writes go here.
    pub(crate) fn own_writes(&self) -> WriteLatency {
        self.own
    }

    /// With each report: measures the writes, and lets the rate follow them. A write that is still `waiting` counts with its age.
    pub(crate) fn tend<'w>(&mut self, waiting: impl Iterator<Item = (Time, &'w [Waiting])>, now: Time) {
        let mut writes = self.writes.clone();
        waiting.for_each(|(since, waiters)| writes.add_callers(now, now.since(since), waiters));
        let (seen, normal) = (writes.p99(now), self.own.normal_us);
        let normal_us = match seen.p99_us {
            0 => normal,
            p99 if normal == 0 => p99,
            // One stall must not become the normal.
            p99 => (normal * (NORMAL_REPORTS - 1) + p99.min(2 * limit_above(normal))) / NORMAL_REPORTS,
        };
        self.own = WriteLatency { normal_us, ..seen };
        if now.since(self.last_look) < LOOK_EVERY {
            return;
        }
        self.last_look = now;
        self.heard.retain(|_, heard| now.since(heard.at) <= BELIEVE_FOR);
        let pace = self.rules.pace.bytes_per_second();
        self.rate = match self.suffering() {
            Some(_) => (self.rate / 2).max(self.floor()),
            None => (self.rate + pace / 16).min(pace),
        };
    }

    /// The p99 and the limit of the slowest node whose writes exceed their limit. Unit: us.
    pub(crate) fn suffering(&self) -> Option<(u64, u64)> {
        let all = self.heard.values().map(|heard| heard.writes).chain([self.own]);
        let limited = all.filter_map(|writes| match (self.rules.protect_p99_us, writes.normal_us) {
            (0, 0) => None,
            (0, normal) => Some((writes.p99_us, limit_above(normal))),
            (limit, _) => Some((writes.p99_us, limit)),
        });
        limited.filter(|(p99, limit)| p99 > limit).max()
    }

    /// Unit: bytes per second.
    fn floor(&self) -> u64 {
        let pace = self.rules.pace.bytes_per_second();
        match (self.rules.is_healing, self.rules.protect_p99_us) {
            (true, _) => pace / 2,
            (false, 0) => pace / 4,
            (false, _) => COPY_RATE_MIN.min(pace),
        }
    }

    /// The lowest rate that any node holds its copies to, as the directory's leader has heard. Unit: bytes per second.
    pub(crate) fn lowest_rate(&self) -> u64 {
        let heard = self.heard.values().map(|heard| heard.rate);
        heard.chain([self.rate]).min().unwrap_or(0)
    }
}

/// The limit where operators have set none. Unit: us.
fn limit_above(normal: u64) -> u64 {
    (2 * normal).max(normal + 10_000)
}

/// Copies never go below this, whatever writes do: an operation must end. Unit: bytes per second.
const COPY_RATE_MIN: u64 = 1 << 20;
const LOOK_EVERY: Span = Span::secs(1);
/// What a peer said of its writes counts for this long.
const BELIEVE_FOR: Span = Span::secs(3);
// Or copies would speed up between two reports of a node whose writes are slow.
const _: () = assert!(BELIEVE_FOR.0 > 2 * REPORT_EVERY.0);
/// The normal is a moving average over about so many reports, which are five minutes.
const NORMAL_REPORTS: u64 = 600;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waiting::Waiter;
    use isx_protocol::id::RequestId;

    const CALLER: [Waiting; 1] = [Waiting {
        waiter: Waiter::Peer { node: NodeId(2), id: 0 },
        deadline: Time(0),
        id: RequestId(0),
    }];

    /// Three clients write for ten seconds from `start`. Returns the rate as a part of the pace, in percent.
    fn percent_after(copies: &mut Copies, start: u64, took: Span) -> u64 {
        for half in 2 * start..2 * (start + 10) {
            let now = Time(0) + Span::millis(500 * half);
            (0..3).for_each(|_| copies.write_took(took, &CALLER, now));
            copies.tend(std::iter::empty(), now);
        }
        100 * copies.rate() / copies.rules.pace.bytes_per_second()
    }

    #[test]
    fn a_few_writes_above_their_normal_slow_copies_down_but_starve_no_heal() {
        let mut copies = Copies::new(Time(0));
        assert_eq!(percent_after(&mut copies, 0, Span::millis(40)), 100);
        assert_eq!(percent_after(&mut copies, 10, Span::millis(400)), 25);
        copies.follow(Some(CopyRules {
            is_healing: true,
            ..copies.rules
        }));
        assert_eq!(percent_after(&mut copies, 20, Span::millis(400)), 50);
        percent_after(&mut copies, 30, Span::millis(40));
        assert_eq!(percent_after(&mut copies, 40, Span::millis(40)), 100);
    }

    #[test]
    fn a_new_limit_applies_at_once_and_counts_writes_that_still_wait() {
        let mut copies = Copies::new(Time(0));
        copies.tend([(Time(0), &CALLER[..]); 3].into_iter(), Time(0) + Span::millis(100));
        copies.follow(Some(CopyRules {
            protect_p99_us: 15_000,
            ..copies.rules
        }));
        assert_eq!(copies.rate(), COPY_RATE_MIN);
    }
}
