//! Entities: verbs, and what they are given.
pub(crate) mod bulk;
mod call;
pub(super) mod children;
mod commit;
pub(super) mod consent;
pub(super) mod document;
mod export;
mod history;
mod import;
mod inbox;
mod list;
mod read;
mod timeline;
pub(super) mod watch;
pub(crate) mod write;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use crate::args::within;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use children::{Cascade, Waiting, With};
use document::{Document, PatchSource, read_document};
use isx_client::Query;
use isx_protocol::commit::Commit;
use isx_protocol::history::At;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::LIST_MAX;
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Condition};
use isx_protocol::units::ENTITY_TTL;
use read::get;
use watch::WatchArgs;
use write::change_entity;

/// Verbs on entities.
#[derive(Debug, Clone, Subcommand)]
pub enum EntityCommand {
    /// Read entities by key
    #[command(
        before_help = "Examples:\n  isxctl campaign get c-1\n  isxctl campaign get c-1 c-2 -o jsonl\n  isxctl campaign get c-1 --at 2h"
    )]
    Get {
        /// Entity keys
        #[arg(required = true)]
        keys: Vec<String>,
        /// Include related entities in the same object
        #[arg(long, value_enum, value_name = "WHAT")]
        with: Option<With>,
        /// Read the retained version of this time: an instant such as 2026-12-28T09:00Z, or a duration such as 2h
        #[arg(long, value_name = "TIME|SPAN", value_parser = At::parse_time, conflicts_with_all = ["with", "version"])]
        at: Option<At>,
        /// Read this retained version
        #[arg(long, value_name = "V", conflicts_with = "with")]
        version: Option<u64>,
    },
    /// Create or replace an entity
    #[command(
        before_help = "Examples:\n  isxctl campaign put c-1 --data '{\"name\":\"spring\"}'\n  isxctl campaign put c-1 -f spring.json --if-version 7"
    )]
    Put {
        /// Entity key
        key: String,
        /// The document.
        #[command(flatten)]
        document: Document,
        /// Fail unless the entity is at this version
        #[arg(long, value_name = "V", conflicts_with = "if_absent")]
        if_version: Option<u64>,
        /// Fail if the entity already exists
        #[arg(long)]
        if_absent: bool,
        /// Expire the entity after this time; a put without --ttl clears the expiry
        #[arg(long, value_parser = within(ENTITY_TTL), value_name = "SPAN")]
        ttl: Option<Duration>,
        /// Retry an earlier write under its id, without applying it twice
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For children to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Create an entity with a generated key
    Post {
        /// The document.
        #[command(flatten)]
        document: Document,
        /// Expire the entity after this time
        #[arg(long, value_parser = within(ENTITY_TTL), value_name = "SPAN")]
        ttl: Option<Duration>,
        /// Retry an earlier post under its id, without applying it twice
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For children to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Update fields of an entity with a merge patch or atomic operations
    #[command(
        before_help = "Examples:\n  isxctl campaign patch c-1 --set budget.total=120\n  isxctl campaign patch c-1 --inc spend=5 --if 'spend<=95'\n  isxctl campaign patch c-1 --merge change.json --if-version 7\n  isxctl campaign patch --where 'status = paused' --set budget=0"
    )]
    Patch {
        /// Entity key; omit it with --where, --prefix or --all
        #[arg(required = true, conflicts_with = "JobArgs")]
        key: Option<String>,
        /// Many entities.
        #[command(flatten)]
        many: bulk::Many,
        /// The job for them.
        #[command(flatten)]
        job: crate::job::JobArgs,
        /// The patch.
        #[command(flatten)]
        document: PatchSource,
        /// Operations and conditions.
        #[command(flatten)]
        edits: Box<commit::Edits>,
        /// Fail unless the entity is at this version
        #[arg(long, value_name = "V", conflicts_with = "many")]
        if_version: Option<u64>,
        /// Retry an earlier write under its id, without applying it twice
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For children to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Change an entity, send messages and settle reservations in one write
    #[command(
        before_help = "Examples:\n  isxctl campaign commit c-1 -f commit.json --wait children",
        after_help = "The document is a JSON object with any of these members (see docs/build/commits.md):
  conditions     ifVersion, ifExists, if
  the change     put, patch, delete, initial, ops, ttlSeconds
  messages       send
  reservations   reserve, confirm, cancel, refund, forget, reset
  timers         timers, cancelTimers
  the answer     return"
    )]
    Commit {
        /// Entity key; omit it with --where, --prefix or --all
        #[arg(required = true, conflicts_with = "JobArgs")]
        key: Option<String>,
        /// Many entities.
        #[command(flatten)]
        many: bulk::Many,
        /// The job for them.
        #[command(flatten)]
        job: crate::job::JobArgs,
        /// The commit.
        #[command(flatten)]
        document: Document,
        /// Retry an earlier write under its id, without applying it twice
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For receivers and holders to answer.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Send a message from this entity to another
    #[command(
        before_help = "Examples:\n  isxctl campaign send c-1 --to profile/p-1 --action pause --data '{\"reason\":\"rain\"}'"
    )]
    Send {
        /// Key of the sender
        key: String,
        /// Receiving entity
        #[arg(long, value_name = "SERVICE/KEY")]
        to: String,
        /// put, merge, delete, or a call defined in the receiver's schema
        #[arg(long, value_name = "NAME")]
        action: String,
        /// Action parameters, as a JSON object
        #[arg(long, value_name = "JSON", default_value = "{}")]
        data: String,
        /// Retry an earlier send under its id, without sending twice
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For the receiver to take it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Delete an entity, or all entities that match
    Delete {
        /// Entity key; omit it with --where, --prefix or --all
        #[arg(required = true, conflicts_with = "JobArgs")]
        key: Option<String>,
        /// Many entities.
        #[command(flatten)]
        many: bulk::Many,
        /// The job for them.
        #[command(flatten)]
        job: crate::job::JobArgs,
        /// Fail unless the entity is at this version
        #[arg(long, value_name = "V", conflicts_with = "many")]
        if_version: Option<u64>,
        /// Preview or apply the effect on the entity's children
        #[arg(long, value_enum, value_name = "STEP", conflicts_with = "many")]
        cascade: Option<Cascade>,
        /// Retry an earlier write under its id, without applying it twice
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// For its children and parents to hear of it.
        #[command(flatten)]
        waiting: Waiting,
    },
    /// List entities, in key order unless the service is hashed
    #[command(
        before_help = "Examples:\n  isxctl campaign list --prefix c-1 --fields name,budget\n  isxctl campaign list --from c-100 --to c-200 -o name\n  isxctl campaign list --where channel=tv --where 'budget>=100' --sort -budget --limit 20"
    )]
    List {
        /// Include only keys with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
        /// Start at this key (inclusive)
        #[arg(long, default_value = "", value_name = "KEY")]
        from: String,
        /// Stop at this key (exclusive)
        #[arg(long, value_name = "KEY")]
        to: Option<String>,
        /// Maximum number of rows
        #[arg(long, default_value_t = list::DEFAULT_LIMIT, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
        /// Condition such as status=active or 'spend>=5' (repeatable; at least one needs an index)
        #[arg(long = "where", value_name = "CONDITION")]
        by: Vec<String>,
        /// Continue from the token that an earlier listing printed
        #[arg(long = "continue", value_name = "POSITION")]
        resume: Option<String>,
        /// Document fields to show as columns
        #[arg(long, value_delimiter = ',', value_name = "A,B")]
        fields: Vec<String>,
        /// Answer from the fields that an index includes, without reading the entities; they may lag
        #[arg(long)]
        index_only: bool,
    },
    /// Count entities
    #[command(before_help = "Examples:\n  isxctl campaign count\n  isxctl campaign count --where 'status = paused'")]
    Count {
        /// Condition such as 'status = paused' (repeatable; needs no index)
        #[arg(long = "where", value_name = "CONDITION")]
        conditions: Vec<String>,
        /// Count only keys with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
    },
    /// Import entities from JSON, CSV, TSV or xlsx, or from exports of MongoDB and DynamoDB
    #[command(
        before_help = "Examples:\n  isxctl campaign import campaigns.xlsx --key-field id --dry-run\n  isxctl campaign import budgets.csv --merge\n  isxctl campaign import campaigns.jsonl --rejects bad.jsonl\n  isxctl campaign import campaigns.jsonl --resume"
    )]
    Import(Box<import::ImportArgs>),
    /// Export entities as JSON lines or CSV, in the order of `list`
    Export {
        /// Include only keys with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
        /// Write to this file instead of standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Format of the output
        #[arg(long, value_enum, default_value = "jsonl")]
        format: export::ExportFormat,
    },
    /// Show an entity's recent versions, their causes and related messages
    #[command(
        after_help = "A service with `service set --keep-history` has a timeline of all writes, messages and timers within that time.

