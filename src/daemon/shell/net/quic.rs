//! The endpoint: sockets, transport settings, who is let in, and the hello that opens each connection.
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quinn::{AsyncUdpSocket, ConnectionError, Endpoint, EndpointConfig, Incoming};
use ring::{digest, hmac};
use tokio::time::timeout;

use super::admission::{self, Admitted, Here};
use super::door::{Door, DoorRuntime, Pending, Welcome};
use super::places::{Place, Transport};
use super::transport::admit;
use super::wire::{Close, GREETING_TIMEOUT, Wire, WireReadError};
use crate::config::Config;
use crate::shell::gateway::access::Fingerprint;
use crate::shell::inbox::Report;
use crate::shell::machine::{Machine as _, RealMachine};
use crate::shell::pki::material::Loaded;
use crate::shell::telemetry::{Counters, count, limited};
use crate::shell::{CLOSE_TIMEOUT, Shared, clients, peers};
use isx_core::input::Input;
use isx_protocol::codec::{self, FRAME_BYTES_MAX};
use isx_protocol::error::{Code, WireError};
use isx_protocol::hello::{self, FEATURE_LEVEL, Hello, HelloReply, NodeHello, PROTOCOL_NEWEST, PROTOCOL_OLDEST};
use isx_protocol::id::NodeId;
use isx_protocol::message::{Principal, Role};
use isx_protocol::stranger::{HELLO_BYTES_MAX, STRANGER_FRAME_BYTES_MAX, STRANGER_FRAMES_MAX};

/// Most connections at a time beside those of members and clients: of callers that come, and of those that are gone and not forgotten
/// yet, which is a second or three later where they left in their handshake. Each costs up to 200 KiB.
const PASSING_MAX: usize = 512;
/// From so many on a caller must first prove its address: an attacker with a false one gets nowhere.
const CONNECTIONS_UNPROVEN: usize = 256;
/// A caller without a certificate is sent away after this long; joining takes a second or two.
const STRANGER_STAYS: Duration = Duration::from_secs(15);

/// A socket on the node's port, served by one thread.
#[derive(Clone)]
pub(in crate::shell) struct Port {
    pub(in crate::shell) endpoint: Endpoint,
    pub(in crate::shell) door: Arc<Door>,
}

impl Port {
    /// Serves a socket on the current runtime. The node's key seeds what must survive a restart: with it, a peer that still believes
    /// in the connection to our last life is told at once that it is gone.
    pub(in crate::shell) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        loaded: &Loaded,
        mtu_max: u16,
        counters: Arc<Counters>,
    ) -> io::Result<Self> {
        let secret = digest::digest(&digest::SHA256, loaded.material.key.as_bytes());
        let reset_key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref());
        let cid_key = hmac::sign(&reset_key, b"isx connection ids 1");
        let cid_key = u64::from_le_bytes(*cid_key.as_ref().first_chunk().expect("32 bytes"));
        let mut config = with_mtu(EndpointConfig::new(Arc::new(reset_key)), mtu_max)?;
        config.cid_generator(move || Box::new(quinn_proto::HashedConnectionIdGenerator::from_key(cid_key)));
        let ids = quinn_proto::HashedConnectionIdGenerator::from_key(cid_key);
        let door = Door::new(ids, counters)?;
        let (runtime, server) = (Arc::new(DoorRuntime(door.clone())), loaded.server.clone());
        let endpoint = Endpoint::new_with_abstract_socket(config, Some(server), runtime.guard(socket), runtime)?;
        Ok(Self { endpoint, door })
    }

    /// Closes all connections, and gives them a moment to hear of it.
    pub(in crate::shell) async fn close(&self) {
        self.endpoint.close(Close::Stopping.code(), b"the node stops");
        let _ = timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
        self.door.close();
    }
}

/// An endpoint for a lane's outgoing connections. On the shared port, the kernel would pass their answers to any lane's socket.
pub(in crate::shell) fn dialer(config: &Config) -> io::Result<Endpoint> {
    let mut address = config.listen;
    address.set_port(0);
    let (settings, socket) = (
        with_mtu(EndpointConfig::default(), config.mtu_max)?,
        RealMachine.bind(address)?,
    );
    Endpoint::new_with_abstract_socket(settings, None, socket, Arc::new(quinn::TokioRuntime))
}

fn with_mtu(mut config: EndpointConfig, mtu_max: u16) -> io::Result<EndpointConfig> {
    config
        .max_udp_payload_size(mtu_max.max(1472))
        .map_err(io::Error::other)?;
    Ok(config)
}

