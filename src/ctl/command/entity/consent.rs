//! Consent to deletes, now or later, in commands that are otherwise harmless.
use std::io::IsTerminal as _;

use crate::environment::Environment;
use crate::error::CtlError;
use crate::render::text::{counted, now_ms};
use isx_client::Client;
use isx_protocol::activity::Body;
use isx_protocol::commit::Part;
use isx_protocol::request::Change;
use isx_protocol::schema::Schema;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::schema::handler::TimerRule;

/// How far this machine's clock may be behind the cluster's.
const CLOCK_MARGIN_MS: u64 = 60_000;

fn parts(change: &Change) -> &[Part] {
    match change {
        Change::Commit(commit) => commit.parts(),
        _ => &[],
    }
}

/// The entities that a change deletes: directly, by a message or by a timer.
pub(crate) fn count_deletes(change: &Change) -> usize {
    let sent = |receivers: usize, body: &Body| if matches!(body, Body::Delete) { receivers } else { 0 };
    let of_part = |part: &Part| match part {
        Part::Send { to, body } => sent(to.len(), body),
        Part::SetTimer(timer) => sent(1, &timer.body()),
        _ => 0,
    };
    usize::from(change.deletes())
        + match change {
            Change::Send { to, body } => sent(to.len(), body),
            _ => parts(change).iter().map(of_part).sum(),
        }
}

/// When the entity expires after this change, if the change says so.
pub(crate) fn expiry_ms(change: &Change) -> Option<u64> {
    let of_part = |part: &Part| match *part {
        Part::Ttl(ttl_ms) => Some(now_ms().saturating_add(ttl_ms?)),
        Part::ExpireAt(at_ms) => Some(at_ms),
        _ => None,
    };
    match *change {
        Change::PutFor { ttl_ms, .. } => Some(now_ms().saturating_add(ttl_ms)),
        Change::PutUntil { ends_ms, .. } => Some(ends_ms),
        _ => parts(change).iter().find_map(of_part),
    }
}

/// Whether an existing entity would be deleted earlier than it is now. Setting the same time to live again does not count.
pub(crate) async fn shortens_life(
    client: &Client,
    service: &str,
    key: &str,
    change: &Change,
) -> Result<bool, CtlError> {
    let Some(expiry_ms) = expiry_ms(change) else {
        return Ok(false);
    };
    let entity = client.get(service, key).await?;
    Ok(entity.is_some_and(|entity| {
        let is_much_later = |old_ms: u64| old_ms > expiry_ms.saturating_add(CLOCK_MARGIN_MS);
        entity.expires_ms.is_none_or(is_much_later)
    }))
}

/// A time to live says what it does, so only a protected context asks about it.
pub(crate) async fn confirm(env: &Environment, service: &str, key: &str, change: &Change) -> Result<(), CtlError> {
    if let count @ 1.. = count_deletes(change) {
        return confirm_deletes(env, &format!("this makes {}", counted(count, "delete")));
    }
    if expiry_ms(change).is_some() && env.protected()?.is_some() {
        let client = env.connect().await?;
        let is_shortened = shortens_life(&client, service, key, change).await;
        client.close().await;
        if is_shortened? {
            env.consent(&format!("the time to live deletes {service}/{key} later"))?;
        }
    }
    Ok(())
}

/// Release 0.1.0 never asks here, so a script on an unprotected context must keep working without `--yes`.
pub(crate) fn confirm_deletes(env: &Environment, what: &str) -> Result<(), CtlError> {
    let can_ask = !env.global.no_input && std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if can_ask || env.global.yes || env.protected()?.is_some() {
        return env.consent(what);
    }
    env.say(&format!("note: {what}"));
    Ok(())
}

/// A new timer reaches existing entities, so one that deletes needs consent like any other delete.
pub(crate) fn confirm_timers<'a>(
    env: &Environment,
    stored: &[SchemaRecord],
    new: impl Iterator<Item = &'a Schema>,
) -> Result<(), CtlError> {
    for schema in new {
        let old = stored.iter().find(|record| record.schema.service == schema.service);
        let old = old.and_then(|record| record.schema.parse().ok());
        let is_new = |rule: &&TimerRule| old.iter().flat_map(Schema::timers).all(|known| known != *rule);
        let deleting = schema.timers().filter(|rule| rule.timer.body() == Body::Delete);
        for rule in deleting.filter(is_new) {
            let (timer, service) = (&rule.timer.name, &schema.service);
            confirm_deletes(
                env,
                &format!("the timer `{timer}` deletes entities of {service}, also existing ones"),
            )?;
        }
    }
    Ok(())
}
