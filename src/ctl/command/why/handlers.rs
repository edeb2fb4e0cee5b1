//! The causes of messages that wait in inboxes.
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::chain::Cause;
use crate::command::entity::children::schema_of;
use crate::command::handler::parked::blocked;
use crate::command::health::handlers::{NO_WORKER, PARKED, START_A_WORKER, lacks_worker, no_worker};
use crate::command::workflow::read::Status;
use crate::environment::Environment;
use crate::link::Cluster;
use crate::link::handlers::{inbox, progress};
use crate::render::shell::command;
use crate::render::text::{counted, span};
use isx_client::Client;
use isx_protocol::inbox::{Front, HandlerName, HandlerStats, InboxSummary};

const BACKOFF: &str = "HANDLER_BACKOFF";
const INBOX: &str = "INBOX";
const RUN: &str = "RUN";
/// The most handlers whose latest failure is looked up.
const FOLLOWED_MAX: usize = 10;

/// `None` if the entity's shard did not answer.
pub(super) async fn of_entity(
    cluster: &Cluster,
    client: &Client,
    entity: (&str, &str),
    patience: Duration,
) -> Option<Vec<Cause>> {
    let mut causes = of_messages(cluster, client, entity, patience).await?;
    causes.splice(..0, timeout(patience, of_run(client, entity)).await.ok()?);
    Some(causes)
}

/// What an open run waits for, if the entity is one.
async fn of_run(client: &Client, (service, key): (&str, &str)) -> Option<Cause> {
    schema_of(client, service).await.ok()??.workflow()?;
    let run = Status::parse(&client.get(service, key).await.ok()??.document)?;
    let stopping = if run.cancelling { "is asked to stop, and " } else { "" };
    let what = match run.state.as_str() {
        "pending" => "has signals, and waits for its start".to_owned(),
        "running" => format!("{stopping}waits for {}", run.waiting?),
        _ => return None,
    };
    Some(Cause::new(RUN, format!("{service}/{key}"), what).next(command!("isxctl workflow show {} {}", service, key)))
}

async fn of_messages(
    cluster: &Cluster,
    client: &Client,
    (service, key): (&str, &str),
    patience: Duration,
) -> Option<Vec<Cause>> {
    let view = timeout(patience, inbox(client, service, key, 1)).await.ok()?.ok()?;
    let Some(summary) = view.summary else {
        return Some(Vec::new());
    };
    // The first message is the front, unless a parked one outside the queue has taken its place.
    let first = view
        .messages
        .into_iter()
        .find(|message| summary.front.as_ref().is_some_and(|front| front.id == message.id));
    let error = first
        .and_then(|message| message.error)
        .or_else(|| summary.last_error.clone().map(|error| error.text));
    let mut causes = of_inbox(cluster, service, &summary, &error.unwrap_or_default());
    if let Some(front) = summary.front.filter(|front| !front.handler.is_empty())
        && let Some(cause) = causes.iter_mut().find(|cause| cause.code == INBOX)
        && let Ok(Some(progress)) = timeout(patience, progress(client, service, key, front.id)).await
    {
        cause.what += &format!(": {progress}");
    }
    Some(causes)
}

fn of_inbox(cluster: &Cluster, service: &str, inbox: &InboxSummary, error: &str) -> Vec<Cause> {
    let entity = format!("{service}/{}", inbox.key);
    let parked = |rest: String| {
        let retry = command!("isxctl handler retry {} --key {}", service, inbox.key);
        let show = command!("isxctl entity {} inbox {}", service, inbox.key);
        Cause::new(PARKED, &entity, rest)
            .until("an operator retries or skips it")
            .next([show, retry].join("\n"))
    };
    let (mut causes, mut set_aside) = (Vec::new(), inbox.handlers.iter().map(|count| count.parked).sum::<u64>());
    match &inbox.front {
        Some(front) if front.is_parked => {
            set_aside = set_aside.saturating_sub(1);
            let behind = match blocked(inbox) {
                0 => String::new(),
                count => format!(", with {} behind it", counted(count as usize, "message")),
            };
            causes.push(parked(format!(
                "has a message for {service}.{} parked after {}{behind}: {error}",
                front.handler,
                counted(front.failures as usize, "failed attempt"),
            )));
        }
        Some(front) => causes.extend(of_front(cluster, service, inbox, front, error)),
        None => {}
    }
    if set_aside > 0 {
        let count = counted(set_aside as usize, "parked message");
        causes.push(parked(format!("has {count} that later ones may pass")).until("an operator retries or skips them"));
    }
    causes
}

