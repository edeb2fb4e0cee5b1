//! Transitions as log lines, and the shell's own counters.
pub(super) mod failures;
pub(super) mod health;
pub(super) mod host;
pub(super) mod samples;
pub(super) mod slow;
pub(super) mod spans;

use std::collections::VecDeque;
use std::io::IsTerminal as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::os::stderr;
use crate::config::{LogFormat, log_filter};
use crate::metrics::Histogram;
use isx_core::event::Event;
use isx_protocol::inspection::LOG_KEPT_BYTES;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What the shell counts, since start. Told in the node's status beside the core's counters.
        #[derive(Debug, Default)]
        pub(super) struct Counters {
            $($(#[$doc])* pub(super) $name: AtomicU64,)*
            /// How long writes of the log took, with their sync.
            pub(super) log_sync: Histogram,
            /// ... and checkpoints.
            pub(super) checkpoint: Histogram,
        }

        impl Counters {
            /// Those that are not zero, by name.
            pub(super) fn list(&self) -> Vec<(String, u64)> {
                let all = [$((concat!("shell.", stringify!($name)), &self.$name),)*];
                all.iter()
                    .chain(&[("shell.log_lines_dropped", &stderr::DROPPED)])
                    .map(|(name, count)| (String::from(*name), count.load(Ordering::Relaxed)))
                    .filter(|(_, count)| *count > 0)
                    .collect()
            }
        }
    };
}

counters! {
    /// Connections that were let in.
    connections,
    /// Handshakes that failed: no isx, no certificate of ours, too slow.
    handshakes_failed,
    /// First packets that were dropped unread: there were more than are looked at.
    first_packets_dropped,
    /// Callers that were sent a token, to come back with it.
    retries,
    /// Connections turned away because there were too many.
    connections_shed,
    /// Hellos that were refused: other cluster, other version, an id that was not proven.
    hellos_refused,
    /// Connections closed because what came in was no frame or no message.
    garbage,
    /// Connections closed because a frame was too long.
    frames_oversize,
    /// Connections closed because answers were not read.
    readers_shed,
    /// Requests refused because their principal has its share of this node in hand.
    requests_refused_busy,
    /// Requests that waited for their turn for longer than their caller waits.
    requests_too_late,
    /// Streams refused because their principal has its share of them.
    streams_refused,
    /// Answers to reads that were dropped because their principal does not read.
    answers_dropped,
    /// Requests by callers without a certificate that were not `Join`.
    nobody_refused,
    /// Messages to peers that were not connected.
    messages_unsent,
    /// Messages dropped because a peer took them too slowly.
    messages_shed,
    /// Answers that left too late for their lease.
    leases_missed,
    /// Rounds of the driver: wait, step, settle, drain.
    rounds,
    /// Commits of the log.
    log_commits,
    /// Times that this node's certificate was renewed.
    certificates_renewed,
    /// Times that it was to be and was not.
    renewals_failed,
    /// Connections closed because the certificate that they were made with had ended.
    connections_ended,
    /// Times that certificate files were read again because they had changed.
    certificates_reread,
    /// Snapshots that arrived damaged or were cut short.
    snapshots_failed,
    /// Times that a copy here stood for election.
    elections,
    /// Spans that did not reach the collector.
    spans_dropped,
}

/// Sends log lines of this process to standard error. Only the first call counts. `level` was checked with the
/// configuration. Logging waits for the reader unless [`stderr::start_queue`] was called.
pub fn log_to_stderr(format: LogFormat, level: &str) {
    let filter = log_filter(level).unwrap_or_else(|_| Targets::new().with_default(LevelFilter::INFO));
    let filtered = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(Kept(Level::INFO))
        .with_target(false);
    // systemd sets it when standard error is its journal.
    let in_journal = std::env::var_os("JOURNAL_STREAM").is_some() && !std::io::stderr().is_terminal();
    let is_json = match format {
        LogFormat::Auto => in_journal,
        LogFormat::Human => false,
        LogFormat::Json => true,
    };
    // Fails if the process has set one already: a test, or a program that runs nodes inside.
    let _ = if is_json {
        filtered.with(lines.json().flatten_event(true)).try_init()
    } else {
        let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        filtered.with(lines.with_ansi(colours)).try_init()
    };
}

