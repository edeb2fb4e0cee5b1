//! What one node sends another. A frame carries a batch of these: everything one step had for that peer.
#![cfg_attr(not(feature = "peer"), allow(unused_imports))]
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::client_record::ClientRecords;
use crate::extension::ShardExtension;
use crate::id::{Epoch, KeyHash, NodeId, ReplicaId, ShardId};
use crate::journal::Stamp;
use crate::key::KeyRange;
use crate::op::Pace;
use crate::parcel::{Parcel, Receipt};
use crate::request::{Request, Response};
use crate::schema::bundle::Bundle;
use crate::shard::ShardDescriptor;
use crate::shard_clock::ShardClock;
use crate::shard_map::{MapView, RouteHint};

pub use crate::principal::{Principal, Role};

/// A frame from node to node.
#[cfg(feature = "peer")]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PeerFrame {
    /// The sender's log is synced up to this write: whatever it acknowledges in here is in it.
    pub persisted: u64,
    /// In the order they were made.
    pub messages: Vec<Message>,
}

/// One message from node to node. May be lost, doubled, late and out of order.
#[cfg(feature = "peer")]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Between two replicas of a shard.
    Raft(RaftMessage),
    /// A client's request that came to the wrong node.
    Forward {
        /// The sender's name for it.
        id: u64,
        /// How often it has been handed on, this time included.
        hops: u8,
        /// How long the client still waits. Unit: ms.
        timeout_ms: u32,
        /// Who asks: rights are the client's, never the forwarding node's.
        principal: Principal,
        /// What is asked.
        request: Request,
    },
    /// The answer to a `Forward`.
    ForwardReply {
        /// As in the `Forward`.
        id: u64,
        /// The answer.
        response: Response,
        /// A correction of the sender's map.
        hint: Option<Box<RouteHint>>,
    },
    /// A node to the others, every second and on changes: I live, this I hold and lead.
    Report(Report),
    /// What the directory's leader knows, to a node whose map is older.
    Map(MapView),
    /// Messages of entities for entities of a shard that the receiver is believed to lead.
    Deliver {
        /// The sender's name for the batch.
        id: u64,
        /// The receiving shard.
        shard: ShardId,
        /// At most one per pair.
        parcels: Vec<Parcel>,
    },
    /// What became of some parcels of a batch.
    Delivered {
        /// As in the `Deliver`.
        id: u64,
        /// By slot.
        receipts: Vec<(u32, Receipt)>,
        /// Nothing became of the others, or their outcome is unknown.
        failed: bool,
    },
    /// From a shard's leader to another replica, behind everything else: nothing happens any more, let us sleep.
    Sleep(SleepOffer),
    /// The answer of a replica that sleeps from now on.
    SleepAccepted(SleepOffer),
    /// To the node that asked the copies of a shard for the sum of a slice of their rows.
    Summed {
        /// The shard.
        shard: ShardId,
        /// The copy.
        replica: ReplicaId,
        /// The entry that asked.
        index: u64,
        /// What the rows come to.
        sum: SliceSum,
    },
    /// To the leader of a shard: this copy of it is damaged.
    Damaged {
        /// The shard.
        shard: ShardId,
        /// The copy.
        replica: ReplicaId,
        /// What was found.
        why: String,
    },
    /// About certificates: between the shells, the core knows none.
    Certificate(Box<CertificateMessage>),
    /// To be sent back at once, as a `Pong`: tells the sender how far it is.
    Ping {
        /// What the sender's clock shows. Unit: ns.
        at: u64,
    },
    /// The answer.
    Pong {
        /// As in the `Ping`.
        at: u64,
    },
    /// How far the sender is in finalizing an upgrade.
    Level(crate::level::Progress),
    /// As `Map`, once the access list has an entry.
    MapWithAccess(Box<(MapView, crate::access_list::AccessList, crate::reclaim::Retention)>),
    /// Asks for the support of the receiver's replicas.
    Heartbeat(crate::liveness::Heartbeat),
    /// The answer to a heartbeat.
    Support(crate::liveness::Support),
    /// `SleepAccepted` with a pledge, and the number of the sender's next withdrawal.
    Pledge(SleepOffer, u64),
    /// Workers at the sender pull for these handlers.
    #[doc(hidden)]
    WorkWanted(Vec<crate::inbox::HandlerName>),
    /// The sender has work for these handlers, each with the time at which the oldest was queued.
    #[doc(hidden)]
    WorkOffered(Vec<(crate::inbox::HandlerName, u64)>),
    /// To the directory's leader: an operator has let the sender vote without these nodes.
    #[doc(hidden)]
    GiveUp(Vec<NodeId>),
    /// To the replicas of a shard that the sender no longer leads in this range.
    #[doc(hidden)]
    Leases(Box<crate::inbox::LeaseHandover>),
    /// From the directory's leader, with each of its reports.
    #[doc(hidden)]
    Quotas(Box<crate::quota::QuotaStatus>),
    /// With each report, while there are quotas.
    #[doc(hidden)]
    Usage(Box<crate::quota::Usage>),
    /// To the directory's leader, with each report of a host that has or wants several lanes.
    #[doc(hidden)]
    Lanes(Box<crate::lanes::HostLanes>),
    /// Takes the place of `Map` in a large cluster, and has only what concerns the receiver.
    #[doc(hidden)]
    MapUpdate(Box<crate::partial_map::MapUpdate>),
    /// To a node with a replica of the directory.
    #[doc(hidden)]
    Lookup(Box<crate::partial_map::Lookup>),
    /// From a node of a large cluster's directory: a few of the nodes whose workers pull for each handler.
    #[doc(hidden)]
    WorkersAt(Vec<(crate::inbox::HandlerName, Vec<NodeId>)>),
    /// A `Deliver` with the sender's logical clock.
    #[doc(hidden)]
    StampedDeliver(Stamp, u64, ShardId, Vec<Parcel>),
    /// A `Delivered` with the sender's logical clock.
    #[doc(hidden)]
    StampedDelivered(Stamp, u64, Vec<(u32, Receipt)>, bool),
}

