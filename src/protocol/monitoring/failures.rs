//! The last error of each task that keeps failing. A node and the commands that run as services each keep one register, and
//! `isxctl health` quotes it.
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::observation::reason;

/// A task that has not failed again for so long has ended. Unit: ms.
const FORGET_AFTER_MS: u64 = 60_000;

/// A series of failed attempts. Times are in ms since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Continues "cannot".
    pub task: String,
    pub error: String,
    pub first_ms: u64,
    pub last_ms: u64,
}

#[derive(Debug, Default)]
pub struct Failures(Mutex<BTreeMap<String, Failure>>);

impl Failures {
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Failure>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the error is new, and so worth a line in a log.
    pub fn failed(&self, task: &str, error: &str, now_ms: u64) -> bool {
        let mut all = self.lock();
        all.retain(|_, failure| failure.is_current(now_ms));
        let before = all.remove(task);
        let failure = Failure {
            task: task.to_owned(),
            error: reason(error),
            first_ms: before.as_ref().map_or(now_ms, |before| before.first_ms),
            last_ms: now_ms,
        };
        let is_new = before.is_none_or(|before| before.error != failure.error);
        all.insert(task.to_owned(), failure);
        is_new
    }

    /// Returns whether the task had been failing.
    pub fn succeeded(&self, task: &str) -> bool {
        self.lock().remove(task).is_some()
    }

    pub fn current(&self, now_ms: u64) -> Vec<Failure> {
        let all = self.lock();
        all.values()
            .filter(|failure| failure.is_current(now_ms))
            .cloned()
            .collect()
    }
}

impl Failure {
    fn is_current(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_ms) < FORGET_AFTER_MS
    }

    /// From the first failure to the last. Unit: ms.
    pub fn lasted_ms(&self) -> u64 {
        self.last_ms.saturating_sub(self.first_ms)
    }
}

/// The task of a node that reads its configuration file again, as a restart would.
pub const LOAD_CONFIGURATION: &str = "load its configuration, so it would not start again";

pub const CONNECT_TO: &str = "connect to ";

/// The task of a node that dials a peer.
pub fn connect_to(peer: crate::id::NodeId) -> String {
    format!("{CONNECT_TO}{peer}")
}

#[test]
fn a_series_keeps_its_start_and_its_last_error_until_it_succeeds_or_ends() {
    let failures = Failures::new();
    let news = [("a", 1), ("a", 2), ("b", 9)].map(|(error, now_ms)| failures.failed("x", error, now_ms));
    assert_eq!(news, [true, false, true]);
    let current = failures.current(10);
    assert_eq!((&*current[0].error, current[0].lasted_ms()), ("b", 8));
    assert_eq!(failures.current(9 + FORGET_AFTER_MS), []);
    assert!(failures.succeeded("x") && failures.current(10).is_empty());
}
