//! From a command to an entry of the log: what is queued, what of it was proposed, and who waits for it.

use std::iter::Peekable;

use bytes::Bytes;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::Replica;
use super::budget::{Budget, Caller, Cost};
use crate::waiting::{Waiter, Waiting};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::journal::Stamp;
use isx_protocol::parcel::{Parcel, Receipt};
use isx_protocol::request::Response;
use isx_state::command::{Command, Payload};
use isx_state::knobs;

use isx_state::marks::{Mark, reached};
use isx_state::shape::refusals::change_pending;
use isx_state::time::{Span, Time};
use isx_state::work::Work;

/// The level is proposed again if its entry has not been applied by then.
pub(crate) const LEVEL_TIMEOUT: Span = Span::secs(1);

/// A command that waits to be proposed.
pub(super) struct Queued {
    pub(super) command: Command,
    pub(super) waiting: Waiting,
    pub(super) cost: Cost,
}

/// Commands that become one entry.
#[derive(Default)]
struct Batch {
    commands: Vec<Command>,
    waiters: Vec<Waiting>,
    costs: Vec<Cost>,
    /// Raft has a kind of entry of its own for these, one change in each.
    conf_change: Option<ConfChangeV2>,
}

impl Batch {
    /// The next commands that go into one entry; `None` where none are left.
    fn next(queue: &mut Peekable<impl Iterator<Item = Queued>>, budget: &Budget) -> Option<Self> {
        let (mut batch, mut size, mut work) = (Self::default(), 0, 0);
        while let Some(queued) = queue.peek() {
            size += queued.command.size();
            work += queued.cost.work;
            // What changes the shard's shape can't be taken back, should another command of its entry fail.
            let is_alone = queued.command.is_about_shape();
            let is_full = size > knobs::entry_bytes_max() / 2 || budget.scaled(work) > entry_work();
            if !batch.commands.is_empty() && (is_full || is_alone) {
                break;
            }
            let Some(Queued { command, waiting, cost }) = queue.next() else {
                break;
            };
            batch.conf_change = command.conf_change();
            batch.commands.push(command);
            batch.waiters.push(waiting);
            batch.costs.push(cost);
            if is_alone || batch.conf_change.is_some() {
                break;
            }
        }
        (!batch.commands.is_empty()).then_some(batch)
    }
}

/// The answer to a command for which the log has no room. An error would also fail the other commands of a batch of parcels.
fn dropped(command: &Command) -> Response {
    match command {
        Command::Deliver(parcels) => crowded(parcels),
        _ => Response::Error(not_leader()),
    }
}

/// Leaves these parcels with their senders, which try again soon.
pub(crate) fn crowded(parcels: &[Parcel]) -> Response {
    Response::Receipts(parcels.iter().map(|parcel| (parcel.slot, Receipt::Crowded)).collect())
}

/// The work at which a leader aims for each entry. What an entry has beyond its limit is refused.
fn entry_work() -> u64 {
    knobs::entry_work_max() / 4
}

impl Replica {
    /// Refuses a command for which the leader is too far behind. `rivals` other shards wait for the node's thread.
    pub(crate) fn admit(&self, cost: Cost, rivals: usize) -> Result<(), WireError> {
        self.budget.admit(cost, rivals).map_err(|ahead| {
            reached(Mark::LeaderIsBusy);
            let text = format!("{} is still applying earlier writes; nothing was done", self.shard.id);
            WireError {
                retry_after_ms: (ahead / 1_000_000).clamp(20, 1_000) as u32,
                ..WireError::new(Code::Busy, text)
            }
        })
    }

    /// How many items of this estimated work fit into one entry.
    pub(crate) fn items_per_entry(&self, work: u64) -> usize {
        (entry_work() / self.budget.scaled(work).max(1)).max(1) as usize
    }

    /// The entry at this index has cost so much.
    pub(crate) fn learn_work(&mut self, index: u64, work: Work) {
        self.budget.learn(index, work);
    }

    /// Queues a command of the node's own for the next entry.
    pub fn propose(&mut self, command: Command, waiting: Waiting) {
        let (caller, work) = (Caller::default(), command.work());
        self.propose_costing(Cost { caller, work }, command, waiting);
    }

    pub(crate) fn propose_costing(&mut self, cost: Cost, command: Command, waiting: Waiting) {
        self.serve();
        self.budget.add(cost);
        self.queue_for(&command).push(Queued { command, waiting, cost });
    }

    pub(crate) fn set_entry_stamp(&mut self, stamp: Option<Stamp>) {
        self.entry_stamp = stamp;
    }

