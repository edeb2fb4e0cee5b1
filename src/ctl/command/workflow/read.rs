//! `workflow result`, `show` and `list`.
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::Run;
use crate::args::Limit;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::unexpected;
use crate::render::shell::command;
use crate::render::table::{Cell, Format, Listing};
use crate::render::text::{counted, timestamp};
use crate::render::{json, visible};
use crate::screen::waiting;
use isx_client::{Client, Query};
use isx_protocol::ask;
use isx_protocol::inbox::CallState;
use isx_protocol::schema::Document;
use isx_protocol::schema::workflow::is_own_field;
use isx_protocol::units::parse_instant;
use isx_protocol::workflow::{JournalCursor, outcome_id};

/// One request waits at most this long, so that a dead leader does not use up a long wait.
const POLL_WAIT: Duration = Duration::from_secs(5);
const DETAIL_CHARS: usize = 100;
const TABLE_ROWS: u32 = 500;

/// A run's document, without its result.
#[derive(Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) state: String,
    entries: u64,
    started: Option<String>,
    ended: Option<String>,
    parent: Option<String>,
    pub(crate) waiting: Option<String>,
    error: Option<String>,
    #[serde(default)]
    pub(crate) cancelling: bool,
    /// The number of signals of each name that the function has not taken.
    #[serde(default)]
    untaken: BTreeMap<String, u64>,
}

impl Status {
    pub(crate) fn parse(document: &[u8]) -> Option<Self> {
        serde_json::from_slice(document).ok()
    }

    /// Its error, or what it waits for.
    fn detail(&self) -> Option<String> {
        let waiting = self.waiting.as_ref().map(|waiting| format!("waits for {waiting}"));
        self.error.clone().or(waiting)
    }

    fn untaken(&self) -> Option<String> {
        let texts = self
            .untaken
            .iter()
            .map(|(name, count)| format!("{} {name}", counted(*count as usize, "signal")));
        (!self.untaken.is_empty()).then(|| Vec::from_iter(texts).join(", "))
    }

    fn line(&self, run: &Run) -> String {
        let state = if self.cancelling {
            format!("{}, asked to stop", self.state)
        } else {
            self.state.clone()
        };
        let detail = self.detail().map(|detail| format!("   {}", visible::cell(&detail)));
        format!("{}   {state}{}", run.name(), detail.unwrap_or_default())
    }
}

fn time(text: Option<&String>) -> Option<String> {
    parse_instant(text?).ok().map(timestamp)
}

fn cut(text: &str) -> String {
    match text.char_indices().nth(DETAIL_CHARS) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text.to_owned(),
    }
}

async fn read(client: &Client, run: &Run) -> Result<(Bytes, Status), CtlError> {
    let entity = client
        .get(&run.workflow, &run.key)
        .await?
        .ok_or_else(|| run.not_found())?;
    let status = Status::parse(&entity.document).ok_or_else(|| run.not_found())?;
    Ok((entity.document, status))
}

/// Prints a document with members that are spliced in as text, so that their numbers stay exact.
fn print_json(env: &Environment, schema: &str, run: &Run, members: &str) -> Ended {
    let head = json!({"schema": schema, "workflow": run.workflow, "key": run.key}).to_string();
    let whole = json::compact(format!("{},{members}}}", &head[..head.len() - 1]).as_bytes());
    let whole = String::from_utf8_lossy(&whole);
    match env.format() {
        Format::Jsonl => env.print_document(&format!("{whole}\n")),
        Format::Plain => env.print_json(&serde_json::from_str(&whole).map_err(|_| unexpected())?),
        _ => env.print_document(&json::indent(&whole)),
    }
}

async fn wait(env: &Environment, client: &Client, run: &Run) -> Result<(), CtlError> {
    let began = Instant::now();
    while let Some(left) = env
        .global
        .timeout
        .checked_sub(began.elapsed())
        .filter(|left| left.as_millis() > 0)
    {
        waiting::wait_for("waiting for the run's end");
        let (request, wait) = (outcome_id(&run.key), left.min(POLL_WAIT));
        let reply = ask::reply(&run.workflow, &run.key, request, wait.as_millis() as u32);
        if client.request_within(reply, wait + env.global.timeout).await? != CallState::Queued {
            break;
        }
    }
    Ok(())
}