#[cfg(feature = "peer")]
impl RaftMessage {
    /// Where the rows of this snapshot of `range` lie, in key order.
    #[doc(hidden)]
    pub fn snapshot_ranges(&self, range: &KeyRange) -> Vec<(Bytes, Bytes)> {
        let manifest = SnapshotManifest::decode(&self.message.get_snapshot().data);
        manifest.map_or_else(|_| range.row_ranges_sorted(), |manifest| manifest.row_ranges())
    }
}

#[cfg(feature = "peer")]
impl Message {
    /// Adds a clock to parcels and receipts. Other messages stay as they are.
    #[doc(hidden)]
    pub fn stamped(self, clock: Stamp) -> Self {
        match self {
            Self::Deliver { id, shard, parcels } => Self::StampedDeliver(clock, id, shard, parcels),
            Self::Delivered { id, receipts, failed } => Self::StampedDelivered(clock, id, receipts, failed),
            other => other,
        }
    }
}

/// How a node gets a new certificate for the key that it has, and shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateMessage {
    /// To a node that may hold the authority's key: sign this for the one that sends it.
    Asked {
        /// Certificate signing request for the key that the connection was made with, PEM.
        csr_pem: String,
    },
    /// The answer.
    Signed {
        /// The certificate, PEM.
        certificate_pem: String,
    },
    /// The other answer.
    Refused {
        /// Why.
        why: String,
    },
    /// The sender has this certificate now: the connection may outlive the one that it was made with.
    Shown {
        /// For the same node and key, PEM.
        certificate_pem: String,
    },
}

impl CertificateMessage {
    /// About how much it carries. Unit: bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Asked { csr_pem: text }
            | Self::Signed { certificate_pem: text }
            | Self::Shown { certificate_pem: text }
            | Self::Refused { why: text } => text.len(),
        }
    }
}

/// A group agrees to sleep: at this leader's term, with this log, and only if nothing has happened since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepOffer {
    /// The group.
    pub shard: ShardId,
    /// The sending replica.
    pub from: ReplicaId,
    /// The replica it is for.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: u64,
    /// Where the log ends, for both.
    pub index: u64,
    /// The leader's name for the offer, in this life of its process.
    pub number: u64,
    /// Whether all replicas have everything, the silent ones too.
    pub is_complete: bool,
}

