//! Schemas: checked offline or against the cluster's, compared, applied, listed.
mod apply;
mod check;
mod diff;
mod effect;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;

use self::apply::apply;
pub(crate) use self::apply::{apply_text, set_schemas};
use self::check::check;
pub(crate) use self::check::check_text;
use self::diff::show_diff;
pub(crate) use self::effect::{all_judge_by_it, note_built, note_empty_indexes, until_rebuilt};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::table::Listing;
use crate::render::text::timestamp;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::schema::bundle::SchemaRecord;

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
    /// Create the services that do not exist, with one shard and the usual number of replicas
    #[arg(long)]
    create: bool,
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
    Ok(client.request(ask::schemas(service)).await?)
}

/// How many documents, inboxes and entities' timers are tested by default.
const SAMPLE: u32 = 1_000;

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
