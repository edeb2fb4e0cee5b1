//! The journals from which `isxctl backup follow` collects changes. docs/internals/continuous-backup.md has the design.
#![allow(
    missing_docs,
    reason = "only isxctl and isxd use these; each type explains its fields"
)]
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{Epoch, ShardId};
use crate::key::{KeyRange, Position};

/// The first byte of journal rows. No service name begins with it.
pub const KEY_SPACE: u8 = 4;
/// The most shards that one [`Read`] names.
pub const READ_SHARDS_MAX: usize = 1_024;
/// A logical time. No effect has a lower stamp than its cause.
///
/// The round comes before the wall clock, so that a wrong clock matters only until the collector's next round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// Names one uninterrupted recording. The directory issues rising numbers, from 1.
    pub journal: u64,
    pub round: u64,
    pub wall_ms: u64,
}

impl Stamp {
    /// The stamp that ends a recording on each node and shard that it reaches.
    pub fn end_of(journal: u64) -> Self {
        Self {
            journal,
            round: u64::MAX,
            wall_ms: u64::MAX,
        }
    }

    pub fn is_end(self) -> bool {
        self.round == u64::MAX
    }

    /// `None` on a node that has never met a journal. Such a node sends and logs no stamps.
    pub fn if_begun(self) -> Option<Self> {
        (self.journal > 0).then_some(self)
    }

    pub fn raise(&mut self, other: Self) {
        *self = other.max(*self);
    }
}

/// What a shard stores about its journal rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The highest stamp of the shard's entries.
    pub stamp: Stamp,
    /// False if the recording began unasked, after the shard's first change.
    pub is_complete: bool,
    /// The highest round at the destination that a trim has relied on.
    pub uploaded: u64,
    /// The number of the next row. Numbers grow along each key, through splits and merges.
    pub next: u64,
    pub segments: Vec<Segment>,
}

/// The rows `first..end` that a shard with this `start` wrote. They belong to the shard that now holds that position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub start: Position,
    pub first: u64,
    pub end: u64,
    /// An estimate once rows have been trimmed.
    pub bytes: u64,
    /// Its recording has ended, and the rows are being removed.
    pub is_obsolete: bool,
}

pub fn row_key(start: &Position, number: u64) -> Bytes {
    [&[KEY_SPACE], &start.0[..], &[0], &number.to_be_bytes()]
        .concat()
        .into()
}

/// A step at the leader of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalStep {
    /// Begins to record. A base backup must follow.
    Start {
        journal: u64,
    },
    Read(Read),
    /// Ends the recording, and removes a bounded number of rows.
    End {
        journal: u64,
    },
}

/// A linearizable read of journal rows. It also lets the leaders trim what is uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    pub journal: u64,
    /// Raises the node's clock.
    pub round: u64,
    /// The collector's clock when the round began. It corrects a node's wrong one. Unit: ms since 1970.
    pub wall_ms: u64,
    /// The number of the last round at the destination.
    pub uploaded: u64,
    /// In the order of their starts. A segment without a cursor is read from its first row.
    pub cursors: Vec<Cursor>,
    /// Further shards that the node answers for, if it leads them under a lease at these epochs.
    pub others: Vec<(ShardId, Epoch)>,
    /// If false, the pages only report the lowest unread stamp.
    pub wants_rows: bool,
}

/// How far the collector has come in the segments with one start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub start: Position,
    /// Rows below this number are at the destination.
    pub uploaded: u64,
    /// Rows below this number have been read.
    pub read: u64,
}

/// The answer to a [`Read`]. A shard of `others` that has no page and was not skipped has nothing to report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pages {
    /// Equal for shards that one request can read together.
    pub leader: u64,
    pub clock: Stamp,
    pub pages: Vec<Page>,
    /// Indexes into `others`.
    pub skipped: Vec<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub shard: ShardId,
    pub epoch: Epoch,
    pub range: KeyRange,
    /// Why the collector cannot continue from its cursors.
    pub gap: Option<Gap>,
    /// One for each segment that still has rows, even if all of them have been read.
    pub runs: Vec<Run>,
    /// The lowest stamp of the rows that did not fit.
    pub unread: Option<Stamp>,
}

/// Consecutive rows of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub start: Position,
    pub first: u64,
    pub rows: Vec<Bytes>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gap {
    /// A journal outgrew its limit, an operator stopped the recording, or another one has begun.
    Ended,
    /// The shard changed before it began to record.
    LateStart,
    /// The shard has removed rows of rounds that the collector does not know.
    Trimmed,
}

/// A step at the directory. Each is answered with the [`Follower`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowStep {
    Show,
    /// Makes `collector` the cluster's collector, unless another one has claimed or reported since `after` was shown.
    Claim {
        collector: String,
        after: u64,
    },
    /// Issues the next journal number, unless the journal after `previous` has been issued.
    Begin {
        collector: String,
        previous: u64,
    },
    /// `lag_ms` is the age of the latest restorable time, if there is one. A collector that `is_leaving` gives up its claim.
    Report {
        collector: String,
        lag_ms: Option<u64>,
        error: Option<String>,
        is_leaving: bool,
    },
    /// Turns continuous backup off.
    Stop,
}

/// The directory's record of continuous backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    pub journal: u64,
    pub collector: Option<String>,
    /// Counts claims and reports.
    pub reports: u64,
    /// The latest restorable time, or when following began. `None` while it is off. In ms since 1970.
    pub restorable_ms: Option<u64>,
    pub error: Option<String>,
}