fn of_front(cluster: &Cluster, service: &str, inbox: &InboxSummary, front: &Front, error: &str) -> Vec<Cause> {
    let (entity, name) = (
        format!("{service}/{}", inbox.key),
        HandlerName::new(service, &front.handler),
    );
    let show = command!("isxctl entity {} inbox {}", service, inbox.key);
    let mut causes = Vec::new();
    if front.failures > 0 {
        let length = front
            .backoff
            .map(|(_, length_ms)| format!(", with a backoff of {}", span(length_ms)))
            .unwrap_or_default();
        let rest = format!(
            "retries {name} after {}{length}: {error}",
            counted(front.failures as usize, "failed attempt")
        );
        causes.push(
            Cause::new(BACKOFF, &entity, rest)
                .until("an attempt succeeds, or the message is parked")
                .next(show.clone()),
        );
    }
    let count = counted(inbox.messages as usize, "message");
    let cause = if cluster
        .handlers
        .merged()
        .iter()
        .any(|stats| stats.name == name && !stats.has_worker)
    {
        let cause = Cause::new(
            NO_WORKER,
            &entity,
            format!("has {count} in its inbox: no worker for {name}"),
        );
        cause.until("a worker pulls for it").next(START_A_WORKER.to_owned())
    } else if causes.is_empty() {
        let first = if front.handler.is_empty() {
            "declarative".to_owned()
        } else {
            format!("for {name}")
        };
        let cause = Cause::new(
            INBOX,
            &entity,
            format!("has {count} in its inbox; the first is {first}"),
        );
        cause.until("they are handled").next(show)
    } else {
        return causes;
    };
    causes.push(cause.lasting(cluster.as_of_ms.saturating_sub(front.queued_ms)));
    causes
}

/// The handlers that have messages, each with the current state of the inbox that failed last.
pub(super) async fn of_failures(
    cluster: &Cluster,
    client: &Client,
    is_wanted: impl Fn(&HandlerName) -> bool,
    patience: Duration,
) -> Vec<(HandlerStats, Vec<Cause>)> {
    let all = cluster.handlers.merged().into_iter();
    let all = Vec::from_iter(all.filter(|stats| is_wanted(&stats.name) && stats.waiting + stats.parked > 0));
    let failed = all
        .iter()
        .filter_map(|stats| Some((&stats.name, &stats.last_error.as_ref()?.0)));
    let asked = failed.take(FOLLOWED_MAX).map(|(name, key)| async move {
        let mut causes = of_entity(cluster, client, (&name.service, key), patience)
            .await
            .unwrap_or_default();
        // An inbox can be the last failure of several handlers, but only one of them backs off.
        let own_backoff = format!("{}/{key} retries {name} ", name.service);
        causes.retain(|cause| cause.code == PARKED || cause.what.starts_with(&own_backoff));
        (name.clone(), causes)
    });
    let mut found = std::collections::BTreeMap::from_iter(join_all(asked).await);
    all.into_iter()
        .map(|stats| (found.remove(&stats.name).unwrap_or_default(), stats))
        .map(|(causes, stats)| (stats, causes))
        .collect()
}

/// The causes of one handler, from the result of [`of_failures`].
pub(super) fn of_handler(cluster: &Cluster, (stats, failures): (HandlerStats, Vec<Cause>)) -> Vec<Cause> {
    let (below, mut causes): (Vec<_>, Vec<_>) = failures.into_iter().partition(|cause| cause.code == PARKED);
    if stats.parked > 0 {
        let cause = Cause::new(
            PARKED,
            &stats.name,
            format!("has {}", counted(stats.parked as usize, "parked message")),
        );
        causes.push(
            cause
                .until("an operator retries or skips them")
                .next(command!("isxctl handler parked {}", stats.name))
                .because(below),
        );
    }
    if lacks_worker(&stats) {
        let cause = Cause {
            what: no_worker(cluster, &stats),
            ..Cause::new(NO_WORKER, &stats.name, "")
        };
        causes.push(cause.until("a worker pulls for it").next(START_A_WORKER.to_owned()));
    }
    causes
}

/// Adds the results of [`of_failures`] to causes that are findings.
pub(super) fn add_to_findings(
    findings: &mut Vec<Cause>,
    failures: Vec<(HandlerStats, Vec<Cause>)>,
    with_backoffs: bool,
) {
    for (stats, causes) in failures {
        let (parked, backoffs): (Vec<_>, Vec<_>) = causes.into_iter().partition(|cause| cause.code == PARKED);
        let is_its = |finding: &&mut Cause| {
            finding.code == PARKED && finding.what.split(' ').next() == Some(&stats.name.to_string())
        };
        if let Some(finding) = findings.iter_mut().find(is_its) {
            finding.causes = parked;
        }
        findings.extend(backoffs.into_iter().filter(|_| with_backoffs));
    }
}

/// Why an entity's inbox has not moved on, in one line. `None` if that is not known.
pub(crate) async fn why_queued(env: &Environment, client: &Client, service: &str, key: &str) -> Option<String> {
    let cluster = Cluster::ask_within_scope(env).await.ok()?;
    let causes = of_entity(&cluster, client, (service, key), cluster.patience(env)).await?;
    (!causes.is_empty()).then(|| Vec::from_iter(causes.into_iter().map(|cause| cause.what)).join("; "))
}
