//! Rebuilding derived data after a schema change: what must be rebuilt, and what the directory's leader asks shards.
//!
//! Entities of a *source* service maintain rows of a *target* service by messages: the entries of an index, or the links and
//! aggregates of their parents. A rebuild makes four [passes](Pass). It changes the target only through writes of the source
//! entities, which judge by their current documents. So a late or repeated step is harmless.
#![allow(missing_docs, reason = "many items are public only for isx's other crates")]
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::bundle::SchemaText;
use super::{Schema, index};
use crate::key::Position;
use crate::policy::Policy;

/// Most tasks in one request or answer.
pub const TASKS_MAX: usize = 1_024;
/// In `Change::Reindex`, this prefix and a parent's service stand for the links to that parent; `stale` has parents' keys. The
/// prefix alone stands for the entity's own rows about children; `stale` has `RELATION KEY`.
pub const LINKS: &str = ".";
/// In `Change::Reindex`, this field stands for the timers that the entity's schema declares.
pub const TIMERS: &str = "..timers";

/// The name under which the entities of a service get its schema's timers. Like a [`links_name`], it is no service's name.
pub fn timers_name(service: &str) -> String {
    index::service_of(service, TIMERS)
}

/// The service of a [`timers_name`].
pub fn timed_service(name: &str) -> Option<&str> {
    index::parts(name).and_then(|(service, field)| (field == TIMERS).then_some(service))
}

/// The name under which the links between two services are rebuilt. It has the form of an index's name, so that it fits
/// [`Policy::unbuilt`], but no service has it.
pub fn links_name(parent: &str, child: &str) -> String {
    index::service_of(parent, &format!("{LINKS}{child}"))
}

/// The parent and the child of a [`links_name`].
pub fn linked_services(name: &str) -> Option<(&str, &str)> {
    let (parent, rest) = index::parts(name).filter(|(_, rest)| *rest != TIMERS)?;
    Some((parent, rest.strip_prefix(LINKS)?))
}

/// Names a rebuild for people.
pub fn describe(name: &str) -> String {
    match linked_services(name) {
        Some((parent, child)) => format!("the links and aggregates from {child} to {parent}"),
        None if let Some(service) = timed_service(name) => format!("the timers of {service}"),
        None => name.to_owned(),
    }
}

/// The source and the target of the rebuild with this name.
pub fn source_and_target(name: &str) -> (&str, &str) {
    match linked_services(name) {
        Some((parent, child)) => (child, parent),
        None if let Some(service) = timed_service(name) => (service, service),
        None => (index::parts(name).map_or(name, |(service, _)| service), name),
    }
}

impl Policy {
    /// Whether the aggregates and the lists of children of this service are being rebuilt, and may be incomplete.
    pub fn is_relinking(&self, service: &str) -> bool {
        let mut links = self.unbuilt.iter().filter_map(|name| linked_services(name));
        links.any(|(parent, _)| parent == service)
    }
}

/// The names of the links that a new version of a schema outdates.
pub fn outdated_links(old: Option<&Schema>, new: &Schema) -> Vec<String> {
    let fed_by = |schema: &Schema, child: &str| {
        let relation = schema.children.iter().find(|relation| relation.service == child)?;
        let mut aggregates = schema.aggregates.clone();
        aggregates.retain(|aggregate| aggregate.of == relation.field);
        Some((relation.field.clone(), aggregates))
    };
    let mut names = Vec::new();
    for relation in old.into_iter().chain([new]).flat_map(|schema| &schema.children) {
        if old.and_then(|old| fed_by(old, &relation.service)) != fed_by(new, &relation.service) {
            names.push(links_name(&new.service, &relation.service));
        }
    }
    for relation in &new.parents {
        if !old.is_some_and(|old| old.parents.contains(relation)) {
            names.push(links_name(&relation.service, &new.service));
        }
    }
    names
}

/// A service's schema and the state of its indexes, as of one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexState {
    /// The newest schema.
    pub schema: Option<SchemaText>,
    /// The cluster's feature level.
    pub level: u32,
    /// The indexes that may lack entities.
    pub unbuilt: Vec<String>,
    /// The indexes that were stored at level 1 and may still lack instants.
    pub upgrading: Vec<String>,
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
    /// An index's name, or a [`links_name`].
    pub name: String,
    /// A shard with an older schema refuses the step.
    pub revision: u64,
    /// Where to look for tasks, if `tasks` is empty.
    pub cursor: Cursor,
    /// Tasks to look at again.
    pub tasks: Vec<RebuildTask>,
}

impl RebuildStep {
    /// A position in the shard that answers.
    pub fn position(&self) -> Position {
        let (source, target) = source_and_target(&self.name);
        match self.tasks.first() {
            Some(task) => task.entity.clone(),
            None if !self.cursor.row.is_empty() => Position(self.cursor.row.clone()),
            None if self.cursor.pass == Pass::Prune => Position::new(target, ""),
            None => Position::new(source, ""),
        }
    }
}
