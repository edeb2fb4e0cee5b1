//! The steps of a backup and of a restore. docs/internals/backup.md explains their order. Every step can be repeated.
#![allow(
    missing_docs,
    reason = "only isxctl and isxd use these; each variant explains its fields"
)]
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::erasure::Erasure;
use crate::id::{Epoch, NodeId, ShardId};
use crate::journal::{FollowStep, Follower, JournalStep, Pages, Read};
use crate::key::{KeyRange, Position};
use crate::principal::Role;
use crate::reclaim::Floors;
use crate::recovery::{Overview, RecoveryStep, Survivor};
use crate::request::Response;
use crate::schema::bundle::SchemaRecord;
use crate::schema::rebuild::Derived;
use crate::shard_clock::ShardClock;
use crate::shard_map::ServiceInfo;
use crate::standby::{CutPart, StandbyState, StandbyStep};
use crate::token::{HttpToken, TokenHash};

/// The longest time for which one request pauses a shard's messages.
pub const HOLD_MS_MAX: u64 = 30_000;
/// The most shards in a [`ShardStep::HoldAll`] or a [`ShardStep::CutAll`].
pub const BATCH_SHARDS_MAX: usize = 1_024;
/// The most bytes of records in one request. Only a single record may need this many.
pub const RECORDS_BYTES_MAX: usize = 7 << 20;
/// The default age at which a backup is overdue. A daily backup may take two hours.
pub const MAX_AGE_MS: u64 = 26 * 3_600_000;
/// A backup that is dated further ahead than this was taken under a wrong clock, and its age is unknown.
#[doc(hidden)]
pub const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;
/// The most bytes of the error in a [`DirectoryStep::Report`].
pub const REPORT_BYTES_MAX: usize = 400;

/// Names one uninterrupted hold: the leader's term, and its clock when the hold began.
pub type HoldToken = (u64, u64);

/// A step at the leader of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardStep {
    /// Wakes the shard and returns its state.
    Probe,
    /// Stops accepting messages and acknowledgements until `Cut`, or for `for_ms`.
    Hold { cut: u64, for_ms: u64 },
    /// Keeps a view of the rows on the leader's node, and ends the hold. Fails if the hold was interrupted.
    Cut { cut: u64, token: HoldToken },
    /// Adds records to a shard that has exactly `first` of them. `revision_offset` is that of [`RestoreState`].
    Load {
        first: u64,
        revision_offset: u64,
        records: Bytes,
        /// The time since the backup, by which each time to live is shortened.
        #[serde(default)]
        age_ms: u64,
        /// The same time if the service is a workflow, whose open runs are postponed by it. Otherwise it is 0.
        #[serde(default)]
        outage_ms: u64,
    },
    /// Starts to serve, once the shard has all `records` and the schemas of `revision`.
    Open {
        records: u64,
        revision: u64,
        clock: ShardClock,
        floors: Floors,
    },
    /// `Hold` for each of these shards. The request goes to the leader of the first, which forwards those that it does not lead.
    HoldAll {
        cut: u64,
        for_ms: u64,
        shards: Vec<(Position, Epoch)>,
    },
    /// `Cut` for each of these shards, in the same way.
    CutAll {
        cut: u64,
        shards: Vec<(Position, Epoch, HoldToken)>,
    },
    /// A step of continuous backup.
    Journal(Box<JournalStep>),
    /// Changes the rows of a standby. The shard must be of the generation of the request's epoch.
    ApplyCut(Box<CutPart>),
    /// Is answered once every command that the leader has proposed is applied.
    Barrier,
    /// Closes the shard of a retired cluster, or opens it again. The shard must have exactly the request's epoch.
    SetRetired(bool),
}

/// A step at the directory. `restore` is the number in [`RestoreState`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryStep {
    /// Returns services, schemas, users and settings.
    Catalog,
    /// Records a complete backup. A `max_age_ms` of 0 turns the overdue finding off, and `None` keeps the setting.
    Record {
        backup: String,
        cut_ms: u64,
        max_age_ms: Option<u64>,
    },
    /// Drops all services, provided that `services` are their numbers. New shards start `generations` after `epoch`.
    Begin {
        backup: RestoreSource,
        services: Vec<u64>,
        epoch: Epoch,
        generations: u64,
    },
    /// Creates a service whose shards serve nothing until they are opened.
    AddService {
        restore: u64,
        service: ServiceInfo,
        cuts: Vec<Position>,
    },
    /// Sets all schemas, and starts to build the `unbuilt` indexes. With `recheck` it checks all derived data.
    SetSchemas {
        restore: u64,
        schemas: Vec<SchemaRecord>,
        unbuilt: Vec<Derived>,
        recheck: bool,
    },
    /// Moves the restore to a later phase.
    Advance { restore: u64, phase: RestorePhase },
    /// Records how a command ended. `destination` is a hash of the destination's name.
    Report {
        command: BackupCommand,
        destination: u64,
        error: Option<String>,
    },
    /// Sets the age at which a backup is overdue. 0 turns that finding off, and forgets the failures.
    SetMaxAge { max_age_ms: u64 },
    /// A step of continuous backup.
    Follow(FollowStep),
    /// A step of a standby.
    Standby { restore: u64, step: Box<StandbyStep> },
    /// A step of a recovery in place.
    Recovery(RecoveryStep),
    /// Sets the bearer tokens that an unfinished restore takes from its source. The cluster's own tokens stay.
    SetTokens(Vec<(TokenHash, HttpToken)>),
    /// Returns a page of the erasures, which begins after the first so many.
    Erasures { skip: u64 },
    /// Records the erasures of a cluster that this one is restored from.
    AddErasures(Vec<Erasure>),
    /// Sets the clusters whose data the restore with this number continues.
    SetAncestors { restore: u64, clusters: Vec<String> },
    /// Accepts this id for the destination whose name has this hash.
    AddDestination { destination: u64, id: String },
    /// Forgets a destination's ids and failures.
    ForgetDestination { destination: u64 },
    /// Records the one cluster that takes this one's place. From then on, no service can be created.
    Retire { successor: String },
    /// Removes that record, if it names this cluster.
    Reinstate { successor: String },
    /// Sets or clears the last error of `backup follow` or `standby follow`.
    FollowerFailed { error: Option<String> },
}

