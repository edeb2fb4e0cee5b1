//! One stream of a client: what it has in hand, and the answers that wait to be sent.
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use bytes::BytesMut;

use super::accounts::Account;
use crate::shell::gateway::access::Fingerprint;
use crate::shell::inbox::{Inbox, Report};
use crate::shell::net::unread::Unread;
use crate::shell::net::wire::Close;
use crate::shell::peers::link::response_bytes;
use crate::shell::sync::{AtomicUsize, Mutex, MutexGuard, Notify};
use crate::shell::telemetry::{Counters, count, limited};
use isx_core::input::SessionId;
use isx_core::shares::{Held, SHARE_RETRY_MS};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::message::Principal;
use isx_protocol::previous::Dialect;
use isx_protocol::request::{Response, ResponseFrame};
use isx_protocol::shard_map::RouteHint;
use isx_security::tls::{CertificateFacts, facts_of_peer};

/// While more than this of a session's requests waits for its turn, no more are read: reading and decoding ahead would take
/// the thread's time from others. Unit: bytes.
const UNREAD_BYTES_MAX: usize = 128 << 10;
/// While more than this waits for a client to read it, nothing more is done for this session. Unit: bytes.
pub(in crate::shell) const UNSENT_BYTES_PAUSE: usize = 1 << 20;
/// Answers that wait for a client to read them. What is under way when the session pauses comes on top, so this is far
/// above; a client that lets more gather is disconnected. Unit: bytes.
const UNSENT_BYTES_MAX: usize = 16 << 20;
// One answer of the greatest length is no reason to send its reader away.
const _: () = assert!(UNSENT_BYTES_PAUSE + codec::FRAME_BYTES_MAX < UNSENT_BYTES_MAX);
/// An answer that is larger is not kept for a caller who does not read and is over its share. Unit: bytes.
const SMALL_ANSWER_BYTES: usize = 4 << 10;
/// Memory of an empty buffer that is kept. Unit: bytes.
const BUFFER_KEPT: usize = 64 << 10;

/// One stream of a client.
pub(in crate::shell) struct Session {
    pub(in crate::shell) id: SessionId,
    pub(in crate::shell) principal: Principal,
    /// What its principal holds.
    pub(in crate::shell) account: Arc<Account>,
    /// Requests without an answer.
    pub(in crate::shell) in_hand: Unread,
    /// Bytes of requests that wait for their turn; its principal's account has them until they are answered.
    pub(in crate::shell) unread: Unread,
    pub(in crate::shell) dialect: Dialect,
    /// Refusals for which it asked too much at a time, and that its reader has not paused for yet.
    refused: AtomicUsize,
    /// Over HTTP: the leader that the latest answer named, or 0.
    leader: AtomicU64,
    answers: Mutex<Answers>,
    wake: Notify,
    line: Line,
    /// The certificate of a caller over QUIC.
    pub(in crate::shell) fingerprint: Option<Fingerprint>,
    lanes: std::sync::Mutex<OpenLanes>,
}

/// Lane 0 has every session, and another lane has it from its first request there.
#[derive(Default)]
struct OpenLanes {
    others: Vec<Arc<Inbox>>,
    is_closed: bool,
    /// The drivers that have let go of it.
    released: usize,
}

/// What the answers of a session leave by.
pub(in crate::shell) enum Line {
    /// A stream of a QUIC connection.
    Quic(quinn::Connection),
    /// A connection of the HTTP gateway.
    Http,
}

#[derive(Default)]
struct Answers {
    buffer: BytesMut,
    /// In the buffer, or with the writer. Unit: bytes.
    kept: usize,
    closed: bool,
    /// The session's requests stand still because its answers are not read.
    stalled: bool,
}

impl Answers {
    /// Checks that what waits is counted. Debug builds call it whenever that changes.
    fn check(&self) -> Result<(), String> {
        let waiting = self.buffer.len();
        match waiting <= self.kept {
            true => Ok(()),
            false => Err(format!(
                "{waiting} bytes of answers wait, and {} are counted",
                self.kept
            )),
        }
    }
}

