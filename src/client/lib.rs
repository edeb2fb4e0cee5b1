//! The client library: what applications and `isxctl` talk to a cluster with.
//!
//! ```no_run
//! use isx_client::{Client, ConnectOptions};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(ConnectOptions::from_context(None)?).await?;
//! let written = client.put("campaign", "c-1001", &br#"{"name":"spring"}"#[..]).await?;
//! let entity = client.get("campaign", "c-1001").await?.expect("just put");
//! assert_eq!(entity.version, written.version);
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] is cheap to clone, and one is enough for any number of concurrent callers: each node gets one
//! connection with one stream on which requests are pipelined, so callers share frames, writes and wake-ups.
//!
//! **Routing.** The client keeps a map of key ranges and leaders. A wrong guess costs one hop, not a failure: nodes hand
//! requests on, and their answers correct the map.
//!
//! **Retries.** What a node answers with class `Retry` is repeated until the time limit. So is what was under way on a
//! connection that broke or fell silent. A repeat carries the same request id, so a write has one effect however often
//! it is sent. Only when the time limit ends a write that may have been taken is the outcome
//! [`ClientError::Unknown`]; it names the id, by which [`Client::show_request`] asks later and with which a repeat of
//! the whole write is safe.
//!
//! **Silence.** While any request has waited for [`SILENT_AFTER`] and three round trips to its node, the client asks all nodes who leads, and sends what
//! waits to a new leader as soon as there is one, with the same request id: a node that took a request may have died,
//! or may have handed it to one that did. A node that sends nothing at all for that long gets no new requests
//! meanwhile.
mod batch;
mod call_handle;
mod calls;
mod commit;
mod connection;
pub mod context;
mod details;
mod dialler;
mod error;
mod history;
mod index;
mod jobs;
mod links;
mod list;
mod options;
mod pipeline;
mod probe;
mod query;
mod route;
mod sent;
mod transport;
pub mod typed;
mod watch;
pub mod worker;

// The derive macros name the crate that applications use.
#[cfg(test)]
extern crate self as isx_client;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub use call_handle::{CallHandle, PendingCall};
pub use calls::{Call, CallError, Reply, ScheduledTimer};
use dialler::Dialler;
pub use error::{ClientError, ConnectError};
pub use history::TimelineQuery;
pub use index::{FindPage, FindQuery, IndexLag};
/// The types that requests and responses are made of.
pub use isx_protocol as protocol;
pub use isx_protocol::job::{Job, Selection};
pub use isx_protocol::query::{IndexState, Query, QueryPage};
use links::{Link, REDIAL_MIN, Shared, first_to_answer, look_out};
pub(crate) use list::list;
pub use list::{ListPage, ListQuery};
pub use options::{ConnectOptions, Identity};
use route::Earlier;
pub use sent::Delivery;
pub use watch::{Scope, VersionEvent, Watch, WatchEvent};

use isx_protocol::ask::{self, Ask};
use isx_protocol::change::{History, Version};
use isx_protocol::client_record::RequestIds;
use isx_protocol::error::WireError;
use isx_protocol::id::{ClusterId, NodeId, RequestId};
use isx_protocol::request::{Change, Condition, Entity, NodeStatus, Request, Response, Write, Written};
use isx_protocol::shard_map::{MapView, NodeInfo};
use isx_protocol::trace::TraceParent;

/// A request that has waited for this long, and for three round trips to its node beside that, makes the client ask who should answer it.
pub const SILENT_AFTER: Duration = Duration::from_millis(200);
/// [`Client::statuses`] answers within this time, even if some nodes do not.
pub const STATUS_LIMIT: Duration = Duration::from_millis(2_800);

/// A connection to a cluster. Cheap to clone; needs a tokio runtime with time and I/O.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    trace: Option<TraceParent>,
}

