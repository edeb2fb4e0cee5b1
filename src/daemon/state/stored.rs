//! The plain data that a node writes to its store and reads back at a start.
use std::collections::BTreeMap;
use std::fmt;

use raft_proto::eraftpb::{ConfState, Entry, HardState};
use serde::{Deserialize, Serialize};

use isx_protocol::client_record::ClientRecords;
use isx_protocol::extension::ShardExtension;
use isx_protocol::id::{ClusterId, Epoch, NodeId, ReplicaId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::message::ChunkHash;
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};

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
    /// The shard's level and other state since level 2. [`ShardExtension::encode_after`] writes it behind the other fields.
    #[serde(skip)]
    pub extension: ShardExtension,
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
        let mut states: std::collections::BTreeMap<ShardId, HardState> = self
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

/// Index and term behind which a founder's or a split's log begins. Above 0, so that a replica that starts empty needs a
/// snapshot, and so learns who the members are.
pub const LOG_BASE: (u64, u64) = (1, 1);

/// The range of a replica that does not know its range yet.
pub fn no_range() -> KeyRange {
    KeyRange {
        start: Position::default(),
        end: Position::default(),
    }
}

/// Meta of a replica that begins with nothing but its name: a follower to be filled by a snapshot.
pub fn empty_meta(id: ShardId) -> ReplicaMeta {
    ReplicaMeta {
        replica: ReplicaId(0),
        shard: ShardDescriptor {
            id,
            range: no_range(),
            epoch: Epoch(0),
            replicas: Vec::new(),
            sealed: None,
            frozen: None,
            newest_replica: Default::default(),
            absorbed: Vec::new(),
            quarantined: Vec::new(),
        },
        conf_state: ConfState::default(),
        hard_state: HardState::default(),
        applied: 0,
        applied_term: 0,
        log_from: LogSeq(0),
        clock: ShardClock::default(),
        clients: ClientRecords::default(),
        entities: 0,
        bytes: 0,
        written_off: false,
        shaped: 0,
        schema: Bundle::default(),
        history: 0,
        destroyed: false,
        extension: ShardExtension::default(),
    }
}

/// Meta of a shard's first copies.
pub fn first_meta(shard: ShardDescriptor, clock: ShardClock) -> ReplicaMeta {
    let voters = shard
        .replicas
        .iter()
        .filter(|r| r.role.votes())
        .map(|r| r.id.0)
        .collect();
    let learners = shard
        .replicas
        .iter()
        .filter(|r| r.role == ReplicaRole::Learner)
        .map(|r| r.id.0)
        .collect();
    ReplicaMeta {
        conf_state: ConfState {
            voters,
            learners,
            ..ConfState::default()
        },
        hard_state: HardState {
            term: LOG_BASE.1,
            vote: 0,
            commit: LOG_BASE.0,
            ..Default::default()
        },
        applied: LOG_BASE.0,
        applied_term: LOG_BASE.1,
        clock,
        ..empty_meta(shard.id)
    }
    .with_shard(shard)
}

impl ReplicaMeta {
    fn with_shard(mut self, shard: ShardDescriptor) -> Self {
        self.shard = shard;
        self
    }
}