/// What became of an answer.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::shell) enum Appended {
    /// First in the buffer: the writer must be woken when the batch is complete.
    First,
    /// Behind others.
    Behind,
    /// The client is gone, or was sent away because it does not read.
    Dropped,
}

impl Session {
    /// Of a stream whose holder may have so many requests in hand.
    pub(in crate::shell) fn new(
        id: SessionId,
        principal: Principal,
        account: Arc<Account>,
        in_hand_max: usize,
        line: Line,
    ) -> Self {
        let role = principal.role;
        Self {
            id,
            principal,
            account,
            dialect: Dialect::default(),
            refused: AtomicUsize::new(0),
            leader: AtomicU64::new(0),
            in_hand: Unread::new(in_hand_max),
            unread: Unread::new(UNREAD_BYTES_MAX),
            answers: Mutex::default(),
            wake: Notify::new(),
            fingerprint: match &line {
                Line::Quic(connection) => Fingerprint::of_peer(role, connection),
                Line::Http => None,
            },
            line,
            lanes: Default::default(),
        }
    }

    /// Tells a lane other than lane 0 of the session, unless it knows. Returns false if the session is closed.
    pub(in crate::shell) fn open_in(self: &Arc<Self>, inbox: &Arc<Inbox>) -> bool {
        let mut lanes = self.lanes();
        if !lanes.is_closed && !lanes.others.iter().any(|known| Arc::ptr_eq(known, inbox)) {
            lanes.others.push(inbox.clone());
            inbox.push(Report::SessionOpened(self.clone()));
        }
        !lanes.is_closed
    }

    /// Tells all its lanes that its answers are being read again. `first` is the inbox of lane 0.
    pub(in crate::shell) fn report_reads(self: &Arc<Self>, first: &Arc<Inbox>) {
        for inbox in self.lanes().others.iter().chain([first]) {
            inbox.push(Report::Reads(self.clone()));
        }
    }

    /// Tells all its lanes that it has ended. `first` is the inbox of lane 0.
    pub(in crate::shell) fn report_closed(&self, first: &Arc<Inbox>) {
        let mut lanes = self.lanes();
        lanes.is_closed = true;
        for inbox in lanes.others.iter().chain([first]) {
            inbox.push(Report::SessionClosed(self.id));
        }
    }

    /// A driver will give no more answers. The last one returns the stream and the unanswered requests to the account.
    pub(in crate::shell) fn release(&self) {
        let mut lanes = self.lanes();
        lanes.released += 1;
        if lanes.released > lanes.others.len() {
            self.account.give(Held::Requests, self.in_hand.held());
            self.account.give(Held::Streams, 1);
        }
    }

    fn lanes(&self) -> std::sync::MutexGuard<'_, OpenLanes> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the hint to send with an answer. The gateway needs only the leader, so it is spared decoding the shard's descriptor.
    pub(in crate::shell) fn pass_hint(&self, hint: Option<Box<RouteHint>>) -> Option<Box<RouteHint>> {
        let Line::Http = self.line else { return hint };
        let leader = hint.and_then(|hint| hint.leader).map_or(0, |(_, node)| node.0);
        self.leader.store(leader, Ordering::Relaxed);
        None
    }

    /// The leader that the latest request over HTTP was forwarded to.
    pub(in crate::shell) fn take_leader(&self) -> Option<NodeId> {
        Some(NodeId(self.leader.swap(0, Ordering::Relaxed))).filter(|node| node.0 != 0)
    }

