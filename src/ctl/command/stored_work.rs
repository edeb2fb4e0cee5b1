//! Finds the waiting messages and the timers that a new version of a schema would no longer fit.
use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::CtlError;
use crate::link::handlers::{each_inbox, inbox};
use crate::render::text::counted;
use isx_client::{Client, ListQuery};
use isx_protocol::inbox::{InboxView, LIST_MAX};
use isx_protocol::schema::diff::{Change, narrows};
use isx_protocol::schema::{Schema, handler::Handler};

const IN_FLIGHT: usize = 64;

/// The work that one change of the schema affects.
#[derive(Default)]
struct Misfits {
    messages: u64,
    /// Waiting messages beyond the sample, which may not fit either.
    unread: u64,
    timers: u64,
    example: Option<String>,
}

/// By the path of the change.
type Findings = BTreeMap<String, Misfits>;

/// Marks the changes that stored work does not fit as breaking. It reads up to `sample` inboxes, and the timers of as many entities.
pub(super) async fn mark_breaking(
    client: &Client,
    (old, new): (&Schema, &Schema),
    sample: u32,
    changes: &mut [Change],
) -> Result<(), CtlError> {
    let is_at_risk = |handler: &&Handler| {
        new.handler(&handler.name).is_none_or(|kept| {
            narrows(handler.params.as_ref(), kept.params.as_ref()) || kept.trigger != handler.trigger
        })
    };
    let at_risk = Vec::from_iter(old.handlers().filter(is_at_risk));
    let has_new_timer = new
        .timers()
        .any(|rule| old.timers().all(|known| known.timer.name != rule.timer.name));
    let (mut found, mut scope) = (Findings::new(), String::new());
    if sample > 0 && !at_risk.is_empty() {
        check_messages(client, new, &at_risk, sample, &mut found).await?;
    }
    if sample > 0 && (!at_risk.is_empty() || has_new_timer || !old.declarative_accepts().eq(new.declarative_accepts()))
    {
        scope = check_timers(client, (old, new), sample, &mut found).await?;
    }
    for change in changes {
        if let Some(misfits) = found.get(&change.path) {
            change.breaking = Some(misfits.describe(&scope));
        }
    }
    Ok(())
}

async fn check_messages(
    client: &Client,
    new: &Schema,
    at_risk: &[&Handler],
    sample: u32,
    found: &mut Findings,
) -> Result<(), CtlError> {
    let (mut unread, mut keys) = (BTreeMap::<String, u64>::new(), Vec::new());
    each_inbox(client, (&new.service, ""), false, |summary| {
        let mut is_affected = false;
        for count in summary
            .handlers
            .iter()
            .filter(|count| at_risk.iter().any(|old| old.name == count.handler))
        {
            *unread.entry(count.handler.clone()).or_default() += count.waiting + count.parked;
            is_affected = true;
        }
        keys.extend((is_affected && keys.len() < sample as usize).then_some(summary.key));
        true
    })
    .await?;
    let mut views = read_inboxes(client, &new.service, keys, LIST_MAX);
    while let Some((key, view)) = views.try_next().await? {
        for message in &view.messages {
            let Some(old) = at_risk.iter().find(|old| old.name == message.handler) else {
                continue;
            };
            unread
                .entry(old.name.clone())
                .and_modify(|count| *count = count.saturating_sub(1));
            let checked = match new.handler(&old.name) {
                None => Err("the handler is gone".to_owned()),
                Some(kept) if kept.trigger != old.trigger => Err("the handler takes another kind of event".to_owned()),
                Some(kept) => kept.check_data(&message.data),
            };
            if let Err(why) = checked {
                let misfits = found.entry(format!("handler.{}", old.name)).or_default();
                misfits.messages += 1;
                misfits
                    .example
                    .get_or_insert_with(|| format!("{}/{key}: {why}", new.service));
            }
        }
    }
    for (name, count) in unread.into_iter().filter(|&(_, count)| count > 0) {
        found.entry(format!("handler.{name}")).or_default().unread = count;
    }
    Ok(())
}

/// Returns the words that say which entities were read.
async fn check_timers(
    client: &Client,
    (old, new): (&Schema, &Schema),
    sample: u32,
    found: &mut Findings,
) -> Result<String, CtlError> {
    let mut query = ListQuery {
        service: new.service.clone(),
        limit: sample,
        ..ListQuery::default()
    };
    while query.limit > 0 {
        let page = client.list(&query).await?;
        query.limit = query.limit.saturating_sub(page.items.len() as u32);
        let keys = page.items.into_iter().map(|item| item.key).collect();
        let mut views = read_inboxes(client, &new.service, keys, 0);
        while let Some((key, view)) = views.try_next().await? {
            for timer in view
                .timers
                .iter()
                .filter(|view| !view.is_declared)
                .map(|view| &view.timer)
            {
                let (path, why) = match new.check_timer(timer) {
                    _ if new.timers().any(|rule| rule.timer.name == timer.name) => (
                        format!("timer.{}", timer.name),
                        "the schema's timer replaces it".to_owned(),
                    ),
                    Err(why) if old.handler(&timer.action).is_some() => (format!("handler.{}", timer.action), why),
                    Err(why) if old.check_timer(timer).is_ok() => ("accept".to_owned(), why),
                    _ => continue,
                };
                let misfits = found.entry(path).or_default();
                misfits.timers += 1;
                misfits
                    .example
                    .get_or_insert_with(|| format!("{}/{key}, timer {}: {why}", new.service, timer.name));
            }
        }
        query.resume = page.next;
        if query.resume.is_none() {
            return Ok(String::new());
        }
    }
    Ok(format!(" of the first {sample} entities"))
}

fn read_inboxes(
    client: &Client,
    service: &str,
    keys: Vec<String>,
    limit: u32,
) -> impl TryStreamExt<Ok = (String, InboxView), Error = CtlError> + Unpin {
    let read = move |key: String| async move { inbox(client, service, &key, limit).await.map(|view| (key, view)) };
    stream::iter(keys).map(read).buffered(IN_FLIGHT)
}

impl Misfits {
    fn describe(&self, scope: &str) -> String {
        let parts = [
            (self.messages, "waiting message", " would not fit".to_owned()),
            (self.timers, "timer", format!("{scope} would not fit")),
            (self.unread, "unchecked waiting message", " may not fit".to_owned()),
        ];
        let parts = parts.into_iter().filter(|&(count, ..)| count > 0);
        let text =
            Vec::from_iter(parts.map(|(count, noun, rest)| counted(count as usize, noun) + &rest)).join(", and ");
        match &self.example {
            Some(example) => format!("{text}, such as {example}"),
            None => text,
        }
    }
}
