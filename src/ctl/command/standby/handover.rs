//! The source's part in a planned promotion: it stops taking writes, and its last write reaches the destination.
use tokio::time::{Instant, sleep};

use isx_client::context::Contexts;
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_protocol::journal::FollowStep;
use isx_protocol::units::FREEZE;
use isx_state::backup::follow::ask_directory;
use isx_state::backup::restore::freeze_all;

use super::feed::{POLL_EVERY, patiently};
use crate::backup::{Chain, Link, Repository};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::link::Cluster;
use crate::render::shell::command;
use crate::signals::Signals;

pub(super) struct Handover<'a> {
    context: &'a str,
    source: Link,
    /// An earlier run of this promotion has frozen the source, so this one must not thaw it.
    was_frozen: bool,
}

fn thaw_command(context: &str) -> String {
    command!("isxctl --context {} shard thaw SHARD", context)
}

async fn connect(env: &Environment, name: &str) -> Result<Link, CtlError> {
    // `--endpoint` names nodes of the standby.
    let path = Contexts::path(|variable| std::env::var(variable).ok())?;
    let found = Contexts::read(&path).and_then(|contexts| contexts.find(Some(name), &path));
    let (_, context) = found.map_err(isx_client::ConnectError::from)?;
    Ok(Link::over(env.connect_with(context.clone().into()).await?, context)
        .await?
        .0)
}

/// The first shard that is frozen, or with `is_frozen` false, the first that takes writes.
async fn find_shard(env: &Environment, source: &Link, is_frozen: bool) -> Result<Option<ShardId>, CtlError> {
    let status = Cluster::poll(env, &source.client).await?;
    let mut shards = status.shards.values().filter(|shard| shard.id != DIRECTORY_SHARD);
    let found = shards.find(|shard| shard.is_frozen(status.as_of_ms) == is_frozen);
    Ok(found.map(|shard| shard.id))
}

/// A shard of the source that takes writes, although it should be frozen.
pub(super) async fn find_thawed(env: &Environment, name: &str) -> Result<Option<ShardId>, CtlError> {
    let source = connect(env, name).await?;
    let found = find_shard(env, &source, false).await;
    source.client.close().await;
    found
}

fn frozen_already(name: &str, shard: ShardId) -> CtlError {
    let text = format!(
        "{shard} of {name} is frozen already, so another standby may have taken over; if none has and no promotion is running, thaw each frozen shard first"
    );
    CtlError::new(exit::REFUSED, text).next(thaw_command(name))
}

impl<'a> Handover<'a> {
    /// Changes nothing. A frozen source is accepted only if the standby `is_promoting` already.
    pub(super) async fn prepare(
        env: &Environment,
        name: &'a str,
        chain: &Chain,
        is_promoting: bool,
    ) -> Result<Self, CtlError> {
        let source = connect(env, name).await?;
        let refused = |text: String| CtlError::new(exit::REFUSED, text);
        if source.client.cluster().to_string() != chain.cluster {
            return Err(refused(format!(
                "the context {name} is not cluster {}, which this standby follows",
                chain.cluster
            )));
        }
        let frozen = find_shard(env, &source, true).await?;
        if let Some(shard) = frozen.filter(|_| !is_promoting) {
            return Err(frozen_already(name, shard));
        }
        let (follower, _) = ask_directory(&source, FollowStep::Show).await?;
        if follower.collector.is_none() || follower.journal != chain.journal {
            return Err(refused(format!(
                "no collector continues the backup that this standby follows; start `backup follow` in {name}, and let the standby catch up"
            )));
        }
        Ok(Self {
            context: name,
            source,
            was_frozen: frozen.is_some(),
        })
    }

    /// Returns once the destination has a cut with the source's last write. A failure or a signal undoes the freeze.
    pub(super) async fn freeze_and_wait(
        &self,
        env: &Environment,
        (repository, chain): (&Repository, &Chain),
        signals: &mut Signals,
    ) -> Result<(), CtlError> {
        let name = self.context;
        // Another promotion may have begun while this one waited for consent.
        if !self.was_frozen
            && let Some(shard) = signals.interrupt(find_shard(env, &self.source, true)).await?
        {
            return Err(frozen_already(name, shard));
        }
        let waited = async {
            // No signal cancels this, because a freeze that is still under way could arrive after the thaw.
            self.freeze(FREEZE.most_ms).await?;
            env.say(&format!("{name} is frozen; waiting for its last write"));
            signals.interrupt(self.wait_for_last_write(repository, chain)).await?;
            let thawed = signals.interrupt(find_shard(env, &self.source, false)).await?;
            thawed.map_or(Ok(()), |shard| {
                let text = format!("{shard} of {name} was thawed or created meanwhile, so it may have newer writes");
                Err(CtlError::new(exit::CONFLICT, text))
            })
        };
        let Err(error) = waited.await else {
            return Ok(());
        };
        let failed = |outcome: &str| {
            CtlError::new(
                error.exit,
                format!("{}; nothing was promoted, and {name} {outcome}", error.message),
            )
        };
        if self.was_frozen {
            return Err(failed("is still frozen"));
        }
        Err(match signals.interrupt(self.freeze(0)).await {
            Ok(()) => failed("takes writes again"),
            Err(why) => failed(&format!("may still be frozen ({})", why.message)).next(thaw_command(name)),
        })
    }

    async fn freeze(&self, for_ms: u64) -> Result<(), CtlError> {
        Ok(patiently(&self.source, async || freeze_all(&self.source, for_ms).await).await?)
    }

    async fn wait_for_last_write(&self, repository: &Repository, chain: &Chain) -> Result<(), CtlError> {
        // The next round may have begun before the freeze.
        let needs = repository.last_round(chain).await?.unwrap_or(0) + 2;
        let (mut next, mut progressed) = (needs, Instant::now());
        while progressed.elapsed() < self.source.patience {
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
        let text = format!(
            "`backup follow` has not stored the source's last writes at {}",
            repository.name
        );
        Err(CtlError::new(exit::TIME_LIMIT, text))
    }
}
