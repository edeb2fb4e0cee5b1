//! Drives very many nodes in lockstep. It has no checkers and no faults but dead nodes, so a step costs little more than the nodes do.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::host::Host;
use isx_core::effect::Effect;
use isx_core::input::{Input, SessionId};
use isx_core::node::{Hibernation, NodeConfig};
use isx_protocol::codec;
use isx_protocol::error::{Class, WireError};
use isx_protocol::id::{ClusterId, NodeId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::message::{Message, Principal, RaftMessage, Role};
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_state::backup::Cluster;
use isx_state::limits;
use isx_state::memory::Memory;
use isx_state::time::{Clock, Span, Time};
use isx_store::{CHUNK_BYTES, Outgoing};

/// A message, and a write to a disk, take this long.
const STEP: Span = Span::millis(5);
pub const ZONES: u64 = 3;

pub struct Fleet {
    pub now: Time,
    pub founders: Vec<NodeInfo>,
    /// The nodes that run.
    pub hosts: BTreeMap<NodeId, Host>,
    /// Nodes without a core. What is sent to them is left here.
    pub scripted: BTreeMap<NodeId, Vec<(NodeId, Message)>>,
    /// Each connection, in both directions.
    links: BTreeSet<(NodeId, NodeId)>,
    /// While it is set, the messages and bytes that each node sends and receives.
    pub traffic: Option<BTreeMap<NodeId, [u64; 2]>>,
    /// The shards of which a backup has taken a view.
    pub views: BTreeSet<ShardId>,
    /// Requests of callers, with their repeats.
    pub asked: u64,
    answers: BTreeMap<u64, Response>,
    chance: fastrand::Rng,
}

impl Fleet {
    /// The first `real` founders run a core, and the others are scripted.
    pub fn start(nodes: u64, real: u64) -> Self {
        let mut fleet = Self {
            now: Time(1),
            founders: (1..=nodes).map(founder).collect(),
            hosts: BTreeMap::new(),
            scripted: (real + 1..=nodes).map(|node| (NodeId(node), Vec::new())).collect(),
            links: BTreeSet::new(),
            traffic: None,
            views: BTreeSet::new(),
            asked: 0,
            answers: BTreeMap::new(),
            chance: fastrand::Rng::with_seed(nodes),
        };
        for info in &fleet.founders[..real as usize] {
            fleet
                .hosts
                .insert(info.id, Host::start(config(info, &fleet.founders), fleet.clock()));
        }
        fleet
    }

    pub fn clock(&self) -> Clock {
        Clock {
            now: self.now,
            wall_ms: 1_800_000_000_000 + self.now.0 / 1_000_000,
        }
    }

    pub fn step(&mut self) {
        self.now = self.now + STEP;
        let (clock, mut frames) = (self.clock(), BTreeMap::<_, Vec<_>>::new());
        for id in Vec::from_iter(self.hosts.keys().copied()) {
            for effect in self.host(id).round(clock) {
                match self.host(id).store(effect) {
                    Some(Effect::Send { to, message }) => frames.entry((id, to)).or_default().push(message),
                    Some(Effect::Reply { tag, response, .. }) => drop(self.answers.insert(tag, response)),
                    Some(Effect::SendSnapshot {
                        to,
                        header,
                        range,
                        attempt,
                    }) => self.copy((id, to), header.raft, &range, attempt),
                    Some(Effect::KeepView { shard, .. }) => drop(self.views.insert(shard)),
                    None | Some(Effect::Event(_)) => {}
                    Some(other) => panic!("{id}: {other:?}"),
                }
            }
            self.renew_links(id);
        }
        frames
            .into_iter()
            .for_each(|((from, to), messages)| self.send(from, to, messages));
    }

    pub fn host(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).unwrap()
    }

    pub fn send(&mut self, from: NodeId, to: NodeId, messages: Vec<Message>) {
        if !self.links.contains(&(from, to)) {
            return;
        }
        if let Some(traffic) = &mut self.traffic {
            for node in [from, to] {
                let [count, bytes] = traffic.entry(node).or_default();
                *count += messages.len() as u64;
                *bytes += codec::length(&messages) as u64;
            }
        }
        match self.scripted.get_mut(&to) {
            Some(mail) => mail.extend(messages.into_iter().map(|message| (from, message))),
            None => self.host(to).inbox.push(Input::Received { from, messages }),
        }
    }

    /// Two nodes that are alive are connected while one of them wants it.
    fn renew_links(&mut self, id: NodeId) {
        let host = self.hosts.get_mut(&id).unwrap();
        let version = Some(host.node.wanted_peers_version());
        if std::mem::replace(&mut host.wanted_version, version) == version {
            return;
        }
        let wanted = host.node.wanted_peers().map(BTreeSet::from_iter);
        let wanted = wanted.unwrap_or_else(|| {
            self.founders
                .iter()
                .map(|info| info.id)
                .filter(|&peer| peer != id)
                .collect()
        });
        let changed = &std::mem::replace(&mut host.wanted, wanted) ^ &host.wanted;
        for peer in changed {
            let wants = |a, b| self.hosts.get(&a).is_some_and(|host| host.wanted.contains(&b));
            let is_alive = self.hosts.contains_key(&peer) || self.scripted.contains_key(&peer);
            self.connect(id, peer, is_alive && (wants(id, peer) || wants(peer, id)));
        }
    }

    fn connect(&mut self, a: NodeId, b: NodeId, up: bool) {
        for (node, peer) in [(a, b), (b, a)] {
            let is_news = if up {
                self.links.insert((node, peer))
            } else {
                self.links.remove(&(node, peer))
            };
            let hello = self.hosts.get(&peer).filter(|_| up).map(Host::hello);
            if let Some(host) = self.hosts.get_mut(&node).filter(|_| is_news) {
                host.inbox.extend(hello.map(|hello| Input::Greeted { hello }));
                host.inbox.push(Input::Connected { peer, up });
            }
        }
    }

    pub fn peers_of(&self, node: NodeId) -> Vec<NodeId> {
        let links = self.links.range((node, NodeId(0))..=(node, NodeId(u64::MAX)));
        links.map(|&(_, peer)| peer).collect()
    }

    pub fn kill(&mut self, node: NodeId) {
        self.hosts.remove(&node);
        self.scripted.remove(&node);
        self.peers_of(node)
            .into_iter()
            .for_each(|peer| self.connect(node, peer, false));
    }

    fn copy(&mut self, (from, to): (NodeId, NodeId), raft: RaftMessage, range: &KeyRange, attempt: u64) {
        let (shard, ranges) = (raft.shard, range.row_ranges_sorted());
        let rows = self.host(from).files.store.snapshot(range).unwrap();
        let delivered = self.hosts.get_mut(&to).is_some_and(|receiver| {
            let Ok(mut stage) = receiver.files.store.staging().begin(shard, raft.to, ranges.clone()) else {
                return false;
            };
            let marks = stage.marks().collect::<Result<Vec<_>, _>>().unwrap();
            let mut parts = Outgoing::new(rows, ranges, marks.into_iter(), CHUNK_BYTES);
            let copy = parts.find_map(|part| stage.take(part.unwrap().part).unwrap()).unwrap();
            let raft = Box::new(raft);
            receiver.inbox.push(Input::SnapshotReceived { from, raft, copy });
            true
        });
        self.host(from).inbox.push(Input::SnapshotSent {
            to,
            shard,
            attempt,
            delivered,
        });
    }

    /// Asks each request at some node, and repeats it elsewhere until its answer is final. `step` lets time pass.
    pub fn ask_all(
        &mut self,
        requests: &[Request],
        limit: Span,
        step: &mut dyn FnMut(&mut Self),
    ) -> Vec<Result<Response, WireError>> {
        let (began, until) = (self.now, self.now + limit);
        let nodes = Vec::from_iter(self.hosts.keys().copied());
        let mut results = vec![Err(WireError::new(isx_protocol::error::Code::NoLeader, "no answer")); requests.len()];
        let (mut due, mut open) = (Vec::from_iter(0..requests.len()), BTreeMap::new());
        while self.now < until && !(due.is_empty() && open.is_empty()) {
            let is_repeat = !due.is_empty() && self.now > began;
            for at in due.drain(..) {
                self.asked += 1;
                open.insert(self.asked, at);
                let input = Input::Asked {
                    session: SessionId(1),
                    tag: self.asked,
                    timeout_ms: 3_000,
                    principal: Principal {
                        name: "fleet".to_owned(),
                        role: Role::Admin,
                        from: None,
                    },
                    request: requests[at].clone(),
                    bytes: 0,
                };
                let node = nodes[self.chance.usize(..nodes.len())];
                self.host(node).inbox.push(input);
            }
            // The pause of a client that is told to try again.
            (0..if is_repeat { 4 } else { 1 }).for_each(|_| step(self));
            for (tag, response) in std::mem::take(&mut self.answers) {
                let Some(at) = open.remove(&tag) else { continue };
                results[at] = match response {
                    Response::Error(error) => Err(error),
                    response => Ok(response),
                };
                let is_open = |error: &WireError| matches!(error.class(), Class::Retry | Class::Unknown);
                due.extend(results[at].as_ref().is_err_and(is_open).then_some(at));
            }
        }
        results
    }

    /// Runs a procedure of isxctl.
    pub fn run_tool<T>(&mut self, step: &mut dyn FnMut(&mut Self), work: impl AsyncFnOnce(&Tool<'_>) -> T) -> T {
        let tool = Tool {
            fleet: self.into(),
            step: RefCell::new(step),
        };
        let Poll::Ready(result) = pin!(work(&tool)).poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("the fleet runs while the tool waits")
        };
        result
    }
}

