//! What a client or operator asks of a node, and what it is answered.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::{ActivityFilter, ActivityItem, ActivityView, PairView, Sent};
use crate::change::{Changed, History, Since};
use crate::error::WireError;
use crate::id::{ClusterId, Epoch, NodeId, OpId, ReplicaId, RequestId, ShardId};
use crate::key::Position;
use crate::op::{Goal, NodeChange, Op, OpAction, OpView, Pace, Settings};
use crate::operator::{Order, Question, Told};
use crate::parcel::Receipt;
use crate::schema::bundle::{NewSchema, SchemaRecord};
use crate::shard::ShardDescriptor;
use crate::shard_map::{MapView, NodeInfo, ShardSizes};
use crate::tentative::LedgerPage;
use crate::token::TokenHash;
use crate::trace::TraceParent;

pub use crate::codec::DOCUMENT_BYTES_MAX;
pub use crate::shard_map::RouteHint;
pub use crate::status::{BackupTimes, MESSAGE_LAGS, NodeStatus, PeerStatus, ReplicaStatus};
pub use crate::write::{Change, Condition, STALE_ENTRIES_MAX, Write};

/// Most items in one answer to a listing.
pub const LIST_ITEMS_MAX: u32 = 10_000;
/// A listing's answer ends after this many bytes of documents. Unit: bytes.
pub const LIST_BYTES_MAX: usize = 512 << 10;

/// Most pairs or messages in one answer about what entities send: a pair may take 3 KiB.
pub const ACTIVITY_ITEMS_MAX: u32 = 1_000;
/// Copies of shards in one status. Unit: bytes.
pub const STATUS_BYTES_MAX: usize = 5 << 20;

/// Most items in all lists of one request: a service has at most 8,192 shards at its beginning, a write 10,000 receivers.
/// Unit: items.
pub const REQUEST_ITEMS_MAX: usize = 64 << 10;

/// A frame from client to node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestFrame {
    /// The client's name for this request on this connection; comes back with the answer. Answers may overtake.
    pub tag: u64,
    /// How long the client will wait. Unit: ms.
    pub timeout_ms: u32,
    /// What is asked.
    pub request: Request,
}

