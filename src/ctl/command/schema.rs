//! Schemas: checked offline or against the cluster's, compared, applied, listed.
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::command::entity::consent::confirm_timers;
use crate::command::reserved::check_service;
use crate::command::schema_text;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text::{now_ms, timestamp};
use isx_client::{Client, ClientError, ListQuery};
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::level;
use isx_protocol::operator::Order;
use isx_protocol::request::{Request, Response};
use isx_protocol::schema::bundle::{NewSchema, SchemaRecord};
use isx_protocol::schema::check::{Schemas, check_all};
use isx_protocol::schema::diff::Change;
use isx_protocol::schema::rebuild::{describe, outdated_links};
use isx_protocol::schema::validate::tell;
use isx_protocol::schema::{Document, Schema, diff, index};
use isx_state::cron;

/// Verbs on schemas.
#[derive(Debug, Clone, Subcommand)]
pub enum SchemaCommand {
    /// Validate schema files and the references between them, offline
    Check {
        /// The schemas.
        #[command(flatten)]
        files: Files,
        /// Also check against the cluster's schemas
        #[arg(long)]
        with_cluster: bool,
    },
    /// Compare schema files with the cluster's and list breaking changes
    Diff {
        /// The schemas.
        #[command(flatten)]
        files: Files,
    },
    /// Apply new schema versions atomically
    Apply(ApplyArgs),
    /// Print a schema's source
    Show {
        /// Service name
        service: String,
        /// Show this version instead of the latest
        #[arg(long, value_name = "V")]
        version: Option<u64>,
    },
    /// List services and their schema versions
    List,
    /// List the versions of a service's schema
    History {
        /// Service name
        service: String,
    },
}

/// Schemas in files.
#[derive(Debug, Clone, Args)]
pub struct Files {
    /// Schema file, or - for standard input (repeatable; files are checked together)
    #[arg(short, long = "file", required = true, value_name = "FILE")]
    file: Vec<PathBuf>,
}

/// See `SchemaCommand::Apply`.
#[derive(Debug, Clone, Args)]
pub struct ApplyArgs {
    /// The schemas.
    #[command(flatten)]
    files: Files,
    /// Fail unless the schema is at this version (one file only); 0 means no schema yet
    #[arg(long, value_name = "V")]
    if_version: Option<u64>,
    /// Number of documents, inboxes and entities' timers to test against the change; 0 skips the test
    #[arg(long, default_value_t = SAMPLE, value_name = "N")]
    sample: u32,
    /// Allow changes that may invalidate existing documents, waiting messages or timers
    #[arg(long)]
    allow_breaking: bool,
    /// Show what would change, without changing it
    #[arg(long)]
    dry_run: bool,
    /// Reason to record with the change
    #[arg(long, default_value = "", value_name = "TEXT")]
    because: String,
}

/// A schema that was read.
struct Read {
    text: String,
    schema: Arc<Schema>,
}

pub(crate) async fn run(env: &Environment, command: SchemaCommand) -> Ended {
    match command {
        SchemaCommand::Check { files, with_cluster } => check(env, &files, with_cluster).await,
        SchemaCommand::Diff { files } => show_diff(env, &files).await,
        SchemaCommand::Apply(args) => apply(env, &args).await,
        SchemaCommand::Show { service, version } => show(env, &service, version).await,
        SchemaCommand::List => list(env, None).await,
        SchemaCommand::History { service } => list(env, Some(&service)).await,
    }
}

/// The newest schemas, or all versions of one service's.
pub(crate) async fn records(client: &Client, service: Option<&str>) -> Result<Vec<SchemaRecord>, CtlError> {
    let request = Request::ShowSchemas {
        service: service.map(str::to_owned),
    };
    match client.request(request).await? {
        Response::Schemas(records) => Ok(records),
        _ => Err(CtlError::new(
            exit::UNEXPECTED,
            "a node gave an answer that does not fit the question",
        )),
    }
}

