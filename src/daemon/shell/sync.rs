//! The primitives of the code that `tests/interleavings.rs` checks. Unit tests get wrappers that loom can schedule.
#[cfg(not(test))]
pub(super) use {
    std::sync::atomic::AtomicUsize,
    std::sync::{Mutex, MutexGuard},
    tokio::sync::Notify,
};

#[cfg(test)]
pub(super) use super::tests::primitives::{AtomicUsize, Mutex, MutexGuard, Notify};
