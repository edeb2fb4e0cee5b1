//! One request on its way: its id, how long it may take, and its attempts.
use std::cell::RefCell;
use std::fmt::Display;
use std::time::{Duration, Instant, UNIX_EPOCH};

use hyper::header::{ACCEPT, AsHeaderName, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response as HttpResponse, StatusCode, Uri};
use mediatype::{MediaTypeList, ReadParams as _, names};
use ring::digest;
use ring::rand::{SecureRandom as _, SystemRandom};

use super::body::{Body, Held};
use super::problem::Problem;
use super::retries::Retries;
use super::{Node, target};
use isx_protocol::ask::Ask;
use isx_protocol::error::{Class, Code, Knowledge, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::InboxQuery;
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Request, Response};
use isx_protocol::trace::{TraceParent, TraceSpan};

/// How long a request may take that does not say.
const LIMIT: Duration = Duration::from_secs(10);
/// ... and that says. Unit: s.
pub(super) const LIMIT_S_MAX: u64 = 60;
/// An ordinary write that waits for its messages waits at least this long.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// How long a request that waits at a node may take beyond its wait.
const SLACK: Duration = Duration::from_secs(5);
/// Pause before another attempt, where the node does not say how long.
const PAUSE: Duration = Duration::from_millis(50);
/// Longest `Idempotency-Key`. Unit: bytes.
pub(super) const KEY_BYTES_MAX: usize = 255;

static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
static FRESH_KEY: HeaderName = HeaderName::from_static("isx-fresh-key");
static PREFER: HeaderName = HeaderName::from_static("prefer");
static TIMEOUT: HeaderName = HeaderName::from_static("isx-timeout-ms");
static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// A request over HTTP, and what it has taken so far.
pub(super) struct Call<'a, N> {
    node: &'a N,
    pub(super) uri: &'a Uri,
    pub(super) headers: &'a HeaderMap,
    /// Names it for ever.
    pub(super) id: RequestId,
    /// The caller gave the id, so there may have been a request under it before.
    pub(super) is_given: bool,
    /// A library has made the id for this request.
    is_fresh: bool,
    began: Instant,
    limit: Duration,
    /// The caller has set the limit with `isx-timeout-ms`.
    has_limit: bool,
    /// How long the caller waits for the messages of its write, or for a reply.
    wait: Option<Duration>,
    held: Vec<Held>,
    /// The caller's span, and the id of this request's own.
    trace: Option<(TraceParent, u64)>,
}

/// What a task needs to run one item of a batch.
pub(super) struct Subcall<N> {
    pub(super) id: RequestId,
    node: N,
    /// Both are empty: an item has neither parameters nor headers.
    head: (Uri, HeaderMap),
    is_given: bool,
    began: Instant,
    limit: Duration,
    wait: Option<Duration>,
    trace: Option<(TraceParent, u64)>,
}

impl<N> Subcall<N> {
    pub(super) fn call(&self) -> Call<'_, N> {
        Call {
            node: &self.node,
            uri: &self.head.0,
            headers: &self.head.1,
            id: self.id,
            is_given: self.is_given,
            is_fresh: false,
            began: self.began,
            limit: self.limit,
            has_limit: true,
            wait: self.wait,
            held: Vec::new(),
            trace: self.trace,
        }
    }
}

impl<'a, N: Node> Call<'a, N> {
    pub(super) fn new(node: &'a N, head: &'a Parts) -> Result<Self, Problem> {
        let key = text_of(&head.headers, &IDEMPOTENCY_KEY)?;
        let wait = head
            .headers
            .get_all(&PREFER)
            .iter()
            .find_map(|value| wait_of(value.to_str().ok()?));
        let limit = text_of(&head.headers, &TIMEOUT)?.map(limit_of).transpose()?;
        let parent = text_of(&head.headers, &TRACEPARENT)
            .unwrap_or_default()
            .and_then(TraceParent::parse);
        Ok(Self {
            node,
            trace: parent.map(|parent| (parent, fastrand::u64(1..))),
            uri: &head.uri,
            headers: &head.headers,
            id: match key {
                Some(key) => id_of(&node.principal().name, key)?,
                None => random_id(),
            },
            is_given: key.is_some(),
            is_fresh: head.headers.contains_key(&FRESH_KEY),
            began: Instant::now(),
            limit: limit.or(wait.map(|wait| wait.max(WAIT_MIN))).unwrap_or(LIMIT),
            has_limit: limit.is_some(),
            wait,
            held: Vec::new(),
        })
    }

