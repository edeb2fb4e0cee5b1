//! Tells a running handler that its result is no longer wanted.
use tokio::sync::watch;

/// Set when the call was cancelled, its deadline has passed, or the worker has lost its lease. A handler may then stop early.
#[derive(Debug, Clone, Default)]
pub struct Cancellation(watch::Sender<bool>);

impl Cancellation {
    /// Whether it is set.
    pub fn is_cancelled(&self) -> bool {
        *self.0.borrow()
    }

    /// Completes when it is set.
    pub async fn cancelled(&self) {
        let _ = self.0.subscribe().wait_for(|&is_set| is_set).await;
    }

    /// Sets it, for a unit test. This does not cancel the call.
    pub fn cancel(&self) {
        self.0.send_replace(true);
    }
}

impl PartialEq for Cancellation {
    fn eq(&self, other: &Self) -> bool {
        self.is_cancelled() == other.is_cancelled()
    }
}

impl Eq for Cancellation {}