/// What the client itself did, since it was made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Requests sent again after an answer of class `Retry` or a lost connection.
    pub retries: u64,
    /// Requests that change visible state and were answered as done.
    pub changes: u64,
    /// Requests that may have changed something and whose outcome is not known, or not yet.
    pub open: u64,
    /// Requests sent to a second node because the first did not answer.
    pub hedges: u64,
    /// Connections made.
    pub dials: u64,
}

/// A request that the cluster must remember until it has its answer; one that is dropped before may be asked for again.
struct Asked<'c> {
    shared: &'c Shared,
    id: RequestId,
}

impl<'c> Asked<'c> {
    fn new(shared: &'c Shared) -> Self {
        let id = shared.ids().begin(random);
        Self { shared, id }
    }

    fn end(self) {
        self.shared.ids().answered(self.id);
    }
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        // Nothing happens here where it was answered.
        self.shared.ids().left_open(self.id, random);
    }
}

/// A client number.
fn random() -> u64 {
    isx_protocol::client_record::marked_client(RequestId::random().0 as u64)
}

impl Client {
    /// Connects to the first endpoint that answers and learns the map from it. Everything else is dialled as needed.
    pub async fn connect(options: ConnectOptions) -> Result<Self, ConnectError> {
        if options.endpoints.is_empty() {
            return Err(ConnectError::NoEndpoint);
        }
        let dialler = Arc::new(Dialler::new(&options)?);
        let deadline = Instant::now() + options.connect_timeout;
        let first = loop {
            match first_to_answer(&dialler, &options).await {
                Ok(connection) => break connection,
                Err(error @ ConnectError::Unreachable { .. }) if Instant::now() + REDIAL_MIN >= deadline => {
                    return Err(error);
                }
                Err(ConnectError::Unreachable { .. }) => sleep(REDIAL_MIN).await,
                Err(error) => return Err(error),
            }
        };
        let now = Instant::now();
        let shared = Arc::new(Shared {
            dialler,
            cluster: first.cluster,
            started: now,
            state: Mutex::default(),
            indexes: Default::default(),
            dialled: Notify::new(),
            watch: Arc::new(Notify::new()),
            is_watched: AtomicBool::new(false),
            permits: Semaphore::new(options.in_flight_max.min(Semaphore::MAX_PERMITS)),
            turn: AtomicU64::new(0),
            ids: Mutex::new(RequestIds::new(random())),
            next_probe_ms: AtomicU64::new(0),
            retries: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            open: AtomicU64::new(0),
            hedges: AtomicU64::new(0),
            dials: AtomicU64::new(1),
            is_dry_run: AtomicBool::new(options.dry_run),
            options,
        });
        let link = Link {
            up: Some(first.clone()),
            ..Link::new(now)
        };
        shared.state().links.insert(first.node, link);
        tokio::spawn(look_out(Arc::downgrade(&shared), shared.watch.clone()));
        let client = Self { shared, trace: None };
        // Any node answers this from what it knows; without it the first requests would only take a hop more.
        let deadline = deadline.max(Instant::now() + Duration::from_millis(500));
        let map = client.ask_on(&first, &Request::Map, deadline).await;
        if let Ok(Response::Map(map)) = &map {
            client.shared.state().fetched_version = map.version;
        }
        // If that node has died meanwhile, the client would know no other.
        if matches!(map, Err(ClientError::TimedOut { .. } | ClientError::Unreachable { .. }))
            && let Ok(other) = first_to_answer(&client.shared.dialler, &client.shared.options).await
            && other.cluster == first.cluster
        {
            let link = Link {
                up: Some(other.clone()),
                ..Link::new(Instant::now())
            };
            client.shared.state().links.insert(other.node, link);
            _ = client
                .ask_on(
                    &other,
                    &Request::Map,
                    Instant::now() + client.shared.options.connect_timeout,
                )
                .await;
        }
        Ok(client)
    }

