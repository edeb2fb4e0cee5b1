//! Connections to nodes, and what is known of the cluster: who is dialled when, and who looks after requests that wait.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use super::connection::{Connection, DialError};
use super::dialler::Dialler;
use super::{Client, ClientError, ConnectError, ConnectOptions, SILENT_AFTER};
use isx_client_machine::{self as machine, Cluster};
use isx_protocol::client_record::RequestIds;
use isx_protocol::endpoint::Endpoint;
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::key::Position;
use isx_protocol::shard_map::{Membership, NodeInfo, ShardMap};

/// How often time limits and silence are looked at while requests wait.
const WATCH_EVERY: Duration = Duration::from_millis(25);
/// How often the leaders of slow requests are looked up.
const PROBE_EVERY: Duration = Duration::from_millis(100);
/// How many connections a client makes when any node will do.
const SPARE_LINKS: usize = 8;
/// A silent node is dialled anew after this long: it may have been restarted, and the old connection never notices.
const REDIAL_SILENT_AFTER: Duration = Duration::from_millis(600);
/// First pause before a node is dialled again.
pub(super) const REDIAL_MIN: Duration = Duration::from_millis(50);
/// Longest pause before a node is dialled again.
const REDIAL_MAX: Duration = Duration::from_secs(1);
const _: () = assert!(REDIAL_MIN.as_millis() < REDIAL_MAX.as_millis());
// A connection counts as silent before another one is made, so that its callers can use the new one.
const _: () = assert!(SILENT_AFTER.as_millis() + WATCH_EVERY.as_millis() < REDIAL_SILENT_AFTER.as_millis());

pub(super) struct Shared {
    pub(super) options: ConnectOptions,
    pub(super) dialler: Arc<Dialler>,
    pub(super) cluster: ClusterId,
    pub(super) started: Instant,
    pub(super) state: Mutex<State>,
    pub(super) indexes: isx_protocol::query::IndexCache,
    /// A dial ended, either way.
    pub(super) dialled: Notify,
    /// Wakes the watchdog; outlives the rest, so that it can end.
    pub(super) watch: Arc<Notify>,
    pub(super) is_watched: AtomicBool,
    pub(super) permits: Semaphore,
    pub(super) turn: AtomicU64,
    pub(super) ids: Mutex<RequestIds>,
    pub(super) next_probe_ms: AtomicU64,
    pub(super) retries: AtomicU64,
    pub(super) changes: AtomicU64,
    pub(super) open: AtomicU64,
    pub(super) hedges: AtomicU64,
    pub(super) dials: AtomicU64,
    pub(super) is_dry_run: AtomicBool,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) map: ShardMap,
    /// When the map was last checked for a new version.
    pub(super) map_asked: Option<Instant>,
    /// The version of the last map that was fetched. `map.version` follows only if the map fits one answer.
    pub(super) fetched_version: u64,
    /// The positions of slow requests, for the next probe.
    pub(super) slow: BTreeSet<Position>,
    pub(super) links: BTreeMap<NodeId, Link>,
}

/// What the client has of one node.
pub(super) struct Link {
    pub(super) up: Option<Arc<Connection>>,
    pub(super) is_dialling: bool,
    /// No dial before this.
    pub(super) not_before: Instant,
    pub(super) pause: Duration,
    pub(super) last_error: String,
    /// The node's refusal of this client's user, certificate or version, which no retry changes.
    pub(super) refusal: Option<WireError>,
}

impl Link {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            up: None,
            is_dialling: false,
            not_before: now,
            pause: REDIAL_MIN,
            last_error: "not tried yet".to_owned(),
            refusal: None,
        }
    }

    /// The connection, unless it is silent.
    pub(super) fn usable(&self) -> Option<&Arc<Connection>> {
        self.up.as_ref().filter(|up| !up.is_silent.load(Ordering::Relaxed))
    }
}

impl Client {
    /// Members that may be asked: from the map, or, before there is one, those that answered.
    pub(super) fn nodes(&self) -> Vec<NodeInfo> {
        let state = self.shared.state();
        let mut nodes: BTreeMap<NodeId, NodeInfo> = state
            .links
            .values()
            .filter_map(|link| link.up.as_ref())
            .map(|up| {
                let info = NodeInfo {
                    id: up.node,
                    name: up.node.to_string(),
                    address: up.address.clone(),
                    zone: String::new(),
                    membership: Membership::Active,
                    store_id: 0,
                    version: up.software.clone(),
                    overlay: Default::default(),
                    key: None,
                    signs: false,
                };
                (up.node, info)
            })
            .collect();
        nodes.extend(state.map.nodes.iter().map(|(id, info)| (*id, info.clone())));
        nodes.retain(|_, node| node.membership.is_member());
        nodes.into_values().collect()
    }

