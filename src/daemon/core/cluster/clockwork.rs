//! When ticks, reports and other periodic work are due.
use isx_state::limits::{ELECTION_TICKS_MIN, HEARTBEAT_TICKS, REPORT_EVERY, TICK};
use isx_state::time::{Span, Time};

/// When what has to be done now and then was last done.
#[derive(Debug)]
pub(crate) struct Clockwork {
    pub(crate) last_tick: Time,
    pub(crate) last_report: Time,
    pub(crate) last_expiry: Time,
    pub(crate) last_count: Time,
    /// The others should hear at once.
    pub(crate) is_report_wanted: bool,
}

impl Clockwork {
    pub(crate) fn new(now: Time) -> Self {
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
    pub(crate) fn is_report_wanted(&mut self) -> bool {
        std::mem::take(&mut self.is_report_wanted)
    }

    /// When Raft's clocks move next.
    pub(crate) fn next_tick(&self) -> Time {
        self.last_tick + TICK
    }

    /// How many ticks Raft's clocks move on now.
    pub(crate) fn take_ticks(&mut self, now: Time) -> u64 {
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
    pub(crate) fn begins_report(&mut self, now: Time) -> bool {
        is_due(&mut self.last_report, REPORT_EVERY, now)
    }
}

/// Whether something is due that is done so often, and was `last` done then. It counts as done now.
pub(crate) fn is_due(last: &mut Time, every: Span, now: Time) -> bool {
    let is_due = now.since(*last) >= every;
    if is_due {
        *last = now;
    }
    is_due
}

/// Ticks that are made up for after a stall.
pub(crate) const TICKS_AT_ONCE: u64 = 4;
const _: () = assert!(TICKS_AT_ONCE as usize + HEARTBEAT_TICKS < ELECTION_TICKS_MIN);
pub(crate) const EXPIRE_EVERY: Span = Span::millis(250);
pub(crate) const COUNT_EVERY: Span = Span::secs(2);
