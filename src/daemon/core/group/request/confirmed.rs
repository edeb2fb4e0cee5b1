//! Operators' requests at the directory's leader, once a majority has confirmed that it leads.
//!
//! A deposed leader, or a new one that has not applied its log, would answer from an old directory: a removed user could renew a
//! certificate, and a node could be cleared for a restart. So these requests pass the same barrier as reads. What judges safety also waits
//! until the order before it is applied: two drains may each be safe, and unsafe together.
use std::collections::VecDeque;

use super::Requests;
use crate::replica::{Read, Replica};
use crate::waiting::Waiting;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_state::time::Time;

/// A plan may take milliseconds, so the rest waits for the next turn. Unit: requests.
pub(crate) const CONFIRMED_PER_TURN: usize = 4;

/// Requests that wait for their turn.
#[derive(Debug, Default)]
pub(super) struct Confirmed {
    questions: VecDeque<Read>,
    /// These wait for the last order.
    permits: VecDeque<Read>,
    /// Term and index of the entry with the last order.
    last_order: (u64, u64),
}

impl Confirmed {
    pub(super) fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.questions.iter().chain(&self.permits).map(|read| &read.waiting)
    }
}

/// What becomes of the next request.
#[expect(clippy::large_enum_variant, reason = "it is returned and taken apart at once")]
pub(crate) enum Next {
    Judge(Read),
    /// Its time is up, or this node leads no more. Nothing was done.
    Dismiss(Waiting),
}

impl Requests {
    /// A majority has confirmed the leadership since the request arrived.
    pub(crate) fn confirm(&mut self, read: Read) {
        match read.request {
            Request::StartOp { .. }
            | Request::MayStop { .. }
            | Request::SetService { .. }
            | Request::Order {
                order: Order::Set(_) | Order::Expel { .. },
                ..
            } => self.confirmed.permits.push_back(read),
            _ => self.confirmed.questions.push_back(read),
        }
    }

    /// An order goes into the directory's next entry.
    pub(crate) fn ordered(&mut self, directory: &Replica) {
        self.confirmed.last_order = (directory.term(), directory.last_index() + 1);
    }

    /// Whether any request waits here.
    pub(crate) fn has_confirmed(&self) -> bool {
        !self.confirmed.questions.is_empty() || !self.confirmed.permits.is_empty()
    }

    /// The next request that need not wait any longer. `directory` is the replica on this node.
    pub(crate) fn next_confirmed(&mut self, directory: Option<&Replica>, now: Time) -> Option<Next> {
        let Confirmed {
            questions,
            permits,
            last_order: (term, index),
        } = &mut self.confirmed;
        let leader = directory.filter(|replica| replica.is_leader());
        let is_ordering = leader.is_some_and(|leader| leader.term() == *term && leader.is_to_apply(*index));
        let is_over = |read: &Read| leader.is_none() || read.waiting.deadline <= now;
        let read = permits
            .pop_front_if(|read| !is_ordering || is_over(read))
            .or_else(|| questions.pop_front())?;
        Some(if is_over(&read) {
            Next::Dismiss(read.waiting)
        } else {
            Next::Judge(read)
        })
    }
}
