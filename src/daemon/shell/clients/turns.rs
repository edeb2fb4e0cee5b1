//! Turns at being read: how much of what a principal has sent is decoded between two rounds of the core.
//!
//! Readers run on the core's thread, one after the other. A client with thousands of requests on dozens of streams would have all
//! of them decoded before any other principal's next one: each of its readers takes its turn, however short. So a principal's readers
//! have one budget together, which each round of the core fills up again; a reader that finds it spent waits for that.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

/// What a permit stands for. Unit: bytes.
const PERMIT_BYTES: usize = 128;
/// What a principal has in one round while others are there: some 300 requests, decoded in a tenth of a millisecond. Unit: permits.
const SHARED: usize = 256;
/// ... and while it is alone.
const ALONE: usize = 8_192;
/// Longer than any round: one that waited for so long is read in any case.
const WAIT_MAX: Duration = Duration::from_millis(20);

const SHORT_BODY_BYTES: usize = 4 << 10;

/// One principal's budget.
#[derive(Debug)]
pub(in crate::shell) struct Turns {
    left: Semaphore,
    /// Whether it is in the list of those that are to be filled up.
    is_spent: AtomicBool,
    spent: Spent,
    /// Held by the long HTTP body that is next.
    long_body: tokio::sync::Mutex<()>,
}

/// Budgets that are not full.
pub(in crate::shell) type Spent = Arc<Mutex<Vec<Arc<Turns>>>>;

impl Turns {
    pub(in crate::shell) fn new(spent: &Spent) -> Arc<Self> {
        Arc::new(Self {
            left: Semaphore::new(SHARED),
            is_spent: AtomicBool::new(false),
            spent: spent.clone(),
            long_body: Default::default(),
        })
    }

    /// Waits until an HTTP body may be parsed. JSON costs much more than a frame, so between two long ones the thread serves all else.
    pub(in crate::shell) async fn take_for_body(&self, bytes: usize) {
        if bytes > SHORT_BODY_BYTES {
            let _next = self.long_body.lock().await;
            tokio::task::yield_now().await;
        }
    }

    /// Waits until so many bytes of the principal's may be decoded.
    pub(in crate::shell) async fn take(self: &Arc<Self>, bytes: usize) {
        let permits = (bytes / PERMIT_BYTES).clamp(1, SHARED) as u32;
        if !self.is_spent.swap(true, Ordering::Relaxed) {
            self.spent
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(self.clone());
        }
        if let Ok(Ok(taken)) = timeout(WAIT_MAX, self.left.acquire_many(permits)).await {
            taken.forget();
        }
    }
}

/// A round is over: every principal may be read again.
pub(in crate::shell) fn fill_up(spent: &Spent, is_alone: bool) {
    let full = if is_alone { ALONE } else { SHARED };
    let mut spent = spent.lock().unwrap_or_else(PoisonError::into_inner);
    spent.retain(|turns| {
        match turns.left.available_permits() {
            left if left < full => turns.left.add_permits(full - left),
            left => {
                turns.left.forget_permits(left - full);
            }
        }
        // Some may have gone to those who waited.
        let is_full = turns.left.available_permits() >= full;
        turns.is_spent.store(!is_full, Ordering::Relaxed);
        !is_full
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_principals_streams_have_one_budget_and_another_has_its_own() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let spent = Spent::default();
            let (greedy, good) = (Turns::new(&spent), Turns::new(&spent));
            let read = |turns: &Arc<Turns>| {
                let turns = turns.clone();
                tokio::spawn(async move { turns.take(32 << 10).await })
            };
            let streams: Vec<_> = (0..4).map(|_| read(&greedy)).collect();
            tokio::task::yield_now().await;
            let done =
                |streams: &[tokio::task::JoinHandle<()>]| streams.iter().filter(|stream| stream.is_finished()).count();
            assert_eq!(done(&streams), 1);
            read(&good).await.expect("its own budget");
            fill_up(&spent, false);
            tokio::task::yield_now().await;
            assert_eq!(done(&streams), 2, "the next in turn, and no more");
            fill_up(&spent, true);
            tokio::task::yield_now().await;
            assert_eq!(done(&streams), 4, "alone it is not held back");
            // Even without a refill, no reader waits for ever.
            for _ in 0..34 {
                greedy.take(32 << 10).await;
            }
        });
    }
}
