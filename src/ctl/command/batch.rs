//! `isxctl batch`: many writes from a file, each with its own outcome. It is no transaction.
//!
//! Items begin in the order of the file, and a stop waits for those in flight. So everything before one line has an outcome and nothing
//! behind it was applied, which is all that resuming needs.
use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::files::read_text;
use crate::render::table::{Format, Listing};
use crate::render::text::summary;
use crate::render::visible::cell;
use crate::{exit, journal};
use isx_client::{Client, ClientError};
use isx_protocol::commit::Commit;
use isx_protocol::id::RequestId;
use isx_protocol::key::{check_entity_key, check_service};
use isx_protocol::request::{Change, Condition, Write, Written};
use isx_protocol::schema::document::Document;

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

const FIELDS: [&str; 9] = [
    "op",
    "service",
    "key",
    "document",
    "ifVersion",
    "ifAbsent",
    "requestId",
    "ttlSeconds",
    "commit",
];
/// Lines that an error names.
const WRONG_NAMED: usize = 10;

struct Item {
    line: u64,
    op: String,
    write: Write,
    /// Its line names its id, so it may have been sent before.
    is_repeat: bool,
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

fn parse(line: u64, text: &str) -> Result<Item, String> {
    let fields = Document::parse(text.as_bytes())?;
    if let Some((name, _)) = fields.fields().find(|(name, _)| !FIELDS.contains(name)) {
        return Err(format!("`{name}` is none of {}", FIELDS.join(", ")));
    }
    let string = |name: &str| {
        fields
            .text(name)
            .map(String::from)
            .ok_or(format!("`{name}` must be a string"))
    };
    let document = || {
        let raw = fields.field("document").filter(|raw| raw.starts_with('{'));
        raw.map(|raw| Bytes::copy_from_slice(raw.as_bytes()))
            .ok_or("`document` must be an object")
    };
    let (op, service) = (string("op")?, string("service")?);
    let change = match op.as_str() {
        other if other != "commit" && fields.field("commit").is_some() => {
            return Err(format!("a {other} has no `commit`"));
        }
        "put" => Change::Put(document()?),
        "post" if fields.field("key").is_some() => return Err("a post has no `key`: the router makes one".to_owned()),
        "post" => Change::Post(document()?),
        "patch" => Change::Patch(document()?),
        "delete" => Change::Delete,
        "commit" if fields.field("document").or(fields.field("ttlSeconds")).is_some() => {
            return Err("a commit has its document and `ttlSeconds` inside `commit`".to_owned());
        }
        "commit" => {
            let commit = fields.field("commit").ok_or("`commit` must be an object")?;
            Change::Commit(Commit::from_json(commit.as_bytes()).map_err(|error| error.text)?)
        }
        other => return Err(format!("`op` is put, post, patch, delete or commit, not `{other}`")),
    };
    let key = if op == "post" { String::new() } else { string("key")? };
    let condition = match (fields.field("ifVersion").map(str::parse), fields.field("ifAbsent")) {
        (None, None | Some("false")) => Condition::Always,
        (None, Some("true")) => Condition::IfAbsent,
        (Some(Ok(version)), None) => Condition::IfVersion(version),
        _ => {
            return Err(
                "`ifVersion` is a number, `ifAbsent` is true or false, and an item has one of them at most".to_owned(),
            );
        }
    };
    let named = fields.field("requestId").map(|_| {
        string("requestId")?
            .parse::<RequestId>()
            .map_err(|error| error.to_string())
    });
    let named = named.transpose()?;
    let mut write = Write {
        service,
        key,
        id: named.unwrap_or_else(RequestId::random),
        condition,
        change,
    };
    if let Some(seconds) = fields.field("ttlSeconds") {
        let seconds = seconds.parse().map_err(|_| "`ttlSeconds` must be a whole number")?;
        write = write
            .with_ttl(Duration::from_secs(seconds))
            .map_err(|error| error.text)?;
    }
    check_service(&write.service)
        .and_then(|()| check_entity_key(&write.entity_key()))
        .map_err(|error| error.to_string())?;
    Ok(Item {
        line,
        op,
        write,
        is_repeat: named.is_some(),
    })
}

/// All items, or none: a file with a wrong line changes nothing.
fn read(args: &BatchArgs) -> Result<VecDeque<Item>, CtlError> {
    let (text, mut items, mut wrong) = (read_text(&args.file)?, VecDeque::new(), Vec::new());
    for (line, text) in (1..)
        .zip(text.lines())
        .filter(|(line, text)| *line >= args.resume_from && !text.trim().is_empty())
    {
        match parse(line, text) {
            Ok(item) => items.push_back(item),
            Err(why) => wrong.push(format!("line {line}: {why}")),
        }
    }
    if wrong.is_empty() {
        return Ok(items);
    }
    let mut error = CtlError::new(
        exit::INVALID,
        format!("{} of the lines of `{}` are no items", wrong.len(), args.file.display()),
    );
    wrong.truncate(WRONG_NAMED);
    error.causes = wrong;
    Err(error.next("isxctl batch --help"))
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

pub(crate) async fn run(env: &Environment, args: BatchArgs) -> Ended {
    let (mut items, is_dry) = (read(&args)?, env.global.dry_run);
    // Wrong columns are refused before anything is written.
    env.print_streamed(&listing(is_dry), "")?;
    let client = env.connect().await?;
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    let (mut in_flight, mut outcomes) = (VecDeque::<(Item, JoinHandle<_>)>::new(), Vec::new());
    let (mut stop, mut tried) = (None, BTreeSet::new());
    loop {
        let is_free = |next: &mut Item, in_flight: &VecDeque<(Item, _)>| {
            let is_same =
                |item: &Item| (&item.write.service, &item.write.key) == (&next.write.service, &next.write.key);
            in_flight.len() < args.parallel as usize
                && (next.op == "post" || !in_flight.iter().any(|(item, _)| is_same(item)))
        };
        while let Some(item) = items.pop_front_if(|next| stop.is_none() && is_free(next, &in_flight)) {
            let sent = send(&client, &item, is_dry);
            in_flight.push_back((item, sent));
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
        let is_dependent = is_dry && !tried.insert((item.write.service.clone(), item.write.entity_key()));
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
        outcomes.push(outcome);
    }
    client.close().await;
    // Lines that were refused at the end changed nothing either, and are what a second run is for.
    let refused = outcomes
        .iter()
        .rev()
        .take_while(|outcome| stop.is_some() && outcome.word(is_dry) == "refused");
    let open = refused.last().map(|outcome| &outcome.item).or(items.front());
    end(env, &outcomes, open.map(|item| item.line), stop)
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

fn end(env: &Environment, outcomes: &[Outcome], open: Option<u64>, stop: Option<u8>) -> Ended {
    let words: Vec<&str> = outcomes
        .iter()
        .map(|outcome| outcome.word(env.global.dry_run))
        .collect();
    let resume = open.map(|line| env.again(&["--resume-from="], &["--resume-from", &line.to_string()]));
    if matches!(env.format(), Format::Json | Format::Yaml) {
        let mut listing = listing(env.global.dry_run).with(outcomes);
        listing.about.push(("resumeFrom", json!(open)));
        listing.next.extend(resume.clone());
        env.print_listing(&listing)?;
    }
    env.say(&summary("item", &words));
    if let (Some(line), Some(resume)) = (open, resume) {
        env.say(&format!("no line from {line} on was applied: {resume}"));
    }
    let mut errors = outcomes
        .iter()
        .filter(|outcome| !outcome.is_dependent)
        .filter_map(|outcome| outcome.result.as_ref().err());
    Ok(match errors.next() {
        _ if stop == Some(exit::INTERRUPTED) => exit::INTERRUPTED,
        None => exit::OK,
        Some(_) if outcomes.iter().any(|outcome| outcome.result.is_ok()) => exit::PARTLY,
        Some(_) if words.contains(&"unknown") => exit::UNKNOWN,
        Some(first) => first.exit,
    })
}
