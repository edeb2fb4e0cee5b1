//! The HTTP gateway: sockets, who gets in, and what one caller can make the node hold. What requests mean is `http`'s.
//!
//! ```text
//! TCP --> handshake on the door's thread --> no certificate --> health, else 401; for seconds
//!                                        '-> a session, as for a stream over QUIC --> driver
//! ```
//! A connection has one session, so everything that holds for QUIC's callers holds here: the principal's account, fair turns,
//! rights, audit. Its answers are frames in the session's buffer, and [`deliver`] takes them to the requests that wait.
use std::collections::HashMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request as HttpRequest, Response as HttpResponse, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::accounts::Holding;
use super::clients::{address_of, hand_in, next_session};
use super::door::{Pending, Welcome};
use super::end::End;
use super::health;
use super::inbox::Report;
use super::places::Place;
use super::session::{Line, Session};
use super::steady::Steady;
use super::telemetry::{chain, count, limited};
use super::wire::GREETING_TIMEOUT;
use super::{Shared, StartError};
use crate::http::{self, Body, Held as Kept, Node, Problem};
use isx_core::shares::{Held, share_of};
use isx_protocol::codec::{self, CodecError, DOCUMENT_BYTES_MAX};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::ClusterId;
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{Request, RequestFrame, Response, ResponseFrame};
use isx_security::tls::{CertificateFacts, PeerIdentity, facts_of};

/// Path, query and headers of a request. Unit: bytes.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Headers of a request.
const HEADERS_MAX: usize = 64;
/// A connection that waits for so long for the head of its next request, or for the rest of it, is closed.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// A body has to arrive within this.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// What is still taken of a body that was refused. Unit: bytes.
const UNWANTED_BYTES_MAX: usize = 8 << 20;
/// ... and for how long.
const UNWANTED_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection without a certificate is closed after this.
const STRANGER_STAYS: Duration = Duration::from_secs(15);
/// The node answers within the time of a request. If it should not, no caller waits for ever.
const GRACE: Duration = Duration::from_secs(5);
/// What a request takes beside its document, about. Unit: bytes.
const REQUEST_BYTES: usize = 128;
/// Questions of one connection that have no answer yet: one, or those of a stream of changes.
const IN_HAND_MAX: usize = 256;
/// Pause after the system has refused to accept a connection: it has no more files to give.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// Lets callers in for as long as the node runs.
pub(super) async fn accept(shared: Arc<Shared>, listener: TcpListener) {
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                limited!(warn, "a connection to the HTTP gateway was not accepted: {error}");
                tokio::time::sleep(REFUSED_PAUSE).await;
                continue;
            }
        };
        if shared.door.welcome(true, false) == Welcome::Ignore {
            count(&shared.counters.connections_shed);
            continue;
        }
        let pending = shared.door.pending();
        tokio::spawn(greet(shared.clone(), stream, from, pending));
    }
}

/// Handshake of a caller; then it is served.
async fn greet(shared: Arc<Shared>, stream: TcpStream, from: SocketAddr, pending: Pending) {
    let place = shared.places.greet(from.ip());
    let _ = stream.set_nodelay(true);
    let acceptor = TlsAcceptor::from(shared.credentials.current().http.clone());
    let handshake = shared.door.at_work(async move { acceptor.accept(stream).await });
    let greeted = tokio::select! {
        greeted = timeout(GREETING_TIMEOUT, handshake) => greeted,
        () = place.lost() => {
            count(&shared.counters.connections_shed);
            return;
        }
    };
    let stream = match greeted {
        Ok(Some(Ok(stream))) => stream,
        Ok(None) => return,
        Ok(Some(Err(error))) => return turned_away(&shared, from, &error.to_string()),
        Err(_) => return turned_away(&shared, from, "it was too slow with its handshake"),
    };
    drop(pending);
    drop(place);
    let chain_shown = stream.get_ref().1.peer_certificates();
    let facts = chain_shown.and_then(|shown| facts_of(shown.first()?).ok());
    let who = shared.credentials.current().names.identify_chain(chain_shown);
    count(&shared.counters.connections);
    match (who, facts) {
        (Ok(who), Some(facts)) if who.principal.role < Role::Node => {
            serve_client(&shared, stream, from, who, facts).await;
        }
        (Ok(who), Some(_)) => {
            let text = format!(
                "your certificate names {}: it opens connections between nodes only and gives no right to read, write or \
                 operate; use a client's certificate",
                who.principal.name
            );
            serve_stranger(&shared, stream, from, WireError::new(Code::Forbidden, text)).await;
        }
        (Ok(_), None) => {
            let text = "this needs a client certificate of this cluster, such as admin.pem with admin.key: \
                        curl --cert admin.pem --key admin.key";
            serve_stranger(&shared, stream, from, WireError::new(Code::Forbidden, text)).await;
        }
        (Err(error), _) => {
            let error = WireError::new(Code::NotProven, chain(&error));
            serve_stranger(&shared, stream, from, error).await;
        }
    }
}

