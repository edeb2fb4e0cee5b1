//! Finds the entities of an undo, and writes their earlier documents back as ordinary conditional writes.
//!
//! A plan and a run are the same pass: until the operator agrees, the client only tries each write. The run reads each timeline
//! again, so it needs no memory of the plan and can be repeated.
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::OnceCell;

use isx_client::{Client, ClientError, TimelineQuery};
use isx_protocol::ask;
use isx_protocol::codec;
use isx_protocol::error::{Code, Proof};
use isx_protocol::history::At;
use isx_protocol::history::json::name_of;
use isx_protocol::history::wire::{HistorySearch, Removed};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{Change, Condition, Write, Written};
use isx_protocol::schema::Schema;
use isx_protocol::timer::Timer;
use isx_protocol::units::instant_text;
use isx_state::entity::timers::schedule::{NamedTimer, Stage};

use super::cleared::declared_timers;
use super::report::Report;
use super::select::{ERASED, Examination, Finding, Parents, Selection, Verdict};
use crate::command::quota;
use crate::command::restore::actions::{Actions, Attachment, EARLY_TIMER, acted_on};
use crate::command::restore::document::{Saved, change};
use crate::command::restore::timers;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::link::{confirmed_amounts, unexpected};
use crate::render::text::now_ms;

const IN_FLIGHT: usize = 256;
/// An entity is examined again when its version has changed before the write, at most so often.
const ATTEMPTS: usize = 3;

pub(super) struct Job<'a> {
    pub(super) env: &'a Environment,
    pub(super) client: &'a Client,
    pub(super) schemas: BTreeMap<String, Schema>,
    /// The services that keep history.
    pub(super) retaining: BTreeSet<String>,
    /// The user who runs the command.
    pub(super) operator: Option<String>,
    /// For a revert, whether it has `--force`.
    revert: Option<bool>,
    /// False once some messages have not arrived in time. The others are then not waited for.
    pub(super) is_patient: Cell<bool>,
    /// The same for the actions on `attach`. A signal does not end those waits, because a later run could not repair the children.
    awaits_attachments: Cell<bool>,
    pub(super) clock_ahead_ms: OnceCell<Option<u64>>,
    /// Whether some parent of this pass has sent messages.
    has_sent: Cell<bool>,
    /// After a signal or an error, the pass finishes the entities that it has begun, so that the report has all its writes.
    is_stopping: Cell<bool>,
    pub(super) report: RefCell<Report>,
    pub(super) parents: RefCell<Parents>,
    /// The parents that this pass has skipped.
    skipped: RefCell<BTreeSet<Position>>,
    /// In a plan, what would have become of each entity that has a relation.
    pub(super) planned: RefCell<BTreeMap<Position, Verdict>>,
}

/// The changes to undo in one service.
pub(super) struct Candidates {
    pub(super) service: String,
    pub(super) selection: Selection,
    /// `None` if the service's history is to be searched.
    pub(super) key: Option<String>,
}

impl<'a> Job<'a> {
    pub(super) async fn new(env: &'a Environment, client: &'a Client, revert: Option<bool>) -> Result<Self, CtlError> {
        let records = client.request(ask::schemas(None)).await?;
        let parsed = records.iter().filter_map(|record| record.schema.parse().ok());
        Ok(Self {
            env,
            client,
            schemas: parsed.map(|schema| (schema.service.clone(), schema)).collect(),
            retaining: quota::status(client).await?.quotas.history.into_keys().collect(),
            operator: env.own_name()?,
            revert,
            is_patient: Cell::new(true),
            awaits_attachments: Cell::new(true),
            clock_ahead_ms: OnceCell::new(),
            has_sent: Cell::default(),
            is_stopping: Cell::default(),
            report: RefCell::default(),
            parents: RefCell::default(),
            skipped: RefCell::default(),
            planned: RefCell::default(),
        })
    }

