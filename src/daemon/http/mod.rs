//! HTTP as isx speaks it: which request of `isx_protocol` a request over HTTP is, and what its answer is there.
//!
//! Sockets, certificates and limits are `shell/gateway`'s. What comes through here is asked of the node as if it had come over
//! QUIC: this module decides no right, no share and no route.
//!
//! | file | does |
//! |---|---|
//! | `target.rs` | paths and queries: what is percent-encoded, and which words there are |
//! | `call.rs` | one request on its way: its id, its time limit, further attempts |
//! | `entity.rs` | `/v1/{service}/{key}`, `POST /v1/{service}`, `.../history` |
//! | `options.rs`, `condition.rs` | the parameters of a write; `If-Match` |
//! | `details.rs` | `.../details`, `.../children`, `.../ledger`, `.../requests` |
//! | `batch.rs` | `/v1/_get`, `/v1/_batch` |
//! | `cluster.rs` | `/v1/_cluster` |
//! | `proxy.rs` | headers for caches and reverse proxies |
//! | `activity.rs` | `.../messages`, `.../reservations` |
//! | `delivery.rs` | `Prefer: wait=N`: what became of the messages of a write |
//! | `inbox.rs` | `.../call`, `.../calls`, `.../inbox`, `.../timers` |
//! | `work.rs` | `/v1/_work` |
//! | `workflow.rs` | `.../run` |
//! | `time.rs` | `/v1/_time` |
//! | `list.rs` | `GET /v1/{service}` |
//! | `find.rs` | the same with `where`: by way of an index |
//! | `events.rs` | the same with `Accept: text/event-stream`: changes as they happen |
//! | `history.rs` | an entity's earlier versions and its timeline |
//! | `openapi.rs` | `/openapi.json`, made from the services' schemas |
//! | `console/` | `/console`: the web console, with its figures and its lists of messages |
//! | `/metrics` | the text that `crate::metrics` makes |
//! | `problem.rs` | errors: one status for each code, and what is known of the outcome |
//! | `body.rs` | bodies of answers, which count against their caller until they are sent |
mod activity;
mod batch;
mod body;
mod call;
mod cluster;
mod commit;
mod condition;
mod console;
mod delivery;
mod details;
mod entity;
mod events;
mod find;
mod history;
mod inbox;
mod jobs;
mod list;
mod openapi;
mod options;
mod problem;
mod proxy;
mod retries;
mod target;
mod time;
mod work;
mod workflow;

use bytes::Bytes;
use hyper::header::{ALLOW, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response as HttpResponse, StatusCode, Uri, Version};

use crate::metrics::{Format, Outcome};
use isx_protocol::ask;
use isx_protocol::codec::DOCUMENT_BYTES_MAX;
use isx_protocol::error::WireError;
use isx_protocol::id::{ClusterId, NodeId, RequestId};
use isx_protocol::key::Position;
use isx_protocol::message::Principal;
use isx_protocol::request::{Request as Asked, Response};

pub(crate) use self::body::{Body, Held};
use self::call::Call;
pub(crate) use self::cluster::Gateways;
pub(crate) use self::console::Overview;
pub(crate) use self::events::shared::SharedFeeds;
pub(crate) use self::problem::Problem;
use self::target::Target;
use isx_protocol::trace::TraceSpan;

/// The header that names a request in every answer.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("isx-request-id");

