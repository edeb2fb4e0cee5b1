//! Follows the shards of one stream and writes its events. Each shard has its own long poll, so an unavailable one does not stop the others.
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::layout::Layout;
use super::shared::{Batch, Outcome};
use crate::http::Node;
use crate::http::body::{Held, Piece};
use isx_protocol::change::{CHANGES_MAX, CHANGES_WAIT_MS_MAX, Cursor};
use isx_protocol::error::{Class, WireError};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{ChangeContent, Request};

/// How long a poll waits for changes. Only the next poll shows that an idle leader has lost its quorum.
const WAIT_MS: u32 = 5_000;
/// A stream of many shards waits so long for each, which bounds what it costs while idle.
const WAIT_MS_PER_SHARD: u32 = 100;
/// How much longer the answer may take.
const ANSWER_MS: u32 = 5_000;
/// Polls under way for one reader. With more shards than this, polls do not wait, and repeat after [`TURN`].
const POLLS_MAX: usize = 4_096;
/// Further polls for shards that may have a backlog. Their answers are large.
const BACKLOG_POLLS_MAX: usize = 8;
const TURN: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longer than a normal election.
const STALLED_AFTER: Duration = Duration::from_secs(3);
/// Proxies close silent connections.
const COMMENT_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Feed<N> {
    node: N,
    cursor: Cursor,
    layout: Layout,
    layout_loaded: Instant,
    documents: Documents,
    reader: mpsc::Sender<Piece>,
    /// Dropped when the stream begins: every shard has answered, or one has stalled.
    opening: Option<oneshot::Sender<()>>,
    /// Ranges whose next poll waits for that. An earlier id would not cover the other shards.
    ready: Vec<KeyRange>,
    polls: JoinSet<Polled>,
    permits: Arc<Semaphore>,
    backlog_permits: Arc<Semaphore>,
    range_count: usize,
    last_id: String,
    /// The starts of the ranges that have stalled.
    stalled: BTreeSet<Position>,
}

/// Which documents a stream carries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Documents {
    /// A change has its document while that is the current one.
    IfCurrent,
    /// Leaves out changes whose document has been replaced. The change that replaced it follows.
    Latest,
    /// Each change has its document, and its predecessor if that is retained.
    Both,
}

/// How far the reader has come in one range.
#[derive(Clone, Copy)]
enum Progress {
    Behind,
    CaughtUp,
    Failing { since: Instant, pause: Duration },
}

struct Polled {
    range: KeyRange,
    /// Since when a good answer has been due.
    due: Instant,
    outcome: Outcome,
    held: Held,
    /// Bounds the answers that wait for a slow reader.
    _permit: OwnedSemaphorePermit,
}

/// The reader has left, or has been sent a final error.
pub(super) struct Ended;

pub(super) fn poll_request(cursor: &Cursor, range: &KeyRange, documents: Documents, wait_ms: u32) -> Request {
    let (ranges, limit) = (cursor.since(range), CHANGES_MAX);
    let content = match documents {
        Documents::Both => ChangeContent::Versions,
        Documents::IfCurrent | Documents::Latest => ChangeContent::Documents,
    };
    Request::Changes {
        ranges,
        limit,
        content,
        wait_ms,
    }
}

impl<N: Node> Feed<N> {
    pub(super) fn new(
        node: N,
        cursor: Cursor,
        layout: Layout,
        documents: Documents,
        reader: mpsc::Sender<Piece>,
        opening: oneshot::Sender<()>,
    ) -> Self {
        Self {
            node,
            cursor,
            layout,
            layout_loaded: Instant::now(),
            documents,
            reader,
            opening: Some(opening),
            ready: Vec::new(),
            polls: JoinSet::new(),
            permits: Arc::new(Semaphore::new(POLLS_MAX)),
            backlog_permits: Arc::new(Semaphore::new(BACKLOG_POLLS_MAX)),
            range_count: 0,
            last_id: String::new(),
            stalled: BTreeSet::new(),
        }
    }

    pub(super) async fn run(mut self, first: Arc<Batch>) -> Result<Infallible, Ended> {
        let ranges = self.layout.divide(self.cursor.scope());
        self.range_count = ranges.len();
        self.publish(&first, None).await?;
        drop(first);
        for range in ranges {
            self.poll(range, Progress::Behind);
        }
        let mut comment_due = Instant::now() + COMMENT_EVERY;
        loop {
            match timeout_at(comment_due, self.polls.join_next()).await {
                Ok(Some(Ok(polled))) => self.handle(polled).await?,
                // A poll has panicked. The reader reconnects with its last id.
                Ok(_) => return Err(Ended),
                Err(_) => {}
            }
            if Instant::now() >= comment_due {
                self.keep_alive().await?;
                comment_due = Instant::now() + COMMENT_EVERY;
            }
        }
    }

