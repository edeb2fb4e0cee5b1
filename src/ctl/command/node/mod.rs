//! Nodes.
mod add;
mod change;
pub(super) mod restart;
pub(crate) mod view;

use clap::Subcommand;

use crate::command::upgrade::{self, RestartArgs};
use crate::environment::{Ended, Environment};
use crate::link::Cluster;
use change::NodeVerb;
use view::{Wanted, list_nodes, show_node};

/// Verbs on nodes.
#[derive(Debug, Clone, Subcommand)]
pub enum NodeCommand {
    /// List nodes
    #[command(after_help = "Columns:
  MEMBERSHIP  pending, joining, active or leaving; then draining, drained or maintenance
  HEALTH      up; suspect: unreachable for less than 5 s; down
  LEADERS     shards that it leads
  REPLICAS    replicas that it holds
  DISK        usage of the file system that holds its data
  LOAD        requests per second for the shards that it leads
  CERT        days until its certificate expires
  SEEN        when any node last heard from it")]
    List(Wanted),
    /// Show a node with its shards and counters
    Show {
        /// Node name or id
        node: String,
    },
    /// Drain and restart one node at a time; run it again to resume
    #[command(
        before_help = "Examples:\n  isxctl node restart --all --restart-with 'ssh \"$NODE_HOST\" sudo systemctl restart isxd'\n  \
                       isxctl node restart n2 --restart-with ./restart.sh",
        after_help = "The command runs on this machine, in sh, without a terminal. It must restart one node and exit with 0. The \
                      variables NODE_NAME, NODE_HOST, NODE_ADDRESS and NODE_ZONE identify the node."
    )]
    Restart(RestartArgs),
    /// Verbs that change nodes.
    #[command(flatten)]
    Verb(NodeVerb),
}

pub(crate) async fn run(env: &Environment, command: NodeCommand) -> Ended {
    match command {
        NodeCommand::List(wanted) => list_nodes(env, &Cluster::ask(env).await?, &wanted),
        NodeCommand::Show { node } => show_node(env, &Cluster::ask(env).await?, &node),
        NodeCommand::Restart(args) => upgrade::restart(env, &args).await,
        NodeCommand::Verb(verb) => change::run(env, verb).await,
    }
}