    /// Adds answers to what is sent next.
    pub(in crate::shell) fn answer(&self, counters: &Counters, frames: &[ResponseFrame]) -> Appended {
        self.in_hand.sub(frames.len());
        self.account.give(Held::Requests, frames.len());
        let mut answers = self.lock();
        if answers.closed {
            return Appended::Dropped;
        }
        let (was_empty, mut frames) = (answers.buffer.is_empty(), frames.iter());
        while frames.len() > 0 && answers.buffer.len() <= UNSENT_BYTES_MAX {
            // Small answers are counted together. A large one is counted before the next is judged by the account.
            let before = answers.buffer.len();
            while answers.buffer.len() - before <= SMALL_ANSWER_BYTES
                && let Some(frame) = frames.next()
            {
                self.encode(counters, frame, &mut answers.buffer);
            }
            self.account.add(Held::AnswerBytes, answers.buffer.len() - before);
            answers.kept += answers.buffer.len() - before;
        }
        debug_assert_eq!(answers.check(), Ok(()), "for {}", self.principal.name);
        if answers.buffer.len() > UNSENT_BYTES_MAX {
            answers.closed = true;
            answers.buffer = BytesMut::new();
            self.read_on(&mut answers, usize::MAX);
            drop(answers);
            count(&counters.readers_shed);
            limited!(
                warn,
                session = self.id.0,
                name = self.principal.name,
                "a client does not read its answers: disconnected"
            );
            match &self.line {
                Line::Quic(connection) => connection.close(
                    Close::SlowReader.code(),
                    b"answers are not read; nothing more is kept for you",
                ),
                // The task that matches its answers to its requests finds it closed.
                Line::Http => self.flush(),
            }
            return Appended::Dropped;
        }
        if was_empty { Appended::First } else { Appended::Behind }
    }