pub struct Tool<'f> {
    fleet: RefCell<&'f mut Fleet>,
    step: RefCell<&'f mut dyn FnMut(&mut Fleet)>,
}

impl Cluster for Tool<'_> {
    async fn ask_all(&self, requests: Vec<Request>, limit: Option<Duration>) -> Vec<Result<Response, WireError>> {
        let limit = Span::millis(limit.map_or(10_000, |limit| limit.as_millis() as u64));
        self.fleet
            .borrow_mut()
            .ask_all(&requests, limit, *self.step.borrow_mut())
    }
}

fn founder(number: u64) -> NodeInfo {
    NodeInfo {
        id: NodeId(number),
        name: format!("n{number}"),
        address: format!("10.0.{}.{}:7401", number / 256, number % 256),
        zone: format!("z{}", number % ZONES),
        membership: Membership::Active,
        store_id: 0,
        version: String::new(),
        overlay: Default::default(),
        key: None,
        signs: false,
    }
}

fn config(info: &NodeInfo, founders: &[NodeInfo]) -> NodeConfig {
    NodeConfig {
        cluster: ClusterId(1),
        node: info.id,
        name: info.name.clone(),
        address: info.address.clone(),
        zone: info.zone.clone(),
        store_id: info.id.0.into(),
        version: "sim".to_owned(),
        seed: info.id.0,
        founders: founders.to_vec(),
        services: Vec::new(),
        conducts: true,
        requests_max: limits::PENDING_REQUESTS_MAX,
        memory: Memory::USUAL,
        turn_work: limits::TURN_WORK_MAX,
        log_tail_entries: limits::LOG_TAIL_ENTRIES_MAX,
        checkpoint_every: limits::CHECKPOINT_EVERY,
        hibernation: Hibernation::USUAL,
        close_sessions_after: limits::CLOSE_SESSIONS_AFTER,
        unseal_after: limits::UNSEAL_AFTER,
        tells_messages: false,
        key: None,
        signs: info.id.0 <= 2,
        verify_every: limits::VERIFY_EVERY,
        scrub_every: limits::SCRUB_EVERY,
        skips: Default::default(),
    }
}