    /// Queues the cluster's feature level before all other commands, unless the shard has it. A seal would ignore it.
    pub(crate) fn propose_level(&mut self, level: u32, now: Time) {
        let is_queued = self
            .queue
            .first()
            .is_some_and(|first| matches!(first.command, Command::Level(_)));
        if self.level() < level && self.shard.sealed.is_none() && !is_queued {
            let waiting = Waiting {
                waiter: Waiter::Own,
                deadline: now + LEVEL_TIMEOUT,
                id: RequestId(0),
            };
            self.serve();
            self.queue.insert(
                0,
                Queued {
                    command: Command::Level(level),
                    waiting,
                    cost: Cost::default(),
                },
            );
        }
    }

    /// Turns queued commands into entries and queued reads into a round. Every command is applied at the cluster's `level` or above.
    pub fn propose_queued(&mut self, now: Time, wall_ms: u64, level: u32, failed: &mut Vec<(Waiting, Response)>) {
        if self.is_queue_due() {
            self.propose_level(level, now);
            self.propose_commands(now, wall_ms, failed);
        }
        if !self.reads.is_empty() && self.round.is_none() {
            if self.is_leader() {
                if self.raft.raft.commit_to_current_term() {
                    self.start_round(now);
                }
            } else {
                failed.extend(
                    self.reads
                        .drain(..)
                        .map(|read| (read.waiting, Response::Error(not_leader()))),
                );
            }
        }
    }

    /// Acknowledgements of messages get no entry of their own while another is under way: they go with the next one.
    pub(super) fn is_queue_due(&self) -> bool {
        let can_wait = |queued: &Queued| matches!(queued.command, Command::Acknowledge(_));
        let is_busy = self.is_leader() && !self.proposed.is_empty();
        self.queue.iter().any(|queued| !is_busy || !can_wait(queued))
    }

    /// Followers learn from the next append or heartbeat that entities' entries are committed: no caller waits for them to apply those. A
    /// message of its own and its answer would be four of a put's ten datagrams. Of other entries they hear at once.
    pub(super) fn pace_commits(&mut self) {
        let raft = &self.raft.raft;
        let can_wait = raft.raft_log.committed >= self.urgent && raft.commit_to_current_term();
        self.raft.skip_bcast_commit(can_wait);
    }

    /// Empties the queue, whose commands then no longer count as work ahead.
    pub(super) fn take_queue(&mut self) -> Vec<Queued> {
        self.queue.iter().for_each(|queued| self.budget.remove(queued.cost));
        std::mem::take(&mut self.queue)
    }

    fn propose_commands(&mut self, now: Time, wall_ms: u64, failed: &mut Vec<(Waiting, Response)>) {
        let mut queue = self.take_queue();
        queue.retain(|queued| {
            let refusal = self.refusal_while_paused(&queued.command);
            refusal
                .map(|refusal| failed.push((queued.waiting, Response::Error(refusal))))
                .is_none()
        });
        let mut queue = queue.into_iter().peekable();
        if !self.is_leader() {
            failed.extend(queue.map(|queued| (queued.waiting, Response::Error(not_leader()))));
            return;
        }
        while let Some(batch) = Batch::next(&mut queue, &self.budget) {
            if batch.conf_change.is_some() && self.has_pending_change() {
                // Raft would put an empty entry in its place.
                let refused = batch.waiters.into_iter();
                failed.extend(refused.map(|waiting| (waiting, Response::Error(change_pending(self.shard.id)))));
                continue;
            }
            self.propose_batch(batch, now, wall_ms, failed);
        }
    }

    fn propose_batch(&mut self, batch: Batch, now: Time, wall_ms: u64, failed: &mut Vec<(Waiting, Response)>) {
        let term = self.term();
        let last_at = self
            .last_proposal
            .and_then(|(in_term, at)| (in_term == term).then_some(at));
        let elapsed_ms = last_at.map_or(0, |at| now.since(at).as_millis());
        let keeps_who_serves = batch.commands.iter().all(Command::keeps_who_serves);
        let is_verify = |command: &Command| matches!(command, Command::Verify { .. });
        let is_urgent = !keeps_who_serves || batch.commands.iter().any(is_verify);
        let payload = Payload {
            elapsed_ms,
            wall_ms,
            commands: batch.commands,
        };
        let index = self.last_index() + 1;
        if !self.append(&payload, batch.conf_change) {
            reached(Mark::ProposalDropped);
            failed.extend(batch.waiters.into_iter().zip(payload.commands.iter().map(dropped)));
            return;
        }
        // A caller that waits is answered with the outcome of the entry at this index.
        assert_eq!(self.last_index(), index, "{}: a proposal is one entry", self.shard.id);
        batch
            .costs
            .into_iter()
            .for_each(|cost| self.budget.propose(index, cost));
        // Whole milliseconds only: the rest counts with the next entry.
        let counted = last_at.map_or(now, |at| at + Span::millis(elapsed_ms));
        self.last_proposal = Some((term, counted));
        if let Some((_, _, before)) = self.proposed.insert(index, (term, now, batch.waiters)) {
            self.out_of_sight.extend(before);
        }
        if !keeps_who_serves {
            self.readable = (term, index);
        }
        if is_urgent {
            self.urgent = index;
        }
    }

