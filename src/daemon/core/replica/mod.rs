//! One shard's copy on this node: the Raft crate's state machine, its log tail, and what waits on it.
//!
//! The crate elects leaders, replicates and commits. Ours is what it leaves to the driver: batching commands into
//! entries, what may leave before the disk has it, applying, reads, leases, snapshots and the jitter of elections.
//!
//! What may leave when, for each `Ready`:
//!
//! | before the sync | after the sync |
//! |---|---|
//! | a leader's appends and heartbeats (they claim nothing about its own disk) | everything else a follower or candidate says |
//! | a follower's answers to heartbeats (they claim its term, no entry) | the leader counting itself into the majority |
//! | answers to clients: the entry is on a majority's disks already | |
//!
//! One exception: while a change of term or vote is unsynced nothing leaves at all. A single voter becomes leader without
//! a synced term; its appends could reach a learner, a crash could forget the term, and the same term be used again.
mod apply;
pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod changes;
mod check;
pub(crate) mod cleanup;
mod election;
mod expiry;
pub(crate) mod gaps;
mod heads;
pub mod hibernate;
pub(crate) mod history;
mod hold;
mod load;
pub mod log_view;
mod members;
mod message;
mod meta;
pub(crate) mod pledge;
mod position;
mod promise;
pub(crate) mod propose;
mod read;
mod ready;
pub mod samples;
mod snapshot;
pub mod standing;
mod state;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::HardState;
use raft::{RawNode, StateRole};

use crate::replica::changes::Changes;
use crate::small_map::SmallMap;
use budget::Budget;
use election::Offer;
use hibernate::Rest;
use isx_protocol::id::{Epoch, NodeId, ReplicaId};
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole};
use isx_state::knobs;
use isx_state::limits::{
    ELECTION_TICKS, ELECTION_TICKS_MAX, ELECTION_TICKS_MIN, HEARTBEAT_TICKS, LOG_TAIL_ENTRIES_MAX,
};
use isx_state::shard::ShardState;
use isx_state::stored::{LogSeq, ReplicaMeta};
use isx_state::time::Time;
use log_view::LogView;
use propose::Queued;
use read::ReadRound;
use ready::Held;
use samples::Samples;
use standing::Standing;

pub use crate::waiting::{Waiter, Waiting};
pub use apply::Blocked;
pub use election::role_name;
pub use isx_state::apply::Committed;
pub use isx_state::shape::refusals::change_pending;
pub use isx_state::stored::{LOG_BASE, empty_meta, first_meta, no_range};
pub(crate) use position::LogPosition;
pub use propose::not_leader;
pub use read::Read;
pub use snapshot::{Incoming, Sending};