fn read(files: &Files) -> Result<Vec<Read>, CtlError> {
    let mut all: Vec<Read> = Vec::new();
    for file in &files.file {
        let text = schema_text::read(file)?;
        let invalid = |problems| {
            let mut failed = CtlError::new(exit::INVALID, format!("`{}` is not a schema", file.display()));
            failed.causes = problems;
            failed
        };
        let schema = Schema::parse(&text).map_err(|error| invalid(error.problems))?;
        cron::check_schema(&schema, now_ms()).map_err(|why| invalid(vec![why]))?;
        if all.iter().any(|known| known.schema.service == schema.service) {
            let text = format!("`{}` is a second schema of {}", file.display(), schema.service);
            return Err(CtlError::new(exit::USAGE, text));
        }
        let schema = Arc::new(schema);
        all.push(Read { text, schema });
    }
    Ok(all)
}

/// The cluster's schemas with these in the place of theirs.
fn together(known: &[SchemaRecord], read: &[Read]) -> Result<Schemas, CtlError> {
    let mut all = Schemas::new();
    for record in known {
        let schema = record.schema.parse();
        let schema = schema.map_err(|error| CtlError::new(exit::SKEW, error.to_string()))?;
        all.insert(record.schema.service.clone(), Arc::new(schema));
    }
    for read in read {
        all.insert(read.schema.service.clone(), read.schema.clone());
    }
    check_all(&all).map_err(|error| {
        let mut failed = CtlError::new(exit::INVALID, "these schemas do not fit together");
        failed.causes = error.problems;
        failed
    })?;
    Ok(all)
}

async fn check(env: &Environment, files: &Files, with_cluster: bool) -> Ended {
    let read = read(files)?;
    let known = if with_cluster {
        let client = env.connect().await?;
        let known = records(&client, None).await;
        client.close().await;
        known?
    } else {
        Vec::new()
    };
    let all = together(&known, &read)?;
    let mut warnings = Vec::from_iter(read.iter().flat_map(|new| unknown_drops(&new.schema, &all)));
    for SchemaRecord { schema, .. } in &known {
        let describe = |what| format!("the stored schema of {} looks misread: {what}", schema.service);
        warnings.extend(schema_text::misread(&schema.text).into_iter().map(describe));
    }
    let (mut items, mut schedules) = (Vec::new(), String::new());
    for Read { schema, .. } in &read {
        let mut timers = Vec::new();
        for timer in schema.timers().map(|rule| &rule.timer) {
            let ticks = Vec::from_iter(cron::preview(&timer.schedule, now_ms()).into_iter().map(timestamp));
            if !ticks.is_empty() {
                schedules += &format!(
                    "  {} timer.{}   next {}\n",
                    schema.service,
                    timer.name,
                    ticks.join(", ")
                );
                timers.push(json!({"name": timer.name, "nextTicks": ticks}));
            }
        }
        items.push(json!({"service": schema.service, "fields": schema.document_fields().count(), "schedules": timers}));
    }
    if env.wants_document() {
        return env.print_json(&json!({"schema": "isx.schema.check/1", "items": items, "warnings": warnings}));
    }
    warnings
        .iter()
        .for_each(|warning| env.say_even_if_quiet(&format!("warning: {warning}")));
    let names: Vec<&str> = read.iter().map(|read| read.schema.service.as_str()).collect();
    env.print(&format!("{} good\n{schedules}", names.join(", ")))
}

/// The patterns of `drop_refused` that name a call which its receiver's schema does not have.
fn unknown_drops(schema: &Schema, all: &Schemas) -> Vec<String> {
    let is_unknown = |pattern: &&String| {
        pattern.split_once('.').is_some_and(|(service, action)| {
            let lacks = |receiver: &Arc<Schema>| {
                receiver.handler(action).is_none()
                    && receiver.accepts.iter().all(|accept| accept.call_name() != Some(action))
            };
            !["*", "put", "merge", "delete", "detach"].contains(&action) && all.get(service).is_some_and(lacks)
        })
    };
    let unknown = schema.dropped_refusals().iter().filter(is_unknown);
    unknown
        .map(|pattern| format!("{}: drop_refused: there is no call `{pattern}`", schema.service))
        .collect()
}

