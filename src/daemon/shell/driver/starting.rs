//! Tells the service manager and the log how far a starting node has applied its logs. The node serves meanwhile.
use std::time::{Duration, Instant};

use super::super::notify::Notifier;
use isx_core::node::Node;

const TELL_EVERY: Duration = Duration::from_millis(250);

/// A start whose logs are not applied yet.
pub(super) struct Replay {
    began: Instant,
    told: Instant,
    /// Peers wait for at most this long.
    longest_round: Duration,
}

impl Replay {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            began: now,
            told: now,
            longest_round: Duration::ZERO,
        }
    }

    /// Notes a round of the driver. Returns whether the replay is over.
    pub(super) fn ends_with(&mut self, round: Duration, node: &Node, notifier: &Notifier) -> bool {
        self.longest_round = self.longest_round.max(round);
        let left = node.entries_left();
        if left == 0 {
            notifier.status("serving");
            let (took, longest) = (self.began.elapsed().as_millis(), self.longest_round.as_millis());
            tracing::info!("the log is replayed after {took} ms; the longest round took {longest} ms");
        } else if self.told.elapsed() >= TELL_EVERY {
            self.told = Instant::now();
            notifier.status(&format!("serving; replaying the log, {left} entries left"));
        }
        left == 0
    }
}