    /// A clone whose writes are part of the trace that a W3C `traceparent` names. A value that is invalid or not sampled gives a clone
    /// without a trace.
    pub fn traced(&self, traceparent: &str) -> Self {
        Self {
            shared: self.shared.clone(),
            trace: TraceParent::parse(traceparent),
        }
    }

    /// The cluster at the other end.
    pub fn cluster(&self) -> ClusterId {
        self.shared.cluster
    }

    /// The time limit of a request, with all its retries.
    pub fn timeout(&self) -> Duration {
        self.shared.options.timeout
    }

    /// From here on changes are made, or only tried: see [`ConnectOptions::dry_run`]. All clones follow.
    pub fn set_dry_run(&self, is_dry_run: bool) {
        self.shared.is_dry_run.store(is_dry_run, Ordering::Relaxed);
    }

    /// Reads one entity; linearizable. `None`: there is no such entity.
    pub async fn get(&self, service: &str, key: &str) -> Result<Option<Entity>, ClientError> {
        self.request(ask::get(service, key)).await
    }

    /// Changes one entity. The write's id makes it safe to repeat, here or later. An id that was sent before belongs into
    /// [`Client::repeat`].
    pub async fn write(&self, write: Write) -> Result<Written, ClientError> {
        Ok(self.write_returning(write).await?.written)
    }

    /// Like [`Client::write`], for a write that was sent before, by whomever, and whose outcome is not known: a refusal that
    /// only says that this attempt did nothing ends in [`ClientError::Unknown`].
    ///
    /// `first_sent` is when the id was sent for the first time. Entities remember requests for ten minutes
    /// ([`REQUEST_MEMORY`](isx_protocol::error::REQUEST_MEMORY)). Where that is over, or the time is `None` because it is unknown,
    /// no refusal rules out that the write was done, and each ends as unknown.
    pub async fn repeat(&self, write: Write, first_sent: Option<SystemTime>) -> Result<Written, ClientError> {
        Ok(self.repeat_returning(write, first_sent).await?.written)
    }

    /// Replaces the document, or creates the entity.
    pub async fn put(&self, service: &str, key: &str, document: impl Into<Bytes>) -> Result<Written, ClientError> {
        self.change(service, key, Change::Put(document.into())).await
    }

