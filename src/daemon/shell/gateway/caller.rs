//! The requests of one session over HTTP. Its answers are frames in the session's buffer, and [`deliver`] takes them to the requests that wait.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, HeaderName, HeaderValue};
use hyper::{Request as HttpRequest, Response as HttpResponse, StatusCode};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use crate::http::{self, Body, Held as Kept, Node, Problem};
use crate::metrics::Outcome;
use crate::shell::Shared;
use crate::shell::clients::accounts::Holding;
use crate::shell::clients::hand_in;
use crate::shell::clients::session::Session;
use crate::shell::inbox::Report;
use crate::shell::telemetry::{chain, limited};
use isx_core::shares::Held;
use isx_protocol::codec::{self, CodecError};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::message::Principal;
use isx_protocol::request::{Request, RequestFrame, Response, ResponseFrame};
use isx_protocol::trace::TraceSpan;

/// A body has to arrive within this.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// What is still taken of a body that was refused. Unit: bytes.
const UNWANTED_BYTES_MAX: usize = 8 << 20;
/// ... and for how long.
const UNWANTED_TIMEOUT: Duration = Duration::from_secs(2);
/// The node answers within the time of a request. If it should not, no caller waits for ever.
const GRACE: Duration = Duration::from_secs(5);
/// What a request takes beside its document, about. Unit: bytes.
const REQUEST_BYTES: usize = 128;
/// Names the node that a request was forwarded to.
const LEADER: HeaderName = HeaderName::from_static("isx-leader");

/// Nothing more is read from this connection behind the answer.
pub(super) fn last(mut answer: HttpResponse<Body>) -> HttpResponse<Body> {
    let close = HeaderValue::from_static("close");
    answer.headers_mut().insert(CONNECTION, close);
    answer
}

/// A principal on one connection.
pub(super) struct Caller {
    shared: Arc<Shared>,
    session: Arc<Session>,
    /// Who waits for which answer.
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<(Response, Kept)>>>,
    next: AtomicU64,
}

impl Caller {
    /// Tells the driver of a new session.
    pub(super) fn open(shared: Arc<Shared>, session: Arc<Session>) -> Arc<Self> {
        shared.inbox.push(Report::SessionOpened(session.clone()));
        Arc::new(Self {
            shared,
            session,
            waiting: Mutex::default(),
            next: AtomicU64::new(1),
        })
    }

    /// Ends the session, which removes its stalled requests too.
    pub(super) fn close(&self) {
        let _ = self.session.drop_answers();
        self.session.report_closed(&self.shared.inbox);
    }

    pub(super) async fn answer(self: Arc<Self>, request: HttpRequest<Incoming>) -> HttpResponse<Body> {
        let (head, mut body) = request.into_parts();
        let mut holding = Holding::new(&self.session.account, Held::Frames);
        let bytes_max = http::body_bytes_max(&head.uri);
        let is_unsent = awaits_continue(&head.headers) && body.size_hint().lower() > bytes_max as u64;
        let read = read(&mut body, bytes_max, &mut holding).await;
        let is_whole = read.is_ok();
        if !is_whole && !is_unsent {
            discard(&mut body).await;
        }
        self.session
            .account
            .turns
            .take_for_body(read.as_ref().map_or(0, Bytes::len))
            .await;
        let first = self.next.load(Ordering::Relaxed);
        let mut answer = http::answer(&self, &head, read).await;
        // After several questions, the leader may be that of another entity.
        if let Some(leader) = self.session.take_leader()
            && self.next.load(Ordering::Relaxed) == first + 1
            && leader != self.shared.node
        {
            let name = HeaderValue::from_str(&leader.to_string()).expect("letters and digits");
            answer.headers_mut().insert(LEADER, name);
        }
        if is_whole { answer } else { last(answer) }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<(Response, Kept)>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node for Arc<Caller> {
    fn cluster(&self) -> ClusterId {
        self.shared.cluster
    }

    fn id(&self) -> NodeId {
        self.shared.node
    }

    fn gateways(&self) -> &http::Gateways {
        &self.shared.gateways
    }

    fn indexes(&self) -> &isx_protocol::query::IndexCache {
        &self.shared.indexes
    }

    fn feeds(&self) -> &http::SharedFeeds {
        &self.shared.feeds
    }

    fn access_version(&self) -> u64 {
        self.shared.access.version()
    }

    fn hold(&self, bytes: usize) -> Result<Kept, WireError> {
        let mut holding = Holding::new(&self.session.account, Held::Frames);
        holding.set(bytes)?;
        Ok(Some(Box::new(holding)))
    }

    fn level(&self) -> u32 {
        self.shared.required_level.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn principal(&self) -> &Principal {
        &self.session.principal
    }

    fn has_scope(&self) -> bool {
        self.shared.access.has_scope(&self.session.principal.name)
    }

    fn is_in_scope(&self, entity: &isx_protocol::key::Position) -> bool {
        self.shared.access.is_in_scope(&self.session.principal.name, entity)
    }

    fn name(&self) -> &str {
        &self.shared.config.name
    }

    fn overview(&self) -> &http::Overview {
        &self.shared.overview
    }

    fn gave_up(&self, request: &Request, outcome: Outcome, took: Duration) {
        self.shared.inbox.push(Report::GaveUp(request.clone(), outcome, took));
    }

    fn record(&self, span: TraceSpan) {
        self.shared.spans.record(span);
    }

    async fn ask(&self, request: Request, timeout_ms: u32) -> (Response, Kept) {
        let tag = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.lock().insert(tag, sender);
        let _waits = Waits { caller: self, tag };
        let bytes = match &request {
            Request::Write { write, .. } => write.change.size() + REQUEST_BYTES,
            _ => REQUEST_BYTES,
        };
        let frame = RequestFrame {
            tag,
            timeout_ms,
            request,
        };
        // As over QUIC: a caller that was refused a moment ago is not heard at once.
        self.session.pause_for_refusals().await;
        let lane = self.shared.lanes.route(&frame.request);
        let lane = lane.as_ref().unwrap_or(&self.shared);
        let ahead = &lane.read_ahead;
        let rows = ahead.rows_of([&frame.request].into_iter());
        if !rows.is_empty() {
            Box::pin(ahead.load(&self.session.account, rows)).await;
        }
        hand_in(lane, &self.session, vec![(frame, bytes as u32)]);
        let limit = Duration::from_millis(timeout_ms.into()) + GRACE;
        match timeout(limit, answer).await {
            Ok(Ok(answer)) => answer,
            _ => {
                let error = WireError::new(Code::OutcomeUnknown, "the node has not answered in time");
                (Response::Error(error), None)
            }
        }
    }
}

/// A place among those who wait, until it is dropped.
struct Waits<'a> {
    caller: &'a Caller,
    tag: u64,
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.caller.lock().remove(&self.tag);
    }
}

/// An answer that has not left yet counts as its caller's.
struct Unsent {
    shared: Arc<Shared>,
    session: Arc<Session>,
    bytes: usize,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if self.session.sent(self.bytes) {
            self.session.report_reads(&self.shared.inbox);
        }
    }
}

