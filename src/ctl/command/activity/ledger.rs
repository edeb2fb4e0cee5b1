//! What is set aside, of whom and for whom.
use std::collections::BTreeMap;

use clap::ValueEnum;
use serde_json::{Value, json};

use crate::command::activity::names::Named;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::Services;
use crate::render::table::{Cell, Format, Listing};
use crate::render::text;
use crate::render::text::{dash, named, now_ms, timestamp};
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::key::Position;
use isx_protocol::tentative::{LEDGER_ITEMS_MAX, LedgerItem, LedgerPage, LedgerPool};

/// What makes a line of the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum By {
    /// One row per holder and resource
    Holder,
    /// One row per holding service
    Service,
    /// One row per age range
    Age,
}

pub(crate) async fn pages(client: &Client, from: Position, to: Position) -> Result<LedgerPage, CtlError> {
    let mut all = LedgerPage::default();
    let (mut from, mut resume) = (from, bytes::Bytes::new());
    loop {
        let page = client
            .request(ask::ledger(from.clone(), to.clone(), resume.clone(), LEDGER_ITEMS_MAX))
            .await?;
        all.pools.extend(page.pools);
        all.items.extend(page.items);
        match page.next {
            Some(next) => (from, resume) = next,
            None => return Ok(all),
        }
    }
}

pub(crate) async fn ledger_of(env: &Environment, of: &Named) -> Ended {
    let client = env.connect().await?;
    let page = pages(&client, of.position(), of.position().successor()).await;
    client.close().await;
    let page = page?;
    let mut listing = Listing::new("isx.ledger.holder/1")
        .column("REQUESTER", "requester", |item: &LedgerItem| named(&item.requester))
        .column("OPERATION", "operation", |item| item.operation.to_string())
        .column("RESOURCE", "resource", |item| item.resource.clone())
        .column("AMOUNT", "amount", |item| item.amount)
        .column("AGE", "since", |item| {
            (
                text::span(now_ms().saturating_sub(item.since_ms)),
                timestamp(item.since_ms),
            )
        })
        .column("DEADLINE", "until", |item| timestamp(item.until_ms))
        .column("PAST DEADLINE", "pastDeadline", |item| {
            (yes(item.is_past), item.is_past)
        })
        .with(&page.items);
    let pools: Vec<Value> = page
        .pools
        .iter()
        .map(|pool| {
            json!({"holder": named(&pool.holder), "resource": pool.resource, "total": pool.total,
                   "reserved": pool.reserved, "confirmed": pool.confirmed, "open": pool.open})
        })
        .collect();
    listing.about.push(("pools", json!(pools)));
    if matches!(env.format(), Format::Table | Format::Wide) {
        for pool in &page.pools {
            env.say(&pool_line(pool));
        }
    }
    env.print_listing(&listing)
}

fn pool_line(pool: &LedgerPool) -> String {
    let (name, reserved, confirmed) = (&pool.resource, pool.reserved, pool.confirmed);
    match pool.total {
        Some(total) => {
            let left = i128::from(total) - i128::from(reserved) - i128::from(confirmed);
            format!("{name}   {total}: {confirmed} confirmed, {reserved} set aside, {left} left")
        }
        None => format!("{name}   no pool any more: {confirmed} confirmed, {reserved} set aside"),
    }
}

/// What is added up in one line.
#[derive(Debug, Default)]
struct Line {
    resource: String,
    total: Option<i64>,
    confirmed: Option<i64>,
    open: u64,
    amount: i128,
    oldest_ms: Option<u64>,
    past: u64,
    waiting_for: BTreeMap<Position, u64>,
}

pub(crate) async fn ledger(env: &Environment, by: By) -> Ended {
    let client = env.connect().await?;
    let page = whole_ledger(&client).await;
    client.close().await;
    let page = page?;
    let now = now_ms();
    let (heading, name) = match by {
        By::Holder => ("HOLDER", "holder"),
        By::Service => ("SERVICE", "service"),
        By::Age => ("AGE", "age"),
    };
    let lines = lines(&page, by, now)
        .into_iter()
        .map(|((_, name, _), line)| (name, line));
    let listing = Listing::new("isx.ledger/1")
        .column(heading, name, |(name, _): &(String, Line)| name.clone())
        .column("RESOURCE", "resource", |(_, line)| Cell::or_dash(&line.resource))
        .wide("TOTAL", "total", |(_, line)| line.total)
        .wide("CONFIRMED", "confirmed", |(_, line)| line.confirmed)
        .column("OPEN", "open", |(_, line)| line.open)
        .column("AMOUNT", "amount", |(_, line)| {
            (line.amount.to_string(), line.amount as i64)
        })
        .column("OLDEST", "oldest", |(_, line)| {
            line.oldest_ms
                .map(|ms| (text::span(now.saturating_sub(ms)), timestamp(ms)))
        })
        .column("PAST DEADLINE", "pastDeadline", |(_, line)| line.past)
        .column("WAITING FOR", "waitingFor", |(_, line)| {
            let requesters: Vec<String> = line.waiting_for.keys().take(REQUESTERS_NAMED_MAX).map(named).collect();
            (dash(&waiting_for(&line.waiting_for)), requesters)
        })
        .json_order(&[
            "resource",
            "total",
            "confirmed",
            "open",
            "amount",
            "oldest",
            "pastDeadline",
            "waitingFor",
        ])
        .with(lines);
    env.print_listing(&listing)
}