fn turned_away(shared: &Shared, from: SocketAddr, why: &str) {
    count(&shared.counters.handshakes_failed);
    tracing::debug!(%from, "a caller of the HTTP gateway was turned away: {why}");
}

/// A caller without a right to be here may ask how the node is, and is told why all else is refused.
async fn serve_stranger(shared: &Arc<Shared>, stream: TlsStream<TcpStream>, from: SocketAddr, error: WireError) {
    let place = shared.places.stranger(from.ip());
    let answer = |request: HttpRequest<Incoming>| {
        let answer = health::answer(shared, request.uri().path()).unwrap_or_else(|| {
            let scheme = HeaderValue::from_static("Certificate");
            let refused = Problem::refused(error.clone()).under(StatusCode::UNAUTHORIZED);
            refused.with(WWW_AUTHENTICATE, scheme).answer(None)
        });
        async { Ok::<_, Infallible>(answer) }
    };
    let served = timeout(STRANGER_STAYS, converse(stream, answer));
    tokio::select! {
        _ = served => {}
        () = place.lost() => count(&shared.counters.connections_shed),
    }
}

/// Serves a client with a certificate until the connection or the certificate ends.
async fn serve_client(
    shared: &Arc<Shared>,
    stream: TlsStream<TcpStream>,
    from: SocketAddr,
    who: PeerIdentity,
    facts: CertificateFacts,
) {
    let mut principal = who.principal;
    principal.from = Some(address_of(from));
    let entered = shared.places.client(&principal.name).and_then(|place| {
        let account = shared.accounts.of(&share_of(&principal));
        account.take(Held::Streams, 1)?;
        Ok((place, account))
    });
    let (_place, account): (Place, _) = match entered {
        Ok(entered) => entered,
        Err(error) => {
            count(&shared.counters.streams_refused);
            let answer = |_| {
                let answer = Problem::refused(error.clone()).answer(None);
                async { Ok::<_, Infallible>(last(answer)) }
            };
            let _ = timeout(STRANGER_STAYS, converse(stream, answer)).await;
            return;
        }
    };
    shared.credentials.note_client(&principal, Some(&facts));
    let end = End::with(Some(&facts));
    let line = Line::Http { certificate: facts };
    let session = Arc::new(Session::new(next_session(), principal, account, IN_HAND_MAX, line));
    shared.inbox.push(Report::SessionOpened(session.clone()));
    let caller = Arc::new(Caller {
        shared: shared.clone(),
        session: session.clone(),
        waiting: Mutex::default(),
        next: AtomicU64::new(1),
    });
    let answer = |request| {
        let caller = caller.clone();
        async move { Ok::<_, Infallible>(caller.answer(request).await) }
    };
    tokio::select! {
        _ = converse(stream, answer) => {}
        () = deliver(&caller) => {}
        () = end.comes(shared) => {}
    }
    // Closing the session removes its stalled requests too.
    let _ = session.drop_answers();
    shared.inbox.push(Report::SessionClosed(session.id));
}

/// HTTP/1.1 over a connection, until it ends.
async fn converse<F>(stream: TlsStream<TcpStream>, answer: impl Fn(HttpRequest<Incoming>) -> F) -> hyper::Result<()>
where
    F: Future<Output = Result<HttpResponse<Body>, Infallible>>,
{
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(Steady::new(stream)), service_fn(answer))
        .await
}

