//! Whole shells on fake machines, all driven on the test's thread.
//!
//! The cores' clock moves only when the test moves it, so a slow host causes no election, timeout or end of a lease. QUIC keeps real
//! time. A test shows that something has not happened by [`Rig::settle`], never by waiting.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{LocalSet, spawn_local};

use super::fake::{FakeDisk, FakeMachine, Job, Network};
use super::observer::{self, MARKER, OBSERVER, Observer};
use super::{Cluster, PATIENCE, is_written, put};
use crate::shell::inbox::Report;
use crate::shell::net::quic;
use crate::shell::net::wire::Wire;
use crate::shell::os::clock;
use crate::shell::peers::link::Link;
use crate::shell::{Shared, StopReason, Surroundings, start};
use isx_protocol::hello::HelloReply;
use isx_protocol::message::Message;
use isx_protocol::request::{NodeStatus, Request, RequestFrame, Response, ResponseFrame};
use isx_security::tls::CLUSTER_NAME;
use isx_state::limits::TICK;

/// How long a request may take on the fake clock.
pub(super) const TIMEOUT_MS: u32 = 2_000;

thread_local! {
    /// Takes the panic of a driver to its test.
    static PANICS: RefCell<Option<UnboundedSender<tokio::task::JoinError>>> = const { RefCell::new(None) };
}

/// Runs a test under the fake clock, twice: with connections served by the drivers' thread, and by two others.
pub(super) fn run<T>(body: impl AsyncFn() -> T) -> T {
    run_with(1, body());
    run_with(2, body())
}

fn run_with<T>(io_threads: usize, body: impl Future<Output = T>) -> T {
    OBSERVER.set(Some(Observer::new(clock::now())));
    let (sender, mut panics) = unbounded_channel();
    PANICS.set(Some(sender));
    super::test_with(
        io_threads,
        LocalSet::new().run_until(async {
            tokio::select! {
                biased;
                Some(error) = panics.recv() => resume_unwind(error.into_panic()),
                result = body => result,
            }
        }),
    )
}

/// Lets tasks and threads run until the condition holds.
pub(super) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::task::yield_now().await;
        std::thread::yield_now();
    }
}

/// A cluster with one shard of entities, which `nodes[0]` leads at first.
pub(super) struct Rig {
    pub(super) nodes: Vec<TestNode>,
    _cluster: Cluster,
}

impl Rig {
    pub(super) async fn start(nodes: u64) -> Self {
        Self::start_with(nodes, false).await
    }

    /// With read-ahead turned on.
    pub(super) async fn start_cold(nodes: u64) -> Self {
        Self::start_with(nodes, true).await
    }

    async fn start_with(count: u64, is_cold: bool) -> Self {
        let cluster = Cluster::at((1..=count).map(|n| format!("192.0.2.{n}:7000")).collect());
        let network = Network::default();
        let port = network.bind(([192, 0, 2, 1], 1).into());
        let callers =
            quinn::Endpoint::new_with_abstract_socket(Default::default(), None, port, Arc::new(quinn::TokioRuntime));
        let callers = callers.expect("an endpoint");
        let mut nodes = Vec::new();
        // The lower id dials, and finds the higher one listening.
        for n in (1..=count).rev() {
            let machine = FakeMachine {
                network: network.clone(),
                disk: FakeDisk::new(),
                is_cold,
            };
            nodes.push(TestNode::start(&cluster, n, machine, &callers).await);
        }
        until(|| {
            nodes
                .iter()
                .all(|node| node.shared.peers.links().len() == nodes.len() - 1)
        })
        .await;
        let mut rig = Self {
            nodes,
            _cluster: cluster,
        };
        rig.elect().await;
        rig
    }

    /// Ticks until a leader has written an entity, and moves that node to the front.
    pub(super) async fn elect(&mut self) {
        loop {
            self.tick().await;
            for index in 0..self.nodes.len() {
                if !self.nodes[index].leads().await {
                    continue;
                }
                let tag = self.nodes[index].client.send(put("first", "{}")).await;
                self.settle().await;
                while self.nodes[index].client.answered(tag).is_none() {
                    self.tick().await;
                }
                let node = &mut self.nodes[index];
                if is_written(node.client.answer(tag).await) && node.leads().await {
                    self.nodes.swap(0, index);
                    return;
                }
            }
        }
    }

    pub(super) async fn tick(&mut self) {
        observer::with(|observer| observer.advance(TICK));
        self.settle().await;
    }

    /// Returns when a write has had every chance: to reach the followers, to be synced where no disk is held, to be acknowledged, and to
    /// be answered. The clock stands still.
    pub(super) async fn settle(&mut self) {
        // A forwarded write takes four hops.
        for _ in 0..4 {
            self.finish_rounds().await;
            self.flush_links().await;
        }
        self.finish_rounds().await;
    }

    async fn finish_rounds(&mut self) {
        for node in &mut self.nodes {
            node.client.status().await;
            let is_reported = || observer::with(|observer| !observer.unreported.contains_key(&node.shared.node));
            until(|| is_reported() || node.disk.blocked() == Some(Job::Append)).await;
        }
    }

