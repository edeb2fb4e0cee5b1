//! `isxctl standby promote`: applies the last cut, and opens the shards. Nothing is rolled back.
use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use isx_protocol::backup::RestorePhase;
use isx_protocol::standby::{StandbyState, StandbyStep};
use isx_state::backup::follow::standby;
use isx_state::backup::manifest::Catalog;
use isx_state::backup::retirement;

use super::feed::{Feed, POLL_EVERY, chain_of, look_up, newer_full_backup, patiently};
use super::handover::Handover;
use crate::backup::{Access, Chain, Link, Repository};
use crate::command::restore::remaining;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::timestamp;
use crate::signals::{Signals, ignore_hangups};

#[derive(Debug, Clone, Args)]
pub struct PromoteArgs {
    /// Where the continuous backup is: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "DEST", required_unless_present = "as_is")]
    from: Option<String>,
    #[command(flatten)]
    access: Access,
    /// Retire the source cluster, which this context reaches, and wait for its last write
    #[arg(long, value_name = "CONTEXT", conflicts_with = "as_is")]
    planned: Option<String>,
    /// Promote the data that the standby has, without reading a destination
    #[arg(long, conflicts_with = "from")]
    as_is: bool,
}

pub(super) async fn run(env: &Environment, args: &PromoteArgs) -> Ended {
    let (link, _) = Link::connect(env).await?;
    let repository = match &args.from {
        Some(from) => Some(Repository::open(from, &args.access, false, env.notifier()).await?),
        None => None,
    };
    let Some((restore, state)) = look_up(&link).await?.1 else {
        let text = "this cluster is no standby, or is still loading its base; nothing was changed";
        return Err(CtlError::new(exit::REFUSED, text).next("isxctl status"));
    };
    let was_done = restore.phase == RestorePhase::Done;
    let is_loading = restore.phase == RestorePhase::Loading;
    let handover = match is_loading {
        true => prepare(env, args, &link, repository.as_ref(), &state).await?,
        false => None,
    };
    if !was_done && !env.global.dry_run {
        // A promotion that continues has had its consent.
        env.agreed();
        env.changes_here();
        ignore_hangups()?;
        let (mut signals, chain) = (Signals::catch()?, chain_of(&state));
        match (handover, repository.as_ref().filter(|_| is_loading)) {
            (Some(handover), Some(repository)) => {
                handover
                    .retire_and_wait(env, (repository, &chain), &mut signals)
                    .await?
            }
            (None, Some(repository)) => {
                let own = link.client.cluster().to_string();
                repository.set_successor(&chain.cluster, &own).await.map_err(|mut error| {
if error.exit == exit::NOT_ALLOWED {
error.message += "; a promotion must record itself there. Without that right, run `standby follow --once` and promote with --as-is";
}
error
})?
            }
            (_, None) => {}
        }
        let promoted = async {
            if is_loading {
                apply_last_cut(env, &link, repository.as_ref(), (restore.number, &chain)).await?;
            }
            Ok(patiently(&link, async || standby::open(&link, restore.number).await).await?)
        };
        signals.interrupt(promoted).await.map_err(|error| {
            let mut text = format!(
                "{}; the promotion has not finished, so shards may not serve yet",
                error.message
            );
            text.extend(
                args.planned
                    .iter()
                    .map(|context| format!(", and {context} is still retired")),
            );
            CtlError::new(error.exit, text).next(env.again(&[], &[]))
        })?;
    }
    let (own, record) = look_up(&link).await?;
    let state = record.map_or(state, |(_, state)| state);
    link.client.close().await;
    let (time, is_promoted) = (timestamp(state.time_ms), was_done || !env.global.dry_run);
    let remaining = remaining_steps(&link, args.planned.as_deref(), &state, &own.catalog);
    let mut text = match (was_done, is_promoted) {
        (true, _) => format!("the standby was already promoted, with the data of {time}\n"),
        (false, true) => format!("promoted  with the data of {time}; the cluster is serving\n"),
        (false, false) if args.as_is => format!("the standby has the data of {time}, and can be promoted\n"),
        (false, false) => format!("the standby has the data of {time}, and can be promoted; that retires its source\n"),
    };
    if !was_done {
        text += &remaining::lines(&remaining);
    }
    let document =
        json!({"schema": "isx.standby.promote/1", "time": time, "promoted": is_promoted, "remaining": remaining});
    env.print_either(&document, &text)
}

fn remaining_steps(link: &Link, retired: Option<&str>, state: &StandbyState, catalog: &Catalog) -> Vec<String> {
    let source = match retired {
        Some(context) => format!("stop the nodes and the collector of {context}, which is retired"),
        None => "unless this is a drill, keep applications and workers away from the old cluster, and stop its nodes"
            .to_owned(),
    };
    let mut steps = [vec![source], remaining::steps(link, state.ca.as_deref(), true)].concat();
    let services = catalog.services.iter();
    let exposed = Vec::from_iter(
        services
            .filter(|service| service.replicas < 3)
            .map(|service| service.name.as_str()),
    );
    if !exposed.is_empty() {
        steps.push(format!(
            "give these services and indexes three replicas with `service set --replicas`, unless they need fewer: {}",
            exposed.join(", ")
        ));
    }
    steps
}

