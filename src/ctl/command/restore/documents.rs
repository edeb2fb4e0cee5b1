//! Restores selected documents into a live cluster. Each is put back by one conditional write, which runs no action.
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use isx_protocol::key::{KeyOrder, Position, check_service, even_hashes};
use isx_protocol::schema::{ParentRelation, Schema, index};
use isx_protocol::shard_map::Membership;
use isx_state::backup::Survey;
use isx_state::backup::manifest::{Catalog, Manifest, Shard};
use isx_state::backup::record::{Data, Entity};

use super::Selection;
use super::document::{Restorer, Stored, Verdict};
use super::parents::{Parents, cascades_to};
use crate::backup::{Link, Repository, invalid};
use crate::command::backup::heading;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::timestamp;
use crate::signals::run_until_stopped;
use isx_protocol::reinstate::{Saved, Stage};

const IN_FLIGHT: usize = 256;
/// How many entities of each verdict a document lists, and how many a text does.
const LISTED: (usize, usize) = (1_000, 5);
/// The name of each verdict, and what a plan and a run say about it.
const VERDICTS: [(Verdict, &str, [&str; 2]); 8] = [
    (Verdict::Missing, "missing", ["to be created", "created"]),
    (Verdict::Changed, "changed", ["to be overwritten", "overwritten"]),
    (Verdict::Kept, "kept", ["changed since the backup"; 2]),
    (Verdict::Same, "same", ["with the same document as in the backup"; 2]),
    (Verdict::Expired, "expired", ["past their time to live"; 2]),
    (Verdict::Reserved, "reserved", ["to be skipped", "skipped"]),
    (Verdict::Refused, "refused", ["that cannot be written", "not written"]),
    (
        Verdict::Unsettled,
        "unsettled",
        ["without the messages that waited for them in the backup"; 2],
    ),
];

#[derive(Default)]
struct Report {
    /// The count, and the first entities with their details.
    verdicts: BTreeMap<Verdict, (u64, Vec<(String, String)>)>,
    /// The pending timers of the written entities, and how many of those are overdue.
    timers: (u64, u64),
    parents: Parents,
    /// Whether the current service has children.
    has_children: bool,
}

struct Job<'a> {
    env: &'a Environment,
    link: &'a Link,
    target: &'a Catalog,
    repository: &'a Repository,
    manifest: &'a Manifest,
    selection: &'a Selection,
    services: Vec<&'a str>,
    /// After a signal, the run finishes the entities that it has begun.
    is_stopping: Cell<bool>,
}

pub(super) async fn run(
    env: &Environment,
    (link, target): (&Link, &Survey),
    (repository, manifest): (&Repository, &Manifest),
    selection: &Selection,
    is_plan: bool,
) -> Ended {
    let services = selection.services(&manifest.catalog, &target.catalog)?;
    let names = manifest.catalog.services.iter().map(|service| &*service.name);
    let workflows =
        Vec::from_iter(names.filter(|name| selection.service.is_empty() && is_workflow(&manifest.catalog, name)));
    if !workflows.is_empty() {
        env.say(&format!(
            "note: only a full restore brings back the runs of {}",
            workflows.join(", ")
        ));
    }
    let job = Job {
        env,
        link,
        target: &target.catalog,
        repository,
        manifest,
        selection,
        services,
        is_stopping: Cell::new(false),
    };
    // The plan reads every chunk, so damage shows before the first write.
    let mut report = job.pass(true).await?;
    let mut text = heading(manifest) + &report.text(0);
    let writes = report.count(Verdict::Missing) + report.count(Verdict::Changed);
    if !is_plan && writes > 0 {
        env.say(text.trim_end());
        env.consent(&format!(
            "create {} and overwrite {} entities",
            report.count(Verdict::Missing),
            report.count(Verdict::Changed)
        ))?;
        job.create_target().await?;
        let run = run_until_stopped(job.pass(false), || job.is_stopping.set(true));
        report = run.await.map_err(|error| error.next(env.again(&[], &[])))?;
        text = report.text(1);
    }
    env.print_either(&report.json(manifest, !is_plan), &text)?;
    let is_partial = !is_plan && report.verdicts.keys().any(|&verdict| verdict >= Verdict::Reserved);
    Ok(if is_partial { exit::PARTLY } else { exit::OK })
}

fn has(catalog: &Catalog, name: &str) -> bool {
    catalog.services.iter().any(|service| service.name == name)
}

