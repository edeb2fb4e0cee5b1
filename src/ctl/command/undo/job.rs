//! Finds the entities of an undo, and writes their earlier documents back as ordinary conditional writes.
//!
//! A plan and a run are the same pass: until the operator agrees, the client only tries each write. The run reads each timeline
//! again, so it needs no memory of the plan and can be repeated.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use isx_client::{Client, ClientError, TimelineQuery};
use isx_protocol::codec;
use isx_protocol::error::{Code, Proof};
use isx_protocol::history::wire::{HistoryQuery, HistoryResponse, HistorySearch};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::level;
use isx_protocol::request::{Change, Condition, Request, Response, Write};
use isx_protocol::schema::{Document, Schema};
use isx_protocol::units::instant_text;

use super::report::Report;
use super::select::{Examination, Finding, Parents, Selection, Verdict};
use crate::command::restore::document::{Saved, change};
use crate::command::restore::timers;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::link::unexpected;
use crate::render::text::now_ms;
use crate::screen::Progress;

const IN_FLIGHT: usize = 256;
/// An entity is examined again when its version has changed before the write, at most so often.
const ATTEMPTS: usize = 3;

pub(super) struct Job<'a> {
    pub(super) env: &'a Environment,
    pub(super) client: &'a Client,
    pub(super) schemas: BTreeMap<String, Schema>,
    pub(super) is_forced: bool,
    pub(super) report: RefCell<Report>,
    parents: RefCell<Parents>,
    /// In a plan, what would have become of each entity that has a relation.
    planned: RefCell<BTreeMap<Position, Verdict>>,
}

/// The entities of one service that may have selected changes.
pub(super) struct Candidates {
    pub(super) service: String,
    pub(super) selection: Selection,
    pub(super) keys: Vec<String>,
}

impl<'a> Job<'a> {
    pub(super) async fn new(env: &'a Environment, client: &'a Client, is_forced: bool) -> Result<Self, CtlError> {
        let Response::Schemas(records) = client.request(Request::ShowSchemas { service: None }).await? else {
            return Err(unexpected());
        };
        let parsed = records.iter().filter_map(|record| record.schema.parse().ok());
        Ok(Self {
            env,
            client,
            schemas: parsed.map(|schema| (schema.service.clone(), schema)).collect(),
            is_forced,
            report: RefCell::default(),
            parents: RefCell::default(),
            planned: RefCell::default(),
        })
    }

    /// Searches a service's history. It fails if that does not reach back to the first selected time.
    pub(super) async fn search(&self, service: &str, selection: Selection) -> Result<Candidates, CtlError> {
        let (user, since_ms) = match &selection {
            Selection::User { name, since_ms, .. } => (Some(name.clone()), *since_ms),
            Selection::Cascades { since_ms } => (None, *since_ms),
            Selection::Versions(..) => return Err(unexpected()),
        };
        let bar = self.env.progress(None, "{spinner} {msg}");
        let (KeyRange { start, end }, mut keys) = (KeyRange::all_of(service), Vec::new());
        let mut next = Some((start, Bytes::new()));
        while let Some((from, resume)) = next {
            bar.set_message(format!("searching {service}: {} found", keys.len()));
            let search = HistorySearch {
                from,
                to: end.clone(),
                resume,
                since_ms,
                user: user.clone(),
                cascades: self
                    .schemas
                    .get(service)
                    .is_some_and(|schema| !schema.parents.is_empty()),
            };
            let request = Request::SearchHistory(Box::new(search));
            let HistoryResponse::Found(page) = self.client.request_history(request).await? else {
                return Err(unexpected());
            };
            if page.reaches_ms > since_ms {
                let (since, reach) = (instant_text(since_ms), instant_text(page.reaches_ms));
                let text = format!("the history of {service} reaches back to {reach}, and not to {since}");
                return Err(CtlError::new(exit::REFUSED, text));
            }
            keys.extend(page.keys);
            next = page.next;
        }
        keys.dedup();
        let service = service.to_owned();
        Ok(Candidates {
            service,
            selection,
            keys,
        })
    }