    /// The item at this index, which has the same id in every retry of the request.
    pub(super) fn subcall(&self, index: usize) -> Subcall<N> {
        let id = hashed_id(&format!("isx batch item 1\0{}\0{index}", self.id));
        Subcall {
            // A retry may reach a node of the previous release, which must derive the same id.
            id: self
                .id
                .made_ms()
                .filter(|_| !self.is_given)
                .map_or(id, |made_ms| RequestId::timed(made_ms, (id.0 >> 64) as u64)),
            node: self.node.clone(),
            head: Default::default(),
            is_given: self.is_given,
            began: self.began,
            limit: self.limit,
            wait: self.wait,
            trace: self.trace,
        }
    }

    /// The request id for an `Idempotency-Key` of this caller.
    pub(super) fn id_of(&self, key: &str) -> Result<RequestId, Problem> {
        id_of(&self.node.principal().name, key)
    }

    /// The way into the node.
    pub(super) fn node(&self) -> &'a N {
        self.node
    }

    /// Asks the node, and again while it is told that this is worth it.
    pub(super) async fn ask<T>(&mut self, ask: impl Into<Ask<T>>) -> Result<T, Problem> {
        let Ask { request, read } = ask.into();
        let (name, may_change) = (request.call().name, request.may_change());
        read(self.exchange(request).await?).ok_or_else(|| {
            tracing::error!("an answer over HTTP does not fit its request {name}");
            let problem = Problem::refused(WireError::new(
                Code::Internal,
                "the node's answer does not fit the request",
            ));
            if may_change { problem.may_be_done() } else { problem }
        })
    }

    pub(super) fn is_late(&self) -> bool {
        self.began.elapsed() >= self.limit
    }

    async fn exchange(&mut self, mut request: Request) -> Result<Response, Problem> {
        // The time in a new id is that of the client's clock, which may be wrong.
        if let Request::Write {
            write, has_chosen_id, ..
        } = &mut request
            && self.is_fresh
            && write.id.made_ms().is_some()
        {
            *has_chosen_id = false;
        }
        let mut known = Knowledge::default();
        let mut retries = Retries::new(self.node, &request, self.began);
        let is_write = request.is_remembered();
        if self.is_given && is_write {
            // The one before may have been left without an answer.
            known.lost();
        }
        let first_attempt = Instant::now();
        loop {
            let left = self.limit.saturating_sub(self.began.elapsed());
            let left_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
            let (response, held) = self.node.ask(attempt(&request, first_attempt), left_ms).await;
            retries.answered(&response);
            let Response::Error(error) = response else {
                self.held.push(held);
                return Ok(response);
            };
            drop(held);
            if is_write {
                known.told(error.code, request.speaks_for_all(Some(self.began.elapsed())));
            }
            let pause = Duration::from_millis(error.retry_after_ms.into()).max(PAUSE);
            let is_worth_it = matches!(error.class(), Class::Retry | Class::Unknown) && error.code != Code::Busy;
            if !is_worth_it || self.began.elapsed() + pause >= self.limit {
                return Err(Problem::of(error, known));
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// The same for an answer that does not go to the caller. It is not held: a session with many unsent bytes gets no further answers.
    pub(super) async fn look<T>(&mut self, ask: impl Into<Ask<T>>) -> Result<T, Problem> {
        self.ask(ask).await.inspect(|_| self.drop_latest())
    }

    /// The latest answer no longer counts against the caller.
    pub(super) fn drop_latest(&mut self) {
        self.held.pop();
    }

    /// Counts bytes of an unfinished answer against the caller. Fails if that exceeds its share.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), WireError> {
        self.node.hold(bytes).map(|held| self.held.push(held))
    }

    pub(super) fn is_over(&self) -> bool {
        self.began.elapsed() >= self.limit
    }

    /// Until when the caller waits for the messages of its write, if it does.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        self.wait.map(|wait| self.began + wait.max(WAIT_MIN).min(self.limit))
    }

    /// The value of `Prefer: wait`.
    pub(super) fn preferred_wait(&self) -> Option<Duration> {
        self.wait
    }

    /// Whether `Prefer` has this token.
    pub(super) fn prefers(&self, token: &str) -> bool {
        let values = self
            .headers
            .get_all(&PREFER)
            .iter()
            .filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split([',', ';']))
            .any(|one| one.trim().eq_ignore_ascii_case(token))
    }

    /// Makes time for a wait that starts now, unless the caller has set the limit. Returns when the wait ends.
    pub(super) fn extend_limit(&mut self, wait: Duration) -> Instant {
        let end = self.began.elapsed() + wait;
        if !self.has_limit {
            self.limit = LIMIT.max(end + SLACK);
        }
        self.began + end.min(self.limit)
    }

    /// Whether half of its time limit has passed.
    pub(super) fn is_half_over(&self) -> bool {
        self.began.elapsed() >= self.limit / 2
    }

    /// The span of this request, if its caller traces it.
    pub(super) fn span(&self) -> Option<TraceParent> {
        self.trace.map(|(parent, span)| TraceParent { span, ..parent })
    }

    pub(super) fn end_span(&self, method: &Method, status: StatusCode) {
        let Some((parent, id)) = self.trace else { return };
        self.node.record(TraceSpan {
            parent,
            id,
            name: format!("HTTP {:.16}", method.as_str()),
            began_ms: wall_ms().saturating_sub(self.began.elapsed().as_millis() as u64),
            attributes: vec![
                ("isx.request", self.id.to_string()),
                ("isx.status", status.as_str().to_owned()),
            ],
            is_error: status.is_server_error(),
        });
    }

    /// What a header says, if it is there.
    pub(super) fn header(&self, name: impl AsHeaderName + Display + Copy) -> Result<Option<&'a str>, Problem> {
        text_of(self.headers, name)
    }

    /// Whether the caller asks for this kind of answer.
    pub(super) fn accepts(&self, kind: &str) -> bool {
        let mut accepted = self
            .headers
            .get_all(ACCEPT)
            .iter()
            .filter_map(|accept| accept.to_str().ok());
        accepted.any(|accept| lists_media_type(accept, kind))
    }

    /// Checks that the body is of this kind. Browsers send others to foreign servers without asking, certificate and all.
    pub(super) fn expects(&self, kind: &'static str) -> Result<(), Problem> {
        let found = self.header(&CONTENT_TYPE)?.unwrap_or_default();
        let essence = found.split(';').next().unwrap_or_default().trim();
        if essence.eq_ignore_ascii_case(kind) {
            return Ok(());
        }
        let text = format!("the body is to be {kind}, and its Content-Type says `{found}`");
        Err(Problem::request(StatusCode::UNSUPPORTED_MEDIA_TYPE, text))
    }

    /// What its answers take of the caller's share.
    pub(super) fn take_held(&mut self) -> Vec<Held> {
        std::mem::take(&mut self.held)
    }

    pub(super) fn id_header(&self) -> HeaderValue {
        HeaderValue::from_str(&self.id.to_string()).expect("letters and digits")
    }
}