    /// The connection to this very node, dialled if need be.
    pub(super) async fn reach(&self, node: NodeId, deadline: Instant) -> Result<Arc<Connection>, ClientError> {
        if !self.shared.state().map.nodes.contains_key(&node) && !self.shared.state().links.contains_key(&node) {
            return Err(ClientError::NoSuchNode(node));
        }
        loop {
            let dialled = self.shared.dialled.notified();
            {
                let mut state = self.shared.state();
                if let Some(up) = state.links.get(&node).and_then(|link| link.up.clone()) {
                    return Ok(up);
                }
                // The next dial finds out whether the node has been upgraded meanwhile.
                self.dial_soon(&mut state, node, false);
                let settled = state.links.get(&node).filter(|link| !link.is_dialling);
                if let Some(refusal) = settled.and_then(|link| link.refusal.clone())
                    && refusal.code == Code::ProtocolVersion
                {
                    return Err(ClientError::Refused(refusal));
                }
            }
            let look_again = deadline.min(Instant::now() + REDIAL_MIN);
            let _ = timeout_at(look_again.into(), dialled).await;
            if Instant::now() >= deadline {
                let state = self.shared.state();
                let reason = match state.links.get(&node) {
                    // The dial has a time limit of its own, and the caller's ended first.
                    Some(link) if link.is_dialling => "no answer".to_owned(),
                    Some(link) => link.last_error.clone(),
                    None => String::new(),
                };
                let tried = vec![(node.to_string(), reason)];
                return Err(ClientError::Unreachable { tried });
            }
        }
    }

    /// Dials random nodes until [`SPARE_LINKS`] connections are usable or being dialled.
    pub(super) fn dial_spares(&self) {
        let mut state = self.shared.state();
        let is_usable = |link: &Link| link.is_dialling || link.usable().is_some();
        let mut missing = SPARE_LINKS.saturating_sub(state.links.values().filter(|link| is_usable(link)).count());
        if missing == 0 {
            return;
        }
        let mut nodes = Vec::from_iter(state.map.nodes.keys().copied());
        nodes.retain(|node| !state.links.get(node).is_some_and(is_usable));
        fastrand::shuffle(&mut nodes);
        for node in nodes {
            if missing > 0 {
                self.dial_soon(&mut state, node, false);
                missing -= usize::from(state.links.get(&node).is_some_and(is_usable));
            }
        }
    }

    /// Starts to dial a node, unless that is under way or failed a moment ago. `although_up`: the connection that
    /// stands is silent and may never notice that its node was restarted.
    pub(super) fn dial_soon(&self, state: &mut State, node: NodeId, although_up: bool) {
        let now = Instant::now();
        let address = match state.map.nodes.get(&node) {
            Some(info) if info.membership == Membership::Gone => return,
            Some(info) => info.address.clone(),
            None => match state.links.get(&node).and_then(|link| link.up.as_ref()) {
                Some(up) => up.address.clone(),
                None => return,
            },
        };
        let link = state.links.entry(node).or_insert_with(|| Link::new(now));
        if (link.up.is_some() && !although_up) || link.is_dialling || link.not_before > now {
            return;
        }
        link.is_dialling = true;
        let weak = Arc::downgrade(&self.shared);
        let dialler = self.shared.dialler.clone();
        let (cluster, limit) = (self.shared.cluster, self.shared.options.dial_timeout);
        // The map keeps a node's old address until the directory has recorded the new one.
        let mut configured = Vec::from_iter(self.shared.options.endpoints.iter().map(|text| Endpoint::from(&**text)));
        configured.retain(|other| match other.node {
            Some(named) => named == node && other.address != address,
            None => state.map.nodes.values().all(|known| known.address != other.address),
        });
        tokio::spawn(async move {
            let dial = |address: String| {
                let dialler = dialler.clone();
                async move { Connection::dial(&dialler, &address, Some(node), Some(cluster), limit).await }
            };
            let fallback = async {
                let mut dials = JoinSet::from_iter(configured.into_iter().map(|other| dial(other.address)));
                loop {
                    if let Ok(Ok(connection)) = dials.join_next().await? {
                        return Some(connection);
                    }
                }
            };
            let result = isx_dial::with_fallback(dial(address), fallback).await;
            if let Some(shared) = weak.upgrade() {
                shared.dial_ended(node, result);
            } else if let Ok(connection) = result {
                connection.close("the client is done");
            }
        });
    }