/// Lets callers in for as long as the endpoint is open. `shared` is lane 0.
pub(in crate::shell) async fn accept(shared: Arc<Shared>, Port { endpoint, door }: Port) {
    while let Some(incoming) = endpoint.accept().await {
        let open = endpoint.open_connections();
        if open > PASSING_MAX + shared.peers.known() * shared.lanes.threads() + shared.places.clients() {
            count(&shared.counters.connections_shed);
            incoming.refuse();
            continue;
        }
        shared.peers.note_dialled_from(incoming.remote_address());
        let is_proven = incoming.remote_address_validated();
        match door.welcome(is_proven, open > CONNECTIONS_UNPROVEN) {
            Welcome::Handshake => {
                tokio::spawn(greet(shared.clone(), door.clone(), incoming, door.pending()));
            }
            Welcome::Retry => {
                count(&shared.counters.retries);
                // Can't fail where the address is not proven.
                let _ = incoming.retry();
            }
            Welcome::Ignore => {
                count(&shared.counters.connections_shed);
                incoming.ignore();
            }
        }
    }
}

/// A node that dials a lane other than lane 0 names it after its hello. Only hosts with lanes can decode that.
async fn receive_hello(wire: &mut Wire) -> Result<(Hello, Option<NodeId>), WireReadError> {
    let frame = wire.frames.next().await?;
    match (codec::decode(&frame), codec::decode::<(Hello, NodeId)>(&frame)) {
        (Err(_), Ok((hello, lane))) if hello.node.is_some() => Ok((hello, Some(lane))),
        (hello, _) => Ok((hello?, None)),
    }
}

/// Handshake and hello of a caller; then it is a peer or a client.
async fn greet(mut shared: Arc<Shared>, door: Arc<Door>, incoming: Incoming, pending: Pending) {
    let from = incoming.remote_address();
    let place = shared.places.greet(from.ip(), Transport::Quic);
    let greeting = async {
        let connection = door.handshake(incoming).await.map_err(GreetError::Connection)?;
        let (send, recv) = connection.accept_bi().await.map_err(GreetError::Connection)?;
        let mut wire = Wire::new(connection, send, recv);
        wire.frames.allow(HELLO_BYTES_MAX, 1);
        let hello = receive_hello(&mut wire).await.map_err(GreetError::Wire)?;
        Ok::<_, GreetError>((wire, hello))
    };
    let greeted = tokio::select! {
        greeted = timeout(GREETING_TIMEOUT, greeting) => greeted,
        () = place.lost() => {
            count(&shared.counters.connections_shed);
            return;
        }
    };
    let (mut wire, (hello, lane)) = match greeted {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(error)) => {
            count(&shared.counters.handshakes_failed);
            if let GreetError::Wire(error) = &error {
                error.count(&shared);
            }
            tracing::debug!(%from, "a caller was turned away: {error}");
            return;
        }
        Err(_) => {
            count(&shared.counters.handshakes_failed);
            tracing::debug!(%from, "a caller was too slow with its handshake or hello");
            return;
        }
    };
    drop(pending);
    match lane.map(|lane| shared.lanes.running(lane.lane()).filter(|running| running.node == lane)) {
        None => {}
        Some(Some(running)) => shared = running,
        // Peers can hear of a new lane before it has started.
        Some(None) => return refuse(wire, WireError::new(Code::NotServing, "that lane is not running")).await,
    }
    // This refusal is how a drained lane learns that it may stop.
    let is_removed_lane = |error: &WireError| {
        error.code == Code::Removed && hello.node.as_ref().is_some_and(|caller| caller.node.lane() > 0)
    };
    let mut place_of_client = None;
    let judged = match shared.credentials.current().names.identify(&wire.connection) {
        Ok(mut who) => {
            let key = who.key;
            who.principal.from = Some(clients::address_of(from));
            if let Some(node) = who.node {
                peers::failed_start::take(&shared.peers, &hello, node, key);
            }
            let standing = |node| shared.peers.standing(node);
            admission::judge(shared.here(), &hello, &who, standing)
                .and_then(|admitted| {
                    // A caller without a certificate can only join.
                    if matches!(who.principal.role, Role::Node | Role::Nobody) {
                        shared.check_level(hello.feature_level)?;
                        // A restore revokes the keys of its source's nodes, whose CA this cluster may share.
                        shared.access.admit_node(key.as_ref())?;
                    } else {
                        shared.access.admit(
                            &who.principal.name,
                            Fingerprint::of_peer(who.principal.role, &wire.connection),
                        )?;
                    }
                    place_of_client = take_place(&shared, &admitted)?;
                    Ok((
                        admitted,
                        key,
                        hello::negotiate(hello.protocol, hello.feature_level, &hello.software)?,
                    ))
                })
                .inspect_err(|error| {
                    if !is_removed_lane(error) {
                        audit_hello(&shared, who.principal, error);
                    }
                })
        }
        Err(error) => Err(WireError::new(Code::NotProven, crate::shell::telemetry::chain(&error))),
    };
    let (admitted, key, protocol) = match judged {
        Ok(admitted) => admitted,
        Err(error) if is_removed_lane(&error) => return refuse(wire, error).await,
        Err(error) => {
            count(&shared.counters.hellos_refused);
            limited!(warn, %from, "refused: {error}");
            return refuse(wire, error).await;
        }
    };
    if let Err(error) = wire.send(&shared.welcome(protocol)).await {
        tracing::debug!(%from, "a caller left during its hello: {error}");
        return;
    }
    count(&shared.counters.connections);
    drop(place);
    if !matches!(&admitted, Admitted::Client(principal) if principal.role == Role::Nobody) {
        door.learn(from.ip());
    }
    match admitted {
        Admitted::Peer(it) => {
            wire.frames.allow(FRAME_BYTES_MAX, u32::MAX);
            admit(&wire.connection);
            peers::converse(&shared, wire, it, (hello.feature_level, protocol), key).await;
        }
        Admitted::Client(principal) if principal.role == Role::Nobody => {
            let place = shared.places.stranger(from.ip());
            let connection = wire.connection.clone();
            wire.frames.allow(STRANGER_FRAME_BYTES_MAX, STRANGER_FRAMES_MAX);
            tokio::select! {
                () = clients::serve(&shared, wire, principal, protocol) => {}
                () = tokio::time::sleep(STRANGER_STAYS) => {}
                () = place.lost() => count(&shared.counters.connections_shed),
            }
            connection.close(Close::Crowded.code(), b"a caller without a certificate does not stay");
        }
        Admitted::Client(principal) => {
            wire.frames.allow(FRAME_BYTES_MAX, u32::MAX);
            admit(&wire.connection);
            // Held for as long as it is served.
            let _place = place_of_client;
            clients::serve(&shared, wire, principal, protocol).await;
        }
    }
}

