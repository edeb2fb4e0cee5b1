//! What the core needs of storage: a view of the applied rows, and the plain data that goes to disk and comes back.
use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState};
use serde::{Deserialize, Serialize};

use super::integrity::slice::Slice;
use isx_protocol::client_record::ClientRecords;
use isx_protocol::id::{ClusterId, NodeId, ReplicaId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::message::ChunkHash;
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::ShardDescriptor;

/// Takes a key and its value, or `None` for a row that was removed.
pub type RowVisitor<'a> = dyn FnMut(&Bytes, Option<&Bytes>) -> ControlFlow<()> + 'a;

/// Applied rows: the memtable over the state file. The driver gives it to each step.
pub trait State {
    /// The value of a row. The store has checked its checksum.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError>;

    /// Visits rows with `start <= key < end` in key order until told to stop.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError>;

    /// Like [`State::scan`], but also visits the removed rows that the store has to step over, so that the caller can bound its
    /// work. Those differ between replicas, so no result of apply may depend on them.
    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.scan(start, end, &mut |key, value| visit(key, Some(value)))
    }

    /// A key below `end` from which a scan reaches `end` after few rows. It only affects the cost of [`State::scan_backward`].
    fn key_shortly_before(&self, _end: &[u8]) -> Option<Bytes> {
        None
    }

    /// Like [`State::scan_with_removed`], from the last row to the first. It reverses short forward scans.
    fn scan_backward(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        let mut end = Bytes::copy_from_slice(end);
        while start < &end[..] {
            let near = self
                .key_shortly_before(&end)
                .filter(|key| (start..&end[..]).contains(&&key[..]));
            let from = near.unwrap_or_else(|| Bytes::copy_from_slice(start));
            let mut rows = Vec::new();
            self.scan_with_removed(&from, &end, &mut |key, value| {
                rows.push((key.clone(), value.cloned()));
                ControlFlow::Continue(())
            })?;
            if rows
                .iter()
                .rev()
                .any(|(key, value)| visit(key, value.as_ref()).is_break())
            {
                break;
            }
            end = from;
        }
        Ok(())
    }

    /// Sets a row, or removes it (`None`). Visible at once; on disk with the next checkpoint, until then the log has it.
    fn put(&mut self, key: Bytes, value: Option<Bytes>);

    /// From here on what is put is counted and can be taken back, until `commit` or `undo`.
    fn begin(&mut self);

    /// Keys and values put since `begin`. Unit: bytes.
    fn made(&self) -> usize;

    /// What was put since `begin` stays.
    fn commit(&mut self);

    /// Takes back what was put since `begin`.
    fn undo(&mut self);

    /// Keeps these rows exactly as they are now, whatever is put afterwards, for `Effect::HashSlice`.
    fn keep(&mut self, slice: Slice);
}

/// What was put into rows since [`State::begin`], for a state that keeps them in a map: `V` is what the map had.
#[derive(Debug)]
pub struct Undo<V> {
    is_begun: bool,
    made: usize,
    before: Vec<(Bytes, Option<V>)>,
}

/// Room that is kept from one entry to the next. Unit: rows.
const UNDO_ROWS_KEPT: usize = 1_024;

impl<V> Default for Undo<V> {
    fn default() -> Self {
        Self {
            is_begun: false,
            made: 0,
            before: Vec::new(),
        }
    }
}

impl<V> Undo<V> {
    /// Begins anew.
    pub fn begin(&mut self) {
        self.clear();
        self.is_begun = true;
    }

    /// Ends, and keeps what was put.
    pub fn clear(&mut self) {
        (self.is_begun, self.made) = (false, 0);
        self.before.clear();
        self.before.shrink_to(UNDO_ROWS_KEPT);
    }

    /// A row was put; `before`: what the map had in its place.
    pub fn note(&mut self, key: Bytes, length: usize, before: Option<V>) {
        if self.is_begun {
            self.made += key.len() + length;
            self.before.push((key, before));
        }
    }

    /// Keys and values put. Unit: bytes.
    pub fn made(&self) -> usize {
        self.made
    }

    /// The last row that was put and is not taken back yet, with what the map had in its place.
    pub fn pop(&mut self) -> Option<(Bytes, Option<V>)> {
        self.before.pop()
    }

    /// Whether it has begun and not ended.
    pub fn is_begun(&self) -> bool {
        self.is_begun
    }

    /// Ends, and puts back what the map had.
    pub fn take_back(&mut self, map: &mut BTreeMap<Bytes, V>) {
        while let Some((key, before)) = self.pop() {
            match before {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        self.clear();
    }
}

/// A row could not be read. It depends on this machine, so the node must stop rather than diverge.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The checksum of a row does not match its key and value.
    #[error("row {key} in the state file fails its checksum")]
    Checksum {
        /// The row, printable.
        key: String,
    },
    /// The file could not be read.
    #[error("reading the state file failed: {0}")]
    Io(String),
    /// A row or an entry is whole and says nothing to this build, or applying it failed. It is likely the same on every copy.
    #[error("{0}")]
    Malformed(String),
}

/// Names a write to the log: writes are made, synced and reported in this order. Starts at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LogSeq(pub u64);

impl fmt::Display for LogSeq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// What one step has to make durable in the log: for each shard that has news, its entries and hard state.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LogBatch {
    /// At most one per shard.
    pub shards: Vec<ShardWrite>,
}