/// One copy of one shard.
pub struct Replica {
    /// What the log has produced besides rows.
    pub(crate) state: ShardState,
    /// This copy's id.
    pub id: ReplicaId,
    node: NodeId,
    raft: RawNode<LogView>,
    seed: u64,
    /// Reads fill this cache.
    pub(crate) gaps: std::cell::RefCell<gaps::Gaps>,
    /// The latest changes of its entities.
    pub changes: Changes,
    /// Log writes up to here do not count for this replica.
    log_from: LogSeq,
    /// Something changed that a checkpoint should have.
    dirty: bool,
    /// Commands to be proposed when the step settles.
    queue: Vec<Queued>,
    backup_hold: Option<Box<hold::Hold>>,
    /// Follows the payload of each entry that it proposes.
    entry_stamp: Option<isx_protocol::journal::Stamp>,
    /// What they, and entries that are proposed and not applied, will write.
    budget: Budget,
    /// Proposed, by index: the term they were proposed in, and when.
    proposed: BTreeMap<u64, (u64, Time, Vec<Waiting>)>,
    /// Whose entries are out of sight here: a snapshot stands for them, or another entry in their place in this log. They may
    /// be committed all the same.
    out_of_sight: Vec<Waiting>,
    /// Reads may be answered from what is applied once this is: the term, and an entry of it. See `reads_from`.
    readable: (u64, u64),
    /// Up to this entry followers hear of each commit at once, see `pace_commits`.
    urgent: u64,
    /// When the last entry was proposed, for the shard's clock.
    last_proposal: Option<(u64, Time)>,
    /// No entry of the log was proposed after this time. `None` from a change of the log until the end of that round.
    log_time: Option<Time>,
    reads: Vec<Read>,
    round: Option<ReadRound>,
    /// Reads whose round is confirmed, and that are not answered yet.
    confirmed: VecDeque<Read>,
    next_context: u64,
    /// Until when reads need no round.
    lease_until: Time,
    /// If false, every read asks a majority.
    uses_leases: bool,
    /// Until when this replica helps no election.
    promised_until: Time,
    /// A term in which leadership was offered to another replica has no leases: the offer may be taken up late.
    leaseless_term: u64,
    /// The latest such offer. It counts while Raft has it, too.
    offer: Option<Offer>,
    last_read: Time,
    held: VecDeque<Held>,
    /// A ready with this number changed term or vote; until it is synced nothing leaves.
    hold: u64,
    /// See [`Self::keep_promises_of`].
    must_sync_first: bool,
    synced: u64,
    /// Readies up to this one have their term and vote on disk with a snapshot, whatever of the log is still on its way there.
    overtaken: u64,
    last_collected: u64,
    /// Set while a snapshot is written to disk: the number of its ready and what waits for it.
    installing: Option<(u64, u64, Vec<raft::eraftpb::Message>)>,
    /// A snapshot that Raft has been asked to take.
    incoming: Option<Incoming>,
    /// `MsgSnapshot`s whose rows are to be taken when the step has applied everything.
    outgoing: Vec<raft::eraftpb::Message>,
    attempts: u64,
    /// Snapshots under way.
    sending: BTreeMap<ReplicaId, Sending>,
    /// Snapshots under way or sent lately: replica, until when it may take to follow, as of which index. The log behind them is
    /// kept.
    following: SmallMap<ReplicaId, (Time, u64)>,
    /// Most entries kept for followers that are behind.
    tail_max: usize,
    /// Who waits for a joint configuration to end.
    change_waiters: Vec<Waiting>,
    /// See [`Self::probe_voters`].
    voters_probed: Option<Time>,
    /// Set when an entry can't be applied because a merge's other half is not here: only a proof that this copy is not
    /// needed, or a snapshot after a restart, leads on from here.
    stalled: bool,
    /// The entry that this copy can't apply: it stands before it.
    blocked: Option<Blocked>,
    /// Raft has given out the committed entries up to this index.
    released: u64,
    /// What was known to be committed when the node started. Unit: log index.
    replays_to: u64,
    /// What was found to be wrong with the rows, where something was.
    damage: Option<String>,
    /// The rows are known to be wrong: nothing is applied to them or read from them. The log is sound, and goes on.
    written_off: bool,
    /// What entries up to here say of the shard's shape (range, members, epoch, clock) has been done although the rows are
    /// written off and stay as of `applied`, from where on the log is kept. Other copies on this node are born of that, or
    /// taken over: after a restart they have to come about again, with all that was promised in their names.
    shaped: u64,
    /// For how many ticks a quarantined copy has left the election to others.
    held_back: u32,
    /// The shard's epoch as its leader knew it when it first spoke to this copy.
    made_at: Epoch,
    unsaved_commit: Option<HardState>,
    /// A shard was born of this one's log, or its replicas changed. Before the child's first log write is on disk, so must be that the split is
    /// committed: or after a crash this copy could get a snapshot from behind the split instead of making the child
    /// again, and what the child has promised would be lost.
    must_keep_commit: bool,
    /// The log write that says that the latest change of the replicas is committed. Until it is on disk nothing may act on
    /// the change as on a fact: after a crash this copy might need those again whom the change removed.
    kept_in: LogSeq,
    told: (StateRole, u64, u64),
    /// Requests served since the last count, from any caller, and per second before that.
    served: u64,
    /// See `served`.
    requests_per_s: u64,
    /// Those of them that callers asked for entities, in the same way.
    traffic: (u64, u64),
    /// Since when this copy has known no leader.
    leaderless_since: Option<Time>,
    /// Since when this copy has led.
    leads_since: Option<Time>,
    /// Keys that were asked for lately.
    samples: Samples,
    /// Applied index at the last checkpoint, for entries that hold back the log.
    applied_at_checkpoint: u64,
    /// Nodes of replicas that spoke to this one and that its descriptor does not name (yet).
    correspondents: SmallMap<ReplicaId, NodeId>,
    standing: Standing,
    rest: Rest,
    pledges: pledge::Pledges,
    backlogs: backlog::Backlogs,
    cleanup: cleanup::Cleanup,
    /// The log index at which this replica last proposed a history setting, at the earliest.
    pub(crate) history_proposed: u64,
    /// Raft's clock moves every so many ticks.
    pace: u32,
    /// Counted ticks for which this copy does not come forward, see [`Self::give_way`].
    way_given: u32,
    /// Ticks so far.
    beat: u32,
    /// Followers whose answer to a heartbeat has caused an append in this tick, and the index that it follows.
    probed: SmallMap<ReplicaId, u64>,
    /// The disk is slow: others should lead.
    is_reluctant: bool,
}