    /// One round of the watchdog; whether any request waits.
    pub(super) fn look_after(&self) -> bool {
        let now = Instant::now();
        let connections: Vec<Arc<Connection>> = self
            .shared
            .state()
            .links
            .values()
            .filter_map(|link| link.up.clone())
            .collect();
        let (mut any, mut is_long) = (false, false);
        let generation = self.shared.dialler.look();
        for connection in &connections {
            if connection.is_over(now) {
                connection.close("the node's certificate has ended");
            } else if connection.is_aged(now, generation) {
                self.dial_soon(&mut self.shared.state(), connection.node, true);
            }
            let waits = connection.pipeline.sweep(now);
            any |= waits.any;
            let way = connection.way_there_and_back();
            is_long |= waits.longest >= SILENT_AFTER + way;
            if waits.quiet >= SILENT_AFTER + way {
                connection.is_silent.store(true, Ordering::Relaxed);
            }
            if waits.quiet >= REDIAL_SILENT_AFTER + 2 * way {
                self.dial_soon(&mut self.shared.state(), connection.node, true);
            }
        }
        let now_ms = now.duration_since(self.shared.started).as_millis() as u64;
        if is_long && self.shared.next_probe_ms.load(Ordering::Relaxed) <= now_ms {
            let next = now_ms + PROBE_EVERY.as_millis() as u64;
            self.shared.next_probe_ms.store(next, Ordering::Relaxed);
            tokio::spawn(self.clone().probe());
        }
        any
    }
}

impl Shared {
    /// Any node's final refusal of this client.
    pub(super) fn refusal(&self) -> Option<WireError> {
        self.state().links.values().find_map(|link| link.refusal.clone())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }

    pub(super) fn ids(&self) -> MutexGuard<'_, RequestIds> {
        self.ids.lock().expect("no code panics while it holds this lock")
    }

    pub(super) fn dial_ended(&self, node: NodeId, result: Result<Arc<Connection>, DialError>) {
        let mut state = self.state();
        let now = Instant::now();
        let link = state.links.entry(node).or_insert_with(|| Link::new(now));
        link.is_dialling = false;
        let old = match result {
            Ok(connection) => {
                (link.pause, link.refusal) = (REDIAL_MIN, None);
                self.dials.fetch_add(1, Ordering::Relaxed);
                link.up.replace(connection)
            }
            Err(error) => {
                link.last_error = error.to_string();
                link.refusal = match error {
                    DialError::Refused(error) if matches!(error.code, Code::Forbidden | Code::ProtocolVersion) => {
                        Some(error)
                    }
                    _ => None,
                };
                link.not_before = now + link.pause;
                link.pause = (link.pause * 2).min(REDIAL_MAX);
                None
            }
        };
        drop(state);
        match old {
            // Requests that wait on it are notified and sent again.
            Some(old) if old.is_silent.load(Ordering::Relaxed) => {
                old.close("replaced by a newer connection to the node");
            }
            Some(old) => {
                tokio::spawn(async move { old.retire().await });
            }
            None => {}
        }
        self.dialled.notify_waiters();
    }

    pub(super) fn link_lost(&self, connection: &Arc<Connection>, reason: &str) {
        let mut state = self.state();
        if let Some(link) = state.links.get_mut(&connection.node)
            && link.up.as_ref().is_some_and(|up| Arc::ptr_eq(up, connection))
        {
            link.up = None;
            link.last_error = reason.to_owned();
        }
    }

    pub(super) fn tried(&self) -> Vec<(String, String)> {
        let state = self.state();
        let name = |node: &NodeId| match state.map.nodes.get(node) {
            Some(info) => format!("{node} at {}", info.address),
            None => node.to_string(),
        };
        state
            .links
            .iter()
            .map(|(node, link)| (name(node), link.last_error.clone()))
            .collect()
    }

    pub(super) fn tried_text(&self) -> String {
        let tried: Vec<String> = self
            .tried()
            .into_iter()
            .map(|(whom, what)| format!("{whom}: {what}"))
            .collect();
        tried.join("; ")
    }

    pub(super) fn watch_over(&self) {
        if !self.is_watched.load(Ordering::Relaxed) && !self.is_watched.swap(true, Ordering::AcqRel) {
            self.watch.notify_one();
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        for link in self
            .state
            .get_mut()
            .expect("no code panics while it holds this lock")
            .links
            .values()
        {
            if let Some(up) = &link.up {
                up.close("the client is done");
            }
        }
        self.dialler.close("the client is done");
        self.watch.notify_one();
    }
}

