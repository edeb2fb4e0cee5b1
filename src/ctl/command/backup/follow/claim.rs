//! Lets one collector at a time follow a cluster, and turns continuous backup off.
//!
//! The claim only keeps collectors from getting in each other's way. The rounds are safe without it.
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use isx_protocol::error::{Class, Code};
use isx_protocol::journal::{FollowStep, JournalStep};
use isx_state::backup::follow::{ask_directory, at_every_shard};

use super::{POLL_EVERY, REPORT_EVERY};
use crate::backup::{Link, Process};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;

/// A collector that has not reported for this long has lost its claim.
const CLAIM_LASTS: Duration = REPORT_EVERY.saturating_mul(3);

/// Waits until the previous collector is known to be gone. Returns the count of reports that a claim must name.
pub(super) async fn wait_for_turn(env: &Environment, link: &Link) -> Result<u64, CtlError> {
    let (first, _) = ask_directory(link, FollowStep::Show).await?;
    let is_alive = |name: &String| Process::parse(name).is_none_or(|process| !process.has_ended());
    if !first.collector.as_ref().is_some_and(is_alive) {
        return Ok(first.reports);
    }
    env.say("another collector has followed this cluster; waiting to see whether it still does");
    let began = Instant::now();
    loop {
        sleep(POLL_EVERY).await;
        let (now, _) = ask_directory(link, FollowStep::Show).await?;
        if now.collector.is_some() && now.reports != first.reports {
            let text = "another collector is following this cluster, and a cluster has only one; nothing was changed";
            return Err(CtlError::new(exit::CONFLICT, text).next("isxctl status"));
        }
        if now.collector.is_none() || began.elapsed() > CLAIM_LASTS {
            return Ok(now.reports);
        }
    }
}

/// Returns this collector's name.
pub(super) async fn claim(link: &Link, after: u64) -> Result<String, CtlError> {
    let name = Process::own().to_string();
    let collector = name.clone();
    ask_directory(link, FollowStep::Claim { collector, after }).await?;
    Ok(name)
}

/// `isxctl backup unfollow`.
pub(crate) async fn unfollow(env: &Environment) -> Ended {
    let (link, _) = Link::connect(env).await?;
    let (follower, _) = ask_directory(&link, FollowStep::Show).await?;
    let was_on = follower.restorable_ms.is_some();
    if was_on {
        env.consent("turn continuous backup off, and discard the changes that no collector has stored")?;
    }
    if follower.journal > 0 && !env.global.dry_run {
        // If it is off already, this only finishes an interrupted run.
        env.agreed();
        env.changes_here();
        let journal = ask_directory(&link, FollowStep::Stop).await?.0.journal;
        let mut deadline = Instant::now() + link.patience;
        loop {
            match at_every_shard(&link, JournalStep::End { journal }).await {
                Ok(0) => break,
                Ok(_) => deadline = Instant::now() + link.patience,
                Err(error)
                    if (error.code == Code::StaleEpoch || error.class() == Class::Retry)
                        && Instant::now() < deadline =>
                {
                    sleep(POLL_EVERY).await;
                }
                Err(error) => {
                    let text = format!(
                        "continuous backup is off, but some shards still record changes: {}",
                        error.text
                    );
                    return Err(CtlError::new(exit::PARTLY, text).next(env.again(&[], &[])));
                }
            }
        }
    }
    link.client.close().await;
    let text = match (was_on, env.global.dry_run) {
        (false, _) => "continuous backup is not on\n",
        (true, true) => "continuous backup would be turned off\n",
        (true, false) => "continuous backup is off; its destination is unchanged\n",
    };
    env.print_either(&json!({"schema": "isx.backup.unfollow/1", "wasOn": was_on}), text)
}
