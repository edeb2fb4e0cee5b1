//! Who sends to whom, and how it stands.
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::command::activity::names::{Named, Side};
use crate::command::activity::pairs::outstanding;
use crate::command::activity::standing::{Standing, state};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Services;
use crate::render::table::{Cell, Format, Listing};
use crate::render::text;
use crate::render::text::{named, now_ms, timestamp};
use isx_client::Client;
use isx_protocol::activity::{ActivityFilter, ActivityItem, SendView};
use isx_protocol::ask;
use isx_protocol::key::Position;
use isx_protocol::request::LIST_ITEMS_MAX;

pub(crate) struct Wanted {
    pub(crate) of: Option<Side>,
    pub(crate) with: Option<Side>,
    pub(crate) states: Vec<Standing>,
    pub(crate) older_than: Option<Duration>,
    pub(crate) limit: usize,
}

impl Wanted {
    pub(crate) fn wants(&self, item: &ActivityItem, now: u64) -> bool {
        let is_old = |limit: &Duration| {
            let refused = item.sends.refused.as_ref().map(|(_, since)| *since);
            let since = item.sends.oldest_ms.or(refused);
            since.is_some_and(|since| u128::from(now.saturating_sub(since)) >= limit.as_millis())
        };
        self.with.as_ref().is_none_or(|with| with.is(&item.to))
            && (self.states.is_empty() || self.states.iter().any(|state| state.is(&item.sends)))
            && self.older_than.as_ref().is_none_or(is_old)
    }
}

/// All pairs whose senders lie in a range, over all its shards, until `take` wants no more.
pub(crate) async fn walk(
    client: &Client,
    from: Position,
    to: &Position,
    filter: ActivityFilter,
    take: &mut (dyn FnMut(ActivityItem) -> bool + Send),
) -> Result<(), CtlError> {
    let (mut from, mut after) = (from, None);
    loop {
        let page = ask::list_activities(from.clone(), to.clone(), after, filter, LIST_ITEMS_MAX);
        let (items, behind, next) = client.request(page).await?;
        for item in items {
            if !take(item) {
                return Ok(());
            }
        }
        // What was listed is not listed again if the shard was split meanwhile: `from` moves on with it.
        (from, after) = match (behind, next) {
            (Some(behind), _) => (behind.0.clone(), Some(behind)),
            (None, Some(next)) => (next, None),
            (None, None) => return Ok(()),
        };
    }
}

/// The ranges of all shards that hold what is wanted, in their order.
pub(crate) async fn ranges(client: &Client, of: Option<&Side>) -> Result<Vec<(Position, Position)>, CtlError> {
    // The cached map of a large cluster is incomplete.
    let map = client.map().await?;
    if map.shards.is_empty() {
        let text = "the shards are not known: no node said which there are";
        return Err(CtlError::new(exit::UNREACHABLE, text).next("isxctl status"));
    }
    if let Some(Side::Service(service) | Side::Entity(Named { service, .. })) = of {
        Services::of(&map).find(service)?;
    }
    let wanted = match of {
        None => None,
        Some(Side::Service(service)) => Some((Position::new(service, ""), Position::end_of(service))),
        Some(Side::Entity(entity)) => Some((entity.position(), entity.position().successor())),
    };
    let mut ranges = Vec::new();
    for shard in map.shards.iter().filter(|shard| !shard.range.service().is_empty()) {
        let (start, end) = (&shard.range.start, &shard.range.end);
        let (from, to) = match &wanted {
            None => (start.clone(), end.clone()),
            Some((from, to)) => {
                let place = |position: &Position| shard.range.order().place(position.clone());
                (start.clone().max(place(from)), end.clone().min(place(to)))
            }
        };
        if from < to {
            ranges.push((from, to));
        }
    }
    ranges.sort();
    Ok(ranges)
}

/// What was found in all ranges, in order, and which could not be asked and why.
pub(crate) type Walked = (Vec<ActivityItem>, Vec<(Position, CtlError)>);

/// Walks all ranges at once: a shard without a leader holds up none of the others.
pub(crate) async fn walk_all(
    client: &Client,
    ranges: Vec<(Position, Position)>,
    filter: ActivityFilter,
    limit: usize,
    wants: impl Fn(&ActivityItem) -> bool + Clone + Send + Sync + 'static,
) -> Result<Walked, CtlError> {
    let mut asked = JoinSet::new();
    for (from, to) in ranges {
        let (client, wants) = (client.clone(), wants.clone());
        asked.spawn(async move {
            let mut found = Vec::new();
            let mut take = |item: ActivityItem| {
                if wants(&item) {
                    found.push(item);
                }
                found.len() < limit
            };
            let walked = walk(&client, from.clone(), &to, filter, &mut take).await;
            (from, found, walked)
        });
    }
    let (mut items, mut missing) = (BTreeMap::new(), BTreeMap::new());
    while let Some(answered) = asked.join_next().await {
        let (from, found, walked) = answered.map_err(|error| CtlError::from_error(exit::UNEXPECTED, &error))?;
        if let Err(error) = walked {
            missing.insert(from.clone(), error);
        }
        items.insert(from, found);
    }
    let items = items.into_values().flatten().take(limit).collect();
    Ok((items, missing.into_iter().collect()))
}