    /// Like [`Client::put`], and the entity expires after `ttl`. [`Write::with_ttl`] does the same for other writes.
    pub async fn put_for(
        &self,
        service: &str,
        key: &str,
        document: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Written, ClientError> {
        let (document, ttl_ms) = (document.into(), u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        self.change(service, key, Change::PutFor { document, ttl_ms }).await
    }

    /// A dry run: returns the answer that the write would get now, and changes nothing.
    pub async fn try_write(&self, write: Write) -> Result<Written, ClientError> {
        Ok(self.request(ask::try_write(write)).await?.written)
    }

    /// Creates an entity under a key of the cluster's choice.
    pub async fn post(&self, service: &str, document: impl Into<Bytes>) -> Result<Written, ClientError> {
        self.change(service, "", Change::Post(document.into())).await
    }

    /// Applies a JSON merge patch (RFC 7396).
    pub async fn patch(&self, service: &str, key: &str, patch: impl Into<Bytes>) -> Result<Written, ClientError> {
        self.change(service, key, Change::Patch(patch.into())).await
    }

    /// Removes an entity.
    pub async fn delete(&self, service: &str, key: &str) -> Result<Written, ClientError> {
        self.change(service, key, Change::Delete).await
    }

    /// Changes one entity, whatever it is. Once it has an answer, the cluster need not remember the request: one that is to be repeated
    /// later belongs into [`Client::write`].
    pub async fn change(&self, service: &str, key: &str, change: Change) -> Result<Written, ClientError> {
        Ok(self.change_returning(service, key, change).await?.written)
    }

    async fn change_returning(
        &self,
        service: &str,
        key: &str,
        change: Change,
    ) -> Result<isx_protocol::commit::Committed, ClientError> {
        let asked = Asked::new(&self.shared);
        let write = Write {
            service: service.to_owned(),
            key: key.to_owned(),
            id: asked.id,
            condition: Condition::Always,
            change,
        };
        let result = self
            .ask_after(ask::write(write, self.trace), Earlier::Never, self.timeout())
            .await;
        if !result.as_ref().is_err_and(ClientError::is_unknown) {
            asked.end();
        }
        result
    }

    /// One page of entities in key order, across shards; linearizable per shard.
    pub async fn list(&self, query: &ListQuery) -> Result<ListPage, ClientError> {
        list(query, |request| self.request(request)).await
    }

    /// What became of a write: `None` where it is not remembered, so that it can't be told from one that never arrived.
    pub async fn show_request(&self, service: &str, key: &str, id: RequestId) -> Result<Option<Written>, ClientError> {
        self.request(ask::show_request(service, key, id)).await
    }

    /// How an entity's latest versions came to be, newest first; a deleted one's too. Empty: there never was one.
    pub async fn history(&self, service: &str, key: &str) -> Result<Vec<Version>, ClientError> {
        Ok(self.request(ask::history(service, key)).await?.versions)
    }

    /// The same, with the messages that the entity's rows still tell of.
    pub async fn history_with_messages(&self, service: &str, key: &str) -> Result<History, ClientError> {
        let mut history = self.request(ask::history(service, key)).await?;
        let entity = isx_protocol::key::Position::new(service, key);
        isx_protocol::outcome::verify_history(&mut sent::Lookups(self, sent::PATIENCE), &entity, &mut history).await;
        Ok(history)
    }

    /// Shards, leaders, nodes and services, as the node that answers knows them and earlier answers corrected them.
    pub async fn map(&self) -> Result<MapView, ClientError> {
        let mut part = self.request(ask::map()).await?;
        while let Some(from) = part.next {
            part = self.request(ask::map_from(from)).await?;
        }
        Ok(self.cached_map())
    }

    /// Shards, leaders, nodes and services as last learnt, without asking.
    pub fn cached_map(&self) -> MapView {
        self.shared.state().map.view()
    }

    /// Every node's own view of itself, each asked directly; done after [`STATUS_LIMIT`] at the latest.
    pub async fn statuses(&self) -> Vec<(NodeInfo, Result<NodeStatus, ClientError>)> {
        self.statuses_within(STATUS_LIMIT).await
    }

    /// Like [`Client::statuses`], with a time limit of its own.
    pub async fn statuses_within(&self, limit: Duration) -> Vec<(NodeInfo, Result<NodeStatus, ClientError>)> {
        self.statuses_telling(limit, |_| {}).await
    }

    /// The same. `told` gets the nodes that have not answered, at first and after each answer.
    pub async fn statuses_telling(
        &self,
        limit: Duration,
        mut told: impl FnMut(&[NodeInfo]),
    ) -> Vec<(NodeInfo, Result<NodeStatus, ClientError>)> {
        let deadline = Instant::now() + limit;
        let mut asked = JoinSet::new();
        let mut silent = self.nodes();
        told(&silent);
        for node in silent.clone() {
            let client = self.clone();
            asked.spawn(async move {
                let status = client.ask_one(node.id, ask::status(), deadline).await;
                (node, status)
            });
        }
        let mut statuses = Vec::new();
        while let Some(answer) = asked.join_next().await {
            let (node, status) = answer.expect("asking a node does not panic");
            silent.retain(|known| known.id != node.id);
            told(&silent);
            statuses.push((node, status));
        }
        statuses.sort_by_key(|(node, _)| node.id);
        statuses
    }

    /// Asks one node and no other. It may still hand the request on.
    pub async fn ask<T>(&self, node: NodeId, ask: impl Into<Ask<T>>) -> Result<T, ClientError> {
        self.ask_one(node, ask.into(), Instant::now() + self.timeout()).await
    }

    async fn ask_one<T>(&self, node: NodeId, ask: Ask<T>, deadline: Instant) -> Result<T, ClientError> {
        let request = self.as_meant(ask.request.with_chosen_id())?;
        self.begins(&request);
        let answer = self.ask_until(node, &request, deadline).await;
        self.ends(&request, &answer);
        (ask.read)(answer?).ok_or_else(|| unexpected(request.call().name))
    }

    /// The request, or its dry run where nothing is to be changed. Every request of a caller passes here.
    fn as_meant(&self, request: Request) -> Result<Request, ClientError> {
        if !self.shared.is_dry_run.load(Ordering::Relaxed) {
            return Ok(request);
        }
        let name = request.call().name;
        request.to_dry_run().ok_or(ClientError::NoDryRun(name))
    }

    /// A request that may change something is open until its outcome is known: also where its caller does not wait for that.
    fn begins(&self, request: &Request) {
        if may_change_for_others(request) {
            self.shared.open.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn ends(&self, request: &Request, answer: &Result<Response, ClientError>) {
        if !may_change_for_others(request) {
            return;
        }
        if !answer.as_ref().is_err_and(ClientError::is_unknown) {
            self.shared.open.fetch_sub(1, Ordering::Relaxed);
        }
        if answer.is_ok() && request.id().is_some() {
            self.shared.changes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends a request to where it belongs and repeats it as far as that is safe. The answer is never an error.
    pub async fn request<T>(&self, ask: impl Into<Ask<T>>) -> Result<T, ClientError> {
        self.request_within(ask, self.timeout()).await
    }

    /// Like [`Client::request`], with a time limit of its own.
    pub async fn request_within<T>(&self, ask: impl Into<Ask<T>>, limit: Duration) -> Result<T, ClientError> {
        self.ask_after(ask.into().with_chosen_id(), Earlier::Never, limit).await
    }

    /// Asks for something that may have been sent before.
    async fn ask_after<T>(&self, ask: Ask<T>, earlier: Earlier, limit: Duration) -> Result<T, ClientError> {
        let request = self.as_meant(ask.request)?;
        let Ok(_permit) = self.shared.permits.acquire().await else {
            unreachable!("the semaphore is never closed");
        };
        self.refresh_map();
        self.begins(&request);
        let answer = self.route(&request, earlier, limit).await;
        self.ends(&request, &answer);
        (ask.read)(answer?).ok_or_else(|| unexpected(request.call().name))
    }

    /// What the client itself did so far.
    pub fn counters(&self) -> Counters {
        Counters {
            retries: self.shared.retries.load(Ordering::Relaxed),
            changes: self.shared.changes.load(Ordering::Relaxed),
            open: self.shared.open.load(Ordering::Relaxed),
            hedges: self.shared.hedges.load(Ordering::Relaxed),
            dials: self.shared.dials.load(Ordering::Relaxed),
        }
    }

    /// Says goodbye to the nodes, so that they need not wait for a timeout. All clones stop working.
    pub async fn close(&self) {
        for link in self.shared.state().links.values() {
            if let Some(up) = &link.up {
                up.close("the client is done");
            }
        }
        self.shared.dialler.close("the client is done");
        // The farewell is one datagram per node; what is waited for beyond that is only politeness.
        let _ = tokio::time::timeout(Duration::from_millis(10), self.shared.dialler.wait_idle()).await;
    }
}

/// An id that is never used has no effect.
fn may_change_for_others(request: &Request) -> bool {
    request.may_change() && !matches!(request, Request::AllocateIds { .. })
}

fn unexpected(asked: &'static str) -> ClientError {
    ClientError::Unexpected {
        node: "a node".to_owned(),
        asked,
    }
}

/// A node's error as this client's, for code that talks to nodes without a [`Client`].
impl From<WireError> for ClientError {
    fn from(error: WireError) -> Self {
        Self::Refused(error)
    }
}