/// What some rows of a shard come to, on one copy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SliceSum {
    /// All of them could be read.
    Rows {
        /// Key of the first; `None` where there is none.
        first: Option<Bytes>,
        /// How many.
        rows: u32,
        /// Keys and values. Unit: bytes.
        bytes: u64,
        /// Hash over keys and values in order, and over the copy's bookkeeping.
        hash: u64,
        /// Key of the first row behind them; `None` at the shard's end.
        next: Option<Bytes>,
    },
    /// One of them fails its checksum.
    Damaged {
        /// Which, printable.
        row: String,
    },
    /// They were not read.
    Unread,
}

/// What a node tells of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Report {
    /// The sender.
    pub node: NodeId,
    /// Identity of its store.
    pub store_id: u128,
    /// Where it is reached.
    pub address: String,
    /// Version of its software.
    pub version: String,
    /// Version of the directory's state that its map includes.
    pub map_version: u64,
    /// Newest revision of the schemas that it knows.
    pub schema_revision: u64,
    /// Shards it leads, and the term in which it leads.
    pub leads: Vec<(ShardId, u64)>,
    /// How many shards it leads: those above and all others. Unit: shards.
    pub led: u64,
    /// Descriptors of shards it leads that are newer than its map's, which the directory should learn.
    pub news: Vec<ShardDescriptor>,
    /// How much there is of what it leads; only to the node that leads the directory.
    pub load: Option<Load>,
    /// How long writes take that it leads.
    pub writes: WriteLatency,
    /// How fast its copies may leave now. Unit: bytes per second.
    pub copy_rate: u64,
    /// What the operators want of copies; only from the node that leads the directory.
    pub copies: Option<CopyRules>,
    /// Shards whose seal its copy has applied, and the epoch since which they are sealed.
    pub sealed: Vec<(ShardId, Epoch)>,
    /// The key that its certificate is for.
    pub key: Option<KeyHash>,
    /// Entries that its copies can't apply.
    pub blocked: Vec<BlockedEntry>,
    /// How well its disk is.
    pub disk: DiskHealth,
    /// Whether it holds the authority's key.
    pub signs: bool,
    /// Which peers it does not reach.
    #[serde(default)]
    pub reach: Option<Reach>,
}

/// The peers from which a node gets no answers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Reach {
    /// All of those that it watches.
    pub unreached: Vec<NodeId>,
    /// Those of them that other nodes do reach.
    pub broken: Vec<NodeId>,
}

/// An entry of a shard's log that a copy can't apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BlockedEntry {
    /// The shard.
    pub shard: ShardId,
    /// Its place in the log.
    pub index: u64,
    /// Its term: with the index it names one entry for ever.
    pub term: u64,
}

/// How well a node's disk is, as the node itself has measured it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskHealth {
    /// The slowest sync of the last seconds, one that is not over included. Unit: us.
    pub sync_us: u64,
    /// Syncs take so long that others should lead.
    pub is_slow: bool,
    /// It has so little room that others should lead, and hold its copies.
    pub is_short: bool,
}

impl DiskHealth {
    /// Whether shards may be led on it.
    pub fn is_well(self) -> bool {
        !self.is_slow && !self.is_short
    }
}

/// How long writes took over the last seconds, from their proposal to their end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteLatency {
    /// Ninety-nine of a hundred took at most this long. Unit: us.
    pub p99_us: u64,
    /// How many there were.
    pub count: u64,
    /// The usual p99 of the last minutes; 0 if unknown. Unit: us.
    #[serde(default)]
    pub normal_us: u64,
}

/// How fast copies are made, and what they must leave alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRules {
    /// The fastest that is asked for.
    pub pace: Pace,
    /// Copies slow down while writes take longer than this; 0: much longer than usual. Unit: us.
    pub protect_p99_us: u64,
    /// Lost replicas are being replaced, which must not be starved.
    #[serde(default)]
    pub is_healing: bool,
}

/// A copy on its way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// Of which shard.
    pub shard: ShardId,
    /// Whom it is for.
    pub to: NodeId,
    /// Covered so far. Unit: bytes.
    pub bytes: u64,
}