/// What a file changes about a service's schema.
struct Difference {
    service: String,
    /// Of the schema there is; 0: none.
    version: u64,
    changes: Vec<Change>,
    is_same: bool,
}

fn differences(known: &[SchemaRecord], read: &[Read]) -> Result<Vec<Difference>, CtlError> {
    let mut all = Vec::new();
    for new in read {
        let service = new.schema.service.clone();
        let old = known.iter().find(|record| record.schema.service == service);
        let changes = match old {
            None => Vec::new(),
            Some(old) => {
                let old = old.schema.parse();
                let old = old.map_err(|error| CtlError::new(exit::SKEW, error.to_string()))?;
                diff::diff(&old, &new.schema)
            }
        };
        all.push(Difference {
            service,
            version: old.map_or(0, |record| record.schema.version),
            changes,
            is_same: old.is_some_and(|record| record.schema.text == new.text),
        });
    }
    Ok(all)
}

/// The differences, with those marked as breaking that waiting messages or timers do not fit.
async fn checked_differences(
    client: &Client,
    known: &[SchemaRecord],
    read: &[Read],
    sample: u32,
) -> Result<Vec<Difference>, CtlError> {
    together(known, read)?;
    let mut all = differences(known, read)?;
    for (difference, new) in all.iter_mut().zip(read) {
        let old = known.iter().find(|record| record.schema.service == difference.service);
        if let Some(old) = old.and_then(|record| record.schema.parse().ok()) {
            super::stored_work::mark_breaking(client, (&old, &new.schema), sample, &mut difference.changes).await?;
        }
    }
    Ok(all)
}

fn difference_text(difference: &Difference) -> String {
    let Difference { service, version, .. } = difference;
    let mut text = match (version, difference.is_same) {
        (0, _) => format!("{service}   v1 is its first schema\n"),
        (_, true) => format!("{service}   v{version} is the same\n"),
        _ => format!("{service}   v{version} -> v{}\n", version + 1),
    };
    for change in &difference.changes {
        let remark = match &change.breaking {
            Some(why) => format!("   breaking: {why}"),
            None if *version > 0 && change.path.starts_with("timer.") && change.text == "new" => {
                "   also for existing entities; it fires at once where it is overdue, unless it is only renamed"
                    .to_owned()
            }
            None => String::new(),
        };
        text += &format!("  {}   {}{remark}\n", change.path, change.text);
    }
    text
}

fn difference_json(difference: &Difference) -> Value {
    let change = |change: &Change| json!({"path": change.path, "change": change.text, "breaking": change.breaking});
    let changes: Vec<Value> = difference.changes.iter().map(change).collect();
    json!({"service": difference.service, "version": difference.version, "same": difference.is_same, "changes": changes})
}

async fn show_diff(env: &Environment, files: &Files) -> Ended {
    let read = read(files)?;
    let client = env.connect().await?;
    let all = async { checked_differences(&client, &records(&client, None).await?, &read, SAMPLE).await }.await;
    client.close().await;
    let all = all?;
    if env.wants_document() {
        let items: Vec<Value> = all.iter().map(difference_json).collect();
        return env.print_json(&json!({"schema": "isx.schema.diff/1", "items": items}));
    }
    env.print(&all.iter().map(difference_text).collect::<String>())
}

/// Documents that a new schema would refuse.
#[derive(Default)]
struct Sample {
    looked_at: usize,
    refused: usize,
    examples: Vec<String>,
    is_all: bool,
}

