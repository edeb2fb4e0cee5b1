//! Nodes.
mod add;
mod change;
mod restart;
pub(crate) mod view;

use clap::Subcommand;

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
    /// Verbs that change nodes.
    #[command(flatten)]
    Verb(NodeVerb),
}

pub(crate) async fn run(env: &Environment, command: NodeCommand) -> Ended {
    match command {
        NodeCommand::List(wanted) => list_nodes(env, &Cluster::ask(env).await?, &wanted),
        NodeCommand::Show { node } => show_node(env, &Cluster::ask(env).await?, &node),
        NodeCommand::Verb(verb) => change::run(env, verb).await,
    }
}