    /// Goes through all candidates, which must list parents before their children. Deletes come last, children first.
    pub(super) async fn pass(&self, all: &[Candidates]) -> Result<(), CtlError> {
        _ = (self.report.take(), self.parents.take(), self.planned.take());
        let total = all.iter().map(|candidates| candidates.keys.len() as u64).sum();
        let bar = self
            .env
            .progress(Some(total), "{msg} {bar:30} {pos} of {len}, {eta} left");
        bar.set_message(if self.env.only_tries() { "planning" } else { "undoing" });
        let mut deletes = Vec::new();
        for candidates in all {
            let (mut keys, mut postponed) = (Vec::from_iter(&candidates.keys), Vec::new());
            let schema = self.schemas.get(&candidates.service);
            let is_own_parent = schema.is_some_and(|schema| schema.parent_field(&candidates.service).is_some());
            // In a tree within one service, each round finds the children of the previous one.
            while !keys.is_empty() {
                let verdicts = self.undo_all(candidates, &keys, false, &bar).await?;
                let with = |wanted| {
                    verdicts
                        .iter()
                        .filter(move |(_, verdict)| *verdict == wanted)
                        .map(|&(key, _)| key)
                };
                postponed.push(Vec::from_iter(with(Some(Verdict::Delete))));
                let unselected = Vec::from_iter(with(None));
                keys = if is_own_parent && unselected.len() < keys.len() {
                    unselected
                } else {
                    Vec::new()
                };
            }
            deletes.extend(postponed.into_iter().map(|keys| (candidates, keys)));
        }
        for (candidates, keys) in deletes.iter().rev() {
            self.undo_all(candidates, keys, true, &bar).await?;
        }
        bar.finish_and_clear();
        Ok(())
    }

