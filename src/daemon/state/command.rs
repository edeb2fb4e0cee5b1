//! What a log entry holds: a batch of commands and the leader's clock readings at the time.
mod encoding;

use bytes::Bytes;
use raft_proto::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use serde::{Deserialize, Serialize};

use super::directory::{DirectoryCommand, RequestDigest};
use crate::entity::messages::message::Acknowledgement;
use crate::entity::timers::timer::Timer;
use isx_protocol::codec::{self, CodecError};
use isx_protocol::id::{Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::journal::Stamp;
use isx_protocol::key::Position;
use isx_protocol::parcel::Parcel;
use isx_protocol::request::{ReplicaChange, Write};
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::trace::TraceParent;

/// Content of a normal log entry. An entry without data is a new leader's no-op.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload {
    /// Monotonic time since the same leader's previous entry, or since the last one arrived at a new leader. The sum over a shard's
    /// log is the shard's own clock: it never runs ahead of real time, whatever
    /// wall clocks do. Unit: ms.
    pub elapsed_ms: u64,
    /// The leader's wall clock: a label. Unit: ms since 1970.
    pub wall_ms: u64,
    /// In the order they arrived.
    pub commands: Vec<Command>,
}

/// One change, decided by the log's order. `encoding.rs` gives each its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Change one entity.
    Write(WriteCommand),
    /// Cut the shard in two.
    Split {
        /// The shard must still be at this epoch.
        epoch: Epoch,
        /// First position of the right half.
        at: Position,
        /// Id of the right half.
        child: ShardId,
        /// The operator's request.
        id: RequestId,
    },
    /// Change the replicas. Travels as the context of Raft's own entry.
    ChangeReplicas {
        /// The shard must still be at this epoch.
        epoch: Epoch,
        /// What changes.
        changes: Vec<ReplicaChange>,
        /// The operator's request.
        id: RequestId,
    },
    /// End a joint configuration. Travels like `ChangeReplicas`.
    LeaveJoint,
    /// Stand still until the left neighbour takes over.
    Seal {
        /// The shard must still be at this epoch.
        epoch: Epoch,
        /// The left neighbour.
        into: ShardId,
        /// Its epoch when the merge was planned.
        left_epoch: Epoch,
        /// The operator's request.
        id: RequestId,
    },
    /// Take over the right neighbour. It proves that all of the neighbour's replicas have applied the seal.
    Merge {
        /// The shard must still be at this epoch.
        left_epoch: Epoch,
        /// The neighbour as the seal left it.
        right: Box<ShardDescriptor>,
        /// The operator's request.
        id: RequestId,
    },
    /// Take a seal back.
    Unseal {
        /// The left neighbour, after the merge became impossible.
        proof: Box<ShardDescriptor>,
        /// The operator's request.
        id: RequestId,
    },
    /// Take no writes for a while, for an operator.
    Freeze {
        /// On the shard's clock; 0 ends it. Unit: ms.
        for_ms: u64,
        /// The operator's request.
        id: RequestId,
    },
    /// Raise the epoch.
    BumpEpoch {
        /// The shard must still be at this epoch.
        epoch: Epoch,
        /// The operator's request.
        id: RequestId,
    },
    /// Sum up some rows as of this entry, and tell the leader. Changes nothing.
    Verify {
        /// Whom to tell.
        by: NodeId,
        /// Key of the first row, or of a place before it.
        from: Bytes,
        /// At most so many rows.
        rows: u32,
    },
    /// A copy is damaged or differs from the others.
    Quarantine {
        /// The copy.
        replica: ReplicaId,
    },
    /// What the shard's writes are judged by from here on.
    Schema(Bundle),
    /// Change the directory.
    Directory(DirectoryCommand),
    /// Messages from entities elsewhere for entities of this shard.
    Deliver(Vec<Parcel>),
    /// What became of messages that entities of this shard have sent.
    Acknowledge(Vec<Acknowledgement>),
    /// Timers whose time has come by the shard's clock; none at all only moves the clock.
    Due(Vec<Timer>),
    /// Raises the shard's feature level for all later entries.
    Level(u32),
    /// First in each entry that release be0e491 wrote. The other commands of the entry follow the rules of that release.
    Legacy,
    /// Adds restored rows.
    Load {
        /// The shard must have exactly this many already.
        first: u64,
        /// Keys and values.
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Ends the restore of the shard. Its entities continue with the times of this clock.
    Open(isx_protocol::shard_clock::ShardClock, isx_protocol::reclaim::Floors),
    /// Removes expired requests and deleted entities.
    Reclaim {
        /// Keys of request rows and head rows.
        rows: Vec<Bytes>,
        /// Entities that were deleted later stay. Unit: ms since 1970.
        deleted_before_ms: u64,
    },
    /// A `Seal` for a drop, of a shard that is too large to be scanned in one entry.
    Close {
        /// The shard must still be at this epoch.
        epoch: Epoch,
        /// Names the drop.
        left_epoch: Epoch,
        /// The place in history at which the leader found the shard empty.
        place: u64,
    },
    /// Timers of the wall clock whose time has come.
    Tick(Vec<crate::entity::timers::schedule::Tick>),
    /// Starts or trims the shard's journal.
    Journal(crate::journal::JournalCommand),
    /// Changes the rows of a standby.
    ApplyCut(Box<crate::backup::load::CutRows>),
    /// Sets, trims or erases retained history.
    History(crate::history::HistoryCommand),
    /// Changes the directory for an operator's request, unless a copy of that request has done so. It needs feature level 4.
    Requested(RequestDigest, DirectoryCommand),
    /// Closes the shard of a retired cluster, or opens it again. It needs feature level 4.
    SetRetired {
        /// The shard must still have this epoch, so a late copy undoes nothing.
        epoch: Epoch,
        /// Whether to close it.
        is_retired: bool,
    },
    /// Holds actions and cascades until a rebuild has linked all children, or releases them. It needs feature level 4.
    SetRelinking {
        /// The revision of the schemas that the rebuild is for. A shard with newer ones ignores the command.
        revision: u64,
        /// Whether to hold them.
        is_relinking: bool,
    },
    /// Does a job's work on some entities. It needs feature level 4.
    Job(Box<isx_protocol::job::Batch>),
}

