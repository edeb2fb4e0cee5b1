//! A cluster without faults, driven by hand: what the core does when nothing goes wrong. What goes wrong is the
//! simulator's.
use isx_protocol::request::ListContent;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::effect::{Effect, Effects};
use super::input::{Input, SessionId};
use super::node::{Node, ServiceConfig};
use crate::config::{Hibernation, NodeConfig};
use isx_protocol::codec;
use isx_protocol::error::{Code, Proof, WireError};
use isx_protocol::id::{ClusterId, NodeId, RequestId, ShardId};
use isx_protocol::key::{KeyRange, Position, split_row_key};
use isx_protocol::message::{Message, Principal, Role};
use isx_protocol::parcel::Parcel;
use isx_protocol::request::*;
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_state::limits::{CLOSE_SESSIONS_AFTER, TICK, UNSEAL_AFTER};
use isx_state::rows::{State, StateError, Undo};
use isx_state::stored::{LogBatch, LogSeq, Recovered};
use isx_state::time::{Clock, Span, Time};

/// All rows, a part of the keys of those that went bad, what can be taken back, the most bytes that one entry made, and whether
/// writing a row that contains `poison` panics.
#[derive(Default)]
struct Rows(BTreeMap<Bytes, Bytes>, Option<&'static str>, Undo<Bytes>, usize, bool);

impl Rows {
    fn check(&self, key: &[u8]) -> Result<(), StateError> {
        let key = key.escape_ascii().to_string();
        match self.1 {
            Some(bad) if key.contains(bad) => Err(StateError::Checksum { key }),
            _ => Ok(()),
        }
    }
}

impl State for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        counts::READS.set(counts::READS.get() + 1);
        self.check(key)?;
        Ok(self.0.get(key).cloned())
    }
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        counts::READS.set(counts::READS.get() + 1);
        for (key, value) in self.0.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end))) {
            self.check(key)?;
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
    fn key_shortly_before(&self, end: &[u8]) -> Option<Bytes> {
        let before = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(end)));
        before.rev().nth(3).map(|(key, _)| key.clone())
    }

    fn keep(&mut self, _: isx_state::slice::Slice) {}
    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        counts::WRITES.set(counts::WRITES.get() + 1);
        let length = value.as_ref().map_or(0, Bytes::len);
        let is_poison = self.4
            && value
                .iter()
                .flat_map(|value| value.windows(6))
                .any(|part| part == b"poison");
        let before = match value {
            Some(value) => self.0.insert(key.clone(), value),
            None => self.0.remove(&key),
        };
        self.2.note(key, length, before);
        assert!(!is_poison, "this row can't be written");
    }
    fn begin(&mut self) {
        self.2.begin();
    }
    fn made(&self) -> usize {
        self.2.made()
    }
    fn commit(&mut self) {
        self.3 = self.3.max(self.made());
        self.2.clear();
    }
    fn undo(&mut self) {
        self.2.take_back(&mut self.0);
    }
}

impl Rows {
    /// In both spaces.
    fn clear(&mut self, range: &KeyRange) {
        let is_in = |key: &Bytes| split_row_key(key).is_some_and(|(position, _, _)| range.contains(&position));
        self.0.retain(|key, _| !is_in(key));
    }
}

struct Cluster {
    now: Time,
    nodes: BTreeMap<NodeId, (Node, Rows)>,
    inbox: VecDeque<(NodeId, Input)>,
    answers: Vec<(u64, Response)>,
    /// Where the last answer says that its request belongs.
    hint: Option<Box<RouteHint>>,
    checkpoints: Vec<(NodeId, Time)>,
    /// What each node's log has.
    logs: BTreeMap<NodeId, Vec<(LogSeq, LogBatch)>>,
    /// Whether checkpoints are never on the disk: a restart finds all of the log, and nothing else.
    holds_checkpoints: bool,
    /// Answers to requests that nodes handed on, and the most bytes of them in one turn.
    forwarded: usize,
    forwarded_most: usize,
    /// Messages between nodes arrive with the next tick but one.
    is_far: bool,
    under_way: Vec<(NodeId, Input)>,
    /// Messages by sender and receiver.
    sent: BTreeMap<(u64, u64), usize>,
    /// The batches that nodes have sent each other, with their ids.
    batches: Vec<(u64, Vec<Parcel>)>,
    failed_batches: usize,
    loses_receipts: bool,
    /// This node receives no Raft messages of this shard.
    isolated: Option<(NodeId, ShardId)>,
    /// How far all wall clocks are ahead.
    wall_offset_ms: u64,
}

