//! `isxctl undo` and `isxctl entity SERVICE revert`: jobs that put entities back to earlier versions from their retained history.
use clap::Args;
use serde_json::{Value, json};

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::job::{self, JobArgs};
use crate::link::unexpected;
use crate::render::shell::command;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::history::At;
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::job::{Batch, Item, JobResponse, Judged, Listed, Plan, Report, Revert, Tally, Task, Verdict, Work};
use isx_protocol::key::Position;
use isx_protocol::request::{Request, Response};

/// Which changes to undo.
#[derive(Debug, Clone, Args)]
pub struct UndoArgs {
    /// The user who made the changes, as `history` names them
    #[arg(long, value_name = "USER", value_parser = clap::builder::NonEmptyStringValueParser::new(), required = true)]
    by: Option<String>,
    /// Undo changes from this time on: an instant such as 2026-12-28T09:10Z, or a duration such as 2h
    #[arg(long, value_name = "TIME|SPAN", value_parser = At::parse_time, required = true)]
    since: Option<At>,
    /// Undo changes up to this time
    #[arg(long, value_name = "TIME|SPAN", value_parser = At::parse_time)]
    until: Option<At>,
    /// Only this service, and the children that its changes have reached (repeatable)
    #[arg(long, value_name = "SERVICE")]
    service: Vec<String>,
    /// Undo the changes of this job instead
    #[arg(long, value_name = "OP", conflicts_with_all = ["by", "since", "until", "service"])]
    job: Option<OpId>,
    #[command(flatten)]
    run: JobArgs,
}

/// Which version to go back to.
#[derive(Debug, Clone, Args)]
#[command(group(clap::ArgGroup::new("target").args(["to", "at"]).required(true)))]
pub struct RevertArgs {
    /// Entity key
    key: String,
    /// The version to go back to
    #[arg(long, value_name = "VERSION")]
    to: Option<u64>,
    /// Go back to the version of this time: an instant such as 2026-12-28T09:10Z, or a duration such as 2h
    #[arg(long, value_name = "TIME|SPAN", value_parser = At::parse_time)]
    at: Option<At>,
    /// Fail unless the entity is at this version
    #[arg(long, value_name = "V")]
    if_version: Option<u64>,
    /// Revert although later versions had outside effects, such as messages; those effects stay
    #[arg(long)]
    force: bool,
}

pub(crate) async fn undo(env: &Environment, args: UndoArgs) -> Ended {
    let work = match (args.job, args.by, args.since) {
        (Some(job), ..) => Work::UndoJob(job),
        (None, Some(name), Some(since)) => Work::UndoUser {
            name,
            since,
            until: args.until,
            services: args.service,
        },
        _ => return Err(CtlError::new(exit::USAGE, "give --by and --since, or --job")),
    };
    run(env, &env.connect().await?, work, &args.run).await
}

pub(crate) async fn run(env: &Environment, client: &Client, mut work: Work, args: &JobArgs) -> Ended {
    let plan = client.request(ask::plan_job(work.clone())).await?;
    // A duration would select other changes after the operator has agreed.
    if let (Work::UndoUser { since, until, .. }, Task::Undo(selected)) = (&mut work, &plan.task) {
        (*since, *until) = (At::Time(selected.since_ms), until.map(|_| At::Time(selected.until_ms)));
    }
    let notes = Vec::from_iter((!plan.without_history.is_empty()).then(|| {
        format!(
            "these keep no history, and stay as they are: {}",
            plan.without_history.join(", ")
        )
    }));
    let note_lines = String::from_iter(notes.iter().map(|note| format!("note: {note}\n")));
    let Report {
        mut tally, mut listed, ..
    } = job::try_plan(env, client, &plan).await?;
    if tally.counts.is_empty() {
        let (text, next) = match &work {
            Work::UndoUser { name, .. } => (
                format!("the history has no changes by `{name}` in that time"),
                "isxctl user list",
            ),
            _ => (
                format!("the history has no changes of {}", work.object()),
                "isxctl op list --all",
            ),
        };
        return Err(CtlError::new(
            exit::NOT_FOUND,
            text + &String::from_iter(notes.iter().map(|note| format!("; {note}"))),
        )
        .next(next));
    }
    let (is_run, writes, mut reverse) = (!env.global.dry_run, tally.count(Verdict::is_write), None);
    if is_run && writes > 0 {
        env.say((job::lines(&tally, &listed, false) + &note_lines).trim_end());
        env.consent(&format!("undo {} for {writes} entities", work.object()))?;
        let started = job::start(client, work, args, tally.scanned, None).await?;
        if args.no_wait {
            return job::show(env, &started, &[]);
        }
        let (job, skipped) = job::finish(env, client, started.id).await?;
        (tally, listed, reverse) = (job.tally, skipped, Some(command!("isxctl undo --job {}", job.id)));
    }
    let mut document = document("isx.undo/1", (&tally, &listed), is_run, &notes);
    document["reverse"] = reverse.as_deref().map(|reverse| env.here(reverse)).into();
    let reverse = reverse
        .map(|reverse| format!("to undo this:  {reverse}\n"))
        .unwrap_or_default();
    env.print_either(
        &document,
        &(job::lines(&tally, &listed, is_run) + &note_lines + &reverse),
    )?;
    Ok(exit_code(&tally))
}