/// Takes the session's answers to the requests that wait for them.
pub(super) async fn deliver(caller: &Caller) {
    let Caller { shared, session, .. } = caller;
    loop {
        let (mut chunk, closed) = session.take_answers();
        if chunk.is_empty() {
            if closed {
                return;
            }
            session.filled().await;
            continue;
        }
        loop {
            let (frame, bytes) = match next_answer(&mut chunk) {
                Ok(Some(answer)) => answer,
                Ok(None) => break,
                Err(error) => {
                    // One caller's connection ends, and the node goes on.
                    limited!(error, session = session.id.0, "an answer can't be read: {error}");
                    return;
                }
            };
            let unsent = Unsent {
                shared: shared.clone(),
                session: session.clone(),
                bytes,
            };
            // No caller waits any more where the caller has gone on.
            if let Some(waits) = caller.lock().remove(&frame.tag) {
                let _ = waits.send((frame.response, Some(Box::new(unsent))));
            }
        }
    }
}

/// The next answer, and what it counts for in its session.
fn next_answer(chunk: &mut BytesMut) -> Result<Option<(ResponseFrame, usize)>, CodecError> {
    let before = chunk.len();
    let Some(frame) = codec::take_frame(chunk)? else {
        return Ok(None);
    };
    Ok(Some((codec::decode(&frame)?, before - chunk.len())))
}

/// The body of a request. It counts as the caller's until the request is handed in.
async fn read(body: &mut Incoming, bytes_max: usize, holding: &mut Holding) -> Result<Bytes, Problem> {
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }
    let too_large = || {
        let text = format!("a body has at most {bytes_max} bytes, and this one has more");
        Problem::refused(WireError::new(Code::TooLarge, text))
    };
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large());
    }
    // Otherwise many bodies could fill the share together, and none of them end.
    let announced = body.size_hint().lower() as usize;
    holding.set(announced).map_err(Problem::refused)?;
    let mut whole = BytesMut::new();
    let reading = async {
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                let text = format!("the body ended before its time: {}", chain(&error));
                Problem::request(StatusCode::BAD_REQUEST, text)
            })?;
            let Ok(data) = frame.into_data() else { continue };
            if whole.len() + data.len() > bytes_max {
                return Err(too_large());
            }
            holding
                .set(announced.max(whole.len() + data.len()))
                .map_err(Problem::refused)?;
            whole.extend_from_slice(&data);
        }
        Ok(())
    };
    match timeout(BODY_TIMEOUT, reading).await {
        Ok(read) => read.map(|()| whole.freeze()),
        Err(_) => {
            let text = format!("the body has not arrived within {} s", BODY_TIMEOUT.as_secs());
            Err(Problem::request(StatusCode::REQUEST_TIMEOUT, text))
        }
    }
}

/// Whether the client sends its body only after `100 Continue`, which hyper writes when the body is first read.
pub(super) fn awaits_continue(headers: &hyper::HeaderMap) -> bool {
    let expected = headers.get(hyper::header::EXPECT);
    expected.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// Takes the rest of a body that is not wanted, as far as that is little. Many clients read no answer until they have sent it all.
pub(super) async fn discard(body: &mut Incoming) {
    let (mut left, deadline) = (UNWANTED_BYTES_MAX, Instant::now() + UNWANTED_TIMEOUT);
    while let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await {
        let taken = frame.into_data().map_or(0, |data| data.len());
        match left.checked_sub(taken) {
            Some(rest) => left = rest,
            None => return,
        }
    }
}
