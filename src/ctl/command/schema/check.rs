//! Reads schema files, and checks them alone and together with the cluster's.
use std::sync::Arc;

use serde_json::json;

use super::diff::differences;
use super::{Files, records};
use crate::command::schema_text;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{now_ms, timestamp};
use isx_client::Client;
use isx_protocol::schema::Schema;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::schema::check::{Schemas, check_all};
use isx_state::cron;

/// A schema that was read.
pub(super) struct Read {
    pub(super) text: String,
    pub(super) schema: Arc<Schema>,
}

pub(super) fn read(files: &Files) -> Result<Vec<Read>, CtlError> {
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
pub(super) fn together(known: &[SchemaRecord], read: &[Read]) -> Result<Schemas, CtlError> {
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

pub(super) async fn check(env: &Environment, files: &Files, with_cluster: bool) -> Ended {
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
pub(super) fn unknown_drops(schema: &Schema, all: &Schemas) -> Vec<String> {
    let is_unknown = |pattern: &&String| {
        pattern.split_once('.').is_some_and(|(service, action)| {
            let lacks = |receiver: &Arc<Schema>| {
                receiver.handler(action).is_none()
                    && receiver.accepts.iter().all(|accept| accept.call_name() != Some(action))
            };
            !["*", "put", "merge", "delete", "detach"].contains(&action) && all.get(service).is_some_and(lacks)
        })
    };
    let unknown = schema.drop_refused.iter().filter(is_unknown);
    unknown
        .map(|pattern| format!("{}: drop_refused: there is no call `{pattern}`", schema.service))
        .collect()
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
