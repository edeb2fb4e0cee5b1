//! The two threads that write: one appends to the log, one writes checkpoints and installs snapshots. Neither waits for
//! the other, and the driver waits for neither.
//!
//! The log thread takes everything that has queued up since its last commit into one: batches form while the previous
//! sync is under way. A write that fails is the end of the node: what a failed sync left on disk can't be known, so it
//! must not be tried again.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::inbox::{DiskReport, Inbox, Report};
use super::machine::Machine;
use super::read_ahead::ReadAhead;
use super::telemetry::{Counters, chain, count};
use isx_protocol::id::ShardId;
use isx_state::stored::{LogBatch, LogSeq};
use isx_store::{CheckpointJob, InstallJob, LogWriter, Merged, StateWriter, Trim, WriteError};

/// Most writes that go into one commit: bounds how long the first of them waits.
const COMMIT_WRITES_MAX: usize = 1024;

/// A busy log needs no closing record, and a trickle of writes pays for at most two a second.
const CLOSE_TAIL_AFTER: Duration = Duration::from_millis(500);

/// Between two pieces of a merge, each some milliseconds of work: it takes a tenth of a core, and the log hardly feels it.
const MERGE_REST: Duration = Duration::from_millis(40);

/// For so long after a checkpoint the node counts as being under load. It is less than `CHECKPOINT_EVERY`: a trickle of writes
/// must not hold merges at their slowest pace.
const LOAD_LASTS: Duration = Duration::from_secs(20);

/// After a start the log is replayed first. Then the runs are read for their notes.
const REFILL_AFTER: Duration = Duration::from_secs(3);

/// Under load a refill waits for gets that need it.
const REFILL_LOOK_EVERY: Duration = Duration::from_millis(200);

/// Until a merge that others hold up is tried again.
const READERS_WAIT: Duration = Duration::from_secs(1);

/// How far checkpoints step back behind the node's other work. Unit: steps of niceness, 19 is the furthest.
const CHECKPOINT_NICENESS: i32 = 5;

enum LogJob {
    Append(Vec<(LogSeq, LogBatch)>),
    Trim(Trim),
}

enum StateJob {
    Checkpoint(CheckpointJob),
    Install(ShardId, InstallJob),
}

/// The driver's end of both threads.
pub(super) struct Disk {
    log: Option<Sender<LogJob>>,
    state: Option<Sender<StateJob>>,
    threads: Vec<JoinHandle<()>>,
}

impl Disk {
    /// Starts the threads.
    pub(super) fn start(
        machine: &impl Machine,
        log: LogWriter,
        state: StateWriter,
        read_ahead: Arc<ReadAhead>,
        inbox: &Arc<Inbox>,
        counters: &Arc<Counters>,
        sync_delay_ms: Arc<AtomicU64>,
    ) -> std::io::Result<Self> {
        let (log_sender, log_jobs) = channel();
        let (state_sender, state_jobs) = channel();
        let reports = Reports {
            what: "the log",
            inbox: inbox.clone(),
        };
        let (counters, state_counters) = (counters.clone(), counters.clone());
        let (machine, same_machine) = (machine.clone(), machine.clone());
        let log_thread = std::thread::Builder::new().name("isx-log".to_owned()).spawn(move || {
            reports.run(|reports| {
                write_log(
                    &machine,
                    log,
                    &read_ahead,
                    &log_jobs,
                    reports,
                    &counters,
                    &sync_delay_ms,
                )
            })
        })?;
        let reports = Reports {
            what: "the state file",
            inbox: inbox.clone(),
        };
        let state_thread = std::thread::Builder::new()
            .name("isx-checkpoint".to_owned())
            .spawn(move || {
                reports.run(|reports| write_state(&same_machine, state, &state_jobs, reports, &state_counters))
            })?;
        Ok(Self {
            log: Some(log_sender),
            state: Some(state_sender),
            threads: vec![log_thread, state_thread],
        })
    }

    /// Appends to the log; a `Persisted` follows.
    pub(super) fn append(&self, batches: Vec<(LogSeq, LogBatch)>) {
        self.log_job(LogJob::Append(batches));
    }

    /// Drops log rows that are not needed any more.
    pub(super) fn trim(&self, trim: Trim) {
        self.log_job(LogJob::Trim(trim));
    }

    /// Writes a checkpoint; a `Checkpointed` follows.
    pub(super) fn checkpoint(&self, job: CheckpointJob) {
        self.state_job(StateJob::Checkpoint(job));
    }

    /// Installs a snapshot; an `Installed` follows.
    pub(super) fn install(&self, shard: ShardId, job: InstallJob) {
        self.state_job(StateJob::Install(shard, job));
    }

    /// Lets the threads finish what they were given, and waits for them.
    pub(super) fn finish(mut self) {
        self.log = None;
        self.state = None;
        for thread in self.threads.drain(..) {
            // It has reported its panic, if any.
            let _ = thread.join();
        }
    }

    // A thread that is gone has said why in its last report.
    fn log_job(&self, job: LogJob) {
        if let Some(log) = &self.log {
            let _ = log.send(job);
        }
    }

    fn state_job(&self, job: StateJob) {
        if let Some(state) = &self.state {
            let _ = state.send(job);
        }
    }
}

