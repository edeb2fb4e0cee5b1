//! `history` in a service that retains one: the timeline, and its erasure.
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde_json::json;

use isx_client::{Client, ClientError, TimelineQuery};
use isx_protocol::error::Code;
use isx_protocol::history::json::{Object, array, entry, name_of};
use isx_protocol::history::{At, ENTRIES_MAX, EventSource, Timeline};
use isx_protocol::key::Position;
use isx_protocol::units::{instant_text, millis};

use super::history::history;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::text::{counted, now_ms};
use crate::render::timeline::{self, Troubles};
use crate::render::{json, visible};

/// The text of a timeline looks at so many receivers of its messages.
const RECEIVERS_MAX: usize = 20;

/// What to show of an entity's history.
#[derive(Debug, Clone, Args)]
pub struct HistoryArgs {
    /// Show the retained timeline in any output format; fail if the service keeps none
    #[arg(long)]
    timeline: bool,
    /// Like --timeline, with the fields that each version changed
    #[arg(long)]
    diff: bool,
    /// Show at most this many entries of a timeline, the newest ones
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Remove the entity's retained versions and its timeline for good
    #[arg(long, conflicts_with_all = ["timeline", "diff", "limit", "since"])]
    pub(crate) erase: bool,
}

/// Parses a duration, or an instant as its age.
pub(super) fn parse_since(text: &str) -> Result<Duration, String> {
    let age = |at: At| Duration::from_millis(now_ms().saturating_sub(at.time_ms(now_ms()).unwrap_or(0)));
    crate::args::span(text).or_else(|_| At::parse_time(text).map(age))
}

pub(super) async fn run(
    env: &Environment,
    service: &str,
    key: &str,
    since: Option<Duration>,
    args: HistoryArgs,
) -> Ended {
    if args.erase {
        return erase(env, service, key).await;
    }
    let from_ms = since.map_or(0, |since| now_ms().saturating_sub(millis(since)));
    // Programs that read the list of recent versions keep getting it when history is turned on.
    let is_required = args.timeline || args.diff;
    if !is_required && (!env.format().is_table() || env.has_list_flags()) {
        return history(env, service, key, since).await;
    }
    let client = env.connect().await?;
    let (all, has_older) = match read(&client, service, key, from_ms, &args).await {
        Err(ClientError::Refused(error)) if !is_required && error.code == Code::NotRetained => {
            return history(env, service, key, since).await;
        }
        Ok((all, false)) if !is_required && all.entries.is_empty() => return history(env, service, key, since).await,
        other => other?,
    };
    let troubles = match env.format().is_table() {
        true => troubles(&client, &Position::new(service, key), &all).await,
        false => Troubles::new(),
    };
    let oldest = all.entries.iter().rev().find_map(|entry| entry.before.as_ref());
    match oldest.map_or(all.version, |before| before.version) {
        _ if all.next.is_some() => env.say_even_if_quiet(&format!(
            "{service}/{key}: these are the newest {} entries; --limit shows more",
            all.entries.len()
        )),
        _ if has_older => env.say(&format!("{service}/{key}: --since leaves out older entries")),
        0 => {}
        version => env.say(&format!(
            "{service}/{key}: this timeline begins after version {version}"
        )),
    }
    print(env, (service, key), &all, &troubles, args.diff)
}

/// Looks for the latest sent messages in the recent timelines of their receivers. It passes over those that it cannot read.
async fn troubles(client: &Client, entity: &Position, all: &Timeline) -> Troubles {
    let mut receivers = Vec::new();
    for sent in all.entries.iter().flat_map(|entry| &entry.event.sent) {
        if receivers.len() < RECEIVERS_MAX && !receivers.contains(&&sent.to) {
            receivers.push(&sent.to);
        }
    }
    let mut query = TimelineQuery::default();
    (query.limit, query.documents) = (ENTRIES_MAX, false);
    let pages = join_all(receivers.iter().map(|to| {
        let (service, key) = to.parts();
        client.timeline(service, key.unwrap_or_default(), query)
    }));
    let mut troubles = Troubles::new();
    for (to, page) in receivers.iter().zip(pages.await) {
        for event in page
            .iter()
            .flat_map(|page| page.entries.iter().rev())
            .map(|entry| &entry.event)
        {
            if let EventSource::Message { from, session, number } = &event.source
                && name_of(from) == name_of(entity)
            {
                let message = ((*to).clone(), *session, *number);
                match timeline::trouble(event) {
                    Some(trouble) => troubles.insert(message, trouble),
                    None => troubles.remove(&message),
                };
            }
        }
    }
    troubles
}

