//! Turns a caller's [`Work`] into passes over services.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Edit, Job, Revert, Selection, Work};
use crate::access_list::UserScope;
use crate::change::prefix_range;
use crate::error::{Code, WireError};
use crate::id::{OpId, RequestId};
use crate::key::{KeyOrder, KeyRange, Position};
use crate::predicate::Predicate;
use crate::query::{CONDITIONS_MAX, parse_matches};
use crate::schema::rebuild::Renewal;
use crate::schema::{Schema, index};
use crate::shard_map::ShardMap;
use crate::units::instant_text;

/// How far the clocks of the shards' leaders may be from that of the directory's. Unit: ms.
pub const SKEW_MS: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobPlan")]
pub struct Plan {
    pub task: Task,
    pub passes: Vec<Pass>,
    /// The services that an undo leaves as they are, because they keep no history.
    pub without_history: Vec<String>,
}

/// What a job does to each entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobTask")]
pub enum Task {
    Count(Vec<Match>),
    Change(Vec<Match>, Edit),
    Undo(Selected),
    Index {
        name: String,
        is_declared: bool,
        mends: bool,
    },
    /// A step of a [rebuild](crate::schema::rebuild).
    Renew(Renewal),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Match {
    pub predicate: Predicate,
    /// Whether texts are compared as timestamps.
    pub instants: bool,
}

/// The versions to undo. Those that they have caused in children are always included.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selected {
    pub selector: Selector,
    /// Both times are included. Unit: ms since 1970.
    pub since_ms: u64,
    pub until_ms: u64,
    /// The services to which `selector` applies, or none for all.
    pub services: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selector {
    User(String),
    /// The writes with this id, which that user's job has made.
    Job(RequestId, String),
    Versions(Revert),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "JobPass")]
pub struct Pass {
    pub kind: PassKind,
    pub range: KeyRange,
    /// A range of a hashed service has other keys too.
    pub prefix: String,
    /// A later service of the same name is not meant.
    pub service_number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PassKind {
    /// Visits the entities that exist.
    Entities,
    /// Visits the entity whose key is the prefix.
    One,
    /// Visits the entities whose history has a selected version.
    History,
    /// The same, repeated until it changes nothing, and without counting. In a tree within one service, a parent may have to wait for
    /// its children.
    Rehearsal,
    /// Waits until the messages between parents and children have arrived.
    Settle,
}

impl Match {
    pub fn all_hold(all: &[Self], document: &[u8]) -> bool {
        let holds = |json| {
            all.iter()
                .all(|one| one.predicate.holds(json, one.instants).unwrap_or(false))
        };
        all.is_empty() || str::from_utf8(document).is_ok_and(holds)
    }
}

impl Selected {
    pub fn applies_to(&self, service: &str) -> bool {
        self.services.is_empty() || self.services.iter().any(|named| named == service)
    }
}

fn refuse<T>(code: Code, text: impl Into<String>) -> Result<T, WireError> {
    Err(WireError::new(code, text))
}

impl Plan {
    /// `find_job` returns an earlier job of the caller's with its plan. `keeps_history` says that of a service.
    pub fn new<'j>(
        work: &Work,
        map: &ShardMap,
        now_ms: u64,
        keeps_history: &dyn Fn(&str) -> bool,
        find_job: &dyn Fn(OpId) -> Result<(&'j Job, &'j Plan), WireError>,
    ) -> Result<Self, WireError> {
        let planner = Planner { map, keeps_history };
        match work {
            Work::Count(selection) => planner.select(selection, Task::Count),
            Work::Change(selection, change) => {
                planner.check_change(&selection.service, change)?;
                planner.select(selection, |matches| Task::Change(matches, change.clone()))
            }
            Work::UndoUser {
                name,
                since,
                until,
                services,
            } => {
                let (Some(since_ms), Some(until_ms)) = (
                    since.time_ms(now_ms),
                    until.map_or(Some(u64::MAX), |at| at.time_ms(now_ms)),
                ) else {
                    return refuse(Code::BadRequest, "an undo selects times, and no versions");
                };
                if since_ms > until_ms {
                    return refuse(Code::BadRequest, "--since is later than --until");
                } else if since_ms > now_ms + 2_000 {
                    return refuse(
                        Code::BadRequest,
                        format!("--since is in the future; it is {} now", instant_text(now_ms)),
                    );
                }

                planner.undo(Selected {
                    selector: Selector::User(name.clone()),
                    since_ms,
                    until_ms,
                    services: services.clone(),
                })
            }
            Work::UndoJob(id) => planner.undo_job(find_job(*id)?),
            Work::Revert(revert) => planner.undo(Selected {
                selector: Selector::Versions(revert.clone()),
                since_ms: revert.cascades_since_ms.unwrap_or(now_ms),
                until_ms: u64::MAX,
                services: vec![revert.service.clone()],
            }),
            Work::Index { name, from, mends } => planner.index(name, from, *mends),
        }
    }