pub(super) async fn result(env: &Environment, client: &Client, run: &Run) -> Ended {
    wait(env, client, run).await?;
    let (document, status) = read(client, run).await?;
    let code = match status.state.as_str() {
        "completed" => exit::OK,
        "pending" | "running" => exit::TIME_LIMIT,
        _ => exit::REFUSED,
    };
    if env.format().is_json() {
        let members = format!(r#""run":{}"#, String::from_utf8_lossy(&document));
        return print_json(env, "isx.workflow.result/1", run, &members).map(|_| code);
    }
    if code != exit::OK {
        let error = CtlError::new(code, format!("no result: {}", status.line(run)));
        return Err(error.next(command!("isxctl workflow show {} {}", run.workflow, run.key)));
    }
    let fields = Document::parse(&document).map_err(|_| unexpected())?;
    let result = json::compact(fields.field("result").unwrap_or("null").as_bytes());
    match (env.format(), String::from_utf8_lossy(&result)) {
        (Format::Plain, result) => env.print_document(&format!("{result}\n")),
        (_, result) => env.print_document(&json::indent(&result)),
    }
}

/// The last entries of a journal, with their numbers.
async fn last_entries(client: &Client, run: &Run, count: usize) -> Result<VecDeque<(u64, Bytes)>, CtlError> {
    let (mut kept, mut after) = (VecDeque::new(), JournalCursor::default());
    loop {
        let page = client.request(ask::journal(&run.workflow, &run.key, after)).await?;
        let page = page.ok_or_else(|| run.not_found())?;
        if page.after != after {
            kept.clear();
        }
        kept.extend((page.after.entries + 1..).zip(page.entries));
        kept.drain(..kept.len().saturating_sub(count));
        if !page.has_more {
            return Ok(kept);
        }
        after = page.end;
    }
}

/// What an entry is, and what it carries.
fn describe(entry: &Document<'_>) -> (String, String) {
    let words = ["kind", "to", "name"]
        .into_iter()
        .filter_map(|member| entry.text(member));
    let detail = |member: &str| {
        let json = entry
            .field(member)
            .filter(|json| !matches!(*json, "null" | "false" | "{}"))?;
        Some(match member {
            "until" => format!("until {}", timestamp(json.parse().ok()?)),
            "error" | "reason" => format!("{member}: {}", entry.text(member)?),
            "cancelled" | "force" | "retried" => member.to_owned(),
            "amount" | "reservation" => format!("{member} {json}"),
            _ => json.to_owned(),
        })
    };
    let members = [
        "input",
        "value",
        "data",
        "reservation",
        "amount",
        "error",
        "reason",
        "cancelled",
        "force",
        "until",
        "retried",
    ];
    let details = Vec::from_iter(members.into_iter().filter_map(detail));
    (Vec::from_iter(words).join(" "), details.join(", "))
}

pub(super) async fn show(env: &Environment, client: &Client, run: &Run, last: u32) -> Ended {
    let (document, status) = read(client, run).await?;
    let entries = last_entries(client, run, last as usize).await?;
    if env.wants_document() {
        let listed = Vec::from_iter(entries.iter().map(|(_, json)| String::from_utf8_lossy(json))).join(",");
        let from = entries.front().map_or(status.entries, |(number, _)| number - 1);
        let document = String::from_utf8_lossy(&document);
        let members = format!(r#""run":{document},"from":{from},"entries":[{listed}]"#);
        return print_json(env, "isx.workflow.show/1", run, &members);
    }
    let mut text = status.line(run) + "\n";
    let fields = Document::parse(&document).map_err(|_| unexpected())?;
    let facts = [
        ("started", time(status.started.as_ref())),
        ("ended", time(status.ended.as_ref())),
        ("parent", status.parent.clone()),
        ("result", fields.field("result").map(cut)),
        ("untaken", status.untaken()),
    ];
    let published = fields.fields().filter(|(name, _)| !is_own_field(name));
    for (name, fact) in facts
        .into_iter()
        .chain(published.map(|(name, json)| (name, Some(cut(json)))))
    {
        text.extend(fact.map(|fact| format!("  {name:8} {}\n", visible::cell(&fact))));
    }
    let parsed = entries
        .iter()
        .filter_map(|(number, json)| Some((*number, Document::parse(json).ok()?)));
    let listing = Listing::new("isx.workflow.show/1")
        .column("ENTRY", "entry", |(number, _): &(u64, Document<'_>)| *number)
        .column("TIME", "at", |(_, entry)| {
            // An entry that precedes the start has no time.
            let at = entry.field("at").and_then(|at| at.parse().ok());
            at.filter(|&at| at > 0).map(timestamp)
        })
        .column("OPERATION", "id", |(_, entry)| entry.text("id").map(String::from))
        .column("WHAT", "what", |(_, entry)| describe(entry).0)
        .column("DETAIL", "detail", |(_, entry)| Cell::or_dash(&cut(&describe(entry).1)))
        .with(Vec::from_iter(parsed));
    env.print_above(&(text + "\n"), &listing)?;
    if status.state == "parked" {
        env.say(&command!(
            "next   isxctl handler retry {} --key {}",
            run.workflow,
            run.key
        ));
    }
    Ok(exit::OK)
}

pub(super) async fn list(
    env: &Environment,
    client: &Client,
    workflow: &str,
    (conditions, prefix): (Vec<String>, String),
    limit: Limit,
) -> Ended {
    let mut query = Query::new(workflow).limit(1_000);
    query.prefix = prefix;
    query.conditions.extend(conditions);
    let is_table = matches!(env.format(), Format::Table | Format::Wide);
    let most = limit
        .limit
        .or(is_table.then_some(TABLE_ROWS))
        .filter(|_| !env.has_list_flags());
    let mut found = Vec::new();
    // One more shows that the list is cut.
    while most.is_none_or(|most| found.len() <= most as usize) {
        let page = client.query(&query).await?;
        let runs = page.items.into_iter();
        found.extend(runs.filter_map(|item| Some((Status::parse(&item.document)?, item.key))));
        query.resume = page.next;
        if query.resume.is_none() {
            break;
        }
    }
    let mut listing = Listing::new("isx.workflow.list/1")
        .column("KEY", "key", |(_, key): &(Status, String)| Cell::or_dash(key))
        .column("STATE", "state", |(run, _)| run.state.clone())
        .column("STARTED", "started", |(run, _)| time(run.started.as_ref()))
        .column("ENDED", "ended", |(run, _)| time(run.ended.as_ref()))
        .wide("ENTRIES", "entries", |(run, _)| run.entries)
        .wide("PARENT", "parent", |(run, _)| run.parent.clone())
        .column("DETAIL", "detail", |(run, _)| {
            (
                run.detail().map_or_else(|| "-".to_owned(), |detail| cut(&detail)),
                run.detail(),
            )
        })
        .with(&found);
    listing.about.push(("workflow", workflow.into()));
    let more = if query.resume.is_some() { "at least " } else { "" };
    env.print_summed_up(
        &mut listing,
        limit,
        &format!("{workflow}: {more}{}", counted(found.len(), "run")),
    )
}
