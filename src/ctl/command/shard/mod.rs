//! Shards: key ranges and their copies.
mod freeze;
mod history;
mod hot;
mod lead;
mod place;
mod split;
mod verify;
pub(crate) mod view;

use std::time::Duration;

use clap::Subcommand;

use crate::args::{Limit, within};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::traffic::LAST;
use crate::link::{Cluster, change, find_shard};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::operator::{Order, SkippedEntry};
use isx_protocol::request::Request;
use isx_protocol::units::{FREEZE, MARK};
use lead::{lead, unpin};
use place::ShardVerb;
use split::SplitArgs;
use view::{list_shards, show_shard};

/// Verbs on shards.
#[derive(Debug, Clone, Subcommand)]
pub enum ShardCommand {
    /// List shards in key order
    #[command(after_help = "Columns:
  START, END  key range, END excluded; - is the service's first or last key
  SIZE        keys and documents of one replica, measured by the leader
  REQ/S       recent client requests per second
  LAG         log entries by which the slowest replica lags
  EPOCH       increases whenever the range or the replicas change
  STATE       ok; catching up; under-replicated: a replica is unreachable; electing; starting;
              no quorum: reads and writes fail; closing: its service is being dropped
  MARKS       set by operators: frozen, pinned, not merged")]
    List {
        /// Show only shards of this service
        #[arg(long)]
        service: Option<String>,
        /// Show only shards with a replica on this node
        #[arg(long)]
        node: Option<String>,
        /// Show only unhealthy shards
        #[arg(long)]
        problem: bool,
        /// How many shards to show.
        #[command(flatten)]
        limit: Limit,
    },
    /// List the busiest shards, whether a key or a range is hot, and what to do
    #[command(before_help = "Examples:\n  isxctl shard hot\n  isxctl shard hot --last 10m")]
    Hot {
        /// Time window
        #[arg(long, value_name = "SPAN", value_parser = within(LAST), default_value = "1m")]
        last: Duration,
        /// Maximum number of rows
        #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
    },
    /// Show a shard and each of its replicas
    Show {
        /// Shard id
        shard: ShardId,
    },
    /// Show the history of a current or former shard, oldest first
    #[command(
        before_help = "Examples:\n  isxctl shard history s-2\n  isxctl shard history s-2 --filter KIND=move\n  isxctl shard history s-2 -o json",
        after_help = "Changes are recorded within seconds; one that is reverted sooner may not appear. The cluster \
                      keeps the latest 4,000 shard events, including up to 1,000 leader changes. The output says when \
                      older events may be missing."
    )]
    History {
        /// Shard id
        shard: ShardId,
    },
    /// Find the shard that holds a key
    Find {
        /// Service name
        service: String,
        /// Entity key
        key: String,
    },
    /// Split a shard; no data moves
    #[command(
        before_help = "Examples:\n  isxctl shard split s-2 --at c-5000 --dry-run\n  isxctl shard split s-2 --into 3\n  isxctl shard split s-2 --by load"
    )]
    Split(SplitArgs),
    /// Transfer or pin a shard's leadership
    Lead {
        /// Shard id
        shard: ShardId,
        /// Node that should lead the shard
        #[arg(long, value_name = "NODE", required_unless_present = "unpin")]
        on: Option<String>,
        /// Pin the leader to that node for this long, while the node is able to lead
        #[arg(long, value_name = "SPAN", value_parser = within(MARK), requires = "on")]
        pin: Option<Duration>,
        /// Remove the leader pin
        #[arg(long, conflicts_with_all = ["on", "pin"])]
        unpin: bool,
    },
    /// Block writes to a shard temporarily; reads continue
    #[command(before_help = "Examples:\n  isxctl shard freeze s-2 --for 10m\n  isxctl shard thaw s-2")]
    Freeze {
        /// Shard id
        shard: ShardId,
        /// Thaw automatically after this long, at most 24h
        #[arg(long = "for", value_name = "SPAN", value_parser = within(FREEZE))]
        span: Duration,
    },
    /// Unfreeze a shard that an operator or a stalled merge has frozen
    #[command(
        before_help = "Examples:\n  isxctl shard thaw s-2 --dry-run\n  isxctl shard thaw s-2",
        after_help = "A shard frozen for a merge thaws only after the left shard aborts the merge. If the left \
                      shard's leader is unreachable, it stays frozen, because the merge may still commit. The frozen \
                      shard requests the abort automatically after 5 s."
    )]
    Thaw {
        /// Shard id
        shard: ShardId,
        /// Show what would change, without changing it
        #[arg(long)]
        dry_run: bool,
    },
    /// Compare a shard's replicas row by row; exit with 5 if they differ
    #[command(
        before_help = "Examples:\n  isxctl shard verify s-2\n  isxctl shard verify s-2 --timeout 60s --output json"
    )]
    Verify {
        /// Shard id
        shard: ShardId,
    },
    /// Skip a log entry that no replica can apply, permanently
    #[command(
        before_help = "Example:\n  isxctl shard skip-entry s-7 --index 5120 --term 4",
        after_help = "`isxctl health` names the entry (ENTRY_BLOCKED). The entry's effect is lost; its clients received \
                      an unknown outcome. The command is refused unless every replica is blocked at this entry."
    )]
    SkipEntry {
        /// Shard id
        shard: ShardId,
        /// Log index of the entry
        #[arg(long)]
        index: u64,
        /// Raft term of the entry
        #[arg(long)]
        term: u64,
    },
    /// Verbs that change shards.
    #[command(flatten)]
    Verb(ShardVerb),
}