mod absorbed;
mod answers;
mod audit;
mod backlog;
mod blocked;
mod calls;
mod cancelling;
mod client_records;
mod clocks;
mod commit_indexes;
mod commits;
mod costs;
mod counts;
mod damage;
mod dropping;
mod dry_runs;
mod failover;
mod forgetting;
mod forwarded_reads;
mod founding;
mod handing;
mod handlers;
mod histories;
mod index_updates;
mod indexes;
mod jobs;
mod joining;
mod large_plans;
mod leases;
mod levels;
mod liveness;
mod markers;
mod membership;
mod missed_merge;
mod neighbours;
mod operator;
mod partial_maps;
mod queries;
mod quotas;
mod reads;
mod rebalancing;
mod rebuilds;
mod reclaiming;
mod recovery;
mod refusals;
mod repairs;
mod retained;
mod rights;
mod scopes;
mod shares;
mod status;
mod tickets;
mod timers;
mod turns;
mod unseal;
mod verification;
pub mod wire;
mod workflows;

fn founders(count: u64) -> Vec<NodeInfo> {
    (1..=count)
        .map(|id| NodeInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            address: format!("127.0.0.1:{id}"),
            zone: String::new(),
            membership: Membership::Active,
            store_id: 0,
            version: String::new(),
            overlay: Default::default(),
            key: None,
            signs: false,
        })
        .collect()
}

fn config(founder: &NodeInfo, founders: &[NodeInfo], conducts: bool) -> NodeConfig {
    NodeConfig {
        cluster: ClusterId(1),
        node: founder.id,
        name: founder.name.clone(),
        address: founder.address.clone(),
        zone: String::new(),
        store_id: u128::from(founder.id.0) + 100,
        version: "test".into(),
        seed: founder.id.0,
        founders: founders.to_vec(),
        services: vec![ServiceConfig {
            name: "campaign".into(),
            replicas: 3,
            cuts: Vec::new(),
        }],
        conducts,
        requests_max: isx_state::limits::PENDING_REQUESTS_MAX,
        memory: isx_state::memory::Memory::of(16 << 30),
        turn_work: isx_state::limits::TURN_WORK_MAX,
        log_tail_entries: isx_state::limits::LOG_TAIL_ENTRIES_MAX,
        checkpoint_every: Span::secs(5),
        hibernation: Hibernation::NEVER,
        close_sessions_after: CLOSE_SESSIONS_AFTER,
        unseal_after: UNSEAL_AFTER,
        tells_messages: false,
        key: None,
        signs: false,
        verify_every: Span::secs(3_600),
        scrub_every: Span::secs(3_600),
        skips: Default::default(),
    }
}

impl Cluster {
    fn new(count: u64) -> Self {
        Self::with(count, false)
    }

    /// `conducts`: the directory's leader carries out operations.
    fn with(count: u64, conducts: bool) -> Self {
        Self::configured(count, |config| config.conducts = conducts)
    }

    /// The first shards begin at these keys; their copies are on three nodes each, from another one on.
    fn cut_at(cuts: &[&str], count: u64) -> Self {
        Self::configured(count, |config| {
            let cuts = cuts.iter().map(|key| Position::new("campaign", key));
            config.services[0].cuts = cuts.collect();
        })
    }