fn schema_of(catalog: &Catalog, service: &str) -> Option<Schema> {
    catalog
        .schemas
        .iter()
        .find(|record| record.schema.service == service)?
        .schema
        .parse()
        .ok()
}

fn is_workflow(catalog: &Catalog, service: &str) -> bool {
    schema_of(catalog, service).is_some_and(|schema| schema.workflow().is_some())
}

/// Orders services so that parents come before their children, because a missing parent refuses a child's link.
fn parents_first<'n, 's>(mut left: Vec<&'n str>, schema_of: impl Fn(&str) -> Option<&'s Schema>) -> Vec<&'n str> {
    let mut ordered = Vec::new();
    while !left.is_empty() {
        let waits = |name: &&str| {
            let is_parent = |schema: &Schema, other: &&str| other != name && schema.parent_field(other).is_some();
            schema_of(name).is_some_and(|schema| left.iter().any(|other| is_parent(schema, other)))
        };
        ordered.push(left.remove(left.iter().position(|name| !waits(name)).unwrap_or(0)));
    }
    ordered
}

impl Selection {
    fn services<'a>(&self, source: &'a Catalog, target: &Catalog) -> Result<Vec<&'a str>, CtlError> {
        let names = source
            .services
            .iter()
            .map(|service| service.name.as_str())
            .filter(|name| index::parts(name).is_none());
        let left: Vec<&str> = names
            .filter(|name| match self.service.is_empty() {
                true => !is_workflow(source, name),
                false => self.service.iter().any(|wanted| wanted == name),
            })
            .collect();
        if let Some(name) = self.service.iter().find(|name| !left.contains(&name.as_str())) {
            return Err(CtlError::new(
                exit::NOT_FOUND,
                format!("the backup has no service `{name}`"),
            ));
        }
        match (&self.target, left.iter().find(|name| !has(target, name))) {
            (Some(_), _) if left.len() > 1 => {
                return Err(CtlError::new(exit::USAGE, "--as takes exactly one --service"));
            }
            (Some(name), _) => {
                check_service(name).map_err(|error| invalid(error.to_string()))?;
                crate::command::reserved::check_service(name)?;
            }
            (None, Some(name)) => {
                let text = format!(
                    "the cluster has no service `{name}`: create it and apply the schema from `backup show --schema`, or choose others with --service"
                );
                return Err(CtlError::new(exit::NOT_FOUND, text));
            }
            (None, None) => {}
        }
        for name in left.iter().map(|name| self.target.as_deref().unwrap_or(name)) {
            if is_workflow(target, name) {
                let text = format!(
                    "cannot restore documents into {name}: it is a workflow, and only a full restore brings back runs"
                );
                return Err(CtlError::new(exit::REFUSED, text).next("choose other services with --service"));
            }
            if schema_of(target, name).is_some_and(|schema| !schema.allows_direct_writes()) {
                let text = format!("cannot restore documents into {name}: its schema has `direct_writes = false`");
                let error = CtlError::new(exit::REFUSED, text);
                return Err(error.next("apply the schema without that line, choose other services with --service, or restore a copy with --as"));
            }
        }
        let schemas = BTreeMap::from_iter(left.iter().filter_map(|&name| Some((name, schema_of(target, name)?))));
        Ok(parents_first(left, |name| schemas.get(name)))
    }

    fn includes(&self, key: &String) -> bool {
        (self.key.is_empty() || self.key.contains(key))
            && self.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
    }

    fn touches(&self, Shard { range, .. }: &Shard) -> bool {
        let at = |key: &String| Position::new(range.service(), key);
        match self.prefix.as_ref().filter(|_| range.order() == KeyOrder::Ordered) {
            Some(prefix) => range.contains(&at(prefix)) || range.start.0.starts_with(&at(prefix).0),
            None => self.key.is_empty() || self.key.iter().any(|key| range.contains(&at(key))),
        }
    }
}

