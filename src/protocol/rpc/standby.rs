//! The steps by which a standby follows a continuous backup. docs/internals/continuous-backup.md has the design.
#![allow(
    missing_docs,
    reason = "only isxctl and isxd use these; each type explains its fields"
)]
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::key::KeyRange;
use crate::reclaim::Floors;
use crate::schema::bundle::SchemaRecord;
use crate::schema::rebuild::Derived;
use crate::shard_clock::ShardClock;

/// A part of what a cut changes in one shard of a standby. The parts of a cut can arrive in any order, and more than once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutPart {
    /// The round that completes the cut. A shard refuses a lower one than it has met.
    pub round: u64,
    pub revision_offset: u64,
    /// JSON lines, as in a backup.
    pub records: Bytes,
    /// The keys of removed rows, as a list in postcard.
    pub removed: Bytes,
    pub clocks: Vec<(KeyRange, ShardClock)>,
    pub floors: Floors,
}

/// A service of the source. `dropped` tells it from earlier services of its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceService {
    pub name: String,
    pub dropped: Option<u64>,
}

/// A step at the directory, for the restore with this number. Each is answered with the [`StandbyState`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyStep {
    Show,
    /// Makes a restore whose base is loaded a standby of this cluster's journal.
    Attach {
        cluster: String,
        journal: u64,
        ca: Option<String>,
        services: Vec<SourceService>,
    },
    /// Precedes the first change of a cut. Once a promotion has begun, only that may aim.
    Aim {
        round: u64,
        is_promotion: bool,
    },
    /// Drops the services that are not listed, and takes the schemas. It must name the round that is aimed at.
    Catalog {
        round: u64,
        services: Vec<SourceService>,
        schemas: Vec<SchemaRecord>,
        unbuilt: Vec<Derived>,
        recheck: bool,
        ca: Option<String>,
    },
    /// Follows the last change of a cut. Unit: ms since 1970.
    Reach {
        round: u64,
        time_ms: u64,
    },
    /// Stops the followers.
    Promote,
    /// Moves the restore to its opening phase, provided that the last cut is whole.
    Open,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyState {
    /// The number of its restore.
    pub restore: u64,
    pub cluster: String,
    pub journal: u64,
    /// The fingerprint of the source's CA, as in its latest catalog.
    pub ca: Option<String>,
    pub services: Vec<SourceService>,
    /// The shards hold exactly one cut if these two rounds are equal and not 0.
    pub aimed: u64,
    pub reached: u64,
    /// The time of the cut that was reached, by the collector's clock. Unit: ms since 1970.
    pub time_ms: u64,
    /// What must be rebuilt after the promotion, as in a catalog.
    pub unbuilt: Vec<Derived>,
    pub recheck: bool,
    pub is_promoting: bool,
}

impl StandbyState {
    pub fn is_whole(&self) -> bool {
        self.reached > 0 && self.aimed == self.reached
    }
}