/// Nothing more is read from this connection behind the answer.
fn last(mut answer: HttpResponse<Body>) -> HttpResponse<Body> {
    let close = HeaderValue::from_static("close");
    answer.headers_mut().insert(CONNECTION, close);
    answer
}

/// One connection of a client with a certificate.
struct Caller {
    shared: Arc<Shared>,
    session: Arc<Session>,
    /// Who waits for which answer.
    waiting: Mutex<HashMap<u64, oneshot::Sender<(Response, Kept)>>>,
    next: AtomicU64,
}

impl Caller {
    async fn answer(self: Arc<Self>, request: HttpRequest<Incoming>) -> HttpResponse<Body> {
        if let Some(answer) = health::answer(&self.shared, request.uri().path()) {
            return answer;
        }
        let (head, mut body) = request.into_parts();
        let mut holding = Holding::new(&self.session.account, Held::Frames);
        let read = read(&mut body, &mut holding).await;
        let is_whole = read.is_ok();
        if !is_whole {
            // Many clients read no answer before all that they send is taken.
            let _ = timeout(UNWANTED_TIMEOUT, discard(&mut body)).await;
        }
        let answer = http::answer(&self, &head, read).await;
        if is_whole { answer } else { last(answer) }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<(Response, Kept)>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node for Arc<Caller> {
    fn cluster(&self) -> ClusterId {
        self.shared.cluster
    }

    fn principal(&self) -> &Principal {
        &self.session.principal
    }

    async fn ask(&self, request: Request, timeout_ms: u32) -> (Response, Kept) {
        let tag = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.lock().insert(tag, sender);
        let _waits = Waits { caller: self, tag };
        let bytes = match &request {
            Request::Write(write) => write.change.size() + REQUEST_BYTES,
            _ => REQUEST_BYTES,
        };
        let frame = RequestFrame {
            tag,
            timeout_ms,
            request,
        };
        // As over QUIC: a caller that was refused a moment ago is not heard at once.
        self.session.pause_for_refusals().await;
        let ahead = &self.shared.read_ahead;
        ahead
            .load(&self.session.account, ahead.rows_of([&frame.request].into_iter()))
            .await;
        hand_in(&self.shared, &self.session, vec![(frame, bytes as u32)], bytes);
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
            self.shared.inbox.push(Report::Reads(self.session.clone()));
        }
    }
}

/// Takes the session's answers to the requests that wait for them.
async fn deliver(caller: &Caller) {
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

/// The body of a request. What has arrived counts as the caller's until the request is handed in.
async fn read(body: &mut Incoming, holding: &mut Holding) -> Result<Bytes, Problem> {
    let too_large = || {
        let text = format!("a document has at most {DOCUMENT_BYTES_MAX} bytes, and this one has more");
        Problem::refused(WireError::new(Code::TooLarge, text))
    };
    if body.size_hint().lower() > DOCUMENT_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let mut whole = BytesMut::new();
    let reading = async {
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                let text = format!("the body ended before its time: {}", chain(&error));
                Problem::request(StatusCode::BAD_REQUEST, text)
            })?;
            let Ok(data) = frame.into_data() else { continue };
            if whole.len() + data.len() > DOCUMENT_BYTES_MAX {
                return Err(too_large());
            }
            holding.set(whole.len() + data.len()).map_err(Problem::refused)?;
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

/// Takes the rest of a body that is not wanted, as far as that is little.
async fn discard(body: &mut Incoming) {
    let mut left = UNWANTED_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let taken = frame.into_data().map_or(0, |data| data.len());
        match left.checked_sub(taken) {
            Some(rest) => left = rest,
            None => return,
        }
    }
}

/// Binds the gateway's socket.
pub(super) fn bind(listen: SocketAddr) -> Result<TcpListener, StartError> {
    let bound = std::net::TcpListener::bind(listen).and_then(|listener| {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    let bound = bound.map_err(|source| StartError::BindHttp { listen, source })?;
    tracing::info!("the HTTP gateway listens on {listen}");
    Ok(bound)
}