Retention without it:
  versions           the last 8
  sent messages      at least 10 minutes; pending and parked ones until they are resolved
  refused messages   the last 16
  received messages  the cause of each retained version, and the latest of each open session",
        before_help = "Examples:\n  isxctl campaign history c-1\n  isxctl campaign history c-1 --since 1h -o json\n  isxctl campaign history c-1 --diff"
    )]
    History {
        /// Entity key
        key: String,
        /// Show only history newer than this: a duration such as 2h, or an instant such as 2026-12-28T09:10Z
        #[arg(long, value_name = "TIME|SPAN", value_parser = timeline::parse_since)]
        since: Option<Duration>,
        /// The options of a retained history.
        #[command(flatten)]
        shown: timeline::HistoryArgs,
    },
    /// Write an earlier version of an entity back, as a new version
    #[command(
        before_help = "Examples:\n  isxctl campaign revert c-1 --to 41\n  isxctl campaign revert c-1 --at 2h --dry-run",
        after_help = "The service must keep history. Children that the later versions wrote or deleted go back too."
    )]
    Revert(super::undo::RevertArgs),
    /// Stream changes, one per line, until interrupted
    #[command(
        before_help = "Examples:\n  isxctl campaign watch c-1 --documents\n  isxctl campaign watch --prefix c- -o jsonl\n  isxctl campaign watch --resume w-0g..."
    )]
    Watch(WatchArgs),
    /// Call a handler and print its reply
    #[command(
        before_help = "Examples:\n  isxctl campaign call c-1 pause\n  isxctl entity order call o-1 pay --data '{\"amount\":5}' -o plain\n  isxctl entity order call o-1 pay -f payment.json --no-wait",
        after_help = "The command waits up to --timeout. It exits with 5 if the handler refuses, and with 8 if there is no reply yet. \
                      The call then stays queued, and `reply` fetches its outcome. -o name prints the request id."
    )]
    Call(call::CallArgs),
    /// Wait for the reply to an earlier call
    #[command(
        before_help = "Examples:\n  isxctl entity order reply o-1 r-77ab...\n  isxctl entity order reply o-1 r-77ab... --timeout 1m",
        after_help = "The command waits up to --timeout. It exits with 5 if the handler refused, with 8 if the call is still queued, \
                      and with 3 if the call is unknown or its reply has expired."
    )]
    Reply {
        /// Entity key
        key: String,
        /// Request id printed by the call
        request_id: RequestId,
        /// Return at once if the call is still queued
        #[arg(long)]
        no_wait: bool,
    },
    /// List the messages in an entity's inbox, with their failures and errors
    #[command(
        before_help = "Examples:\n  isxctl entity order inbox o-1\n  isxctl entity order inbox o-1 -o wide",
        after_help = "ID is not the request id that `call` prints; `-o wide` shows that one as REQUEST. `cancel` takes \
                      either id, and `reply` takes only the request id."
    )]
    Inbox {
        /// Entity key
        key: String,
        /// Maximum number of messages to read
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(LIST_MAX)))]
        limit: u32,
    },
    /// List an entity's timers, or cancel one
    #[command(
        before_help = "Examples:\n  isxctl campaign timers c-1\n  isxctl campaign timers c-1 --cancel remind",
        after_help = "To set or replace a timer, use `commit` with the member `timers`."
    )]
    Timers {
        /// Entity key
        key: String,
        /// Cancel this timer; one that the schema sets cannot be cancelled
        #[arg(long, value_name = "NAME")]
        cancel: Option<String>,
    },
    /// Cancel a call that has no outcome yet
    #[command(
        before_help = "Examples:\n  isxctl entity order cancel o-1 r-77ab...",
        after_help = "No result of the call is committed afterwards, and a handler that is running learns of it. The command exits \
                      with 4 if the call already has another outcome, and with 3 if it is unknown."
    )]
    Cancel {
        /// Entity key
        key: String,
        /// Request id printed by the call, or its id in `inbox`
        #[arg(value_name = "REQUEST_ID")]
        call: RequestId,
    },
}