/// The latest lines of the log, for `isxctl doctor --bundle`.
static LATEST: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// Standard error, with a copy in [`LATEST`].
struct Kept(Level);

impl MakeWriter<'_> for Kept {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0)
    }

    fn make_writer_for(&self, event: &tracing::Metadata<'_>) -> Self {
        Self(*event.level())
    }
}

impl std::io::Write for Kept {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
        latest.extend(line);
        let over = latest.len().saturating_sub(LOG_KEPT_BYTES);
        latest.drain(..over);
        drop(latest);
        let priority = match self.0 {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        stderr::write_with_priority(priority, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The whole lines among those that are kept.
pub(super) fn latest_lines() -> String {
    let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    let is_cut = latest.len() == LOG_KEPT_BYTES;
    let text = String::from_utf8_lossy(latest.make_contiguous());
    text.split_inclusive('\n').skip(is_cut.into()).collect()
}

/// How many lines one cause may write in [`QUIET_MS`]. Unit: lines.
const LINES_MAX: u64 = 10;
/// See [`LINES_MAX`]. Unit: ms.
const QUIET_MS: u64 = 10_000;

/// Bounds the lines that one place in the program writes about what others do: they can do it as often as they like.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    /// Start of the period, since the process's first line. Unit: ms.
    began_ms: AtomicU64,
    /// Lines of the period that were wanted.
    wanted: AtomicU64,
}

impl Limiter {
    pub(super) const fn new() -> Self {
        Self {
            began_ms: AtomicU64::new(0),
            wanted: AtomicU64::new(0),
        }
    }

    /// Whether one more line may be written now, and how many were not in the period before it.
    pub(super) fn admit(&self) -> Option<u64> {
        static FIRST: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
        self.admit_at(FIRST.elapsed().as_millis() as u64)
    }

    fn admit_at(&self, now_ms: u64) -> Option<u64> {
        let began = self.began_ms.load(Ordering::Relaxed);
        if now_ms >= began + QUIET_MS
            && self
                .began_ms
                .compare_exchange(began, now_ms, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        {
            let wanted = self.wanted.swap(1, Ordering::Relaxed);
            return Some(wanted.saturating_sub(LINES_MAX));
        }
        let wanted = self.wanted.fetch_add(1, Ordering::Relaxed);
        (wanted < LINES_MAX).then_some(0)
    }
}

/// A log line about what an outside caller did: at most [`LINES_MAX`] of each place in [`QUIET_MS`], and the next one says how
/// many there would have been.
macro_rules! limited {
    ($level:ident, $($what:tt)*) => {{
        static LIMITER: $crate::shell::telemetry::Limiter = $crate::shell::telemetry::Limiter::new();
        match LIMITER.admit() {
            None => {}
            Some(0) => tracing::$level!($($what)*),
            Some(unwritten) => tracing::$level!(unwritten, $($what)*),
        }
    }};
}
pub(super) use limited;

/// Counts one.
pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Tells one transition.
pub(super) fn tell(event: &Event) {
    match event {
        Event::Role { shard, term, role, .. } => {
            tracing::info!(event = "role", %shard, term, role, "{event}");
        }
        Event::Audited(entry) => {
            let from = entry.from.map(|from| from.to_string()).unwrap_or_default();
            let outcome = entry.to_string();
            let line = |unwritten: u64| {
                tracing::info!(
                    event = "audit",
                    who = entry.who,
                    role = ?entry.role,
                    from,
                    call = entry.call,
                    about = entry.about,
                    outcome,
                    times = entry.times,
                    unwritten,
                    "{event}"
                );
            };
            // What is done is told each time; refusals cost a caller nothing, so their lines are bounded.
            match entry.error {
                None => line(0),
                Some(_) => {
                    static REFUSALS: Limiter = Limiter::new();
                    if let Some(unwritten) = REFUSALS.admit() {
                        line(unwritten);
                    }
                }
            }
        }
        Event::Split { left, right } => {
            tracing::info!(event = "split", left = %left.id, right = %right.id, "{event}");
        }
        Event::Changed { shard } => tracing::info!(event = "replicas", shard = %shard.id, "{event}"),
        Event::Sealed { shard, into } => tracing::info!(event = "frozen", %shard, %into, "{event}"),
        Event::Frozen { shard, for_ms } => tracing::info!(event = "held", %shard, for_ms, "{event}"),
        Event::BackAndForth { shard, from, to } => {
            tracing::warn!(event = "back_and_forth", %shard, %from, %to, "{event}")
        }
        Event::Traced(span) => {
            let [trace, id, parent] = [
                format!("{:032x}", span.parent.trace),
                format!("{:016x}", span.id),
                format!("{:016x}", span.parent.span),
            ];
            limited!(
                info,
                event = "span",
                trace,
                id,
                parent,
                failed = span.is_error,
                "{event}"
            );
        }
        Event::Unsealed { shard } => tracing::info!(event = "thawed", %shard, "{event}"),
        Event::Merged { left, right } => tracing::info!(event = "merged", left = %left.id, %right, "{event}"),
        Event::Destroyed { shard, replica, why } => {
            tracing::info!(event = "destroyed", %shard, %replica, why, "{event}");
        }
        Event::Stalled { shard } => tracing::warn!(event = "stalled", %shard, "{event}"),
        Event::SnapshotStarted { shard, to, index } => {
            tracing::info!(event = "snapshot-started", %shard, %to, index, "{event}");
        }
        Event::SnapshotInstalled { shard, index, rows } => {
            tracing::info!(event = "snapshot-installed", %shard, index, rows, "{event}");
        }
        Event::ReplicaCreated { shard, replica } => {
            tracing::info!(event = "replica-created", %shard, %replica, "{event}");
        }
        // The network can make as many of these as it likes; the core counts them.
        Event::Dropped { from, why } => tracing::debug!(event = "dropped", %from, why, "{event}"),
        Event::Peer { node, alive } => tracing::info!(event = "peer", %node, alive, "{event}"),
        Event::Registered { node } => tracing::info!(event = "registered", %node, "{event}"),
        Event::Message { .. } | Event::Parked { .. } | Event::IndexPending { .. } => {
            tracing::trace!(event = "message", "{event}")
        }
        Event::Refused { node, why } => tracing::error!(event = "refused", %node, why, "{event}"),
        Event::EntryBlocked {
            shard,
            replica,
            index,
            why,
            ..
        } => tracing::error!(event = "entry-blocked", %shard, %replica, index, why, "{event}"),
        Event::EntrySkipped { shard, index } => tracing::warn!(event = "entry-skipped", %shard, index, "{event}"),
        Event::Damage { shard, replica, why } => {
            tracing::error!(event = "damage", %shard, %replica, why, "{event}");
        }
        Event::Differs { shard, index, .. } => tracing::error!(event = "differs", %shard, index, "{event}"),
        Event::Quarantined { shard, replica } => {
            tracing::error!(event = "quarantined", %shard, %replica, "{event}");
        }
        Event::DiskSpeed { sync, slow_for } => {
            let (sync_ms, is_slow) = (sync.as_millis(), slow_for.is_none());
            tracing::warn!(event = "disk-speed", sync_ms, is_slow, "{event}");
        }
        Event::DiskPressure { refusing } => tracing::warn!(event = "disk-pressure", refusing, "{event}"),
    }
}

/// An error with its causes in one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_cause_writes_few_lines_and_says_how_many_are_missing() {
        let limiter = Limiter::new();
        let written = (0..100_000).filter(|n| limiter.admit_at(n / 100).is_some()).count();
        assert_eq!(written as u64, LINES_MAX);
        assert_eq!(limiter.admit_at(QUIET_MS), Some(100_000 - LINES_MAX));
        assert_eq!(limiter.admit_at(QUIET_MS + 1), Some(0));
        assert_eq!(limiter.admit_at(3 * QUIET_MS), Some(0));
    }
}
