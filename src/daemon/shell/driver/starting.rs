//! Keeps the rounds of a starting node short, and tells the service manager and the log how far it has applied its logs. The node serves
//! meanwhile.
use std::time::{Duration, Instant};

use super::super::os::notify::Notifier;
use isx_core::node::Node;
use isx_state::limits::TURN_BYTES_MAX;

const TELL_EVERY: Duration = Duration::from_millis(250);
/// After a reboot each row comes from the disk, and a whole turn would take a third of a second. A round aims at this.
const ROUND: Duration = Duration::from_millis(10);
/// Unit: bytes.
const TURN_BYTES_MIN: usize = 4 << 10;

/// A start whose logs are not applied yet.
pub(super) struct Replay {
    began: Instant,
    told: Instant,
    /// Peers wait for at most this long.
    longest_round: Duration,
    /// What the next round may apply. Unit: bytes.
    turn_bytes: usize,
}

impl Replay {
    pub(super) fn new(node: &mut Node) -> Self {
        for finding in node.recovery_findings() {
            tracing::warn!(event = "recovery", "{finding}");
        }
        node.set_turn_bytes(TURN_BYTES_MIN);
        let now = Instant::now();
        Self {
            began: now,
            told: now,
            longest_round: Duration::ZERO,
            turn_bytes: TURN_BYTES_MIN,
        }
    }

    /// Notes a round of the driver. Returns whether the replay is over.
    pub(super) fn ends_with(&mut self, round: Duration, node: &mut Node, notifier: &Notifier) -> bool {
        self.longest_round = self.longest_round.max(round);
        let left = node.entries_left();
        self.turn_bytes = next_turn_bytes(self.turn_bytes, round);
        node.set_turn_bytes(if left == 0 { TURN_BYTES_MAX } else { self.turn_bytes });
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

/// It grows slowly: a quick round may have had only rows that were in memory.
fn next_turn_bytes(bytes: usize, took: Duration) -> usize {
    let factor = ROUND.div_duration_f64(took).min(1.25);
    ((bytes as f64 * factor) as usize).clamp(TURN_BYTES_MIN, TURN_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_stay_short_on_any_disk_and_are_full_on_a_quick_one() {
        for ns_per_byte in [0, 50, 500, 2_000] {
            let took = |bytes| Duration::from_nanos(ns_per_byte * bytes as u64);
            let turns = std::iter::successors(Some(TURN_BYTES_MIN), |&bytes| Some(next_turn_bytes(bytes, took(bytes))));
            let largest = turns.take(20).max().expect("there are turns");
            assert!(took(largest) <= ROUND, "{ns_per_byte}: {largest}");
            assert!(largest == TURN_BYTES_MAX || took(largest) > ROUND / 2);
        }
    }
}