/// The state for one step of a call. It locks at its first use, so that a plain answer takes no lock.
pub(super) struct LazyState<'c> {
    shared: &'c Shared,
    guard: Option<MutexGuard<'c, State>>,
}

impl<'c> LazyState<'c> {
    pub(super) fn new(shared: &'c Shared) -> Self {
        Self { shared, guard: None }
    }

    pub(super) fn locked(&mut self) -> &mut State {
        self.guard.get_or_insert_with(|| self.shared.state())
    }

    pub(super) fn connection(&mut self, node: NodeId) -> Option<&Arc<Connection>> {
        self.locked().links.get(&node)?.up.as_ref()
    }
}

impl Cluster for LazyState<'_> {
    fn map(&mut self) -> &mut ShardMap {
        &mut self.locked().map
    }

    fn link(&mut self, node: NodeId) -> machine::Link {
        match self.connection(node) {
            Some(up) if up.is_silent.load(Ordering::Relaxed) => machine::Link::Silent,
            Some(_) => machine::Link::Up,
            None => machine::Link::Down,
        }
    }

    fn nodes(&mut self) -> Vec<NodeId> {
        self.locked().links.keys().copied().collect()
    }

    fn next_turn(&mut self) -> usize {
        self.shared.turn.fetch_add(1, Ordering::Relaxed) as usize
    }
}

/// Looks after time limits and silent nodes while any request waits; sleeps otherwise.
pub(super) async fn look_out(shared: Weak<Shared>, wake: Arc<Notify>) {
    loop {
        wake.notified().await;
        loop {
            sleep(WATCH_EVERY).await;
            let Some(shared) = shared.upgrade() else { return };
            let client = Client { trace: None, shared };
            if client.look_after() {
                continue;
            }
            client.shared.is_watched.store(false, Ordering::Release);
            // A request that began between the look and the store counted on being watched.
            if !client.look_after() || client.shared.is_watched.swap(true, Ordering::AcqRel) {
                break;
            }
        }
    }
}

/// Tries all endpoints at once.
pub(super) async fn first_to_answer(
    dialler: &Arc<Dialler>,
    options: &ConnectOptions,
) -> Result<Arc<Connection>, ConnectError> {
    let mut dials = JoinSet::new();
    for text in options.endpoints.clone() {
        let (dialler, cluster, limit) = (dialler.clone(), options.cluster, options.dial_timeout);
        dials.spawn(async move {
            let Endpoint { node, address } = Endpoint::from(&*text);
            let result = Connection::dial(&dialler, &address, node, cluster, limit).await;
            (text, result)
        });
    }
    let mut failed = Vec::new();
    while let Some(ended) = dials.join_next().await {
        match ended {
            Ok((_, Ok(connection))) => return Ok(connection),
            Ok((address, Err(error))) => failed.push((address, error)),
            Err(error) => failed.push(("a dial".to_owned(), DialError::Unreachable(error.to_string()))),
        }
    }
    // An answer that says no tells more than silence elsewhere.
    for (address, error) in &failed {
        let endpoint = address.clone();
        match error {
            DialError::Certificate(reason) => {
                let reason = reason.clone();
                return Err(ConnectError::Certificate { endpoint, reason });
            }
            DialError::Refused(error) if error.class() != Class::Retry => {
                let error = error.clone();
                return Err(ConnectError::Refused { endpoint, error });
            }
            _ => {}
        }
    }
    let mut tried: Vec<(String, String)> = failed.into_iter().map(|(a, error)| (a, error.to_string())).collect();
    tried.sort();
    Err(ConnectError::Unreachable { tried })
}
