//! `isxctl standby follow`: loads a base, and applies cut after cut.
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use isx_protocol::backup::RestorePhase;
use isx_protocol::error::Code;
use isx_state::backup::follow::standby::{self};
use isx_state::backup::{Survey, restore};

use super::feed::{Feed, POLL_EVERY, chain_of, look_up, newer_full_backup};
use crate::backup::{Chain, Link, Origin, Repository, invalid};
use crate::command::backup::heading;
use crate::command::restore::{exact, remaining, source};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::timestamp;
use crate::signals::Signals;

/// Without a new round for this long, the destination is searched for later rounds and for a new journal.
const SEARCH_AFTER: Duration = Duration::from_secs(10);
/// After a signal, the standby has this long to report its state.
const STOP_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Args)]
pub struct FollowArgs {
    #[command(flatten)]
    origin: Origin,
    /// Follow this cluster, if the destination has several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Exit as soon as the standby has all that the destination has
    #[arg(long)]
    once: bool,
}

struct Follower<'a> {
    env: &'a Environment,
    link: &'a Link,
    repository: &'a Repository,
    once: bool,
}

pub(super) async fn run(env: &Environment, args: &FollowArgs) -> Ended {
    let (link, _) = Link::connect(env).await?;
    let (own, record) = look_up(&link).await?;
    let follower = Follower {
        env,
        link: &link,
        repository: &args.origin.open(env).await?,
        once: args.once,
    };
    let was_promoting = record.as_ref().is_some_and(|(_, state)| state.is_promoting);
    let base = match record.filter(|(restore, _)| restore.phase == RestorePhase::Loading) {
        Some((_, state)) if args.cluster.as_ref().is_some_and(|named| *named != state.cluster) => {
            let text = format!(
                "this cluster is already a standby of cluster {}, and only a new, empty cluster can follow another; nothing was changed",
                state.cluster
            );
            return Err(CtlError::new(exit::REFUSED, text));
        }
        Some(_) => None,
        None => Some(follower.first_base(&own, args.cluster.as_deref()).await?),
    };
    let without_time = json!({"schema": "isx.standby.follow/1", "time": null});
    if env.global.dry_run {
        return env.print_either(&without_time, "this cluster can follow as a standby\n");
    }
    // A standby that continues has had its consent.
    env.agreed();
    env.changes_here();
    let mut signals = Signals::catch()?;
    let ended = signals.interrupt(follower.follow(base)).await;
    let is_stopped = ended.as_ref().is_err_and(|error| error.exit == exit::INTERRUPTED);
    let ended = if is_stopped && !args.once { Ok(()) } else { ended };
    let limit = if is_stopped { STOP_WITHIN } else { Duration::MAX };
    let last_look = async { Ok(timeout(limit, look_up(&link)).await.ok().transpose()?) };
    let state = match signals.interrupt(last_look).await {
        Ok(Some((_, record))) => record.map(|(_, state)| state),
        Err(error) if !is_stopped => return Err(ended.err().unwrap_or(error)),
        _ => {
            ended?;
            return env.print_either(&without_time, "stopped; the standby did not report its last cut\n");
        }
    };
    link.client.close().await;
    let is_promoting = state.as_ref().is_some_and(|state| state.is_promoting);
    if !is_promoting {
        ended?;
    } else if was_promoting {
        let text = "a promotion of this standby has begun, so it no longer follows: run `standby promote` again, or start over with `restore run`";
        let mut error = CtlError::new(exit::REFUSED, text);
        error.causes.extend(ended.err().map(|cause| cause.message));
        return Err(error);
    }
    let time = state
        .filter(|state| state.reached > 0)
        .map(|state| timestamp(state.time_ms));
    let text = match &time {
        _ if is_promoting => "stopped, because `standby promote` has taken over\n".to_owned(),
        Some(time) => format!("the standby has the data of {time}\n"),
        None => "stopped before the standby had its first cut\n".to_owned(),
    };
    env.print_either(&json!({"schema": "isx.standby.follow/1", "time": time}), &text)
}