async fn refuse(mut wire: Wire, error: WireError) {
    let reason = error.to_string();
    if wire.send(&HelloReply::Refused(error)).await.is_ok() {
        wire.finish().await;
    }
    wire.connection.close(Close::Refused.code(), reason.as_bytes());
}

/// Who has a certificate of this cluster and is turned away belongs in the trail; of others there may be any number.
pub(in crate::shell) fn audit_hello(shared: &Shared, who: Principal, error: &WireError) {
    if who.role > Role::Nobody {
        shared.inbox.push(Report::Input(Input::Noted {
            principal: who,
            call: "Connect",
            about: error.text.clone(),
            error: Some(error.code),
        }));
    }
}

/// A client's place; none for a member. A caller without a certificate is refused where it could do nothing.
fn take_place(shared: &Arc<Shared>, admitted: &Admitted) -> Result<Option<Place>, WireError> {
    match admitted {
        Admitted::Peer(_) => Ok(None),
        Admitted::Client(principal) if principal.role == Role::Nobody => match shared.signs_joins {
            true => Ok(None),
            false => Err(crate::shell::pki::join::keyless(&shared.peers.signers())),
        },
        Admitted::Client(principal) => shared.places.client(&principal.name, Transport::Quic).map(Some),
    }
}

impl Shared {
    /// Who judges callers here.
    pub(in crate::shell) fn here(&self) -> Here {
        Here {
            cluster: self.cluster,
            node: self.node,
        }
    }

    /// Refuses an isxd whose highest feature level is below this node's fence.
    pub(in crate::shell) fn check_level(&self, level: u32) -> Result<(), WireError> {
        let required = self.required_level.load(std::sync::atomic::Ordering::Relaxed);
        if level >= required {
            return Ok(());
        }
        let text = format!(
            "the cluster needs feature level {required}, and this isxd supports only {level}: install a newer isxd"
        );
        Err(WireError::new(Code::ProtocolVersion, text))
    }

    /// What this node says of itself when it dials another.
    pub(in crate::shell) fn hello(&self) -> Hello {
        Hello {
            protocol: (PROTOCOL_OLDEST, PROTOCOL_NEWEST),
            cluster: Some(self.cluster),
            feature_level: FEATURE_LEVEL,
            node: Some(self.node_hello()),
            software: SOFTWARE.to_owned(),
        }
    }

    fn welcome(&self, protocol: u32) -> HelloReply {
        HelloReply::Welcome {
            protocol,
            cluster: self.cluster,
            node: self.node_hello(),
            feature_level: FEATURE_LEVEL,
            software: SOFTWARE.to_owned(),
        }
    }

    fn node_hello(&self) -> NodeHello {
        NodeHello {
            node: self.node,
            store_id: self.store_id,
            life: self.life,
            boot: self.boot,
            persisted: self.started_at,
        }
    }
}

const SOFTWARE: &str = concat!("isxd ", env!("CARGO_PKG_VERSION"));

#[derive(Debug, thiserror::Error)]
enum GreetError {
    #[error("{0}")]
    Connection(ConnectionError),
    #[error("{0}")]
    Wire(WireReadError),
}
