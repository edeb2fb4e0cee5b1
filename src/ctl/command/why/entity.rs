//! The causes of an entity, a pair and a write: their shards, their messages and their tentative operations.
use std::time::Duration;

use tokio::time::timeout;

use super::chain::{Cause, Chain};
use super::finder::Finder;
use super::handlers;
use crate::command::activity::ledger::pages;
use crate::command::activity::list::{ranges, walk_all};
use crate::command::activity::names::Named;
use crate::command::activity::pairs::outstanding;
use crate::command::entity::children::schema_of;
use crate::command::health::raise_quota;
use crate::command::quota;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::link::Cluster;
use crate::render::shell::command;
use crate::render::text::{counted, named, timestamp};
use crate::{exit, journal};
use isx_client::Client;
use isx_protocol::activity::{ActivityFilter, ActivityItem};
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;
use isx_protocol::quota::QuotaStatus;
use isx_protocol::schema::Schema;
use isx_protocol::tentative::{LedgerItem, Operation, Stage};

/// Pairs and operations of one entity that are explained.
const SHOWN_MAX: usize = 10;

pub(super) fn position(cluster: &Cluster, text: &str) -> Result<Position, CtlError> {
    let entity: Named = text
        .parse()
        .map_err(|why| CtlError::new(exit::USAGE, format!("`{text}`: {why}")))?;
    let position = entity.position();
    if cluster.shard_of(&position).is_none() {
        cluster.services.find(&entity.service)?;
    }
    Ok(position)
}

/// Whether a request for it would be answered.
fn is_served(cluster: &Cluster, position: &Position) -> bool {
    cluster
        .shard_of(position)
        .is_some_and(|shard| cluster.health_of(shard).leader.is_some())
}

pub(super) async fn explain(
    finder: &mut Finder<'_>,
    client: &Client,
    entity: &Position,
    partner: Option<&Position>,
    patience: Duration,
) -> Chain {
    let cluster = finder.cluster;
    let (mut causes, mut places) = (Vec::new(), Vec::new());
    for position in [Some(entity), partner].into_iter().flatten() {
        let shard = cluster.shard_of(position).map(|shard| shard.id);
        let place = shard.map_or_else(|| "no shard that is known".to_owned(), |shard| finder.place(shard));
        places.push(format!("{} is in {place}", named(position)));
        causes.extend(shard.map(|shard| finder.shard_in_full(shard)).unwrap_or_default());
    }
    // The requests below wake it.
    causes.retain(|cause| cause.code != "ASLEEP");
    causes.dedup_by(|a, b| a.what == b.what);
    let is_with = |other: &Position| partner.is_none_or(|partner| partner == other);
    let range_of = |end: &Position| (end.clone(), end.successor());
    // A receiver does not know what is on its way to it: all senders are asked, for their pairs that wait.
    let senders = match partner {
        Some(partner) => Some(vec![range_of(entity), range_of(partner)]),
        None => timeout(patience, ranges(client, None)).await.ok().and_then(Result::ok),
    };
    let (knows_senders, senders) = (senders.is_some(), senders.unwrap_or_default());
    // A user with a scope sees only the shards of its services, and with a key prefix may not list a whole shard.
    let misses_senders = cluster.is_scoped && partner.is_none();
    let own_range = Vec::from_iter(misses_senders.then(|| range_of(entity)));
    let (inboxes, (mut pairs, mut is_whole), (own, is_own_whole), held, asked) = tokio::join!(
        inboxes(cluster, client, [Some(entity), partner], patience),
        pairs(cluster, client, senders, entity, partner, patience),
        pairs(cluster, client, own_range, entity, partner, patience),
        timeout(patience, held_by(cluster, client, entity)),
        timeout(patience, asked_by(cluster, client, entity)),
    );
    if misses_senders && is_own_whole {
        pairs.retain(|item| item.from != *entity);
        pairs.splice(..0, own);
    }
    let (held, asked) = (held.ok().flatten(), asked.ok().flatten());
    is_whole &= knows_senders && held.is_some() && asked.is_some() && inboxes.is_some();
    causes.extend(inboxes.into_iter().flatten());
    // A shard's parked messages matter only if they are this entity's, and then its pairs name the remedy.
    let knows_own_pairs = is_whole || misses_senders && is_own_whole;
    causes.retain(|cause| !knows_own_pairs || cause.code != "MESSAGES_PARKED");
    for item in pairs.iter().take(SHOWN_MAX) {
        causes.extend(of_pair(finder, item));
    }
    for item in held
        .iter()
        .flatten()
        .filter(|item| is_with(&item.requester))
        .take(SHOWN_MAX)
    {
        causes.push(of_reservation(finder, item));
    }
    let schema = match asked.as_ref().is_some_and(|asked| !asked.is_empty()) {
        true => timeout(patience, schema_of(client, entity.parts().0))
            .await
            .ok()
            .and_then(Result::ok)
            .flatten(),
        false => None,
    };
    for operation in asked
        .iter()
        .flatten()
        .filter(|operation| is_with(&operation.holder))
        .take(SHOWN_MAX)
    {
        causes.extend(of_operation(finder, entity, schema.as_ref(), operation));
    }
    if (!is_whole || misses_senders) && is_served(cluster, entity) {
        let cause = Cause::new(
            "NOT_ALL_ASKED",
            named(entity),
            match cluster.is_scoped {
                true => "may have more messages waiting: a user with a scope cannot list all senders",
                false => "may have more messages waiting: not all shards answered in time",
            },
        );
        causes.push(match cluster.is_scoped {
            true => cause,
            false => cause.next(command!("isxctl activity list --with {}", named(entity))),
        });
    }
    finder.chain(named(entity), places.join("; "), causes)
}

