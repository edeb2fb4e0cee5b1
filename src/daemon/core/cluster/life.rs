//! How this node's process began, and how it ends.
use crate::effect::Effect;
use crate::turn::Turn;
use isx_state::limits::{ELECTION_TICKS, LEASE, TICK};
use isx_state::time::{Span, Time};

/// After a start no vote is given for so many ticks: a lease that this node has helped to may last as long.
const SILENT_TICKS: u64 = ELECTION_TICKS as u64 + 1;
const _: () = assert!(TICK.0 * SILENT_TICKS > LEASE.0);

/// One life of the node: from the start of its process to the end.
#[derive(Debug)]
pub(crate) struct Life {
    started: Time,
    /// Whether this is the first start of the store: nothing was promised to any node yet.
    is_first: bool,
    /// No vote is given before.
    vote_from: Time,
    /// Since when the node is to stop.
    stopping: Option<Time>,
    is_over: bool,
}

impl Life {
    /// Begins now; `is_first`: with an empty store.
    pub(crate) fn new(now: Time, is_first: bool) -> Self {
        // A node that voted or confirmed a lease just before it crashed must not help another leader before that lease is
        // over: it has forgotten whom it last heard from.
        let silence = if is_first { Span(0) } else { Span(TICK.0 * SILENT_TICKS) };
        Self {
            started: now,
            is_first,
            vote_from: now + silence,
            stopping: None,
            is_over: false,
        }
    }

    /// When the process began.
    pub(crate) fn started(&self) -> Time {
        self.started
    }

    /// Whether no earlier process has used this store.
    pub(crate) fn is_first(&self) -> bool {
        self.is_first
    }

    /// Whether replicas may vote: no leader from before the start can still have a lease.
    pub(crate) fn may_vote(&self, now: Time) -> bool {
        now >= self.vote_from
    }

    /// Whether the node has stopped: nothing is taken in or done any more.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// The driver asks the node to stop: it hands over what it leads, and ends in a later [`Life::end`].
    pub(crate) fn stop(&mut self, now: Time) {
        self.stopping.get_or_insert(now);
    }

    /// Whether the node is to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Ends a node that is to stop, once it has nothing left to do, or after a timeout.
    pub(crate) fn end(&mut self, is_done: impl FnOnce() -> bool, turn: &mut Turn) {
        let Some(since) = self.stopping else { return };
        if is_done() || turn.now().since(since) > STOP_TIMEOUT {
            self.is_over = true;
            turn.effects.push(Effect::Stopped);
        }
    }

    /// Stops at once: what went wrong would make the node's replicas differ from the others.
    pub(crate) fn halt(&mut self, reason: String, turn: &mut Turn) {
        self.is_over = true;
        turn.effects.push(Effect::Halt { reason });
    }
}

/// A node that is to stop does so by then, whatever it still leads.
const STOP_TIMEOUT: Span = Span::secs(3);
