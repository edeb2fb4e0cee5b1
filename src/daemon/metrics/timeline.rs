//! Request rates and latencies of the last ten minutes, for the console's charts.
//!
//! They travel as named counters of a status, which nodes of every release can decode and forward.
use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};

use super::{Histogram, Observation, Outcome};
use isx_core::time::Time;

const SLOT_MS: u64 = 5_000;
const SLOTS: u64 = 120;
/// The figures of a slot. The first [`COUNTS`] are numbers of requests, and the rest are latencies in microseconds.
const FIGURES: [&str; 7] = [
    "reads", "writes", "errors", "readP50", "readP99", "writeP50", "writeP99",
];
const COUNTS: usize = 3;

type Figures = [u64; FIGURES.len()];

/// One node's timeline. Its clock starts at the wall clock, so that the slots of all nodes line up, and is monotonic from then on.
pub(crate) struct Timeline {
    started: Time,
    started_ms: u64,
    /// The number of the slot that is being filled.
    slot: u64,
    /// Reads, then writes.
    served: [Histogram; 2],
    /// Calls that waited for their replies. They count as writes, without a latency.
    calls: u64,
    errors: u64,
    closed: VecDeque<(u64, Figures)>,
}

impl Timeline {
    pub(crate) fn new(now: Time, wall_ms: u64) -> Self {
        Self {
            started: now,
            started_ms: wall_ms,
            slot: wall_ms / SLOT_MS,
            served: Default::default(),
            calls: 0,
            errors: 0,
            closed: VecDeque::new(),
        }
    }

    pub(crate) fn add(&mut self, now: Time, is_write: bool, took: &Observation, outcome: Outcome) {
        self.advance(now);
        match outcome {
            Outcome::Ok | Outcome::Refused => self.served[usize::from(is_write)].observe(took),
            Outcome::Retry | Outcome::Unknown | Outcome::Failed => self.errors += 1,
        }
    }

    pub(crate) fn add_call(&mut self, now: Time) {
        self.advance(now);
        self.calls += 1;
    }

    /// Closes the slot if it is over, and returns the time on the timeline's clock.
    fn advance(&mut self, now: Time) -> u64 {
        let now_ms = self.started_ms + now.since(self.started).as_millis();
        if now_ms / SLOT_MS > self.slot {
            self.start_slot(now_ms / SLOT_MS);
        }
        now_ms
    }

    #[cold]
    fn start_slot(&mut self, slot: u64) {
        let [reads, writes] = &std::mem::take(&mut self.served);
        let quantile = |of: &Histogram, share| of.quantile_us(share).map_or(0, |us| us.max(1));
        let figures = [
            reads.count(),
            writes.count() + std::mem::take(&mut self.calls),
            std::mem::take(&mut self.errors),
            quantile(reads, 0.5),
            quantile(reads, 0.99),
            quantile(writes, 0.5),
            quantile(writes, 0.99),
        ];
        self.closed.push_back((self.slot, figures));
        self.closed.retain(|(closed, _)| closed + SLOTS >= slot);
        self.slot = slot;
    }

    /// The closed slots as `timeline.SLOT.FIGURE`, without zeros.
    pub(crate) fn counters(&mut self, now: Time) -> Vec<(String, u64)> {
        let mut counters = vec![
            ("timeline.from_ms".to_owned(), self.started_ms),
            ("timeline.to_ms".to_owned(), self.advance(now)),
        ];
        for (slot, figures) in &self.closed {
            let named = FIGURES.iter().zip(*figures).filter(|(_, value)| *value > 0);
            counters.extend(named.map(|(name, value)| (format!("timeline.{slot}.{name}"), value)));
        }
        counters
    }
}

/// Whether this counter of a timeline is a time, which cannot be added up.
pub(crate) fn is_time(counter: &str) -> bool {
    let figure = counter
        .strip_prefix("timeline.")
        .and_then(|rest| rest.rsplit('.').next());
    figure.is_some_and(|figure| !FIGURES[..COUNTS].contains(&figure))
}

/// The timelines of several nodes. Counts are added up, and a latency is that of the slowest node.
pub(crate) struct Merged {
    now_ms: u64,
    slots: BTreeMap<u64, Figures>,
    /// The first slot that some answering node has not closed.
    end: u64,
}

impl Merged {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            now_ms,
            slots: BTreeMap::new(),
            end: now_ms / SLOT_MS,
        }
    }

    /// Adds the counters of a status that arrived at `at_ms`. Returns whether they include a timeline.
    pub(crate) fn add(&mut self, counters: &[(String, u64)], at_ms: u64) -> bool {
        let values: BTreeMap<&str, u64> = counters
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix("timeline.")?, *value)))
            .collect();
        let (Some(from_ms), Some(&to_ms)) = (values.get("from_ms"), values.get("to_ms")) else {
            return false;
        };
        let clock_skew = ((at_ms as f64 - to_ms as f64) / SLOT_MS as f64).round() as i64;
        let end = to_ms / SLOT_MS;
        if at_ms == self.now_ms {
            self.end = self.end.min(end.saturating_add_signed(clock_skew));
        }
        for slot in (from_ms / SLOT_MS).max(end.saturating_sub(SLOTS))..end {
            let merged = self.slots.entry(slot.saturating_add_signed(clock_skew)).or_default();
            for (index, (name, merged)) in FIGURES.iter().zip(merged).enumerate() {
                let value = values.get(format!("{slot}.{name}").as_str()).copied().unwrap_or(0);
                *merged = if index < COUNTS {
                    merged.saturating_add(value)
                } else {
                    value.max(*merged)
                };
            }
        }
        true
    }

    /// One point for the end of each slot, with rates per second. A latency is null if the slot has no such request.
    pub(crate) fn points(&self) -> Value {
        let point = |(slot, figures): (&u64, &Figures)| {
            let mut point = json!({"at": (slot + 1) * SLOT_MS});
            for (index, (name, &value)) in FIGURES.iter().zip(figures).enumerate() {
                point[name] = if index < COUNTS {
                    json!(value as f64 * 1e3 / SLOT_MS as f64)
                } else {
                    json!((value > 0).then_some(value))
                };
            }
            point
        };
        self.slots
            .range(self.end.saturating_sub(SLOTS - 1)..self.end)
            .map(point)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_core::time::Span;

    #[test]
    fn nodes_with_different_clocks_merge_into_the_same_slots() {
        let mut merged = Merged::new(1_011_000);
        for (wall_ms, took_us) in [(1_000_000, 250_000), (9_000_000, 500_000)] {
            let mut timeline = Timeline::new(Time(0), wall_ms);
            for outcome in [Outcome::Ok, Outcome::Refused, Outcome::Failed] {
                timeline.add(Time(0), true, &Observation::new(took_us), outcome);
            }
            assert!(merged.add(&timeline.counters(Time(0) + Span::secs(11)), 1_011_000));
            assert_eq!(
                timeline.counters(Time(0) + Span::secs(605)).len(),
                2,
                "old slots expire"
            );
        }
        assert!(!merged.add(&[], 1_011_000));
        let points = merged.points();
        let figures = |at: usize| json!(["at", "writes", "errors", "writeP99"].map(|name| &points[at][name]));
        assert_eq!(figures(0), json!([1_005_000, 0.8, 0.4, 500_000]));
        assert_eq!(figures(1), json!([1_010_000, 0.0, 0.0, null]));
        assert!(points[2].is_null());
    }
}
