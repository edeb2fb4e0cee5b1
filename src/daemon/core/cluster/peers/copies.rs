//! How fast copies leave this node: at the pace that the operators want, and slower while writes take longer than they
//! allow.
//!
//! Every node measures the writes that it leads and tells all others. A node that sends copies looks at the slowest: its own
//! copies load its disk, its receivers' disks and the network between. Over the limit it halves its rate each second, under
//! it the rate grows by a sixteenth of the pace (as TCP shares a link). At the floor a copy still gets done.

use crate::latency::Latencies;
use crate::small_map::SmallMap;
use crate::waiting::{Waiter, Waiting};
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
    /// What others said of their writes, and how fast their copies may leave.
    heard: SmallMap<NodeId, Heard>,
    /// The p99 of the node with the slowest writes; 0 where no node has enough of them to tell. Unit: us.
    slowest: u64,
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
            heard: SmallMap::default(),
            slowest: 0,
            last_look: now,
        }
    }

    /// How fast copies may leave this node now. Unit: bytes per second.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// A write of a caller's took this long from its proposal to its end.
    pub(crate) fn write_took(&mut self, took: Span, waiters: &[Waiting], now: Time) {
        let is_foreground = |waiting: &&Waiting| matches!(waiting.waiter, Waiter::Client { .. } | Waiter::Peer { .. });
        for _ in waiters.iter().filter(is_foreground) {
            self.writes.add(now, took);
        }
    }

    /// What a peer says of its writes and copies; the directory's leader says what the operators want.
    pub(super) fn reported(&mut self, from: NodeId, report: &Report, now: Time) {
        let heard = Heard {
            at: now,
            writes: report.writes,
            rate: report.copy_rate,
        };
        self.heard.insert(from, heard);
        if let Some(rules) = report.copies {
            self.rules = rules;
        }
    }

    /// For the report: how writes go here.
    pub(crate) fn own_writes(&mut self, now: Time) -> WriteLatency {
        self.writes.p99(now)
    }

    /// Once a second: the rate follows the rules and the writes. `wanted` is what the operators want, where this node leads the
    /// directory.
    pub(crate) fn tend(&mut self, wanted: Option<CopyRules>, now: Time) {
        if now.since(self.last_look) < LOOK_EVERY {
            return;
        }
        self.last_look = now;
        if let Some(rules) = wanted {
            self.rules = rules;
        }
        self.slowest = self.slowest_now(now);
        let CopyRules { pace, protect_p99_us } = self.rules;
        let target = pace.bytes_per_second();
        self.rate = match protect_p99_us {
            0 => target,
            limit if self.slowest > limit => (self.rate / 2).max(COPY_RATE_MIN).min(target),
            _ => (self.rate + target / 16).min(target),
        };
    }

    /// The p99 of the node with the slowest writes, as of the last second; 0 where there are too few. Unit: us.
    pub(crate) fn slowest_writes(&self) -> u64 {
        self.slowest
    }

    fn slowest_now(&mut self, now: Time) -> u64 {
        let own = self.own_writes(now);
        self.heard.retain(|_, heard| now.since(heard.at) <= BELIEVE_FOR);
        let heard = self.heard.values().map(|heard| heard.writes);
        let telling = heard.chain([own]).filter(|writes| writes.count >= WRITES_MIN);
        telling.map(|writes| writes.p99_us).max().unwrap_or(0)
    }

    /// The lowest rate that any node holds its copies to, as the directory's leader has heard. Unit: bytes per second.
    pub(crate) fn lowest_rate(&self) -> u64 {
        let heard = self.heard.values().map(|heard| heard.rate);
        heard.chain([self.rate]).min().unwrap_or(0)
    }
}

/// Copies never go below this, whatever writes do: an operation must end. Unit: bytes per second.
const COPY_RATE_MIN: u64 = 1 << 20;
const LOOK_EVERY: Span = Span::secs(1);
/// What a peer said of its writes counts for this long.
const BELIEVE_FOR: Span = Span::secs(3);
// Or copies would speed up between two reports of a node whose writes are slow.
const _: () = assert!(BELIEVE_FOR.0 > 2 * REPORT_EVERY.0);
/// Fewer say nothing about the slowest hundredth. Unit: writes.
const WRITES_MIN: u64 = 50;