    async fn undo_all<'k>(
        &self,
        candidates: &Candidates,
        keys: &[&'k String],
        may_delete: bool,
        bar: &Progress,
    ) -> Result<Vec<(&'k String, Option<Verdict>)>, CtlError> {
        let undo = async |key: &'k String| {
            let verdict = self.undo(candidates, key, may_delete).await?;
            bar.inc(u64::from(may_delete || verdict != Some(Verdict::Delete)));
            Ok((key, verdict))
        };
        stream::iter(keys.iter().copied())
            .map(undo)
            .buffer_unordered(IN_FLIGHT)
            .try_collect()
            .await
    }

    /// Without `may_delete`, it leaves an entity that is to be deleted for later. `None` if the entity has no selected change.
    async fn undo(&self, candidates: &Candidates, key: &str, may_delete: bool) -> Result<Option<Verdict>, CtlError> {
        let (service, entity) = (&candidates.service, Position::new(&candidates.service, key));
        let schema = self.schemas.get(service);
        for attempt in 1..=ATTEMPTS {
            let Some(mut finding) = self.examine(service, key, &candidates.selection).await? else {
                return Ok(None);
            };
            let is_postponed = finding.verdict == Verdict::Delete && !may_delete;
            if finding.verdict < Verdict::Same && !is_postponed && !self.write(service, key, &mut finding).await? {
                if attempt < ATTEMPTS {
                    continue;
                }
                (finding.verdict, finding.detail) = (Verdict::ChangedSince, "it keeps changing".to_owned());
            }
            if schema.is_some_and(|schema| !schema.children.is_empty()) && !finding.verdict.is_skip() {
                self.parents.borrow_mut().insert(entity.clone(), finding.window);
            }
            let has_relations = schema.is_some_and(|schema| schema.children.len() + schema.parents.len() > 0);
            if has_relations && self.env.only_tries() {
                self.planned.borrow_mut().insert(entity.clone(), finding.verdict);
            }
            if !is_postponed {
                self.report.borrow_mut().add(&entity, &finding);
            }
            return Ok(Some(finding.verdict));
        }
        Ok(None)
    }

    pub(super) async fn examine(
        &self,
        service: &str,
        key: &str,
        selection: &Selection,
    ) -> Result<Option<Finding>, CtlError> {
        // Most entities have one or two changes to look at.
        let mut query = TimelineQuery::default();
        query.limit = 4;
        let mut page = self.client.timeline(service, key, query).await?;
        let mut examination = Examination::new(selection, page.version, self.is_forced);
        loop {
            let is_complete = {
                let parents = self.parents.borrow();
                !page.entries.into_iter().all(|entry| examination.add(entry, &parents))
            };
            if is_complete || page.next.is_none() {
                return Ok(examination.finish(is_complete, now_ms()));
            }
            (query.before, query.limit) = (page.next, 256);
            page = self.client.timeline(service, key, query).await?;
        }
    }

    /// Makes the finding's write, or turns the finding into a skip. Returns false if the entity has changed meanwhile.
    async fn write(&self, service: &str, key: &str, finding: &mut Finding) -> Result<bool, CtlError> {
        if let Some((verdict, detail)) = self.relation_obstacle(service, key, finding).await? {
            (finding.verdict, finding.detail) = (verdict, detail);
            return Ok(true);
        }
        let mut write = Write::new(service, key, self.change(service, key, finding).await?);
        write.condition = match finding.current.exists {
            true => Condition::IfVersion(finding.current.version),
            false => Condition::IfAbsent,
        };
        match self.client.write(write).await {
            Ok(written) => {
                self.report.borrow_mut().wrote(&written);
                finding.window.1 = written.updated_ms;
            }
            Err(ClientError::Refused(error)) if matches!(error.code, Code::VersionConflict | Code::Exists) => {
                return Ok(false);
            }
            Err(ClientError::Refused(error))
                if error.code.proof() == Proof::Never || error.code == Code::BadRequest =>
            {
                (finding.verdict, finding.detail) = (Verdict::Refused, error.text);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    async fn change(&self, service: &str, key: &str, finding: &Finding) -> Result<Change, CtlError> {
        let Some(document) = finding.target.document.clone() else {
            return Ok(Change::Delete);
        };
        let (schema, mut saved) = (
            self.schemas.get(service),
            Saved::new(key, document, finding.target.expires_ms),
        );
        if let Some(version) = finding.delete {
            let query = HistoryQuery::Removed { version };
            let HistoryResponse::Removed(removed) = self.client.query_history(service, key, query).await? else {
                return Err(unexpected());
            };
            let is_pool =
                |name: &String| schema.is_some_and(|schema| schema.pools.iter().any(|pool| pool.field == *name));
            saved.spent = removed.spent.into_iter().filter(|(name, _)| is_pool(name)).collect();
            let timers = removed.timers.map(|row| codec::decode(&row)).transpose();
            saved.timers = timers.map_err(|_| unexpected())?.unwrap_or_default();
        }
        let (parts, _) = timers::restore(&saved.timers, &[], schema, level::HISTORY);
        Ok(change(&saved, true, parts))
    }

    /// A delete must not cascade to children that stay, and a child must not join a deleted parent, which would delete it.
    async fn relation_obstacle(
        &self,
        service: &str,
        key: &str,
        finding: &Finding,
    ) -> Result<Option<(Verdict, String)>, CtlError> {
        let Some(schema) = self.schemas.get(service) else {
            return Ok(None);
        };
        let planned = |service: &str, key: &str| self.planned.borrow().get(&Position::new(service, key)).copied();
        for relation in schema.children.iter().filter(|_| finding.verdict == Verdict::Delete) {
            let field = self
                .schemas
                .get(&relation.service)
                .and_then(|child| child.parent_field(service));
            let children = self.client.children(service, key, &relation.field).await?;
            let leaves = |child: &&String| {
                matches!(
                    planned(&relation.service, child),
                    Some(Verdict::Delete | Verdict::Revert)
                )
            };
            for child in children.iter().map(|child| &child.key).filter(|child| !leaves(child)) {
                // A child that has just left is listed until its message arrives.
                let document = self
                    .client
                    .get(&relation.service, child)
                    .await?
                    .map(|child| child.document);
                if field.is_some_and(|field| text_of(document.as_ref(), &field.field).as_deref() == Some(key)) {
                    return Ok(Some((
                        Verdict::ChangedSince,
                        format!("it has the child {}/{child}", relation.service),
                    )));
                }
            }
        }
        for relation in &schema.parents {
            let [now, then] =
                [&finding.current, &finding.target].map(|at| text_of(at.document.as_ref(), &relation.field));
            if let Some(parent) = then.filter(|then| now.as_ref() != Some(then))
                && planned(&relation.service, &parent) != Some(Verdict::Create)
                && self.client.get(&relation.service, &parent).await?.is_none()
                && !self.client.history(&relation.service, &parent).await?.is_empty()
            {
                return Ok(Some((
                    Verdict::Refused,
                    format!("its parent {}/{parent} is deleted", relation.service),
                )));
            }
        }
        Ok(None)
    }

    /// The services that a change of these can cascade to, and these themselves.
    pub(super) fn with_descendants<'s>(&'s self, services: impl IntoIterator<Item = &'s str>) -> BTreeSet<&'s str> {
        let (mut all, mut open) = (BTreeSet::new(), Vec::from_iter(services));
        while let Some(service) = open.pop() {
            let children = self
                .schemas
                .get(service)
                .into_iter()
                .flat_map(|schema| &schema.children);
            if all.insert(service) {
                open.extend(children.map(|relation| relation.service.as_str()));
            }
        }
        all
    }
}

fn text_of(document: Option<&Bytes>, field: &str) -> Option<String> {
    Some(Document::parse(document?).ok()?.text(field)?.into_owned())
}
