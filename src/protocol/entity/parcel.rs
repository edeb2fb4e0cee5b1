//! Messages between entities on their way from one shard's leader to another's.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::key::{KeyRange, Position};
use crate::shard_map::RouteHint;
use crate::trace::TraceParent;

/// What one entity has for another, as far as it fits a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parcel {
    /// The sender's name for it in its batch; comes back with the receipt.
    pub slot: u32,
    /// Sending entity.
    pub from: Position,
    /// Receiving entity.
    pub to: Position,
    /// The session between the two.
    pub session: u64,
    /// What it brings.
    pub content: Content,
}

/// What a parcel brings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Messages in order. None at all asks how far the receiver is.
    Letters {
        /// For the first messages of a session: proof that the receiver has not forgotten the session.
        ticket: Option<u64>,
        /// Number of the first of them.
        first: u64,
        /// As they are in the sender's rows.
        letters: Vec<Bytes>,
    },
    /// The session is over: all its messages are applied, and the sender will never go on with it.
    /// A shard with shard tickets keeps the mark, and answers with the bound for [`Content::Close`].
    Finish,
    /// The session is over, and the receiver may remove its mark.
    Close {
        /// No ticket of the sessions that the mark covers is higher.
        bound: u64,
    },
    /// The latest state of an index entry. It needs no ticket, and leaves no mark.
    Update {
        /// It comes back in [`Receipt::Applied`].
        number: u64,
        update: Box<IndexUpdate>,
    },
}

/// What an index entry is to hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexUpdate {
    /// The update takes effect only if the entry's version is lower.
    pub version: u64,
    /// When it was recorded. Unit: ms since 1970.
    pub wall_ms: u64,
    pub trace: Option<TraceParent>,
    /// `None` deletes the entry.
    pub document: Option<Bytes>,
}

impl Content {
    /// Whether it belongs to the closing of a session.
    pub fn is_closing(&self) -> bool {
        matches!(self, Self::Finish | Self::Close { .. })
    }
}

/// What became of a parcel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// The receiver knows the session and has applied its messages up to this number.
    Applied {
        /// Number of the last message applied.
        last: u64,
    },
    /// The receiver has no row for the session; with this ticket it will make one.
    Ticket {
        /// The ticket. In answer to [`Content::Finish`], it is the bound with which to close.
        closed: u64,
    },
    /// The receiver has no row for the session any more.
    Closed,
    /// The sender has opened a later session since.
    Old,
    /// The receiving entity is not in this shard.
    Elsewhere(Option<Box<RouteHint>>),
    /// Not now: no leader, a merge, too much at once.
    Later,
    /// Other parcels have filled the log entry. The receiver is well, so the sender does not wait long.
    Crowded,
    /// Like [`Receipt::Ticket`], and the ticket also opens sessions with other entities.
    ShardTicket {
        /// The ticket.
        ticket: u64,
        /// The entities for which it may be used.
        range: Box<KeyRange>,
    },
    /// An index entry holds something else than its update, whose version is too low to replace it.
    Superseded {
        /// The version to exceed.
        version: u64,
    },
}

impl Parcel {
    /// About how long it is in a frame or an entry. Unit: bytes.
    pub fn size(&self) -> usize {
        let letters = match &self.content {
            Content::Letters { letters, .. } => letters.iter().map(|letter| letter.len() + 4).sum(),
            Content::Finish => 0,
            Content::Close { .. } => 10,
            Content::Update { update, .. } => 72 + update.document.as_ref().map_or(0, Bytes::len),
        };
        self.from.0.len() + self.to.0.len() + 24 + letters
    }
}
