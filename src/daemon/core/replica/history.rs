//! Decides when a leader [trims](isx_state::history::trim) its shard's history, and proposes what each step finds.
use isx_protocol::id::RequestId;
use isx_protocol::quota::{HistorySample, HistoryUsage};
use isx_state::command::Command;
use isx_state::history::trim::{Limits, Pass};
use isx_state::history::{HistoryCommand, HistoryTrim};
use isx_state::rows::{State, StateError};
use isx_state::time::{Clock, Time};

use super::Replica;
use super::cleanup::{INTERVAL_MS_MAX, PROPOSAL_TIMEOUT};
use crate::waiting::{Waiter, Waiting};

/// A pass starts when the oldest row is overdue by this fraction of the retention.
const OVERDUE_FRACTION: u64 = 4;
/// A pass samples about so many rows.
const SAMPLED_ROWS: u64 = 256;
/// A time changes by up to this much on its way to the wall clock and back. Unit: ms.
const CLOCK_JITTER_MS: u64 = 1_000;
/// An idle shard with history logs its time at most this often, and at least every [`INTERVAL_MS_MAX`]. Unit: ms.
const CLOCK_INTERVAL_MS_MIN: u64 = 60_000;

/// What a shard's service allows beyond the retention that the shard itself stores.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HistoryBounds {
    /// See [`isx_protocol::quota::QuotaStatus::history_cuts`].
    pub(crate) cut_ms: Option<u64>,
    /// The wall clock. Unit: ms since 1970.
    pub(crate) wall_ms: u64,
    /// Unit: bytes.
    pub(crate) entity_bytes: u64,
}

/// It starts anew with each term and each epoch.
#[derive(Debug, Default)]
pub(super) struct Trimming {
    /// The running pass, and the revision of the history that its next step relies on.
    pass: Option<(Pass, u64)>,
    /// The log index of the last proposal, at the earliest.
    proposed: u64,
    /// What the last complete pass left: [`Pass::oldest_ms`], and the size of the history.
    last: Option<(u64, u64)>,
    /// That pass's [`Pass::sample`].
    sample: HistorySample,
    /// When the leader first looked at the history.
    since: Option<Time>,
    /// A restart loses the time since the last log entry. Without such entries, the rows of an idle shard might never expire.
    must_log_time: bool,
}

impl Trimming {
    pub(super) fn is_running(&self) -> bool {
        self.pass.is_some() || self.must_log_time
    }
}

impl Replica {
    pub(super) fn plan_trim(&mut self, bounds: HistoryBounds, now: Time) {
        let Some(&history) = self.retained().filter(|history| history.bytes > 0) else {
            self.cleanup
                .trimming
                .iter_mut()
                .for_each(|trimming| trimming.must_log_time = false);
            return;
        };
        let ((now_ms, unlogged), is_behind) = (self.clock_now(now), self.is_behind_its_term());
        let trimming = self.cleanup.trimming.get_or_insert_default();
        let cut_ms = bounds
            .cut_ms
            .map(|cut_ms| (now_ms + cut_ms).saturating_sub(bounds.wall_ms));
        let slack_ms = history.keep_ms / OVERDUE_FRACTION;
        let waited_ms = now.since(*trimming.since.get_or_insert(now)).as_millis();
        let has_old_rows = match trimming.last {
            Some((oldest_ms, _)) => {
                // The cut cannot pass the end of the sample, which a new pass renews.
                let holds_up = |cut_ms: u64| oldest_ms < cut_ms || trimming.sample.until_ms <= cut_ms + CLOCK_JITTER_MS;
                now_ms.saturating_sub(oldest_ms) >= history.keep_ms + slack_ms || cut_ms.is_some_and(holds_up)
            }
            None => cut_ms.is_some() || waited_ms >= slack_ms.min(INTERVAL_MS_MAX),
        };
        let left_bytes = trimming.last.map_or(0, |(_, bytes)| bytes);
        let may_have_large_entity = history.bytes > bounds.entity_bytes.max(left_bytes + bounds.entity_bytes / 4);
        let interval_ms = (slack_ms / 2).clamp(CLOCK_INTERVAL_MS_MIN, INTERVAL_MS_MAX);
        trimming.must_log_time = unlogged.as_millis() >= interval_ms;
        if trimming.pass.is_none() && !is_behind && (has_old_rows || may_have_large_entity) {
            let limits = Limits {
                age_ms: history.keep_ms,
                cut_ms: cut_ms.unwrap_or(0),
                sample_bytes: history.bytes / SAMPLED_ROWS,
                entity_bytes: bounds.entity_bytes,
            };
            trimming.pass = Some((Pass::new(&self.state.shard.range, limits, now_ms), history.revision));
        }
    }

