//! The source's part in a planned promotion: it is retired, and its last write reaches the destination.
use tokio::time::{Instant, sleep};

use isx_client::context::Contexts;
use isx_protocol::error::Code;
use isx_protocol::journal::FollowStep;
use isx_state::backup::follow::ask_directory;
use isx_state::backup::{retirement, survey};

use super::feed::{POLL_EVERY, look_up, patiently};
use crate::backup::{Chain, Link, Repository};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::signals::Signals;

pub(super) struct Handover<'a> {
    context: &'a str,
    source: Link,
    standby: &'a Link,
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

impl<'a> Handover<'a> {
    /// Changes nothing.
    pub(super) async fn prepare(
        env: &Environment,
        name: &'a str,
        chain: &Chain,
        standby: &'a Link,
    ) -> Result<Self, CtlError> {
        let source = connect(env, name).await?;
        let refused = |text: String| CtlError::new(exit::REFUSED, text);
        if source.client.cluster().to_string() != chain.cluster {
            return Err(refused(format!(
                "the context {name} is not cluster {}, which this standby follows",
                chain.cluster
            )));
        }
        let successor = survey(&source).await?.catalog.successor;
        retirement::check_successor(successor.as_ref(), &standby.client.cluster().to_string())?;
        let (follower, _) = ask_directory(&source, FollowStep::Show).await?;
        if follower.collector.is_none() || follower.journal != chain.journal {
            return Err(refused(format!(
                "no collector continues the backup that this standby follows; start `backup follow` in {name}, and let the standby catch up"
            )));
        }
        Ok(Self {
            context: name,
            source,
            standby,
        })
    }

    /// Returns once the destination has a cut with the source's last write, and names the successor. After a failure or a signal the
    /// source serves again, unless a promotion has begun to rely on its retirement.
    pub(super) async fn retire_and_wait(
        &self,
        env: &Environment,
        (repository, chain): (&Repository, &Chain),
        signals: &mut Signals,
    ) -> Result<(), CtlError> {
        let (name, own) = (self.context, &self.standby.client.cluster().to_string());
        let waited = async {
            // No signal cancels this, because a step that is still under way could arrive after the source is reinstated.
            patiently(&self.source, async || retirement::retire(&self.source, own).await).await?;
            env.say(&format!("{name} is retired; waiting for its last write"));
            signals.interrupt(self.wait_for_last_write(repository, chain)).await?;
            repository.set_successor(&chain.cluster, own).await
        };
        let error = match waited.await {
            // The source has another successor, or its level has none.
            Err(error) if matches!(error.code, Some(Code::OpConflict | Code::ProtocolVersion)) => return Err(error),
            Err(error) => error,
            Ok(()) => return Ok(()),
        };
        let reinstate = async {
            if look_up(self.standby)
                .await?
                .1
                .is_none_or(|(_, state)| state.is_promoting)
            {
                return Ok(false);
            }
            // If the destination is what failed, it has no such object.
            _ = tokio::time::timeout(
                self.source.client.timeout(),
                repository.remove_successor(&chain.cluster, own),
            )
            .await;
            patiently(&self.source, async || retirement::reinstate(&self.source, own).await).await?;
            Ok(true)
        };
        let failed = |outcome: &str| {
            CtlError::new(
                error.exit,
                format!("{}; nothing was promoted, and {name} {outcome}", error.message),
            )
        };
        Err(match signals.interrupt(reinstate).await {
            Ok(true) => failed("serves again"),
            Ok(false) => failed("is still retired"),
            Err(why) => failed(&format!("may still be retired ({})", why.message)).next(command!(
                "isxctl --context {} standby abort {} --from {}",
                name,
                own,
                repository.name
            )),
        })
    }

    async fn wait_for_last_write(&self, repository: &Repository, chain: &Chain) -> Result<(), CtlError> {
        // The next round may have begun before the source was retired.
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
