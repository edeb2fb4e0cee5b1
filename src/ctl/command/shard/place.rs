//! Verbs that merge shards, and that change where their copies are.
use clap::{Subcommand, ValueEnum};

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, find_node};
use crate::operation::run_op;
use crate::operation::start::OpStart;
use isx_protocol::id::ShardId;
use isx_protocol::op::{Goal, Scope};

/// Verbs that change shards.
#[derive(Debug, Clone, Subcommand)]
pub enum ShardVerb {
    /// Merge two adjacent shards
    Merge {
        /// Left shard, which remains
        left: ShardId,
        /// Right shard, which the left one absorbs
        right: ShardId,
        #[command(flatten)]
        start: OpStart,
    },
    /// Move a shard's replica to another node
    Move {
        /// Shard id
        shard: ShardId,
        /// Source node
        #[arg(long, value_name = "NODE")]
        from: String,
        /// Destination node
        #[arg(long, value_name = "NODE")]
        to: String,
        #[command(flatten)]
        start: OpStart,
    },
    /// Set the replica count of a shard or a whole service
    #[command(
        allow_missing_positional = true,
        before_help = "Examples:\n  isxctl shard set-replicas s-17 5\n  isxctl shard set-replicas --service campaign 3"
    )]
    SetReplicas {
        /// Shard id
        #[arg(required_unless_present = "service", conflicts_with = "service")]
        shard: Option<ShardId>,
        /// Replica count: 1, 3, 5 or 7; for one shard, `auto` follows its placement rule
        #[arg(required = true, value_name = "COPIES", value_parser = copies_of)]
        copies: Copies,
        /// Apply to all current and future shards of this service
        #[arg(long)]
        service: Option<String>,
        #[command(flatten)]
        start: OpStart,
    },
    /// Spread a service's shards evenly across nodes, and with the goal `load` across their lanes
    Scatter {
        /// Service name
        #[arg(long)]
        service: String,
        /// What to balance
        #[arg(long, value_enum, value_delimiter = ',', default_values_t = [ScatterGoal::Leaders, ScatterGoal::Bytes, ScatterGoal::Load])]
        goal: Vec<ScatterGoal>,
        #[command(flatten)]
        start: OpStart,
    },
}

/// How many copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copies(pub Option<u32>);

fn copies_of(text: &str) -> Result<Copies, String> {
    match text {
        "auto" => Ok(Copies(None)),
        text => text
            .parse()
            .map(|copies| Copies(Some(copies)))
            .map_err(|_| "a number, or auto".to_owned()),
    }
}

/// What a scatter evens out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ScatterGoal {
    /// Number of leaders
    Leaders,
    /// Number and size of replicas
    Bytes,
    /// Request load
    Load,
}

pub(crate) async fn run(env: &Environment, verb: ShardVerb) -> Ended {
    let cluster = Cluster::ask(env).await?;
    let client = env.connect().await?;
    match verb {
        ShardVerb::Merge { left, right, start } => {
            run_op(env, &client, Goal::Merge { left, right }, &start, None).await
        }
        ShardVerb::Move { shard, from, to, start } => {
            let from = find_node(&cluster, &from)?.id;
            let to = find_node(&cluster, &to)?.id;
            run_op(env, &client, Goal::Move { shard, from, to }, &start, None).await
        }
        ShardVerb::SetReplicas {
            shard,
            copies: Copies(replicas),
            service,
            start,
        } => {
            let of = match (shard, service) {
                (Some(shard), _) => Scope::Shard(shard),
                (None, service) => Scope::Service(service.unwrap_or_default()),
            };
            if replicas.is_none() && matches!(of, Scope::Service(_)) {
                let text = "a service says how many copies its shards have: a number, or a rule (isxctl rule set)";
                return Err(CtlError::new(exit::USAGE, text));
            }
            let goal = Goal::SetReplicas { of, replicas };
            run_op(env, &client, goal, &start, None).await
        }
        ShardVerb::Scatter { service, goal, start } => {
            let wants = |wanted: ScatterGoal| goal.contains(&wanted);
            let goal = Goal::Scatter {
                service,
                bytes: wants(ScatterGoal::Bytes),
                leaders: wants(ScatterGoal::Leaders),
                load: wants(ScatterGoal::Load),
            };
            run_op(env, &client, goal, &start, None).await
        }
    }
}