async fn sample(client: &Client, schema: &Schema, most: u32) -> Result<Sample, CtlError> {
    let mut sample = Sample::default();
    let mut query = ListQuery {
        service: schema.service.clone(),
        limit: most,
        documents: true,
        ..ListQuery::default()
    };
    while query.limit > 0 {
        let page = client.list(&query).await?;
        for item in &page.items {
            sample.looked_at += 1;
            let found = match Document::parse(&item.document) {
                Ok(document) => schema.validate(document).err().map(|found| tell(&found)),
                Err(error) => Some(error),
            };
            if let Some(why) = found {
                sample.refused += 1;
                if sample.examples.len() < EXAMPLES {
                    sample.examples.push(format!("{}/{}: {why}", schema.service, item.key));
                }
            }
        }
        query.limit = query.limit.saturating_sub(page.items.len() as u32);
        query.resume = page.next;
        sample.is_all = query.resume.is_none();
        if sample.is_all {
            break;
        }
    }
    Ok(sample)
}

/// How long `schema apply` waits for the cluster to rebuild derived data.
const REBUILD_WAIT: Duration = Duration::from_secs(5);

/// How many documents, inboxes and entities' timers are tested by default.
const SAMPLE: u32 = 1_000;

/// Documents named in a refusal.
const EXAMPLES: usize = 5;

async fn apply(env: &Environment, args: &ApplyArgs) -> Ended {
    let read = read(&args.files)?;
    if args.if_version.is_some() && read.len() != 1 {
        return Err(CtlError::new(exit::USAGE, "--if-version goes with one schema"));
    }
    let client = env.connect().await?;
    let known = records(&client, None).await?;
    let all = checked_differences(&client, &known, &read, args.sample).await?;
    let map = client.map().await?;
    let mut counted = BTreeMap::new();
    for (difference, new) in all.iter().zip(&read) {
        // A first schema is a change from "anything goes".
        let is_first = difference.version == 0;
        let concerns_documents = |change: &&Change| {
            !["handler.", "timer.", "accept"]
                .iter()
                .any(|part| change.path.starts_with(part))
        };
        let may_break = is_first
            || difference
                .changes
                .iter()
                .filter(concerns_documents)
                .any(|change| change.breaking.is_some());
        let is_there = is_first.then(|| map.services.iter().any(|service| service.name == difference.service));
        if args.sample > 0 && may_break && is_there != Some(false) {
            let sample = sample(&client, &new.schema, args.sample).await?;
            if !is_first || sample.refused > 0 {
                counted.insert(difference.service.clone(), sample);
            }
        }
    }
    if !args.allow_breaking {
        refuse_breaking(&all, &counted)?;
    }
    confirm_timers(env, &known, read.iter().map(|read| &*read.schema))?;
    let schemas = together(&known, &read)?;
    for warning in read.iter().flat_map(|new| unknown_drops(&new.schema, &schemas)) {
        env.say(&format!("warning: {warning}"));
    }
    let schemas = read.iter().zip(&all).map(|(read, difference)| NewSchema {
        service: read.schema.service.clone(),
        text: read.text.clone(),
        expected: args.if_version.unwrap_or(difference.version),
    });
    let request = Request::SetSchemas {
        schemas: schemas.collect(),
        allow_breaking: args.allow_breaking,
        because: args.because.clone(),
        dry_run: args.dry_run,
        id: RequestId::random(),
    };
    let done = set_schemas(&client, request)
        .await
        .map_err(|error| unknown_service(error, &read))?;
    let Response::Schemas(done) = done else {
        return Err(CtlError::new(
            exit::UNEXPECTED,
            "a node gave an answer that does not fit the question",
        ));
    };
    let behind = if args.dry_run {
        0
    } else {
        in_effect(&client, &done, env.global.timeout).await
    };
    let (mut next, mut building) = (Vec::new(), Vec::new());
    if !args.dry_run {
        for new in &read {
            let old = known.iter().find(|record| record.schema.service == new.schema.service);
            let old = old.and_then(|record| record.schema.parse().ok());
            next.extend(left_to_do(&client, old.as_ref(), &new.schema, behind == 0).await?);
        }
        let deadline = Instant::now() + env.global.timeout.min(REBUILD_WAIT);
        let parents = read
            .iter()
            .flat_map(|new| &new.schema.parents)
            .map(|parent| &parent.service);
        for service in read
            .iter()
            .map(|new| &new.schema.service)
            .chain(parents)
            .collect::<BTreeSet<_>>()
        {
            building.extend(until_rebuilt(&client, service, deadline.saturating_duration_since(Instant::now())).await?);
        }
    }
    client.close().await;
    if env.wants_document() {
        let listing = listing();
        let items: Vec<Value> = done.iter().map(|record| listing.item(record)).collect();
        let about = json!({"schema": "isx.schema.apply/1", "dryRun": args.dry_run, "shardsBehind": behind, "items": items, "building": building, "next": next});
        return env.print_json(&about);
    }
    env.print(&all.iter().map(difference_text).collect::<String>())?;
    if args.dry_run {
        return Ok(exit::OK);
    }
    if behind > 0 {
        env.say(&format!(
            "in effect, but for {behind} shards that have not heard of it yet"
        ));
    } else {
        env.say("in effect on all shards");
    }
    for name in building {
        env.say(&format!("the cluster is still building {}", describe(&name)));
    }
    for command in next {
        env.say(&format!("next   {command}"));
    }
    Ok(exit::OK)
}