/// A command whose failure is a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BackupCommand {
    Create,
    Verify,
    Prune,
}

impl std::fmt::Display for BackupCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Create => "backup create",
            Self::Verify => "backup verify",
            Self::Prune => "backup prune",
        })
    }
}

/// A step at the node that keeps views of a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStep {
    /// Returns one page of a shard's records. Pages count from 0.
    Read { shard: ShardId, page: u32 },
    /// Postpones the expiry of the views.
    Renew,
    /// Ends the cut's holds and drops its views.
    Release,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RestorePhase {
    /// Nothing is served, and another restore may replace this one.
    Loading,
    /// All records are loaded.
    Opening,
    Done,
}

/// What a restore loads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct RestoreSource {
    /// A backup's id, or a point of a continuous backup.
    pub id: String,
    /// Whether it is the base of a standby.
    pub is_standby: bool,
}

/// Marks a standby's base in the stored form, as in release 0.3.0.
const STANDBY_PREFIX: &str = "standby:";

impl From<String> for RestoreSource {
    fn from(stored: String) -> Self {
        let base = stored.strip_prefix(STANDBY_PREFIX).map(str::to_owned);
        Self {
            is_standby: base.is_some(),
            id: base.unwrap_or(stored),
        }
    }
}

impl From<RestoreSource> for String {
    fn from(source: RestoreSource) -> Self {
        source.to_string()
    }
}

impl std::fmt::Display for RestoreSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", if self.is_standby { STANDBY_PREFIX } else { "" }, self.id)
    }
}

/// A cluster's latest restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreState {
    pub backup: RestoreSource,
    pub number: u64,
    pub phase: RestorePhase,
    /// The first epoch of its shards.
    pub epoch: Epoch,
    /// Added to the backup's schema revisions, because nodes ignore revisions below those that they have seen.
    pub revision_offset: u64,
}

/// A shard, as its leader has applied it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardState {
    pub id: ShardId,
    pub node: NodeId,
    pub range: KeyRange,
    pub epoch: Epoch,
    /// Term and index of the last applied entry.
    pub position: (u64, u64),
    pub clock: ShardClock,
    pub floors: Floors,
    /// An estimate, for progress bars.
    pub entities: u64,
    /// The number of records so far, while the shard is being restored.
    pub loaded: Option<u64>,
    /// After `Cut`: how long the hold lasted.
    pub paused_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupResponse {
    Shard(ShardState),
    Held(HoldToken),
    /// `catalog` is JSON as in a manifest. `starts` are where shards began when the directory last heard of them.
    Catalog {
        catalog: Bytes,
        starts: Vec<Position>,
        restore: Option<RestoreState>,
        wall_ms: u64,
    },
    Restore(RestoreState),
    /// JSON lines, and how many existing entities they hold.
    Page {
        records: Bytes,
        entities: u64,
        is_last: bool,
    },
    /// One for each shard of a `HoldAll`. `None` where the step failed, and should be asked for by itself.
    AllHeld(Vec<Option<HoldToken>>),
    /// The same for a `CutAll`.
    AllCut(Vec<Option<ShardState>>),
    Journals(Pages),
    /// After a journal's `Start` or `End`: the shard's range, and how many journal rows it still has.
    Journaled {
        range: KeyRange,
        rows: u64,
    },
    /// The directory's `version` changes with its catalog.
    Follower {
        follower: Follower,
        version: u64,
    },
    Standby(Option<StandbyState>),
    Recovery(Overview),
    /// `stopped_for` is the cut for which the node has last stopped replicas, since its start.
    Survivors {
        replicas: Vec<Survivor>,
        is_last: bool,
        stopped_for: Option<u64>,
    },
    /// A full page may be followed by another.
    Erasures(Vec<Erasure>),
}

