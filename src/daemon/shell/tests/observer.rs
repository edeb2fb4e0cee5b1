//! The fake clock, and a check of every input of every core against what the disks would hold after a power failure.
//!
//! A conformance test runs all its drivers on its own thread. On other threads the hooks do nothing.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use raft::eraftpb::MessageType;

use super::fake::{FakeDisk, Job};
use isx_core::input::Input;
use isx_protocol::id::NodeId;
use isx_protocol::message::{Message, RaftMessage};
use isx_state::stored::{LogBatch, LogSeq};
use isx_state::time::{Clock, Span, Time};

/// The id of a `ForwardReply` that no core waits for. Its arrival shows that all earlier messages of its link have arrived.
pub(super) const MARKER: u64 = u64::MAX;

thread_local! {
    pub(super) static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

pub(crate) fn clock() -> Option<Clock> {
    OBSERVER.with_borrow(|observer| observer.as_ref().map(|observer| observer.clock))
}

/// Called before a core gets an input. A broken rule panics, which ends the test.
pub(crate) fn input(node: NodeId, now: Time, input: &Input) {
    if clock().is_some() {
        with(|observer| observer.check(node, now, input));
    }
}

/// Called when a driver hands writes to its log thread.
pub(crate) fn appends(node: NodeId, batches: &[(LogSeq, LogBatch)]) {
    if let (Some(_), Some((seq, _))) = (clock(), batches.last()) {
        with(|observer| observer.unreported.insert(node, *seq));
    }
}

pub(super) fn with<T>(work: impl FnOnce(&mut Observer) -> T) -> T {
    OBSERVER.with_borrow_mut(|observer| work(observer.as_mut().expect("inside `rig::run`")))
}

pub(super) struct Observer {
    clock: Clock,
    /// The clock jumps this far while a core handles the next request, as if the process were paused.
    pub(super) pause: Option<Span>,
    pub(super) disks: BTreeMap<NodeId, Arc<FakeDisk>>,
    /// Each node's last log write, until its core hears that it is synced.
    pub(super) unreported: BTreeMap<NodeId, LogSeq>,
    /// Checkpoints and installs that cores were told of.
    pub(super) reported: Vec<(NodeId, Job)>,
    pub(super) markers_under_way: usize,
    /// The time that a core was given with the last forwarded request.
    pub(super) forward_clock: Option<Time>,
    /// The persisted number in the latest frame, by sender and receiver.
    claimed: BTreeMap<(NodeId, NodeId), LogSeq>,
}

impl Observer {
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            clock,
            pause: None,
            disks: BTreeMap::new(),
            unreported: BTreeMap::new(),
            reported: Vec::new(),
            markers_under_way: 0,
            forward_clock: None,
            claimed: BTreeMap::new(),
        }
    }

    pub(super) fn advance(&mut self, span: Span) {
        self.clock = Clock {
            now: self.clock.now + span,
            wall_ms: self.clock.wall_ms + span.as_millis(),
        };
    }

    fn check(&mut self, node: NodeId, now: Time, input: &Input) {
        match input {
            Input::Asked { .. } => {
                if let Some(span) = self.pause.take() {
                    self.advance(span);
                }
            }
            Input::Persisted { seq } => {
                let synced = self.disks[&node].durable().last_seq;
                assert!(*seq <= synced, "{node} reports write {seq} before its sync");
                self.unreported.retain(|of, last| *of != node || *last > *seq);
            }
            Input::Checkpointed => self.check_report(node, Job::Checkpoint),
            Input::Installed { .. } => self.check_report(node, Job::Install),
            Input::PeerPersisted { peer, seq } => {
                let synced = self.disks[peer].durable().last_seq;
                assert!(
                    *seq <= synced,
                    "a frame claims write {seq}, and {peer} has synced {synced}"
                );
                self.claimed.insert((*peer, node), *seq);
            }
            Input::Received { from, messages } => {
                for message in messages {
                    match message {
                        Message::Raft(raft) if !raft.message.reject => self.check_promise(*from, node, raft),
                        Message::Forward { .. } => self.forward_clock = Some(now),
                        Message::ForwardReply { id: MARKER, .. } => self.markers_under_way -= 1,
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }

    fn check_report(&mut self, node: NodeId, job: Job) {
        assert!(
            self.disks[&node].take_done(job),
            "{node} reports {job:?} before its sync"
        );
        self.reported.push((node, job));
    }

    /// A vote or an acknowledgement is in the sender's state file, or in a log write that its frame counts as synced. Peers rely on that
    /// number to notice a disk that was restored from a backup.
    fn check_promise(&self, from: NodeId, to: NodeId, raft: &RaftMessage) {
        let durable = self.disks[&from].durable();
        let claimed = self.claimed.get(&(from, to)).copied().unwrap_or(LogSeq(0));
        let batches = durable.log.iter().filter(|(seq, _)| *seq <= claimed);
        let writes = batches
            .flat_map(|(_, batch)| &batch.shards)
            .filter(|write| write.shard == raft.shard);
        let meta = durable.replicas.iter().find(|meta| meta.shard.id == raft.shard);
        let message = &raft.message;
        let is_durable = match message.msg_type {
            MessageType::MsgAppendResponse => {
                let indexes = writes.flat_map(|write| &write.entries).map(|entry| entry.index);
                message.index <= indexes.chain(meta.map(|meta| meta.applied)).max().unwrap_or(0)
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestVoteResponse => writes
                .filter_map(|write| write.hard_state.as_ref())
                .chain(meta.map(|meta| &meta.hard_state))
                .any(|state| (state.term, state.vote) > (message.term, 0)),
            _ => true,
        };
        assert!(
            is_durable,
            "{from} promises more than its writes up to {claimed} hold: {raft:?}"
        );
    }
}
