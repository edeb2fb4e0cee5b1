//! One connection, and who speaks on it.
//!
//! Each request proves itself, because a proxy sends those of many callers over one connection. A token comes before the connection's
//! certificate, and that before a cookie. The connection has the session of its latest caller, and ends when that caller's proof ends.
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, COOKIE, HeaderMap, HeaderValue, LOCATION, SET_COOKIE,
    WWW_AUTHENTICATE,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::caller::{Caller, awaits_continue, deliver, discard, last};
use super::malformed::Explained;
use crate::http::{self, Body, Problem};
use crate::shell::Shared;
use crate::shell::clients::session::{Line, Session};
use crate::shell::clients::{address_of, next_session};
use crate::shell::gateway::access::{Pass, bearer_hash};
use crate::shell::gateway::steady::Steady;
use crate::shell::net::end::END_CHECKED_EVERY;
use crate::shell::net::places::{Place, Transport};
use crate::shell::os::clock::now_ms;
use crate::shell::telemetry::count;
use crate::shell::telemetry::health;
use isx_core::shares::{Held, share_of};
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::Principal;

/// Path, query and headers of a request. Unit: bytes.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Headers of a request.
const HEADERS_MAX: usize = 64;
/// A connection whose caller has not identified itself by then is closed.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Questions of one connection that have no answer yet: one, or those of a stream of changes.
const IN_HAND_MAX: usize = 256;

/// The other end, as far as the socket tells.
pub(super) struct Remote {
    pub(super) from: SocketAddr,
    pub(super) has_tls: bool,
    /// What its certificate proves, or why it proves nothing.
    pub(super) certified: Result<Pass, WireError>,
}

enum Standing {
    /// The caller is not identified. The connection is closed after its first request, unless that identifies it.
    New(Place),
    Inside {
        pass: Pass,
        caller: Arc<Caller>,
        _place: Place,
    },
}

impl Drop for Standing {
    fn drop(&mut self) {
        if let Standing::Inside { caller, .. } = self {
            caller.close();
        }
    }
}

impl Standing {
    /// Passes answers on, until the connection may not stand any longer.
    async fn lasts(&self, shared: &Shared) {
        match self {
            Standing::New(place) => {
                if timeout(HEAD_TIMEOUT, place.lost()).await.is_ok() {
                    count(&shared.counters.connections_shed);
                }
            }
            Standing::Inside { pass, caller, .. } => {
                let ends = async {
                    while shared.access.honours(pass, now_ms()) {
                        sleep(END_CHECKED_EVERY).await;
                    }
                };
                tokio::select! {
                    () = deliver(caller) => {}
                    _ = shared.access.withdrawn(&pass.name, pass.certificate) => count(&shared.counters.connections_ended),
                    () = ends => count(&shared.counters.connections_ended),
                }
            }
        }
    }
}

struct Connection {
    shared: Arc<Shared>,
    remote: Remote,
    standing: Mutex<Arc<Standing>>,
    changed: Notify,
}

/// Speaks HTTP/1.1 until the connection ends. `place` is that of a caller who has not said who it is.
pub(super) async fn serve(
    shared: Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    remote: Remote,
    place: Place,
) {
    count(&shared.counters.connections);
    let connection = &Connection {
        shared,
        remote,
        standing: Mutex::new(Arc::new(Standing::New(place))),
        changed: Notify::new(),
    };
    if let Ok(pass) = &connection.remote.certified {
        // If there is no room, its first request is told so.
        let _ = connection.enter(pass.clone());
    }
    let answer = service_fn(|request| async move { Ok::<_, Infallible>(connection.answer(request).await) });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(connection.shared.config.http_idle_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .writev(false)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(Explained::new(Steady::new(stream))), answer);
    // Answers are passed on first, so that they leave in the same poll.
    tokio::select! {
        biased;
        () = connection.lasts() => {}
        _ = served => {}
    }
}

