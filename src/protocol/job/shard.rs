//! What a job asks of a shard.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{PassKind, Task, Verdict};
use crate::id::RequestId;
use crate::key::Position;
use crate::principal::Role;
use crate::request::{Change, Condition, Write};
use crate::target::Target;

/// Finds candidates, from `from` to the end of its shard at most.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    pub task: Task,
    pub kind: PassKind,
    pub from: Position,
    pub to: Position,
    pub resume: Bytes,
    pub prefix: String,
    pub limit: u32,
    /// Entities that this job has changed are found again, so that a repeated page counts them. Unit: ms since 1970.
    pub started_ms: u64,
    /// Settling waits for the messages that were sent up to this time. Unit: ms since 1970.
    pub sent_by_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    pub keys: Vec<String>,
    pub scanned: u64,
    /// The `from` and `resume` of the next scan.
    pub next: Option<(Position, Bytes)>,
}

/// Entities of one service. The shard of the first one judges those that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobBatch")]
pub struct Batch {
    pub task: Task,
    pub items: Vec<Item>,
    /// The id and the user of the writes.
    pub id: RequestId,
    pub user: String,
    /// Marks the entities that the job has changed. Unit: ms since 1970.
    pub started_ms: u64,
    pub is_dry_run: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobItem")]
pub struct Item {
    pub entity: Position,
    /// The key that the entity may have to withdraw from an index or a parent.
    pub stale: Option<String>,
    /// What an earlier batch has found out.
    pub examined: Option<Box<Examined>>,
    pub facts: Vec<(Position, Fact)>,
}

/// What the shard of a parent or an index entry says about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    /// The parent is deleted and stays so, or the entry does not exist.
    pub is_gone: bool,
    /// When the undone versions of the parent sent their messages. Both ends are included. Unit: ms since 1970.
    pub windows: Vec<(u64, u64)>,
    /// The undo leaves the parent as it is, so those messages stay too.
    pub is_skipped: bool,
    /// Of the fields that the entry includes.
    pub checksum: u32,
    /// When the job has changed the entity, by the clock of its shard. Unit: ms since 1970.
    pub changed_ms: Option<u64>,
}

/// The sum of an entity's versions before `next`. An undo reads a long history in parts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examined {
    pub next: u64,
    /// The first selected version, or 0.
    pub first: u64,
    /// Whether that version created the entity.
    pub is_created: bool,
    /// The fields that selected versions have changed, each with the first such version.
    pub fields: BTreeMap<String, u64>,
    /// The selected versions have changed more than some fields.
    pub is_whole: bool,
    /// The first version that is not selected and follows a selected one, with its cause.
    pub foreign: Option<String>,
    /// The first such version that has changed one of `fields`.
    pub conflict: Option<String>,
    /// The first selected version that had an outside effect, or 0.
    pub effect: u64,
    /// The first version from `first` on that has replaced the timers, or 0.
    pub timers: u64,
    /// The first selected delete, or 0.
    pub delete: u64,
    /// Whether a selected version of a skipped parent has changed the entity before `first`.
    pub has_skipped_parent: bool,
    pub windows: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Judged {
    /// `verdict` is `None` if the entity is not selected. `is_repeat` says that an earlier batch has changed it.
    Done {
        verdict: Option<Verdict>,
        detail: String,
        is_repeat: bool,
        fact: Box<Fact>,
    },
    /// Send the item again, with this and with the facts about these entities.
    Continue(Box<Examined>, Vec<Position>),
    /// The entity is in another shard, or the batch has done as much as it may.
    Later,
}

impl Judged {
    pub fn done(verdict: impl Into<Option<Verdict>>, detail: impl Into<String>) -> Self {
        Self::Done {
            verdict: verdict.into(),
            detail: detail.into(),
            is_repeat: false,
            fact: Box::default(),
        }
    }

    pub fn with_fact(mut self, new: Fact) -> Self {
        if let Self::Done { fact, .. } = &mut self {
            **fact = new;
        }
        self
    }
}

impl Item {
    pub fn new(entity: Position) -> Self {
        Self {
            entity,
            ..Self::default()
        }
    }

    pub fn fact(&self, about: &Position) -> Option<&Fact> {
        self.facts
            .iter()
            .find(|(known, _)| known == about)
            .map(|(_, fact)| fact)
    }
}

impl Scan {
    pub(crate) fn role(&self) -> Role {
        // Its refusal names the receivers of messages.
        if self.kind == PassKind::Settle {
            Role::Node
        } else {
            Role::Viewer
        }
    }
}

impl Batch {
    pub(crate) fn role(&self) -> Role {
        match self.task {
            _ if !self.is_dry_run => Role::Node,
            Task::Count(_) | Task::Index { .. } => Role::Viewer,
            Task::Change(..) | Task::Undo(_) | Task::Renew(_) => Role::Writer,
        }
    }

    pub(crate) fn target(&self) -> Target {
        Target::Position(self.items.first().map(|item| item.entity.clone()).unwrap_or_default())
    }

    /// A write that stands for all of the batch's, where a leader decides whether it has room for them.
    pub fn sample(&self) -> Write {
        let (service, key) = self.items.first().map(|item| item.entity.parts()).unwrap_or_default();
        let change = match &self.task {
            Task::Change(_, change) => change.clone().into(),
            Task::Undo(_) => Change::Put(Bytes::new()),
            Task::Count(_) | Task::Index { .. } | Task::Renew(_) => Change::Reindex {
                field: crate::schema::rebuild::Renewal::Timers,
                indexed: true,
                stale: Vec::new(),
            },
        };
        write(service, key.unwrap_or_default(), self.id, change)
    }
}

pub(super) fn write(service: &str, key: &str, id: RequestId, change: Change) -> Write {
    Write {
        service: service.to_owned(),
        key: key.to_owned(),
        id,
        condition: Condition::Always,
        change,
    }
}