    fn configured(count: u64, configure: impl Fn(&mut NodeConfig)) -> Self {
        let founders = founders(count);
        let mut cluster = Self {
            now: Time(1),
            nodes: BTreeMap::new(),
            inbox: VecDeque::new(),
            answers: Vec::new(),
            hint: None,
            checkpoints: Vec::new(),
            logs: BTreeMap::new(),
            holds_checkpoints: false,
            forwarded: 0,
            forwarded_most: 0,
            is_far: false,
            under_way: Vec::new(),
            sent: BTreeMap::new(),
            batches: Vec::new(),
            failed_batches: 0,
            loses_receipts: false,
            isolated: None,
            wall_offset_ms: 0,
        };
        for founder in &founders {
            let mut config = config(founder, &founders, false);
            configure(&mut config);
            let mut rows = Rows::default();
            let mut effects = Effects::new();
            let node = Node::new(config, Recovered::default(), cluster.clock(), &mut rows, &mut effects);
            cluster.nodes.insert(founder.id, (node.expect("an empty store"), rows));
        }
        for a in 1..=count {
            for b in (1..=count).filter(|&b| b != a) {
                cluster.inbox.push_back((
                    NodeId(a),
                    Input::Connected {
                        peer: NodeId(b),
                        up: true,
                    },
                ));
            }
        }
        cluster
    }

    fn clock(&self) -> Clock {
        Clock {
            now: self.now,
            wall_ms: self.now.0 / 1_000_000 + self.wall_offset_ms,
        }
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.deliver();
            self.now = self.now + TICK;
            let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
            self.inbox.extend(nodes.into_iter().map(|node| (node, Input::Ticked)));
            let arriving = std::mem::take(&mut self.under_way);
            self.deliver();
            self.inbox.extend(arriving);
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        while let Some((to, input)) = self.inbox.pop_front() {
            let clock = self.clock();
            // A node that is away hears nothing.
            let Some((node, rows)) = self.nodes.get_mut(&to) else {
                continue;
            };
            let mut effects = Effects::new();
            node.step(clock, input, rows, &mut effects);
            node.settle(clock, rows, &mut effects);
            let mut forwarded = 0;
            for effect in effects {
                match effect {
                    Effect::Send { to: peer, message } => {
                        *self.sent.entry((to.0, peer.0)).or_default() += 1;
                        if let Message::ForwardReply { response, .. } = &message {
                            self.forwarded += 1;
                            forwarded += codec::length(response);
                        }
                        match &message {
                            Message::Deliver { id, parcels, .. } => self.batches.push((*id, parcels.clone())),
                            Message::Delivered { .. } if self.loses_receipts => continue,
                            Message::Delivered { failed, .. } => self.failed_batches += usize::from(*failed),
                            Message::Raft(raft) if self.isolated == Some((peer, raft.shard)) => continue,
                            _ => {}
                        }
                        let messages = vec![message];
                        let received = (peer, Input::Received { from: to, messages });
                        match self.is_far {
                            true => self.under_way.push(received),
                            false => self.inbox.push_back(received),
                        }
                    }
                    Effect::Persist { seq, batch } => {
                        self.logs.entry(to).or_default().push((seq, batch));
                        self.inbox.push_back((to, Input::Persisted { seq }));
                    }
                    Effect::Reply {
                        tag, response, hint, ..
                    } => {
                        self.answers.push((tag, response));
                        self.hint = hint;
                    }
                    Effect::Checkpoint { .. } if self.holds_checkpoints => {}
                    Effect::Checkpoint { .. } => {
                        self.checkpoints.push((to, self.now));
                        self.inbox.push_back((to, Input::Checkpointed));
                    }
                    Effect::Install(install) => {
                        for range in &install.clear {
                            rows.clear(range);
                        }
                        let shard = install.meta.shard.id;
                        self.inbox.push_back((to, Input::Installed { shard }));
                    }
                    Effect::Halt { reason } => panic!("{to} halted: {reason}"),
                    _ => {}
                }
            }
            self.forwarded_most = self.forwarded_most.max(forwarded);
        }
    }