async fn whole_ledger(client: &Client) -> Result<LedgerPage, CtlError> {
    let mut all = LedgerPage::default();
    for service in Services::of(&client.map().await?).all()? {
        let from = Position::new(&service.name, "");
        let page = pages(client, from, Position::end_of(&service.name)).await?;
        all.pools.extend(page.pools);
        all.items.extend(page.items);
    }
    Ok(all)
}

/// Lines in order: what sorts them, their name, their resource.
fn lines(page: &LedgerPage, by: By, now: u64) -> BTreeMap<(usize, String, String), Line> {
    let mut lines: BTreeMap<(usize, String, String), Line> = BTreeMap::new();
    for item in &page.items {
        let (rank, name) = match by {
            By::Holder => (0, named(&item.holder)),
            By::Service => (0, item.holder.parts().0.to_owned()),
            By::Age => {
                let age = now.saturating_sub(item.since_ms);
                let rank = AGES.iter().position(|(most, _)| age < *most).unwrap_or(AGES.len() - 1);
                (rank, AGES[rank].1.to_owned())
            }
        };
        let resource = if by == By::Age {
            String::new()
        } else {
            item.resource.clone()
        };
        let line = lines.entry((rank, name, resource.clone())).or_default();
        line.resource = resource;
        line.open += 1;
        line.amount += i128::from(item.amount);
        line.oldest_ms = Some(line.oldest_ms.map_or(item.since_ms, |known| known.min(item.since_ms)));
        line.past += u64::from(item.is_past);
        *line.waiting_for.entry(item.requester.clone()).or_default() += 1;
    }
    if by == By::Holder {
        for pool in &page.pools {
            if let Some(line) = lines.get_mut(&(0, named(&pool.holder), pool.resource.clone())) {
                line.total = pool.total;
                line.confirmed = Some(pool.confirmed);
            }
        }
    }
    lines
}

/// The requester, or how many of each service.
fn waiting_for(requesters: &BTreeMap<Position, u64>) -> String {
    if requesters.len() <= 2 {
        return requesters.keys().map(named).collect::<Vec<_>>().join(", ");
    }
    let mut services: BTreeMap<&str, u64> = BTreeMap::new();
    for position in requesters.keys() {
        *services.entry(position.parts().0).or_default() += 1;
    }
    let counted = services.iter().map(|(service, count)| format!("{service} ({count})"));
    counted.collect::<Vec<_>>().join(", ")
}

fn yes(it_is: bool) -> String {
    if it_is { "yes" } else { "no" }.to_owned()
}

/// Requesters that a line names in JSON.
const REQUESTERS_NAMED_MAX: usize = 1_000;

/// Ages that make a line: younger than this, in ms.
const AGES: [(u64, &str); 5] = [
    (60_000, "under 1m"),
    (600_000, "1m to 10m"),
    (3_600_000, "10m to 1h"),
    (86_400_000, "1h to 1d"),
    (u64::MAX, "over 1d"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::tentative::LedgerItem;

    fn item(holder: &str, requester: &str, amount: i64, since_ms: u64, is_past: bool) -> LedgerItem {
        LedgerItem {
            holder: Position::new("campaign", holder),
            requester: Position::new("profile", requester),
            operation: 1,
            resource: "budget".to_owned(),
            amount,
            since_ms,
            until_ms: since_ms + 1_000,
            is_past,
        }
    }

    #[test]
    fn a_ledger_is_added_up() {
        let page = LedgerPage {
            items: vec![
                item("a", "p", 5, 100_000, false),
                item("a", "q", 7, 500_000, false),
                item("b", "p", 1, 500_000, true),
            ],
            ..LedgerPage::default()
        };
        let told = |by| {
            let lines = lines(&page, by, 500_000);
            let line = |((_, name, _), line): (_, Line)| (name, line.open, line.amount, line.past);
            lines.into_iter().map(line).collect::<Vec<_>>()
        };
        assert_eq!(
            told(By::Holder),
            [("campaign/a".to_owned(), 2, 12, 0), ("campaign/b".to_owned(), 1, 1, 1)]
        );
        assert_eq!(told(By::Service), [("campaign".to_owned(), 3, 13, 1)]);
        assert_eq!(
            told(By::Age),
            [("under 1m".to_owned(), 2, 8, 1), ("1m to 10m".to_owned(), 1, 5, 0)]
        );
    }

    #[test]
    fn many_requesters_are_counted_by_service() {
        let requesters = |keys: &[&str]| {
            keys.iter()
                .map(|key| (Position::new("profile", key), 1))
                .collect::<BTreeMap<_, u64>>()
        };
        assert_eq!(waiting_for(&requesters(&["a", "b"])), "profile/a, profile/b");
        assert_eq!(waiting_for(&requesters(&["a", "b", "c"])), "profile (3)");
    }

    #[test]
    fn entities_are_named_by_service_and_key() {
        assert_eq!(
            "campaign/a/b".parse::<Named>().map(|named| named.key),
            Ok("a/b".to_owned())
        );
        assert!("campaign".parse::<Named>().is_err() && "Campaign/x".parse::<Named>().is_err());
    }
}
