//! `isxctl batch`: many writes from a file, each with its own outcome. It is no transaction.
//!
//! Items begin in the order of the file, and a stop waits for those in flight. So everything before one line has an outcome and nothing
//! behind it was applied, which is all that resuming needs.
mod items;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::pin::pin;

use clap::Args;
use futures_util::{TryStreamExt as _, stream};
use serde_json::json;
use tokio::task::JoinHandle;

use self::items::{Item, Items};
use crate::command::entity::consent;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::key_set::KeySet;
use crate::render::table::{Format, Listing};
use crate::render::text::{counted, summary};
use crate::render::visible::cell;
use crate::{exit, journal};
use isx_client::{Client, ClientError};
use isx_protocol::request::{Change, Written};

const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

/// What is written, and how.
#[derive(Debug, Clone, Args)]
pub struct BatchArgs {
    /// File of JSON lines, or - for standard input
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Number of concurrent writes; writes to one entity stay in order
    #[arg(long, value_name = "COUNT", default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=1024))]
    parallel: u32,
    /// Start no more writes after a failure; with --parallel 1, no later line is sent
    #[arg(long)]
    stop_on_error: bool,
    /// Start at this line number, counting from 1
    #[arg(long, value_name = "LINE", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    resume_from: u64,
}

struct Outcome {
    item: Item,
    result: Result<Written, CtlError>,
    /// In a dry run: an earlier line writes the same entity, and was not really made.
    is_dependent: bool,
}

impl Outcome {
    fn word(&self, is_dry: bool) -> &'static str {
        match &self.result {
            _ if self.is_dependent => "depends on an earlier line",
            Ok(_) if is_dry => "would be committed",
            Ok(_) => "committed",
            Err(error) if error.committed() == Committed::No => "refused",
            Err(_) => "unknown",
        }
    }

    fn entity(&self) -> String {
        format!("{}/{}", self.item.write.service, self.item.write.entity_key())
    }
}

fn send(client: &Client, item: &Item, is_dry: bool) -> JoinHandle<Result<Written, ClientError>> {
    let (client, write) = (client.clone(), item.write.clone());
    let first_sent =
        (item.is_repeat && !is_dry).then(|| journal::note_again(&write.service, &write.entity_key(), write.id));
    tokio::spawn(async move {
        match first_sent {
            Some(first_sent) => client.repeat(write, first_sent).await,
            None => client.write(write).await,
        }
    })
}

#[derive(Default)]
struct Tally {
    words: Vec<&'static str>,
    /// Kept only for the formats that print one document at the end.
    outcomes: Vec<Outcome>,
    has_success: bool,
    first_failure: Option<u8>,
    /// The line since which every item was refused.
    refused_from: Option<u64>,
}

impl Tally {
    fn add(&mut self, env: &Environment, mut outcome: Outcome) {
        let word = outcome.word(env.global.dry_run);
        self.words.push(word);
        self.has_success |= outcome.result.is_ok();
        self.first_failure = self.first_failure.or(outcome
            .result
            .as_ref()
            .err()
            .filter(|_| !outcome.is_dependent)
            .map(|error| error.exit));
        self.refused_from = (word == "refused").then(|| self.refused_from.unwrap_or(outcome.item.line));
        if matches!(env.format(), Format::Json | Format::Yaml) {
            // Frees the document, which is not printed.
            outcome.item.write.key = outcome.item.write.entity_key();
            outcome.item.write.change = Change::Delete;
            self.outcomes.push(outcome);
        }
    }
}

/// Asks once for all deletes, now or later.
async fn confirm(env: &Environment, client: &Client, items: &mut Items) -> Result<(), CtlError> {
    /// Entities that are read at a time.
    const READS: usize = 64;
    if items.deletes > 0 {
        return consent::confirm_deletes(env, &format!("this makes {}", counted(items.deletes, "delete")));
    }
    if !items.has_expiry || env.protected()?.is_none() {
        return Ok(());
    }
    let check = async |Item { write, line, .. }| {
        let is_shortened = consent::shortens_life(client, &write.service, &write.key, &write.change).await?;
        Ok::<_, CtlError>(is_shortened.then_some(line))
    };
    let all = stream::iter(std::iter::from_fn(|| items.next().transpose()));
    let shortening = all
        .map_ok(check)
        .try_buffered(READS)
        .try_filter_map(async |line| Ok(line));
    let first = pin!(shortening).try_next().await?;
    if let Some(line) = first {
        env.consent(&format!(
            "the time to live in line {line} deletes an existing entity later"
        ))?;
    }
    items.rewind()
}