fn write_log(
    machine: &impl Machine,
    mut log: LogWriter,
    read_ahead: &ReadAhead,
    jobs: &Receiver<LogJob>,
    reports: &Reports,
    counters: &Counters,
    sync_delay_ms: &AtomicU64,
) -> Result<(), WriteError> {
    let mut batches: Vec<(LogSeq, LogBatch)> = Vec::new();
    while let Some(first) = next_log_job(&mut log, jobs)? {
        let mut trims = Vec::new();
        let mut take = |job, batches: &mut Vec<_>| match job {
            LogJob::Append(more) => batches.extend(more),
            LogJob::Trim(trim) => trims.push(trim),
        };
        take(first, &mut batches);
        while batches.len() < COMMIT_WRITES_MAX
            && let Ok(next) = jobs.try_recv()
        {
            take(next, &mut batches);
        }
        for trim in trims {
            log.trim(trim)?;
        }
        if !batches.is_empty() {
            let loading = read_ahead.entries(&batches);
            let began = Instant::now();
            if let ms @ 1.. = sync_delay_ms.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(ms));
            }
            let seq = machine.append(&mut log, &batches)?;
            counters.log_sync.add(began.elapsed());
            if let Some(wait) = loading {
                wait();
            }
            batches.clear();
            count(&counters.log_commits);
            reports.push(DiskReport::Persisted(seq));
        }
    }
    Ok(())
}

/// Waits for a job; `None` when the node stops. Closes the log's tail when the node is idle or stops.
fn next_log_job(log: &mut LogWriter, jobs: &Receiver<LogJob>) -> Result<Option<LogJob>, WriteError> {
    if log.is_tail_open()
        && let Ok(job) = jobs.recv_timeout(CLOSE_TAIL_AFTER)
    {
        return Ok(Some(job));
    }
    log.close_tail()?;
    Ok(jobs.recv().ok())
}

fn write_state(
    machine: &impl Machine,
    mut state: StateWriter,
    jobs: &Receiver<StateJob>,
    reports: &Reports,
    counters: &Counters,
) -> Result<(), WriteError> {
    // No request waits for a checkpoint: it yields to the log and to requests. On Linux this is the thread's own priority.
    if let Err(error) = rustix::process::nice(CHECKPOINT_NICENESS) {
        tracing::debug!("checkpoints run at full priority: {error}");
    }
    let mut installs: VecDeque<(ShardId, InstallJob)> = VecDeque::new();
    let mut is_closed = false;
    // There may be runs to merge, after a rest.
    let mut rest = Some(MERGE_REST);
    let started = Instant::now();
    // When the last checkpoint ended, and how long after the one before it.
    let mut checkpointed: Option<(Instant, Option<Duration>)> = None;
    while !is_closed || !installs.is_empty() {
        // Between two pieces of an install a checkpoint may be written: others' memtables must not wait for it.
        let job = match rest {
            _ if !installs.is_empty() => jobs.try_recv(),
            Some(rest) => jobs.recv_timeout(rest).map_err(|error| match error {
                RecvTimeoutError::Timeout => TryRecvError::Empty,
                RecvTimeoutError::Disconnected => TryRecvError::Disconnected,
            }),
            None => jobs.recv().map_err(|_| TryRecvError::Disconnected),
        };
        match job {
            Ok(StateJob::Checkpoint(job)) => {
                let began = Instant::now();
                let trim = machine.checkpoint(&mut state, job)?;
                counters.checkpoint.add(began.elapsed());
                let every = checkpointed.map(|(last, _)| last.elapsed());
                checkpointed = Some((Instant::now(), every));
                reports.push(DiskReport::Checkpointed(trim));
                state.catch_up(|| reports.push(DiskReport::Merged))?;
            }
            Ok(StateJob::Install(shard, job)) => {
                installs.push_back((shard, job));
                continue;
            }
            Err(TryRecvError::Empty) if installs.is_empty() => {
                let is_put_off = load(checkpointed).is_some() && !state.is_refill_earned();
                let is_refilling = started.elapsed() < REFILL_AFTER || (!is_put_off && state.refill()?);
                rest = match state.merge()? {
                    Merged::Nothing => None,
                    Merged::Waits => Some(READERS_WAIT),
                    Merged::Piece => Some(state.merge_rest(MERGE_REST, load(checkpointed))),
                    Merged::Synced => {
                        reports.push(DiskReport::Merged);
                        Some(state.merge_rest(MERGE_REST, load(checkpointed)))
                    }
                };
                if is_refilling {
                    rest = Some(rest.map_or(MERGE_REST, |rest| rest.min(MERGE_REST)));
                } else if is_put_off {
                    rest = rest.or(Some(REFILL_LOOK_EVERY));
                }
                continue;
            }
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => is_closed = true,
        }
        rest = Some(state.merge_rest(MERGE_REST, load(checkpointed)));
        if let Some((shard, job)) = installs.front_mut() {
            let shard = *shard;
            if let Some(trim) = machine.install(&mut state, job)? {
                installs.pop_front();
                reports.push(DiskReport::Installed(shard, trim));
            }
        }
    }
    Ok(())
}

/// The time between checkpoints, while they come.
fn load(checkpointed: Option<(Instant, Option<Duration>)>) -> Option<Duration> {
    checkpointed.filter(|(at, _)| at.elapsed() < LOAD_LASTS)?.1
}

/// Where a thread reports, its own death included.
struct Reports {
    what: &'static str,
    inbox: Arc<Inbox>,
}

impl Reports {
    fn push(&self, report: DiskReport) {
        self.inbox.push(Report::Disk(report));
    }

    fn run(self, work: impl FnOnce(&Self) -> Result<(), WriteError>) {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&self)));
        let (why, is_full) = match outcome {
            Ok(Ok(())) => return,
            Ok(Err(error)) => (chain(&error), error.is_full()),
            Err(_) => ("the thread panicked".to_owned(), false),
        };
        let what = self.what;
        self.push(DiskReport::Failed { what, why, is_full });
    }
}
