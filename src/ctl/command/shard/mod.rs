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
    /// All shards in key order
    #[command(after_help = "Columns:
  START, END  its keys, END excluded; - is the service's first or last key
  SIZE        keys and documents of one copy, as its leader counts them
  REQ/S       callers' requests over the last seconds
  LAG         entries that its slowest copy is behind
  EPOCH       grows with each change of its range or its copies
  STATE       ok; catching up; under-replicated: a copy is down; electing; starting;
              no quorum: it refuses writes; closing: its service is being dropped
  MARKS       what operators laid down: frozen, pinned, not merged")]
    List {
        /// Only of this service
        #[arg(long)]
        service: Option<String>,
        /// Only those with a copy on this node
        #[arg(long)]
        node: Option<String>,
        /// Only those with something wrong
        #[arg(long)]
        problem: bool,
        #[command(flatten)]
        limit: Limit,
    },
    /// The busiest shards: whether one key or the whole range is hot, and what helps
    #[command(before_help = "Examples:\n  isxctl shard hot\n  isxctl shard hot --last 10m")]
    Hot {
        /// Over this time
        #[arg(long, value_name = "SPAN", value_parser = within(LAST), default_value = "1m")]
        last: Duration,
        /// At most this many
        #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
    },
    /// One shard, copy by copy
    Show {
        /// The shard
        shard: ShardId,
    },
    /// Show what happened to a shard, also to one that is gone: newest last
    #[command(
        before_help = "Examples:\n  isxctl shard history s-2\n  isxctl shard history s-2 --filter KIND=move\n  isxctl shard history s-2 -o json",
        after_help = "The directory hears of changes within seconds, and not of what was taken back meanwhile. It keeps the latest 4,000 \
                      events of all shards, 1,000 changes of leaders among them. Where earlier ones may be missing, the answer says so."
    )]
    History {
        /// The shard
        shard: ShardId,
    },
    /// The shard that holds a key
    Find {
        /// Service
        service: String,
        /// Entity key
        key: String,
    },
    /// Cut a shard; no data moves
    #[command(
        before_help = "Examples:\n  isxctl shard split s-2 --at c-5000 --dry-run\n  isxctl shard split s-2 --into 3\n  isxctl shard split s-2 --by load"
    )]
    Split(SplitArgs),
    /// Ask a copy to lead the shard
    Lead {
        /// The shard
        shard: ShardId,
        /// The node that should lead it
        #[arg(long, value_name = "NODE", required_unless_present = "unpin")]
        on: Option<String>,
        /// Keep the lead there for this long, while the node can
        #[arg(long, value_name = "SPAN", value_parser = within(MARK), requires = "on")]
        pin: Option<Duration>,
        /// Keep it nowhere any more
        #[arg(long, conflicts_with_all = ["on", "pin"])]
        unpin: bool,
    },
    /// Keep writes away from the shard for a while; reads go on
    #[command(before_help = "Examples:\n  isxctl shard freeze s-2 --for 10m\n  isxctl shard thaw s-2")]
    Freeze {
        /// The shard
        shard: ShardId,
        /// It ends by itself after this long, at most 24h
        #[arg(long = "for", value_name = "SPAN", value_parser = within(FREEZE))]
        span: Duration,
    },
    /// End a freeze at once: an operator's, or a merge's that does not come about
    #[command(
        before_help = "Examples:\n  isxctl shard thaw s-2 --dry-run\n  isxctl shard thaw s-2",
        after_help = "A shard that is frozen for a merge is thawed after the shard that was to absorb it has given the merge up. \
                      Without an answer from that shard's leader it stays frozen, because the merge may still happen. A frozen \
                      shard starts this by itself after 5 s."
    )]
    Thaw {
        /// The shard
        shard: ShardId,
        /// Say what would be done, change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Compare the shard's copies with each other, row by row; ends with 5 where they differ
    #[command(
        before_help = "Examples:\n  isxctl shard verify s-2\n  isxctl shard verify s-2 --timeout 60s --output json"
    )]
    Verify {
        /// The shard
        shard: ShardId,
    },
    /// Leave an entry out of a shard's log for good, where no copy of the shard can apply it
    #[command(
        before_help = "Example:\n  isxctl shard skip-entry s-7 --index 5120 --term 4",
        after_help = "`isxctl health` names the entry (ENTRY_BLOCKED). What it would have done is lost: those who wait for it were told \
                      that its outcome is unknown. Refused unless every copy reports that it stands at this very entry."
    )]
    SkipEntry {
        /// The shard
        shard: ShardId,
        /// The entry's place in the log
        #[arg(long)]
        index: u64,
        /// The entry's term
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
    change(env, &client, Request::Order { order, id }, &what).await?;
    env.print(&format!("{shard} skips entry {index}\n"))
}
