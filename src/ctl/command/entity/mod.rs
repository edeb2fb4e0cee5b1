//! Entities: verbs, and what they are given.
mod children;
mod document;
mod export;
mod history;
mod import;
mod read;
mod watch;
pub(crate) mod write;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use crate::args::{span, within};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use children::{Cascade, Waiting, With};
use document::{Document, PatchSource, read_document, read_patch};
use history::history;
use import::Plan;
use isx_client::ListQuery;
use isx_protocol::activity::Body;
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Condition};
use isx_protocol::units::ENTITY_TTL;
use read::{get, list};
use watch::WatchArgs;
use write::change_entity;

/// Verbs on entities.
#[derive(Debug, Clone, Subcommand)]
pub enum EntityCommand {
    /// Print entities
    #[command(before_help = "Examples:\n  isxctl campaign get c-1\n  isxctl campaign get c-1 c-2 -o jsonl")]
    Get {
        /// Keys
        #[arg(required = true)]
        keys: Vec<String>,
        /// With its children, as one object
        #[arg(long, value_enum, value_name = "WHAT")]
        with: Option<With>,
    },
    /// Replace or create an entity
    #[command(
        before_help = "Examples:\n  isxctl campaign put c-1 --data '{\"name\":\"spring\"}'\n  isxctl campaign put c-1 -f spring.json --if-version 7"
    )]
    Put {
        /// Key
        key: String,
        /// The document.
        #[command(flatten)]
        document: Document,
        /// Only if the entity is at this version
        #[arg(long, value_name = "V", conflicts_with = "if_absent")]
        if_version: Option<u64>,
        /// Only if there is no such entity
        #[arg(long)]
        if_absent: bool,
        /// The entity ends by itself after so long; a put without it takes that back
        #[arg(long, value_parser = within(ENTITY_TTL), value_name = "SPAN")]
        ttl: Option<Duration>,
        /// Repeat an earlier write: it has one effect, however often
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For children to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Create an entity under a key made by the router
    Post {
        /// The document.
        #[command(flatten)]
        document: Document,
        /// Repeat an earlier post: it has one effect, however often
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For children to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Change fields of an entity (JSON merge patch, RFC 7396)
    #[command(
        before_help = "Examples:\n  isxctl campaign patch c-1 --set budget.total=120\n  isxctl campaign patch c-1 --merge change.json --if-version 7"
    )]
    Patch {
        /// Key
        key: String,
        /// The patch.
        #[command(flatten)]
        document: PatchSource,
        /// Only if the entity is at this version
        #[arg(long, value_name = "V")]
        if_version: Option<u64>,
        /// Repeat an earlier write: it has one effect, however often
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For children to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Ask another entity to do something, as a message of this one
    #[command(
        before_help = "Examples:\n  isxctl campaign send c-1 --to profile/p-1 --action pause --data '{\"reason\":\"rain\"}'"
    )]
    Send {
        /// Key of the sender
        key: String,
        /// The receiver
        #[arg(long, value_name = "SERVICE/KEY")]
        to: String,
        /// An action that the receiver's schema accepts
        #[arg(long, value_name = "NAME")]
        action: String,
        /// Parameters, a JSON object
        #[arg(long, value_name = "JSON", default_value = "{}")]
        data: String,
        /// Repeat an earlier message: it has one effect, however often
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For the receiver to take it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Remove an entity
    Delete {
        /// Key
        key: String,
        /// Only if the entity is at this version
        #[arg(long, value_name = "V")]
        if_version: Option<u64>,
        /// Its children: show what would happen to them, or do it
        #[arg(long, value_enum, value_name = "STEP")]
        cascade: Option<Cascade>,
        /// Repeat an earlier write: it has one effect, however often
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For its children and parents to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Keys, versions and times, in key order unless the service is hashed
    #[command(
        before_help = "Examples:\n  isxctl campaign list --prefix c-1 --fields name,budget\n  isxctl campaign list --from c-100 --to c-200 -o name"
    )]
    List {
        /// Only keys that begin with this
        #[arg(long, default_value = "")]
        prefix: String,
        /// Only keys from this one on
        #[arg(long, default_value = "", value_name = "KEY")]
        from: String,
        /// Only keys before this one
        #[arg(long, value_name = "KEY")]
        to: Option<String>,
        /// At most this many
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
        /// Only entities with this value in a field that has an index
        #[arg(long = "where", value_name = "FIELD=VALUE", conflicts_with_all = ["prefix", "from", "to"])]
        by: Option<String>,
        /// Where an earlier listing stopped
        #[arg(long = "continue", value_name = "POSITION")]
        resume: Option<String>,
        /// Fields of the document to show as columns
        #[arg(long, value_delimiter = ',', value_name = "A,B")]
        fields: Vec<String>,
    },
    /// Put entities from JSON lines: {"key": "...", "document": {...}}
    #[command(
        before_help = "Examples:\n  isxctl campaign import campaigns.jsonl --rejects bad.jsonl\n  isxctl campaign import campaigns.jsonl --resume"
    )]
    Import {
        /// The file, - for standard input
        file: PathBuf,
        /// Each line is a document; its key is in this field
        #[arg(long, value_name = "FIELD")]
        key_field: Option<String>,
        /// Requests in flight
        #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=4096))]
        parallel: u32,
        /// At most this many lines per second
        #[arg(long, value_name = "PER_S", value_parser = clap::value_parser!(u32).range(1..))]
        rate: Option<u32>,
        /// Go on where an interrupted import of the same file stopped
        #[arg(long, conflicts_with = "resume_from")]
        resume: bool,
        /// Begin at this line, counted from 1
        #[arg(long, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
        resume_from: Option<u64>,
        /// Go on trying for this long when the cluster does not answer
        #[arg(long, value_name = "SPAN", value_parser = span, default_value = "60s")]
        patience: Duration,
        /// Write lines that were not taken to this file, each with its reason
        #[arg(long, value_name = "FILE")]
        rejects: Option<PathBuf>,
    },
    /// Print all entities as JSON lines, in the order of `list`
    Export {
        /// Only keys that begin with this
        #[arg(long, default_value = "")]
        prefix: String,
        /// To this file instead of standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// The latest versions of an entity, when each was made, how and by what, and the messages beside them
    #[command(
        after_help = "What is kept: the last 8 versions for good. Messages that were sent by them, for at least 10 minutes after the \
write; those that are pending or refused and parked, until that is over; of those that others refused, the last 16 for good. Of \
messages received: the one that made each version kept, and the last of each sender while the two have a session open.",
        before_help = "Examples:\n  isxctl campaign history c-1\n  isxctl campaign history c-1 --since 1h -o json"
    )]
    History {
        /// Key
        key: String,
        /// Only what was made in the last while
        #[arg(long, value_name = "SPAN", value_parser = span)]
        since: Option<Duration>,
    },
    /// Follow changes as they happen, a line each, until interrupted
    #[command(
        before_help = "Examples:\n  isxctl campaign watch c-1 --documents\n  isxctl campaign watch --prefix c- -o jsonl\n  isxctl campaign watch --resume w-0g..."
    )]
    Watch(WatchArgs),
}