/// Makes the checks and asks for consent. It changes neither cluster.
async fn prepare<'a>(
    env: &Environment,
    args: &'a PromoteArgs,
    link: &'a Link,
    repository: Option<&Repository>,
    state: &StandbyState,
) -> Result<Option<Handover<'a>>, CtlError> {
    let chain = chain_of(state);
    if let Some(repository) = repository {
        let successor = repository.successor(&chain.cluster).await?;
        retirement::check_successor(successor.as_ref(), &link.client.cluster().to_string())?;
        check_destination(env, link, repository, &chain).await?;
        // A planned promotion waits for rounds that are newer than any full backup.
        if args.planned.is_none()
            && let Some(text) = newer_full_backup(repository, &chain).await?
        {
            let advice =
                "To give it up, apply the remaining rounds with `standby follow --once`, and then promote with --as-is";
            return Err(CtlError::new(exit::REFUSED, format!("{text}. {advice}")));
        }
    } else if state.reached == 0 {
        return Err(CtlError::new(
            exit::REFUSED,
            "the standby has no cut yet; pass --from DEST",
        ));
    } else {
        // A promotion that has begun cannot be undone, so it must not begin if it cannot finish.
        wait_for_cut(link, |now| now.is_whole() || now.reached > state.reached).await?;
    }
    let handover = match &args.planned {
        Some(context) => Some(Handover::prepare(env, context, &chain, link).await?),
        None => None,
    };
    env.consent(&match &args.planned {
        Some(context) => format!("retire {context}, and promote this standby in its place"),
        None if args.as_is => format!(
            "promote this standby with its data of {}, and give up all later writes",
            timestamp(state.time_ms)
        ),
        None => "promote this standby, retire its source if that still runs, and give up the writes that have not reached the destination".to_owned(),
    })?;
    Ok(handover)
}

async fn apply_last_cut(
    env: &Environment,
    link: &Link,
    repository: Option<&Repository>,
    (restore, chain): (u64, &Chain),
) -> Result<(), CtlError> {
    standby::ask(link, restore, StandbyStep::Promote).await?;
    let (own, record) = look_up(link).await?;
    if let Some((repository, record)) = repository.zip(record) {
        let caught_up = async {
            link.add_erasures(&repository.erasures(&chain.cluster).await?).await?;
            let last = repository.last_round(chain).await?.unwrap_or(0);
            Feed::resume(env, (link, own), repository, record)
                .await?
                .catch_up(last, true)
                .await
        };
        caught_up.await.map_err(|error| {
            let text = format!(
                "{}; --as-is promotes the cut that the standby has, and gives up all later writes",
                error.message
            );
            CtlError::new(error.exit, text)
        })?;
    }
    wait_for_cut(link, StandbyState::is_whole).await
}

/// A follower may be finishing its last cut.
async fn wait_for_cut(link: &Link, is_finished: impl Fn(&StandbyState) -> bool) -> Result<(), CtlError> {
    let deadline = Instant::now() + link.client.timeout();
    while !look_up(link).await?.1.is_some_and(|(_, state)| is_finished(&state)) {
        if Instant::now() > deadline {
            let text =
                "the standby holds only a part of its last cut, and needs the destination with that cut's rounds";
            return Err(CtlError::new(exit::REFUSED, text));
        }
        sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Fails unless the standby can reach the destination's last cut.
async fn check_destination(
    env: &Environment,
    link: &Link,
    repository: &Repository,
    chain: &Chain,
) -> Result<(), CtlError> {
    if repository.newer_chain(chain).await?.is_some() {
        let text =
            "the destination has newer data after a gap; `standby follow --once` loads it, and --as-is gives it up";
        return Err(CtlError::new(exit::REFUSED, text));
    }
    let Some(last) = repository.last_round(chain).await? else {
        let text = format!(
            "{} does not have the continuous backup that this standby follows",
            repository.name
        );
        return Err(CtlError::new(exit::NOT_FOUND, text));
    };
    let (own, record) = look_up(link).await?;
    let record = record.ok_or_else(|| CtlError::new(exit::CONFLICT, "a restore has replaced this standby"))?;
    let checked = async {
        Feed::resume(env, (link, own), repository, record)
            .await?
            .check_rounds(last)
            .await
    };
    checked.await.map_err(|mut error| {
        if error.exit == exit::INVALID {
            error.message += "; `standby follow --once` loads all that can be restored, and --as-is gives up the rest";
        }
        error
    })
}