impl Replica {
    /// A replica as its meta and log say.
    pub fn new(meta: &ReplicaMeta, log: LogView, id: ReplicaId, node: NodeId, seed: u64) -> Self {
        let applied = log.applied.0;
        let config = raft::Config {
            id: id.0,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied,
            max_size_per_msg: knobs::append_bytes_max(),
            max_inflight_msgs: knobs::inflight_appends_max(),
            check_quorum: true,
            pre_vote: true,
            // The crate draws from the thread's generator; `draw_election_timeout` overrides that after every step.
            min_election_tick: ELECTION_TICKS_MIN,
            // Longer than any draw: see `be_patient`.
            max_election_tick: 2 * ELECTION_TICKS_MAX,
            read_only_option: raft::ReadOnlyOption::Safe,
            skip_bcast_commit: false,
            batch_append: false,
            priority: 0,
            max_uncommitted_size: knobs::uncommitted_bytes_max().max(knobs::append_bytes_max()),
            max_committed_size_per_ready: raft::NO_LIMIT,
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft = RawNode::new(&config, log, &logger).expect("the configuration is constant and valid");
        let mut replica = Self {
            state: ShardState::from_meta(meta),
            id,
            node,
            raft,
            seed,
            gaps: Default::default(),
            changes: Changes::behind(meta.history),
            log_from: meta.log_from,
            dirty: true,
            queue: Vec::new(),
            backup_hold: None,
            entry_stamp: None,
            budget: Budget::default(),
            proposed: BTreeMap::new(),
            out_of_sight: Vec::new(),
            readable: (0, 0),
            urgent: 0,
            last_proposal: None,
            log_time: None,
            reads: Vec::new(),
            confirmed: VecDeque::new(),
            round: None,
            next_context: 1,
            lease_until: Time(0),
            uses_leases: true,
            promised_until: Time(0),
            leaseless_term: 0,
            offer: None,
            last_read: Time(0),
            held: VecDeque::new(),
            hold: 0,
            must_sync_first: false,
            synced: 0,
            overtaken: 0,
            last_collected: 0,
            installing: None,
            incoming: None,
            outgoing: Vec::new(),
            attempts: 0,
            sending: BTreeMap::new(),
            following: SmallMap::default(),
            tail_max: LOG_TAIL_ENTRIES_MAX,
            change_waiters: Vec::new(),
            voters_probed: None,
            stalled: false,
            blocked: None,
            released: 0,
            replays_to: 0,
            damage: None,
            written_off: meta.written_off,
            shaped: meta.shaped,
            held_back: 0,
            made_at: Epoch(0),
            unsaved_commit: None,
            must_keep_commit: false,
            kept_in: LogSeq(0),
            told: (StateRole::Follower, 0, 0),
            served: 0,
            requests_per_s: 0,
            traffic: (0, 0),
            leaderless_since: None,
            leads_since: None,
            samples: Samples::default(),
            applied_at_checkpoint: applied,
            correspondents: SmallMap::default(),
            standing: Standing::default(),
            rest: Rest::default(),
            pledges: Default::default(),
            backlogs: Default::default(),
            cleanup: Default::default(),
            history_proposed: 0,
            pace: 1,
            way_given: 0,
            probed: SmallMap::default(),
            beat: 0,
            is_reluctant: false,
        };
        replica.draw_election_timeout();
        replica
    }

    /// Whether this copy leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Raft's role.
    pub fn role(&self) -> StateRole {
        self.raft.raft.state
    }

    /// Raft's term.
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// Whom this copy voted for in its term; 0 if it has not voted.
    pub fn vote(&self) -> u64 {
        self.raft.raft.vote
    }

    /// Log tail and hard state.
    pub fn log(&self) -> &LogView {
        self.raft.store()
    }

    /// Committed index, as this copy knows.
    pub fn committed(&self) -> u64 {
        self.raft.raft.raft_log.committed
    }

    /// Last index in the log, the unsynced included.
    pub fn last_index(&self) -> u64 {
        self.raft.raft.raft_log.last_index()
    }

    /// Term of an entry, also of one that Raft has taken and that has yet to reach [`Self::log`].
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.raft.raft.raft_log.term(index).ok().filter(|&term| term > 0)
    }

    /// Index up to which this copy has applied.
    pub fn applied(&self) -> u64 {
        self.log().applied.0
    }

    /// The node that leads, as this copy knows.
    pub fn leader(&self) -> Option<NodeId> {
        let id = self.raft.raft.leader_id;
        self.shard.replica(ReplicaId(id)).map(|replica| replica.node)
    }

    /// How this copy stands in the shard.
    pub fn descriptor(&self) -> ReplicaDescriptor {
        let learner = ReplicaDescriptor {
            node: self.node,
            id: self.id,
            role: ReplicaRole::Learner,
        };
        self.shard.replica(self.id).copied().unwrap_or(learner)
    }

    /// Whether this copy must not be asked: the shard's log says so, or its rows are written off.
    pub fn is_quarantined(&self) -> bool {
        self.written_off || self.shard.is_quarantined(self.id)
    }
}
