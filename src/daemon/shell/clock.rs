//! The clocks that the core is told.
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use isx_core::time::{Clock, Time};

/// Both clocks now. The monotonic one counts while the machine sleeps: a lease that slept through its end is over.
pub(super) fn now() -> Clock {
    #[cfg(test)]
    if let Some(clock) = super::tests::observer::clock() {
        return clock;
    }
    let wall = clock_gettime(ClockId::Realtime);
    Clock {
        now: monotonic(),
        wall_ms: (wall.tv_sec as u64).saturating_mul(1000) + wall.tv_nsec as u64 / 1_000_000,
    }
}

/// The monotonic one only.
pub(super) fn monotonic() -> Time {
    #[cfg(test)]
    if let Some(clock) = super::tests::observer::clock() {
        return clock.now;
    }
    let boot = clock_gettime(ClockId::Boottime);
    Time((boot.tv_sec as u64).saturating_mul(1_000_000_000) + boot.tv_nsec as u64)
}

/// The wall clock. Unit: ms since 1970.
pub(super) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as u64
}