pub(crate) async fn revert(env: &Environment, service: &str, args: RevertArgs) -> Ended {
    let (client, key) = (env.connect().await?, args.key.as_str());
    let (name, at) = (
        format!("{service}/{key}"),
        args.at.unwrap_or(At::Version(args.to.unwrap_or_default())),
    );
    let to = client.get_at(service, key, at).await?.version;
    let current = async || {
        client
            .history(service, key)
            .await
            .map(|versions| versions.first().map_or(0, |latest| latest.version))
    };
    if current().await? == 0 {
        return Err(CtlError::new(
            exit::NOT_FOUND,
            format!("{name} does not exist, and has no history"),
        ));
    }
    let refusal = |verdict, why: &str| {
        let error = CtlError::new(
            if verdict == Verdict::ChangedSince && args.if_version.is_some() {
                exit::CONFLICT
            } else {
                exit::REFUSED
            },
            format!("cannot revert {name}: {why}"),
        );
        if verdict == Verdict::SideEffects && !args.force {
            error.next(env.again(&[], &["--force"]))
        } else {
            error
        }
    };
    let check = |listed: &[Listed]| match listed
        .iter()
        .find(|listed| listed.entity == Position::new(service, key))
    {
        Some(own) => Err(refusal(own.verdict, &own.detail)),
        None => Ok(()),
    };
    let mut revert = Revert {
        service: service.to_owned(),
        key: key.to_owned(),
        to,
        if_version: args.if_version,
        is_forced: args.force,
        cascades_since_ms: None,
    };
    let alone = client.request(ask::plan_job(Work::Revert(revert.clone()))).await?;
    revert.cascades_since_ms = first_cascade(&client, &alone, Position::new(service, key)).await?;
    let plan = client.request(ask::plan_job(Work::Revert(revert.clone()))).await?;
    let Report {
        mut tally, mut listed, ..
    } = job::try_plan(env, &client, &plan).await?;
    check(&listed)?;
    let (is_run, writes, deletes) = (
        !env.global.dry_run,
        tally.count(Verdict::is_write),
        tally.count(|verdict| verdict == Verdict::Deleted),
    );
    if is_run && writes > 0 {
        if writes > 1 || deletes > 0 {
            env.say(job::lines(&tally, &listed, false).trim_end());
            env.consent(&format!(
                "revert {name}, which writes {} and deletes {deletes}",
                writes - deletes
            ))?;
        }
        env.agreed();
        let started = job::start(&client, Work::Revert(revert), &JobArgs::default(), tally.scanned, None).await?;
        let (job, skipped) = job::finish(env, &client, started.id).await?;
        (tally, listed) = (job.tally, skipped);
        if tally.count(Verdict::is_write) == 0 {
            check(&listed)?;
        }
    }
    let text = match (tally.count(|_| true), tally.count(Verdict::is_write)) {
        (0 | 1, 0) => format!("{name} already is as in version {to}\n"),
        (1, 1) if is_run => format!("{name}   v{}   as in version {to}\n", current().await?),
        _ => job::lines(&tally, &listed, is_run),
    };
    env.print_either(&document("isx.revert/1", (&tally, &listed), is_run, &[]), &text)?;
    Ok(exit_code(&tally))
}

/// When the versions to revert first sent a message to a child. Without one, no other service needs to be searched.
async fn first_cascade(client: &Client, plan: &Plan, entity: Position) -> Result<Option<u64>, CtlError> {
    let mut batch = Batch {
        task: plan.task.clone(),
        items: vec![Item::new(entity)],
        id: RequestId(0),
        user: String::new(),
        started_ms: 0,
        is_dry_run: true,
    };
    loop {
        let Response::Job(response) = client.request(Request::JobBatch(Box::new(batch.clone()))).await? else {
            return Err(unexpected());
        };
        let JobResponse::Judged(mut all) = *response else {
            return Err(unexpected());
        };
        let windows = match all.pop().ok_or_else(unexpected)? {
            Judged::Done { fact, .. } => fact.windows,
            Judged::Continue(examined, needs) if !needs.is_empty() => examined.windows,
            Judged::Continue(examined, _) => {
                batch.items[0].examined = Some(examined);
                continue;
            }
            Judged::Later => return Ok(Some(0)),
        };
        return Ok(windows.first().map(|window| window.0));
    }
}

fn exit_code(tally: &Tally) -> u8 {
    if tally.count(Verdict::is_skip) > 0 {
        exit::PARTLY
    } else {
        exit::OK
    }
}

fn document(schema: &str, (tally, listed): (&Tally, &[Listed]), is_done: bool, notes: &[String]) -> Value {
    use Verdict::{Changed, ChangedSince, Created, Deleted, Expired, Incomplete, Pending, Refused, Same, SideEffects};
    let count = |wanted| tally.count(|verdict| verdict == wanted);
    let mut counts = json!({"revert": count(Changed), "delete": count(Deleted), "create": count(Created)});
    for verdict in [Same, ChangedSince, SideEffects, Expired, Incomplete, Refused, Pending] {
        counts[verdict.name()] = count(verdict).into();
    }
    // The document's schema requires these members.
    for name in ["timerLost", "poolLost", "unsettled"] {
        counts[name] = 0.into();
    }
    let items = Value::from_iter(listed.iter().map(Listed::to_json));
    json!({"schema": schema, "done": is_done, "counts": counts, "messages": 0, "notes": notes, "items": items})
}
