//! Jobs: work on many entities that the cluster does by itself. docs/internals/jobs.md has the design.
//!
//! A caller asks for some [`Work`]. The directory turns it into a [`Plan`], and its leader takes one [`Walk`] after another. A client
//! takes the same walks for a dry run or a count.
#![allow(missing_docs, reason = "many items are public only for isx's other crates")]
mod plan;
mod shard;
mod status;
mod walk;

use serde::{Deserialize, Serialize};

pub use self::plan::{Match, Pass, PassKind, Plan, SKEW_MS, Selected, Selector, Task};
pub use self::shard::{Batch, Examined, Fact, Found, Item, Judged, Scan};
pub use self::status::{Cursor, Job, Listed, Report, Tally, Verdict};
pub use self::walk::{ITEMS_MAX, Walk};
use crate::commit::Commit;
use crate::history::At;
use crate::id::{OpId, RequestId};
use crate::principal::Role;
use crate::request::{Change, Response};
use bytes::Bytes;

/// How many entities a job changes in a second, unless its caller says otherwise.
pub const RATE: u32 = 10_000;
/// How many skipped entities a job lists. It counts all of them.
pub const LISTED_MAX: usize = 10_000;
/// How many of those one answer has.
pub const LISTED_PAGE: usize = 1_000;

/// What a caller wants done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Work {
    /// Counts entities. It can only be planned.
    Count(Selection),
    /// Applies a patch, a commit or a delete to each selected entity once.
    Change(Selection, Edit),
    /// Undoes a user's changes between two times, in these services or in all.
    UndoUser {
        name: String,
        since: At,
        until: Option<At>,
        services: Vec<String>,
    },
    /// Undoes the changes of an ended job.
    UndoJob(OpId),
    /// Puts one entity back to an earlier version.
    Revert(Revert),
    /// Compares an index with its service, from this key on. With `mends` it repairs the index, or empties one that no schema declares.
    Index { name: String, from: String, mends: bool },
}

/// What a job does to each selected entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobEdit")]
pub enum Edit {
    /// A JSON merge patch.
    Patch(Bytes),
    Commit(Commit),
    Delete,
}

impl Edit {
    pub fn deletes(&self) -> bool {
        matches!(self, Self::Delete) || matches!(self, Self::Commit(commit) if commit.deletes())
    }
}

impl From<Edit> for Change {
    fn from(edit: Edit) -> Self {
        match edit {
            Edit::Patch(patch) => Self::Patch(patch),
            Edit::Commit(commit) => Self::Commit(commit),
            Edit::Delete => Self::Delete,
        }
    }
}

/// Some entities of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[serde(rename = "JobSelection")]
pub struct Selection {
    pub service: String,
    /// Only keys that start with this.
    pub prefix: String,
    /// Conditions such as `status = paused`. All must hold.
    pub conditions: Vec<String>,
}

impl Selection {
    /// All entities of a service.
    pub fn new(service: impl Into<String>) -> Self {
        Self {
            service: service.into(),
            ..Self::default()
        }
    }

    /// Keeps the keys that start with this.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Adds a condition.
    pub fn filter(mut self, condition: impl Into<String>) -> Self {
        self.conditions.push(condition.into());
        self
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revert {
    pub service: String,
    pub key: String,
    /// The version to go back to.
    pub to: u64,
    /// The version that the entity must still have.
    pub if_version: Option<u64>,
    pub is_forced: bool,
    /// When the later versions first sent a message to a child, if they did. Unit: ms since 1970.
    pub cascades_since_ms: Option<u64>,
}

/// A request to the directory about jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobRequest {
    Plan(Work),
    /// A `rate` of 0 stands for [`RATE`]. `expected` is only for the progress bar.
    Start {
        work: Work,
        rate: u32,
        expected: u64,
        id: RequestId,
    },
    /// The jobs that the caller may see, oldest first.
    List,
    /// One job, and its listed entities after the first `skip`.
    Show {
        job: OpId,
        skip: Option<u32>,
    },
    /// The first node sets `is_admin`. Other users control only their own jobs.
    Control {
        job: OpId,
        action: JobAction,
        is_admin: bool,
        id: RequestId,
    },
}

/// What a caller does to a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobAction {
    Pause,
    Resume,
    Cancel,
    /// Unit: entities per second.
    SetRate(u32),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobResponse {
    Plan(Plan),
    Job(Job, Vec<Listed>),
    Jobs(Vec<Job>),
    Found(Found),
    /// One for each item of the batch.
    Judged(Vec<Judged>),
}

impl From<JobResponse> for Response {
    fn from(response: JobResponse) -> Self {
        Self::Job(Box::new(response))
    }
}

impl JobRequest {
    pub(crate) fn role(&self) -> Role {
        match self.id() {
            Some(_) => Role::Writer,
            None => Role::Viewer,
        }
    }

    pub fn work(&self) -> Option<&Work> {
        match self {
            Self::Plan(work) | Self::Start { work, .. } => Some(work),
            _ => None,
        }
    }

    pub(crate) fn id(&self) -> Option<RequestId> {
        match self {
            Self::Start { id, .. } | Self::Control { id, .. } => Some(*id),
            Self::Plan(_) | Self::List | Self::Show { .. } => None,
        }
    }

    /// For the audit trail, which must have no data of entities.
    pub(crate) fn about(&self) -> String {
        match self {
            Self::Plan(work) | Self::Start { work, .. } => format!("{} {}", work.kind(), work.object()),
            Self::List => String::new(),
            Self::Show { job, .. } => job.to_string(),
            Self::Control { job, action, .. } => format!("{action:?} {job}").to_lowercase(),
        }
    }
}

impl Work {
    /// One word, as in the column KIND.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Count(_) => "count",
            Self::Change(_, change) if change.deletes() => "delete",
            Self::Change(_, Edit::Patch(_)) => "patch",
            Self::Change(..) => "commit",
            Self::UndoUser { .. } | Self::UndoJob(_) => "undo",
            Self::Revert(_) => "revert",
            Self::Index { mends: true, .. } => "mend-index",
            Self::Index { .. } => "verify-index",
        }
    }

    /// What it is about, as in the column OBJECT.
    pub fn object(&self) -> String {
        match self {
            Self::Count(Selection { service, prefix, .. }) | Self::Change(Selection { service, prefix, .. }, _) => {
                format!("{service}/{prefix}*")
            }
            Self::UndoUser { name, .. } => format!("changes by {name}"),
            Self::UndoJob(job) => job.to_string(),
            Self::Revert(Revert { service, key, to, .. }) => format!("{service}/{key} to version {to}"),
            Self::Index { name, .. } => name.clone(),
        }
    }

    /// The write that each entity gets, with the selection's prefix for its key.
    pub fn write(&self) -> Option<crate::request::Write> {
        let Self::Change(selection, change) = self else {
            return None;
        };
        Some(shard::write(
            &selection.service,
            &selection.prefix,
            RequestId(0),
            change.clone().into(),
        ))
    }
}
