//! The source's part in a planned promotion: it stops taking writes, and its last write reaches the destination.
use tokio::time::{Instant, sleep};

use isx_client::context::Contexts;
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

impl<'a> Handover<'a> {
    /// Changes nothing. A frozen source is accepted only if the standby `is_promoting` already.
    pub(super) async fn prepare(
        env: &Environment,
        name: &'a str,
        chain: &Chain,
        is_promoting: bool,
    ) -> Result<Self, CtlError> {
        // `--endpoint` names nodes of the standby.
        let path = Contexts::path(|variable| std::env::var(variable).ok())?;
        let found = Contexts::read(&path).and_then(|contexts| contexts.find(Some(name), &path));
        let (_, context) = found.map_err(isx_client::ConnectError::from)?;
        let (source, _) = Link::over(env.connect_with(context.clone().into()).await?, context).await?;
        let refused = |text: String| CtlError::new(exit::REFUSED, text);
        if source.client.cluster().to_string() != chain.cluster {
            return Err(refused(format!(
                "the context {name} is not cluster {}, which this standby follows",
                chain.cluster
            )));
        }
        let status = Cluster::poll(env, &source.client).await?;
        let frozen = status.shards.values().find(|shard| shard.is_frozen(status.as_of_ms));
        if let Some(shard) = frozen.filter(|_| !is_promoting) {
            let text = format!(
                "{} of {name} is frozen already, so another standby may have taken over; if none has, thaw each frozen shard first",
                shard.id
            );
            return Err(refused(text).next(thaw_command(name)));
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
        let waited = async {
            // No signal cancels this, because a freeze that is still under way could arrive after the thaw.
            self.freeze(FREEZE.most_ms).await?;
            env.say(&format!("{name} is frozen; waiting for its last write"));
            signals.interrupt(self.wait_for_last_write(repository, chain)).await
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