    /// Searches a service's history. If that does not reach back far enough, it fails for a user's changes, and lists children as skipped.
    async fn search(&self, service: &str, selection: &Selection) -> Result<Vec<String>, CtlError> {
        let (user, since_ms) = match selection {
            Selection::User { name, since_ms, .. } => (Some(name.clone()), *since_ms),
            Selection::Cascades { since_ms } => (None, *since_ms),
            Selection::Versions(..) => return Err(unexpected()),
        };
        let bar = self.env.progress(None, "{spinner} {msg}");
        let (KeyRange { start, end }, mut keys) = (KeyRange::all_of(service), Vec::new());
        let mut next = Some((start, Bytes::new()));
        while let Some((from, resume)) = next {
            self.check_running()?;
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
            let page = self.client.request(ask::search_history(search)).await?;
            if page.reaches_ms > since_ms {
                let (since, reach) = (instant_text(since_ms), instant_text(page.reaches_ms));
                let text = format!("the history of {service} reaches back to {reach}, and not to {since}");
                if matches!(selection, Selection::Cascades { .. }) {
                    (self.report.borrow_mut()).skip(&Position::new(service, "*"), Verdict::Incomplete, &text);
                    return Ok(Vec::new());
                }
                let later = self.env.again(&["--since="], &["--since", &reach]);
                let hint = "; choose a later time, or other services with --service";
                return Err(CtlError::new(exit::REFUSED, text + hint).next(later));
            }
            keys.extend(page.keys);
            next = page.next;
        }
        keys.dedup();
        Ok(keys)
    }

    /// Goes through all candidates, which must list parents before their children. Deletes come last, children first.
    ///
    /// A service is searched only when the messages of its parents have arrived, including those that this pass has caused.
    pub(super) async fn pass(&self, all: &[Candidates]) -> Result<(), CtlError> {
        _ = (
            self.report.take(),
            self.parents.take(),
            self.skipped.take(),
            self.planned.take(),
        );
        self.is_patient.set(true);
        self.awaits_attachments.set(true);
        self.has_sent.set(false);
        let mut deletes = Vec::new();
        for candidates in all {
            let mut keys = match &candidates.key {
                Some(key) => vec![key.clone()],
                None if matches!(candidates.selection, Selection::Cascades { .. }) && !self.has_sent.get() => continue,
                None => self.search(&candidates.service, &candidates.selection).await?,
            };
            let schema = self.schemas.get(&candidates.service);
            let is_own_parent = schema.is_some_and(|schema| schema.parent_field(&candidates.service).is_some());
            // In a tree within one service, each round finds the children of the previous one.
            while !keys.is_empty() {
                let verdicts = self.undo_all(candidates, &keys, false).await?;
                let with = |wanted| {
                    let found = verdicts.iter().filter(|(_, verdict)| *verdict == wanted);
                    Vec::from_iter(found.map(|&(key, _)| key.clone()))
                };
                deletes.push((candidates, with(Some(Verdict::Delete))));
                let unselected = with(None);
                keys = if is_own_parent && unselected.len() < keys.len() {
                    unselected
                } else {
                    Vec::new()
                };
            }
        }
        for (candidates, keys) in deletes.iter().rev().filter(|(_, keys)| !keys.is_empty()) {
            self.undo_all(candidates, keys, true).await?;
        }
        Ok(())
    }

