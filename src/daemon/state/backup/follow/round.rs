//! One round as a destination stores it: a line of JSON, and then the journal rows in postcard. This is backup format 2.
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use crate::backup::json;
use crate::backup::manifest::Catalog;
use isx_protocol::codec;
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::journal::Stamp;
use isx_protocol::key::Position;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Round {
    pub header: Header,
    pub entries: Vec<Entry>,
}

/// Times are in ms since 1970, by the collector's clock.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    /// The feature level whose rows the collector could meet.
    pub level: u32,
    pub journal: u64,
    /// Counts the stored rounds, from 1.
    pub number: u64,
    /// The [`Round::digest`] of the round before.
    pub previous: u64,
    /// The round in the stamps. It also counts the rounds that found nothing and were not stored.
    pub announced: u64,
    /// Earlier rounds have every entry that was applied before this time.
    pub since_ms: u64,
    pub began_ms: u64,
    pub ended_ms: u64,
    /// The lowest stamp and the earliest time of the rows that were left for later rounds.
    pub unread: Option<(Stamp, u64)>,
    /// The next row of each journal that may still hold collected rows.
    pub cursors: Vec<(Position, u64)>,
    /// Present if it has changed, and in a collector's first round.
    pub catalog: Option<Box<Catalog>>,
    /// The last round that has a catalog.
    pub catalog_in: u64,
    /// A hash of the services and schemas at the end of the round.
    pub structure: u64,
    /// The last round during or before which the structure changed, or whose entries have no usable times.
    pub restructured_in: u64,
    /// The state of a replay after this round.
    pub frontier: Frontier,
}

/// How far the rounds so far can be restored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontier {
    /// The latest cut has every write that was acknowledged before this time. 0 if there is no cut yet.
    pub time_ms: u64,
    /// False while a change of the structure keeps the released entries from being a cut.
    pub is_cut: bool,
    /// The last complete round that is released with all its predecessors.
    pub settled: u64,
    /// The first round that a replay must read to reach this state.
    pub first_pending: u64,
    /// Times for which there is no cut.
    pub gaps: Vec<(u64, u64)>,
}

/// A journal row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The shard that served it, which tells a dropped service from its successor.
    pub shard: ShardId,
    pub epoch: Epoch,
    pub number: u64,
    /// The stamp's wall clock, limited to the times between which the entry must have been applied.
    pub time_ms: u64,
    pub row: Bytes,
}

/// Places a full backup among the rounds, which makes it a base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    pub journal: u64,
    /// The last stored round before the backup began.
    pub before: u64,
    /// The `first_pending` of that round.
    pub first: u64,
    /// The last stored round after the backup's cut.
    pub after: u64,
}

impl Anchor {
    /// The round that must be settled for a cut to contain the base. The round before it may have begun before the backup's cut.
    pub fn needs(&self) -> u64 {
        self.after + 2
    }
}

pub(super) fn hash(bytes: &[u8]) -> u64 {
    XxHash3_128::oneshot(bytes) as u64
}

impl Round {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = json::line(&self.header);
        bytes.extend_from_slice(&codec::encode(&self.entries));
        bytes
    }

    /// Divides an encoded round into its header's JSON and its entries.
    pub fn split(bytes: &[u8]) -> (&[u8], &[u8]) {
        bytes.split_at(json::lines(bytes).next().map_or(0, <[u8]>::len))
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (header, entries) = Self::split(bytes);
        Some(Self {
            header: serde_json::from_slice(header).ok()?,
            entries: postcard::from_bytes(entries).ok()?,
        })
    }

    /// Tells this round from another collector's round with the same number.
    pub fn digest(&self) -> u64 {
        let header = &self.header;
        let own = (header.previous, header.announced, header.began_ms, header.ended_ms);
        hash(&codec::encode(&(own, &header.cursors, self.entries.len())))
    }
}
