//! Tries, starts, follows and shows the jobs that the cluster runs.
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::Value;

use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::text::{span, timestamp};
use crate::render::visible;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::job::{Job, JobAction, Listed, Plan, Report, Tally, Verdict, Work};
use isx_protocol::op::OpState;

/// How many entities of each kind a text names.
const LINES: usize = 20;
/// How long the directory may be without a leader before a watcher gives up.
const PATIENCE: Duration = Duration::from_secs(30);

/// What a plan and a run say about each verdict.
const WORDS: [(Verdict, [&str; 2]); 13] = [
    (Verdict::Changed, ["to change", "changed"]),
    (Verdict::Deleted, ["to delete", "deleted"]),
    (Verdict::Created, ["to create again", "created again"]),
    (Verdict::Same, ["already as before"; 2]),
    (Verdict::OnTheWay, ["with an update under way"; 2]),
    (Verdict::Missing, ["missing"; 2]),
    (Verdict::Stale, ["stale"; 2]),
    (Verdict::ChangedSince, ["skipped: changed again since"; 2]),
    (Verdict::SideEffects, ["skipped: had outside effects"; 2]),
    (Verdict::Expired, ["skipped: past their time to live"; 2]),
    (Verdict::Incomplete, ["skipped: history incomplete"; 2]),
    (Verdict::Refused, ["skipped: cannot be written"; 2]),
    (Verdict::Pending, ["skipped: messages to children have not arrived"; 2]),
];

/// How a job runs.
#[derive(Debug, Clone, Default, Args)]
pub struct JobArgs {
    /// Change at most this many entities per second [default: 10000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// Start the job and return; `isxctl op watch` follows it
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// A dry run of the whole plan, with a progress line.
pub(crate) async fn try_plan(env: &Environment, client: &Client, plan: &Plan) -> Result<Report, CtlError> {
    let bar = env.progress(None, "{spinner} {pos} scanned, {elapsed}");
    let report = client
        .try_plan(plan, |sum| {
            bar.set_position(sum.tally.scanned + sum.tally.entries);
            true
        })
        .await;
    bar.finish_and_clear();
    Ok(report?)
}

/// `expected` is the number of entities that it will scan, or 0.
pub(crate) async fn start(
    client: &Client,
    work: Work,
    args: &JobArgs,
    expected: u64,
    id: Option<RequestId>,
) -> Result<Job, CtlError> {
    Ok(client
        .request(ask::start_job(
            work,
            args.rate.unwrap_or(0),
            expected,
            id.unwrap_or_else(RequestId::random),
        ))
        .await?)
}

/// Waits for a job's end, and returns it with its list. A signal or the limit ends only the wait.
pub(crate) async fn follow(
    env: &Environment,
    client: &Client,
    id: OpId,
    limit: Option<Duration>,
) -> Result<(Job, Vec<Listed>), CtlError> {
    let bar = env.progress(Some(1), "{msg}\n[{bar:32}] {pos}/{len}, {eta} left");
    let (began, mut answered, mut told) = (Instant::now(), Instant::now(), String::new());
    let watching = async {
        loop {
            let watched = client.watch_job(id, |job| {
                let waits_for = if job.detail.is_empty() {
                    String::new()
                } else {
                    format!(": {}", visible::cell(&job.detail))
                };
                let message = format!("{}{waits_for}", title(job));
                // A change of leader is no news.
                if bar.is_hidden()
                    && message != told
                    && began.elapsed() > Duration::from_secs(3)
                    && !job.state.is_over()
                {
                    env.say(&message);
                    told.clone_from(&message);
                }
                let scanned = job.tally.scanned + job.tally.entries;
                bar.set_length(job.expected.max(scanned).max(1));
                bar.set_position(scanned);
                bar.set_message(message);
                answered = Instant::now();
                !job.state.is_over() && limit.is_none_or(|limit| began.elapsed() < limit)
            });
            match watched.await {
                Err(error) if error.wire().is_none() && answered.elapsed() < PATIENCE => {
                    tokio::time::sleep(Duration::from_millis(400)).await
                }
                other => return other.map_err(CtlError::from),
            }
        }
    };
    let watched = tokio::select! {
        watched = watching => watched,
        _ = tokio::signal::ctrl_c() => Err(CtlError::new(exit::INTERRUPTED, format!("detached; {id} continues in the cluster"))),
    };
    bar.finish_and_clear();
    let job = watched.map_err(|error| {
        error
            .with_committed(Committed::Unknown)
            .next(command!("isxctl op watch {}", id))
            .next(command!("isxctl op cancel {}", id))
    })?;
    let listed = if job.tally.count(Verdict::is_listed) > 0 {
        client.skipped_by_job(id).await?
    } else {
        Vec::new()
    };
    Ok((job, listed))
}

/// Runs a job to its end. One that is cancelled or fails is an error.
pub(crate) async fn finish(env: &Environment, client: &Client, id: OpId) -> Result<(Job, Vec<Listed>), CtlError> {
    let (job, listed) = follow(env, client, id, None).await?;
    if job.state == OpState::Done {
        return Ok((job, listed));
    }
    let changed = job.tally.count(Verdict::is_write);
    let mut error = CtlError::new(exit_code(&job), format!("{} after it changed {changed}", title(&job)));
    error
        .causes
        .extend((!job.detail.is_empty()).then(|| job.detail.clone()));
    Err(error
        .with_committed(if changed > 0 {
            Committed::Yes
        } else {
            Committed::Unknown
        })
        .next(command!("isxctl op show {}", id)))
}

pub(crate) fn exit_code(job: &Job) -> u8 {
    match job.state {
        OpState::Done if job.tally.count(Verdict::is_skip) > 0 => exit::PARTLY,
        OpState::Done => exit::OK,
        OpState::Cancelled => exit::CONFLICT,
        OpState::Failed => exit::REFUSED,
        _ => exit::TIME_LIMIT,
    }
}

pub(crate) async fn watch(env: &Environment, client: &Client, id: OpId, limit: Option<Duration>) -> Ended {
    let (job, listed) = follow(env, client, id, limit).await?;
    show(env, &job, &listed).map(|_| exit_code(&job))
}

/// A pause and a cancellation return when the job has stopped.
pub(crate) async fn control(env: &Environment, client: &Client, mut job: Job, action: JobAction) -> Ended {
    if !env.global.dry_run {
        let (id, began) = (client.control_job(job.id, action).await?.id, Instant::now());
        job = client
            .watch_job(id, |job| job.stopping.is_some() && began.elapsed() < env.global.timeout)
            .await?;
    }
    show(env, &job, &[]).map(|_| {
        if job.stopping.is_some() {
            exit::TIME_LIMIT
        } else {
            exit::OK
        }
    })
}

fn title(job: &Job) -> String {
    format!("{}  {} {}  {}", job.id, job.kind, visible::cell(&job.object), job.state)
}

pub(crate) fn json(job: &Job, listed: &[Listed]) -> Value {
    let mut json = serde_json::json!({"schema": "isx.job/1", "op": job.id});
    for (name, value) in job
        .to_json()
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| *name != "id")
    {
        json[name] = value.clone();
    }
    json["items"] = listed.iter().map(Listed::to_json).collect();
    json
}

