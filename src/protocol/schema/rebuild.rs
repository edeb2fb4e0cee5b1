//! Rebuilding derived data after a schema change: what must be rebuilt, and what the directory's leader asks shards.
//!
//! Entities of a *source* service maintain rows of a *target* service by messages: the entries of an index, or the links and
//! aggregates of their parents. A rebuild makes four [passes](Pass). It changes the target only through writes of the source
//! entities, which judge by their current documents. So a late or repeated step is harmless.
#![allow(missing_docs, reason = "many items are public only for isx's other crates")]
mod encoding;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::bundle::{Bundle, SchemaText};
use super::{ChildRelation, Schema, index};
use crate::key::Position;
use crate::policy::Policy;

/// Most tasks in one request or answer.
pub const TASKS_MAX: usize = 1_024;

/// Data that follows from documents, and that a rebuild renews.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Derived {
    /// The entries of the index with this name.
    Index(String),
    /// The lists of children and the aggregates that one service feeds in another.
    Links { parent: String, child: String },
    /// The timers that the schema of this service declares.
    Timers(String),
}

impl Derived {
    /// The service whose schema declares it.
    pub fn owner(&self) -> &str {
        match self {
            Self::Index(name) => index::parts(name).map_or(name, |(service, _)| service),
            Self::Links { parent: service, .. } | Self::Timers(service) => service,
        }
    }

    /// The service whose entities maintain it.
    pub fn source(&self) -> &str {
        match self {
            Self::Links { child, .. } => child,
            Self::Index(_) | Self::Timers(_) => self.owner(),
        }
    }

    /// The service that holds it.
    pub fn target(&self) -> &str {
        match self {
            Self::Index(service) | Self::Links { parent: service, .. } | Self::Timers(service) => service,
        }
    }
}

impl fmt::Display for Derived {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(name) => f.write_str(name),
            Self::Links { parent, child } => write!(f, "the links and aggregates from {child} to {parent}"),
            Self::Timers(service) => write!(f, "the timers of {service}"),
        }
    }
}

/// What `Change::Reindex` renews for one entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Renewal {
    /// Its entries in the index over this field. Stale keys are those of entries.
    Entries(String),
    /// Its link to its parent in this service. Stale keys are those of former parents.
    Parent(String),
    /// Its rows about children. Stale keys have the form `RELATION KEY`.
    Children,
    /// The timers that its schema declares.
    Timers,
}

impl Policy {
    /// Whether the aggregates and the lists of children of this service are being rebuilt, and may be incomplete.
    pub fn is_relinking(&self, service: &str) -> bool {
        let is_own = |derived: &Derived| matches!(derived, Derived::Links { parent, .. } if parent == service);
        self.unbuilt.iter().any(is_own)
    }
}

/// The links that a new version of a schema outdates.
pub fn outdated_links(old: Option<&Schema>, new: &Schema) -> Vec<Derived> {
    let fed_by = |schema: &Schema, child: &str| {
        let relation = schema.children.iter().find(|relation| relation.service == child)?;
        let mut aggregates = schema.aggregates.clone();
        aggregates.retain(|aggregate| aggregate.of == relation.field);
        Some((relation.field.clone(), aggregates))
    };
    let between = |parent: &str, child: &str| Derived::Links {
        parent: parent.to_owned(),
        child: child.to_owned(),
    };
    let mut links = Vec::new();
    for relation in old.into_iter().chain([new]).flat_map(|schema| &schema.children) {
        if old.and_then(|old| fed_by(old, &relation.service)) != fed_by(new, &relation.service) {
            links.push(between(&new.service, &relation.service));
        }
    }
    for relation in &new.parents {
        if !old.is_some_and(|old| old.parents.contains(relation)) {
            links.push(between(&relation.service, &new.service));
        }
    }
    links
}

/// Whether a change of schemas gives existing entities parents that do not know them.
pub fn adds_links(old: &Bundle, new: &Bundle) -> bool {
    let links = |bundle: &Bundle| {
        let Ok(rules) = bundle.read() else { return Vec::new() };
        let link = |to: &ChildRelation| [&to.field, &to.service, rules.back_field(to)].map(str::to_owned);
        rules.own.schema.children.iter().map(link).collect()
    };
    let known = links(old);
    links(new).iter().any(|link| !known.contains(link))
}

/// A service's schema and the state of its indexes, as of one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexState {
    /// The newest schema.
    pub schema: Option<SchemaText>,
    /// The cluster's feature level.
    pub level: u32,
    /// What may still lack entities.
    pub unbuilt: Vec<Derived>,
    /// The indexes that were stored at level 1 and may still lack instants.
    pub upgrading: Vec<Derived>,
}

/// One walk over the shards of a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Pass {
    /// Waits until the source has the schema, and until the messages from earlier schemas have arrived.
    #[default]
    Settle,
    /// Removes the rows of the target that no document accounts for.
    Prune,
    /// Lets each source entity send its rows.
    Resend,
    /// Waits until those messages have arrived.
    Deliver,
}

/// How far a rebuild is.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    pub pass: Pass,
    /// The next row, or empty at the start. It stays valid through splits and merges.
    pub row: Bytes,
}

/// What remains to be done for one entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildTask {
    pub entity: Position,
    /// The key in the target service that the task is about, if any.
    pub other: String,
    pub kind: TaskKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskKind {
    /// Read: whether the message with this number has arrived.
    Await(u64),
    /// Read: whether the entity's document accounts for the target's row.
    Check,
    /// Write: withdraw the target's row.
    Withdraw,
    /// Write: send all rows.
    Resend,
    /// Write: a parent drops a child of a relation that its schema no longer has.
    Unlink,
}

/// A bounded read for a rebuild.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildStep {
    pub name: Derived,
    /// A shard with an older schema refuses the step.
    pub revision: u64,
    /// Where to look for tasks, if `tasks` is empty.
    pub cursor: Cursor,
    /// Tasks to look at again.
    pub tasks: Vec<RebuildTask>,
    /// A shard at a lower feature level refuses the step.
    #[serde(default)]
    pub level: u32,
}

impl RebuildStep {
    /// A position in the shard that answers.
    pub fn position(&self) -> Position {
        let (source, target) = (self.name.source(), self.name.target());
        match self.tasks.first() {
            Some(task) => task.entity.clone(),
            None if !self.cursor.row.is_empty() => Position(self.cursor.row.clone()),
            None if self.cursor.pass == Pass::Prune => Position::new(target, ""),
            None => Position::new(source, ""),
        }
    }
}