pub(crate) async fn list(env: &Environment, wanted: Wanted) -> Ended {
    let client = env.connect().await?;
    let (now, filter, limit) = (now_ms(), Standing::filter(&wanted.states), wanted.limit);
    let partner = match &wanted.with {
        Some(Side::Service(service) | Side::Entity(Named { service, .. })) => {
            Services::of(&client.cached_map()).find(service).map(|_| ())
        }
        None => Ok(()),
    };
    let ranges = ranges(&client, wanted.of.as_ref()).await;
    let range_count = ranges.as_ref().map_or(0, Vec::len);
    let listed = match ranges {
        Err(error) => Err(error),
        Ok(ranges) => {
            let wanted = std::sync::Arc::new(wanted);
            // One more than is shown tells that there are more.
            walk_all(&client, ranges, filter, limit + 1, move |item| wanted.wants(item, now)).await
        }
    };
    client.close().await;
    let (mut found, missing) = listed?;
    let is_all_missing = found.is_empty() && missing.len() == range_count;
    let forbidden = missing.iter().find(|(_, error)| error.exit == exit::NOT_ALLOWED);
    if let Some((_, error)) = forbidden.filter(|_| is_all_missing) {
        return Err(error
            .clone()
            .next("isxctl activity list --of SERVICE/KEY   lists the pairs of one sender"));
    }
    if found.is_empty() && missing.is_empty() {
        // Messages to a service that was dropped may still be there; without any, its name is wrong.
        partner?;
    }
    let more = found.len() > limit;
    found.truncate(limit);
    let age = |ms: u64| text::span(now.saturating_sub(ms));
    let mut listing = Listing::new("isx.activity.list/1")
        .column("ENTITY", "entity", |item: &ActivityItem| named(&item.from))
        .column("PARTNER", "partner", |item| named(&item.to))
        .column("STATE", "state", |item| state(&item.sends))
        .column("OUT UNACKED", "unacked", |item| outstanding(&item.sends))
        .column("OLDEST", "oldest", |item| item.sends.oldest_ms.map(age))
        .column("TRIES", "tries", |item| item.sends.attempts)
        .column("NEXT TRY", "nextTry", |item| next_try(&item.sends))
        .column("REASON", "reason", |item| Cell::or_dash(&reason(&item.sends)))
        .wide("SESSION", "session", |item| item.sends.session)
        .wide("ACKED", "acked", |item| item.sends.acked)
        .wide("TENTATIVE", "tentative", |item| item.sends.open)
        .wide("PARKED SINCE", "parkedSince", |item| {
            parked_since(&item.sends).map(timestamp)
        })
        .whole(|item| {
            let mut object = json!({"entity": named(&item.from), "partner": named(&item.to)});
            extend(&mut object, sends_json(&item.sends));
            object
        })
        .with(&found);
    listing.about.push(("more", json!(more)));
    if more {
        let wider = limit.saturating_mul(10).min(u32::MAX as usize).to_string();
        listing.next.push(env.again(&["--limit="], &["--limit", &wider]));
    }
    let told: Vec<Value> = missing
        .iter()
        .map(|(from, error)| json!({"from": from.to_string(), "why": error.message}))
        .collect();
    listing.about.push(("missing", json!(told)));
    for (from, error) in &missing {
        env.say(&format!("the shard from {from} on can't be asked: {}", error.message));
    }
    let code = match (missing.is_empty(), found.is_empty()) {
        (true, _) => exit::OK,
        (false, true) if forbidden.is_none() => exit::UNREACHABLE,
        (false, _) => exit::PARTLY,
    };
    let is_table = matches!(env.format(), Format::Table | Format::Wide);
    if found.is_empty() && is_table {
        env.say(if missing.is_empty() {
            "no such pair"
        } else {
            "no such pair in the shards that answered"
        });
        return Ok(code);
    }
    env.print_listing(&listing)?;
    if let Some(again) = listing.next.first() {
        env.say(&format!(
            "--of, --with, --state and --older-than choose; there are more than {limit}: {again}"
        ));
    }
    Ok(code)
}

pub(crate) fn next_try(sends: &SendView) -> String {
    match (sends.retry_in_ms, outstanding(sends)) {
        (Some(ms), 1..) if sends.held.is_none() => format!("in {}", text::span(ms)),
        _ => "-".to_owned(),
    }
}

/// Why something of it is parked.
pub(crate) fn reason(sends: &SendView) -> String {
    match (&sends.held, &sends.refused) {
        (Some((by, _)), _) => by.clone(),
        (None, Some((why, _))) => format!("{} refused: {why}", sends.parked),
        (None, None) => String::new(),
    }
}

pub(crate) fn parked_since(sends: &SendView) -> Option<u64> {
    let since = sends.held.as_ref().or(sends.refused.as_ref());
    since.map(|(_, since)| *since)
}

pub(crate) fn sends_json(sends: &SendView) -> Value {
    json!({"state": state(sends), "session": sends.session, "unacked": outstanding(sends), "acked": sends.acked,
           "nextNumber": sends.next, "oldest": sends.oldest_ms.map(timestamp), "tries": sends.attempts,
           "nextTryMs": sends.retry_in_ms, "tentative": sends.open, "closing": sends.closing,
           "refusedParked": sends.parked, "reason": Some(reason(sends)).filter(|reason| !reason.is_empty()),
           "parkedSince": parked_since(sends).map(timestamp)})
}

pub(crate) fn extend(object: &mut Value, with: Value) {
    if let (Some(object), Value::Object(with)) = (object.as_object_mut(), with) {
        object.extend(with);
    }
}