/// A frame from node to client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseFrame {
    /// The request's tag.
    pub tag: u64,
    /// The answer.
    pub response: Response,
    /// Where the request should have gone, when it came to the wrong node.
    pub hint: Option<Box<RouteHint>>,
}

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Read one entity, linearizable.
    Get {
        /// Service.
        service: String,
        /// Entity key.
        key: String,
    },
    /// Change one entity.
    Write {
        /// The change.
        write: Write,
        /// The trace that it is part of, which follows the messages that it causes.
        #[serde(default)]
        trace: Option<TraceParent>,
        /// Its id looks like a library's, but its caller chose it or has kept it. See [`Request::with_chosen_id`].
        #[serde(default)]
        has_chosen_id: bool,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// Entities of one shard in key order, beginning at `from`; linearizable per shard.
    List {
        /// First position wanted.
        from: Position,
        /// First position no longer wanted.
        to: Position,
        /// At most this many.
        limit: u32,
        /// What to return of each.
        content: ListContent,
    },
    /// Children that an entity knows of, in key order; at most [`CHILDREN_PER_ANSWER`].
    Children {
        /// The parent's service.
        service: String,
        /// The parent's key.
        key: String,
        /// The relation.
        relation: String,
        /// Only those behind this key; empty: from the first on.
        after: String,
    },
    /// What an entity knows of its messages to another.
    ShowPair {
        /// The sender's service.
        service: String,
        /// The sender's key.
        key: String,
        /// The receiver.
        with: Position,
    },
    /// What an entity sends others and has had from them; linearizable.
    Activities {
        /// Service.
        service: String,
        /// Entity key.
        key: String,
        /// This other entity only, with the messages outstanding for it.
        with: Option<Position>,
        /// Pairs from here on.
        after: Option<Position>,
        /// At most this many pairs or messages.
        limit: u32,
    },
    /// What the entities of one shard send, beginning at `from`, in the order of the senders.
    ListActivities {
        /// First sender wanted.
        from: Position,
        /// First sender no longer wanted.
        to: Position,
        /// Behind this pair: where the listing before ended.
        after: Option<(Position, Position)>,
        /// Which pairs.
        filter: ActivityFilter,
        /// At most this many.
        limit: u32,
    },
    /// What became of a write.
    ShowRequest {
        /// Service.
        service: String,
        /// Entity key.
        key: String,
        /// The write.
        id: RequestId,
    },
    /// A requester's reservations, with their kept outcomes.
    Reservations {
        /// Service.
        service: String,
        /// Entity key.
        key: String,
        /// Only these; empty for all.
        numbers: Vec<u64>,
    },
    /// What is reserved of the holders in one shard, in their order, beginning at `from`; of one holder also what was taken.
    Ledger {
        /// First holder wanted.
        from: Position,
        /// First position no longer wanted.
        to: Position,
        /// Where the last page ended, behind `from`; empty at the beginning.
        resume: Bytes,
        /// At most so many operations.
        limit: u32,
    },
    /// What the node knows of shards, nodes and services: the first part, if that is much. Answered by any node without a
    /// quorum.
    Map,
    /// How the node is. Answered by any node without a quorum.
    Status,
    /// Fresh ids from the directory.
    AllocateIds {
        /// How many.
        count: u32,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Cut a shard in two at a position between entities.
    SplitShard {
        /// The shard.
        shard: ShardId,
        /// The epoch it was planned for.
        epoch: Epoch,
        /// First position of the right half.
        at: Position,
        /// Id of the right half, from `AllocateIds`.
        child: ShardId,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Ask a voter of the shard to lead it.
    TransferLeader {
        /// The shard.
        shard: ShardId,
        /// Who should lead.
        to: NodeId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// Freeze a shard for an operator: no writes for a while, reads go on. It ends by itself.
    HoldShard {
        /// The shard.
        shard: ShardId,
        /// For how long, at most [`crate::units::FREEZE`]; 0 ends it, and a seal for a merge as well. Unit: ms.
        for_ms: u64,
        /// Makes a repeat harmless.
        id: RequestId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// Compare the shard's copies with each other, row by row. Answered when all rows were read, with
    /// `Response::Verified`.
    VerifyShard {
        /// The shard.
        shard: ShardId,
    },
    /// Change a shard's replicas in one step; more than one change of voters goes through a joint configuration. Answered
    /// when the step is done.
    ChangeReplicas {
        /// The shard.
        shard: ShardId,
        /// The epoch it was planned for.
        epoch: Epoch,
        /// What changes.
        changes: Vec<ReplicaChange>,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// First step of a merge: the right shard stands still until its left neighbour takes it over, or it is unsealed; it sees to
    /// that itself after a while.
    FreezeShard {
        /// The right shard.
        shard: ShardId,
        /// Its epoch when the merge was planned.
        epoch: Epoch,
        /// The left neighbour.
        into: ShardId,
        /// The neighbour's epoch when the merge was planned.
        left_epoch: Epoch,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Second step of a merge: the left shard takes over the sealed one.
    MergeShards {
        /// The left shard.
        left: ShardId,
        /// Its epoch, as when the right one was sealed.
        left_epoch: Epoch,
        /// The right shard, as the seal left it.
        right: Box<ShardDescriptor>,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Takes a seal back.
    ThawShard {
        /// The sealed shard.
        shard: ShardId,
        /// The left shard at a later epoch than the merge was planned for, without the sealed one: the merge can never
        /// happen any more.
        proof: Box<ShardDescriptor>,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Raises a shard's epoch above this one and changes nothing else: what was planned for it can never happen any more.
    BumpEpoch {
        /// The shard.
        shard: ShardId,
        /// The epoch to be left behind.
        epoch: Epoch,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Begin a long operation, or attach to the one with the same goal. Answered with `Response::Op`.
    StartOp {
        /// What it is to reach.
        goal: Goal,
        /// How fast; the cluster's setting where absent.
        pace: Option<Pace>,
        /// Copies slow down while writes take longer than this (p99); the settings' limit where it is not given. Unit: us.
        protect_p99_us: Option<u64>,
        /// Why, for those who ask later.
        because: String,
        /// The configuration that its plan was made for: refused at any other.
        at: Option<u64>,
        /// The operation that this one takes back.
        undoes: Option<OpId>,
        /// Makes a repeat harmless.
        id: RequestId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// Operations: those under way, or all that are remembered.
    ListOps {
        /// Those that are over too.
        all: bool,
    },
    /// Pause, resume, cancel an operation, or change its pace.
    ControlOp {
        /// Which.
        op: OpId,
        /// What to do.
        action: OpAction,
        /// Makes a repeat harmless.
        id: RequestId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// What the operator wants of a node.
    ChangeNode {
        /// Which.
        node: NodeId,
        /// What.
        change: NodeChange,
        /// Makes a repeat harmless.
        id: RequestId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// Whether these nodes may be stopped at once without refusing writes. Answered with `Response::Asked` or the
    /// blockers.
    MayStop {
        /// Which.
        nodes: Vec<NodeId>,
    },
    /// The cluster's settings.
    ShowSettings,
    /// New settings, in effect at once.
    SetSettings {
        /// All of them.
        settings: Settings,
        /// Makes a repeat harmless.
        id: RequestId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// How a service's shards are cut and copied.
    SetService {
        /// The service.
        name: String,
        /// Copies wanted of each shard.
        replicas: u32,
        /// When shards are split and merged.
        sizes: ShardSizes,
        /// Makes a repeat harmless.
        id: RequestId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// A new service, with shards of its own.
    CreateService {
        /// Its name.
        name: String,
        /// Copies of each shard.
        replicas: u32,
        /// Where its key space is cut, in order; empty: one shard.
        cuts: Vec<Position>,
        /// Check and answer, change nothing.
        dry_run: bool,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// A service that is no longer needed is dropped, with its schema and its shards. Answered with `Asked` when that has begun:
    /// the map shows its end.
    DropService {
        /// Its name.
        name: String,
        /// Its number, as the map shows it: no later service of this name is meant.
        number: u64,
        /// Check and answer, change nothing.
        dry_run: bool,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Schemas as they are, or all versions that are remembered of one service's. Answered with `Response::Schemas`.
    ShowSchemas {
        /// One service's versions, newest first; `None`: the newest of each.
        service: Option<String>,
    },
    /// New versions of schemas, all or none.
    SetSchemas {
        /// At most one of a service.
        schemas: Vec<NewSchema>,
        /// Changes that may make existing documents unacceptable are wanted.
        allow_breaking: bool,
        /// Why, for those who ask later.
        because: String,
        /// Check and answer, change nothing.
        dry_run: bool,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Sign a certificate for a host that shows a token; the only request a caller without certificate may make.
    Join {
        /// The token.
        token: String,
        /// Certificate signing request, PEM.
        csr_pem: String,
        /// The name the node wants.
        name: String,
        /// Where it will be reached.
        address: String,
        /// Its failure domain.
        zone: String,
    },
    /// Keys of a shard that were asked for lately, each as often as it was: where its load is.
    Samples {
        /// The shard.
        shard: ShardId,
    },
    /// What changes nothing; answered with `Response::Told`.
    Question(Question),
    /// What changes the directory; answered with `Response::Told`, `Response::Asked` or `Response::Registered`.
    Order {
        /// What.
        order: Order,
        /// Makes a repeat harmless.
        id: RequestId,
        /// Check and answer, change nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// Give a host that joins an id (asked by the node that will sign its certificate).
    RegisterNode {
        /// The host; its id is given by the directory.
        node: Box<NodeInfo>,
        /// Of the token that it showed.
        token: TokenHash,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// What changed in these ranges, as far as the shard that holds the first of them holds the others too; see
    /// `protocol::change`. Answered with `Response::Changed` as soon as there is something.
    Changes {
        /// Adjacent and in order.
        ranges: Vec<Since>,
        /// At most this many.
        limit: u32,
        /// What to return of each change.
        content: ChangeContent,
        /// How long to wait for the first change. Unit: ms.
        wait_ms: u32,
    },
    /// How an entity's latest versions came to be; linearizable.
    History {
        /// Service.
        service: String,
        /// Entity key.
        key: String,
    },
    /// Entries of a node's audit trail, for the directory to keep. Answered with `Asked`.
    NoteAudit {
        /// In the order in which they were made; at most [`crate::audit::AUDIT_REPORT_MAX`].
        entries: Vec<crate::audit::Report>,
        /// Makes a repeat harmless.
        id: RequestId,
    },
    /// Further parts of what `Map` is answered with.
    MapFrom {
        /// Where the part before ended.
        from: Position,
    },
    /// Certificates in use that the node knows of: its own, the authority's, those of clients. Answered by any node.
    Certificates,
    /// Sign a certificate for a key that was made at the caller. Answered by a node that holds the authority's key.
    SignCertificate {
        /// For the key, PEM. Only the key is taken from it.
        csr_pem: String,
        /// The user that it is for; `None`: renew the certificate that the caller has shown, for the same key, and with its
        /// role and its life at most.
        user: Option<String>,
        /// How long it is to live at most; 0: as long as the signer's configuration says. Unit: s.
        ttl_s: u64,
    },
    /// Whether the shard would close for a drop. Changes nothing.
    TryClose {
        /// The shard.
        shard: ShardId,
    },
    /// What a node measures, for Prometheus. Answered by any node without a quorum.
    Metrics {
        /// In the protobuf format instead of text.
        #[serde(default)]
        protobuf: bool,
    },
    /// Where a node's HTTP gateway is, and a login to its console. Answered by any node without a quorum.
    Gateway,
    /// `Status` of any node, by way of the one that is asked.
    StatusOf(NodeId),
    /// What a node knows of its traffic, its host or its configuration. Answered by any node without a quorum.
    Inspect(crate::inspection::Topic),
    /// The outcome of a message that has arrived and is not among its sender's latest refusals.
    MessageOutcome {
        /// The sender's service.
        service: String,
        /// The sender's key.
        key: String,
        /// As in [`Sent`].
        session: u64,
        /// As in [`Sent`].
        number: u64,
        /// The sender's version that sent it, or a lower one.
        version: u64,
    },
    /// A service's schema and the state of its indexes.
    ShowIndexes {
        /// Service.
        service: String,
    },
    /// Between nodes only: a read for a rebuild.
    Rebuild(Box<crate::schema::rebuild::RebuildStep>),
    /// A step of a backup or a restore, at one shard.
    BackupShard {
        /// A position in the shard.
        at: Position,
        /// A shard below this epoch is outdated, and is not meant.
        epoch: Epoch,
        /// The step.
        step: crate::backup::ShardStep,
    },
    /// A step of a backup or a restore, at the directory.
    BackupDirectory(Box<crate::backup::DirectoryStep>),
    /// A step of a backup, at the node that is asked.
    BackupNode {
        /// The caller's random name for the cut.
        cut: u64,
        /// The step.
        step: crate::backup::NodeStep,
    },
    /// A step of a CA rotation at the node that is asked.
    Trust(crate::trust::TrustStep),
    /// A worker asks for tasks. `isolates`: it can run a task alone.
    #[doc(hidden)]
    Pull {
        pull: Box<crate::inbox::Pull>,
        isolates: bool,
    },
    /// Reads an entity's inbox, or renews a lease.
    #[doc(hidden)]
    Inbox {
        service: String,
        key: String,
        query: crate::inbox::InboxQuery,
    },
    /// The inboxes of one shard that are not empty, from `from` up to `to`.
    #[doc(hidden)]
    ListInboxes {
        from: Position,
        to: Position,
        only_parked: bool,
        limit: u32,
    },
    /// The figures of the handlers on this node. Any node forwards it.
    #[doc(hidden)]
    HandlerStats(NodeId),
    /// The shards and leaders of these positions. Answered by any node without a quorum.
    #[doc(hidden)]
    Routes(Vec<Position>),
    /// The revision of the service's schema that the shard of this key has applied.
    #[doc(hidden)]
    SchemaRevision { service: String, key: String },
    /// A step of a recovery in place, at one node.
    #[doc(hidden)]
    Salvage(Box<crate::recovery::Salvage>),
    /// A read of one entity's retained history.
    #[doc(hidden)]
    Retained {
        service: String,
        key: String,
        query: crate::history::wire::HistoryQuery,
    },
    /// A page of a search through the history of one shard.
    #[doc(hidden)]
    SearchHistory(Box<crate::history::wire::HistorySearch>),
    /// Takes one step of an [erasure](crate::erasure). `resume` is empty, or from the previous answer.
    #[doc(hidden)]
    EraseHistory {
        service: String,
        key: String,
        resume: Bytes,
        id: RequestId,
    },
    /// Moves the clocks of a development cluster's only node to its next timer, if the node has nothing else to do.
    #[doc(hidden)]
    SkipTime { limit_ms: u64 },
    /// Plans, starts, shows or controls a job.
    #[doc(hidden)]
    Job(Box<crate::job::JobRequest>),
    /// Finds the next entities of a job in one shard.
    #[doc(hidden)]
    JobScan(Box<crate::job::Scan>),
    /// Does a job's work on some entities of one shard, or predicts its outcome.
    #[doc(hidden)]
    JobBatch(Box<crate::job::Batch>),
}

/// What a listing returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListContent {
    /// Keys and versions.
    Keys,
    /// Their documents too.
    Documents,
    /// The keys that a query considers. In an index it also returns entries that were just deleted, with a size of 0, and the documents
    /// of entries that include fields.
    Candidates {
        /// Read from the end. The answer's `next` is then the new `to`.
        backward: bool,
    },
    /// Documents, and [`ListItem::extras`].
    #[doc(hidden)]
    States,
}

impl ListContent {
    /// Keys, with or without their documents.
    pub fn with_documents(documents: bool) -> Self {
        if documents { Self::Documents } else { Self::Keys }
    }
}

/// What a watch returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeContent {
    /// Keys and versions.
    Keys,
    /// The current documents too.
    Documents,
    /// Every retained version, with its old and its new document.
    Versions,
}

impl ChangeContent {
    /// Keys, with or without their documents.
    pub fn with_documents(documents: bool) -> Self {
        if documents { Self::Documents } else { Self::Keys }
    }
}

/// One change of a shard's replicas. Replica ids come from `AllocateIds` and are never used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaChange {
    /// A new copy, which receives the log and does not vote.
    AddLearner {
        /// Where.
        node: NodeId,
        /// Its id: fresh, greater than those of the shard's other replicas.
        replica: ReplicaId,
    },
    /// A learner that has caught up becomes a voter.
    Promote {
        /// Which.
        replica: ReplicaId,
    },
    /// A voter becomes a learner.
    Demote {
        /// Which.
        replica: ReplicaId,
    },
    /// A copy is given up.
    Remove {
        /// Which.
        replica: ReplicaId,
    },
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// It did not work.
    Error(WireError),
    /// To `Get`: `None` where there is no such entity.
    Entity(Option<Entity>),
    /// To `Write`.
    Written(Written),
    /// To `List`.
    Listed {
        /// In key order.
        items: Vec<ListItem>,
        /// Where to go on; `None` at the end of what was asked for.
        next: Option<Position>,
    },
    /// To `ShowRequest`: what the write did, or `None` where it is not remembered and cannot be told apart
    /// from one that never arrived.
    Request(Option<Written>),
    /// To `Ledger`.
    Ledger(Box<LedgerPage>),
    /// To `Map`.
    Map(MapView),
    /// To `Status`.
    Status(Box<NodeStatus>),
    /// To `AllocateIds`: the first of the ids.
    Ids {
        /// The ids are `first .. first + count`.
        first: u64,
    },
    /// To `SplitShard`: both halves.
    Split {
        /// Holds what lies before the split point.
        left: Box<ShardDescriptor>,
        /// Holds the rest.
        right: Box<ShardDescriptor>,
    },
    /// To `ChangeReplicas`, `HoldShard`, `FreezeShard`, `MergeShards`, `ThawShard`, `BumpEpoch`: the shard as it is now.
    Shard(Box<ShardDescriptor>),
    /// To `TransferLeader`: asked; who leads is seen in the map.
    Asked,
    /// To `StartOp` and `ControlOp`.
    Op(Box<Op>),
    /// To `Samples`: in order.
    Samples(Vec<String>),
    /// To `Question` and `Order`.
    Told(Box<Told>),
    /// To `ListOps`.
    Ops(Vec<OpView>),
    /// To `ShowSettings`.
    Settings(Settings),
    /// To `ShowPair`.
    Pair(Box<PairView>),
    /// To `Children`.
    Children(Vec<Child>),
    /// To `ShowSchemas` and `SetSchemas`.
    Schemas(Vec<SchemaRecord>),
    /// To `Join`.
    Joined(Box<Joined>),
    /// To `RegisterNode`.
    Registered(NodeInfo),
    /// To `Activities`.
    Activities(Box<ActivityView>),
    /// To `ListActivities`.
    ActivitiesListed {
        /// In the order of senders, then of receivers.
        items: Vec<ActivityItem>,
        /// Ask again with this `after` for more of this shard.
        after: Option<(Position, Position)>,
        /// Where the next shard begins, if all of this one was listed and more was asked for.
        next: Option<Position>,
    },
    /// Between nodes only: what became of parcels, by their slots.
    Receipts(Vec<(u32, Receipt)>),
    /// To `VerifyShard`.
    Verified(Box<crate::verify::Verified>),
    /// To `Changes`.
    Changed(Box<Changed>),
    /// To `History`.
    History(Box<History>),
    /// To `Certificates`.
    Certificates(Vec<crate::user::CertificateView>),
    /// To `SignCertificate`.
    Signed {
        /// The certificate, PEM.
        certificate_pem: String,
        /// The cluster's authority, PEM.
        ca_pem: String,
    },
    /// To `Metrics`.
    Metrics(Bytes),
    /// To `Gateway`.
    Gateway {
        /// Base addresses, the one with TLS first; empty where the gateway is off.
        urls: Vec<String>,
        /// The secret for `/console?login=`.
        login: String,
        /// When that ends. Unit: ms since 1970.
        login_ends_ms: u64,
    },
    /// To `Inspect`.
    Inspected(Box<crate::inspection::Inspected>),
    /// To a commit that asks for the new document.
    Committed(Box<crate::commit::Committed>),
    /// To `Reservations`.
    Reservations(crate::reservation::Reservations),
    /// To `MessageOutcome`: `None` if the sender has no record beyond its latest refusals.
    MessageOutcome(Option<crate::outcome::MessageState>),
    /// To `ShowIndexes`.
    Indexes(Box<crate::schema::rebuild::IndexState>),
    /// To `Rebuild`.
    Rebuild {
        /// What remains to be done.
        tasks: Vec<crate::schema::rebuild::RebuildTask>,
        /// The row that follows, unless the service ends.
        next: Option<Bytes>,
    },
    /// To the steps of a backup or a restore.
    Backup(Box<crate::backup::BackupResponse>),
    /// To `Trust`.
    Trust(Box<crate::trust::TrustState>),
    /// The answer to a request about handlers.
    #[doc(hidden)]
    Inbox(Box<crate::inbox::InboxResponse>),
    /// To `Routes`.
    #[doc(hidden)]
    Routes(Box<crate::routes::Routes>),
    /// To `SchemaRevision`; 0 without a schema.
    #[doc(hidden)]
    SchemaRevision(u64),
    /// The answer to a request about retained history.
    #[doc(hidden)]
    Retained(Box<crate::history::wire::HistoryResponse>),
    /// To `SkipTime`: the milliseconds that were skipped, or what the node is busy with.
    #[doc(hidden)]
    Skipped(Result<u64, String>),
    /// The answer to a request about jobs.
    #[doc(hidden)]
    Job(Box<crate::job::JobResponse>),
}

/// What a joining host gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// Its identity in the cluster.
    pub node: NodeInfo,
    /// The cluster.
    pub cluster: ClusterId,
    /// Its certificate, PEM.
    pub certificate_pem: String,
    /// The cluster's authority, PEM.
    pub ca_pem: String,
    /// Members to talk to.
    pub seeds: Vec<NodeInfo>,
    /// The gateway of the member that answers, which the host's own follows by default.
    #[serde(default)]
    pub gateway: Option<MemberGateway>,
}

/// Where a member's HTTP gateway listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberGateway {
    /// Its `http.listen`.
    pub listen: std::net::SocketAddr,
    /// The port of its `node.listen`.
    pub node_port: u16,
}

/// An entity as read.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Entity {
    /// Grows with each write, never repeats, not even after a delete.
    pub version: u64,
    /// When it was last written, by the leader's wall clock: a label, not an order. Unit: ms since 1970.
    pub updated_ms: u64,
    /// When it ends by itself, by the leader's wall clock, if its shard has a leader until then: see `lasts_ms`. Unit: ms since 1970.
    pub expires_ms: Option<u64>,
    /// The document as it was put.
    pub document: Bytes,
    /// Version of the service's schema that it was judged by; 0: none.
    pub schema: u64,
    /// What its children feed together.
    pub aggregates: Vec<(String, i64)>,
    /// How long it has left until it ends by itself. The shard's clock counts, which stands still while the shard has no leader.
    /// Unit: ms.
    pub lasts_ms: Option<u64>,
}

/// What a parent knows of a child.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Child {
    /// Its key.
    pub key: String,
    /// The child has said that it is one; until then it has only been asked to be.
    pub attached: bool,
    /// What it feeds.
    pub feeds: Vec<(String, i64)>,
    /// Its service, which is empty if the schema has no such relation. A node of release 0.3.0 does not name it.
    #[serde(default)]
    pub service: Option<String>,
}

/// Most children in one answer.
pub const CHILDREN_PER_ANSWER: usize = 1_000;

/// What a write did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The entity's key (made by the router in a POST).
    pub key: String,
    /// The version that this write made.
    pub version: u64,
    /// Whether the answer is remembered from an earlier arrival of the same request.
    pub repeated: bool,
    /// When it was committed, by the leader's wall clock. Unit: ms since 1970.
    pub updated_ms: u64,
    /// The shard that committed it.
    pub shard: ShardId,
    /// The messages that it sent.
    pub sent: Vec<Sent>,
}

/// One row of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListItem {
    /// Entity key.
    pub key: String,
    /// Its version.
    pub version: u64,
    /// As in [`Entity`].
    pub updated_ms: u64,
    /// Size of the document. Unit: bytes.
    pub bytes: u32,
    /// Empty where documents were not asked for.
    pub document: Bytes,
    /// As in [`Entity`].
    pub expires_ms: Option<u64>,
    /// Present if a put of the document would not be enough to restore the entity, and the request asked for states.
    #[doc(hidden)]
    #[serde(default)]
    pub extras: Option<Box<crate::reinstate::Extras>>,
}