    /// Appends an entry to the leader's log and sends it. Returns false if the proposal is dropped.
    ///
    /// This makes the checks of raft's `MsgPropose`, which would parse a membership change as protobuf.
    pub(super) fn append(&mut self, payload: &Payload, change: Option<ConfChangeV2>) -> bool {
        let raft = &mut self.raft.raft;
        if raft.prs().get(raft.id).is_none() || raft.lead_transferee.is_some() {
            return false;
        }
        let is_allowed = change.as_ref().is_none_or(|change| {
            let is_joint = !raft.prs().conf().to_conf_state().voters_outgoing.is_empty();
            // The empty change leaves a joint configuration, and no other change may follow one.
            !raft.has_pending_conf() && is_joint == change.changes.is_empty()
        });
        let is_change = is_allowed && change.is_some();
        let entry = if is_allowed {
            entry_of(payload.encode_stamped(self.entry_stamp), change)
        } else {
            Entry::default()
        };
        if !raft.append_entry(&mut [entry]) {
            return false;
        }
        if is_change {
            raft.pending_conf_index = raft.raft_log.last_index();
        }
        raft.bcast_append();
        true
    }

    /// Whether a change of the replicas is proposed and not applied, as far as the leader knows.
    pub fn has_pending_change(&self) -> bool {
        self.raft.raft.has_pending_conf() || self.queue.iter().any(|queued| queued.command.conf_change().is_some())
    }

    /// Notes when the log got its latest command.
    pub(crate) fn note_log_time(&mut self, now: Time) {
        self.log_time.get_or_insert(now);
    }

    /// A new leader counts time from the arrival of its log's latest command, which is not before that was proposed. So the
    /// shard's clock keeps the time that the last leader had not booked, and still never runs ahead.
    pub fn lead_from(&mut self, now: Time) {
        let term = self.term();
        if self.is_leader() && self.last_proposal.is_none_or(|(in_term, _)| in_term != term) {
            self.last_proposal = Some((term, self.log_time.unwrap_or(now)));
        }
        if self.is_leader() && self.readable.0 != term {
            self.readable = (term, self.last_index());
            // Its entries of an earlier term may have left the log.
            self.budget.applied(u64::MAX);
        }
    }

    /// The shard's clock, if its leader proposed an entry now (or a little less: what it has proposed and not applied does
    /// not count), and how much of that no entry has booked.
    pub fn clock_now(&self, now: Time) -> (u64, Span) {
        let unbooked = match self.last_proposal {
            Some((in_term, at)) if in_term == self.term() => now.since(at),
            _ => Span(0),
        };
        (self.clock.now_ms() + unbooked.as_millis(), unbooked)
    }

    /// Who waited for the entry at `index`: those whose entry this is, with when it was proposed, and those whose entry lost its
    /// place to it, and so never takes effect.
    pub fn take_proposed(&mut self, index: u64, term: u64) -> (Option<(Time, Vec<Waiting>)>, Vec<Waiting>) {
        let (mut ours, mut lost) = (None, Vec::new());
        while let Some(front) = self.proposed.first_entry().filter(|front| *front.key() <= index) {
            let at = *front.key();
            let (proposed_in, proposed_at, waiters) = front.remove();
            match (at == index, proposed_in == term) {
                (true, true) => ours = Some((proposed_at, waiters)),
                (true, false) => lost.extend(waiters),
                // What was applied in their places was not seen here.
                (false, _) => self.out_of_sight.extend(waiters),
            }
        }
        (ours, lost)
    }

    /// Who waits for the entries that are proposed and not applied, and since when.
    pub(crate) fn unanswered_writes(&self) -> impl Iterator<Item = (Time, &[Waiting])> {
        self.proposed.values().map(|(_, since, waiters)| (*since, &waiters[..]))
    }

    /// Attaches waiters to the next entry to apply, which must be of the current term.
    pub(crate) fn await_next_entry(&mut self, waiters: Vec<Waiting>, now: Time) {
        self.proposed.insert(self.reached() + 1, (self.term(), now, waiters));
    }
}

/// A batch as Raft takes it.
fn entry_of(payload: Bytes, conf_change: Option<ConfChangeV2>) -> Entry {
    match conf_change {
        None => Entry {
            data: payload,
            ..Default::default()
        },
        Some(change) => Entry {
            entry_type: EntryType::EntryConfChangeV2,
            data: isx_protocol::raft_codec::encode_conf_change(&change),
            context: payload,
            ..Default::default()
        },
    }
}

/// The error of a request that reached a replica which does not lead.
pub fn not_leader() -> WireError {
    let mut error = WireError::new(Code::LeaderChanged, "the shard's leader changed; nothing was done");
    error.retry_after_ms = 20;
    error
}
