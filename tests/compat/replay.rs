//! Applies log entries on a follower whose clock stands still, so no election, planner or timer adds to the log.
//!
//! The node restarts from its rows and metas before each entry. That also makes it decode what the previous entry stored.
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use isx::daemon::core::command::Payload;
use isx::daemon::core::effect::{Effect, Effects};
use isx::daemon::core::input::SessionId;
use isx::daemon::core::integrity::slice::{Slice, Summing, mix};
use isx::daemon::core::limits;
use isx::daemon::core::memory::Memory;
use isx::daemon::core::node::{Hibernation, Node, NodeConfig, ServiceConfig};
use isx::daemon::core::replica::{Replica, Waiter, Waiting};
use isx::daemon::core::state::{LogBatch, LogSeq, Recovered, ReplicaMeta, ShardWrite, State, StateError, Undo};
use isx::daemon::core::time::{Clock, Span, Time};
use isx::protocol::id::{ClusterId, NodeId, RequestId, ShardId};
use isx::protocol::key::Position;
use isx::protocol::message::SliceSum;
use isx::protocol::request::Response;
use isx::protocol::shard_map::{Frozen, NodeInfo};
use serde::{Deserialize, Serialize};

/// One step of a recorded log. Releases store these, so variants can only be appended.
#[derive(Serialize, Deserialize)]
pub enum Step {
    /// Founds a new cluster: its name, its nodes, and its services with their cuts.
    Begin(String, Vec<NodeInfo>, Vec<(String, Vec<Position>)>),
    /// Applies one committed entry.
    Entry(ShardWrite),
    /// Stores a key and value directly, to reach a large bound quickly. A count above 1 appends a number to the key.
    Rows(Bytes, Bytes, u32),
    /// Marks a shard as being restored. A restore creates its shards that way, outside their logs.
    Restoring(ShardId),
}

#[derive(Default)]
pub struct Replay {
    pub rows: Rows,
    pub metas: Vec<ReplicaMeta>,
}

const CLOCK: Clock = Clock {
    now: Time(1),
    wall_ms: 0,
};

impl Replay {
    /// Returns the outcomes of the step's commands.
    pub fn step(&mut self, step: &Step) -> Vec<Response> {
        (self.rows.written, self.rows.verified) = (Vec::new(), None);
        match step {
            Step::Begin(_, founders, services) => {
                let service = |(name, cuts)| ServiceConfig {
                    name,
                    cuts,
                    replicas: 3,
                };
                let config = NodeConfig {
                    founders: founders.clone(),
                    services: services.iter().cloned().map(service).collect(),
                    ..config()
                };
                self.rows = Rows::default();
                self.metas = start(config, Recovered::default(), &mut self.rows)
                    .replicas()
                    .map(Replica::meta)
                    .collect();
            }
            Step::Rows(key, value, 1) => self.rows.put(key.clone(), Some(value.clone())),
            Step::Rows(key, value, count) => {
                for number in 0..*count {
                    self.rows
                        .put([&key[..], &number.to_be_bytes()].concat().into(), Some(value.clone()));
                }
            }
            Step::Restoring(shard) => {
                let meta = self.metas.iter_mut().find(|meta| meta.shard.id == *shard);
                meta.expect("the shard exists").shard.frozen = Some(Frozen::RESTORING);
            }
            Step::Entry(write) => return self.apply(write),
        }
        Vec::new()
    }

    fn apply(&mut self, write: &ShardWrite) -> Vec<Response> {
        let mut recovered = Recovered::default();
        recovered.replicas.append(&mut self.metas);
        recovered.last_seq = LogSeq(1);
        recovered.log.push((
            LogSeq(1),
            LogBatch {
                shards: vec![write.clone()],
            },
        ));
        let mut node = start(config(), recovered, &mut self.rows);
        let waiting = |tag| Waiting {
            waiter: Waiter::Client {
                session: SessionId(1),
                tag,
                bytes: 0,
            },
            deadline: Time(u64::MAX),
            id: RequestId(0),
        };
        node.await_next_entry(
            write.shard,
            (0..payload(write).commands.len() as u64).map(waiting).collect(),
        );
        let effects = settle(&mut node, &mut self.rows);
        self.metas = node.replicas().map(Replica::meta).collect();
        let outcome = |effect| match effect {
            Effect::Reply { response, .. } => Some(response),
            _ => None,
        };
        effects.into_iter().filter_map(outcome).collect()
    }
}