    /// The node that leads a shard.
    fn leader_node(&self, shard: ShardId) -> NodeId {
        let leads = |node: &Node| {
            node.replicas()
                .any(|replica| replica.shard.id == shard && replica.is_leader())
        };
        *self
            .nodes
            .iter()
            .find(|(_, (node, _))| leads(node))
            .expect("a leader")
            .0
    }

    /// Asks as an operator, or as the conductor where the request is a step of an operation.
    fn ask(&mut self, node: u64, request: Request) -> Response {
        let role = request.role().max(Role::Admin);
        self.ask_with(role, node, request)
    }

    fn ask_with(&mut self, role: Role, node: u64, request: Request) -> Response {
        let principal = Principal {
            from: None,
            name: "test".into(),
            role,
        };
        self.ask_of(principal, node, request)
    }

    fn ask_of(&mut self, principal: Principal, node: u64, request: Request) -> Response {
        let input = Input::Asked {
            session: SessionId(1),
            tag: 7,
            timeout_ms: 5_000,
            principal,
            request,
            bytes: 0,
        };
        self.inbox.push_back((NodeId(node), input));
        for _ in 0..400 {
            self.run(1);
            if let Some((_, response)) = self.answers.pop() {
                return response;
            }
        }
        panic!("no answer");
    }

    /// Every node has heard that the service is being dropped, whatever the directory says by now.
    fn hear_of_drop(&mut self, name: &str, drop: u64) {
        for (node, _) in self.nodes.values_mut() {
            node.group
                .cluster
                .map
                .services
                .get_mut(name)
                .expect("a service")
                .dropping = Some(drop);
        }
    }