    /// Does one step of the running pass.
    pub(super) fn trim(&mut self, clock: Clock, state: &dyn State) -> Result<(), StateError> {
        let Some(trimming) = self.cleanup.trimming.as_deref() else {
            return Ok(());
        };
        let Some(&history) = self.retained().filter(|_| !self.is_to_apply(trimming.proposed)) else {
            return Ok(());
        };
        let mut shard_clock = self.clock.clone();
        shard_clock.advance(self.clock_now(clock.now).1.as_millis());
        let (epoch, next_index) = (self.shard.epoch, self.last_index() + 1);
        let trimming = self.cleanup.trimming.get_or_insert_default();
        if std::mem::take(&mut trimming.must_log_time) {
            trimming.proposed = next_index;
            self.propose_history(
                HistoryCommand::Trim(HistoryTrim::default()),
                clock.now + PROPOSAL_TIMEOUT,
            );
            return Ok(());
        }
        // After a new setting, an erase or a lost proposal, the pass starts again.
        let Some((mut pass, _)) = (trimming.pass.take()).filter(|&(_, revision)| revision == history.revision) else {
            return Ok(());
        };
        if pass.is_finished() {
            (trimming.last, trimming.sample) = (Some((pass.oldest_ms, history.bytes)), pass.sample);
            return Ok(());
        }
        let mut trim = pass.step(&shard_clock, state)?;
        trimming.pass = Some((pass, history.revision + u64::from(!trim.rows.is_empty())));
        if !trim.rows.is_empty() {
            (trim.valid_for, trimming.proposed) = ((epoch, history.revision), next_index);
            self.propose_history(HistoryCommand::Trim(trim), clock.now + PROPOSAL_TIMEOUT);
        }
        Ok(())
    }

    pub(crate) fn propose_history(&mut self, command: HistoryCommand, deadline: Time) {
        let waiting = Waiting {
            waiter: Waiter::Own,
            deadline,
            id: RequestId(0),
        };
        self.propose(Command::History(command), waiting);
        self.uncount_request();
    }

    /// The last pass's sample, by the wall clock. `None` until a pass has ended.
    pub(crate) fn history_sample(&self, clock: Clock) -> Option<HistorySample> {
        let sample = &self
            .cleanup
            .trimming
            .as_ref()
            .filter(|trimming| trimming.last.is_some())?
            .sample;
        let now_ms = self.clock_now(clock.now).0;
        let wall = |ms: u64| (clock.wall_ms + ms).saturating_sub(now_ms);
        Some(HistorySample {
            until_ms: wall(sample.until_ms),
            rows: sample.rows.iter().map(|&(ms, bytes)| (wall(ms), bytes)).collect(),
        })
    }

    /// What a leader reports to the directory.
    pub(crate) fn history_usage(&self, clock: Clock) -> HistoryUsage {
        let (history, mut usage) = (self.retained().copied().unwrap_or_default(), HistoryUsage::default());
        (usage.setting, usage.bytes) = (history.setting, history.bytes);
        usage.reaches_ms = self.history_reach_ms(clock.wall_ms);
        usage.is_shortened = history.is_shortened && usage.reaches_ms == history.since_ms;
        let last = self.cleanup.trimming.as_ref().and_then(|trimming| trimming.last);
        usage.age_ms = match last {
            _ if history.bytes == 0 => 0,
            Some((oldest_ms, _)) => self.clock_now(clock.now).0.saturating_sub(oldest_ms),
            None => clock.wall_ms.saturating_sub(usage.reaches_ms),
        };
        usage
    }
}
