//! Decides by a receiver's mark and tickets whether a parcel takes effect. The argument is in docs/internals/message-protocol.md.
use isx_protocol::parcel::{Content, Parcel, Receipt};

use super::message::Source;
use crate::rows::StateError;

/// How a shard issues and checks tickets. In the methods, `closed` is the count in the receiver's head row.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Tickets {
    Entity,
    Shard { floor: u64, place: u64 },
}

impl Tickets {
    pub(super) fn new(floor: Option<u64>, place: u64) -> Self {
        floor.map_or(Self::Entity, |floor| Self::Shard { floor, place })
    }

    fn issue(self, closed: u64) -> Receipt {
        let closed = match self {
            Self::Entity => closed,
            Self::Shard { floor, place } => place.max(floor).max(closed),
        };
        Receipt::Ticket { closed }
    }

    fn accepts(self, ticket: u64, closed: u64) -> bool {
        match self {
            Self::Entity => ticket == closed,
            Self::Shard { floor, .. } => ticket >= floor && ticket >= closed,
        }
    }
}

/// Returns the receipt of a parcel that changes no row. It calls `read_closed` only if it needs the receiver's head row.
pub(super) fn screen(
    parcel: &Parcel,
    mark: Option<Source>,
    tickets: Tickets,
    read_closed: impl FnOnce() -> Result<u64, StateError>,
) -> Result<Option<Receipt>, StateError> {
    let is_covered = mark.is_some_and(|mark| mark.session <= parcel.session);
    Ok(match (&parcel.content, mark) {
        (Content::Update { .. }, _) => None,
        (Content::Finish | Content::Close { .. }, _) if !is_covered => Some(Receipt::Closed),
        (Content::Finish, _) if tickets != Tickets::Entity => Some(tickets.issue(read_closed()?)),
        (Content::Finish | Content::Close { .. }, _) => None,
        (Content::Letters { .. }, Some(source)) if source.session > parcel.session => Some(Receipt::Old),
        (Content::Letters { first, letters, .. }, Some(source)) if source.session == parcel.session => {
            let brings_next = *first <= source.last + 1 && first + letters.len() as u64 > source.last + 1;
            (!brings_next).then_some(Receipt::Applied { last: source.last })
        }
        (Content::Letters { ticket, first, letters }, _) => {
            let closed = read_closed()?;
            let opens =
                ticket.is_some_and(|ticket| tickets.accepts(ticket, closed)) && *first == 1 && !letters.is_empty();
            (!opens).then(|| tickets.issue(closed))
        }
    })
}