pub(crate) async fn run(env: &Environment, args: BatchArgs) -> Ended {
    let (mut items, is_dry) = (Items::read(&args.file, args.resume_from)?, env.global.dry_run);
    // Wrong columns are refused before anything is written.
    env.print_streamed(&listing(is_dry), "")?;
    let client = env.connect().await?;
    confirm(env, &client, &mut items).await?;
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    let (mut in_flight, mut tally) = (VecDeque::<(Item, JoinHandle<_>)>::new(), Tally::default());
    let (mut stop, mut tried, mut next, mut bytes) = (None, KeySet::new(), items.next()?, 0);
    loop {
        let is_free = |next: &mut Item, in_flight: &VecDeque<(Item, _)>| {
            let is_same =
                |item: &Item| (&item.write.service, &item.write.key) == (&next.write.service, &next.write.key);
            in_flight.len() < args.parallel as usize
                && (next.op == "post" || !in_flight.iter().any(|(item, _)| is_same(item)))
        };
        while let Some(item) =
            next.take_if(|next| stop.is_none() && bytes < IN_FLIGHT_BYTES_MAX && is_free(next, &in_flight))
        {
            let sent = send(&client, &item, is_dry);
            bytes += item.write.change.size();
            in_flight.push_back((item, sent));
            next = items.next()?;
        }
        let Some((_, oldest)) = in_flight.front_mut() else {
            break;
        };
        let result = tokio::select! {
            result = oldest => result.expect("a write does not panic").map_err(CtlError::from),
            _ = &mut interrupted, if stop != Some(exit::INTERRUPTED) => {
                stop = Some(exit::INTERRUPTED);
                continue;
            }
        };
        let (item, _) = in_flight.pop_front().expect("it was just waited for");
        bytes -= item.write.change.size();
        let is_dependent = is_dry && !tried.insert((&item.write.service, item.write.entity_key()))?;
        if let Some(error) = result.as_ref().err().filter(|_| !is_dependent) {
            if error.committed() != Committed::No && !item.is_repeat {
                journal::note(&item.write.service, &item.write.entity_key(), item.write.id);
            }
            // Without a cluster every further item would wait out its time limit.
            if args.stop_on_error || [exit::UNREACHABLE, exit::NOT_ALLOWED].contains(&error.exit) {
                stop.get_or_insert(exit::PARTLY);
            }
        }
        let outcome = Outcome {
            item,
            result,
            is_dependent,
        };
        print_one(env, &outcome)?;
        tally.add(env, outcome);
    }
    client.close().await;
    // Lines that were refused at the end changed nothing either, and are what a second run is for.
    let open = tally
        .refused_from
        .filter(|_| stop.is_some())
        .or(next.map(|item| item.line));
    end(env, &tally, open, stop)
}

fn listing(is_dry: bool) -> Listing<'static, Outcome> {
    Listing::new("isx.batch/1")
        .column("ENTITY", "entity", Outcome::entity)
        .column("LINE", "line", |outcome| outcome.item.line)
        .column("OP", "op", |outcome| outcome.item.op.clone())
        .column("OUTCOME", "outcome", move |outcome| outcome.word(is_dry))
        .column("VERSION", "version", |outcome| {
            outcome.result.as_ref().ok().map(|written| written.version)
        })
        .column("REQUEST", "requestId", |outcome| outcome.item.write.id.to_string())
        .column("CODE", "code", |outcome| {
            outcome
                .result
                .as_ref()
                .err()
                .and_then(|error| error.code)
                .map(|code| code.to_string())
        })
        .column("WHY", "why", |outcome| {
            outcome.result.as_ref().err().map(|error| error.message.clone())
        })
}

/// At once, so that a run that is killed has said how far it came. One document is printed at the end.
fn print_one(env: &Environment, outcome: &Outcome) -> Ended {
    if matches!(env.format(), Format::Json | Format::Yaml) {
        return Ok(exit::OK);
    }
    let (Item { line, op, .. }, entity, word) = (&outcome.item, outcome.entity(), outcome.word(env.global.dry_run));
    let rest = match &outcome.result {
        _ if outcome.is_dependent => String::new(),
        Ok(written) => format!(" v{}", written.version),
        Err(error) => format!(": {}", error.message),
    };
    let text = format!("{}\n", cell(&format!("line {line}  {op} {entity}  {word}{rest}")));
    env.print_streamed(&listing(env.global.dry_run).with([outcome]), &text)
}

fn end(env: &Environment, tally: &Tally, open: Option<u64>, stop: Option<u8>) -> Ended {
    let resume = open.map(|line| env.again(&["--resume-from="], &["--resume-from", &line.to_string()]));
    if matches!(env.format(), Format::Json | Format::Yaml) {
        let mut listing = listing(env.global.dry_run).with(&tally.outcomes);
        listing.about.push(("resumeFrom", json!(open)));
        listing.next.extend(resume.clone());
        env.print_listing(&listing)?;
    }
    env.say(&summary("item", &tally.words));
    if let (Some(line), Some(resume)) = (open, resume) {
        env.say(&format!("no line from {line} on was applied: {resume}"));
    }
    Ok(match tally.first_failure {
        _ if stop == Some(exit::INTERRUPTED) => exit::INTERRUPTED,
        None => exit::OK,
        Some(_) if tally.has_success => exit::PARTLY,
        Some(_) if tally.words.contains(&"unknown") => exit::UNKNOWN,
        Some(first) => first,
    })
}