/// A write, with what the leader knew of its request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteCommand {
    pub write: Write,
    pub trace: Option<TraceParent>,
    /// The write's id says nothing about other requests, although it looks numbered.
    pub has_chosen_id: bool,
    /// The caller's name, if the shard retains history.
    pub user: Option<String>,
}

impl From<Write> for WriteCommand {
    fn from(write: Write) -> Self {
        Self {
            write,
            trace: None,
            has_chosen_id: false,
            user: None,
        }
    }
}

impl Payload {
    /// As an entry's data.
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// The same, followed by the leader's stamp if it has one.
    pub fn encode_stamped(&self, stamp: Option<Stamp>) -> Bytes {
        stamp.map_or_else(|| self.encode(), |stamp| codec::encode(&(self, stamp)))
    }

    /// From an entry's data.
    pub fn decode(data: &[u8]) -> Result<Self, CodecError> {
        Self::decode_stamped(data).map(|(payload, _)| payload)
    }

    pub(crate) fn decode_stamped(data: &[u8]) -> Result<(Self, Option<Stamp>), CodecError> {
        codec::decode_with_suffix(data)
    }
}

impl Command {
    /// The write of a client or a worker.
    pub fn as_write(&self) -> Option<&Write> {
        match self {
            Command::Write(command) => Some(&command.write),
            _ => None,
        }
    }

    /// Whether it changes nothing of who serves the shard's keys: a leader may answer reads before it has applied it.
    pub fn keeps_who_serves(&self) -> bool {
        match self {
            Command::Write(_)
            | Command::Deliver(_)
            | Command::Acknowledge(_)
            | Command::Tick(_)
            | Command::Due(_)
            | Command::Journal(_)
            | Command::ApplyCut(_)
            | Command::History(_)
            | Command::Job(_)
            | Command::Legacy
            | Command::Level(_)
            | Command::Load { .. }
            | Command::Reclaim { .. }
            | Command::Verify { .. } => true,
            Command::Split { .. }
            | Command::ChangeReplicas { .. }
            | Command::LeaveJoint
            | Command::Seal { .. }
            | Command::Merge { .. }
            | Command::Unseal { .. }
            | Command::Freeze { .. }
            | Command::SetRetired { .. }
            | Command::SetRelinking { .. }
            | Command::BumpEpoch { .. }
            | Command::Quarantine { .. }
            | Command::Schema(_)
            | Command::Open(..)
            | Command::Close { .. }
            | Command::Directory(_)
            | Command::Requested(..) => false,
        }
    }