/// One shard's part of a log write. Entries replace whatever the log held from their first index on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShardWrite {
    /// The shard.
    pub shard: ShardId,
    /// Term, vote and commit, where they changed.
    #[serde(with = "isx_protocol::raft_codec")]
    pub hard_state: Option<HardState>,
    /// Contiguous indexes.
    #[serde(with = "isx_protocol::raft_codec")]
    pub entries: Vec<Entry>,
    /// The entries are everything the shard's log holds behind its applied index: earlier rows are not needed for it.
    pub complete: bool,
}

/// What is kept of a replica in the state file, written in the same transaction as the rows it describes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplicaMeta {
    /// This copy's id.
    pub replica: ReplicaId,
    /// Range, epoch and members as of `applied`.
    pub shard: ShardDescriptor,
    /// Raft's membership as of `applied`.
    #[serde(with = "isx_protocol::raft_codec")]
    pub conf_state: ConfState,
    /// Term, vote, commit.
    #[serde(with = "isx_protocol::raft_codec")]
    pub hard_state: HardState,
    /// All entries up to here are in the rows.
    pub applied: u64,
    /// Term of the entry at `applied`.
    pub applied_term: u64,
    /// Log writes up to here hold nothing that counts for this replica (it was replaced by a snapshot since).
    pub log_from: LogSeq,
    /// The shard's own clock.
    pub clock: ShardClock,
    /// What the shard knows of those who ask it.
    pub clients: ClientRecords,
    /// Entities in the shard.
    pub entities: u64,
    /// Bytes of keys and documents in the shard.
    pub bytes: u64,
    /// The rows are known to be wrong: nothing is applied to them or read from them, and the copy waits to be replaced.
    pub written_off: bool,
    /// Of entries up to here the descriptor, the membership and the clock are here, where that is beyond `applied`: see
    /// `Replica::shaped`.
    pub shaped: u64,
    /// What the shard's writes are judged by as of `applied`.
    pub schema: Bundle,
    /// Its place in history, see `protocol::change`.
    pub history: u64,
    /// The replica was removed from the shard, or its shard was absorbed: it must never be made again. A later one with a
    /// higher id may.
    pub destroyed: bool,
}

/// Everything that a node finds in its store when it starts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Recovered {
    /// Replicas as of the last checkpoint.
    pub replicas: Vec<ReplicaMeta>,
    /// Log writes since, in order. May speak of shards that are in no `ReplicaMeta`: they are born when the entry
    /// that split them off is applied again.
    pub log: Vec<(LogSeq, LogBatch)>,
    /// Last log write; the next one is one higher.
    pub last_seq: LogSeq,
}

impl Recovered {
    /// Marks every entry of the log as committed, for a look into a directory whose node can't ask the others.
    pub fn commit_all(&mut self) {
        let mut states: std::collections::BTreeMap<ShardId, raft::eraftpb::HardState> = self
            .replicas
            .iter()
            .map(|meta| (meta.shard.id, meta.hard_state.clone()))
            .collect();
        let replaced_at: BTreeMap<ShardId, LogSeq> = self
            .replicas
            .iter()
            .map(|meta| (meta.shard.id, meta.log_from))
            .collect();
        let mut ends = BTreeMap::new();
        for (seq, batch) in &self.log {
            for write in batch
                .shards
                .iter()
                .filter(|write| replaced_at.get(&write.shard).is_none_or(|from| seq > from))
            {
                let state = states.entry(write.shard).or_default();
                if let Some(newer) = write.hard_state.as_ref().filter(|newer| newer.term >= state.term) {
                    *state = HardState {
                        commit: state.commit.max(newer.commit),
                        ..newer.clone()
                    };
                }
                // A later write may shorten the log, and a later vote must not hide its end.
                ends.extend(write.entries.last().map(|last| (write.shard, (last.term, last.index))));
            }
        }
        for (shard, (term, index)) in ends {
            let state = states.entry(shard).or_default();
            (state.term, state.commit) = (state.term.max(term), state.commit.max(index));
        }
        let shards = states.into_iter().map(|(shard, hard_state)| ShardWrite {
            shard,
            hard_state: Some(hard_state),
            entries: Vec::new(),
            complete: false,
        });
        let batch = LogBatch {
            shards: shards.collect(),
        };
        self.last_seq = LogSeq(self.last_seq.0 + 1);
        self.log.push((self.last_seq, batch));
    }
}

/// Who a store belongs to; written once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Random, made with the store: tells a wiped or cloned disk from the one the cluster knows.
    pub store_id: u128,
}

/// A whole snapshot that lies in the store's staging area: names it, and says what was there when it was whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedCopy {
    /// Of which shard.
    pub shard: ShardId,
    /// For which replica.
    pub replica: ReplicaId,
    /// Chunks.
    pub chunks: u64,
    /// Rows in them.
    pub rows: u64,
    /// Size of the chunks as staged. Unit: bytes.
    pub bytes: u64,
    /// Over the hashes of all chunks, in order.
    pub digest: ChunkHash,
}

/// A whole replica to be written in place of whatever the range holds. After a crash it is there whole or not at all.
#[derive(Debug, Clone, PartialEq)]
pub struct Install {
    /// The replica. Where it is destroyed its range is empty, and what is to be cleared is in `clear`.
    pub meta: ReplicaMeta,
    /// Metas of other replicas that this one takes the place of: destroyed in the same transaction.
    pub also: Vec<ReplicaMeta>,
    /// Rows outside the new range that belonged to the replica before go too.
    pub clear: Vec<KeyRange>,
    /// Where the rows are; none for a replica that is destroyed.
    pub rows: Option<StagedCopy>,
}
