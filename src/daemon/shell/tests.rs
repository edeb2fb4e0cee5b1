//! Shells against each other and against callers that they should not trust: real QUIC on loopback, real files.
mod certificates;
mod conformance;
mod fake;
mod interleavings;
mod lanes;
pub(super) mod observer;
pub(super) mod primitives;
mod rig;
mod slow_node;

use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, BytesMut};
use tempfile::TempDir;

use super::enroll;
use super::net::transport;
use super::net::wire::{Close, Wire, WireReadError};
use super::{Enrolment, RunningNode, StartError, StopReason, Surroundings};
use crate::config::Config;
use isx_core::shares::Held;
use isx_durable::first_start::write_mark;
use isx_protocol::audit::Outcome;
use isx_protocol::change::{CHANGE_RANGES_MAX, Since};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::hello::{FEATURE_LEVEL, Hello, HelloReply, NodeHello, PROTOCOL_NEWEST, PROTOCOL_OLDEST};
use isx_protocol::id::{ClusterId, NodeId, RequestId};
use isx_protocol::key::{ENTITY_KEY_BYTES_MAX, KeyRange, Position};
use isx_protocol::message::Role;
use isx_protocol::op::NodeChange;
use isx_protocol::operator::{Order, Question, Told};
use isx_protocol::request::{
    Change, ChangeContent, Condition, Entity, ListContent, NodeStatus, Request, RequestFrame, Response, ResponseFrame,
    Write,
};
use isx_protocol::shard_map::{MapView, Membership};
use isx_protocol::token::{Allowed, NewToken};
use isx_security::ca::{Authority, Identity, JoinLine, certificate_request, write_certificate, write_key};
use isx_security::tls::{CLUSTER_NAME, client_config, joining_config, server_config};
use isx_security::token::{new_token, token_hash};

/// A machine that runs all tests at once is slow; what happens at all happens well within this.
const PATIENCE: Duration = Duration::from_secs(30);

/// A cluster on loopback in a directory of its own.
struct Cluster {
    dir: TempDir,
    id: ClusterId,
    authority: Authority,
    addresses: Vec<String>,
}

impl Cluster {
    fn of(nodes: u64) -> Self {
        Self::at(free_addresses(nodes))
    }

    fn at(addresses: Vec<String>) -> Self {
        Self::within(tempfile::tempdir().expect("temp dir"), addresses)
    }

    fn within(dir: TempDir, addresses: Vec<String>) -> Self {
        let authority = Authority::create("test").expect("made");
        write_certificate(&dir.path().join("ca.pem"), authority.certificate_pem()).expect("written");
        write_key(&dir.path().join("ca.key"), &authority.key_pem()).expect("written");
        let id = ClusterId::random();
        for n in 1..=addresses.len() as u64 {
            let identity = authority.issue_node(NodeId(n), &format!("n{n}")).expect("issued");
            write_identity(dir.path(), &format!("n{n}"), &identity);
            write_mark(&dir.path().join(format!("data{n}")), id, NodeId(n)).expect("a mark");
        }
        Self {
            dir,
            id,
            authority,
            addresses,
        }
    }

    fn config(&self, n: u64) -> Config {
        self.config_with(n, "")
    }

    /// `runtime` has further lines of that section.
    fn config_with(&self, n: u64, runtime: &str) -> Config {
        let count = self.addresses.len();
        let address = &self.addresses[n as usize - 1];
        let id = self.id;
        let mut text = format!(
            "[cluster]\nid = \"{id}\"\n[node]\nid = {n}\nlisten = \"{address}\"\ndata_dir = \"data{n}\"\n\
             [tls]\nca = \"ca.pem\"\ncertificate = \"n{n}.pem\"\nkey = \"n{n}.key\"\nca_key = \"ca.key\"\n\
             [runtime]\nstop_timeout_s = 5\n{runtime}\n\
             [[bootstrap.services]]\nname = \"campaign\"\nreplicas = {}\n",
            count.min(3)
        );
        for (index, address) in self.addresses.iter().enumerate() {
            text.push_str(&format!(
                "[[bootstrap.nodes]]\nid = {}\naddress = \"{address}\"\n",
                index + 1
            ));
        }
        Config::parse(&self.dir.path().join("isxd.toml"), &text, &|_| None).expect("valid")
    }

    fn start(&self, n: u64) -> RunningNode {
        RunningNode::start(self.config(n), Surroundings::default()).expect("started")
    }

    fn admin(&self) -> quinn::ClientConfig {
        let identity = self.authority.issue_client("ada", Role::Admin).expect("issued");
        self.dialler(&identity)
    }