    /// What Raft itself is told, where the command changes who votes.
    pub fn conf_change(&self) -> Option<ConfChangeV2> {
        let changes = match self {
            Command::ChangeReplicas { changes, .. } => changes,
            // Without changes it means: leave.
            Command::LeaveJoint => return Some(ConfChangeV2::default()),
            _ => return None,
        };
        let single = |change: &ReplicaChange| match *change {
            ReplicaChange::AddLearner { replica, .. } | ReplicaChange::Demote { replica } => {
                (replica, ConfChangeType::AddLearnerNode)
            }
            ReplicaChange::Promote { replica } => (replica, ConfChangeType::AddNode),
            ReplicaChange::Remove { replica } => (replica, ConfChangeType::RemoveNode),
        };
        let single = |change| {
            let (replica, change_type) = single(change);
            let node_id = replica.0;
            ConfChangeSingle {
                change_type,
                node_id,
                ..Default::default()
            }
        };
        Some(ConfChangeV2 {
            transition: if changes.len() > 1 {
                ConfChangeTransition::Explicit
            } else {
                ConfChangeTransition::Auto
            },
            changes: changes.iter().map(single).collect(),
            ..ConfChangeV2::default()
        })
    }

    /// Whether it says what the shard is, and touches none of its rows.
    pub fn is_about_shape(&self) -> bool {
        match self {
            Command::Split { .. }
            | Command::ChangeReplicas { .. }
            | Command::LeaveJoint
            | Command::Seal { .. }
            | Command::Merge { .. }
            | Command::Unseal { .. }
            | Command::Freeze { .. }
            | Command::SetRetired { .. }
            | Command::SetRelinking { .. }
            | Command::BumpEpoch { .. }
            | Command::Quarantine { .. }
            | Command::Level(_)
            | Command::Open(..)
            | Command::Close { .. }
            | Command::Schema(_) => true,
            Command::Write(_)
            | Command::Legacy
            | Command::Verify { .. }
            | Command::Directory(_)
            | Command::Requested(..)
            | Command::Deliver(_)
            | Command::Acknowledge(_)
            | Command::Load { .. }
            | Command::Reclaim { .. }
            | Command::Tick(_)
            | Command::Journal(_)
            | Command::ApplyCut(_)
            | Command::History(_)
            | Command::Job(_)
            | Command::Due(_) => false,
        }
    }

    /// About how long it is in an entry. Unit: bytes.
    pub fn size(&self) -> usize {
        match self {
            Command::Write(WriteCommand {
                write,
                trace,
                has_chosen_id,
                user,
            }) => {
                let is_plain = trace.is_none() && !has_chosen_id && user.is_none();
                let rest = if is_plain {
                    40
                } else {
                    70 + user.as_ref().map_or(0, String::len)
                };
                write.change.size() + write.key.len() + write.service.len() + rest
            }
            Command::Split { .. } => 600,
            Command::Load { rows, .. } => rows.iter().map(|(row, value)| row.len() + value.len() + 6).sum(),
            Command::Open(..)
            | Command::Close { .. }
            | Command::Reclaim { .. }
            | Command::Tick(_)
            | Command::Journal(_)
            | Command::History(_)
            | Command::Job(_)
            | Command::ApplyCut(_) => codec::length(self),
            Command::Level(_) | Command::Legacy => 10,
            Command::ChangeReplicas { .. } | Command::LeaveJoint => 300,
            Command::Seal { .. }
            | Command::Freeze { .. }
            | Command::SetRetired { .. }
            | Command::SetRelinking { .. }
            | Command::BumpEpoch { .. }
            | Command::Quarantine { .. } => 100,
            Command::Verify { from, .. } => from.len() + 40,
            Command::Merge { .. } | Command::Unseal { .. } => 2_000,
            Command::Schema(schema) => schema.size(),
            Command::Directory(command) | Command::Requested(_, command) => command.size(),
            Command::Deliver(parcels) => parcels.iter().map(Parcel::size).sum(),
            Command::Due(timers) => timers
                .iter()
                .map(|timer| timer.entity.0.len() + timer.what.len() + 16)
                .sum(),
            Command::Acknowledge(all) => all.iter().map(|known| known.from.0.len() + known.to.0.len() + 16).sum(),
        }
    }

    /// The [work](crate::work) of applying it, as far as the command shows that.
    pub fn work(&self) -> u64 {
        let items = match self {
            Command::Deliver(parcels) => parcels.len(),
            Command::Acknowledge(all) => all.len(),
            Command::Due(timers) => timers.len(),
            Command::Tick(ticks) => ticks.len(),
            Command::Job(batch) => batch.items.len(),
            Command::Load { rows, .. } => rows.len(),
            Command::Reclaim { rows, .. } => rows.len(),
            _ => 1,
        };
        items as u64 * crate::work::ITEM + self.size() as u64 * crate::work::COMMAND_BYTE
    }
}
