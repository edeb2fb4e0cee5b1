//! Copies of shards, for experts.
use clap::Subcommand;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, ask, find_node, find_shard};
use crate::operation::run_op;
use crate::operation::start::OpStart;
use crate::operation::watch::{ops, watch};
use crate::render::shell::command;
use isx_client::Client;
use isx_protocol::id::{NodeId, RequestId, ShardId};
use isx_protocol::op::{Goal, OpAction, OpState, OpView, Pace};
use isx_protocol::request::Request;
use isx_protocol::shard_map::ShardDescriptor;

/// Verbs on copies, for experts.
#[derive(Debug, Clone, Subcommand)]
pub enum ReplicaCommand {
    /// Add a replica to a shard
    #[command(
        after_help = "isx removes replicas beyond the shard's set number after the cooldown. For a lasting change, use `isxctl shard move` or `isxctl shard set-replicas`."
    )]
    Add {
        /// Shard id
        shard: ShardId,
        /// Node for the replica
        #[arg(long, value_name = "NODE")]
        on: String,
        #[command(flatten)]
        start: OpStart,
    },
    /// Speed up a learner's promotion to voter by resuming its operation at the fast pace
    #[command(
        after_help = "The operation that adds a learner also promotes it, but only after it has caught up: a lagging voter would delay commits."
    )]
    Promote {
        /// Shard id
        shard: ShardId,
        /// Node that holds the learner
        #[arg(long, value_name = "NODE")]
        on: String,
    },
    /// Remove a replica from a shard
    Remove {
        /// Shard id
        shard: ShardId,
        /// Node for the replica
        #[arg(long, value_name = "NODE")]
        from: String,
        #[command(flatten)]
        start: OpStart,
    },
}

pub(crate) async fn run(env: &Environment, command: ReplicaCommand) -> Ended {
    let cluster = Cluster::ask(env).await?;
    let client = env.connect().await?;
    let because = |start: &OpStart| {
        if start.because.is_empty() && start.is_meant() {
            let text = "an expert's verb needs a reason for those who come later: --because TEXT";
            return Err(CtlError::new(exit::CONSENT, text));
        }
        Ok(())
    };
    let node = |name: &str| find_node(&cluster, name).map(|info| info.id);
    match command {
        ReplicaCommand::Add { shard, on, start } => {
            because(&start)?;
            run_op(env, &client, Goal::AddReplica { shard, to: node(&on)? }, &start, None).await
        }
        ReplicaCommand::Promote { shard, on } => promote(env, &client, &cluster, shard, node(&on)?).await,
        ReplicaCommand::Remove { shard, from, start } => {
            because(&start)?;
            let goal = Goal::RemoveReplica {
                shard,
                from: node(&from)?,
            };
            run_op(env, &client, goal, &start, None).await
        }
    }
}

async fn promote(env: &Environment, client: &Client, cluster: &Cluster, id: ShardId, node: NodeId) -> Ended {
    let (shard, under_way) = (find_shard(cluster, id)?, ops(client, false).await?);
    if shard.replica_on(node).is_some_and(|replica| replica.role.votes()) {
        cluster.warn_of_old_settings(env);
        let warning = excess(cluster, shard).unwrap_or_default();
        return env.print(&format!(
            "nothing to change: the copy of {id} on {node} votes\n{warning}"
        ));
    }
    let adds_it = |shown: &&OpView| match shown.op.goal {
        Goal::AddReplica { shard, to } | Goal::Move { shard, to, .. } => (shard, to) == (id, node),
        _ => {
            shard.replica_on(node).is_some()
                && shown
                    .steps
                    .iter()
                    .any(|step| step.split([' ', ':']).any(|word| word == id.to_string()))
        }
    };
    let Some(OpView { op, .. }) = under_way.iter().find(adds_it) else {
        let text = format!("no operation adds a copy of {id} on {node}");
        return Err(CtlError::new(exit::NOT_FOUND, text).next(command!(
            "isxctl replica add {} --on {} --because TEXT",
            id,
            node
        )));
    };
    let resume = (op.state == OpState::Paused).then_some(OpAction::Resume);
    for action in resume.into_iter().chain([OpAction::SetPace(Pace::Fast)]) {
        ask(
            client,
            Request::ControlOp {
                op: op.id,
                action,
                id: RequestId::random(),
                dry_run: false,
            },
        )
        .await?;
    }
    match env.global.dry_run {
        true => env.print(&format!("{}  {}  would go on at the fast pace\n", op.id, op.goal)),
        false => watch(env, client, op.id, None, true, None).await,
    }
}

/// A warning if the shard has more voters than it is set to.
fn excess(cluster: &Cluster, shard: &ShardDescriptor) -> Option<String> {
    let service = cluster.services.find(shard.range.service()).ok()?;
    let wanted = cluster.policy.replicas_of(shard).unwrap_or(service.replicas);
    let has = shard.replicas.iter().filter(|replica| replica.role.votes()).count();
    (has > wanted as usize).then(|| {
        format!(
            "{} is set to {wanted} replicas, not {has}: isx will remove the excess; use `isxctl shard move` or \
             `isxctl shard set-replicas` for a lasting change\n",
            shard.id
        )
    })
}