    fn put(&mut self, node: u64, id: u128, key: &str) -> Response {
        let change = Change::Put(Bytes::from(format!(r#"{{"id":{id}}}"#)));
        let condition = Condition::Always;
        self.ask(
            node,
            Request::write(
                Write {
                    service: "campaign".into(),
                    key: key.into(),
                    id: RequestId(id),
                    condition,
                    change,
                },
                None,
            ),
        )
    }

    fn list(&mut self, node: u64) -> Vec<String> {
        let (mut from, to) = (Position::new("campaign", ""), Position::end_of("campaign"));
        let mut keys = Vec::new();
        loop {
            let request = Request::List {
                from: from.clone(),
                to: to.clone(),
                limit: 2,
                content: ListContent::Documents,
            };
            match self.ask(node, request) {
                Response::Listed { items, next } => {
                    keys.extend(items.into_iter().map(|item| item.key));
                    match next {
                        Some(next) => from = next,
                        None => return keys,
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn any_node_takes_a_write_and_every_replica_has_it() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    for node in 1..=3 {
        match cluster.put(node, u128::from(node), &format!("k{node}")) {
            Response::Written(written) => assert_eq!((written.version, written.repeated), (1, false)),
            other => panic!("{other:?}"),
        }
    }
    match cluster.put(2, 1, "k1") {
        Response::Written(written) => assert_eq!((written.version, written.repeated), (1, true)),
        other => panic!("{other:?}"),
    }
    let get = Request::Get {
        service: "campaign".into(),
        key: "k2".into(),
    };
    match cluster.ask(3, get) {
        Response::Entity(Some(entity)) => assert_eq!(entity.document, &br#"{"id":2}"#[..]),
        other => panic!("{other:?}"),
    }
    assert_eq!(cluster.list(1), ["k1", "k2", "k3"]);
    cluster.run(120);
    let rows: Vec<usize> = cluster.nodes.values().map(|(_, rows)| rows.0.len()).collect();
    assert!(rows.iter().all(|&n| n == rows[0]), "{rows:?}");
    assert!(
        cluster
            .nodes
            .values()
            .all(|(node, _)| node.map().nodes.values().all(|n| n.store_id != 0)),
        "all registered"
    );
}

#[test]
fn a_split_keeps_every_entity_and_both_halves_answer() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    for (id, key) in ["a", "f", "m", "s", "z"].iter().enumerate() {
        assert!(matches!(cluster.put(1, id as u128 + 10, key), Response::Written(_)));
    }
    let Response::Ids { first } = cluster.ask(
        2,
        Request::AllocateIds {
            count: 1,
            id: RequestId(1),
        },
    ) else {
        panic!()
    };
    let shard = cluster.nodes[&NodeId(1)]
        .0
        .map()
        .find(&Position::new("campaign", "m"))
        .expect("a shard")
        .clone();
    let at = Position::new("campaign", "m");
    let split = |epoch| Request::SplitShard {
        shard: shard.id,
        epoch,
        at: at.clone(),
        child: ShardId(first),
        id: RequestId(2),
    };
    let (left, right) = match cluster.ask(3, split(shard.epoch)) {
        Response::Split { left, right } => (left, right),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        (left.id, right.id, left.range.end.clone()),
        (shard.id, ShardId(first), at.clone())
    );
    assert!(
        matches!(cluster.ask(1, split(shard.epoch)), Response::Split { .. }),
        "a repeat gets the same answer"
    );
    let other = Request::SplitShard {
        shard: shard.id,
        epoch: shard.epoch,
        at: Position::new("campaign", "c"),
        child: ShardId(first + 1),
        id: RequestId(3),
    };
    match cluster.ask(1, other) {
        Response::Error(error) => assert_eq!(error.code, Code::StaleEpoch),
        other => panic!("{other:?}"),
    }
    cluster.run(40);
    assert_eq!(cluster.list(2), ["a", "f", "m", "s", "z"]);
    assert!(matches!(cluster.put(1, 100, "n"), Response::Written(_)));
    assert!(matches!(cluster.put(2, 101, "b"), Response::Written(_)));
    assert_eq!(cluster.list(3), ["a", "b", "f", "m", "n", "s", "z"]);
}

#[test]
fn one_node_alone_is_a_cluster() {
    let mut cluster = Cluster::new(1);
    cluster.run(60);
    assert!(matches!(cluster.put(1, 1, "a"), Response::Written(_)));
    assert_eq!(cluster.list(1), ["a"]);
}

#[test]
fn refusals_change_nothing_and_say_why() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let mut code = |service: &str, key: &str, document: &str| {
        let change = Change::Put(Bytes::copy_from_slice(document.as_bytes()));
        let write = Write {
            service: service.into(),
            key: key.into(),
            id: RequestId(9),
            condition: Condition::Always,
            change,
        };
        match cluster.ask(1, Request::write(write, None)) {
            Response::Error(error) => error.code,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(code("nothing", "a", "{}"), Code::NoService);
    assert_eq!(code("campaign", "", "{}"), Code::BadRequest);
    assert_eq!(code("campaign", "a\u{7}", "{}"), Code::BadRequest);
    assert_eq!(code("campaign", "a", "[]"), Code::BadDocument);
    assert_eq!(
        code(
            "campaign",
            "a",
            &format!("{{\"a\":\"{}\"}}", "x".repeat(DOCUMENT_BYTES_MAX))
        ),
        Code::TooLarge
    );
}

/// Nodes that share a disk, or a majority that waits for two of three, would all be slow in the same moment.
#[test]
fn nodes_that_take_in_the_same_writes_checkpoint_one_after_another() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let begin = cluster.now;
    cluster.checkpoints.clear();
    let mut id = 0;
    while cluster.now.since(begin) < Span::secs(14) {
        id += 1;
        assert!(matches!(cluster.put(1, id, "k"), Response::Written(_)));
        cluster.run(4);
    }
    let mut at: Vec<Time> = cluster.checkpoints.iter().map(|&(_, at)| at).collect();
    assert!(at.len() >= 6, "{:?}", cluster.checkpoints);
    at.sort();
    let apart = at.windows(2).map(|two| two[1].since(two[0])).min();
    assert!(apart >= Some(Span::millis(250)), "{:?}", cluster.checkpoints);
}
