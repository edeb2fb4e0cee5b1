//! `history` in a service that retains one: the timeline, and its erasure.
use std::time::Duration;

use clap::Args;
use serde_json::json;

use isx_client::{Client, ClientError, TimelineQuery};
use isx_protocol::error::Code;
use isx_protocol::history::json::{Object, array, entry};
use isx_protocol::history::{ENTRIES_MAX, Timeline};
use isx_protocol::units::{instant_text, millis};

use super::history::history;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::text::{counted, now_ms, timestamp};
use crate::render::{json, timeline, visible};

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
    // Programs that read the list of recent versions keep getting it when history is turned on.
    let is_required = args.timeline || args.diff;
    if !is_required && (!env.format().is_table() || env.has_list_flags()) {
        return history(env, service, key, since).await;
    }
    let from_ms = since.map_or(0, |since| now_ms().saturating_sub(millis(since)));
    match read(&env.connect().await?, service, key, from_ms, &args).await {
        Err(ClientError::Refused(error))
            if !is_required && matches!(error.code, Code::NotRetained | Code::ProtocolVersion) =>
        {
            history(env, service, key, since).await
        }
        Ok(all) if !is_required && all.entries.is_empty() => history(env, service, key, since).await,
        all => print(env, service, key, &all?, args.diff),
    }
}

/// Joins pages. `next` stays if the limit has cut the timeline.
async fn read(
    client: &Client,
    service: &str,
    key: &str,
    from_ms: u64,
    args: &HistoryArgs,
) -> Result<Timeline, ClientError> {
    let (mut query, mut entries) = (TimelineQuery::default(), Vec::new());
    query.documents = args.diff;
    loop {
        query.limit = (args.limit - entries.len() as u32).min(ENTRIES_MAX);
        let mut page = client.timeline(service, key, query).await?;
        if page.entries.last().is_some_and(|oldest| oldest.time_ms < from_ms) {
            page.next = None;
        }
        entries.extend(page.entries.drain(..).filter(|entry| entry.time_ms >= from_ms));
        query.before = page.next;
        if page.next.is_none() || entries.len() >= args.limit as usize {
            page.entries = entries;
            return Ok(page);
        }
    }
}

fn print(env: &Environment, service: &str, key: &str, all: &Timeline, with_diff: bool) -> Ended {
    if all.version == 0 && all.entries.is_empty() {
        let error = CtlError::new(
            exit::NOT_FOUND,
            format!("there is no {service}/{key}, and no history of it"),
        );
        return Err(error.next(command!("isxctl entity {} list", service)));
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
                timestamp(entry.time_ms),
                visible::plain_cell(Some(&cause))
            )
        })),
        // A story reads from its start.
        Format::Table | Format::Wide => {
            let is_wide = env.format() == Format::Wide;
            String::from_iter(
                all.entries
                    .iter()
                    .rev()
                    .map(|entry| timeline::entry(entry, with_diff, is_wide)),
            )
        }
    };
    let oldest = all.entries.iter().rev().find_map(|entry| entry.before.as_ref());
    match oldest.map_or(all.version, |before| before.version) {
        _ if all.next.is_some() => env.say_even_if_quiet(&format!(
            "{service}/{key}: these are the newest {} entries; --limit shows more",
            all.entries.len()
        )),
        0 => {}
        version => env.say(&format!(
            "{service}/{key}: this timeline begins after version {version}"
        )),
    }
    env.print_document(&text)
}

async fn erase(env: &Environment, service: &str, key: &str) -> Ended {
    let client = env.connect().await?;
    let mut query = TimelineQuery::default();
    (query.limit, query.documents) = (1, false);
    // A mistyped key must not look like a successful erasure. Rows of a history that was just turned off are still erased.
    match client.timeline(service, key, query).await {
        Ok(page) if page.version == 0 && page.entries.is_empty() && page.next.is_none() => {
            return Err(CtlError::new(
                exit::NOT_FOUND,
                format!("there is no {service}/{key}, and no history of it"),
            ));
        }
        Err(ClientError::Refused(error)) if error.code == Code::NotRetained => {}
        other => drop(other?),
    }
    env.consent(&format!("erase the history of {service}/{key} for good"))?;
    let (erased, text) = match env.global.dry_run {
        true => (None, format!("would erase the history of {service}/{key}\n")),
        false => {
            let entries = client.erase_history(service, key).await?;
            let text = format!(
                "{service}/{key}: erased {} of its history\n",
                counted(entries as usize, "event")
            );
            (Some(entries), text)
        }
    };
    let document = json!({"schema": "isx.history.erase/1", "of": format!("{service}/{key}"), "erased": erased});
    env.print_either(&document, &text)
}