/// A copy of the request that waits only for what is left of its wait.
fn attempt(request: &Request, since: Instant) -> Request {
    let mut attempt = request.clone();
    let wait_ms = match &mut attempt {
        Request::Pull { pull, .. } => &mut pull.wait_ms,
        Request::Inbox {
            query: InboxQuery::Reply { wait_ms, .. },
            ..
        } => wait_ms,
        Request::Write {
            write, dry_run: false, ..
        } => match &mut write.change {
            Change::Inbox(change) => match change.wait_ms_mut() {
                Some(wait_ms) => wait_ms,
                None => return attempt,
            },
            _ => return attempt,
        },
        _ => return attempt,
    };
    *wait_ms = wait_ms.saturating_sub(since.elapsed().as_millis() as u32);
    attempt
}

/// Whether an `Accept` value names `kind`, as a type or in a parameter, with a weight above zero and not below that of JSON
/// (RFC 9110, 12.5.1).
fn lists_media_type(accept: &str, kind: &str) -> bool {
    // JSON is the other choice on every route.
    let (mut own, mut json) = (0.0_f32, 0.0_f32);
    for range in MediaTypeList::new(accept) {
        // Callers with a malformed header still get what it mentions.
        let Ok(range) = range else { return accept.contains(kind) };
        let weight = range
            .get_param(names::Q)
            .and_then(|weight| weight.as_str().parse().ok())
            .unwrap_or(1.0);
        match range.essence().to_string() {
            _ if range.to_string().contains(kind) => own = own.max(weight),
            essence if essence == "application/json" => json = json.max(weight),
            _ => {}
        }
    }
    own > 0.0 && own >= json
}

fn text_of(headers: &HeaderMap, name: impl AsHeaderName + Display + Copy) -> Result<Option<&str>, Problem> {
    let wrong = |why: &str| Problem::request(StatusCode::BAD_REQUEST, format!("the header `{name}` {why}"));
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(wrong("is there twice"));
    }
    let text = first.map(|value| value.to_str().map_err(|_| wrong("holds other characters than ASCII")));
    text.transpose()
}