impl Job<'_> {
    async fn create_target(&self) -> Result<(), CtlError> {
        let Some(name) = self.selection.target.clone().filter(|name| !has(self.target, name)) else {
            return Ok(());
        };
        let nodes = self
            .link
            .client
            .cached_map()
            .nodes
            .iter()
            .filter(|node| node.membership == Membership::Active)
            .count();
        let cuts = match self.manifest.catalog.order(self.services[0]) {
            KeyOrder::Ordered => Vec::new(),
            hashed => even_hashes(2).iter().map(|cut| hashed.cut(&name, cut)).collect(),
        };
        let replicas = if nodes < 3 { 1 } else { 3 };
        crate::command::service::create::make(&self.link.client, &name, replicas, cuts, false)
            .await
            .map(drop)
    }

    async fn pass(&self, is_plan: bool) -> Result<Report, CtlError> {
        let shards = self
            .services
            .iter()
            .flat_map(|service| self.manifest.shards_of(service));
        let shards = Vec::from_iter(shards.filter(|shard| self.selection.touches(shard)));
        let bar = self.env.progress(
            Some(shards.iter().map(|shard| shard.records()).sum()),
            "{msg} {bar:30} {percent} %, {eta} left",
        );
        bar.set_message(if is_plan { "comparing" } else { "restoring" });
        let (mut report, mut absent) = (Report::default(), self.selection.key.clone());
        let names = self.target.services.iter().map(|service| &service.name);
        let schemas = BTreeMap::from_iter(names.filter_map(|name| Some((name.clone(), schema_of(self.target, name)?))));

        for shard in shards {
            let service = self.selection.target.as_deref().unwrap_or(shard.range.service());
            let schema = schemas.get(service);
            let pools = schema.map_or(&[][..], |schema| &schema.pools);
            let cascades = |relation: &ParentRelation| {
                (schemas.get(&relation.service)).is_some_and(|parent| cascades_to(parent).any(|child| child == service))
            };
            report.parents.relations = Vec::from_iter(
                schema
                    .iter()
                    .flat_map(|schema| &schema.parents)
                    .map(|relation| (relation.clone(), cascades(relation))),
            );
            report.has_children = schema.is_some_and(|schema| !schema.children.is_empty());
            let restorer = Restorer {
                link: self.link,
                service,
                exists: !is_plan || has(self.target, service),
                is_copy: service != shard.range.service(),
                is_plain_copy: service != shard.range.service() && schema.is_none(),
                only_missing: self.selection.only_missing,
                is_plan,
            };
            let (mut chunks, mut batch) = (self.repository.records(shard), Vec::<Stored>::new());
            // A shard's outboxes come before its entities.
            let mut with_own_messages = BTreeSet::new();
            while let Some(records) = chunks.try_next().await? {
                bar.inc(records.len() as u64);
                for record in records
                    .into_iter()
                    .filter(|record| self.selection.includes(&record.key))
                {
                    match (record.data, batch.last_mut().filter(|saved| saved.key == record.key)) {
                        (
                            Data::Entity(Entity {
                                document: Some(document),
                                expires,
                                version,
                                updated_ms,
                                ..
                            }),
                            _,
                        ) => {
                            absent.retain(|key| *key != record.key);
                            let (expires_ms, is_forced) =
                                (expires.map(|expires| expires.wall_ms), self.selection.force);
                            batch.push(Stored {
                                had_inbox: with_own_messages.remove(&record.key),
                                key: record.key,
                                state: Saved {
                                    document,
                                    expires_ms,
                                    version,
                                    updated_ms,
                                    extras: Default::default(),
                                    is_forced,
                                },
                            });
                        }
                        (Data::Pool { resource, sums }, Some(saved))
                            if sums.confirmed > 0 && pools.iter().any(|pool| pool.field == resource) =>
                        {
                            saved.state.extras.confirmed.push((resource, sums.confirmed));
                        }
                        (Data::NamedTimers(timers), Some(saved)) => {
                            saved.state.extras.timers = timers.into_iter().map(Into::into).collect()
                        }
                        (Data::InboxMessage { .. }, Some(saved)) => saved.had_inbox = true,
                        (Data::Parked { to, .. } | Data::Message { to, .. }, saved)
                            if to.parts() == (shard.range.service(), Some(&record.key)) =>
                        {
                            match saved {
                                Some(saved) => saved.had_inbox = true,
                                None => drop(with_own_messages.insert(record.key)),
                            }
                        }
                        _ => {}
                    }
                }
                // The last entity's pools and timers may follow in the next chunk.
                let last = batch.pop();
                report.add_all(restorer, &batch, &self.is_stopping).await?;
                batch = Vec::from_iter(last);
            }
            report.add_all(restorer, &batch, &self.is_stopping).await?;
        }
        bar.finish_and_clear();
        match absent.first() {
            Some(key) => Err(CtlError::new(
                exit::NOT_FOUND,
                format!(
                    "backup {} has no entity `{key}` in {}",
                    self.manifest.id,
                    self.services.join(" or ")
                ),
            )),
            None if report.verdicts.is_empty() => Err(CtlError::new(
                exit::NOT_FOUND,
                format!(
                    "backup {} has no such entities; `--backup ID` chooses an older one",
                    self.manifest.id
                ),
            )),
            None => Ok(report),
        }
    }
}