    fn poll(&mut self, range: KeyRange, progress: Progress) {
        if self.opening.is_some() && self.cursor.since(&range).iter().all(|since| since.after.is_some()) {
            return self.ready.push(range);
        }
        let (permits, pause, wait_ms) = match progress {
            Progress::Behind => (&self.backlog_permits, Duration::ZERO, 0),
            Progress::CaughtUp if self.range_count <= POLLS_MAX => (
                &self.permits,
                Duration::ZERO,
                (self.range_count as u32 * WAIT_MS_PER_SHARD).clamp(WAIT_MS, CHANGES_WAIT_MS_MAX),
            ),
            Progress::CaughtUp => (&self.permits, TURN, 0),
            Progress::Failing { pause, .. } => (&self.permits, pause, 0),
        };
        let request = poll_request(&self.cursor, &range, self.documents, wait_ms);
        let (node, permits) = (self.node.clone(), permits.clone());
        self.polls.spawn(async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            let permit = permits.acquire_owned().await.expect("the semaphore is never closed");
            let due = match progress {
                Progress::Failing { since, .. } => since,
                _ => Instant::now() + Duration::from_millis(wait_ms.into()),
            };
            let (outcome, held) = if wait_ms == 0 {
                let (response, held) = node.ask(request, ANSWER_MS).await;
                (Batch::of(response), held)
            } else {
                match node.feeds().wait(&node, request, wait_ms + ANSWER_MS).await {
                    Ok((batch, held)) => (Ok(batch), held),
                    Err(error) => (Err(error), None),
                }
            };
            Polled {
                range,
                due: due.min(Instant::now()),
                outcome,
                held,
                _permit: permit,
            }
        });
    }

    async fn handle(&mut self, polled: Polled) -> Result<(), Ended> {
        let error = match polled.outcome {
            Ok(batch) => match self.cursor.check_generation(&batch.changed) {
                Ok(()) => return self.advance(polled.range, &batch, polled.held).await,
                Err(error) => error,
            },
            Err(error) => error,
        };
        if !matches!(error.class(), Class::Retry | Class::Unknown) {
            self.send(notice("error", &error), None).await?;
            return Err(Ended);
        }
        let has_stalled = polled.due.elapsed() >= STALLED_AFTER;
        if has_stalled && self.stalled.insert(polled.range.start.clone()) && self.stalled.len() == 1 {
            self.begin();
            self.send(notice("stalled", &error), None).await?;
        }
        let pause =
            Duration::from_millis(error.retry_after_ms.into()).max(if has_stalled { TURN } else { RETRY_PAUSE });
        self.poll(
            polled.range,
            Progress::Failing {
                since: polled.due,
                pause,
            },
        );
        Ok(())
    }

    /// Publishes a shard's answer and polls it again.
    async fn advance(&mut self, mut range: KeyRange, batch: &Batch, held: Held) -> Result<(), Ended> {
        let answer = &batch.changed;
        if self.stalled.remove(&range.start) && self.stalled.is_empty() {
            self.send("event: resumed\ndata: {}\n\n".to_owned(), None).await?;
        }
        if range.start < answer.shard.end && answer.shard.end < range.end {
            // The shard has split.
            let start = answer.shard.end.clone();
            let end = std::mem::replace(&mut range.end, start.clone());
            self.range_count += 1;
            self.poll(KeyRange { start, end }, Progress::Behind);
        }
        let is_new_shard = self.layout.lacks(&answer.shard, self.cursor.scope());
        let has_all = answer.is_all && answer.range.end >= range.end;
        self.publish(batch, held).await?;
        if is_new_shard && self.layout_loaded.elapsed() >= TURN {
            self.layout.load(&self.node, range.service()).await;
            self.layout_loaded = Instant::now();
        }
        self.poll(range, if has_all { Progress::CaughtUp } else { Progress::Behind });
        Ok(())
    }

    async fn publish(&mut self, batch: &Batch, held: Held) -> Result<(), Ended> {
        let wanted = batch.events().filter(|(change, _)| {
            self.cursor.wants(change)
                && (self.documents != Documents::Latest || change.deleted || change.document.is_some())
        });
        let events: Vec<&str> = wanted.map(|(_, event)| event).collect();
        let was_incomplete = self.opening.is_some() || self.cursor.has_unread();
        self.cursor.took(&batch.changed);
        let completes = was_incomplete && !self.cursor.has_unread();
        if events.is_empty() && !completes {
            return Ok(());
        }
        self.begin();
        self.last_id = self.layout.id(&self.node, &self.cursor);
        // The id covers the whole batch, so only its last event has one.
        let text = format!("{}id: {}\n\n", events.join("\n"), self.last_id);
        self.send(text, held).await
    }

    /// Also renews the id of a quiet stream, which would otherwise fall behind reclaimed entities.
    async fn keep_alive(&mut self) -> Result<(), Ended> {
        let id = self.layout.id(&self.node, &self.cursor);
        if self.last_id.is_empty() || self.last_id == id {
            return self.send(":\n\n".to_owned(), None).await;
        }
        self.last_id = id;
        self.send(format!(":\n\nid: {}\n\n", self.last_id), None).await
    }

    fn begin(&mut self) {
        self.opening = None;
        for range in std::mem::take(&mut self.ready) {
            self.poll(range, Progress::Behind);
        }
    }

    async fn send(&mut self, text: String, held: Held) -> Result<(), Ended> {
        self.reader.send((text.into(), held)).await.map_err(|_| Ended)
    }
}

fn notice(kind: &str, error: &WireError) -> String {
    let data = json!({"code": error.code.to_string(), "detail": error.text});
    format!("event: {kind}\ndata: {data}\n\n")
}