pub(crate) fn show(env: &Environment, job: &Job, listed: &[Listed]) -> Ended {
    if env.format() == Format::Name {
        return env.print_name(&job.id.to_string());
    }
    let mut text = match job.state.is_over() {
        true => format!(
            "{} after {}\n",
            title(job),
            span((job.ended_ms - job.started_ms).max(1_000))
        ),
        false => format!(
            "{}, since {} by {}, at most {}/s\n",
            title(job),
            timestamp(job.started_ms),
            job.by,
            job.rate
        ),
    };
    if !job.detail.is_empty() {
        text += &format!("{:9}{}\n", "", visible::cell(&job.detail));
    }
    env.print_either(
        &json(job, listed),
        &format!(
            "{text}{:>8} scanned\n{}",
            job.tally.scanned,
            lines(&job.tally, listed, true)
        ),
    )
}

/// A line for each verdict, with the first entities of each listed one.
pub(crate) fn lines(tally: &Tally, listed: &[Listed], is_done: bool) -> String {
    let mut text = String::new();
    for (verdict, words) in WORDS {
        let Some(count @ 1..) = tally.counts.get(&verdict).copied() else {
            continue;
        };
        text += &format!("{count:>8} {}\n", words[usize::from(is_done)]);
        let own = Vec::from_iter(listed.iter().filter(|listed| listed.verdict == verdict).take(LINES));
        for Listed { entity, detail, .. } in &own {
            text += format!(
                "{:11}{}   {}",
                "",
                visible::cell(&entity.to_string()),
                visible::cell(detail)
            )
            .trim_end();
            text += "\n";
        }
        if count > own.len() as u64 && !own.is_empty() {
            text += &format!("{:11}and {} more; `-o json` lists them\n", "", count - own.len() as u64);
        }
    }
    text
}