    /// Whether a retry of this plan's request could have made the other. A duration selects another time in each attempt.
    pub fn is_like(&self, other: &Self) -> bool {
        matches!(self.task, Task::Undo(_)) || self.task == other.task
    }

    /// The first range that reaches outside the scope.
    pub fn outside(&self, scope: &UserScope) -> Option<String> {
        self.passes
            .iter()
            .filter(|pass| pass.kind != PassKind::Settle)
            .find_map(|pass| {
                let service = pass.range.service();
                let owner = index::parts(service).map_or(service, |(owner, _)| owner);
                (!scope.covers(owner, &pass.prefix)).then(|| format!("{owner}/{}*", pass.prefix))
            })
    }
}

struct Planner<'a> {
    map: &'a ShardMap,
    keeps_history: &'a dyn Fn(&str) -> bool,
}

impl Planner<'_> {
    fn schema(&self, service: &str) -> Option<Schema> {
        self.map.schemas.get(service)?.parse().ok()
    }

    fn pass(&self, kind: PassKind, service: &str, prefix: &str) -> Result<Pass, WireError> {
        let Some(known) = self.map.services.get(service) else {
            return refuse(Code::NoService, format!("there is no service `{service}`"));
        };
        let range = match self.map.is_hashed(service) {
            true => KeyRange::all_of(service),
            false => prefix_range(service, prefix),
        };
        Ok(Pass {
            kind,
            range,
            prefix: prefix.to_owned(),
            service_number: known.number,
        })
    }

    fn select(&self, selection: &Selection, task: impl FnOnce(Vec<Match>) -> Task) -> Result<Plan, WireError> {
        let pass = self.pass(PassKind::Entities, &selection.service, &selection.prefix)?;
        let (schema, mut matches) = (self.schema(&selection.service), Vec::new());
        for text in &selection.conditions {
            matches.extend(parse_matches(text, schema.as_ref()).or_else(|why| refuse(Code::BadRequest, why))?);
            if matches.len() > CONDITIONS_MAX {
                return refuse(
                    Code::BadRequest,
                    format!("a job has at most {CONDITIONS_MAX} conditions"),
                );
            }
        }
        Ok(Plan {
            task: task(matches),
            passes: vec![pass],
            without_history: Vec::new(),
        })
    }

    /// Refuses what every entity would refuse.
    fn check_change(&self, service: &str, change: &Edit) -> Result<(), WireError> {
        let is_refused =
            |schema: Schema| !(schema.allows_direct_writes() || schema.workflow().is_some() && change.deletes());
        match self.schema(service).is_some_and(is_refused) {
            true => refuse(
                Code::UnsafeOp,
                format!("the schema of {service} has `direct_writes = false`; call one of its handlers"),
            ),
            false => Ok(()),
        }
    }

    fn index(&self, name: &str, from: &str, mends: bool) -> Result<Plan, WireError> {
        let Some((service, field)) = index::parts(name) else {
            return refuse(Code::BadRequest, format!("`{name}` is not the name of an index"));
        };
        let is_declared = self.schema(service).is_some_and(|schema| schema.index(field).is_some());
        let mut passes = vec![
            self.pass(PassKind::Entities, service, "")?,
            self.pass(PassKind::Entities, name, "")?,
        ];
        if !from.is_empty() {
            let order = if self.map.is_hashed(service) {
                KeyOrder::Hashed
            } else {
                KeyOrder::Ordered
            };
            passes[0].range.start = order.place(Position::new(service, from));
        }
        passes.drain(..usize::from(!is_declared));
        Ok(Plan {
            task: Task::Index {
                name: name.to_owned(),
                is_declared,
                mends,
            },
            passes,
            without_history: Vec::new(),
        })
    }

    fn undo_job(&self, (job, plan): (&Job, &Plan)) -> Result<Plan, WireError> {
        if !job.state.is_over() {
            return refuse(
                Code::OpConflict,
                format!("{} is {}; cancel it first, or wait for its end", job.id, job.state),
            );
        } else if !matches!(plan.task, Task::Change(..) | Task::Undo(_)) {
            return refuse(Code::BadRequest, format!("{} has changed no document", job.id));
        }
        let writing = || plan.passes.iter().filter(|pass| pass.kind != PassKind::Settle);
        let services = BTreeSet::from_iter(writing().map(|pass| pass.range.service().to_owned()));
        let (first_ms, last_ms) = job.tally.changed_ms.unwrap_or((job.started_ms, job.ended_ms));
        let mut undo = self.undo(Selected {
            selector: Selector::Job(job.write_id(), job.by.clone()),
            since_ms: first_ms,
            until_ms: last_ms.saturating_add(SKEW_MS),
            services: Vec::from_iter(services),
        })?;
        // Only the children of its entities can have other keys.
        if let (Task::Change(..), Some(own)) = (&plan.task, writing().next()) {
            let is_own = |pass: &&mut Pass| pass.range.service() == own.range.service();
            let is_tree = undo.passes.iter().any(|pass| pass.kind == PassKind::Rehearsal);
            for pass in undo.passes.iter_mut().filter(is_own).filter(|_| !is_tree) {
                (pass.range, pass.prefix) = (own.range.clone(), own.prefix.clone());
            }
        }
        Ok(undo)
    }

    /// Waits for the parents' messages from the top down, and then writes from the children up.
    fn undo(&self, selected: Selected) -> Result<Plan, WireError> {
        let revert = match &selected.selector {
            Selector::Versions(revert) => Some(revert),
            _ => None,
        };
        for service in &selected.services {
            self.pass(PassKind::History, service, "")?;
        }
        let all = self.map.services.keys().filter(|name| index::parts(name).is_none());
        let named = Vec::from_iter(all.filter(|name| selected.applies_to(name)).cloned());
        let cascades = revert.is_none_or(|revert| revert.cascades_since_ms.is_some());
        let (schemas, children_first) = self.families(&named, cascades);
        let (covered, without_history): (Vec<_>, Vec<_>) =
            children_first.into_iter().partition(|name| (self.keeps_history)(name));
        if covered.is_empty() || selected.services.iter().any(|named| without_history.contains(named)) {
            let text = format!(
                "there is no history of {}: `isxctl service set SERVICE --keep-history 30d` turns it on",
                without_history.join(", ")
            );
            return refuse(Code::NotRetained, text);
        }
        let mut passes = Vec::new();
        for service in covered
            .iter()
            .rev()
            .filter(|name| cascades && schemas.get(*name).is_some_and(|schema| !schema.children.is_empty()))
        {
            passes.push(self.pass(PassKind::Settle, service, "")?);
        }
        for service in &covered {
            let schema = schemas.get(service);
            let is_tree = cascades && schema.is_some_and(|schema| schema.parent_field(service).is_some());
            if is_tree {
                passes.push(self.pass(PassKind::Rehearsal, service, "")?);
            }
            passes.push(match revert.filter(|revert| revert.service == *service && !is_tree) {
                Some(revert) => self.pass(PassKind::One, service, &revert.key)?,
                None => self.pass(PassKind::History, service, "")?,
            });
            if cascades && schema.is_some_and(|schema| !schema.parents.is_empty()) {
                passes.push(self.pass(PassKind::Settle, service, "")?);
            }
        }
        Ok(Plan {
            task: Task::Undo(selected),
            passes,
            without_history,
        })
    }

    /// The schemas and the names of these services and, with `cascades`, of their descendants. Children precede their parents.
    fn families(&self, named: &[String], cascades: bool) -> (BTreeMap<String, Schema>, Vec<String>) {
        let (mut schemas, mut seen, mut order) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        let mut open = Vec::from_iter(named.iter().rev().map(|name| (name.clone(), false)));
        while let Some((service, has_children_listed)) = open.pop() {
            if has_children_listed {
                order.push(service);
            } else if seen.insert(service.clone()) && self.map.services.contains_key(&service) {
                open.push((service.clone(), true));
                if let Some(schema) = self.schema(&service) {
                    let children = schema.children.iter().filter(|_| cascades);
                    open.extend(children.map(|relation| (relation.service.clone(), false)));
                    schemas.insert(service, schema);
                }
            }
        }
        (schemas, order)
    }
}
