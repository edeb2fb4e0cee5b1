//! `handler list`.
use std::collections::BTreeSet;

use serde_json::json;
use tokio::time::timeout;

use crate::command::schema::records;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Cluster;
use crate::link::handlers::require_whole_service;
use crate::render::table::{Cell, Listing};
use crate::render::text::{span, timestamp};
use isx_client::Client;
use isx_protocol::inbox::{HandlerName, HandlerStats};

pub(super) async fn run(env: &Environment, client: &Client, service: Option<&str>) -> Ended {
    let cluster = Cluster::ask_within_scope(env).await?;
    service.map(|name| cluster.services.find(name)).transpose()?;
    let declared = declared(env, client, &cluster).await?;
    let mut all = HandlerStats::merge(
        cluster
            .handlers
            .merged()
            .into_iter()
            .chain(declared.iter().flatten().cloned().map(HandlerStats::idle)),
    );
    let mut omits_service = false;
    if cluster.is_scoped {
        for name in BTreeSet::from_iter(all.iter().map(|stats| stats.name.service.clone())) {
            match require_whole_service(client, &name).await {
                Err(error) if error.exit != exit::NOT_ALLOWED && service.is_none_or(|service| service == name) => {
                    env.say_even_if_quiet(&format!("{name} may be incomplete: your scope could not be checked"));
                    omits_service = true;
                }
                Err(error) if service == Some(&name) => return Err(error),
                Err(_) if service.is_none() => {
                    env.say_even_if_quiet(&format!("{name} is not listed: your scope has only a part of it"));
                    all.retain(|stats| stats.name.service != name);
                    omits_service = true;
                }
                _ => {}
            }
        }
    }
    let is_declared = |stats: &HandlerStats| declared.as_ref().map(|names| names.contains(&stats.name));
    all.retain(|stats| {
        let is_gone = is_declared(stats) == Some(false) && stats.waiting + stats.parked == 0;
        !is_gone && service.is_none_or(|service| service == stats.name.service)
    });
    let count = |stats: &HandlerStats, count: u64| lower_bound(count, cluster.is_complete(stats));
    let error = |stats: &HandlerStats| stats.last_error.clone();
    let mut listing = Listing::new("isx.handler.list/1")
        .column("HANDLER", "handler", |stats: &HandlerStats| stats.name.to_string())
        .column("WAITING", "waiting", |stats| count(stats, stats.waiting))
        .column("RUNNING", "running", |stats| count(stats, stats.running))
        .column("PARKED", "parked", |stats| count(stats, stats.parked))
        .column("OLDEST", "oldestMs", |stats| oldest(&cluster, stats))
        .column("WORKER", "hasWorker", |stats| {
            (if stats.has_worker { "yes" } else { "no" }.to_owned(), stats.has_worker)
        })
        .column("LAST ERROR", "lastError", |stats| {
            error(stats).map(|(_, error)| super::excerpt(&error.text))
        })
        .wide("ERROR KEY", "lastErrorKey", |stats| {
            error(stats).map(|(key, _)| Cell::or_dash(&key))
        })
        .wide("ERROR TIME", "lastErrorAt", |stats| {
            error(stats).map(|(_, error)| timestamp(error.wall_ms))
        })
        .wide("HANDLED", "handled", |stats| stats.handled)
        .wide("REFUSED", "refused", |stats| stats.refused)
        .wide("FAILED", "failed", |stats| stats.failed)
        .json("declared", is_declared)
        .json("complete", |stats| cluster.is_complete(stats))
        .with(&all);
    listing.about = cluster.envelope();
    listing.about.push((
        "complete",
        json!(!omits_service && declared.is_some() && all.iter().all(|stats| cluster.is_complete(stats))),
    ));
    let ended = env.print_listing(&listing)?;
    say_what_is_missing(env, &cluster, &all);
    if declared.is_none() {
        env.say_even_if_quiet("handlers without messages or workers are not listed: the directory does not answer");
    }
    for stats in all.iter().filter(|stats| is_declared(stats) == Some(false)) {
        env.say(&format!(
            "{} has messages, but its schema no longer declares it",
            stats.name
        ));
    }
    Ok(ended)
}

/// `None` if the directory does not answer.
async fn declared(env: &Environment, client: &Client, cluster: &Cluster) -> Result<Option<Vec<HandlerName>>, CtlError> {
    let Ok(Ok(records)) = timeout(cluster.patience(env), records(client, None)).await else {
        return Ok(None);
    };
    let mut names = Vec::new();
    for record in records {
        let schema = record
            .schema
            .parse()
            .map_err(|error| CtlError::new(exit::SKEW, error.to_string()))?;
        names.extend(
            schema
                .handlers()
                .map(|handler| HandlerName::new(&schema.service, &handler.name)),
        );
    }
    Ok(Some(names))
}

pub(super) fn lower_bound(count: u64, is_complete: bool) -> Cell {
    (format!("{}{count}", if is_complete { "" } else { "at least " }), count).into()
}

pub(super) fn oldest(cluster: &Cluster, stats: &HandlerStats) -> Cell {
    let age_ms = stats
        .oldest_ms
        .map(|queued_ms| cluster.as_of_ms.saturating_sub(queued_ms));
    age_ms.map(|ms| (span(ms), ms)).into()
}

pub(super) fn say_what_is_missing(env: &Environment, cluster: &Cluster, all: &[HandlerStats]) {
    cluster.say_who_is_missing(env);
    for (&node, why) in &cluster.handlers.unanswered {
        env.say(&format!("{} does not answer: {why}", cluster.node_name(node)));
    }
    if !all.iter().all(|stats| cluster.is_complete(stats)) {
        env.say_even_if_quiet(
            "some figures are partial: a shard's leader is missing, did not answer, or is still counting",
        );
    }
}
