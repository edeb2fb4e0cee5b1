//! `isxctl standby promote`: applies the last cut, and opens the shards. Nothing is rolled back.
use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use isx_client::context::Contexts;
use isx_protocol::backup::{RestorePhase, RestoreState};
use isx_protocol::standby::{StandbyState, StandbyStep};
use isx_protocol::units::FREEZE;
use isx_state::backup::follow::standby;
use isx_state::backup::restore::freeze_all;

use super::feed::{Feed, POLL_EVERY, look_up, patiently};
use crate::backup::{Access, Chain, Link, Repository};
use crate::command::restore::remaining;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{span, timestamp};

#[derive(Debug, Clone, Args)]
pub struct PromoteArgs {
    /// Where the continuous backup is: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "DEST", required_unless_present = "as_is")]
    from: Option<String>,
    #[command(flatten)]
    access: Access,
    /// Freeze the source cluster, which this context reaches, and wait for its last write
    #[arg(long, value_name = "CONTEXT", conflicts_with = "as_is")]
    planned: Option<String>,
    /// Promote the data that the standby has, without reading a destination
    #[arg(long, conflicts_with = "from")]
    as_is: bool,
}

fn chain_of(state: &StandbyState) -> Chain {
    Chain {
        cluster: state.cluster.clone(),
        journal: state.journal,
    }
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
    if restore.phase == RestorePhase::Loading {
        take_last_cut(env, args, &link, repository.as_ref(), (&restore, &state)).await?;
    }
    if !was_done && !env.global.dry_run {
        // A promotion that continues has had its consent.
        env.agreed();
        env.changes_here();
        let opened = patiently(&link, async || standby::open(&link, restore.number).await).await;
        opened.map_err(|error| {
            let error = CtlError::from(error);
            CtlError::new(error.exit, format!("{}; some shards may not serve yet", error.message))
                .next(env.again(&[], &[]))
        })?;
    }
    let state = look_up(&link).await?.1.map_or(state, |(_, state)| state);
    link.client.close().await;
    let (time, is_promoted) = (timestamp(state.time_ms), was_done || !env.global.dry_run);
    let remaining = remaining_steps(&link, args.planned.as_deref(), &state);
    let mut text = match (was_done, is_promoted) {
        (true, _) => format!("the standby was already promoted, with the data of {time}\n"),
        (false, true) => format!("promoted  with the data of {time}; the cluster is serving\n"),
        (false, false) => format!("the standby has the data of {time}, and can be promoted\n"),
    };
    if !was_done {
        text += &remaining::lines(&remaining);
    }
    let document =
        json!({"schema": "isx.standby.promote/1", "time": time, "promoted": is_promoted, "remaining": remaining});
    env.print_either(&document, &text)
}

fn remaining_steps(link: &Link, planned: Option<&str>, state: &StandbyState) -> Vec<String> {
    let source = match planned {
        Some(context) => format!(
            "stop the nodes of {context}, whose freeze ends in {}",
            span(FREEZE.most_ms)
        ),
        None => "keep applications and workers away from the old cluster, and stop its nodes".to_owned(),
    };
    [vec![source], remaining::steps(link, state.ca.as_deref(), true)].concat()
}

