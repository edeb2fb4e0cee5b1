//! Reads: answered at once under a lease, or after a round in which a majority confirms that this copy still leads.
use raft::ReadState;

use super::Replica;
use crate::waiting::Waiting;
use isx_protocol::request::Request;
use isx_state::limits::LEASE;
use isx_state::marks::{Mark, reached};
use isx_state::time::{Span, Time};

/// A read that waits until the leader is sure to be one.
#[derive(Debug, Clone, PartialEq)]
pub struct Read {
    /// For whom.
    pub waiting: Waiting,
    /// What is read.
    pub request: Request,
    /// The name of an operator who asks the directory; empty for other reads.
    pub by: String,
}

pub(super) struct ReadRound {
    /// It is confirmed where any of these is: the first was asked for when it started, the others because no answer came.
    pub(super) contexts: std::ops::RangeInclusive<u64>,
    /// The term in which it was asked for.
    pub(super) term: u64,
    pub(super) started: Time,
    /// When the last of the contexts was asked for.
    pub(super) asked: Time,
    /// Set when a majority has confirmed the round: what must be applied first.
    pub(super) index: Option<u64>,
    pub(super) reads: Vec<Read>,
}

impl Replica {
    /// A read at the leader: answered at once where the lease allows (`Ok` with the lease's end), or queued.
    pub fn read(&mut self, now: Time, lease_allowed: bool, read: Read) -> Option<(Read, Time)> {
        // A watcher that waits for changes asks again and again, and can wait for a round: no lease is kept up for it.
        if !read.request.is_watch() {
            self.last_read = now;
        }
        let lease = self.lease().filter(|&until| lease_allowed && now < until);
        if let Some(until) = lease.filter(|_| self.is_readable()) {
            if self.uses_pledges() {
                self.served += 1;
            } else {
                self.serve();
            }
            return Some((read, until));
        }
        self.serve();
        self.reads.push(read);
        None
    }

    /// Whether a leader has applied enough to answer reads under its lease.
    pub fn is_readable(&self) -> bool {
        self.reads_from() <= self.applied()
    }

    /// Whether confirmed leadership proves that the outboxes are current. A sealed shard can keep its leader after another shard has
    /// absorbed it, delivered its messages and closed their sessions.
    pub(crate) fn may_confirm_tickets(&self) -> bool {
        self.shard.sealed.is_none()
    }

    /// What must be applied before a leader answers reads, once a majority has confirmed that it leads.
    ///
    /// Not all that is committed: a leader answers a write when it has applied it, so what it has not applied no client was told of,
    /// and such a write may count as later than the read. It may lie for seconds in front of a slow disk. What counts is what
    /// earlier leaders may have answered, which is in front of the first entry of this term; and what changes who serves the
    /// keys: followers apply a split on their own, and the child may have answered writes.
    fn reads_from(&self) -> u64 {
        match self.readable {
            (term, index) if term == self.term() => index,
            _ => u64::MAX,
        }
    }

    /// Whether waiting reads can start a round or be refused. A new leader's reads wait for its first commit: until then
    /// there is nothing to do for them, and claiming otherwise would keep the node spinning.
    pub(super) fn can_move_reads(&self) -> bool {
        !self.reads.is_empty() && self.round.is_none() && (!self.is_leader() || self.raft.raft.commit_to_current_term())
    }

    pub(super) fn start_round(&mut self, now: Time) {
        let context = self.next_context;
        self.next_context += 1;
        self.round = Some(ReadRound {
            contexts: context..=context,
            term: self.term(),
            started: now,
            asked: now,
            index: None,
            reads: std::mem::take(&mut self.reads),
        });
        self.raft.read_index(context.to_be_bytes().to_vec());
    }

    /// A round of reads that no majority has confirmed for long is asked for once more, in addition: an answer to what was asked
    /// before counts when it comes, however far the others are. A round of an earlier term can't be confirmed any more.
    pub(super) fn ask_again(&mut self, now: Time) {
        let term = self.term();
        let Some(round) = &mut self.round else { return };
        if round.term != term {
            if let Some(round) = self.round.take() {
                self.reads.splice(0..0, round.reads);
            }
        } else if round.index.is_none() && now.since(round.asked) > ROUND_TIMEOUT {
            reached(Mark::RoundAskedAgain);
            let context = self.next_context;
            self.next_context += 1;
            (round.contexts, round.asked) = (*round.contexts.start()..=context, now);
            self.raft.read_index(context.to_be_bytes().to_vec());
        }
    }

    /// Reads whose round is confirmed, where enough is applied. The round also gives a lease from its start.
    pub(crate) fn finish_round(&mut self) -> Vec<Read> {
        let applied = self.applied();
        let from = self.reads_from();
        let Some(round) = self
            .round
            .take_if(|round| round.index.is_some_and(|index| index.min(from) <= applied))
        else {
            return Vec::new();
        };
        if self.leases() {
            self.lease_until = self.lease_until.max(round.started + LEASE);
        }
        round.reads
    }

    /// A majority has confirmed rounds: what is committed must be applied first.
    pub(super) fn take_read_states(&mut self, states: Vec<ReadState>) {
        for state in states {
            let context = state
                .request_ctx
                .get(..8)
                .and_then(|b| b.try_into().ok())
                .map(u64::from_be_bytes);
            let is_its = |round: &&mut ReadRound| context.is_some_and(|context| round.contexts.contains(&context));
            if let Some(round) = self.round.as_mut().filter(is_its) {
                round.index.get_or_insert(state.index);
            }
        }
    }

    /// A read that is sure to be a leader's waits for its turn to be answered.
    pub fn put_confirmed(&mut self, read: Read) {
        self.confirmed.push_back(read);
    }

    /// The next read to be answered.
    pub fn next_confirmed(&mut self) -> Option<Read> {
        self.confirmed.pop_front()
    }

    /// Whether reads are left to be answered.
    pub fn has_confirmed(&self) -> bool {
        !self.confirmed.is_empty()
    }

    /// Requests that can't be answered here any more because another replica leads.
    pub fn take_orphaned_reads(&mut self) -> Vec<Read> {
        if self.is_leader() {
            return Vec::new();
        }
        let mut reads = std::mem::take(&mut self.reads);
        reads.extend(self.confirmed.drain(..));
        if let Some(round) = self.round.take() {
            reads.extend(round.reads);
        }
        reads
    }

    /// Until when this copy may answer reads without asking the others, by its node's clock. `None`: it has to ask each time.
    pub fn lease(&self) -> Option<Time> {
        Some(self.lease_until).filter(|_| self.leases())
    }

    pub(super) fn leases(&self) -> bool {
        self.uses_leases && self.is_leader() && self.leaseless_term != self.term()
    }

    pub(crate) fn disable_leases(&mut self) {
        self.uses_leases = false;
    }
}

pub(super) const LEASE_RENEW: Span = Span::millis(100);
// Or a leader would ask for the next lease with every tick.
const _: () = assert!(LEASE_RENEW.0 < LEASE.0);
/// A round that is not confirmed by then is asked for once more. Heartbeats repeat the question anyway.
const ROUND_TIMEOUT: Span = Span::millis(1_000);
/// Where Raft's clock goes more slowly than this a lease ends before it is known, and rounds for its sake only hold up reads.
pub(super) const LEASES_PAY_UP_TO: u32 = 2;