pub(crate) async fn run(env: &Environment, command: ShardCommand) -> Ended {
    match command {
        ShardCommand::List {
            service,
            node,
            problem,
            limit,
        } => list_shards(env, service, node, problem, limit).await,
        ShardCommand::Hot { last, limit } => hot::run(env, last, limit).await,
        ShardCommand::Show { shard } => {
            let cluster = Cluster::ask(env).await?;
            let found = find_shard(&cluster, shard)?;
            show_shard(env, &cluster, &cluster.health_of(found))
        }
        ShardCommand::History { shard } => history::history(env, shard).await,
        ShardCommand::Find { service, key } => {
            let cluster = Cluster::ask(env).await?;
            let position = Position::new(&service, &key);
            let Some(found) = cluster.shard_of(&position) else {
                return Err(
                    CtlError::new(exit::NOT_FOUND, format!("no shard holds {service}/{key}"))
                        .next("isxctl service list"),
                );
            };
            show_shard(env, &cluster, &cluster.health_of(found))
        }
        ShardCommand::Split(args) => split::split(env, args).await,
        ShardCommand::Verb(verb) => place::run(env, verb).await,
        ShardCommand::Freeze { shard, span } => freeze::freeze(env, shard, span).await,
        ShardCommand::Thaw { shard, dry_run } => freeze::thaw(env, shard, dry_run).await,
        ShardCommand::SkipEntry { shard, index, term } => skip_entry(env, SkippedEntry { shard, index, term }).await,
        ShardCommand::Verify { shard } => verify::verify(env, shard).await,
        ShardCommand::Lead { shard, on, pin, .. } => match on {
            Some(on) => lead(env, shard, &on, pin).await,
            None => unpin(env, shard).await,
        },
    }
}

async fn skip_entry(env: &Environment, entry: SkippedEntry) -> Ended {
    let SkippedEntry { shard, index, term } = entry;
    let client = env.connect().await?;
    let order = Order::SkipEntry(entry);
    let id = RequestId::random();
    let what = format!("leave entry {index} of term {term} out of {shard} for good");
    change(
        env,
        &client,
        Request::Order {
            order,
            id,
            dry_run: false,
        },
        &what,
    )
    .await?;
    env.print(&format!("{shard} skips entry {index}\n"))
}