impl Report {
    async fn add_all(
        &mut self,
        restorer: Restorer<'_>,
        batch: &[Stored],
        is_stopping: &Cell<bool>,
    ) -> Result<(), CtlError> {
        let plans_parents = restorer.is_plan && self.has_children;
        let mut planned = Vec::new();
        let parents = std::mem::take(&mut self.parents);
        let mut outcomes = stream::iter(batch.iter().take_while(|_| !is_stopping.get()))
            .map(|saved| restorer.restore(saved, &parents))
            .buffered(IN_FLIGHT)
            .zip(stream::iter(batch));
        while let Some((outcome, saved)) = outcomes.next().await {
            let ((verdict, detail), entity) = (outcome?, format!("{}/{}", restorer.service, saved.key));
            if verdict <= Verdict::Changed && !restorer.is_copy {
                if saved.had_inbox {
                    self.add(
                        Verdict::Unsettled,
                        entity.clone(),
                        "they may have been handled or refused since; send them again if not".to_owned(),
                    );
                }
                for timer in saved
                    .state
                    .extras
                    .timers
                    .iter()
                    .filter(|timer| timer.stage != Stage::Fired)
                {
                    self.timers.0 += 1;
                    self.timers.1 +=
                        u64::from(matches!(timer.stage, Stage::Due(due_ms) if due_ms <= crate::render::text::now_ms()));
                }
            }
            self.add(verdict, entity, detail);
            if plans_parents && verdict == Verdict::Missing {
                planned.push(Position::new(restorer.service, &saved.key));
            }
        }
        drop(outcomes);
        self.parents = parents;
        self.parents.planned.extend(planned);
        match is_stopping.get() {
            true => Err(CtlError::new(exit::INTERRUPTED, "interrupted")),
            false => Ok(()),
        }
    }

    fn add(&mut self, verdict: Verdict, entity: String, detail: String) {
        let (count, listed) = self.verdicts.entry(verdict).or_default();
        *count += 1;
        if listed.len() < LISTED.0 && ![Verdict::Same, Verdict::Kept].contains(&verdict) {
            listed.push((entity, detail));
        }
    }

    fn count(&self, verdict: Verdict) -> u64 {
        self.verdicts.get(&verdict).map_or(0, |&(count, _)| count)
    }

    fn text(&self, tense: usize) -> String {
        let mut text = String::new();
        for (verdict, name, words) in VERDICTS {
            let Some((count, listed)) = self.verdicts.get(&verdict) else {
                continue;
            };
            text += &format!("{name:9} {count} {}\n", words[tense]);
            for (entity, detail) in listed
                .iter()
                .take(LISTED.1)
                .filter(|_| tense == 0 || verdict >= Verdict::Reserved)
            {
                text += format!("            {entity}   {}", detail.replace('\n', " ")).trim_end();
                text += "\n";
            }
        }
        if let (pending @ 1.., overdue) = self.timers {
            text += &format!(
                "timers    {pending} pending in the backup, {overdue} of them overdue; one that has fired since stays fired\n"
            );
        }
        text
    }

    fn json(&self, manifest: &Manifest, is_restored: bool) -> Value {
        let (mut counts, mut items, timers) = (json!({}), Vec::new(), self.timers);
        for (verdict, name, _) in VERDICTS {
            counts[name] = self.count(verdict).into();
            let listed = self.verdicts.get(&verdict).into_iter().flat_map(|(_, listed)| listed);
            items.extend(listed.map(|(entity, detail)| json!({"entity": entity, "state": name, "detail": detail})));
        }
        json!({
            "schema": "isx.restore.documents/1", "backup": manifest.id, "time": timestamp(manifest.cut_ms), "restored": is_restored,
            "counts": counts, "messages": 0, "inboxesLeftOut": self.count(Verdict::Unsettled), "items": items,
            "timers": {"restored": timers.0, "overdue": timers.1, "cancelled": 0, "repeated": 0, "leftOut": 0},
        })
    }
}