/// Makes the checks and asks for consent, before it changes either cluster.
async fn take_last_cut(
    env: &Environment,
    args: &PromoteArgs,
    link: &Link,
    repository: Option<&Repository>,
    (restore, state): (&RestoreState, &StandbyState),
) -> Result<(), CtlError> {
    let (chain, refused) = (chain_of(state), |text: String| CtlError::new(exit::REFUSED, text));
    if let Some(repository) = repository {
        check_destination(repository, &chain).await?;
    } else if state.reached == 0 {
        return Err(refused("the standby has no cut yet; pass --from DEST".to_owned()));
    }
    let source = match &args.planned {
        Some(context) => Some(connect_to_source(env, context, &chain).await?),
        None => None,
    };
    env.consent(&match &args.planned {
        Some(context) => format!("freeze {context}, and promote this standby in its place"),
        None if args.as_is => format!(
            "promote this standby with its data of {}, and give up all later writes",
            timestamp(state.time_ms)
        ),
        None => "promote this standby, and give up the writes that have not reached the destination".to_owned(),
    })?;
    if env.global.dry_run {
        return Ok(());
    }
    env.changes_here();
    if let Some((source, repository)) = source.as_ref().zip(repository) {
        freeze_and_wait(source, repository, &chain).await?;
    }
    let applied = apply_last_cut(env, link, repository, (restore.number, &chain)).await;
    applied.map_err(|mut error| {
        if let Some(context) = &args.planned {
            error.message += &format!("; {context} is still frozen, so neither cluster takes writes");
        }
        error
    })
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
            let last = repository.last_round(chain).await?.unwrap_or(0);
            Feed::resume(env, (link, own), repository, record)
                .await?
                .catch_up(last, true)
                .await
        };
        caught_up.await.map_err(|error| {
            let text = format!(
                "{}; the standby does not serve yet, and --as-is promotes the cut that it has",
                error.message
            );
            CtlError::new(error.exit, text)
        })?;
    }
    // A follower may be finishing its last cut.
    let deadline = Instant::now() + link.client.timeout();
    while !look_up(link).await?.1.is_some_and(|(_, state)| state.is_whole()) {
        if Instant::now() > deadline {
            let text =
                "the standby holds only a part of its last cut, and needs the destination with that cut's rounds";
            return Err(CtlError::new(exit::REFUSED, text));
        }
        sleep(POLL_EVERY).await;
    }
    Ok(())
}

async fn check_destination(repository: &Repository, chain: &Chain) -> Result<(), CtlError> {
    if repository.newer_chain(chain).await?.is_some() {
        let text =
            "the destination has newer data after a gap; `standby follow --once` loads it, and --as-is gives it up";
        return Err(CtlError::new(exit::REFUSED, text));
    }
    if repository.last_round(chain).await?.is_none() {
        let text = format!(
            "{} does not have the continuous backup that this standby follows",
            repository.name
        );
        return Err(CtlError::new(exit::NOT_FOUND, text));
    }
    Ok(())
}

async fn connect_to_source(env: &Environment, name: &str, chain: &Chain) -> Result<Link, CtlError> {
    // `--endpoint` names nodes of the standby.
    let path = Contexts::path(|variable| std::env::var(variable).ok())?;
    let found = Contexts::read(&path).and_then(|contexts| contexts.find(Some(name), &path));
    let (_, context) = found.map_err(isx_client::ConnectError::from)?;
    let (source, _) = Link::over(env.connect_with(context.clone().into()).await?, context).await?;
    if source.client.cluster().to_string() != chain.cluster {
        let text = format!(
            "the context {name} is not cluster {}, which this standby follows",
            chain.cluster
        );
        return Err(CtlError::new(exit::REFUSED, text));
    }
    Ok(source)
}

/// Returns once the destination has a cut with the source's last write. After a failure, the source takes writes again.
async fn freeze_and_wait(source: &Link, repository: &Repository, chain: &Chain) -> Result<(), CtlError> {
    let waited = async {
        patiently(source, async || freeze_all(source, FREEZE.most_ms).await).await?;
        // The next round may have begun before the freeze.
        let needs = repository.last_round(chain).await?.unwrap_or(0) + 2;
        let (mut next, mut progressed) = (needs, Instant::now());
        while progressed.elapsed() < source.patience {
            if !repository.has_round(chain, next).await? {
                sleep(POLL_EVERY).await;
                continue;
            }
            let frontier = repository.round(chain, next).await?.header.frontier;
            if frontier.is_cut && frontier.settled >= needs {
                return Ok(());
            }
            (next, progressed) = (next + 1, Instant::now());
        }
        let text = "the source's last writes have not reached the destination: is `backup follow` running?";
        Err(CtlError::new(exit::TIME_LIMIT, text))
    };
    let Err(error) = waited.await else {
        return Ok(());
    };
    let outcome = match patiently(source, async || freeze_all(source, 0).await).await {
        Ok(()) => "the source takes writes again".to_owned(),
        Err(failure) => format!(
            "the source may still be frozen ({}), and `shard thaw` ends that",
            failure.text
        ),
    };
    Err(CtlError::new(
        error.exit,
        format!("{}; nothing was promoted, and {outcome}", error.message),
    ))
}