/// The way into the node, for one caller.
pub(crate) trait Node: Clone + Send + Sync + 'static {
    /// Its cluster.
    fn cluster(&self) -> ClusterId;

    fn id(&self) -> NodeId;

    fn gateways(&self) -> &Gateways;

    fn feeds(&self) -> &SharedFeeds;

    fn indexes(&self) -> &isx_protocol::query::IndexCache;

    /// Changes whenever any user's rights do.
    fn access_version(&self) -> u64;

    /// Counts bytes against the caller until the result is dropped. Unlike unsent answers, they do not pause its session.
    fn hold(&self, bytes: usize) -> Result<Held, WireError>;

    /// The name of this node.
    fn name(&self) -> &str;

    /// Who asks.
    fn principal(&self) -> &Principal;
    /// The lowest feature level that a node of the cluster must support.
    fn level(&self) -> u32;

    /// A page's `continue` value. The next request may reach a node of release 0.3.0, which knows no checksums, until that is excluded.
    fn seal(&self, token: String) -> String {
        if self.level() >= 4 {
            isx_protocol::continuation::seal(&token)
        } else {
            token
        }
    }

    /// Whether the caller is limited to some services.
    fn has_scope(&self) -> bool;

    /// Whether the caller's scope, if it has one, includes this entity.
    fn is_in_scope(&self, entity: &Position) -> bool;

    /// What all consoles of this node are shown.
    fn overview(&self) -> &Overview;

    /// Counts a request that the gateway has stopped retrying.
    fn gave_up(&self, request: &Asked, outcome: Outcome, took: std::time::Duration);

    /// Records a span that ends now.
    fn record(&self, span: TraceSpan);

    /// Asks the node. The answer counts against the caller until what comes with it is dropped.
    fn ask(&self, request: Asked, timeout_ms: u32) -> impl Future<Output = (Response, Held)> + Send;
}

/// Answers a request whose body has arrived, or has not for this reason.
pub(crate) async fn answer(node: &impl Node, head: &Parts, body: Result<Bytes, Problem>) -> HttpResponse<Body> {
    let mut call = match Call::new(node, head) {
        Ok(call) => call,
        Err(problem) => return refuse(&head.method, &head.headers, problem),
    };
    let answered = async {
        let (target, body) = (Target::parse(&head.uri)?, body?);
        if head.version == Version::HTTP_11 && call.header(&HOST)?.is_none() {
            return Err(Problem::bad_request("an HTTP/1.1 request needs a Host header"));
        }
        if !head.method.is_safe() {
            options::check_representation(&call)?;
        }
        dispatch(&mut call, &head.method, target, body).await
    };
    let answered = answered.await;
    let mut response = answered.unwrap_or_else(|problem| {
        let is_read = [Method::GET, Method::HEAD].contains(&head.method);
        let problem = if call.is_given && !is_read {
            problem.after_others()
        } else {
            problem
        };
        problem.answer(Some(call.id))
    });
    response.headers_mut().insert(REQUEST_ID, call.id_header());
    proxy::adapt(head, response.headers_mut());
    call.end_span(&head.method, response.status());
    response.body_mut().hold(call.take_held());
    response
}

/// The largest body that this address takes. Unit: bytes.
pub(crate) fn body_bytes_max(uri: &Uri) -> usize {
    match uri.path() {
        "/v1/_work" => work::BODY_BYTES_MAX,
        _ => DOCUMENT_BYTES_MAX,
    }
}

/// Refuses a request before its caller is known.
pub(crate) fn refuse(method: &Method, headers: &HeaderMap, problem: Problem) -> HttpResponse<Body> {
    let key = headers.get("idempotency-key");
    // The id of any other key depends on the caller.
    let id = key.map_or(Some(RequestId::random()), |key| key.to_str().ok()?.parse().ok());
    let mut response = match key.is_some() && !method.is_safe() {
        true => problem.may_be_done().answer(id),
        false => problem.answer(id),
    };
    if let Some(id) = id {
        response.headers_mut().insert(REQUEST_ID, entity::text(&id.to_string()));
    }
    response
}

/// The whole answer, with its head, to a request that is not valid HTTP.
pub(crate) fn answer_to_malformed() -> Bytes {
    let text = "the request is not valid HTTP; in a URL, write `<` as %3C, `>` as %3E, `\"` as %22 and a space as %20, or use \
                `curl -G --data-urlencode`";
    let (head, body) = refuse(&Method::GET, &HeaderMap::new(), Problem::bad_request(text)).into_parts();
    let mut answer = format!(
        "HTTP/1.1 {}\r\nconnection: close\r\ncontent-length: {}\r\n",
        head.status,
        body.whole().len()
    );
    for (name, value) in &head.headers {
        answer += &format!("{name}: {}\r\n", value.to_str().unwrap_or_default());
    }
    [answer.as_bytes(), b"\r\n", body.whole()].concat().into()
}