    async fn undo_all<'k>(
        &self,
        candidates: &Candidates,
        keys: &'k [String],
        may_delete: bool,
    ) -> Result<Vec<(&'k String, Option<Verdict>)>, CtlError> {
        let bar = (self.env).progress(Some(keys.len() as u64), "{msg} {bar:30} {pos} of {len}, {eta} left");
        let verb = if self.env.only_tries() { "planning" } else { "undoing" };
        bar.set_message(format!("{verb} {}", candidates.service));
        let undo = async |key: &'k String| {
            let verdict = self
                .undo(candidates, key, may_delete)
                .await
                .inspect_err(|_| self.stop())?;
            bar.inc(1);
            Ok((key, verdict))
        };
        let results: Vec<Result<_, CtlError>> = stream::iter(keys.iter().take_while(|_| !self.is_stopping.get()))
            .map(undo)
            .buffer_unordered(IN_FLIGHT)
            .collect()
            .await;
        bar.finish_and_clear();
        let verdicts = results.into_iter().collect::<Result<_, _>>()?;
        self.check_running().map(|()| verdicts)
    }

    /// Lets the running pass end with an error.
    pub(super) fn stop(&self) {
        self.is_stopping.set(true);
        self.is_patient.set(false);
    }

    fn check_running(&self) -> Result<(), CtlError> {
        match self.is_stopping.get() {
            true => Err(CtlError::new(exit::INTERRUPTED, "interrupted")),
            false => Ok(()),
        }
    }

    /// Without `may_delete`, it leaves an entity that is to be deleted for later. `None` if the entity has no selected change.
    async fn undo(&self, candidates: &Candidates, key: &str, may_delete: bool) -> Result<Option<Verdict>, CtlError> {
        let (service, entity) = (&candidates.service, Position::new(&candidates.service, key));
        let schema = self.schemas.get(service);
        for attempt in 1..=ATTEMPTS {
            let Some(mut finding) = self.examine(service, key, &candidates.selection).await? else {
                return Ok(None);
            };
            let was_same = finding.verdict == Verdict::Same;
            // Without its parent, the child would go back to what the parent's delete did to it.
            if let Some(parent) = (finding.orphaned_by.as_ref())
                .filter(|parent| !finding.verdict.is_skip() && self.skipped.borrow().contains(parent))
            {
                (finding.verdict, finding.detail) =
                    (Verdict::Refused, format!("its parent {} is skipped", name_of(parent)));
            }
            let is_postponed = finding.verdict == Verdict::Delete && !may_delete;
            if finding.verdict < Verdict::Same && !is_postponed && !self.write(service, key, &mut finding).await? {
                if attempt < ATTEMPTS {
                    continue;
                }
                (finding.verdict, finding.detail) = (Verdict::ChangedSince, "it keeps changing".to_owned());
            }
            let is_parent = schema.is_some_and(|schema| !schema.children.is_empty());
            if is_parent && finding.verdict.is_skip() {
                self.skipped.borrow_mut().insert(entity.clone());
            } else if is_parent {
                self.has_sent.set(self.has_sent.get() || finding.has_sent);
                // A child that went back now could still receive an action afterwards.
                if may_delete || !finding.has_sent || self.follow_messages(service, key, &mut finding).await? {
                    (self.parents.borrow_mut()).insert(entity.clone(), finding.first_ms..=finding.last_ms);
                }
            }
            let has_relations = schema.is_some_and(|schema| schema.children.len() + schema.parents.len() > 0);
            if has_relations && self.env.only_tries() {
                self.planned.borrow_mut().insert(entity.clone(), finding.verdict);
            }
            // This comes after the parents are noted, because the entity's children can go back all the same.
            if was_same && self.lacks_removed_state(service, key, &finding).await? {
                let why = "created again without the confirmed amounts or timers that its delete removed";
                (finding.verdict, finding.detail) = (Verdict::ChangedSince, why.to_owned());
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
        let mut finding = self.read_timeline(service, key, selection).await?;
        if let Some(finding) = finding
            .as_mut()
            .filter(|finding| !finding.verdict.is_skip() && self.revert != Some(true))
            && let Some(sent) = finding.sent.iter().find(|sent| !self.is_for_child(service, sent))
        {
            finding.detail = match (sent.action.as_str(), finding.delete) {
                ("cancel", Some(_)) => format!("its delete sent `cancel` to {}", name_of(&sent.to)),
                (action, _) => format!("its schema sent `{action}` to {}", name_of(&sent.to)),
            };
            finding.verdict = Verdict::SideEffects;
        }
        Ok(finding)
    }

    async fn read_timeline(
        &self,
        service: &str,
        key: &str,
        selection: &Selection,
    ) -> Result<Option<Finding>, CtlError> {
        // Most entities have one or two changes to look at.
        let mut query = TimelineQuery::default();
        query.limit = 4;
        let mut page = self.client.timeline(service, key, query).await?;
        let mut examination = Examination::new(
            selection,
            page.version,
            self.revert == Some(true),
            self.operator.as_deref(),
            self.schemas.get(service),
        );
        loop {
            let is_complete = {
                let parents = self.parents.borrow();
                !page.entries.into_iter().all(|entry| examination.add(entry, &parents))
            };
            if is_complete || page.next.is_none() {
                let (has_versions, finding) = (examination.has_versions(), examination.finish(is_complete, now_ms()));
                if finding.is_none() && !is_complete && !matches!(selection, Selection::Versions(..)) {
                    self.list_if_erased(service, key, selection, (page.version, has_versions))
                        .await?;
                }
                return Ok(finding);
            }
            (query.before, query.limit) = (page.next, 256);
            page = self.client.timeline(service, key, query).await?;
        }
    }

    /// Lists an entity whose timeline has lost a version of the selected time, because that may have been a selected one.
    async fn list_if_erased(
        &self,
        service: &str,
        key: &str,
        selection: &Selection,
        (version, has_versions): (u64, bool),
    ) -> Result<(), CtlError> {
        let is_lost = has_versions
            || version > 0
                && !selection.follows(
                    version,
                    self.client.get_at(service, key, At::Version(version)).await?.updated_ms,
                );
        let is_revert = matches!(selection, Selection::Cascades { .. });
        if is_lost && !(is_revert && self.has_other_parent(service, key).await?) {
            (self.report.borrow_mut()).skip(&Position::new(service, key), Verdict::Incomplete, ERASED);
        }
        Ok(())
    }

    /// Makes the finding's write, or turns the finding into a skip. Returns false if the entity has changed meanwhile.
    async fn write(&self, service: &str, key: &str, finding: &mut Finding) -> Result<bool, CtlError> {
        if let Some((verdict, detail)) = self.relation_obstacle(service, key, finding).await? {
            (finding.verdict, finding.detail) = (verdict, detail);
            return Ok(true);
        }
        // While the plan has not moved its children, the schema could refuse the delete of a parent.
        if self.env.only_tries() && finding.verdict == Verdict::Delete && !self.children(service, key).await?.is_empty()
        {
            return Ok(true);
        }
        let mut write = Write::new(service, key, self.change(service, key, finding).await?);
        // With no timer or pool to restore, the write would only run the schema's actions again.
        if finding.has_target && !matches!(write.change, Change::Commit(_)) {
            finding.verdict = Verdict::Same;
            return Ok(true);
        }
        write.condition = match finding.current.exists {
            true => Condition::IfVersion(finding.current.version),
            false => Condition::IfAbsent,
        };
        self.report.borrow_mut().unanswered += 1;
        let result = self.client.write(write).await;
        if !matches!(result, Err(ClientError::Unknown { .. })) {
            self.report.borrow_mut().unanswered -= 1;
        }
        match result {
            Ok(written) => {
                self.note_write(finding, &written);
                self.finish_attaching(service, finding, &written).await?;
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

    fn note_write(&self, finding: &mut Finding, written: &Written) {
        self.report.borrow_mut().wrote(written);
        (finding.last_ms, finding.own_version) = (written.updated_ms, Some(written.version));
        finding.has_sent |= !written.sent.is_empty();
    }

    async fn finish_attaching(&self, service: &str, finding: &mut Finding, written: &Written) -> Result<(), CtlError> {
        let Some(document) = finding.target.document.clone().filter(|_| !self.env.only_tries()) else {
            return Ok(());
        };
        let actions = Actions {
            is_patient: &self.awaits_attachments,
            ..self.actions()
        };
        let saved = Saved::new(&written.key, document, finding.target.expires_ms);
        // An error can leave the second write without an answer.
        self.report.borrow_mut().unanswered += 1;
        let attachment = actions.finish_attaching(service, &saved, written).await?;
        self.report.borrow_mut().unanswered -= 1;
        match attachment {
            Attachment::Intact => {}
            Attachment::Rewritten(written) => self.note_write(finding, &written),
            Attachment::Unsettled(why) => finding.unsettled = Some(why),
        }
        Ok(())
    }

    async fn change(&self, service: &str, key: &str, finding: &mut Finding) -> Result<Change, CtlError> {
        let Some(document) = finding.target.document.clone() else {
            return Ok(Change::Delete);
        };
        let (schema, mut saved) = (
            self.schemas.get(service),
            Saved::new(key, document, finding.target.expires_ms),
        );
        if let Some(version) = finding.cleared.pools.delete {
            let spent = self.removed(service, key, version).await?.spent;
            (saved.spent, finding.lost_pools) = spent.into_iter().partition(|(name, _)| has_pool(schema, name));
        }
        if let Some(version) = finding.cleared.timers.delete {
            let removed = self.removed(service, key, version).await?;
            finding.has_lost_timer = removed.has_timer_message;
            saved.timers = timers_of(&removed)?;
        }
        if let Some(schema) = schema.filter(|_| self.revert == Some(true)) {
            (saved.timers).retain(|named| named.is_declared || schema.check_timer(&named.timer).is_ok());
        }
        // The write keeps the stage of a timer that the current version has too, and sets the target's other timers anew.
        let [live, wanted] = [&finding.current, &finding.target].map(|revision| declared_timers(revision, schema));
        let is_set_anew = |timer: &Timer| wanted.contains(timer) && !live.contains(timer);
        let has_rule =
            |timer: &Timer| schema.is_some_and(|schema| schema.timers().any(|rule| rule.timer.name == timer.name));
        saved.timers.retain(|NamedTimer { timer, is_declared, .. }| {
            let is_alike = |own: &&Timer| (&own.name, &own.schedule) == (&timer.name, &timer.schedule);
            let is_needed = |own: &Timer| is_set_anew(own) && !finding.fired.contains(own);
            !(*is_declared && has_rule(timer)) || wanted.iter().find(is_alike).is_some_and(is_needed)
        });
        let (parts, counts) = timers::restore(&saved.timers, &[], schema);
        if counts.overdue > 0
            && !finding.sent.is_empty()
            && schema.is_some_and(|schema| acted_on(schema).next().is_some())
        {
            finding.unsettled = Some(EARLY_TIMER.to_owned());
        }
        let fired = finding.fired.iter().filter(|timer| is_set_anew(timer));
        let parts = fired.fold(parts, |parts, timer| parts.restore_timer(timer.clone(), true));
        Ok(change(&saved, true, parts))
    }

    /// Whether an entity that has its earlier document again still lacks what a selected delete removed.
    async fn lacks_removed_state(&self, service: &str, key: &str, finding: &Finding) -> Result<bool, CtlError> {
        let Some(version) = finding.delete.filter(|_| finding.target.exists) else {
            return Ok(false);
        };
        let (schema, mut removed) = (self.schemas.get(service), self.removed(service, key, version).await?);
        if finding.cleared.timers.delete == Some(version) {
            let mut saved = timers_of(&removed)?;
            saved.retain(|named| !named.is_declared && named.stage != Stage::Fired);
            if !timers::restore(&saved, &[], schema).0.parts().is_empty() {
                return Ok(true);
            }
        }
        removed.spent.retain(|(name, _)| has_pool(schema, name));
        if removed.spent.is_empty() {
            return Ok(false);
        }
        // What was confirmed before a delete cannot be refunded, so a restored amount does not fall.
        let amounts = confirmed_amounts(self.client, service, key).await?;
        Ok((removed.spent.iter()).any(|(name, sum)| amounts.get(name).unwrap_or(&0) < sum))
    }

    async fn removed(&self, service: &str, key: &str, version: u64) -> Result<Removed, CtlError> {
        Ok(self.client.request(ask::removed(service, key, version)).await?)
    }
}

fn has_pool(schema: Option<&Schema>, name: &str) -> bool {
    schema.is_some_and(|schema| schema.pools.iter().any(|pool| pool.field == name))
}

fn timers_of(removed: &Removed) -> Result<Vec<NamedTimer>, CtlError> {
    let timers = removed.timers.as_ref().map(|row| codec::decode(row)).transpose();
    Ok(timers.map_err(|_| unexpected())?.unwrap_or_default())
}
