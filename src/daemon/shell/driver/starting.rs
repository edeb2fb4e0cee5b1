//! Keeps the rounds of a starting node short, and tells the service manager and the log how far it has applied its logs. The node serves
//! meanwhile.
use std::time::{Duration, Instant};

use super::super::os::notify::Notifier;
use isx_core::node::Node;
use isx_state::limits::TURN_WORK_MAX;

const TELL_EVERY: Duration = Duration::from_millis(250);
/// After a reboot each row comes from the disk, and a whole turn would take a third of a second. A round aims at this.
const ROUND: Duration = Duration::from_millis(10);
const TURN_WORK_MIN: u64 = TURN_WORK_MAX / 24;

/// A start whose logs are not applied yet.
pub(super) struct Replay {
    began: Instant,
    told: Instant,
    /// Peers wait for at most this long.
    longest_round: Duration,
    /// What the next round may apply.
    turn_work: u64,
}

impl Replay {
    pub(super) fn new(node: &mut Node) -> Self {
        for finding in node.recovery_findings() {
            tracing::warn!(event = "recovery", "{finding}");
        }
        node.set_turn_work(TURN_WORK_MIN);
        let now = Instant::now();
        Self {
            began: now,
            told: now,
            longest_round: Duration::ZERO,
            turn_work: TURN_WORK_MIN,
        }
    }

    /// Notes a round of the driver. Returns whether the replay is over.
    pub(super) fn ends_with(&mut self, round: Duration, node: &mut Node, notifier: &Notifier) -> bool {
        self.longest_round = self.longest_round.max(round);
        let left = node.entries_left();
        self.turn_work = next_turn_work(self.turn_work, round);
        node.set_turn_work(if left == 0 { TURN_WORK_MAX } else { self.turn_work });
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
fn next_turn_work(work: u64, took: Duration) -> u64 {
    let factor = ROUND.div_duration_f64(took).min(1.25);
    ((work as f64 * factor) as u64).clamp(TURN_WORK_MIN, TURN_WORK_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_stay_short_on_any_disk_and_are_full_on_a_quick_one() {
        for ns_per_unit in [0, 1, 12, 50] {
            let took = |work| Duration::from_nanos(ns_per_unit * work);
            let turns = std::iter::successors(Some(TURN_WORK_MIN), |&work| Some(next_turn_work(work, took(work))));
            let largest = turns.take(20).max().expect("there are turns");
            assert!(took(largest) <= ROUND, "{ns_per_unit}: {largest}");
            assert!(largest == TURN_WORK_MAX || took(largest) > ROUND / 2);
        }
    }
}