/// `None` if a shard did not answer.
async fn inboxes(
    cluster: &Cluster,
    client: &Client,
    entities: [Option<&Position>; 2],
    patience: Duration,
) -> Option<Vec<Cause>> {
    let mut causes = Vec::new();
    for entity in entities
        .into_iter()
        .flatten()
        .filter(|entity| is_served(cluster, entity))
    {
        let (service, key) = entity.parts();
        causes.extend(handlers::of_entity(cluster, client, (service, key?), patience).await?);
    }
    Some(causes)
}

/// Pairs with the entity at one end and something outstanding or parked, and whether all of these ranges of senders answered.
async fn pairs(
    cluster: &Cluster,
    client: &Client,
    all: Vec<(Position, Position)>,
    entity: &Position,
    partner: Option<&Position>,
    patience: Duration,
) -> (Vec<ActivityItem>, bool) {
    let served: Vec<_> = all
        .iter()
        .filter(|(from, _)| is_served(cluster, from))
        .cloned()
        .collect();
    let (own, other) = (entity.clone(), partner.cloned());
    let wants = move |item: &ActivityItem| {
        let is_other = |end: &Position| other.as_ref().is_none_or(|other| other == end);
        item.from == own && is_other(&item.to) || item.to == own && is_other(&item.from)
    };
    let walk = |filter| {
        timeout(
            patience,
            walk_all(client, served.clone(), filter, SHOWN_MAX, wants.clone()),
        )
    };
    let (parked, pending) = tokio::join!(walk(ActivityFilter::Parked), walk(ActivityFilter::Pending));
    let (mut found, mut is_whole): (Vec<ActivityItem>, _) = (Vec::new(), served.len() == all.len());
    for walked in [parked, pending] {
        let walked = walked.ok().and_then(Result::ok);
        is_whole &= walked.as_ref().is_some_and(|(_, missing)| missing.is_empty());
        for item in walked.into_iter().flat_map(|(items, _)| items) {
            if !found
                .iter()
                .any(|known| (&known.from, &known.to) == (&item.from, &item.to))
            {
                found.push(item);
            }
        }
    }
    (found, is_whole)
}