impl Connection {
    async fn lasts(&self) {
        loop {
            let standing = self.lock().clone();
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = standing.lasts(&self.shared) => return,
            }
        }
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let open = health::answer(&self.shared, request.uri().path()).or_else(|| self.log_in(&request));
        if open.is_none()
            && let Some(caller) = self.same_bearer(request.headers())
        {
            return caller.answer(request).await;
        }
        let answer = match open.ok_or_else(|| self.identify(request.headers())) {
            Ok(answer) => answer,
            Err(Err(error)) if error.code == Code::NotServing => {
                http::refuse(request.method(), request.headers(), Problem::refused(error))
            }
            Err(Err(error)) => self.unauthorized(&request, error),
            Err(Ok(pass)) => match self.enter(pass) {
                Ok(caller) => return caller.answer(request).await,
                Err(error) => {
                    count(&self.shared.counters.streams_refused);
                    last(http::refuse(
                        request.method(),
                        request.headers(),
                        Problem::refused(error),
                    ))
                }
            },
        };
        if awaits_continue(request.headers()) {
            return last(answer);
        }
        discard(&mut request.into_body()).await;
        match **self.lock() {
            Standing::New(_) => last(answer),
            Standing::Inside { .. } => answer,
        }
    }

    /// The present session, if the request shows its token and that is still valid.
    fn same_bearer(&self, headers: &HeaderMap) -> Option<Arc<Caller>> {
        let hash = bearer_hash(headers.get(AUTHORIZATION)?.to_str().ok()?)?;
        let Standing::Inside { pass, caller, .. } = &**self.lock() else {
            return None;
        };
        let (access, now_ms) = (&self.shared.access, now_ms());
        let is_valid =
            pass.token == Some(hash) && access.honours(pass, now_ms) && access.note_use(hash, now_ms).is_none();
        is_valid.then(|| caller.clone())
    }

    fn identify(&self, headers: &HeaderMap) -> Result<Pass, WireError> {
        let access = &self.shared.access;
        if let Some(header) = headers.get(AUTHORIZATION) {
            if !access.knows_tokens() {
                return Err(WireError::new(
                    Code::NotServing,
                    "this node has just started, and does not know the tokens yet",
                ));
            }
            let hash = header.to_str().ok().and_then(bearer_hash);
            if let Some(text) = hash.and_then(|hash| access.note_use(hash, now_ms())) {
                return Err(WireError::new(Code::Forbidden, text));
            }
            let text = "this node does not know the token: it is misspelt, was revoked, or has ended. Make a new one for the same user or role with `isxctl token create --http`";
            let pass = header.to_str().ok().and_then(|header| access.bearer(header, now_ms()));
            return pass.ok_or_else(|| WireError::new(Code::Forbidden, text));
        }
        let pass = self.remote.certified.clone().or_else(|error| {
            let (name, cookies) = (
                self.cookie_name(),
                headers.get(COOKIE).and_then(|all| all.to_str().ok()),
            );
            let value = cookies
                .unwrap_or_default()
                .split(';')
                .find_map(|one| one.trim().strip_prefix(&name));
            value.and_then(|value| access.cookie(value, now_ms())).ok_or(error)
        })?;
        access.admit(&pass.name, pass.certificate).map(|()| pass)
    }

    /// Answers a login link with a cookie, and sends the browser to an address without the secret.
    fn log_in(&self, request: &Request<Incoming>) -> Option<Response<Body>> {
        let link = request
            .uri()
            .path_and_query()?
            .as_str()
            .strip_prefix("/console?login=")?;
        let Some(value) = self.shared.access.log_in(link, now_ms()) else {
            let text = "the link was already opened or has expired, or the node has restarted since. Get a new one: isxctl console";
            return Some(self.unauthorized(request, WireError::new(Code::Forbidden, text)));
        };
        let secure = if self.remote.has_tls { "; Secure" } else { "" };
        let cookie = format!("{}{value}; Path=/; HttpOnly; SameSite=Lax{secure}", self.cookie_name());
        let answer = Response::builder()
            .status(StatusCode::SEE_OTHER)
            .header(LOCATION, "./console")
            .header(CACHE_CONTROL, "no-store")
            .header(SET_COOKIE, cookie);
        Some(answer.body(Body::default()).expect("the headers are ASCII"))
    }

    /// With its `=`. Browsers share cookies between the ports of a host.
    fn cookie_name(&self) -> String {
        format!("isx-{}-{}=", self.shared.cluster, self.shared.node)
    }

    fn unauthorized(&self, request: &Request<Incoming>, error: WireError) -> Response<Body> {
        count(&self.shared.counters.nobody_refused);
        let challenge = match request.headers().contains_key(AUTHORIZATION) {
            true => r#"Bearer realm="isx", error="invalid_token""#,
            false => r#"Bearer realm="isx""#,
        };
        let accepted = request.headers().get(ACCEPT).map_or(&[][..], HeaderValue::as_bytes);
        // A browser shows this to a person.
        if accepted.starts_with(b"text/html") {
            let answer = Response::builder()
                .status(StatusCode::UNAUTHORIZED)
                .header(WWW_AUTHENTICATE, challenge)
                .header(CONTENT_TYPE, "text/plain; charset=utf-8");
            let text = format!("You are not logged in: {}\n", error.text);
            return answer.body(text.into()).expect("the headers are ASCII");
        }
        let problem = Problem::refused(error)
            .under(StatusCode::UNAUTHORIZED)
            .with(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        http::refuse(request.method(), request.headers(), problem)
    }

    /// The session for a pass: the present one, or a new one in its place.
    fn enter(&self, pass: Pass) -> Result<Arc<Caller>, WireError> {
        if let Standing::Inside {
            pass: known, caller, ..
        } = &**self.lock()
            && *known == pass
        {
            return Ok(caller.clone());
        }
        let principal = Principal {
            name: pass.name.clone(),
            role: pass.role,
            from: Some(address_of(self.remote.from)),
        };
        let place = self.shared.places.client(&principal.name, Transport::Http)?;
        let account = self.shared.accounts.of(&share_of(&principal));
        account.take(Held::Streams, 1)?;
        let session = Session::new(next_session(), principal, account, IN_HAND_MAX, Line::Http);
        let caller = Caller::open(self.shared.clone(), Arc::new(session));
        self.set(Standing::Inside {
            pass,
            caller: caller.clone(),
            _place: place,
        });
        Ok(caller)
    }

    fn set(&self, standing: Standing) {
        *self.lock() = Arc::new(standing);
        self.changed.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Standing>> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
