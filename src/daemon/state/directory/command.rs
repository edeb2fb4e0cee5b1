//! Changes of the directory, as its log has them.
use serde::{Deserialize, Serialize};

use super::birth::NewService;
use super::catalog::CatalogCommand;
use super::ledger::LedgerCommand;
use isx_protocol::audit::{AUDIT_TEXT_MAX, Report};
use isx_protocol::id::{Epoch, NodeId, OpId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::op::NodeChange;
use isx_protocol::operator::Order;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::{NodeInfo, ServiceInfo, ShardDescriptor, ShardSizes};
use isx_protocol::token::TokenHash;

/// A change of the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryCommand {
    /// What a new cluster begins with; ignored once there is something.
    Found {
        /// Founders.
        nodes: Vec<NodeInfo>,
        /// Services.
        services: Vec<ServiceInfo>,
        /// First shards, the directory's included.
        shards: Vec<ShardDescriptor>,
    },
    /// Give out ids.
    AllocateIds {
        /// How many.
        count: u32,
    },
    /// A member that started: address, store and version may be new.
    Register(NodeInfo),
    /// Shards whose leaders report a newer epoch.
    LearnShards(Vec<ShardDescriptor>),
    /// Operations, tasks, settings.
    Ledger(LedgerCommand),
    /// What an operator, or an operation, wants of a node.
    ChangeNode {
        /// The node.
        node: NodeId,
        /// What.
        change: NodeChange,
        /// Wall clock. Unit: ms since 1970.
        wall_ms: u64,
    },
    /// A node that holds nothing any more is no member.
    Dismiss {
        /// The node.
        node: NodeId,
        /// The operation that emptied it, which ends with this.
        op: OpId,
        /// Wall clock. Unit: ms since 1970.
        wall_ms: u64,
    },
    /// A new service and its first shards.
    CreateService(NewService),
    /// The shards of a service are to be closed, and then it goes.
    BeginDrop {
        /// Its name.
        name: String,
        /// Its number: another service of this name is not meant.
        number: u64,
        /// The catalogue's revision at which no schema named it.
        revision: u64,
    },
    /// All shards are closed: the service goes.
    FinishDrop {
        /// Its name.
        name: String,
        /// The drop's number.
        drop: u64,
    },
    /// The service stays, and its shards open again.
    CancelDrop {
        /// Its name.
        name: String,
        /// The drop's number.
        drop: u64,
        /// Why.
        because: String,
    },
    /// Schemas.
    Catalog(CatalogCommand),
    /// What an operator ordered.
    Order {
        /// What.
        order: Order,
        /// Who: the name in a certificate.
        by: String,
    },
    /// Marks of shards and join tokens that have run out go.
    ExpireMarks,
    /// How a service's shards are cut and copied.
    SetService {
        /// The service.
        name: String,
        /// Copies wanted of each shard.
        replicas: u32,
        /// When shards are split and merged.
        sizes: ShardSizes,
    },
    /// Entries of nodes' audit trails.
    Audit(Vec<Report>),
    /// A host asks for an id.
    Join {
        /// The host; its id is 0.
        node: Box<NodeInfo>,
        /// Of the token that it showed.
        token: TokenHash,
    },
    /// Shards that other nodes lead now, each with the leader's term.
    LearnLeaders(Vec<(ShardId, u64, NodeId)>),
    /// The cluster's settings.
    SetSettings {
        /// All of them.
        settings: isx_protocol::op::Settings,
        /// Who: the name in a certificate.
        by: String,
    },
    /// Records the cluster's feature level, if all members are fenced.
    Level {
        /// The level.
        level: u32,
        /// The nodes that are fenced.
        fenced: Vec<NodeId>,
    },
    /// A checkpoint of a rebuild, or its end.
    Rebuilt {
        /// What is rebuilt.
        name: Derived,
        /// A later rebuild of this name is not meant.
        number: u64,
        /// Where to continue, or `None` at the end.
        cursor: Option<isx_protocol::schema::rebuild::Cursor>,
    },
    /// A step of a backup or a restore.
    Backup(Box<isx_protocol::backup::DirectoryStep>),
    /// Creates a service of a restore.
    RestoreService {
        /// The restore's number.
        restore: u64,
        /// Its shards and their nodes.
        new: NewService,
        /// The service as the backup has it.
        service: Box<ServiceInfo>,
    },
    /// Makes all nodes refuse these nodes, unless a shard needs one of them for its majority.
    GiveUp(Vec<NodeId>),
    /// Brings a host's lanes one step closer to what it wants.
    SetLanes {
        /// The host.
        host: NodeId,
        /// How many lanes it wants.
        count: u32,
        /// Its lanes whose files are gone.
        lost: Vec<NodeId>,
    },
    /// Creates the shards of a recovery in place.
    ReplaceShards {
        /// The recovery.
        recovery: isx_protocol::recovery::RecoveryState,
        /// The range, the first epoch and the nodes of each.
        shards: Vec<(KeyRange, Epoch, Vec<NodeId>)>,
    },
    /// Starts, controls or advances a job. It needs feature level 4.
    Job(super::jobs::JobCommand),
}