async fn held_by(cluster: &Cluster, client: &Client, holder: &Position) -> Option<Vec<LedgerItem>> {
    is_served(cluster, holder).then_some(())?;
    let mut items = pages(client, holder.clone(), holder.successor()).await.ok()?.items;
    items.sort_by_key(|item| item.until_ms);
    Some(items)
}

async fn asked_by(cluster: &Cluster, client: &Client, requester: &Position) -> Option<Vec<Operation>> {
    is_served(cluster, requester).then_some(())?;
    let (service, key) = requester.parts();
    let all = client
        .reservations(service, key?, &[])
        .await
        .ok()?
        .items
        .into_iter()
        .map(|known| known.operation);
    Some(all.filter(|known| !matches!(known.stage, Stage::Ended(_))).collect())
}

fn of_shard_with(finder: &mut Finder<'_>, position: &Position) -> Vec<Cause> {
    let shard = finder.cluster.shard_of(position).map(|shard| shard.id);
    shard.map(|shard| finder.shard(shard)).unwrap_or_default()
}

/// A user with a scope gets no findings from the nodes, but may ask the directory for its services' quotas.
fn full_quota(finder: &Finder<'_>, service: &str) -> Option<Cause> {
    let start = format!("QUOTA_REACHED {service} ");
    let mut findings = finder.cluster.answered.values().flat_map(|status| &status.findings);
    match findings.find_map(|text| text.strip_prefix(&start)) {
        Some(what) => Some(Cause::new("QUOTA_REACHED", service, what).next(raise_quota(service))),
        None => quota_cause(finder.quotas?, service),
    }
}

pub(super) fn quota_cause(quotas: &QuotaStatus, service: &str) -> Option<Cause> {
    let (usage, _) = quota::describe(quotas, service).filter(|_| quotas.is_full(service))?;
    Some(Cause::new("QUOTA_REACHED", service, format!("uses {usage}")).next(raise_quota(service)))
}

fn of_pair(finder: &mut Finder<'_>, item: &ActivityItem) -> Vec<Cause> {
    let (from, to, sends) = (named(&item.from), named(&item.to), &item.sends);
    let now = finder.cluster.as_of_ms;
    let count = counted(outstanding(sends) as usize, "message");
    let mut causes = Vec::new();
    if let Some((why, since)) = &sends.refused {
        let rest = format!(
            "has {} parked that {to} refused: {why}",
            counted(sends.parked as usize, "message")
        );
        let cause = Cause::new("MESSAGES_PARKED", &from, rest).lasting(now.saturating_sub(*since));
        causes.push(cause.until("an operator retries or skips them").next(command!(
            "isxctl activity retry {} {}",
            from,
            to
        )));
    }
    if let Some((by, since)) = &sends.held {
        let cause = Cause::new(
            "MESSAGES_PARKED",
            &from,
            format!("sends nothing to {to}, and keeps {count}"),
        )
        .by(Some(by.clone()));
        causes.push(
            cause
                .lasting(now.saturating_sub(*since))
                .until("an operator unparks the pair")
                .next(command!("isxctl activity unpark {} {}", from, to)),
        );
    } else if outstanding(sends) > 0 {
        let cause = Cause::new(
            "MESSAGES",
            &from,
            format!("has {count} on the way to {to}; tries so far: {}", sends.attempts),
        );
        let cause = cause
            .lasting(sends.oldest_ms.map(|oldest| now.saturating_sub(oldest)))
            .until("the receiver's shard applies them");
        let mut because = of_shard_with(finder, &item.to);
        because.extend(full_quota(finder, item.to.parts().0));
        causes.push(
            cause
                .next(command!("isxctl activity show {} {}", from, to))
                .because(because),
        );
    }
    causes
}

