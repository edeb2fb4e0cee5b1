//! The latest slow requests, and where their time went.
use std::collections::VecDeque;

use isx_protocol::inspection::{SLOW_KEPT, SlowRequest};
use isx_state::stored::LogSeq;
use isx_state::time::{Span, Time};

/// Log writes whose times are kept: seconds of them at any rate. Unit: writes.
const WRITES_KEPT: usize = 4_096;

/// Slow requests, and the log writes that they may have waited for.
#[derive(Default)]
pub(in crate::shell) struct Slow {
    requests: VecDeque<SlowRequest>,
    /// When each was handed to the log's thread, and when it was reported as synced.
    writes: VecDeque<(LogSeq, Time, Option<Time>)>,
}

impl Slow {
    /// Log writes up to `seq` are handed to the disk.
    pub(in crate::shell) fn given(&mut self, seq: LogSeq, now: Time) {
        if self.writes.len() == WRITES_KEPT {
            self.writes.pop_front();
        }
        self.writes.push_back((seq, now, None));
    }

    /// Log writes up to `seq` are synced.
    pub(in crate::shell) fn synced(&mut self, seq: LogSeq, now: Time) {
        let open = self
            .writes
            .iter_mut()
            .rev()
            .take_while(|(_, _, synced)| synced.is_none());
        open.filter(|(given, ..)| *given <= seq)
            .for_each(|(_, _, synced)| *synced = Some(now));
    }

    /// How long the log write took that holds a write which the core took at `served`.
    pub(in crate::shell) fn disk_time(&self, served: Time, now: Time) -> Span {
        let next = self.writes.partition_point(|(_, given, _)| *given < served);
        self.writes
            .get(next)
            .map_or(Span(0), |(_, given, synced)| synced.unwrap_or(now).since(*given))
    }

    pub(in crate::shell) fn add(&mut self, request: SlowRequest) {
        if self.requests.len() == SLOW_KEPT {
            // The fastest of the oldest goes, so that a flood of barely slow requests hides no stall.
            let older = self.requests.iter().take(OLDEST).enumerate();
            let stale =
                older.min_by_key(|(_, old)| (request.wall_ms.saturating_sub(old.wall_ms) < FRESH_MS, old.total_us()));
            self.requests.remove(stale.map_or(0, |(at, _)| at));
        }
        self.requests.push_back(request);
    }

    /// Oldest first.
    pub(in crate::shell) fn all(&self) -> Vec<SlowRequest> {
        self.requests.iter().cloned().collect()
    }
}

/// Under overload every request is slow, and each looks through so many. Unit: requests.
const OLDEST: usize = 32;
/// An older request goes first, however slow it was. Unit: ms.
const FRESH_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_for_the_first_log_write_behind_it() {
        let mut slow = Slow::default();
        [(1, 10), (2, 20), (3, 30)]
            .into_iter()
            .for_each(|(seq, at)| slow.given(LogSeq(seq), Time(at)));
        slow.synced(LogSeq(2), Time(100));
        let took = [5, 20, 21, 31].map(|served| slow.disk_time(Time(served), Time(200)).0);
        assert_eq!(took, [90, 80, 170, 0]);
    }
}