async fn dispatch(
    call: &mut Call<'_, impl Node>,
    method: &Method,
    target: Target,
    body: Bytes,
) -> Result<HttpResponse<Body>, Problem> {
    let segments = target::segments(call.uri)?;
    match &segments[..] {
        [version, service, key] if version == "v1" && service != "_jobs" => match *method {
            Method::GET | Method::HEAD => entity::get(call, service, key, &target).await,
            Method::PUT => entity::put(call, service, key, body).await,
            Method::PATCH => entity::patch(call, service, key, body).await,
            Method::DELETE => entity::delete(call, service, key, &body).await,
            _ => Err(not_allowed("GET, HEAD, PUT, PATCH, DELETE")),
        },
        // Boxed, because the future of every request has the size of the largest route, and is moved several times.
        _ => {
            let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
            Box::pin(other_routes(call, method, &segments, target, body)).await
        }
    }
}

async fn other_routes(
    call: &mut Call<'_, impl Node>,
    method: &Method,
    segments: &[&str],
    target: Target,
    body: Bytes,
) -> entity::Answer {
    match (segments, method) {
        (["v1", "_cluster"], &Method::GET | &Method::HEAD) => cluster::describe(call.node(), &target).await,
        (["v1", "_cluster"], _) => Err(not_allowed("GET, HEAD")),
        (["v1", "_get"], &Method::POST) => batch::get(call, &target, &body).await,
        (["v1", "_batch"], &Method::POST) => batch::write(call, &body).await,
        (["v1", "_work"], &Method::POST) => work::work(call, &target, &body).await,
        (["v1", "_time"], &Method::POST) => time::skip(call, &body).await,
        (["v1", "_count"], &Method::POST) => jobs::count(call, &body).await,
        (["v1", "_jobs", rest @ ..], _) => jobs::route(call, method, rest, &target, &body).await,
        (["v1", "_get" | "_batch" | "_work" | "_time" | "_count"], _) => Err(not_allowed("POST")),
        (["v1", service], &Method::GET) if call.accepts(events::EVENTS) => events::follow(call, service, &target).await,
        (["v1", service], &Method::GET | &Method::HEAD) => list::list(call, service, &target).await,
        (["v1", service], &Method::POST) => entity::post(call, service, body).await,
        (["v1", _], _) => Err(not_allowed("GET, HEAD, POST")),
        (["v1", service, key, "call", handler], &Method::POST) => {
            inbox::call(call, (service, key), handler, &target, body).await
        }
        (["v1", service, key, "run", rest @ ..], _) => {
            workflow::route(call, method, (service, key), rest, &target, &body).await
        }
        (["v1", service, key, rest @ ..], _) => below(call, method, (service, key), rest, &target, &body).await,
        (["openapi.json"], &Method::GET | &Method::HEAD) => openapi::describe(call).await,
        (["metrics"], &Method::GET | &Method::HEAD) => metrics(call).await,
        ([""], &Method::GET | &Method::HEAD) => Ok(console::redirect()),
        (["console", "schema", service], &Method::GET | &Method::HEAD) => console::schema(call, service).await,
        (["console", "shard", service, key], &Method::GET | &Method::HEAD) => {
            console::shard_of(call.node(), service, key).await
        }
        (["console", "overview"], &Method::GET | &Method::HEAD) => console::overview(call.node()).await,
        (["console", "inboxes", service], &Method::GET | &Method::HEAD) => {
            console::messages::inboxes(call, service, &target).await
        }
        (["console", "senders", service], &Method::GET | &Method::HEAD) => {
            console::messages::senders(call, service, &target).await
        }
        (["console", "act"], &Method::POST) => console::messages::act(call, &target, &body).await,
        (["console", "act"], _) => Err(not_allowed("POST")),
        (["console", file @ ..], &Method::GET | &Method::HEAD) => {
            console::file(file).ok_or_else(|| not_found(call.uri))
        }
        (["openapi.json" | "metrics"] | ["console", ..], _) => Err(not_allowed("GET, HEAD")),
        _ => Err(not_found(call.uri)),
    }
}