/// Joins pages. `next` stays if the limit has cut the timeline. Also returns whether there are entries before `from_ms`.
async fn read(
    client: &Client,
    service: &str,
    key: &str,
    from_ms: u64,
    args: &HistoryArgs,
) -> Result<(Timeline, bool), ClientError> {
    let (mut query, mut entries) = (TimelineQuery::default(), Vec::new());
    query.documents = args.diff;
    loop {
        query.limit = (args.limit - entries.len() as u32).min(ENTRIES_MAX);
        let mut page = client.timeline(service, key, query).await?;
        let has_older = page.entries.last().is_some_and(|oldest| oldest.time_ms < from_ms);
        if has_older {
            page.next = None;
        }
        entries.extend(page.entries.drain(..).filter(|entry| entry.time_ms >= from_ms));
        query.before = page.next;
        if page.next.is_none() || entries.len() >= args.limit as usize {
            page.entries = entries;
            return Ok((page, has_older));
        }
    }
}

fn print(
    env: &Environment,
    (service, key): (&str, &str),
    all: &Timeline,
    troubles: &Troubles,
    with_diff: bool,
) -> Ended {
    if all.version == 0 && all.entries.is_empty() {
        return Err(not_found(service, key));
    }
    let items = || all.entries.iter().map(|item| entry(item, false, with_diff));
    let text = match env.format() {
        Format::Json | Format::Yaml => {
            let members = json!({
                "schema": "isx.timeline/1", "of": format!("{service}/{key}"), "version": all.version,
                "reachesBackTo": instant_text(all.reaches_ms), "complete": all.next.is_none(),
            });
            json::indent(&Object::new(&members).raw("items", array(items())).finish())
        }
        Format::Jsonl => items().map(|item| item + "\n").collect(),
        Format::Name => all.entries.iter().map(|entry| format!("{}\n", entry.id)).collect(),
        Format::Plain => String::from_iter(all.entries.iter().map(|entry| {
            let cause = timeline::cause(&entry.event);
            format!(
                "{}\t{}\t{}\n",
                entry.id,
                crate::render::text::event_time(entry.time_ms),
                visible::plain_cell(Some(&cause))
            )
        })),
        Format::Table | Format::Wide => {
            timeline::story(&all.entries, troubles, with_diff, env.format() == Format::Wide)
        }
    };
    env.print_document(&text)
}

fn not_found(service: &str, key: &str) -> CtlError {
    let text = format!("there is no {service}/{key}, and no history of it");
    CtlError::new(exit::NOT_FOUND, text).next(command!("isxctl entity {} list", service))
}

async fn erase(env: &Environment, service: &str, key: &str) -> Ended {
    let client = env.connect().await?;
    let mut query = TimelineQuery::default();
    (query.limit, query.documents) = (1, false);
    // A mistyped key must not look like a successful erasure. Rows of a history that was just turned off are still erased.
    match client.timeline(service, key, query).await {
        Ok(page) if page.version == 0 && page.entries.is_empty() && page.next.is_none() => {
            return Err(not_found(service, key));
        }
        Err(ClientError::Refused(error)) if error.code == Code::NotRetained => {
            if client.history(service, key).await?.is_empty() {
                return Err(not_found(service, key));
            }
        }
        other => drop(other?),
    }
    env.consent(&format!("erase the history of {service}/{key} for good"))?;
    let (erased, text) = match env.global.dry_run {
        true => (None, format!("would erase the history of {service}/{key}\n")),
        false => {
            let entries = client.erase_history(service, key).await?;
            let events = counted(entries as usize, "event");
            let mut text =
                format!("{service}/{key}: erased {events} of its history, and the other copies of its earlier data\n");
            if client.get(service, key).await?.is_some() {
                text += "its current document remains; to erase that too, delete the entity and erase again\n";
            }
            (Some(entries), text)
        }
    };
    let document = json!({"schema": "isx.history.erase/1", "of": format!("{service}/{key}"), "erased": erased});
    env.print_either(&document, &text)
}