/// `Prefer: wait=N` (RFC 7240), in seconds. What can't be read is no preference.
fn wait_of(prefer: &str) -> Option<Duration> {
    let wait = prefer
        .split([',', ';'])
        .find_map(|one| one.trim().strip_prefix("wait="));
    let seconds = wait.and_then(|seconds| seconds.trim_matches('"').parse::<u64>().ok());
    seconds.map(|seconds| Duration::from_secs(seconds.min(LIMIT_S_MAX)))
}

fn limit_of(text: &str) -> Result<Duration, Problem> {
    let most = LIMIT_S_MAX * 1_000;
    let limit = text
        .parse()
        .ok()
        .filter(|ms| (1..=most).contains(ms))
        .map(Duration::from_millis);
    limit.ok_or_else(|| Problem::bad_request(format!("isx-timeout-ms is 1 to {most}, and not `{text}`")))
}

/// Like [`RequestId::fresh`], with one system call for many ids.
fn random_id() -> RequestId {
    thread_local! {
        static UNUSED: RefCell<Vec<[u8; 16]>> = const { RefCell::new(Vec::new()) };
    }
    UNUSED.with_borrow_mut(|unused| {
        if unused.is_empty() {
            unused.resize(64, [0; 16]);
            SystemRandom::new()
                .fill(unused.as_flattened_mut())
                .expect("the operating system gives randomness");
        }
        RequestId::timed(
            wall_ms(),
            u128::from_be_bytes(unused.pop().expect("just filled")) as u64,
        )
    })
}

/// The request id that an `Idempotency-Key` stands for: itself where it is one, else one that only the same caller's same key gives.
fn id_of(who: &str, key: &str) -> Result<RequestId, Problem> {
    let key = key
        .strip_prefix('"')
        .and_then(|key| key.strip_suffix('"'))
        .unwrap_or(key);
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        let text = format!("an Idempotency-Key has 1 to {KEY_BYTES_MAX} characters");
        return Err(Problem::request(StatusCode::BAD_REQUEST, text));
    }
    if let Ok(id) = key.parse() {
        return Ok(id);
    }
    Ok(hashed_id(&format!("isx idempotency key 1\0{who}\0{key}")))
}

fn hashed_id(text: &str) -> RequestId {
    let digest = digest::digest(&digest::SHA256, text.as_bytes());
    let half = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    RequestId::unnumbered(u128::from_be_bytes(*half))
}

/// Now. Unit: ms since 1970.
pub(super) fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// An answer in JSON.
pub(super) fn json(status: StatusCode, body: impl Into<Body>) -> HttpResponse<Body> {
    let mut response = HttpResponse::new(body.into());
    *response.status_mut() = status;
    // Room for all headers of an entity, so that the map never grows.
    response.headers_mut().reserve(8);
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

/// An entity in a body: `SERVICE/KEY`, not encoded.
pub(super) fn name_of(entity: &Position) -> String {
    let (service, key) = entity.parts();
    format!("{service}/{}", key.unwrap_or_default())
}

/// Where an entity is.
pub(super) fn address_of(service: &str, key: &str) -> String {
    format!("/v1/{}/{}", target::encode(service), target::encode(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_media_type_with_weight_zero_or_below_json_is_not_accepted() {
        let accepts = |header| lists_media_type(header, "text/event-stream");
        assert!(accepts("application/json, text/event-stream"));
        assert!(accepts("text/html, text/event-stream;q=0.5"));
        assert!(!accepts("application/json, text/event-stream;q=0.5"));
        assert!(accepts("text/event-stream; malformed"));
        assert!(!accepts("application/json, text/event-stream;q=0"));
        assert!(!accepts("*/*"));
        assert!(lists_media_type(
            "application/vnd.google.protobuf;proto=a.B;q=0.7",
            "a.B"
        ));
    }

    #[test]
    fn a_key_of_the_callers_own_is_the_same_id_each_time() {
        let id = RequestId(99);
        assert_eq!(id_of("ada", &id.to_string()).expect("an id"), id);
        assert_eq!(
            id_of("ada", "\"a-1\"").expect("a key"),
            id_of("ada", "a-1").expect("a key")
        );
        assert_ne!(id_of("ada", "a-1").expect("a key"), id_of("bob", "a-1").expect("a key"));
        assert!(id_of("ada", "").is_err() && id_of("ada", &"x".repeat(256)).is_err());
    }

    #[test]
    fn a_caller_says_how_long_it_waits() {
        assert_eq!(
            wait_of("respond-async, wait=3").unwrap_or(LIMIT),
            Duration::from_secs(3)
        );
        assert_eq!(
            wait_of("wait=100000").unwrap_or(LIMIT),
            Duration::from_secs(LIMIT_S_MAX)
        );
        assert_eq!(wait_of("handling=lenient").unwrap_or(LIMIT), LIMIT);
    }
}
