//! Waits for a state.
use std::fmt::Display;
use std::time::{Duration, Instant};

/// Ends a test that hangs. It is no bound on speed: unoptimized nodes on a busy machine stay far below it.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Paces a polling loop, and fails the test after [`PATIENCE`].
pub struct Wait(Instant);

impl Wait {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Sleeps until the next poll. `state` describes the last one for the failure message.
    pub async fn pause(&self, state: impl Display) {
        tokio::time::sleep(self.interval(state)).await;
    }

    /// Like [`Self::pause`], but blocks the thread.
    pub fn block(&self, state: impl Display) {
        std::thread::sleep(self.interval(state));
    }

    /// The interval grows, so that a long wait leaves the CPU to the nodes.
    fn interval(&self, state: impl Display) -> Duration {
        let waited = self.0.elapsed();
        assert!(waited < PATIENCE, "after {PATIENCE:?}: {state}");
        (waited / 10).clamp(Duration::from_millis(5), Duration::from_millis(250))
    }
}

pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = Wait::start();
    while !holds().await {
        wait.pause(format!("still waiting for: {what}")).await;
    }
}
