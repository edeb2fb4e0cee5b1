//! Counts entities, or changes all that match with a job. Each change is an ordinary write, so actions, indexes and watchers see it.
use super::children::schema_of;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::job::{self, JobArgs};
use crate::link::handlers::each_inbox;
use crate::render::shell::command;
use crate::render::text::counted;
use futures_util::{StreamExt, stream};
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{InboxSummary, InboxWrite, LIST_MAX};
use isx_protocol::job::Edit;
use isx_protocol::job::{self as jobs, Job, Listed, Verdict, Work};
use isx_protocol::request::Change;
use isx_protocol::schema::OnDelete;
use serde_json::json;

const CLEARS_IN_FLIGHT: usize = 256;

/// Selects many entities in the place of one key.
#[derive(Debug, Clone, clap::Args)]
#[group(id = "many", multiple = true, conflicts_with_all = ["key", "Waiting"])]
pub struct Many {
    /// Change every entity that meets this condition, such as 'status = paused' (repeatable; needs no index)
    #[arg(id = "where", long, value_name = "CONDITION")]
    conditions: Vec<String>,
    /// Change every entity whose key starts with this text
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Change every entity of the service
    #[arg(long, conflicts_with_all = ["where", "prefix"])]
    all: bool,
}

/// The entities of a service whose keys start with a prefix.
pub(crate) struct Selection<'a> {
    pub(crate) client: &'a Client,
    pub(crate) service: &'a str,
    pub(crate) prefix: &'a str,
}

pub(crate) fn entities(count: u64) -> String {
    format!("{count} {}", if count == 1 { "entity" } else { "entities" })
}

fn selection(service: &str, prefix: &str, conditions: Vec<String>) -> jobs::Selection {
    conditions
        .into_iter()
        .fold(jobs::Selection::new(service).prefix(prefix), jobs::Selection::filter)
}

pub(super) async fn count(env: &Environment, service: &str, prefix: &str, conditions: Vec<String>) -> Ended {
    let client = env.connect().await?;
    let plan = client
        .request(ask::plan_job(Work::Count(selection(service, prefix, conditions))))
        .await?;
    let tally = job::try_plan(env, &client, &plan).await?.tally;
    let count = tally.count(|_| true);
    env.print_either(
        &json!({"schema": "isx.count/1", "service": service, "count": count, "scanned": tally.scanned}),
        &format!("{count}\n"),
    )
}

pub(super) async fn change(
    env: &Environment,
    service: &str,
    many: Many,
    change: Change,
    args: &JobArgs,
    id: Option<RequestId>,
) -> Ended {
    let (client, prefix) = (env.connect().await?, many.prefix.unwrap_or_default());
    // Such a delete has an output of its own.
    let is_purge = change == Change::Delete && many.conditions.is_empty();
    let deletes = change.deletes();
    let chosen = selection(service, &prefix, many.conditions);
    let edit = match change {
        Change::Patch(patch) => Edit::Patch(patch),
        Change::Commit(commit) => Edit::Commit(commit),
        Change::Delete => Edit::Delete,
        _ => return Err(CtlError::new(exit::USAGE, "a job can patch, commit or delete")),
    };
    let work = Work::Change(chosen.clone(), edit);
    let plan = client.request(ask::plan_job(work.clone())).await?;
    if deletes {
        let all = Selection {
            client: &client,
            service,
            prefix: &prefix,
        };
        if is_purge {
            all.check_inboxes().await?;
        }
        all.warn_of_cascades(env).await?;
    }
    let tried = match env.global.dry_run {
        true => job::try_plan(env, &client, &plan).await?,
        false => client.try_plan(&plan, |sum| sum.tally.counts.is_empty()).await?,
    };
    // The job tries every entity anyway, so after the first page it is enough to count.
    let tally = match tried.next {
        Some(_) => {
            job::try_plan(env, &client, &client.request(ask::plan_job(Work::Count(chosen))).await?)
                .await?
                .tally
        }
        None => tried.tally.clone(),
    };
    let (matched, writes) = (tally.count(|_| true), tried.tally.count(Verdict::is_write));
    if tally.scanned == 0 && prefix.ends_with('*') {
        env.say("--prefix takes plain text: leave out the `*`");
    }
    let purged = |deleted, (tally, listed): (&jobs::Tally, &[Listed])| {
        let (dry_run, verb) = (
            env.global.dry_run,
            if env.global.dry_run {
                "would be deleted"
            } else {
                "deleted"
            },
        );
        if let Some(first) = listed.first() {
            let refusing = tally.count(Verdict::is_skip);
            let text = match dry_run {
                true => format!("{refusing} of {} would refuse the delete", entities(deleted + refusing)),
                false => format!("deleted {}, and {refusing} refused the delete", entities(deleted)),
            };
            return Err(partly(text, first).with_committed(if deleted > 0 && !dry_run {
                Committed::Yes
            } else {
                Committed::No
            }));
        }
        let document = json!({"schema": "isx.deleted/1", "service": service, "prefix": prefix, "deleted": deleted, "dryRun": dry_run});
        env.print_either(
            &document,
            &format!("{service}/{prefix}*   {} {verb}\n", entities(deleted)),
        )
    };
    // A retry finds its job, whatever matches by now.
    if env.global.dry_run || writes == 0 && tried.next.is_none() && id.is_none() {
        if is_purge {
            return purged(writes, (&tally, &tried.listed));
        }
        let mut document = tally.to_json();
        (document["schema"], document["items"]) = (
            "isx.job.plan/1".into(),
            tried.listed.iter().map(Listed::to_json).collect(),
        );
        env.print_either(
            &document,
            &format!(
                "{:>8} to scan\n{}",
                tally.scanned,
                job::lines(&tally, &tried.listed, false)
            ),
        )?;
        return Ok(if tried.listed.is_empty() {
            exit::OK
        } else {
            exit::PARTLY
        });
    }
    if let Some(first) = tried.listed.first() {
        let (refusing, seen) = (
            tried.tally.count(Verdict::is_skip),
            entities(tried.tally.count(|_| true)),
        );
        env.say_even_if_quiet(&format!(
            "warning: {refusing} of the first {seen} would refuse the {}: {}: {}",
            work.kind(),
            first.entity,
            first.detail
        ));
    }
    let scans = if is_purge {
        String::new()
    } else {
        format!(", which scans {}", tally.scanned)
    };
    env.consent(&format!(
        "{} {} of {service}/{prefix}*{scans}",
        work.kind(),
        entities(matched)
    ))?;
    let started = job::start(&client, work, args, tally.scanned, id).await?;
    if args.no_wait {
        return job::show(env, &started, &[]);
    }
    let (job, listed) = job::finish(env, &client, started.id).await?;
    match is_purge {
        true => purged(job.tally.count(Verdict::is_write), (&job.tally, &listed)),
        false => job::show(env, &job, &listed).map(|_| job::exit_code(&job)),
    }
}