/// Checks one schema together with the cluster's, and returns the version that it would follow.
pub(crate) async fn check_text(client: &Client, service: &str, text: &str) -> Result<u64, CtlError> {
    let schema = Schema::parse(text).map_err(|error| {
        let mut failed = CtlError::new(exit::INVALID, format!("that is not a schema of {service}"));
        failed.causes = error.problems;
        failed
    })?;
    if schema.service != service {
        return Err(CtlError::new(
            exit::INVALID,
            format!("the schema is that of {}, not of {service}", schema.service),
        ));
    }
    let (known, read) = (
        records(client, None).await?,
        [Read {
            text: text.to_owned(),
            schema: Arc::new(schema),
        }],
    );
    together(&known, &read)?;
    Ok(differences(&known, &read)?[0].version)
}

/// Sends `Request::SetSchemas`. The directory refuses it if any schema changes between its check and its commit. That is no conflict
/// with this change, whose own versions are checked again, so it is repeated.
pub(crate) async fn set_schemas(client: &Client, request: Request) -> Result<Response, ClientError> {
    let began = Instant::now();
    loop {
        match client.request(request.clone()).await {
            Err(ClientError::Refused(error))
                if error.text.starts_with("the schemas were changed by somebody else")
                    && began.elapsed() < client.timeout() =>
            {
                tokio::time::sleep(Duration::from_millis(fastrand::u64(1..50))).await;
            }
            answer => return answer,
        }
    }
}

/// Puts one schema into effect, if its service's is still at the `expected` version.
pub(crate) async fn apply_text(
    env: &Environment,
    client: &Client,
    new: NewSchema,
    because: String,
) -> Result<(), CtlError> {
    let (dry_run, id) = (env.global.dry_run, RequestId::random());
    let service = new.service.clone();
    set_schemas(
        client,
        Request::SetSchemas {
            schemas: vec![new],
            allow_breaking: false,
            because,
            dry_run,
            id,
        },
    )
    .await?;
    match dry_run {
        true => Ok(()),
        false => all_judge_by_it(client, &service, env.global.timeout).await,
    }
}

/// Marks the indexes of a schema as built, if its service is empty.
pub(crate) async fn note_empty_indexes(client: &Client, text: &str) -> Result<(), CtlError> {
    match Schema::parse(text) {
        Ok(schema) => left_to_do(client, None, &schema, true).await.map(drop),
        Err(_) => Ok(()),
    }
}

/// A schema of a service that is yet to be created says how.
fn unknown_service(error: ClientError, read: &[Read]) -> CtlError {
    let named = match &error {
        ClientError::Refused(refused) if refused.code == Code::NoService => {
            let is_named = |new: &&Read| refused.text.contains(&format!("`{}`", new.schema.service));
            read.iter().find(is_named)
        }
        _ => None,
    };
    if let Some(Err(refused)) = named.map(|new| check_service(&new.schema.service)) {
        return refused;
    }
    let shown = CtlError::from(error);
    match named {
        Some(new) => shown.next(command!("isxctl service create {}", new.schema.service)),
        None => shown,
    }
}

