//! The replicas that this node has, and those that come and go.
//!
//! * [`start`]: what a start finds in the store; how a replica begins.
//! * [`replay`]: how replicas share the turns after a start.
//! * [`births`]: replicas of new services.
//! * [`watch`]: which replicas have something to do.
//! * [`hibernation`]: which sleep and wake, and when.
//! * [`support`]: what the heartbeats between nodes mean for them.
//! * [`progress`]: what the driver has done for them.
//! * [`removal`]: which are destroyed, and with what proof.
//! * [`snapshots`]: how many leave at a time, and what one that has arrived takes the place of.
//! * [`split`]: one shard becomes two.
//! * [`seal`], [`merge`], [`unseal`]: a shard stands still, and its left neighbour takes it over, or it serves again.
//! * [`closing`]: a shard stands still because its service is dropped.
//! * [`freeze`]: an operator has writes refused for a while.
//! * [`membership`]: which nodes have replicas.
//! * [`inbound`]: Raft's messages, also for replicas that do not exist yet.
//! * [`ticks`]: the replicas' clocks and deadlines.
//! * [`levels`]: proposals of the cluster's feature level.
//! * [`check`]: whether all these lists agree.
mod births;
mod check;
pub(crate) mod closing;
pub(crate) mod freeze;
pub(crate) mod hibernation;
pub(crate) mod inbound;
mod levels;
pub(crate) mod membership;
pub(crate) mod merge;
mod progress;
pub(crate) mod removal;
mod replay;
mod replicas;
pub(crate) mod seal;
pub(crate) mod snapshots;
mod split;
mod start;
mod support;
mod tails;
mod ticks;
pub(crate) mod unseal;
pub(crate) mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::eraftpb::{Entry, HardState};

use self::births::Births;
use self::hibernation::SleepQueue;
use self::watch::Watch;
use crate::replica::Replica;
use crate::waiting::Waiting;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::RaftMessage;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::apply::OtherReplicas;
use isx_state::command::Command;
use isx_state::shard::ShardState;
use isx_state::stored::ReplicaMeta;
use isx_state::time::Time;

pub(crate) use self::replicas::Replicas;

/// The copies of shards that this node has, and those that come and go.
#[derive(Default)]
pub(crate) struct Shards {
    pub(crate) replicas: Replicas,
    /// Start of the range of each initialized replica.
    pub(crate) by_start: BTreeMap<Position, ShardId>,
    /// Replicas that have work for the next `settle`.
    pub(crate) touched: BTreeSet<ShardId>,
    /// The [work](isx_state::work) of the entries that this turn has applied.
    pub(crate) spent: u64,
    pub(crate) spent_before_last: u64,
    /// The replicas that the last turn has left with work.
    pub(crate) behind: usize,
    /// Where the last turn had no time left: the next one begins there.
    pub(crate) left_at: ShardId,
    replays: replay::Replays,
    pub(crate) watch: Watch,
    sleep_queue: SleepQueue,
    pub(crate) liveness: crate::cluster::peers::liveness::Liveness,
    lacks_leases: bool,
    /// Shards led here that may be below the cluster's level, and when it was last proposed to them.
    below_level: BTreeMap<ShardId, Option<Time>>,
    /// Replicas whose totals are to be recounted.
    pub(crate) recounts: BTreeSet<ShardId>,
    /// Log writes found at start for shards that have no meta yet.
    pub(crate) orphans: BTreeMap<ShardId, Orphan>,
    /// Raft messages for replicas that may be about to come about.
    pub(crate) stash: VecDeque<(Time, NodeId, RaftMessage)>,
    /// Since when messages came for shards that have no replica here.
    pub(crate) unknown_since: BTreeMap<ShardId, Time>,
    /// Copies on this node up to these ids were destroyed.
    pub(crate) floors: BTreeMap<ShardId, ReplicaId>,
    /// Copies to be destroyed as soon as nothing stands in the way, and why.
    pub(crate) condemned: BTreeMap<ShardId, &'static str>,
    /// The map, the directory's word and the copies at which condemned copies were last looked for.
    condemned_at: (u64, u64, u64),
    condemned_scan: watch::Cursor,
    /// Shards whose copy's destruction is not on disk yet.
    pub(crate) burying: BTreeSet<ShardId>,
    /// Installs under way, and the copies that are destroyed with each.
    pub(crate) installs: BTreeMap<ShardId, Vec<ShardId>>,
    /// Destroyed metas of absorbed copies, to be written together with their absorber's meta.
    pub(crate) absorbed_metas: Vec<(ShardId, ReplicaMeta)>,
    /// Shards that were split off here and are in no checkpoint yet: after a crash only their parent's log makes them
    /// again. If a split made no replica here, its parent stands in for the half.
    pub(crate) unsaved_births: BTreeSet<ShardId>,
    /// Shards of new services, on their way to life here.
    births: Births,
    /// Seals that copies here have applied, and what was done to end them.
    pub(crate) seals: unseal::Seals,
}

