//! The clocks that the core is told.
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use rustix::time::{ClockId, clock_gettime};

use isx_state::time::{Clock, Time};

/// Both clocks now. The monotonic one counts while the machine sleeps: a lease that slept through its end is over.
pub(in crate::shell) fn now() -> Clock {
    #[cfg(test)]
    if let Some(clock) = crate::shell::tests::observer::clock() {
        return clock;
    }
    Clock {
        now: monotonic(),
        wall_ms: now_ms(),
    }
}

/// The monotonic one only.
pub(in crate::shell) fn monotonic() -> Time {
    #[cfg(test)]
    if let Some(clock) = crate::shell::tests::observer::clock() {
        return clock.now;
    }
    let boot = clock_gettime(ClockId::Boottime);
    Time((boot.tv_sec as u64).saturating_mul(1_000_000_000) + boot.tv_nsec as u64 + SKIPPED_NS.load(Ordering::Relaxed))
}

/// The wall clock. Unit: ms since 1970.
pub(in crate::shell) fn now_ms() -> u64 {
    let wall = clock_gettime(ClockId::Realtime);
    let ms = (wall.tv_sec.max(0) as u64).saturating_mul(1000) + wall.tv_nsec as u64 / 1_000_000;
    ms.saturating_add_signed(AHEAD_MS.load(Ordering::Relaxed))
}

/// See [`set_ahead`].
static AHEAD_MS: AtomicI64 = AtomicI64::new(0);

/// A fault for local clusters: this process reads its wall clock so much ahead. Unit: ms.
pub(in crate::shell) fn set_ahead(ms: i64) {
    AHEAD_MS.store(ms, Ordering::Relaxed);
}

/// See [`skip`].
static SKIPPED_NS: AtomicU64 = AtomicU64::new(0);

/// For a development cluster: moves the monotonic clock ahead, as if the machine had slept.
pub(in crate::shell) fn skip(span: isx_state::time::Span) {
    SKIPPED_NS.fetch_add(span.0, Ordering::Relaxed);
}