impl From<BackupResponse> for Response {
    fn from(response: BackupResponse) -> Self {
        Response::Backup(Box::new(response))
    }
}

impl ShardStep {
    pub fn ends_journal(&self) -> bool {
        matches!(self, Self::Journal(step) if matches!(**step, JournalStep::End { .. }))
    }

    pub fn journal_read(&self) -> Option<&Read> {
        match self {
            Self::Journal(step) if let JournalStep::Read(read) = &**step => Some(read),
            _ => None,
        }
    }

    /// A viewer can read everything that a backup holds, so it may take one.
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Probe | Self::Hold { .. } | Self::Cut { .. } | Self::HoldAll { .. } | Self::CutAll { .. } => {
                Role::Viewer
            }
            Self::Load { .. }
            | Self::Open { .. }
            | Self::Journal(_)
            | Self::ApplyCut(_)
            | Self::Barrier
            | Self::SetRetired(_) => Role::Admin,
        }
    }
}

impl DirectoryStep {
    /// Whether it only reads the erasures, or the record of a collector, a standby or a recovery.
    pub fn is_show(&self) -> bool {
        match self {
            Self::Erasures { .. } => true,
            Self::Recovery(step) => *step == RecoveryStep::Show,
            Self::Follow(step) => *step == FollowStep::Show,
            Self::Standby { step, .. } => **step == StandbyStep::Show,
            _ => false,
        }
    }

    /// Whether it only reads, or a collector or a standby takes it every few seconds. The audit trail leaves those out.
    pub fn is_routine(&self) -> bool {
        match self {
            Self::Follow(step) => matches!(step, FollowStep::Show | FollowStep::Report { .. }),
            Self::Standby { step, .. } => matches!(
                **step,
                StandbyStep::Show | StandbyStep::Aim { .. } | StandbyStep::Reach { .. }
            ),
            _ => self.is_show(),
        }
    }

    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Record {
                max_age_ms: Some(_), ..
            } => Role::Admin,
            Self::Catalog
            | Self::Record { .. }
            | Self::Report { .. }
            | Self::Erasures { .. }
            | Self::AddDestination { .. } => Role::Viewer,
            _ => Role::Admin,
        }
    }

    /// Its line in the audit trail.
    pub(crate) fn about(&self) -> String {
        match self {
            Self::Catalog => "read the catalog".to_owned(),
            Self::Record {
                backup,
                max_age_ms: Some(0),
                ..
            } => format!("backup {backup} is complete; max-age is off"),
            Self::Record { backup, .. } => format!("backup {backup} is complete"),
            Self::Report {
                command, error: None, ..
            } => format!("{command} succeeded"),
            Self::Report { command, .. } => format!("{command} failed"),
            Self::SetMaxAge { max_age_ms: 0 } => "max-age is off".to_owned(),
            Self::SetMaxAge { max_age_ms } => format!("max-age is {}", crate::units::span_text(*max_age_ms)),
            Self::Follow(FollowStep::Claim { .. }) => "start a collector".to_owned(),
            Self::Follow(FollowStep::Begin { .. }) => "begin a continuous backup".to_owned(),
            Self::Follow(FollowStep::Stop) => "turn continuous backup off".to_owned(),
            Self::Follow(_) => "follow the cluster".to_owned(),
            Self::Standby { step, .. } => match &**step {
                StandbyStep::Attach { cluster, .. } => format!("become a standby of cluster {cluster}"),
                StandbyStep::Promote => "begin to promote the standby".to_owned(),
                StandbyStep::Open => "open the standby".to_owned(),
                _ => "update the standby".to_owned(),
            },
            Self::Recovery(RecoveryStep::Fence { nodes }) => format!("give up {}", crate::waits::some_of(nodes)),
            Self::Recovery(RecoveryStep::Replace { backup, ranges, .. }) => {
                format!("replace {} key ranges from backup {backup}", ranges.len())
            }
            Self::Recovery(_) => "finish a recovery".to_owned(),
            Self::Erasures { .. } => "read the erasures".to_owned(),
            Self::AddErasures(erasures) => format!("restore {} erasures", erasures.len()),
            Self::SetAncestors { .. } => "record the source of the restore".to_owned(),
            Self::AddDestination { id, .. } => format!("accept destination {id}"),
            Self::Retire { successor } => format!("retire in favour of cluster {successor}"),
            Self::Reinstate { successor } => format!("abort the promotion of cluster {successor}"),
            Self::FollowerFailed { .. } => "report an error".to_owned(),
            Self::ForgetDestination { .. } => "forget a destination".to_owned(),
            Self::SetTokens(tokens) => format!("restore {} tokens", tokens.len()),
            Self::Begin { backup, .. } => format!("restore backup {backup}"),
            Self::AddService { service, .. } => format!("restore service {}", service.name),
            Self::SetSchemas { schemas, .. } => format!("restore {} schemas", schemas.len()),
            Self::Advance { phase, .. } => format!("restore: {phase:?}").to_lowercase(),
        }
    }
}
