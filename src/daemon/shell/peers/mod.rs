//! Peers: one connection to each, an outbox with a bound, reconnecting with backoff.
//!
//! The node with the lower id dials. The other one dials too when it has had no connection for a while: the lower one
//! may not know its address yet, or any more. In a large cluster a node dials only the peers that its core wants. A peer that connects again replaces its old connection, which a crash may
//! have left standing at our end only.
mod addresses;
pub(super) mod failed_start;
pub(super) mod link;
pub(super) mod observer;
pub(super) mod pace;
pub(super) mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use quinn::ConnectionError;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use self::link::{Link, is_heartbeat};
use super::Shared;
use super::inbox::{Inbox, Report};
use super::net::admission::{Standing, judge_member};
use super::net::wire::{Close, GREETING_TIMEOUT, Wire};
use super::pki::renewal;
use super::sync::{Mutex, MutexGuard};
use isx_protocol::codec::CodecError;
use isx_protocol::endpoint::Endpoint;
use isx_protocol::error::{Code, WireError};
use isx_protocol::hello::{HelloReply, NodeHello, explain_refusal};
use isx_protocol::id::{KeyHash, NodeId};
use isx_protocol::message::PeerFrame;
use isx_protocol::previous::Dialect;
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_security::tls::node_name;

/// Before the first attempt to reconnect; doubled after each.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Longest pause between attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The node with the higher id leaves dialling to the other for this long.
const PATIENCE: Duration = Duration::from_secs(5);
/// The same in a large cluster, where the other node may not want the connection.
const SHORT_PATIENCE: Duration = Duration::from_millis(300);

/// Who the peers are, and who of them is connected.
pub(super) struct Peers {
    me: NodeId,
    known: Mutex<BTreeMap<NodeId, Known>>,
    /// See [`isx_core::node::Node::wanted_peers`]. It is locked after `known`.
    wanted: Mutex<Option<BTreeSet<NodeId>>>,
    /// The lane has stopped, and takes no more connections.
    is_closed: AtomicBool,
}

#[derive(Default)]
struct Known {
    name: String,
    address: String,
    /// Where it stands as a member; `None` where the map does not list it.
    membership: Option<Membership>,
    /// As the directory knows it; 0 where it does not.
    store_id: u128,
    /// The key that its certificate must be for, as the directory knows it.
    key: Option<KeyHash>,
    /// Whether it holds the authority's key.
    signs: bool,
    /// What is wrong with its advertised address.
    finding: Option<String>,
    /// The address in its reports, which the directory may not have yet.
    advertised: Option<String>,
    /// Since it was last connected, it has tried to start without its store.
    is_data_missing: bool,
    observed: observer::Observed,
    dialling: bool,
    link: Option<Arc<Link>>,
    changed: Arc<Notify>,
}

impl Peers {
    /// Nodes that this one knows of. Each may have a connection.
    pub(super) fn known(&self) -> usize {
        self.lock().len()
    }

    pub(super) fn new(me: NodeId) -> Self {
        Self {
            me,
            known: Mutex::default(),
            wanted: Mutex::default(),
            is_closed: false.into(),
        }
    }

    /// Dials the peers that the core has begun to want.
    pub(super) fn want(&self, shared: &Arc<Shared>, wanted: Option<impl Iterator<Item = NodeId>>) {
        let mut known = self.lock();
        *self.wanted() = wanted.map(BTreeSet::from_iter);
        for (&node, peer) in known.iter_mut() {
            self.start_dialling(shared, node, peer);
        }
    }

    fn start_dialling(&self, shared: &Arc<Shared>, node: NodeId, peer: &mut Known) {
        if !peer.dialling && peer.is_member() && self.is_wanted(node) {
            peer.dialling = true;
            tokio::spawn(dial(shared.clone(), node));
        }
    }

    fn is_wanted(&self, node: NodeId) -> bool {
        !self.is_closed.load(Ordering::Relaxed) && self.wanted().as_ref().is_none_or(|wanted| wanted.contains(&node))
    }