impl DirectoryCommand {
    /// Whether it means the same before the founders are written down. A host that registered then would get the id of one
    /// of them.
    pub(super) fn may_precede_founding(&self) -> bool {
        use DirectoryCommand::{AllocateIds, Found, LearnShards};
        matches!(self, Found { .. } | AllocateIds { .. } | LearnShards(_))
    }

    /// Whether the command's text comes from outside. The directory's leader bounds the text that it writes itself.
    pub(super) fn asked_outside(&self) -> bool {
        match self {
            DirectoryCommand::Register(_)
            | DirectoryCommand::Join { .. }
            | DirectoryCommand::ChangeNode { .. }
            | DirectoryCommand::CreateService(_)
            | DirectoryCommand::Backup(_)
            | DirectoryCommand::RestoreService { .. }
            | DirectoryCommand::ReplaceShards { .. }
            | DirectoryCommand::BeginDrop { .. }
            | DirectoryCommand::Catalog(_)
            | DirectoryCommand::Order { .. }
            | DirectoryCommand::SetService { .. }
            | DirectoryCommand::SetSettings { .. }
            | DirectoryCommand::Job(super::jobs::JobCommand::Start { .. })
            | DirectoryCommand::Ledger(LedgerCommand::Start { .. }) => true,
            DirectoryCommand::Found { .. }
            | DirectoryCommand::AllocateIds { .. }
            | DirectoryCommand::LearnShards(_)
            | DirectoryCommand::Ledger(_)
            | DirectoryCommand::Audit(_)
            | DirectoryCommand::Dismiss { .. }
            | DirectoryCommand::FinishDrop { .. }
            | DirectoryCommand::CancelDrop { .. }
            | DirectoryCommand::ExpireMarks
            | DirectoryCommand::Level { .. }
            | DirectoryCommand::Rebuilt { .. }
            | DirectoryCommand::GiveUp(_)
            | DirectoryCommand::SetLanes { .. }
            | DirectoryCommand::Job(_)
            | DirectoryCommand::LearnLeaders(_) => false,
        }
    }

    /// About how long it is in an entry. Unit: bytes.
    pub fn size(&self) -> usize {
        match self {
            DirectoryCommand::Catalog(command) => command.size(),
            DirectoryCommand::CreateService(new) | DirectoryCommand::RestoreService { new, .. } => new.size(),
            DirectoryCommand::Backup(step) => isx_protocol::codec::length(step),
            DirectoryCommand::Job(command) => isx_protocol::codec::length(command),
            DirectoryCommand::ReplaceShards { shards, .. } => isx_protocol::codec::length(shards),
            DirectoryCommand::Audit(entries) => entries.len() * 3 * AUDIT_TEXT_MAX,
            _ => 1000,
        }
    }
}