pub(crate) async fn run(env: &Environment, service: &str, command: EntityCommand) -> Ended {
    match command {
        EntityCommand::Get { keys, with: None } => get(env, service, &keys).await,
        EntityCommand::Get { keys, with: Some(_) } => children::get(env, service, &keys).await,
        EntityCommand::Put {
            key,
            document,
            if_version,
            if_absent,
            ttl,
            request_id,
            waiting,
        } => {
            let condition = if if_absent {
                Condition::IfAbsent
            } else {
                version(if_version)
            };
            let document = read_document(&document)?;
            let change = match ttl {
                Some(ttl) => Change::PutFor {
                    document,
                    ttl_ms: ttl.as_millis() as u64,
                },
                None => Change::Put(document),
            };
            change_entity(env, service, key, condition, change, request_id, &waiting).await
        }
        EntityCommand::Post {
            document,
            request_id,
            waiting,
        } => {
            let change = Change::Post(read_document(&document)?);
            let key = String::new();
            change_entity(env, service, key, Condition::Always, change, request_id, &waiting).await
        }
        EntityCommand::Send {
            key,
            to,
            action,
            data,
            request_id,
            waiting,
        } => {
            let Some((to_service, to_key)) = to.split_once('/') else {
                return Err(CtlError::new(
                    exit::USAGE,
                    format!("--to takes SERVICE/KEY, not `{to}`"),
                ));
            };
            let change = Change::Send {
                to: vec![Position::new(to_service, to_key)],
                body: Box::new(Body::Call {
                    action,
                    params: data.into(),
                }),
            };
            change_entity(env, service, key, Condition::Always, change, request_id, &waiting).await
        }
        EntityCommand::Patch {
            key,
            document,
            if_version,
            request_id,
            waiting,
        } => {
            let change = Change::Patch(read_patch(&document)?);
            change_entity(env, service, key, version(if_version), change, request_id, &waiting).await
        }
        EntityCommand::Delete {
            key,
            if_version,
            cascade,
            request_id,
            waiting,
        } => {
            let condition = version(if_version);
            // What can't be deleted is said before the operator is asked; but what an earlier attempt did is for the real one to say.
            if cascade != Some(Cascade::Plan) && request_id.is_none() {
                write::try_change(env, service, &key, condition, Change::Delete).await?;
            }
            if let Some(ended) = children::before_delete(env, service, &key, cascade).await? {
                return Ok(ended);
            }
            change_entity(env, service, key, condition, Change::Delete, request_id, &waiting).await
        }
        EntityCommand::List {
            by: Some(by),
            limit,
            resume,
            fields,
            ..
        } => match by.split_once('=') {
            Some(wanted) => read::find(env, service, wanted, (limit, resume), &fields).await,
            None => Err(CtlError::new(
                exit::USAGE,
                format!("--where takes FIELD=VALUE, not `{by}`"),
            )),
        },
        EntityCommand::List {
            by: None,
            prefix,
            from,
            to,
            limit,
            resume,
            fields,
        } => {
            let query = ListQuery {
                service: service.to_owned(),
                prefix,
                from,
                to,
                limit,
                documents: !fields.is_empty(),
                resume,
            };
            list(env, query, &fields).await
        }
        EntityCommand::Import {
            file,
            key_field,
            parallel,
            rate,
            resume,
            resume_from,
            patience,
            rejects,
        } => {
            let plan = Plan {
                typed: env.global.typed.clone(),
                service: service.to_owned(),
                file,
                key_field,
                parallel: parallel as usize,
                rate,
                resume,
                from_line: resume_from.unwrap_or(1),
                patience,
                rejects,
                is_dry: env.global.dry_run,
            };
            import::import(env, plan).await
        }
        EntityCommand::History { key, since } => history(env, service, &key, since).await,
        EntityCommand::Watch(args) => watch::run(env, service, args).await,
        EntityCommand::Export { prefix, out } => export::export(env, service, prefix, out.as_deref()).await,
    }
}

fn version(wanted: Option<u64>) -> Condition {
    wanted.map_or(Condition::Always, Condition::IfVersion)
}