fn refuse_breaking(all: &[Difference], counted: &BTreeMap<String, Sample>) -> Result<(), CtlError> {
    let mut causes = Vec::new();
    for difference in all {
        for change in &difference.changes {
            if let Some(why) = &change.breaking {
                causes.push(format!(
                    "{} {}: {}: {why}",
                    difference.service, change.path, change.text
                ));
            }
        }
        if let Some(sample) = counted.get(&difference.service) {
            let of = if sample.is_all { "all" } else { "the first" };
            causes.push(format!(
                "{} of {of} {} documents of {} would be refused",
                sample.refused, sample.looked_at, difference.service
            ));
            causes.extend(sample.examples.iter().cloned());
        }
    }
    if causes.is_empty() {
        return Ok(());
    }
    let mut error = CtlError::new(exit::REFUSED, "the new schema breaks what exists");
    error.causes = causes;
    Err(error.next("the same with --allow-breaking"))
}

/// Waits until all shards judge by the new schemas, or the time limit; gives the number of those that do not.
async fn in_effect(client: &Client, done: &[SchemaRecord], limit: Duration) -> usize {
    let deadline = Instant::now() + limit;
    loop {
        let map = client.map().await.unwrap_or_default();
        let mut seen = BTreeMap::new();
        for (_, status) in client.statuses().await {
            for replica in status.map(|status| status.replicas).unwrap_or_default() {
                if replica.state == "leader" {
                    seen.insert(replica.shard.id, replica.schema_revision);
                }
            }
        }
        let wanted = |service: &str| {
            let record = done.iter().find(|record| record.schema.service == service);
            record.map_or(0, |record| record.schema.revision)
        };
        let is_behind = |shard: &&isx_protocol::shard_map::ShardDescriptor| {
            seen.get(&shard.id).copied().unwrap_or(0) < wanted(shard.range.service())
        };
        let behind = map.shards.iter().filter(is_behind).count();
        if behind == 0 || Instant::now() >= deadline {
            return behind;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn show(env: &Environment, service: &str, version: Option<u64>) -> Ended {
    let client = env.connect().await?;
    let known = records(&client, Some(service)).await;
    client.close().await;
    let known = known?;
    let found = match version {
        None => known.first(),
        Some(version) => known.iter().find(|record| record.schema.version == version),
    };
    let Some(record) = found else {
        let what = version.map_or_else(|| "no schema".to_owned(), |version| format!("no version {version}"));
        let text = format!("{what} of {service} is known");
        return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl schema list"));
    };
    if env.wants_document() {
        let mut value = listing().item(record);
        value["schema"] = json!("isx.schema/1");
        value["text"] = json!(record.schema.text);
        return env.print_json(&value);
    }
    env.say(&format!("{service}   v{}", record.schema.version));
    env.print_document(&record.schema.text)
}

fn listing() -> Listing<'static, SchemaRecord> {
    Listing::new("isx.schema.list/1")
        .column("SERVICE", "service", |record: &SchemaRecord| {
            record.schema.service.clone()
        })
        .column("VERSION", "version", |record| record.schema.version)
        .column("AT", "at", |record| timestamp(record.wall_ms))
        .column("BY", "by", |record| record.by.clone())
        .column("BECAUSE", "because", |record| record.because.clone())
        .json("revision", |record| record.schema.revision)
        .json_order(&["service", "version", "revision", "by", "because", "at"])
}

async fn list(env: &Environment, service: Option<&str>) -> Ended {
    let client = env.connect().await?;
    let known = records(&client, service).await;
    client.close().await;
    let known = known?;
    if let (Some(service), true) = (service, known.is_empty()) {
        let text = format!("{service} has no schema");
        return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl schema list"));
    }
    env.print_listing(&listing().with(&known))
}

/// An index can be built when every shard of its service enters what is written from now on.
pub(crate) async fn all_judge_by_it(client: &Client, service: &str, limit: Duration) -> Result<(), CtlError> {
    let records = records(client, Some(service)).await?;
    match in_effect(client, &records, limit).await {
        0 => Ok(()),
        behind => {
            let text = format!("{behind} shards of {service} have not heard of its schema yet");
            Err(CtlError::new(exit::UNREACHABLE, text).next("isxctl shard list --problem"))
        }
    }
}

/// Tells the directory that an index lacks no entity, where that is news.
pub(crate) async fn note_built(client: &Client, index: &str) -> Result<(), CtlError> {
    if client.is_unbuilt(index).await? {
        let (index, id) = (index.to_owned(), RequestId::random());
        let order = Order::IndexBuilt { index };
        client.request(Request::Order { order, id }).await?;
    }
    Ok(())
}

/// Waits for the cluster to rebuild the indexes and aggregates of a service. Returns the rebuilds that outlast the limit.
pub(crate) async fn until_rebuilt(client: &Client, service: &str, limit: Duration) -> Result<Vec<String>, CtlError> {
    let deadline = Instant::now() + limit;
    loop {
        let state = client.index_state(service).await?;
        if state.level < level::QUERIES {
            return Ok(Vec::new());
        }
        if state.unbuilt.is_empty() && all_see_it_built(client, service).await || Instant::now() >= deadline {
            return Ok(state.unbuilt);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Nodes report rebuilds from their own maps, which lag behind the directory. A node that does not answer promptly is ignored.
async fn all_see_it_built(client: &Client, service: &str) -> bool {
    for node in client
        .cached_map()
        .nodes
        .iter()
        .filter(|node| node.membership.is_member())
    {
        let answer = tokio::time::timeout(isx_client::SILENT_AFTER, client.ask(node.id, Request::Map)).await;
        if let Ok(Ok(Response::Map(map))) = answer
            && map
                .policy
                .unbuilt
                .iter()
                .any(|name| index::parts(name).is_some_and(|(of, _)| of == service))
        {
            return false;
        }
    }
    true
}

/// What new schemas leave to be done: entities that are older than an index, entries that are no longer needed. An index over nothing
/// is built, if it is `in_effect`.
async fn left_to_do(
    client: &Client,
    before: Option<&Schema>,
    after: &Schema,
    in_effect: bool,
) -> Result<Vec<String>, CtlError> {
    let names = |schema: &Schema| -> BTreeSet<String> {
        let fields = schema.indexes().map(|field| field.name.as_str());
        fields.map(|field| index::service_of(&schema.service, field)).collect()
    };
    let (old, new) = (before.map(names).unwrap_or_default(), names(after));
    let unwanted = old.difference(&new);
    let mut commands: Vec<String> = unwanted.map(|name| command!("isxctl index drop {}", name)).collect();
    let query = ListQuery {
        service: after.service.clone(),
        limit: 1,
        ..ListQuery::default()
    };
    let state = client.index_state(&after.service).await?;
    if state.level < level::QUERIES && before.is_some() && !outdated_links(before, after).is_empty() {
        commands.push(command!(
            "isxctl upgrade finalize      rebuilds the aggregates and links of {}",
            after.service
        ));
    }
    if state.level < level::LASTING_TIMERS && before.is_some_and(|before| !before.timers().eq(after.timers())) {
        commands.push(command!(
            "isxctl upgrade finalize      until then, a changed timer reaches an entity of {} at its next write, and may fire again",
            after.service
        ));
    }
    let missing: Vec<&String> = new
        .iter()
        .filter(|name| state.unbuilt.contains(name) || !old.contains(*name))
        .collect();
    let is_built = !missing.is_empty() && in_effect && client.list(&query).await?.items.is_empty();
    for name in missing {
        if is_built {
            note_built(client, name).await?;
        } else if state.level < level::QUERIES {
            commands.push(command!("isxctl index rebuild {}", name));
        }
    }
    Ok(commands)
}
