//! Findings for handlers whose messages cannot proceed.
use super::{Found, Severity};
use crate::Survey;
use crate::command;
use crate::text::counted;
use isx_protocol::inbox::HandlerStats;
use isx_protocol::observation::reason;

pub const NO_WORKER: &str = "NO_WORKER";
pub const PARKED: &str = "HANDLER_PARKED";
pub const START_A_WORKER: &str = "start a worker for this handler";

/// A few retries take less. Unit: ms.
const FAILING_MS: u64 = 60_000;

pub fn lacks_worker(stats: &HandlerStats) -> bool {
    stats.waiting > 0 && !stats.has_worker
}

fn amount(cluster: &Survey, stats: &HandlerStats, count: u64, word: &str) -> String {
    let bound = if cluster.is_complete(stats) { "" } else { "at least " };
    format!("{bound}{}", counted(count as usize, word))
}

pub fn no_worker(cluster: &Survey, stats: &HandlerStats) -> String {
    format!(
        "no worker for {}, which has {}",
        stats.name,
        amount(cluster, stats, stats.waiting, "waiting message")
    )
}

pub(super) fn look(cluster: &Survey, found: &mut Found) {
    for stats in cluster.handlers.merged() {
        if lacks_worker(&stats) {
            let since_ms = stats
                .oldest_ms
                .map(|queued_ms| cluster.as_of_ms.saturating_sub(queued_ms));
            found.add(
                NO_WORKER,
                Severity::Warn,
                since_ms,
                no_worker(cluster, &stats),
                START_A_WORKER,
            );
        }
        // A worker that never answers fails too, when its lease expires.
        if let (Some(queued_ms), Some((key, error))) = (stats.oldest_ms, &stats.last_error)
            && let waited_ms @ FAILING_MS.. = cluster.as_of_ms.saturating_sub(queued_ms)
            && error.wall_ms >= queued_ms
            && stats.has_worker
            && stats.parked == 0
        {
            let what = format!(
                "{} has late messages; its last error, at {key}, was: {}",
                stats.name,
                reason(&error.text)
            );
            let next = command!("isxctl why {}", format!("{}/{key}", stats.name.service));
            found.add("HANDLER_FAILING", Severity::Warn, Some(waited_ms), what, next);
        }
        if stats.parked > 0 {
            let what = format!(
                "{} has {}",
                stats.name,
                amount(cluster, &stats, stats.parked, "parked message")
            );
            found.add(
                PARKED,
                Severity::Warn,
                None,
                what,
                command!("isxctl handler parked {}", stats.name),
            );
        }
    }
}
