//! Timers: expiry, the ends of reservations, and named timers.
pub mod declared;
pub mod due;
pub(crate) mod messages;
pub mod schedule;
pub mod timer;