impl Follower<'_> {
    /// Chooses the base for a cluster that is no standby yet, and asks for consent.
    async fn first_base(&self, own: &Survey, named: Option<&str>) -> Result<String, CtlError> {
        let cluster = self.link.client.cluster().to_string();
        let unfinished = own
            .restore
            .as_ref()
            .filter(|restore| restore.phase == RestorePhase::Loading);
        let begun = unfinished
            .filter(|restore| restore.backup.is_standby)
            .map(|restore| &restore.backup.id);
        if let Some(id) = begun
            && self.repository.anchor(id).await?.is_some()
        {
            return Ok(id.to_owned());
        }
        let Some((point, time_ms)) = self
            .repository
            .find_point(None, |source| named.map_or(source != cluster, |named| named == source))
            .await?
        else {
            return Err(self.repository.outside_spans(None).await);
        };
        let mut base = self.repository.manifest(point.base()).await?;
        self.repository
            .take_newest_credentials(&base.cluster, &mut base.catalog)
            .await?;
        source::check_cluster(self.env, self.repository, (&base.cluster, time_ms), (named, &cluster)).await?;
        let refused = |text: &str| CtlError::new(exit::REFUSED, format!("{text}; nothing was changed"));
        if base.cluster == cluster {
            return Err(refused(
                "a cluster cannot be its own standby: use the context of a new, empty cluster",
            ));
        }
        match restore::check(self.link, own, &standby::to_load(&base)).await {
            Ok(None) => {}
            Ok(Some(_)) => return Err(refused("this standby has been promoted")),
            Err(error) if error.code == Code::UnsafeOp => return Err(refused(&error.text)),
            Err(error) => return Err(error.into()),
        }
        self.env.say(heading(&base).trim_end());
        for note in exact::replica_notes(self.link, &base) {
            self.env.say(&format!("note      {note}"));
        }
        if remaining::has_ca(self.link, base.catalog.ca.as_deref()) == Some(false) {
            self.env.say_in_any_format(&format!("warning: {}", exact::OTHER_CA));
        }
        let what = format!(
            "make this cluster a standby of cluster {}; it serves nothing until it is promoted",
            base.cluster
        );
        self.env.consent(&what)?;
        Ok(base.id)
    }

    async fn follow(&self, mut base: Option<String>) -> Result<(), CtlError> {
        loop {
            if let Some(id) = base {
                self.load(&id).await?;
            }
            let (own, record) = look_up(self.link).await?;
            let replaced = || CtlError::new(exit::CONFLICT, "a restore has replaced this standby");
            let (restore, state) = record.ok_or_else(replaced)?;
            let (chain, loaded) = (chain_of(&state), restore.backup.clone());
            let (mut missing, mut has_ms) = (state.reached, state.time_ms);
            let fed = async {
                let mut feed = Feed::resume(self.env, (self.link, own), self.repository, (restore, state)).await?;
                let fed = self.keep_feeding(&mut feed).await;
                (missing, has_ms) = (feed.next, feed.standby.state.time_ms);
                fed
            };
            let gap = match fed.await {
                Err(error) if error.exit == exit::INVALID => error,
                ended => return ended,
            };
            let later = self.base_after(&chain, missing, has_ms).await?;
            let Some(id) = later.filter(|id| *id > loaded.id) else {
                return Err(invalid(format!(
                    "{}; the standby is unchanged, and needs a newer full backup of its source",
                    gap.message
                )));
            };
            let text = format!(
                "warning: {}; loading backup {id}, and until that is done the standby cannot be promoted",
                gap.message
            );
            self.env.say_in_any_format(&text);
            base = Some(id);
        }
    }

    /// The newest base, if it does not need the `missing` round and leads to later data than the standby has.
    async fn base_after(&self, chain: &Chain, missing: u64, has_ms: u64) -> Result<Option<String>, CtlError> {
        let newest = self.repository.find_point(None, |cluster| cluster == chain.cluster);
        let Some((point, _)) = newest.await?.filter(|&(_, time_ms)| time_ms > has_ms) else {
            return Ok(None);
        };
        let stored = self.repository.anchor(point.base()).await?;
        let stored = stored.filter(|stored| stored.chain().cluster == chain.cluster);
        let is_after = stored.is_some_and(|stored| (&stored.chain(), stored.anchor.first) > (chain, missing));
        Ok(is_after.then(|| point.base().to_owned()))
    }

    async fn load(&self, id: &str) -> Result<(), CtlError> {
        let base = self.repository.manifest(id).await?;
        let stored = self
            .repository
            .anchor(id)
            .await?
            .ok_or_else(|| self.repository.no_such_backup(id))?;
        // A damaged base must not replace a standby that can be promoted.
        match look_up(self.link).await?.1 {
            Some(_) => drop(self.repository.verify(&base, || ()).await?),
            None => self.repository.check_presence(&base).await?,
        }
        exact::load_records(self.env, self.link, self.repository, &standby::to_load(&base)).await?;
        Ok(standby::attach(self.link, &base, stored.anchor).await?)
    }

    async fn keep_feeding(&self, feed: &mut Feed<'_>) -> Result<(), CtlError> {
        let mut is_announced = self.once;
        loop {
            let last = self.repository.last_round(&feed.chain).await?.unwrap_or(0);
            feed.catch_up(last, false).await?;
            if let Some(newer) = self.repository.newer_chain(&feed.chain).await? {
                return Err(invalid(format!(
                    "the continuous backup has a gap, and continues in {newer}"
                )));
            }
            let is_whole = feed.standby.state.is_whole();
            if is_whole && !std::mem::replace(&mut is_announced, true) {
                self.env.say("following; the standby can be promoted from now on");
            }
            if self.once {
                if let Some(text) = newer_full_backup(self.repository, &feed.chain).await? {
                    self.env.say_in_any_format(&format!("warning: {text}"));
                }
                let text = "the destination has no cut that this standby can reach";
                return is_whole
                    .then_some(())
                    .ok_or_else(|| CtlError::new(exit::NOT_FOUND, text));
            }
            let mut fed = Instant::now();
            while fed.elapsed() < SEARCH_AFTER {
                sleep(POLL_EVERY).await;
                if feed.has_next_round().await? {
                    feed.catch_up(0, false).await?;
                    fed = Instant::now();
                }
            }
            if look_up(self.link).await?.1.is_none_or(|(_, state)| state.is_promoting) {
                return Err(CtlError::new(exit::CONFLICT, "this cluster is no longer a standby"));
            }
        }
    }
}
