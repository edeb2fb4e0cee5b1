//! Applies schemas, unless they break stored data.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::check::{Read, read, together, unknown_drops};
use super::diff::{Difference, checked_differences, difference_text};
use super::effect::{all_judge_by_it, in_effect, left_to_do, until_rebuilt};
use super::{ApplyArgs, listing, records};
use crate::command::entity::consent::confirm_timers;
use crate::command::reserved::check_service;
use crate::command::service::create::make;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use isx_client::{Client, ClientError, ListQuery};
use isx_protocol::ask::{self, Ask};
use isx_protocol::error::Code;
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::schema::diff::Change;
use isx_protocol::schema::validate::tell;
use isx_protocol::schema::{Document, Schema};
use isx_protocol::shard_map::usual_copies;
use isx_state::directory::catalog::SCHEMAS_AT_ONCE;

/// How long `schema apply` waits for the cluster to rebuild derived data.
const REBUILD_WAIT: Duration = Duration::from_secs(5);

/// Documents named in a refusal.
const EXAMPLES: usize = 5;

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

pub(super) async fn apply(env: &Environment, args: &ApplyArgs) -> Ended {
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
            !["handler.", "timer.", "accept", "workflow."]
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
    let is_missing = |new: &&Read| args.create && map.services.iter().all(|known| known.name != new.schema.service);
    let missing = Vec::from_iter(read.iter().filter(is_missing).map(|new| new.schema.service.as_str()));
    missing.iter().try_for_each(|name| check_service(name))?;
    if !missing.is_empty() && read.len() > SCHEMAS_AT_ONCE {
        let text = format!("{} schemas: 1 to {SCHEMAS_AT_ONCE} can be set at once", read.len());
        return Err(CtlError::new(exit::REFUSED, text));
    }
    let replicas = usual_copies(
        map.nodes
            .iter()
            .filter(|node| node.stays() && node.id.lane() == 0)
            .count(),
    );
    // Together, because each waits for an election.
    let creations = missing
        .iter()
        .map(|name| make(&client, name, replicas, Vec::new(), args.dry_run));
    for (name, created) in missing.iter().zip(join_all(creations).await) {
        created?;
        env.say(&format!(
            "{name}   {}",
            if args.dry_run { "would be created" } else { "created" }
        ));
    }
    let schemas = read.iter().zip(&all).map(|(read, difference)| NewSchema {
        service: read.schema.service.clone(),
        text: read.text.clone(),
        expected: args.if_version.unwrap_or(difference.version),
    });
    // The directory cannot try the schema of a service that is yet to be created. The checks above have covered it.
    let is_tried = !args.dry_run || missing.is_empty();
    let request = ask::set_schemas(
        schemas.collect(),
        args.allow_breaking,
        args.because.clone(),
        args.dry_run,
    );
    let done = match is_tried {
        true => set_schemas(&client, request).await,
        false => Ok(Vec::new()),
    };
    let done = done.map_err(|error| unknown_service(error, &read))?;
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
        env.say(&format!("the cluster is still building {name}"));
    }
    for command in next {
        env.say(&format!("next   {command}"));
    }
    Ok(exit::OK)
}

/// Sends `Request::SetSchemas`. The directory refuses it if any schema changes between its check and its commit. That is no conflict
/// with this change, whose own versions are checked again, so it is repeated.
pub(crate) async fn set_schemas<T>(client: &Client, request: Ask<T>) -> Result<T, ClientError> {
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
    let dry_run = env.global.dry_run;
    let service = new.service.clone();
    set_schemas(client, ask::set_schemas(vec![new], false, because, dry_run)).await?;
    match dry_run {
        true => Ok(()),
        false => all_judge_by_it(client, &service, env.global.timeout).await,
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
