//! Request rates and latencies of the last ten minutes, for the console's charts.
use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};

use super::{Histogram, Observation, Outcome};
use isx_protocol::timeline::{self, COUNTS, FIGURES, Figures};
use isx_state::time::Time;

const SLOT_MS: u64 = 5_000;
const SLOTS: u64 = 120;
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

    pub(crate) fn report(&mut self, now: Time) -> timeline::Timeline {
        timeline::Timeline {
            from_ms: self.started_ms,
            to_ms: self.advance(now),
            slots: self.closed.iter().copied().collect(),
        }
    }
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

    /// Adds a timeline that arrived at `at_ms`.
    pub(crate) fn add(&mut self, added: &timeline::Timeline, at_ms: u64) {
        let timeline::Timeline {
            from_ms,
            to_ms,
            ref slots,
        } = *added;
        let clock_skew = ((at_ms as f64 - to_ms as f64) / SLOT_MS as f64).round() as i64;
        let end = to_ms / SLOT_MS;
        if at_ms == self.now_ms {
            self.end = self.end.min(end.saturating_add_signed(clock_skew));
        }
        for slot in (from_ms / SLOT_MS).max(end.saturating_sub(SLOTS))..end {
            let merged = self.slots.entry(slot.saturating_add_signed(clock_skew)).or_default();
            timeline::add(merged, slots.get(&slot).unwrap_or(&Figures::default()));
        }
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
    use isx_state::time::Span;

    #[test]
    fn nodes_with_different_clocks_merge_into_the_same_slots() {
        let mut merged = Merged::new(1_011_000);
        for (wall_ms, took_us) in [(1_000_000, 250_000), (9_000_000, 500_000)] {
            let mut timeline = Timeline::new(Time(0), wall_ms);
            for outcome in [Outcome::Ok, Outcome::Refused, Outcome::Failed] {
                timeline.add(Time(0), true, &Observation::new(took_us), outcome);
            }
            merged.add(&timeline.report(Time(0) + Span::secs(11)), 1_011_000);
            assert!(
                timeline
                    .report(Time(0) + Span::secs(605))
                    .slots
                    .values()
                    .all(|figures| *figures == Figures::default()),
                "old slots expire"
            );
        }
        let points = merged.points();
        let figures = |at: usize| json!(["at", "writes", "errors", "writeP99"].map(|name| &points[at][name]));
        assert_eq!(figures(0), json!([1_005_000, 0.8, 0.4, 500_000]));
        assert_eq!(figures(1), json!([1_010_000, 0.0, 0.0, null]));
        assert!(points[2].is_null());
    }
}