/// How much a node holds and serves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Size of the disk its store is on; 0 where that is not known. Unit: bytes.
    pub disk_total: u64,
    /// Free there. Unit: bytes.
    pub disk_free: u64,
    /// The shards that it leads.
    pub shards: Vec<ShardLoad>,
    /// Copies that it is sending.
    pub copies: Vec<CopyProgress>,
}

/// How much there is of one shard, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLoad {
    /// The shard.
    pub shard: ShardId,
    /// Size of one copy. Unit: bytes.
    pub bytes: u64,
    /// Entities in it.
    pub entities: u64,
    /// Requests per second, over the last seconds.
    pub requests_per_s: u64,
    /// Copies that could not take part in a majority at once.
    pub behind: Vec<ReplicaId>,
}

/// A message of the Raft crate with the names of both ends.
#[cfg(feature = "peer")]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RaftMessage {
    /// The group.
    pub shard: ShardId,
    /// The sending replica.
    pub from: ReplicaId,
    /// The replica it is for.
    pub to: ReplicaId,
    /// The shard's epoch as the sender knows it.
    pub epoch: Epoch,
    /// The message.
    #[serde(with = "crate::raft_codec")]
    pub message: raft::eraftpb::Message,
}

/// What precedes the chunks of a snapshot on its stream.
#[cfg(feature = "peer")]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// `MsgSnapshot`, its `Snapshot.data` holding a postcard `SnapshotManifest`.
    pub raft: RaftMessage,
}

/// What a snapshot is of; travels in `Snapshot.data`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotManifest {
    /// The shard as of the snapshot's index.
    pub shard: ShardDescriptor,
    /// Its clock.
    pub clock: ShardClock,
    /// What it knows of those who ask it.
    pub clients: ClientRecords,
    /// Entities in the shard.
    pub entities: u64,
    /// Bytes of keys and documents in the shard.
    pub bytes: u64,
    /// What its writes are judged by.
    pub schema: Bundle,
    /// Its place in history, see `protocol::change`.
    pub history: u64,
    /// The shard's level and other state since level 2. [`ShardExtension::encode_after`] writes it behind the other fields.
    #[serde(skip)]
    pub extension: ShardExtension,
}

/// A row of a snapshot: key and value as the state file holds them.
pub type Row = (Bytes, Bytes);

/// A hash that tells contents of a chunk apart: the first half of SHA-256 over its bounds and rows.
pub type ChunkHash = [u8; 16];

/// A chunk that the receiver of a snapshot has from an earlier attempt, or has just been told to keep: all rows with
/// `from <= key < to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkMark {
    /// First key that it covers.
    pub from: Bytes,
    /// First key behind.
    pub to: Bytes,
    /// Of its content.
    pub hash: ChunkHash,
    /// CRC-32C of each of its rows, key and value, in key order: where the hash differs they say which rows the receiver
    /// has all the same. Empty in a [`SnapshotPart::Kept`].
    pub rows: Vec<u32>,
}

/// What the receiver says on a snapshot's stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReply {
    /// It takes part, and is not ready yet.
    Wait,
    /// Chunks that it has, in key order.
    Marks(Vec<ChunkMark>),
    /// No more of them.
    MarksEnd,
    /// Everything has arrived, is whole and on its disk.
    Whole,
    /// Not taken, and why.
    Refused(String),
}

/// What the sender says on a snapshot's stream, after the header. The chunks of a snapshot follow on each other: each
/// begins where the one before ended, the first at the range's start, the last ends at its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotPart {
    /// The receiver has this chunk as it should be.
    Kept(ChunkMark),
    /// A chunk that it has not, or not like this.
    Chunk {
        /// First key that it covers.
        from: Bytes,
        /// First key behind.
        to: Bytes,
        /// Of its content when put together.
        hash: ChunkHash,
        /// Its rows, in key order.
        pieces: Vec<ChunkPiece>,
    },
    /// No more chunks.
    End {
        /// How many there were.
        chunks: u64,
        /// Rows in them.
        rows: u64,
    },
}

/// Rows of a chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkPiece {
    /// These.
    Rows(Vec<Row>),
    /// Rows that the receiver's chunk with these bounds has: by their place in it.
    Have {
        /// The first.
        first: u32,
        /// How many.
        count: u32,
    },
}
