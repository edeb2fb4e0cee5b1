//! What the tasks and threads around the driver have to tell it: one queue, one wake-up.
//!
//! The queue itself has no bound; each source does. A connection stops being read while too much of what it sent waits
//! here (`Unread`), and the disk reports once per job it was given.
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::clients::session::Session;
use super::peers::link::Link;
use super::sync::{Mutex, MutexGuard, Notify};
use crate::metrics::Outcome;
use isx_core::input::{Input, SessionId};
use isx_protocol::id::ShardId;
use isx_protocol::message::Message;
use isx_protocol::request::{Request, RequestFrame};
use isx_state::stored::LogSeq;
use isx_store::Trim;

/// Room for reports that is kept when it is not needed. Unit: reports.
const REPORTS_KEPT: usize = 1_024;

/// One thing to take in.
pub(super) enum Report {
    /// A client's stream is ready for requests.
    SessionOpened(Arc<Session>),
    /// It is gone.
    SessionClosed(SessionId),
    /// Requests that arrived together, and what each takes of its principal's share until it is answered. Unit: bytes.
    Asked {
        session: Arc<Session>,
        requests: Vec<(RequestFrame, u32)>,
    },
    /// The answers of a stream were not read and are being read now.
    Reads(Arc<Session>),
    /// The gateway has stopped retrying a request after this time.
    GaveUp(Request, Outcome, Duration),
    /// A peer is connected.
    PeerUp(Arc<Link>),
    /// That connection to it is gone.
    PeerDown(Arc<Link>),
    /// Messages that arrived together.
    Received {
        link: Arc<Link>,
        /// The peer's log is synced up to here.
        persisted: u64,
        messages: Vec<Message>,
        bytes: usize,
    },
    /// Anything that the core takes as it is.
    Input(Input),
    /// The spool's answer to the request of this session, tag and size.
    Spooled(SessionId, u64, u32, Box<isx_protocol::request::Response>),
    /// From the disk threads.
    Disk(DiskReport),
    /// A request to stop the node: gracefully, or at once.
    Stop { at_once: bool },
    /// Work for the driver's thread.
    Run(Box<dyn FnOnce(&mut super::driver::Driver) + Send>),
    /// To lane 0: the other lanes have stopped as they were asked to.
    LanesStopped,
    /// To lane 0: another lane cannot go on, so the whole node stops.
    LaneFailed(super::StopReason),
    /// A peer said that this node is no member any more.
    Removed,
    /// A peer said that this node's disk is not the one it knows.
    Refused(String),
}

/// What the disk threads report.
pub(super) enum DiskReport {
    /// The log is synced up to here.
    Persisted(LogSeq),
    /// A checkpoint is on disk.
    Checkpointed(Trim),
    /// A snapshot is installed.
    Installed(ShardId, Trim),
    /// Runs were merged; the file should be looked at anew.
    Merged,
    /// A write failed, or a thread died.
    Failed {
        /// Which file.
        what: &'static str,
        /// Why.
        why: String,
        /// There was no room.
        is_full: bool,
    },
}

/// The driver's queue.
#[derive(Default)]
pub(super) struct Inbox {
    reports: Mutex<Vec<Report>>,
    waiting: Notify,
}

impl Inbox {
    /// Adds one report. May be called from any thread.
    pub(super) fn push(&self, report: Report) {
        let mut reports = self.lock();
        reports.push(report);
        let was_empty = reports.len() == 1;
        drop(reports);
        // The driver takes everything at once, so only the first report after that has to wake it.
        if was_empty {
            self.waiting.notify_one();
        }
    }

    /// Moves everything into `into`, which is empty.
    pub(super) fn take(&self, into: &mut Vec<Report>) {
        // What a burst needed is given back.
        into.shrink_to(REPORTS_KEPT);
        std::mem::swap(&mut *self.lock(), into);
    }

    /// Until there is something to take. May return too early.
    pub(super) async fn filled(&self) {
        if self.lock().is_empty() {
            self.waiting.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Report>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime")
    }

    #[test]
    fn a_report_from_another_thread_wakes_the_driver() {
        let inbox = Arc::new(Inbox::default());
        let other = inbox.clone();
        let thread = std::thread::spawn(move || other.push(Report::Stop { at_once: false }));
        let mut taken = Vec::new();
        runtime().block_on(async {
            while taken.is_empty() {
                tokio::time::timeout(Duration::from_secs(10), inbox.filled())
                    .await
                    .expect("woken");
                inbox.take(&mut taken);
            }
        });
        assert_eq!(taken.len(), 1);
        thread.join().expect("no panic");
    }
}