    fn wanted(&self) -> MutexGuard<'_, Option<BTreeSet<NodeId>>> {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How long the node with the higher id waits for the other one to dial.
    fn patience(&self) -> Duration {
        let is_large = self.known() >= isx_state::limits::MESH_NODES_MAX;
        jittered(if is_large { SHORT_PATIENCE } else { PATIENCE })
    }

    /// Takes in what the core knows of the members, all of them: new ones are dialled, changed ones under their new
    /// address. Every live connection is judged again, as at its hello.
    pub(super) fn learn<'a>(&self, shared: &Arc<Shared>, nodes: impl Iterator<Item = &'a NodeInfo>) {
        let mut known = self.lock();
        for peer in known.values_mut() {
            peer.membership = None;
        }
        let own = shared.lanes.local_address().to_string();
        for node in nodes.filter(|node| node.id != self.me) {
            // Only a host's address is verified. Hosts come before all lanes.
            let address = match known.get(&node.id.host()) {
                _ if node.id.host() == self.me.host() => own.clone(),
                Some(host) if node.id.lane() > 0 => host.address.clone(),
                _ => node.address.clone(),
            };
            let peer = known.entry(node.id).or_default();
            peer.name.clone_from(&node.name);
            peer.membership = Some(node.membership);
            if peer.address != address {
                peer.address = address;
                peer.changed.notify_one();
            }
            if node.store_id != 0 {
                peer.store_id = node.store_id;
            }
            peer.key = node.key.or(peer.key);
            peer.signs = node.signs;
            self.start_dialling(shared, node.id, peer);
        }
        for link in known.values().filter_map(|peer| peer.link.as_ref()) {
            if let Err(error) = self.judge(&known, &link.hello, link.key.as_ref()) {
                link.refuse(&error);
            }
        }
    }

    /// What the map says of a node.
    pub(super) fn standing(&self, node: NodeId) -> Standing {
        self.standing_in(&self.lock(), node)
    }

    /// Whether the one that answered is a member that may be connected.
    fn check(&self, claim: &NodeHello, key: Option<&KeyHash>) -> Result<(), WireError> {
        self.judge(&self.lock(), claim, key)
    }

    fn judge(
        &self,
        known: &BTreeMap<NodeId, Known>,
        claim: &NodeHello,
        key: Option<&KeyHash>,
    ) -> Result<(), WireError> {
        judge_member(self.me, claim, key, &self.standing_in(known, claim.node))
    }

    fn standing_in(&self, known: &BTreeMap<NodeId, Known>, node: NodeId) -> Standing {
        if let Some(peer) = known.get(&node)
            && let Some(membership) = peer.membership
        {
            return Standing::Listed {
                membership,
                store_id: peer.store_id,
                key: peer.key,
            };
        }
        // A lane that this map does not list yet stands and falls with its host.
        if node.lane() > 0 {
            return match self.standing_in(known, node.host()) {
                _ if node.host() == self.me.host() => Standing::Newer,
                Standing::Listed { membership, key, .. } => Standing::Listed {
                    membership,
                    store_id: 0,
                    key,
                },
                other => other,
            };
        }
        let mut listed = known
            .iter()
            .filter(|(id, peer)| id.lane() == 0 && peer.membership.is_some());
        let newest = listed
            .next_back()
            .map_or(NodeId(0), |(&newest, _)| newest)
            .max(self.me.host());
        if node > newest {
            Standing::Newer
        } else {
            Standing::Unknown
        }
    }

    /// Connections that stand, one for each peer.
    pub(super) fn links(&self) -> Vec<Arc<Link>> {
        self.lock().values().filter_map(|peer| peer.link.clone()).collect()
    }

    /// The connections to lane 0 of other hosts.
    pub(super) fn host_links(&self) -> Vec<Arc<Link>> {
        let mut links = self.links();
        links.retain(|link| link.node.lane() == 0);
        links
    }

    /// What the directory calls a member; `None` where it is none.
    pub(super) fn name_of(&self, node: NodeId) -> Option<String> {
        let known = self.lock();
        known
            .get(&node)
            .filter(|peer| peer.is_member())
            .map(|peer| peer.name.clone())
    }

    /// The members that hold the authority's key, each as an [`Endpoint`]; those that are connected first.
    pub(super) fn signers(&self) -> Vec<String> {
        let known = self.lock();
        let signing = known.iter().filter(|(_, peer)| peer.signs && peer.is_member());
        let (up, down): (Vec<_>, Vec<_>) = signing.partition(|(_, peer)| peer.link.is_some());
        let endpoints = up.into_iter().chain(down);
        endpoints
            .map(|(&node, peer)| Endpoint::of(node, &peer.address).to_string())
            .collect()
    }

    /// Makes a link the peer's current one, here and in the driver. Refused where the map has changed since the hello was judged.
    pub(super) fn attach(&self, link: &Arc<Link>, inbox: &Inbox) -> Result<(), WireError> {
        let mut known = self.lock();
        self.judge(&known, &link.hello, link.key.as_ref())?;
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(WireError::new(Code::NotServing, format!("{} has stopped", self.me)));
        }
        let peer = known.entry(link.node).or_default();
        (peer.finding, peer.is_data_missing) = (None, false);
        peer.observed.connected();
        if let Some(old) = peer.link.replace(link.clone()) {
            old.connection
                .close(Close::Replaced.code(), b"replaced by a newer connection");
        }
        peer.changed.notify_one();
        // Under the lock: if two threads reported out of order, the driver would keep the closed link, and no node would dial again.
        inbox.push(Report::PeerUp(link.clone()));
        Ok(())
    }

    fn detach(&self, link: &Arc<Link>) {
        if let Some(peer) = self.lock().get_mut(&link.node)
            && peer.link.as_ref().is_some_and(|current| Arc::ptr_eq(current, link))
        {
            peer.link = None;
            peer.changed.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    /// Whether it may be connected, as far as its membership goes.
    fn is_member(&self) -> bool {
        !matches!(self.membership, None | Some(Membership::Gone | Membership::Pending))
    }
}

/// Keeps one peer connected for as long as it is a member and the core wants it.
async fn dial(shared: Arc<Shared>, node: NodeId) {
    let mut backoff = BACKOFF_MIN;
    let mut is_first = true;
    loop {
        let (address, connected, changed) = {
            let mut known = shared.peers.lock();
            let Some(peer) = known.get_mut(&node) else { return };
            if !peer.is_member() || !shared.peers.is_wanted(node) {
                peer.dialling = false;
                return;
            }
            (peer.address.clone(), peer.link.is_some(), peer.changed.clone())
        };
        if connected || address.is_empty() {
            // The peer's own attempt may have succeeded.
            shared
                .attempts
                .note(&isx_protocol::failures::connect_to(node), &Ok::<_, String>(()));
            changed.notified().await;
            // The other side's turn, for a while.
            if shared.node > node && !connected_now(&shared, node) {
                let _ = timeout(shared.peers.patience(), changed.notified()).await;
            }
            continue;
        }
        // A request may be waiting for the first connection.
        let is_on_demand = std::mem::take(&mut is_first) && shared.peers.wanted().is_some();
        if shared.node > node && backoff == BACKOFF_MIN && !is_on_demand {
            backoff = BACKOFF_MIN * 2;
            if timeout(shared.peers.patience(), changed.notified()).await.is_ok() {
                continue;
            }
        }
        let connected = connect(&shared, node, &address).await;
        // Lane 0 reports for both hosts.
        if shared.node.lane() == 0 && node.lane() == 0 {
            shared
                .attempts
                .note(&isx_protocol::failures::connect_to(node), &connected);
        }
        match connected {
            Ok((wire, hello, versions, key)) => {
                backoff = BACKOFF_MIN;
                converse(&shared, wire, hello, versions, key).await;
            }
            Err(error) => {
                tracing::debug!(%node, %address, "cannot connect to {node}: {error}");
                let _ = timeout(jittered(backoff), changed.notified()).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }
}

fn connected_now(shared: &Shared, node: NodeId) -> bool {
    shared.peers.lock().get(&node).is_some_and(|peer| peer.link.is_some())
}

/// Half to one and a half of it, so that nodes that failed together do not return together.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(0.5 + fastrand::f64())
}

#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error("`{0}` can't be resolved: {1}")]
    Resolve(String, String),
    #[error("{0}")]
    Start(#[from] quinn::ConnectError),
    #[error("it has only IPv6 addresses, and this node listens on IPv4; set `node.listen` to `[::]:{0}`")]
    OnlyIpv6(u16),
    #[error("no answer within {GREETING_TIMEOUT:?}")]
    TimedOut,
    #[error("{0}")]
    Connection(#[from] ConnectionError),
    #[error("{0}")]
    Wire(#[from] super::net::wire::WireReadError),
    #[error("its hello could not be sent: {0}")]
    Send(#[from] std::io::Error),
    #[error("it refuses us: {0}")]
    Refused(WireError),
    #[error("it is not who it should be: {0}")]
    NotIt(WireError),
}

async fn handshake(shared: &Shared, node: NodeId, address: &str) -> Result<quinn::Connection, DialError> {
    let addresses = isx_dial::resolve(address)
        .await
        .map_err(|error| DialError::Resolve(address.to_owned(), error.to_string()))?;
    let start = |to| dial_with(shared, to, node).map(|connecting| async { Ok(connecting.await?) });
    addresses
        .connect(Instant::now() + GREETING_TIMEOUT, DialError::TimedOut, start)
        .await
}

async fn connect(
    shared: &Shared,
    node: NodeId,
    address: &str,
) -> Result<(Wire, NodeHello, (u32, u32), Option<KeyHash>), DialError> {
    // After all addresses have changed, only the configuration has the new ones. The certificate proves who answers.
    let configured = shared
        .config
        .founders
        .iter()
        .find(|peer| peer.id == node.host() && peer.address != address);
    let fallback = async { handshake(shared, node, &configured?.address).await.ok() };
    let connection = isx_dial::with_fallback(handshake(shared, node, address), fallback).await?;
    let deadline = Instant::now() + GREETING_TIMEOUT;
    let greeting = async {
        let (send, recv) = connection.open_bi().await?;
        let mut wire = Wire::new(connection, send, recv);
        match node.lane() {
            0 => wire.send(&shared.hello()).await?,
            _ => wire.send(&(shared.hello(), node)).await?,
        }
        let reply = match wire.receive().await {
            Ok(reply) => reply,
            Err(error) => {
                // What the other side said when it closed tells more than that the stream ended.
                return Err(match wire.connection.close_reason() {
                    Some(reason) => reason.into(),
                    None => error.into(),
                });
            }
        };
        // That it is `node` is proven: it was dialled by its name.
        let loaded = shared.credentials.current();
        let key = loaded.names.identify(&wire.connection).ok().and_then(|who| who.key);
        match judge(shared, node, reply, key.as_ref()) {
            Ok((hello, versions)) => Ok((wire, hello, versions, key)),
            Err(error) => {
                // So that it can tell its operator, too.
                let close = match &error {
                    DialError::NotIt(error) if error.code == Code::OtherLife => Close::OtherLife,
                    _ => Close::NotProven,
                };
                wire.connection.close(close.code(), error.to_string().as_bytes());
                Err(error)
            }
        }
    };
    timeout_at(deadline, greeting).await.map_err(|_| DialError::TimedOut)?
}

/// Begins a handshake with the certificate that this node has now.
fn dial_with(shared: &Shared, to: SocketAddr, node: NodeId) -> Result<quinn::Connecting, DialError> {
    if to.is_ipv6() && shared.config.listen.is_ipv4() {
        return Err(DialError::OnlyIpv6(shared.config.listen.port()));
    }
    let client = shared.credentials.current().client.clone();
    Ok(shared.dialer.connect_with(client, to, &node_name(node.host()))?)
}

/// Whether the one that answered is the peer that was dialled, with the store that it registered with.
fn judge(
    shared: &Shared,
    node: NodeId,
    reply: HelloReply,
    key: Option<&KeyHash>,
) -> Result<(NodeHello, (u32, u32)), DialError> {
    let not_it = |code, text| Err(DialError::NotIt(WireError::new(code, text)));
    let is_other_host =
        || matches!(shared.peers.standing(node), Standing::Listed { key: Some(known), .. } if key != Some(&known));
    match reply {
        // Two refusals stop this node, so they count only from the member itself.
        HelloReply::Refused(_) if is_other_host() => not_it(
            Code::NotProven,
            format!("{node} registered with another key than that of your certificate"),
        ),
        HelloReply::Refused(error) => {
            if error.code == Code::Removed {
                shared.inbox.push(Report::Removed);
            }
            if error.code == Code::OtherLife {
                shared.inbox.push(Report::Refused(error.text.clone()));
            }
            Err(DialError::Refused(explain_refusal(error)))
        }
        HelloReply::Welcome { cluster, .. } if cluster != shared.cluster => not_it(
            Code::OtherCluster,
            format!(
                "{node} belongs to cluster {cluster}, {} to {}",
                shared.node, shared.cluster
            ),
        ),
        // Its certificate says so: it was dialled by its name.
        HelloReply::Welcome { node: it, .. } if it.node != node => not_it(
            Code::NotProven,
            format!("you say you are {}, your certificate says {node}", it.node),
        ),
        HelloReply::Welcome {
            protocol,
            node: it,
            feature_level,
            software,
            ..
        } => {
            isx_protocol::hello::negotiate((protocol, protocol), feature_level, &software).map_err(DialError::NotIt)?;
            shared.check_level(feature_level).map_err(DialError::NotIt)?;
            shared.peers.check(&it, key).map_err(DialError::NotIt)?;
            Ok((it, (feature_level, protocol)))
        }
    }
}

/// Exchanges messages with a greeted peer until the connection ends.
pub(super) async fn converse(
    shared: &Arc<Shared>,
    wire: Wire,
    hello: NodeHello,
    (level, protocol): (u32, u32),
    key: Option<KeyHash>,
) {
    let (node, dialect) = (hello.node, Arc::new(Dialect::of(protocol)));
    let link = Arc::new(Link::new(hello, level, key, wire.connection));
    if let Err(error) = shared.peers.attach(&link, &shared.inbox) {
        return link.refuse(&error);
    }
    shared.credentials.show(shared, &link);
    tracing::debug!(%node, from = %link.connection.remote_address(), "connected to {node}");
    // They end with this task, however it ends.
    let mut beside = JoinSet::new();
    beside.spawn(write(shared.clone(), link.clone(), dialect.clone(), wire.send));
    beside.spawn(snapshots::accept(shared.clone(), link.clone()));
    beside.spawn({
        let (shared, link) = (shared.clone(), link.clone());
        async move { link.end.close_at(&shared, &link.connection).await }
    });
    let mut frames = wire.frames;
    let mut address = addresses::AddressCheck::default();
    let end = loop {
        link.unread.has_room().await;
        let mut batch: Vec<PeerFrame> = Vec::new();
        match frames
            .batch_with(&mut batch, |content| dialect.read_messages(content))
            .await
        {
            Ok(bytes) => {
                link.unread.add(bytes);
                link.batches.fetch_add(1, Ordering::Relaxed);
                let persisted = batch.iter().map(|frame| frame.persisted).max().unwrap_or(0);
                let mut messages = batch.into_iter().flat_map(|frame| frame.messages).collect();
                renewal::take(shared, &link, &mut messages);
                address.screen(shared, &link, &mut messages);
                shared.read_ahead.forwarded(&mut messages, {
                    let (inbox, link) = (shared.inbox.clone(), link.clone());
                    move |messages| {
                        inbox.push(Report::Received {
                            link,
                            persisted,
                            messages,
                            bytes: 0,
                        })
                    }
                });
                shared.inbox.push(Report::Received {
                    link: link.clone(),
                    persisted,
                    messages,
                    bytes,
                });
            }
            Err(error) => break error,
        }
    };
    end.count(shared);
    // Before it is closed from this side, which would take the reason's place.
    let reason = link.connection.close_reason();
    end.close(&link.connection);
    link.connection.close(Close::Stopping.code(), b"");
    match reason {
        // Lane 0 reports for its host. Another lane is also turned away when it has been drained.
        Some(ConnectionError::ApplicationClosed(close))
            if close.error_code == Close::NotProven.code() && shared.node.lane() == 0 =>
        {
            tracing::error!(%node, "{node} does not accept this node: {}", String::from_utf8_lossy(&close.reason));
        }
        Some(ConnectionError::ApplicationClosed(close)) if close.error_code == Close::OtherLife.code() => {
            let why = String::from_utf8_lossy(&close.reason).into_owned();
            shared.inbox.push(Report::Refused(why));
        }
        Some(ConnectionError::ApplicationClosed(close)) if close.error_code == Close::Stopping.code() => {
            tracing::debug!(%node, "connection to {node} ended: {close}");
            shared.peers.note_goodbye(node, &close.reason);
        }
        Some(reason) => tracing::debug!(%node, "connection to {node} ended: {reason}"),
        None => tracing::debug!(%node, "connection to {node} ended: {end}"),
    }
    link.close_outbox();
    beside.abort_all();
    shared.peers.detach(&link);
    shared.inbox.push(Report::PeerDown(link));
}

/// Messages as one frame, or as several where they do not fit one. A message that cannot be encoded is left out, which is an error.
fn encode(dialect: &Dialect, mut frame: PeerFrame, out: &mut BytesMut) -> Result<(), CodecError> {
    match dialect.write_messages(&frame, out) {
        Err(_) if frame.messages.len() > 1 => {
            let rest = PeerFrame {
                persisted: frame.persisted,
                messages: frame.messages.split_off(frame.messages.len() / 2),
            };
            encode(dialect, frame, out).and(encode(dialect, rest, out))
        }
        done => done,
    }
}

/// Little against the 50 ms between two heartbeats.
const HEARTBEAT_LINGERS: Duration = Duration::from_millis(4);

async fn write(shared: Arc<Shared>, link: Arc<Link>, dialect: Arc<Dialect>, mut send: quinn::SendStream) {
    let too_long = AtomicBool::new(false);
    let mut busy_until = Instant::now();
    loop {
        // While entries flow, heartbeats wait for the next frame that goes anyway.
        while link.has_only_heartbeats() && Instant::now() < busy_until {
            let _ = timeout_at(busy_until, link.filled()).await;
        }
        let (messages, closed) = link.take();
        if closed {
            return;
        }
        if messages.is_empty() {
            link.filled().await;
            continue;
        }
        if !messages.iter().all(is_heartbeat) {
            busy_until = Instant::now() + HEARTBEAT_LINGERS;
        }
        let mut frame = BytesMut::new();
        // Read behind the messages: what they acknowledge was synced before they were made.
        let persisted = shared.persisted.load(Ordering::Acquire);
        if let Err(error) = encode(&dialect, PeerFrame { persisted, messages }, &mut frame) {
            // The core's limits keep messages below a frame; one that is not is lost, as any message may be.
            if !too_long.swap(true, Ordering::Relaxed) {
                tracing::error!(node = %link.node, "messages can't be sent: {error}");
            }
        }
        if frame.is_empty() {
            continue;
        }
        if send.write_chunk(frame.freeze()).await.is_err() {
            return;
        }
    }
}
