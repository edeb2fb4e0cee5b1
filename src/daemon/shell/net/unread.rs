//! How much waits between the reader of a connection and the driver.
use std::sync::atomic::Ordering;

use crate::shell::sync::{AtomicUsize, Notify};

/// How much of what a connection sent waits for the driver. Its reader stops while that is too much.
#[derive(Debug)]
pub(in crate::shell) struct Unread {
    held: AtomicUsize,
    limit: usize,
    room: Notify,
}

impl Unread {
    /// Nothing yet; at most about `limit`.
    pub(in crate::shell) fn new(limit: usize) -> Self {
        Self {
            held: AtomicUsize::new(0),
            limit,
            room: Notify::new(),
        }
    }

    /// Counts in.
    pub(in crate::shell) fn add(&self, amount: usize) {
        self.held.fetch_add(amount, Ordering::Relaxed);
    }

    /// How much is held.
    pub(in crate::shell) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Counts out.
    pub(in crate::shell) fn sub(&self, amount: usize) {
        let before = self.held.fetch_sub(amount, Ordering::Relaxed);
        debug_assert!(before >= amount, "{amount} are counted out, and {before} were in");
        if before > self.limit && before - amount <= self.limit {
            self.room.notify_one();
        }
    }

    /// Until there is room. For the one task that adds.
    pub(in crate::shell) async fn has_room(&self) {
        while self.held.load(Ordering::Relaxed) > self.limit {
            self.room.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime")
    }

    #[test]
    fn a_reader_waits_until_the_driver_has_caught_up() {
        runtime().block_on(async {
            let unread = Unread::new(10);
            unread.add(25);
            tokio::join!(
                tokio::time::timeout(Duration::from_secs(10), unread.has_room()),
                async {
                    unread.sub(10);
                    tokio::task::yield_now().await;
                    unread.sub(10);
                }
            )
            .0
            .expect("room at last");
        });
    }
}