    /// Creates a writer in a running cluster of one node, and returns a certificate of that user with this role.
    async fn user(&self, name: &str, role: Role) -> quinn::ClientConfig {
        let (at, hello) = (self.address(1), self.hello());
        let mut admin = Caller::dial(at, self.admin(), &hello).await.expect("welcome");
        let order = Order::CreateUser {
            name: name.into(),
            role: Role::Writer,
        };
        let create = Request::Order {
            order,
            id: RequestId::random(),
            dry_run: false,
        };
        admin
            .ask_until("a user", create, |response| matches!(response, Response::Told(_)))
            .await;
        admin.wire.connection.close(0u8.into(), b"");
        let config = self.dialler(&self.authority.issue_client(name, role).expect("issued"));
        loop {
            match Caller::dial(at, config.clone(), &hello).await {
                Ok(caller) => break caller.wire.connection.close(0u8.into(), b""),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        config
    }

    fn dialler(&self, identity: &Identity) -> quinn::ClientConfig {
        client_config(
            self.authority.certificate_pem(),
            &identity.certificate_pem,
            &identity.key_pem,
        )
        .expect("usable")
    }

    fn hello(&self) -> Hello {
        Hello {
            protocol: (PROTOCOL_OLDEST, PROTOCOL_NEWEST),
            cluster: Some(self.id),
            feature_level: FEATURE_LEVEL,
            node: None,
            software: "test".to_owned(),
        }
    }

    fn address(&self, n: u64) -> &str {
        &self.addresses[n as usize - 1]
    }
}

fn write_identity(dir: &Path, name: &str, identity: &Identity) {
    write_certificate(&dir.join(format!("{name}.pem")), &identity.certificate_pem).expect("written");
    write_key(&dir.join(format!("{name}.key")), &identity.key_pem).expect("written");
}

fn free_addresses(count: u64) -> Vec<String> {
    // All held until all are known, so that they differ.
    let sockets: Vec<UdpSocket> = (0..count)
        .map(|_| UdpSocket::bind("127.0.0.1:0").expect("a port"))
        .collect();
    let address = |socket: &UdpSocket| socket.local_addr().expect("bound").to_string();
    sockets.iter().map(address).collect()
}

/// A caller with the shell's own framing and nothing else.
struct Caller {
    wire: Wire,
    next_tag: u64,
    // Keeps the socket open.
    _endpoint: quinn::Endpoint,
}

#[derive(Debug)]
enum CallError {
    /// The handshake failed, or the connection was closed.
    Connection(String),
    /// The hello was refused.
    Refused(WireError),
}

impl Caller {
    async fn dial(address: &str, config: quinn::ClientConfig, hello: &Hello) -> Result<Self, CallError> {
        Self::dial_name(address, CLUSTER_NAME, config, hello).await
    }

    async fn dial_name(
        address: &str,
        name: &str,
        mut config: quinn::ClientConfig,
        hello: &Hello,
    ) -> Result<Self, CallError> {
        let gone = |error: &dyn std::error::Error| CallError::Connection(super::telemetry::chain(error));
        config.transport_config(Arc::new(transport::transport(1452, Duration::from_secs(5))));
        let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).expect("a socket");
        let connecting = endpoint
            .connect_with(config, address.parse().expect("an address"), name)
            .expect("well-formed");
        let connection = connecting.await.map_err(|error| gone(&error))?;
        let (send, recv) = connection.open_bi().await.map_err(|error| gone(&error))?;
        let mut wire = Wire::new(connection, send, recv);
        wire.send(hello).await.map_err(|error| gone(&error))?;
        match wire.receive().await {
            Ok(HelloReply::Welcome { protocol, .. }) => {
                assert_eq!(protocol, hello.protocol.1.min(PROTOCOL_NEWEST));
                Ok(Self {
                    wire,
                    next_tag: 1,
                    _endpoint: endpoint,
                })
            }
            Ok(HelloReply::Refused(error)) => Err(CallError::Refused(error)),
            Err(error) => Err(match wire.connection.close_reason() {
                Some(reason) => gone(&reason),
                None => gone(&error),
            }),
        }
    }

    async fn ask(&mut self, request: Request) -> Response {
        let tag = self.next_tag;
        self.next_tag += 1;
        let frame = RequestFrame {
            tag,
            timeout_ms: 2000,
            request,
        };
        self.wire.send(&frame).await.expect("sent");
        let answer: ResponseFrame = self.wire.receive().await.expect("an answer");
        assert_eq!(answer.tag, tag);
        answer.response
    }

    /// Repeats a request that may be answered with an error of the class Retry while a cluster finds itself.
    async fn ask_until(&mut self, what: &str, request: Request, done: impl Fn(&Response) -> bool) -> Response {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let response = self.ask(request.clone()).await;
            if done(&response) {
                return response;
            }
            assert!(Instant::now() < deadline, "{what}: still {response:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn status(&mut self) -> NodeStatus {
        match self.ask(Request::Status).await {
            Response::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    async fn counter(&mut self, name: &str) -> u64 {
        let counters = self.status().await.counters;
        counters.iter().find(|(n, _)| n == name).map_or(0, |(_, count)| *count)
    }

    async fn map(&mut self) -> MapView {
        match self.ask(Request::Map).await {
            Response::Map(map) => map,
            other => panic!("{other:?}"),
        }
    }
}

fn test<T>(body: impl Future<Output = T>) -> T {
    test_with(1, body)
}

fn test_with<T>(io_threads: usize, body: impl Future<Output = T>) -> T {
    if let Ok(level) = std::env::var("ISX_TEST_LOG") {
        super::log_to_stderr(crate::config::LogFormat::Human, &level);
    }
    let runtime = super::runtime(io_threads).expect("a runtime");
    runtime.block_on(async {
        tokio::time::timeout(PATIENCE * 2, body)
            .await
            .expect("the test ends in time")
    })
}

fn put(key: &str, document: &'static str) -> Request {
    Request::write(
        Write {
            service: "campaign".to_owned(),
            key: key.to_owned(),
            id: RequestId::random(),
            condition: Condition::Always,
            change: Change::Put(document.as_bytes().into()),
        },
        None,
    )
}

fn get(key: &str) -> Request {
    Request::Get {
        service: "campaign".to_owned(),
        key: key.to_owned(),
    }
}

fn is_written(response: &Response) -> bool {
    matches!(response, Response::Written(_))
}

#[test]
fn one_node_keeps_what_it_acknowledged_over_a_restart() {
    test(async {
        let cluster = Cluster::of(1);
        let node = cluster.start(1);
        let mut ada = Caller::dial(cluster.address(1), cluster.admin(), &cluster.hello())
            .await
            .expect("welcome");
        ada.ask_until("a put", put("c-1", r#"{"a":1}"#), is_written).await;
        let Response::Entity(Some(Entity { document, .. })) = ada.ask(get("c-1")).await else {
            panic!("it is there");
        };
        assert_eq!(document, &br#"{"a":1}"#[..]);
        let status = ada.status().await;
        assert_eq!((status.node, status.cluster), (NodeId(1), cluster.id));
        assert!(status.disk_free_bytes > 0 && status.disk_free_bytes < u64::MAX);

        // At once: nothing may depend on a stop in good order.
        node.stop_at_once();
        assert_eq!(node.join(), StopReason::Asked);
        let node = cluster.start(1);
        let mut ada = Caller::dial(cluster.address(1), cluster.admin(), &cluster.hello())
            .await
            .expect("welcome");
        let found = |response: &Response| matches!(response, Response::Entity(Some(_)));
        ada.ask_until("a get after the restart", get("c-1"), found).await;
        node.stop();
        assert_eq!(node.join(), StopReason::Asked);
    });
}

#[test]
fn three_nodes_serve_from_any_of_them_and_outlive_one() {
    test(async {
        let cluster = Cluster::of(3);
        let mut nodes: Vec<RunningNode> = (1..=3).map(|n| cluster.start(n)).collect();
        let mut callers = Vec::new();
        for n in 1..=3 {
            let client = cluster.admin();
            let caller = Caller::dial(cluster.address(n), client, &cluster.hello()).await;
            callers.push(caller.expect("welcome"));
        }
        for (index, caller) in callers.iter_mut().enumerate() {
            let key = format!("c-{index}");
            caller.ask_until("a put", put(&key, r#"{"b":2}"#), is_written).await;
        }
        let all_known = |response: &Response| match response {
            Response::Status(status) => status.peers.iter().filter(|peer| peer.connected).count() == 2,
            _ => false,
        };
        callers[0].ask_until("all connected", Request::Status, all_known).await;

        let lost = nodes.pop().expect("three");
        lost.stop();
        assert_eq!(lost.join(), StopReason::Asked);
        let mut written = 0;
        for caller in &mut callers[..2] {
            caller
                .ask_until("a put by two", put("c-9", r#"{"b":3}"#), is_written)
                .await;
            written += 1;
        }
        assert_eq!(written, 2);
    });
}

#[test]
fn strangers_are_refused_with_a_reason() {
    test(async {
        let cluster = Cluster::of(1);
        let node = cluster.start(1);
        let at = cluster.address(1);
        let refused = |result: Result<Caller, CallError>| match result {
            Err(CallError::Refused(error)) => error,
            Err(other) => panic!("{other:?}"),
            Ok(_) => panic!("it was let in"),
        };

        // A certificate of another authority: the handshake fails, whatever it claims.
        let other = Authority::create("test").expect("made");
        let identity = other.issue_client("ada", Role::Admin).expect("issued");
        let foreign = client_config(
            cluster.authority.certificate_pem(),
            &identity.certificate_pem,
            &identity.key_pem,
        );
        let result = Caller::dial(at, foreign.expect("usable"), &cluster.hello()).await;
        let Err(CallError::Connection(why)) = result else {
            panic!("it was let in");
        };
        assert!(
            why.contains("UnknownCA") || why.contains("certificate") || why.contains("unknown"),
            "{why}"
        );

        // Another cluster's id, with our certificate.
        let mut hello = cluster.hello();
        hello.cluster = Some(ClusterId(7));
        let error = refused(Caller::dial(at, cluster.admin(), &hello).await);
        assert_eq!(error.code, Code::OtherCluster);

        // A client that says it is a node.
        let mut hello = cluster.hello();
        hello.node = Some(NodeHello {
            node: NodeId(2),
            store_id: 5,
            life: 1,
            boot: 1,
            persisted: 0,
        });
        let error = refused(Caller::dial(at, cluster.admin(), &hello).await);
        assert_eq!(error.code, Code::NotProven);
        assert!(error.text.contains("admin `ada`"), "{error}");

        // A node that says it is another, and one that says it is this one.
        let identity = cluster.authority.issue_node(NodeId(3), "n3").expect("issued");
        let error = refused(Caller::dial(at, cluster.dialler(&identity), &hello).await);
        assert_eq!(error.code, Code::NotProven);
        let identity = cluster.authority.issue_node(NodeId(1), "n1").expect("issued");
        let node_hello = |node| NodeHello {
            node,
            store_id: 5,
            life: 1,
            boot: 1,
            persisted: 0,
        };
        hello.node = Some(node_hello(NodeId(1)));
        let error = refused(Caller::dial(at, cluster.dialler(&identity), &hello).await);
        assert_eq!(error.code, Code::NotProven);

        // A version from the future.
        let mut hello = cluster.hello();
        hello.protocol = (90, 91);
        let error = refused(Caller::dial(at, cluster.admin(), &hello).await);
        assert_eq!(error.code, Code::ProtocolVersion);

        // No certificate at all: welcome, but only to join.
        let mut hello = cluster.hello();
        hello.cluster = None;
        let pinned = joining_config(cluster.authority.pin()).expect("usable");
        let mut nobody = Caller::dial(at, pinned, &hello).await.expect("welcome");
        for request in [Request::Status, Request::Map, get("c-1")] {
            let Response::Error(error) = nobody.ask(request).await else {
                panic!("it was served");
            };
            assert_eq!(error.code, Code::Forbidden);
        }
        // And with another pin it does not trust us.
        let distrust = joining_config(other.pin()).expect("usable");
        assert!(matches!(
            Caller::dial(at, distrust, &hello).await,
            Err(CallError::Connection(_))
        ));

        // All of it was counted, and the node serves.
        let mut ada = Caller::dial(at, cluster.admin(), &cluster.hello())
            .await
            .expect("welcome");
        assert_eq!(ada.counter("shell.hellos_refused").await, 5);
        assert!(ada.counter("shell.handshakes_failed").await >= 1);
        assert_eq!(ada.counter("shell.nobody_refused").await, 3);
        drop(node);
    });
}

/// However a caller goes, and whichever side ends it: nothing that served it stays.
#[test]
fn callers_that_are_gone_leave_nothing_behind() {
    test(async {
        let cluster = Cluster::of(1);
        let node = cluster.start(1);
        let at = cluster.address(1);
        let mut ada = Caller::dial(at, cluster.admin(), &cluster.hello())
            .await
            .expect("let in");
        let stranger = joining_config(cluster.authority.pin()).expect("usable");
        let writer = cluster.user("eve", Role::Writer).await;
        for (kind, config) in [("strangers", stranger), ("clients", writer)] {
            let before = ada.counter("shell.tasks").await;
            // More than there are places for strangers: the node sends them away itself.
            let mut callers = Vec::new();
            for _ in 0..80 {
                let caller = Caller::dial(at, config.clone(), &cluster.hello()).await;
                callers.push(caller.unwrap_or_else(|error| panic!("{kind}: {error:?}")));
            }
            for (n, caller) in callers.iter().enumerate().filter(|(n, _)| n % 2 == 0) {
                // Half of them say so, the others are just not there any more.
                caller.wire.connection.close(0u32.into(), format!("{n}").as_bytes());
            }
            drop(callers);
            let began = Instant::now();
            loop {
                let now = ada.counter("shell.tasks").await;
                if now <= before + 4 {
                    break;
                }
                assert!(began.elapsed() < PATIENCE, "{kind}: {before} tasks before, {now} after");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        drop(ada);
        node.stop();
    });
}

#[test]
fn a_client_certificate_can_not_stand_at_the_accepting_end() {
    test(async {
        let cluster = Cluster::of(1);
        let identity = cluster.authority.issue_client("n1", Role::Admin).expect("issued");
        let ca = cluster.authority.certificate_pem();
        let server =
            isx_security::tls::server_config(ca, &identity.certificate_pem, &identity.key_pem).expect("parses");
        let endpoint = quinn::Endpoint::server(server, ([127, 0, 0, 1], 0).into()).expect("a socket");
        let address = endpoint.local_addr().expect("bound").to_string();
        let accepting = tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                let _ = incoming.await;
            }
        });
        for name in [CLUSTER_NAME, "n1.node.isx.internal", "n1.admin.isx.internal"] {
            let result = Caller::dial_name(&address, name, cluster.admin(), &cluster.hello()).await;
            assert!(matches!(result, Err(CallError::Connection(_))), "dialled as {name}");
        }
        accepting.abort();
    });
}

#[test]
fn garbage_is_dropped_counted_and_hurts_nobody() {
    test(async {
        let cluster = Cluster::of(1);
        let node = cluster.start(1);
        let at = cluster.address(1);
        let mut ada = Caller::dial(at, cluster.admin(), &cluster.hello())
            .await
            .expect("welcome");

        // Datagrams that are no QUIC, or almost.
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        let mut rng = fastrand::Rng::with_seed(7);
        for length in [0, 1, 20, 1200, 1452, 8000] {
            for first in [0x00, 0x40, 0xc0, 0xff] {
                let mut datagram: Vec<u8> = (0..length).map(|_| rng.u8(..)).collect();
                if let Some(byte) = datagram.first_mut() {
                    *byte = first;
                }
                socket.send_to(&datagram, at).expect("sent");
            }
        }
        ada.status().await;

        let closed_with = async |bytes: &[u8]| {
            let caller = Caller::dial(at, cluster.admin(), &cluster.hello()).await;
            let mut caller = caller.expect("welcome");
            caller.wire.send.write_all(bytes).await.expect("sent");
            match caller.wire.receive::<ResponseFrame>().await {
                Err(WireReadError::Gone(_)) => caller.wire.connection.closed().await,
                other => panic!("{other:?}"),
            }
        };
        let code_of = |error: quinn::ConnectionError| match error {
            quinn::ConnectionError::ApplicationClosed(close) => {
                assert!(!close.reason.is_empty(), "the reason is told");
                close.error_code
            }
            other => panic!("{other}"),
        };
        let oversize = [0xff, 0xff, 0xff, 0x7f, 1, 2, 3];
        assert_eq!(code_of(closed_with(&oversize).await), Close::Oversize.code());
        assert_eq!(code_of(closed_with(&[0, 0, 0, 0]).await), Close::Garbage.code());
        let mut lying = BytesMut::new();
        lying.put_u32_le(10);
        lying.put_slice(&[codec::FRAME_FORMAT, 1, 1, 0xff, 0xff, 0xff, 0xff, 0x0f, 9, 9]);
        assert_eq!(code_of(closed_with(&lying).await), Close::Garbage.code());

        assert_eq!(ada.counter("shell.frames_oversize").await, 1);
        assert_eq!(ada.counter("shell.garbage").await, 2);
        ada.ask_until("a put after all that", put("c-1", "{}"), is_written)
            .await;
        drop(node);
    });
}

#[test]
fn answers_match_however_many_requests_are_under_way() {
    test(async {
        let cluster = Cluster::of(1);
        let node = cluster.start(1);
        let mut ada = Caller::dial(cluster.address(1), cluster.admin(), &cluster.hello())
            .await
            .expect("welcome");
        ada.ask_until("a put", put("c-0", "{}"), is_written).await;
        let mut bytes = BytesMut::new();
        for tag in 100..1100 {
            let request = if tag % 2 == 0 {
                put(&format!("c-{tag}"), "{}")
            } else {
                Request::Map
            };
            let frame = RequestFrame {
                tag,
                timeout_ms: 5000,
                request,
            };
            codec::encode_frame(&frame, &mut bytes).expect("small");
        }
        // In pieces that end anywhere.
        for piece in bytes.chunks(1013) {
            ada.wire.send.write_all(piece).await.expect("sent");
        }
        let mut seen = std::collections::BTreeSet::new();
        while seen.len() < 1000 {
            let answer: ResponseFrame = ada.wire.receive().await.expect("an answer");
            let fits = match answer.response {
                Response::Written(_) => answer.tag.is_multiple_of(2),
                Response::Map(_) => !answer.tag.is_multiple_of(2),
                other => panic!("{other:?}"),
            };
            assert!(fits && seen.insert(answer.tag), "tag {}", answer.tag);
        }
        drop(node);
    });
}

#[test]
fn a_host_joins_with_a_token_and_not_without() {
    test(async {
        let cluster = Cluster::of(1);
        let node = cluster.start(1);
        let mut admin = Caller::dial(cluster.address(1), cluster.admin(), &cluster.hello())
            .await
            .expect("welcome");
        let registered = |response: &Response| match response {
            Response::Map(map) => map.nodes.iter().any(|n| n.store_id != 0),
            _ => false,
        };
        admin.ask_until("n1 registered", Request::Map, registered).await;

        let mut viewer = Caller::dial(
            cluster.address(1),
            cluster.user("eve", Role::Writer).await,
            &cluster.hello(),
        )
        .await
        .expect("welcome");
        let (token, order) = new_join_token();
        let Response::Error(error) = viewer.ask(order.clone()).await else {
            panic!("a writer made a token");
        };
        assert_eq!(error.code, Code::Forbidden);
        let made = admin.ask(order).await;
        assert!(matches!(made, Response::Told(_)), "{made:?}");

        let line = |token: &str, authority: &Authority| {
            let line = JoinLine {
                endpoints: vec![cluster.address(1).to_owned()],
                pin: authority.pin(),
                token: token.to_owned(),
            };
            line.to_string()
        };
        let home = tempfile::tempdir().expect("temp dir");
        let address = free_addresses(1).remove(0);
        let enrolment = |dir: &str| Enrolment {
            name: "n2".to_owned(),
            zone: "b".to_owned(),
            listen: address.parse().expect("an address"),
            advertise: address.clone(),
            dir: home.path().join(dir),
        };
        let join = async |line: String, enrolment: Enrolment| {
            let joining = tokio::task::spawn_blocking(move || enroll(&line, &enrolment, &mut |_| {}));
            joining.await.expect("no panic")
        };
        let forged = new_token();
        let error = join(line(&forged, &cluster.authority), enrolment("a"))
            .await
            .expect_err("refused");
        assert!(
            super::telemetry::chain(&error).contains("ISX-1505"),
            "{}",
            super::telemetry::chain(&error)
        );
        let other = Authority::create("test").expect("made");
        join(line(&token, &other), enrolment("b"))
            .await
            .expect_err("another authority");

        // The first one is not there: the next is asked.
        let two = line(&token, &cluster.authority).replace("isx-join:", "isx-join:127.0.0.1:9,");
        let enrolled = join(two, enrolment("c")).await.expect("joined");
        assert_eq!(enrolled.joined.node.id, NodeId(2));
        let again = join(line(&token, &cluster.authority), enrolment("c")).await;
        assert!(matches!(again, Err(super::EnrollError::Exists { .. })));
        // n2 has not started yet: a host that says the same of itself has another key, so it is another host.
        let error = join(line(&token, &cluster.authority), enrolment("d"))
            .await
            .expect_err("a second certificate for n2");
        let why = super::telemetry::chain(&error);
        assert!(why.contains("ISX-1505") && why.contains("used up"), "{why}");

        let config = Config::load(&enrolled.config).expect("valid");
        let second = RunningNode::start(config, Surroundings::default()).expect("started");
        let active = |response: &Response| match response {
            Response::Map(map) => map
                .nodes
                .iter()
                .any(|n| n.id == NodeId(2) && n.membership == Membership::Active && n.store_id != 0),
            _ => false,
        };
        admin.ask_until("n2 active", Request::Map, active).await;

        // The same certificate with another disk is not the node that registered.
        drop(second);
        std::fs::remove_dir_all(home.path().join("c/data")).expect("wiped");
        let config = Config::load(&enrolled.config).expect("valid");
        let identity = Identity {
            certificate_pem: std::fs::read_to_string(&config.certificate).expect("there"),
            key_pem: std::fs::read_to_string(&config.key).expect("there"),
        };
        let mut hello = cluster.hello();
        hello.node = Some(NodeHello {
            node: NodeId(2),
            store_id: 1,
            life: 1,
            boot: 1,
            persisted: 0,
        });
        let deadline = Instant::now() + PATIENCE;
        loop {
            let result = Caller::dial(cluster.address(1), cluster.dialler(&identity), &hello).await;
            if matches!(&result, Err(CallError::Refused(error)) if error.code == Code::OtherLife) {
                break;
            }
            assert!(Instant::now() < deadline, "a wiped node was let in");
        }
        assert!(admin.map().await.nodes.len() == 2);
        drop(node);
    });
}

/// A certificate proves an id for years, also that of a node that has left. Where a join line or a context names the node,
/// another one gets neither a token nor a request.
#[test]
fn another_node_can_not_answer_for_the_one_that_an_endpoint_names() {
    use isx_client::{Client, ConnectError, ConnectOptions};

    test(async {
        let cluster = Cluster::of(1);
        let gone = cluster.authority.issue_node(NodeId(3), "n3").expect("issued");
        let ca_pem = cluster.authority.certificate_pem();
        let server = server_config(ca_pem, &gone.certificate_pem, &gone.key_pem).expect("usable");
        let endpoint = quinn::Endpoint::server(server, "127.0.0.1:0".parse().expect("an address")).expect("a socket");
        let at = endpoint.local_addr().expect("bound");
        let trusted = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counted = trusted.clone();
        tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                if let Ok(connection) = incoming.await {
                    counted.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    connection.close(0u32.into(), b"seen");
                }
            }
        });
        let root = cluster.authority.issue_client("root", Role::Admin).expect("issued");
        write_identity(cluster.dir.path(), "root", &root);
        // An endpoint without a node's id says that any node will do: so the listener is one that can be trusted.
        for (endpoint, is_trusted) in [
            (format!("n1@{at}"), false),
            (format!("n3@{at}"), true),
            (at.to_string(), true),
        ] {
            let line = JoinLine {
                endpoints: vec![endpoint.clone()],
                pin: cluster.authority.pin(),
                token: new_token(),
            };
            let enrolment = Enrolment {
                name: "n4".to_owned(),
                zone: "b".to_owned(),
                listen: at,
                advertise: at.to_string(),
                dir: cluster.dir.path().join(&endpoint),
            };
            let joining = tokio::task::spawn_blocking(move || enroll(&line.to_string(), &enrolment, &mut |_| {}));
            let error = joining.await.expect("no panic").expect_err("nobody signs there");
            assert!(matches!(error, super::EnrollError::Unreachable { .. }), "{error}");
            let joins = trusted.swap(0, std::sync::atomic::Ordering::SeqCst);
            assert_eq!(joins > 0, is_trusted, "a host that joins at {endpoint}: {error}");

            let file = |name: &str| cluster.dir.path().join(name);
            let identity = isx_client::Identity {
                ca: file("ca.pem"),
                certificate: file("root.pem"),
                key: file("root.key"),
            };
            let mut options = ConnectOptions::new(vec![endpoint.clone()], identity);
            options.connect_timeout = Duration::from_secs(2);
            let error = Client::connect(options).await.err().expect("nobody serves there");
            assert!(matches!(error, ConnectError::Unreachable { .. }), "{error}");
            let dials = trusted.swap(0, std::sync::atomic::Ordering::SeqCst);
            assert_eq!(dials > 0, is_trusted, "a client of {endpoint}: {error}");
            assert_eq!(
                error.to_string().contains("another node answers"),
                !is_trusted,
                "{error}"
            );
        }
    });
}

/// A token for one host, and the order that makes it.
fn new_join_token() -> (String, Request) {
    let token = new_token();
    let new = NewToken {
        hash: token_hash(&token).expect("a token"),
        ttl_s: 60,
        allowed: Allowed {
            uses: 1,
            name: None,
            zone: None,
            needs_approval: false,
        },
    };
    let order = Request::Order {
        order: Order::CreateToken(new),
        id: RequestId::random(),
        dry_run: false,
    };
    (token, order)
}

/// The certificate of a node says which node it is, for years; what it may do, the map says.
#[test]
fn a_nodes_certificate_is_no_clients_and_ends_with_its_membership() {
    test(async {
        let cluster = Cluster::of(1);
        let node = cluster.start(1);
        let at = cluster.address(1);
        let mut admin = Caller::dial(at, cluster.admin(), &cluster.hello())
            .await
            .expect("welcome");
        let registered = |response: &Response| match response {
            Response::Map(map) => map.nodes.iter().any(|n| n.store_id != 0),
            _ => false,
        };
        admin.ask_until("n1 registered", Request::Map, registered).await;
        // Node 2 joins and is never started: its key and certificate are all there is of it.
        let (token, order) = new_join_token();
        let made = admin.ask(order).await;
        assert!(matches!(made, Response::Told(_)), "{made:?}");
        let own = certificate_request("n2").expect("made");
        let pinned = joining_config(cluster.authority.pin()).expect("usable");
        let mut host = Caller::dial(at, pinned, &cluster.hello()).await.expect("welcome");
        let join = Request::Join {
            token,
            csr_pem: own.csr_pem,
            name: "n2".to_owned(),
            address: free_addresses(1).remove(0),
            zone: "b".to_owned(),
        };
        let Response::Joined(joined) = host.ask(join).await else {
            panic!("it was not let in");
        };
        assert_eq!(joined.node.id, NodeId(2));
        let its = Identity {
            certificate_pem: joined.certificate_pem,
            key_pem: own.key_pem,
        };

        let claims = |node| Hello {
            node: Some(NodeHello {
                node: NodeId(node),
                store_id: 5,
                life: 1,
                boot: 1,
                persisted: 0,
            }),
            ..cluster.hello()
        };
        let refused =
            async |identity: &Identity, hello: Hello| match Caller::dial(at, cluster.dialler(identity), &hello).await {
                Err(CallError::Refused(error)) => error.code,
                Err(other) => panic!("{other:?}"),
                Ok(_) => panic!("it was let in"),
            };
        // As a client, with or without naming the cluster: an answer to this was a read, a write, a token.
        assert_eq!(refused(&its, cluster.hello()).await, Code::Forbidden);
        let nameless = Hello {
            cluster: None,
            ..cluster.hello()
        };
        assert_eq!(refused(&its, nameless).await, Code::Forbidden);
        assert_eq!(refused(&its, claims(3)).await, Code::NotProven);
        // A second certificate for it, for another key.
        let other = cluster.authority.issue_node(NodeId(2), "n2").expect("issued");
        let deadline = Instant::now() + PATIENCE;
        while Caller::dial(at, cluster.dialler(&other), &claims(2)).await.is_ok() {
            assert!(Instant::now() < deadline, "another key was let in");
        }
        assert_eq!(refused(&other, claims(2)).await, Code::NotProven);

        // As the member that it is; the node's map may be a moment behind its directory.
        let deadline = Instant::now() + PATIENCE;
        let mut link = loop {
            match Caller::dial(at, cluster.dialler(&its), &claims(2)).await {
                Ok(link) => break link,
                Err(error) => assert!(Instant::now() < deadline, "a member was refused: {error:?}"),
            }
        };
        admin.status().await;
        assert!(link.wire.connection.close_reason().is_none());

        // Another key of the same node: the directory has the first.
        let other = cluster.authority.issue_node(NodeId(2), "n2").expect("issued");
        loop {
            let result = Caller::dial(at, cluster.dialler(&other), &claims(2)).await;
            if matches!(&result, Err(CallError::Refused(error)) if error.code == Code::NotProven) {
                break;
            }
            assert!(Instant::now() < deadline, "another key was let in");
        }

        // Forgotten: the connection ends, and no other begins. Its core is not there, so nothing else ends it.
        let forget = Request::ChangeNode {
            node: NodeId(2),
            change: NodeChange::Forget,
            id: RequestId::random(),
            dry_run: false,
        };
        let done = |response: &Response| !matches!(response, Response::Error(_));
        admin.ask_until("n2 forgotten", forget, done).await;
        let closed = tokio::time::timeout(PATIENCE, link.wire.connection.closed()).await;
        let quinn::ConnectionError::ApplicationClosed(close) = closed.expect("its connection ends") else {
            panic!("for another reason");
        };
        assert_eq!(close.error_code, Close::NotProven.code());
        assert!(link.wire.receive::<ResponseFrame>().await.is_err());
        assert_eq!(refused(&its, claims(2)).await, Code::Removed);
        assert_eq!(refused(&its, cluster.hello()).await, Code::Forbidden);

        // The trail has the join and each way in which it was turned away, with its name and from where.
        let audit = Request::Question(Question::Audit { limit: 100 });
        let trail = |response: &Response| match response {
            Response::Told(told) => match &**told {
                Told::Audit(entries) => entries.clone(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let is_told = |response: &Response| {
            let entries = trail(response);
            let refused = |code| {
                entries.iter().any(|entry| {
                    (entry.call.as_str(), entry.who.as_str(), entry.error) == ("Connect", "n2", Some(code))
                        && entry.from.is_some()
                })
            };
            [Code::Forbidden, Code::NotProven, Code::Removed]
                .into_iter()
                .all(refused)
                && entries.iter().any(|entry| {
                    entry.call == "RegisterNode" && entry.outcome() == Outcome::Done && entry.from.is_some()
                })
        };
        admin.ask_until("the trail", audit, is_told).await;
        drop(node);
    });
}

#[test]
fn a_node_does_not_start_with_what_is_not_its_own() {
    let cluster = Cluster::of(2);
    let mut config = cluster.config(1);
    config.certificate = cluster.dir.path().join("n2.pem");
    config.key = cluster.dir.path().join("n2.key");
    let error = RunningNode::start(config, Surroundings::default()).expect_err("another node's certificate");
    assert!(
        matches!(error, StartError::OtherCertificate { node: NodeId(1), .. }),
        "{error}"
    );

    let node = cluster.start(1);
    let error = RunningNode::start(cluster.config(1), Surroundings::default()).expect_err("the port is in use");
    assert!(matches!(error, StartError::Bind { .. }), "{error}");
    drop(node);
}

/// Sends requests that no caller waits for, tags from 1,000 on.
async fn flood(send: &mut quinn::SendStream, count: u64, mut request: impl FnMut(u64) -> Request) {
    let mut frames = BytesMut::new();
    for n in 0..count {
        let frame = RequestFrame {
            tag: 1_000 + n,
            timeout_ms: 60_000,
            request: request(n),
        };
        codec::encode_frame(&frame, &mut frames).expect("short");
    }
    send.write_all(&frames).await.expect("sent");
}

/// What was in the core at a time is what others wait for: thousands of puts of one certificate are not all there when
/// another one's gets are answered.
#[test]
#[ignore = "slow"]
fn a_caller_with_one_request_is_not_behind_thousands_of_another() {
    test(async {
        const PUTS: u64 = 8_000;
        let cluster = Cluster::of(1);
        let _node = cluster.start(1);
        let at = cluster.address(1);
        let mut good = Caller::dial(at, cluster.user("bob", Role::Writer).await, &cluster.hello())
            .await
            .expect("welcome");
        good.ask_until("a put", put("c-1", r#"{"a":1}"#), is_written).await;
        let mut greedy = Caller::dial(at, cluster.user("eve", Role::Writer).await, &cluster.hello())
            .await
            .expect("welcome");
        flood(&mut greedy.wire.send, PUTS, |n| put(&format!("g-{n}"), r#"{"b":2}"#)).await;
        let _: ResponseFrame = greedy.wire.receive().await.expect("they are under way");
        for _ in 0..10 {
            assert!(matches!(good.ask(get("c-1")).await, Response::Entity(Some(_))));
        }
        let taken = good.counter("put").await;
        assert!(taken < PUTS, "all {taken} puts were in the core before ten gets");
        // None is lost for that.
        for n in 1..PUTS {
            let frame: ResponseFrame = greedy.wire.receive().await.expect("an answer");
            assert!(is_written(&frame.response), "{n}: {:?}", frame.response);
        }
    });
}

/// The node computes no listings for a client that does not read them.
#[test]
fn nothing_more_is_done_for_a_caller_who_does_not_read() {
    test(async {
        let cluster = Cluster::of(1);
        let _node = cluster.start(1);
        let at = cluster.address(1);
        let mut good = Caller::dial(at, cluster.user("bob", Role::Writer).await, &cluster.hello())
            .await
            .expect("welcome");
        let document: &'static str = Box::leak(format!(r#"{{"fill":"{}"}}"#, "x".repeat(250_000)).into_boxed_str());
        for n in 0..8 {
            let key = format!("large-{n}");
            good.ask_until("a put", put(&key, document), is_written).await;
        }
        let mut greedy = Caller::dial(at, cluster.user("eve", Role::Viewer).await, &cluster.hello())
            .await
            .expect("welcome");
        let listing = |_| Request::List {
            from: Position::new("campaign", "large-"),
            to: Position::end_of("campaign"),
            limit: 100,
            content: ListContent::Documents,
        };
        let asked = 4 * 200;
        flood(&mut greedy.wire.send, 200, listing).await;
        let mut streams = Vec::new();
        for _ in 0..3 {
            let (mut send, recv) = greedy.wire.connection.open_bi().await.expect("a stream");
            flood(&mut send, 200, listing).await;
            streams.push((send, recv));
        }
        // Until it stands still: windows are full, then buffers.
        let mut before = u64::MAX;
        loop {
            let listed = good.counter("list").await;
            if listed == before && listed > 0 {
                break;
            }
            before = listed;
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        assert!(
            before < asked / 4,
            "{before} of {asked} listings of 2 MB were made for nobody"
        );
        assert!(matches!(good.ask(get("large-1")).await, Response::Entity(Some(_))));
        // A client that reads is served again. The other streams go: their unread answers fill the connection's window.
        drop(streams);
        for _ in 0..before.min(100) + 1 {
            let frame: ResponseFrame = greedy.wire.receive().await.expect("an answer");
            let is_busy = matches!(&frame.response, Response::Error(error) if error.code == Code::Busy);
            assert!(
                is_busy || matches!(frame.response, Response::Listed { .. }),
                "{:?}",
                frame.response
            );
        }
    });
}

/// What a request takes counts for its caller until it is answered: also while it waits in the core, and when its stream is gone.
#[test]
fn requests_that_wait_count_with_all_their_bytes() {
    test(async {
        let cluster = Cluster::of(1);
        let _node = cluster.start(1);
        let at = cluster.address(1);
        // Anew each time: a connection on which nothing is asked ends before a flood does.
        let hello = cluster.hello();
        let config = cluster.user("bob", Role::Writer).await;
        let good = async || Caller::dial(at, config.clone(), &hello).await.expect("welcome");
        good()
            .await
            .ask_until("a put", put("c-1", r#"{"a":1}"#), is_written)
            .await;
        let key = |nth: usize| format!("{nth:0>width$}", width = ENTITY_KEY_BYTES_MAX);
        let since = |nth: usize| Since {
            range: KeyRange {
                start: Position::new("campaign", &key(nth)),
                end: Position::new("campaign", &key(nth + 1)),
            },
            after: Some(0),
        };
        let watch = Request::Changes {
            ranges: (0..CHANGE_RANGES_MAX).map(since).collect(),
            limit: 1,
            content: ChangeContent::Keys,
            wait_ms: 50_000,
        };
        // One principal gets half of what there is.
        let share = (Held::RequestBytes.node_max() / 2 / codec::encode(&watch).len()) as u64;
        let mut greedy = Caller::dial(at, cluster.user("eve", Role::Viewer).await, &cluster.hello())
            .await
            .expect("welcome");
        let (mut send, recv) = greedy.wire.connection.open_bi().await.expect("a stream");
        flood(&mut send, share / 2, |_| watch.clone()).await;
        let mut asker = good().await;
        while asker.counter("changes").await < share / 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        drop((send, recv));
        // Less than a share, so none is refused unless the first stream still counts. Requests that are read together are admitted
        // together, and can exceed the share by their number.
        let asked = share * 19 / 20;
        flood(&mut greedy.wire.send, asked, |_| watch.clone()).await;
        let is_busy = |response: &Response| matches!(response, Response::Error(error) if error.code == Code::Busy);
        for n in 0..share / 5 {
            let frame: ResponseFrame = greedy.wire.receive().await.expect("an answer");
            assert!(is_busy(&frame.response), "{n}: {:?}", frame.response);
        }
        // The answers give it back.
        good()
            .await
            .ask_until("a put", put(&key(3), r#"{"a":1}"#), is_written)
            .await;
        let is_changed = |response: &Response| matches!(response, Response::Changed(_));
        for _ in share / 5..asked {
            let frame: ResponseFrame = greedy.wire.receive().await.expect("an answer");
            assert!(is_busy(&frame.response) || is_changed(&frame.response));
        }
        assert!(is_changed(&greedy.ask(watch).await));
    });
}