impl Shards {
    /// Whether this node leads the directory.
    pub(crate) fn lead_directory(&self) -> bool {
        let directory = self.replicas.get(&DIRECTORY_SHARD);
        directory.is_some_and(Replica::is_leader)
    }

    /// Whether the directory's replica here, if there is one, has whole rows and a leader that sends it the rest.
    pub(crate) fn follow_directory(&self) -> bool {
        let keeps_up = |replica: &Replica| {
            let is_whole = replica.is_initialized() && !replica.is_quarantined() && replica.blocked().is_none();
            // A removed replica remembers its leader until it is destroyed, but receives no more entries.
            let is_member = replica.shard.replica(replica.id).is_some();
            is_whole && is_member && replica.leader().is_some()
        };
        self.replicas.get(&DIRECTORY_SHARD).is_some_and(keeps_up)
    }

    /// The directory's descriptor, by the log of its replica here.
    pub(crate) fn own_directory(&self) -> Option<&ShardDescriptor> {
        let own = self.replicas.get(&DIRECTORY_SHARD);
        own.filter(|replica| replica.is_initialized())
            .map(|replica| &replica.shard)
    }

    /// Whether no other node could take over a shard that is led here, and the disk has all that it was given.
    pub(crate) fn are_handed_over(&self, alive: &BTreeSet<NodeId>) -> bool {
        !self.leaders().any(|replica| replica.successor(alive).is_some()) && !self.are_writing()
    }

    /// The initialized replica on this node whose range holds `position`.
    pub(crate) fn holder_of(&self, position: &Position) -> Option<ShardId> {
        let id = isx_protocol::key::last_at(&self.by_start, position)?;
        let replica = self.replicas.get(id)?;
        replica.shard.range.contains(position).then_some(*id)
    }

    /// A replica has work for the next `settle`.
    pub(crate) fn touch(&mut self, shard: ShardId) {
        self.touched.insert(shard);
    }

    /// Whether what is left to apply must wait for the next turn.
    pub(crate) fn is_turn_over(&self, turn_work: u64) -> bool {
        self.spent >= turn_work
    }

    /// Whether the replica here stands still for a merge.
    pub(crate) fn is_sealed(&self, shard: ShardId) -> bool {
        let replica = self.replicas.get(&shard);
        replica.is_some_and(|replica| replica.shard.sealed.is_some())
    }

    /// Proposes a command at the replica here, where there is one.
    pub(crate) fn propose(&mut self, shard: ShardId, command: Command, waiting: Waiting) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.propose(command, waiting);
            self.touch(shard);
        }
    }
}

/// The replica that applies an entry is out of the list meanwhile.
impl OtherReplicas for Shards {
    fn sealed(&self, shard: &ShardDescriptor) -> Option<(&ShardState, bool)> {
        self.at_seal(shard)
            .map(|replica| (&replica.state, replica.is_written_off()))
    }

    fn hold(&self, entity: &Position) -> bool {
        self.holder_of(entity).is_some()
    }
}

/// Log writes found at start for a shard that has no meta yet.
#[derive(Debug, Default)]
pub(crate) struct Orphan {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<Entry>,
}
