//! A release's recorded log, and the transcript of a replay. The test program `replay` shares this file, so it must not use the core.
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::process::Command;

use bytes::{Bytes, BytesMut};
use isx_protocol::activity::{Answer, Body};
use isx_protocol::codec;
use isx_protocol::form::Form;
use isx_protocol::id::ShardId;
use isx_protocol::key::{Position, RowKind, split_row_key};
use isx_protocol::message::SliceSum;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{Frozen, NodeInfo};
use isx_state::command::Payload;
use isx_state::entity::messages::message::Letter;
use isx_state::founding::ServiceConfig;
use isx_state::rows::{State, StateError, Undo};
use isx_state::slice::{Slice, Summing, mix};
use isx_state::stored::{ReplicaMeta, ShardWrite};
use serde::{Deserialize, Serialize};

use super::describe::describe;
use super::meta::meta_hash;
use super::release::{Release, output};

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

pub fn steps(release: &Release) -> Vec<Step> {
    let log = output(Command::new("gzip").arg("-dc").arg(release.path("log.gz")));
    codec::decode(&log).expect("the released log decodes")
}

/// Applies entries as node 1, which starts again from its metas and rows before each. That also makes it decode what the
/// previous entry stored.
pub trait Engine {
    /// The metas of a new cluster.
    fn found(founders: &[NodeInfo], services: Vec<ServiceConfig>) -> Vec<ReplicaMeta>;

    /// Returns the answers that a leader would give at once.
    fn apply(write: &ShardWrite, metas: &mut Vec<ReplicaMeta>, rows: &mut Rows) -> Vec<Response>;
}

#[derive(Default)]
pub struct Replay {
    pub rows: Rows,
    pub metas: Vec<ReplicaMeta>,
}

impl Replay {
    /// Returns the outcomes of the step's commands.
    pub fn step<E: Engine>(&mut self, step: &Step) -> Vec<Response> {
        (self.rows.written, self.rows.verified) = (Vec::new(), None);
        match step {
            Step::Begin(_, founders, services) => {
                let service = |(name, cuts)| ServiceConfig {
                    name,
                    cuts,
                    replicas: 3,
                };
                self.rows = Rows::default();
                self.metas = E::found(founders, services.iter().cloned().map(service).collect());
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
                meta.expect("the shard exists").shard.frozen = Some(Frozen::Restoring);
            }
            Step::Entry(write) => return E::apply(write, &mut self.metas, &mut self.rows),
        }
        Vec::new()
    }
}

/// The lines of `applied.txt`.
pub fn transcript<E: Engine>(steps: &[Step]) -> Vec<String> {
    let (mut replay, mut lines, mut cluster) = (Replay::default(), Vec::new(), "");
    for step in steps {
        let responses = replay.step::<E>(step);
        if let Step::Begin(name, ..) = step {
            cluster = name;
        }
        let Step::Entry(write) = step else { continue };
        let mut outcomes: Vec<String> = responses.iter().map(outcome).collect();
        outcomes.extend(refused_messages(&replay.rows));
        outcomes.dedup();
        lines.push(format!(
            "{cluster} {}@{} {} rows={:016x} metas={:08x} outcomes={:08x} [{}]",
            write.shard,
            write.entries[0].index,
            label(&payload(write).commands[0], 3),
            replay.rows.hash,
            replay.metas.iter().fold(0, meta_hash) as u32,
            outcomes_hash(&(&responses, &replay.rows.verified)),
            outcomes.join(" | ").replace('\n', " "),
        ));
    }
    lines
}

/// The numbers that answers have in the hashes, whatever the wire gives them. Append a variant when an entry first yields it.
#[rustfmt::skip]
const OUTCOMES: Form = Form {
    variants: &[
        ("Response", &[
            "Error", "Entity", "Written", "Listed", "Request", "Operations", "Ledger", "Map", "Status", "Ids", "Split", "Shard", "Asked",
            "Op", "Samples", "Told", "Ops", "Settings", "Pair", "Children", "Schemas", "Joined", "Registered", "Activities",
            "ActivitiesListed", "Receipts", "Verified", "Changed", "History", "Certificates", "Signed", "Metrics", "Gateway",
            "MetricsProtobuf", "Inspected", "Committed", "Reservations", "MessageOutcome", "Indexes", "Rebuild", "Backup", "Trust",
            "Inbox", "Routes", "SchemaRevision", "Retained", "Skipped",
        ]),
        ("InboxResponse", &[
            "Call", "Receipt", "Tasks", "Flag", "View", "Listed", "Stats", "Assignments", "EarlyReceipt", "Progress", "Turn", "Journal",
        ]),
    ],
    added: &[],
};

fn outcomes_hash(outcomes: &impl Serialize) -> u32 {
    let mut frame = BytesMut::new();
    codec::encode_frame_in(&OUTCOMES, outcomes, &mut frame).expect("`OUTCOMES` has each variant");
    let content = codec::take_frame(&mut frame).expect("a frame").expect("a whole frame");
    mix(0, &content) as u32
}

/// The position and the hashes in a line of `applied.txt`. The rest has Rust names, and only explains a failure.
pub fn hashes(line: &str) -> String {
    let words: Vec<&str> = line.splitn(7, ' ').collect();
    [&words[..2], &words[3..6]].concat().join(" ")
}

/// The first variants in a value.
fn label(value: &impl serde::Serialize, count: usize) -> String {
    let variants = describe(value).variants.into_iter().filter(|(of, _)| *of != "Option");
    variants
        .take(count)
        .map(|(_, variant)| variant)
        .collect::<Vec<_>>()
        .join("/")
}

fn outcome(response: &Response) -> String {
    match response {
        Response::Error(error) => format!("{:?}: {}", error.code, error.text),
        Response::Receipts(_) => label(response, 2),
        Response::Inbox(_) => describe(response).text,
        _ => label(response, 1),
    }
}

/// A receiver refuses a message by putting a reply into its outbox.
fn refused_messages(rows: &Rows) -> impl Iterator<Item = String> {
    rows.written.iter().filter_map(|key| {
        split_row_key(key).filter(|(_, kind, _)| *kind == RowKind::Outbox as u8)?;
        match codec::decode::<Letter>(rows.all.get(key)?).ok()?.body {
            Body::Refused { code, reason, .. } => Some(format!("replies {code:?}: {reason}")),
            Body::Decided { state, reason, .. } => Some(format!("replies {state:?}: {reason}")),
            Body::Answer {
                outcome: Answer::Refused(reason),
                ..
            } => Some(format!("answers: {reason}")),
            _ => None,
        }
    })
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