/// The addresses below an entity's.
async fn below(
    call: &mut Call<'_, impl Node>,
    method: &Method,
    (service, key): (&str, &str),
    rest: &[&str],
    target: &Target,
    body: &[u8],
) -> entity::Answer {
    let change = match (rest, method) {
        (["details"], &Method::GET | &Method::HEAD) => return details::details(call, service, key).await,
        (["ledger"], &Method::GET | &Method::HEAD) => return details::ledger(call, service, key, target).await,
        (["children", relation], &Method::GET | &Method::HEAD) => {
            return details::children(call, (service, key), relation, target).await;
        }
        (["requests", id], &Method::GET | &Method::HEAD) => return details::request(call, service, key, id).await,
        (["calls", id], &Method::GET | &Method::HEAD) => return inbox::outcome(call, (service, key), id).await,
        (["calls", id], &Method::DELETE) => return inbox::cancel(call, (service, key), id, target).await,
        (["calls", _], _) => return Err(not_allowed("GET, HEAD, DELETE")),
        (["inbox"], &Method::GET | &Method::HEAD) => return inbox::inbox(call, (service, key), target).await,
        (["timers"], &Method::GET | &Method::HEAD) => return inbox::timers(call, (service, key)).await,
        (["details" | "ledger" | "inbox" | "timers"] | ["children" | "requests", _], _) => {
            return Err(not_allowed("GET, HEAD"));
        }
        (["history"], &Method::GET | &Method::HEAD) => return entity::history(call, service, key).await,
        (["history"], &Method::DELETE) => return history::erase(call, (service, key), target).await,
        (["timeline"], &Method::GET | &Method::HEAD) => return history::timeline(call, (service, key), target).await,
        (["at", time], &Method::GET | &Method::HEAD) => return history::at_time(call, (service, key), time).await,
        (["versions", version], &Method::GET | &Method::HEAD) => {
            return history::at_version(call, (service, key), version).await;
        }
        (["messages"], &Method::GET | &Method::HEAD) => return activity::messages(call, service, key, target).await,
        (["reservations"], &Method::GET | &Method::HEAD) => return activity::reservations(call, service, key).await,
        (["commit"], &Method::POST) => return commit::commit(call, service, key, body).await,
        (["commit"] | ["call", _], _) => return Err(not_allowed("POST")),
        (["messages"], &Method::POST) => activity::send(body),
        (["reservations"], &Method::POST) => activity::reserve(body),
        (["reservations", number, verb @ ("confirm" | "cancel")], &Method::POST) => {
            activity::decide(number, verb, body)
        }
        (["history"], _) => return Err(not_allowed("GET, HEAD, DELETE")),
        (["timeline"] | ["at" | "versions", _], _) => return Err(not_allowed("GET, HEAD")),
        (["messages" | "reservations"], _) => return Err(not_allowed("GET, HEAD, POST")),
        (["reservations", _, "confirm" | "cancel"], _) => return Err(not_allowed("POST")),
        _ => return Err(not_found(call.uri)),
    };
    call.expects("application/json")?;
    entity::write(call, service, key, change?).await
}

fn not_found(uri: &Uri) -> Problem {
    let text = format!(
        "there is nothing at `{}`. Entities are at /v1/SERVICE/KEY; a `/` in a key is written %2F",
        uri.path()
    );
    Problem::request(StatusCode::NOT_FOUND, text)
}

/// What the node measures.
async fn metrics(call: &mut Call<'_, impl Node>) -> Result<HttpResponse<Body>, Problem> {
    let protobuf = call.accepts("io.prometheus.client.MetricFamily");
    let own = call.ask(ask::metrics(protobuf)).await?;
    let format = if protobuf { Format::Protobuf } else { Format::Text };
    let found = crate::metrics::findings(call.node().name(), &console::findings(call.node()).await, format);
    let body = Body::from(Bytes::from([own, found].concat()));
    let kind = match protobuf {
        true => "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited",
        false => "text/plain; version=0.0.4; charset=utf-8",
    };
    let mut response = HttpResponse::new(body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    Ok(response)
}

fn not_allowed(methods: &'static str) -> Problem {
    Problem::request(
        StatusCode::METHOD_NOT_ALLOWED,
        format!("this address answers to {methods} only"),
    )
    .with(ALLOW, HeaderValue::from_static(methods))
}