fn of_reservation(finder: &Finder<'_>, item: &LedgerItem) -> Cause {
    let (holder, requester, now) = (named(&item.holder), named(&item.requester), finder.cluster.as_of_ms);
    let held = format!(
        "holds {} of {} for {requester} (operation {})",
        item.amount, item.resource, item.operation
    );
    let deadline = timestamp(item.until_ms);
    let cause = match item.is_past || item.until_ms < now {
        true => Cause::new(
            "TENTATIVE_LATE",
            &holder,
            format!("{held}, past the deadline {deadline}"),
        )
        .until("its shard's clock, which runs only under a leader, gets there"),
        false => Cause::new("TENTATIVE", &holder, format!("{held} until {deadline}"))
            .until("the requester confirms or cancels, or at the deadline"),
    };
    cause
        .lasting(now.saturating_sub(item.since_ms))
        .next(command!("isxctl activity ledger --of {}", holder))
}

/// Only a service that allows direct writes accepts `activity confirm`.
pub(super) fn next_for_reservation(
    requester: &Position,
    schema: Option<&Schema>,
    holder: &str,
    operation: u64,
) -> String {
    match (schema, requester.parts()) {
        (Some(schema), (service, Some(key))) if schema.workflow().is_some() => {
            command!("isxctl workflow show {} {}", service, key)
        }
        (Some(schema), _) if !schema.allows_direct_writes() => command!("isxctl activity ledger --of {}", holder),
        _ => command!("isxctl activity confirm {} {} {}", named(requester), holder, operation),
    }
}

fn of_operation(
    finder: &mut Finder<'_>,
    requester: &Position,
    schema: Option<&Schema>,
    operation: &Operation,
) -> Option<Cause> {
    let (name, holder, now) = (named(requester), named(&operation.holder), finder.cluster.as_of_ms);
    let what = format!(
        "{} of {} at {holder} (operation {})",
        operation.amount, operation.resource, operation.operation
    );
    let cause = match operation.stage {
        Stage::Ended(_) => return None,
        Stage::Tentative { until_ms } if until_ms >= now => {
            let cause = Cause::new("TENTATIVE", &name, format!("has {what} until {}", timestamp(until_ms)));
            let next = next_for_reservation(requester, schema, &holder, operation.operation);
            return Some(cause.until("it confirms or cancels, or at the deadline").next(next));
        }
        Stage::Tentative { until_ms } => {
            Cause::new("TENTATIVE_LATE", &name, format!("has {what}, past the deadline")).lasting(now - until_ms)
        }
        stage => Cause::new(
            "TENTATIVE",
            &name,
            format!("is {} {what}", stage.word().0.replace("asked", "asking for")),
        ),
    };
    Some(
        cause
            .until("the holder's decision arrives")
            .because(of_shard_with(finder, &operation.holder)),
    )
}

pub(super) async fn request(
    env: &Environment,
    finder: &mut Finder<'_>,
    client: &Client,
    id: RequestId,
    of: Option<Position>,
) -> Result<Chain, CtlError> {
    let noted = || journal::find(id).map(|entry| Position::new(&entry.service, &entry.key));
    let Some(entity) = of.or_else(noted) else {
        let text = format!("{id} is not in this account's journal of writes: name the entity that it went to");
        return Err(CtlError::new(exit::USAGE, text).next(command!("isxctl why {} SERVICE/KEY", id)));
    };
    let (cluster, name) = (finder.cluster, named(&entity));
    let (service, key) = entity.parts();
    let recalled = match is_served(cluster, &entity) {
        true => Some(env.recall(client, (service, key.unwrap_or_default()), id).await),
        false => None,
    };
    let outcome = match recalled {
        Some(Ok(Some(written))) => format!(
            "committed {name} v{} at {}",
            written.version,
            timestamp(written.updated_ms)
        ),
        Some(Ok(None)) => {
            "is not committed, as far as the entity remembers: retrying it with --request-id is safe".to_owned()
        }
        Some(Err(error)) if error.code.is_some() && error.exit != exit::UNREACHABLE => {
            format!("was refused: {}", error.message)
        }
        _ => "has no known outcome, because its entity can't be asked".to_owned(),
    };
    let chain = explain(finder, client, &entity, None, cluster.patience(env)).await;
    Ok(finder.chain(id, format!("{id} {outcome}; {}", chain.summary), chain.causes))
}