    async fn flush_links(&self) {
        for (from, node) in self.nodes.iter().enumerate() {
            for to in (0..self.nodes.len()).filter(|&to| to != from) {
                let marker = Message::ForwardReply {
                    id: MARKER,
                    response: Response::Asked,
                    hint: None,
                };
                observer::with(|observer| observer.markers_under_way += 1);
                self.link(from, to).send(&mut vec![marker], &node.shared.counters);
            }
        }
        until(|| observer::with(|observer| observer.markers_under_way == 0)).await;
    }

    pub(super) fn link(&self, from: usize, to: usize) -> Arc<Link> {
        let mut links = self.nodes[from].shared.peers.links().into_iter();
        links
            .find(|link| link.node == self.nodes[to].shared.node)
            .expect("connected")
    }
}

pub(super) struct TestNode {
    pub(super) shared: Arc<Shared>,
    pub(super) disk: Arc<FakeDisk>,
    pub(super) client: Client,
    ended: tokio::task::JoinHandle<Option<StopReason>>,
}

impl TestNode {
    async fn start(cluster: &Cluster, n: u64, machine: FakeMachine, callers: &quinn::Endpoint) -> Self {
        let mut config = cluster.config(n);
        (config.http, config.idle_timeout) = (None, PATIENCE);
        observer::with(|observer| observer.disks.insert(config.node, machine.disk.clone()));
        let (shared, driver, _, stop_lanes) = start(&config, Surroundings::default(), &machine).expect("started");
        stop_lanes.await;
        tokio::spawn(quic::accept(shared.clone(), shared.port.clone()));
        let panics = PANICS.with_borrow(Clone::clone).expect("inside `run`");
        let driver = spawn_local(driver.run());
        let ended = spawn_local(async move { driver.await.map_err(|error| panics.send(error)).ok() });
        let connecting = callers.connect_with(cluster.admin(), config.listen, CLUSTER_NAME);
        let mut client = Client::on(&connecting.expect("well-formed").await.expect("connected")).await;
        client.wire.send(&cluster.hello()).await.expect("sent");
        let reply = client.wire.receive().await;
        assert!(matches!(reply, Ok(HelloReply::Welcome { .. })), "{reply:?}");
        Self {
            shared,
            disk: machine.disk,
            client,
            ended,
        }
    }

    async fn leads(&mut self) -> bool {
        let status = self.client.status().await;
        let mut replicas = status.replicas.iter();
        replicas.any(|replica| replica.shard.range.service() == "campaign" && replica.leader == Some(status.node))
    }

    /// Waits until the driver has ended, and reads its last answers.
    pub(super) async fn ended(&mut self) -> StopReason {
        let reason = (&mut self.ended).await.expect("not cancelled").expect("no panic");
        self.client.wire.send.finish().expect("open");
        while self.client.receive().await {}
        reason
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.disk.release();
        self.shared.inbox.push(Report::Stop { at_once: true });
        self.shared.port.door.close();
    }
}

/// One stream of a caller. It rejects a second answer to any request.
pub(super) struct Client {
    wire: Wire,
    sent: u64,
    answers: BTreeMap<u64, Response>,
}

impl Client {
    async fn on(connection: &quinn::Connection) -> Self {
        let (send, recv) = connection.open_bi().await.expect("a stream");
        Self {
            wire: Wire::new(connection.clone(), send, recv),
            sent: 0,
            answers: BTreeMap::new(),
        }
    }

    pub(super) async fn another_stream(&self) -> Self {
        Self::on(&self.wire.connection).await
    }

    /// Returns the request's tag.
    pub(super) async fn send(&mut self, request: Request) -> u64 {
        self.sent += 1;
        let frame = RequestFrame {
            tag: self.sent,
            timeout_ms: TIMEOUT_MS,
            request,
        };
        self.wire.send(&frame).await.expect("sent");
        frame.tag
    }

    /// The answer, if it has been read.
    pub(super) fn answered(&self, tag: u64) -> Option<&Response> {
        self.answers.get(&tag)
    }

    pub(super) async fn answer(&mut self, tag: u64) -> &Response {
        while self.answered(tag).is_none() {
            assert!(self.receive().await, "the stream ends without an answer to {tag}");
        }
        &self.answers[&tag]
    }

    pub(super) async fn ask(&mut self, request: Request) -> &Response {
        let tag = self.send(request).await;
        self.answer(tag).await
    }

    /// Takes a round of the driver, and reads all answers of earlier rounds.
    async fn status(&mut self) -> &NodeStatus {
        match self.ask(Request::Status).await {
            Response::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }

    /// Returns false at the end of the stream.
    async fn receive(&mut self) -> bool {
        let Ok(ResponseFrame { tag, response, .. }) = self.wire.receive().await else {
            return false;
        };
        assert!(tag <= self.sent, "an answer to {tag}, which was not asked");
        assert_eq!(self.answers.insert(tag, response), None, "{tag} is answered twice");
        true
    }
}