    /// Appends an answer, or the error that takes its place.
    fn encode(&self, counters: &Counters, frame: &ResponseFrame, buffer: &mut BytesMut) {
        if matches!(&frame.response, Response::Error(error) if error.code == Code::Busy) {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        let before = buffer.len();
        let about = response_bytes(&frame.response);
        if before == 0 && about > BUFFER_KEPT {
            // As large as it has to be: one that grows by doubling takes up to twice as much as is counted.
            *buffer = BytesMut::with_capacity(about + about / 16);
        }
        if let Err(error) = self.dialect.write_response(frame, buffer) {
            // The core bounds its answers; one that is over is its mistake, and the client must not wait for it.
            limited!(
                error,
                session = self.id.0,
                tag = frame.tag,
                "an answer can't be sent: {error}"
            );
            let instead = ResponseFrame {
                tag: frame.tag,
                response: Response::Error(WireError::new(
                    Code::Internal,
                    format!("the answer can't be sent: {error}"),
                )),
                hint: None,
            };
            self.dialect
                .write_response(&instead, buffer)
                .expect("a short error fits");
        }
        let is_large = buffer.len() - before > SMALL_ANSWER_BYTES;
        let is_committed = matches!(frame.response, Response::Committed(_));
        if is_large && (is_committed || can_be_asked_again(&frame.response)) && self.account.is_over(Held::AnswerBytes)
        {
            // It can be asked again, and no caller reads at the moment.
            count(&counters.answers_dropped);
            buffer.truncate(before);
            self.refused.fetch_add(1, Ordering::Relaxed);
            let instead = ResponseFrame {
                tag: frame.tag,
                response: Response::Error(match is_committed {
                    // The write is done, and a retry returns its document.
                    true => WireError::new(Code::OutcomeUnknown, answers_unread().text),
                    false => answers_unread(),
                }),
                hint: None,
            };
            self.dialect
                .write_response(&instead, buffer)
                .expect("a short error fits");
        }
    }

    /// A caller that asks again at once after a refusal is not heard at once, whichever part of the node refused.
    pub(in crate::shell) async fn pause_for_refusals(&self) {
        let refused = self.refused.swap(0, Ordering::Relaxed);
        if refused > 0 {
            tokio::time::sleep(self.account.pause_for(refused, Instant::now())).await;
        }
    }

    /// Whether more may be done for it: its answers are being read. Where not, `Report::Reads` follows.
    pub(in crate::shell) fn may_go_on(&self) -> bool {
        let mut answers = self.lock();
        let waits = answers.kept;
        if waits == 0 || answers.closed {
            return true;
        }
        let may = waits < UNSENT_BYTES_PAUSE && !self.account.is_over(Held::AnswerBytes);
        if !may {
            answers.stalled = true;
        }
        may
    }

    /// So many bytes of answers do not wait here any more.
    fn read_on(&self, answers: &mut Answers, bytes: usize) {
        let bytes = bytes.min(answers.kept);
        answers.kept -= bytes;
        debug_assert_eq!(answers.check(), Ok(()), "for {}", self.principal.name);
        self.account.give(Held::AnswerBytes, bytes);
    }

    /// For the writer: the answers that have gathered, and whether no more will come.
    pub(in crate::shell) fn take_answers(&self) -> (BytesMut, bool) {
        let mut answers = self.lock();
        let chunk = answers.buffer.split();
        if answers.buffer.capacity() > BUFFER_KEPT || chunk.len() > BUFFER_KEPT {
            answers.buffer = BytesMut::new();
        }
        (chunk, answers.closed)
    }

    /// For the writer: so many bytes are sent. Returns whether requests stood still for that.
    pub(in crate::shell) fn sent(&self, bytes: usize) -> bool {
        let mut answers = self.lock();
        self.read_on(&mut answers, bytes);
        std::mem::take(&mut answers.stalled)
    }

    /// For the writer: until there may be answers to send.
    pub(in crate::shell) async fn filled(&self) {
        self.wake.notified().await;
    }

    /// No caller reads its answers any more: what waits is dropped. Returns whether requests stood still for that.
    #[must_use]
    pub(in crate::shell) fn drop_answers(&self) -> bool {
        let mut answers = self.lock();
        answers.closed = true;
        answers.buffer = BytesMut::new();
        self.read_on(&mut answers, usize::MAX);
        std::mem::take(&mut answers.stalled)
    }

    /// No request comes any more: the writer sends what has gathered, and ends.
    pub(in crate::shell) fn close(&self) {
        self.lock().closed = true;
        self.flush();
    }

    /// Lets the writer send what has gathered.
    pub(in crate::shell) fn flush(&self) {
        self.wake.notify_one();
    }

    /// What the certificate that its holder proved itself by says; `None` where there is none.
    pub(in crate::shell) fn certificate(&self) -> Option<CertificateFacts> {
        match &self.line {
            Line::Quic(connection) => facts_of_peer(connection),
            // Nothing that is asked over HTTP depends on it.
            Line::Http => None,
        }
    }

    pub(in crate::shell) fn is_http(&self) -> bool {
        matches!(self.line, Line::Http)
    }

    /// Whether its answers reach no caller any more.
    pub(in crate::shell) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Whether answers wait for the writer.
    pub(in crate::shell) fn has_answers(&self) -> bool {
        let answers = self.lock();
        !answers.closed && !answers.buffer.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The refusal of what has a large answer, while too many answers are not read.
pub(in crate::shell) fn answers_unread() -> WireError {
    let text = "too many bytes of answers to this certificate wait to be read. Read them, then ask again";
    let mut error = WireError::new(Code::Busy, text);
    error.retry_after_ms = SHARE_RETRY_MS;
    error
}

/// Whether an answer may be dropped: it is data that was read, and nothing was changed.
fn can_be_asked_again(response: &Response) -> bool {
    matches!(
        response,
        Response::Entity(_)
            | Response::Listed { .. }
            | Response::Changed(_)
            | Response::History(_)
            | Response::Retained(_)
            | Response::Reservations(_)
            | Response::Ledger(_)
            | Response::Map(_)
            | Response::Routes(_)
            | Response::Status(_)
            | Response::Samples(_)
            | Response::Inspected(_)
            | Response::Indexes(_)
// Every step can be repeated.
| Response::Backup(_)
            | Response::Rebuild { .. }
            | Response::Ops(_)
            | Response::Pair(_)
            | Response::Children(_)
            | Response::Activities(_)
            | Response::ActivitiesListed { .. }
    ) || matches!(response, Response::Job(answer) if !matches!(**answer, isx_protocol::job::JobResponse::Job(..)))
}
