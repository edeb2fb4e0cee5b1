//! The tickets that a sending shard's leader holds. The argument is in docs/internals/message-protocol.md.
use std::collections::BTreeMap;

use isx_protocol::key::{KeyRange, Position, last_at};
use isx_protocol::parcel::Content;
use isx_state::time::{Span, Time};

use super::pair::Pair;

/// A ticket that may be used once this node is known to have led after it came.
#[derive(Debug)]
pub(super) struct Unconfirmed {
    pub(super) pair: Pair,
    pub(super) session: u64,
    pub(super) ticket: u64,
    /// `None` if it holds only for the pair's receiver.
    pub(super) range: Option<Box<KeyRange>>,
}

/// Confirmed shard tickets. They all expire together, which bounds the cache without a search.
#[derive(Debug, Default)]
pub(super) struct TicketCache {
    by_start: BTreeMap<Position, (KeyRange, u64)>,
    expires: Time,
}

impl TicketCache {
    pub(super) fn insert(&mut self, range: KeyRange, ticket: u64, now: Time, lifetime: Span) {
        if now >= self.expires {
            self.by_start.clear();
            self.expires = now + lifetime;
        }
        self.by_start.insert(range.start.clone(), (range, ticket));
    }

    pub(super) fn get(&self, receiver: &Position, now: Time) -> Option<u64> {
        let (range, ticket) = last_at(&self.by_start, receiver)?;
        (now < self.expires && range.contains(receiver)).then_some(*ticket)
    }
}

/// An upper bound for the tickets that were sent under a pair's row.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bound {
    /// Another leader may have sent some.
    #[default]
    Unknown,
    /// This leader made the row, and this is the highest ticket that it has sent.
    Tracked(u64),
    /// The receiver's answer to `Finish`.
    Reported(u64),
}

impl Bound {
    pub(super) fn note_sent(&mut self, ticket: u64) {
        if let Self::Tracked(highest) = self {
            *highest = ticket.max(*highest);
        }
    }

    pub(super) fn note_new_session(&mut self) {
        if let Self::Reported(_) = self {
            *self = Self::Unknown;
        }
    }

    /// The next parcel of a finished session.
    pub(super) fn closing(self) -> Content {
        match self {
            Self::Unknown => Content::Finish,
            Self::Tracked(bound) | Self::Reported(bound) => Content::Close { bound },
        }
    }
}