pub fn payload(write: &ShardWrite) -> Payload {
    let entry = &write.entries[0];
    Payload::decode(if entry.context.is_empty() {
        &entry.data
    } else {
        &entry.context
    })
    .expect("a released entry decodes")
}

pub fn start(config: NodeConfig, recovered: Recovered, state: &mut dyn State) -> Node {
    Node::new(config, recovered, CLOCK, state, &mut Vec::new()).expect("the node starts")
}

/// Applies all committed entries.
pub fn settle(node: &mut Node, state: &mut dyn State) -> Effects {
    let (mut effects, mut before) = (Vec::new(), None);
    loop {
        node.settle(CLOCK, state, &mut effects);
        assert_eq!(
            effects.iter().find(|effect| matches!(effect, Effect::Halt { .. })),
            None
        );
        let reached: Vec<u64> = node.replicas().map(Replica::reached).collect();
        if before.replace(reached.clone()) == Some(reached) {
            return effects;
        }
    }
}

/// A hash of the parts of a meta that apply computes.
pub fn meta_hash(seed: u64, meta: &ReplicaMeta) -> u64 {
    let state = &meta.conf_state;
    let members = [
        &state.voters,
        &state.learners,
        &state.voters_outgoing,
        &state.learners_next,
    ];
    let members = members.map(std::collections::BTreeSet::from_iter);
    let counts = (meta.applied, meta.entities, meta.bytes, meta.history, meta.written_off);
    let parts = (&meta.shard, &meta.clock, &meta.clients, &meta.schema, members, counts);
    mix(seed, &meta.clients.extension.encode_after(&parts))
}

pub fn config() -> NodeConfig {
    let never = Span::secs(1 << 20);
    NodeConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        name: String::new(),
        address: String::new(),
        zone: String::new(),
        store_id: 1,
        key: None,
        signs: false,
        version: String::new(),
        seed: 1,
        founders: Vec::new(),
        services: Vec::new(),
        conducts: false,
        requests_max: limits::PENDING_REQUESTS_MAX,
        memory: Memory::USUAL,
        turn_bytes: limits::TURN_BYTES_MAX,
        log_tail_entries: limits::LOG_TAIL_ENTRIES_MAX,
        checkpoint_every: never,
        hibernation: Hibernation::NEVER,
        close_sessions_after: never,
        unseal_after: never,
        tells_messages: false,
        verify_every: never,
        scrub_every: never,
        skips: Default::default(),
        planted: Default::default(),
    }
}

#[derive(Default)]
pub struct Rows {
    pub all: BTreeMap<Bytes, Bytes>,
    /// A hash of all replicated rows. It does not depend on the order of the writes.
    pub hash: u64,
    /// The keys that the last step wrote.
    pub written: Vec<Bytes>,
    /// The result of the last step's `Command::Verify`.
    pub verified: Option<SliceSum>,
    undo: Undo<Bytes>,
}

/// The first byte of the keys of a node's own rows, which are not replicated.
const LOCAL: u8 = 3;

impl State for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.all.get(key).cloned())
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        let mut rows = self
            .all
            .range::<[u8], _>((Bound::Included(start), Bound::Excluded(end.max(start))));
        let _ = rows.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        if key[0] == LOCAL {
            return;
        }
        let before = match &value {
            Some(value) => self.all.insert(key.clone(), value.clone()),
            None => self.all.remove(&key),
        };
        for value in before.iter().chain(&value) {
            self.hash ^= mix(mix(0, &key), value);
        }
        self.written.push(key.clone());
        self.undo.note(key, value.map_or(0, |value| value.len()), before);
    }

    fn begin(&mut self) {
        self.undo.begin();
    }

    fn made(&self) -> usize {
        self.undo.made()
    }

    fn commit(&mut self) {
        self.undo.clear();
    }

    fn undo(&mut self) {
        panic!("a released entry cannot be applied");
    }

    fn keep(&mut self, slice: Slice) {
        let mut sum = Summing::new(&slice);
        let mut rows = slice
            .ranges
            .into_iter()
            .flat_map(|(start, end)| self.all.range(start..end));
        let next = rows.find(|(key, value)| !sum.add(key, value));
        self.verified = Some(sum.end(next.map(|(key, _)| key.clone())));
    }
}