pub(crate) async fn run(env: &Environment, service: &str, command: EntityCommand) -> Ended {
    match command {
        EntityCommand::Get {
            keys,
            with: None,
            at,
            version,
        } => get(env, service, &keys, at.or(version.map(At::Version))).await,
        EntityCommand::Get {
            keys, with: Some(_), ..
        } => children::get(env, service, &keys).await,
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
            if !if_absent {
                consent::confirm(env, service, &key, &change).await?;
            }
            change_entity(env, service, key, condition, change, request_id, &waiting).await
        }
        EntityCommand::Count { conditions, prefix } => bulk::count(env, service, &prefix, conditions).await,
        EntityCommand::Commit {
            key,
            many,
            job,
            document,
            request_id,
            waiting,
        } => {
            let change = Change::Commit(Commit::from_json(&read_document(&document)?)?);
            let Some(key) = key else {
                return bulk::change(env, service, many, change, &job, request_id).await;
            };
            if change.deletes() {
                if request_id.is_none() {
                    write::try_change(env, service, &key, Condition::Always, change.clone()).await?;
                }
                env.consent(&format!("delete {service}/{key}"))?;
            } else {
                consent::confirm(env, service, &key, &change).await?;
                env.agreed();
            }
            change_entity(env, service, key, Condition::Always, change, request_id, &waiting).await
        }
        EntityCommand::Post {
            document,
            ttl: Some(ttl),
            request_id,
            waiting,
        } => {
            let id = request_id.unwrap_or_else(RequestId::fresh);
            let change = Change::PutFor {
                document: read_document(&document)?,
                ttl_ms: ttl.as_millis() as u64,
            };
            change_entity(
                env,
                service,
                id.entity_key(),
                Condition::IfAbsent,
                change,
                Some(id),
                &waiting,
            )
            .await
        }
        EntityCommand::Post {
            document,
            ttl: None,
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
                body: Box::new(write::message(env, to_service, &action, data).await?),
            };
            consent::confirm(env, service, &key, &change).await?;
            change_entity(env, service, key, Condition::Always, change, request_id, &waiting).await
        }
        EntityCommand::Patch {
            key,
            many,
            job,
            document,
            edits,
            if_version,
            request_id,
            waiting,
        } => {
            let change = commit::patch(&document, *edits)?;
            let Some(key) = key else {
                return bulk::change(env, service, many, change, &job, request_id).await;
            };
            // A retry must get its first answer, whatever the document is by now.
            if request_id.is_none() {
                commit::check_sets(env, service, &key, &document).await?;
            }
            consent::confirm(env, service, &key, &change).await?;
            change_entity(env, service, key, version(if_version), change, request_id, &waiting).await
        }
        EntityCommand::Delete {
            key: None,
            many,
            job,
            request_id,
            ..
        } => bulk::change(env, service, many, Change::Delete, &job, request_id).await,
        EntityCommand::Delete {
            key: Some(key),
            if_version,
            cascade,
            request_id,
            waiting,
            ..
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
            by,
            prefix,
            from,
            to,
            limit,
            resume,
            fields,
            index_only,
        } => {
            let mut query = Query::new(service).limit(limit);
            if index_only {
                query = query.index_only(&Vec::from_iter(
                    fields.iter().map(|field| field.trim_start_matches('.')),
                ));
            }
            (query.conditions, query.resume) = (by, resume);
            (query.prefix, query.from, query.to) = (prefix, from, to);
            list::run(env, query, &fields).await
        }
        EntityCommand::Import(args) => import::import(env, service, *args).await,
        EntityCommand::History { key, since, shown } => timeline::run(env, service, &key, since, shown).await,
        EntityCommand::Revert(args) => super::undo::revert(env, service, args).await,
        EntityCommand::Call(args) => call::call(env, service, args).await,
        EntityCommand::Reply {
            key,
            request_id,
            no_wait,
        } => call::reply(env, service, &key, request_id, no_wait).await,
        EntityCommand::Cancel { key, call } => call::cancel(env, service, &key, call).await,
        EntityCommand::Inbox { key, limit } => inbox::inbox(env, service, &key, limit).await,
        EntityCommand::Timers { key, cancel: None } => inbox::timers(env, service, &key).await,
        EntityCommand::Timers {
            key,
            cancel: Some(name),
        } => inbox::cancel_timer(env, service, key, &name).await,
        EntityCommand::Watch(args) => watch::run(env, service, args).await,
        EntityCommand::Export { prefix, out, format } => {
            export::export(env, service, prefix, out.as_deref(), format).await
        }
    }
}

fn version(wanted: Option<u64>) -> Condition {
    wanted.map_or(Condition::Always, Condition::IfVersion)
}
