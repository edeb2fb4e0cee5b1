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
    /// All nodes
    #[command(after_help = "Columns:
  MEMBERSHIP  pending, joining, active or leaving; then draining, drained or maintenance
  HEALTH      up; suspect: silent for less than 5 s; down
  LEADERS     shards that it leads
  REPLICAS    copies of shards that it holds
  DISK        how full the file system of its data is
  LOAD        requests per second for the shards that it leads
  CERT        days until its certificate ends
  SEEN        when any node last heard from it")]
    List(Wanted),
    /// One node, with its shards and counters
    Show {
        /// Its name or id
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
