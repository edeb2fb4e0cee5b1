//! Requests that wait until a shard is merged or unsealed, until all nodes have heard of a seal, or for a far election. They are
//! asked again when something has changed, and with every tick.
use std::collections::{BTreeSet, VecDeque};

use super::{Asked, Requests};
use crate::shares::Held;
use crate::turn::Turn;
use isx_protocol::error::WireError;
use isx_protocol::id::ShardId;
use isx_state::knobs;
use isx_state::time::{Span, Time};

/// A request that waits.
#[derive(Debug)]
pub(crate) struct Postponed {
    until: Time,
    pub(crate) asked: Asked,
}

impl Postponed {
    /// Whether it has waited as long as it may.
    pub(crate) fn is_late(&self, now: Time) -> bool {
        now >= self.until
    }
}

/// All that wait, in the order in which they came.
#[derive(Debug, Default)]
pub(super) struct Waits {
    queue: VecDeque<Postponed>,
    /// Something has changed for which they may wait.
    has_news: bool,
}

impl Waits {
    pub(super) fn asked(&self) -> impl Iterator<Item = &Asked> {
        self.queue.iter().map(|postponed| &postponed.asked)
    }
}

impl Requests {
    /// Lets a request wait for a while. `Err` is why it can't be served now, or why it must not wait: its caller is told.
    pub(crate) fn postpone(&mut self, asked: Asked, why: WireError, turn: &mut Turn) -> Result<(), WireError> {
        // The caller must be told before it gives up: until then nothing was done.
        let until = (turn.now() + knobs::wait_for_merge()).min(asked.waiting.deadline - Span::millis(20));
        if until <= turn.now() || self.waits.queue.len() >= turn.config.requests_max {
            return Err(why);
        }
        self.hold(asked.waiting.waiter, &asked.principal, Held::Waits)?;
        turn.counters.add("parked", 1);
        self.waits.queue.push_back(Postponed { until, asked });
        Ok(())
    }

    /// Something has changed for which requests may wait.
    pub(crate) fn wake_waiting(&mut self) {
        self.waits.has_news = true;
    }

    /// A tick: those that wait may have waited long enough.
    pub(crate) fn tick(&mut self) {
        self.waits.has_news |= !self.waits.queue.is_empty();
    }

    /// A new turn begins. Gives the shards at which the last one has left a caller who could have been answered.
    pub(crate) fn begin_turn(&mut self) -> BTreeSet<ShardId> {
        let (shards, has_left) = self.answered.begin();
        self.waits.has_news |= has_left;
        shards
    }

    /// Takes out all that wait, if anything has changed.
    pub(crate) fn take_waiting(&mut self) -> VecDeque<Postponed> {
        match std::mem::take(&mut self.waits.has_news) {
            true => std::mem::take(&mut self.waits.queue),
            false => VecDeque::new(),
        }
    }

    /// It goes on waiting.
    pub(crate) fn wait_on(&mut self, postponed: Postponed) {
        self.waits.queue.push_back(postponed);
    }

    /// This turn has answered as much as it may: it is asked again in the next one.
    pub(crate) fn wait_for_next_turn(&mut self, postponed: Postponed) {
        self.answered.leave_waiting();
        self.wait_on(postponed);
    }
}