fn partly(text: String, first: &Listed) -> CtlError {
    let mut error = CtlError::new(exit::PARTLY, text);
    error.causes.push(format!("{}: {}", first.entity, first.detail));
    error
}

impl Selection<'_> {
    /// Refuses to discard work that handlers still have to do.
    async fn check_inboxes(&self) -> Result<(), CtlError> {
        let service = self.service;
        let schema = schema_of(self.client, service).await?;
        if schema.is_none_or(|schema| schema.handlers().next().is_none()) {
            return Ok(());
        }
        let mut first = None;
        let keep_first = |inbox: InboxSummary| {
            first = Some(inbox);
            false
        };
        each_inbox(self.client, (service, self.prefix), false, keep_first).await?;
        let Some(InboxSummary { key, messages, .. }) = first else {
            return Ok(());
        };
        let count = counted(messages as usize, "message");
        let text = format!("cannot delete entities of {service}: {service}/{key} has {count} in its inbox");
        Err(CtlError::new(exit::REFUSED, text)
            .next(command!("isxctl handler list {}", service))
            .next(command!("isxctl handler skip {} --all --dry-run", service)))
    }

    /// Refuses the messages in the first inboxes. Returns whether it took any.
    pub(crate) async fn clear_inboxes(&self) -> Result<bool, CtlError> {
        let mut keys = Vec::new();
        let keep = |inbox: InboxSummary| {
            keys.push(inbox.key);
            keys.len() < LIST_MAX as usize
        };
        each_inbox(self.client, (self.service, self.prefix), false, keep).await?;
        let clear = |key| {
            self.client
                .change(self.service, key, InboxWrite::Clear { by: String::new() }.into())
        };
        let mut outcomes = stream::iter(keys.iter().map(String::as_str))
            .map(clear)
            .buffer_unordered(CLEARS_IN_FLIGHT);
        let mut took_any = false;
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(_) => took_any = true,
                Err(error) if error.wire().is_some_and(|error| error.code == Code::NoSuchMessage) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(took_any)
    }

    pub(crate) async fn count_inbox_messages(&self) -> Result<usize, CtlError> {
        let mut messages = 0;
        let add = |inbox: InboxSummary| {
            messages += inbox.messages as usize;
            true
        };
        each_inbox(self.client, (self.service, self.prefix), false, add).await?;
        Ok(messages)
    }

    async fn warn_of_cascades(&self, env: &Environment) -> Result<(), CtlError> {
        let schema = schema_of(self.client, self.service).await?;
        for relation in schema.iter().flat_map(|schema| &schema.children) {
            if relation.on_delete == OnDelete::Cascade {
                env.say_even_if_quiet(&format!(
                    "this also deletes their children in {}, which are not counted",
                    relation.service
                ));
            }
        }
        Ok(())
    }

    fn deletion(&self) -> Work {
        Work::Change(selection(self.service, self.prefix, Vec::new()), Edit::Delete)
    }

    /// Counts the entities. It fails if the schema allows no delete.
    pub(crate) async fn count(&self) -> Result<u64, CtlError> {
        self.client.request(ask::plan_job(self.deletion())).await?;
        Ok(self
            .client
            .count(selection(self.service, self.prefix, Vec::new()))
            .await?)
    }

    /// Returns how many it has deleted. An entity that refuses does not stop the others.
    pub(crate) async fn delete(&self, env: &Environment, expected: u64) -> Result<u64, CtlError> {
        let started = job::start(self.client, self.deletion(), &JobArgs::default(), expected, None).await?;
        let (Job { tally, .. }, listed) = job::finish(env, self.client, started.id).await?;
        let deleted = tally.count(Verdict::is_write);
        listed.first().map_or(Ok(deleted), |first| {
            let text = format!(
                "deleted {}, and {} refused the delete",
                entities(deleted),
                tally.count(Verdict::is_skip)
            );
            Err(partly(text, first)
                .with_committed(if deleted > 0 { Committed::Yes } else { Committed::No })
                .next(env.again(&[], &[])))
        })
    }
}
