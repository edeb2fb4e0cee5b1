//! `isxctl upgrade`: restarts the nodes on another version, then raises the feature level.
//!
//! An older directory cannot store a new kind of operation. So isxctl drives the upgrade, and derives its progress from the nodes'
//! versions and drains. `isxctl node restart` is the same rollout without a target version.
mod baseline;
mod finalize;
mod plan;
mod progress;
mod restart;
mod rolling;
mod status;
mod survey;
#[cfg(test)]
mod tests;
mod version;
mod wait;

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::args::span;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use isx_protocol::op::OpBlocker;
use isx_protocol::shard_map::NodeInfo;
pub(crate) use rolling::restart;
use version::Version;

/// The verbs of `isxctl upgrade`.
#[derive(Debug, Clone, Subcommand)]
#[non_exhaustive]
pub enum UpgradeCommand {
    /// Show each node's version and feature level
    Status,
    /// Show which nodes `upgrade run` would restart, in order
    Plan(Selection),
    /// Drain and restart one node at a time; run it again to resume
    #[command(
        before_help = "Examples:\n  isxctl upgrade run --restart-with 'ssh \"$NODE_HOST\" sudo systemctl restart isxd'\n  \
                       isxctl upgrade run --node n2 --to 0.1.0 --restart-with ./downgrade.sh",
        after_help = "The command runs on this machine, in sh, without a terminal. It must restart one node on the wanted version and \
                      exit with 0. The variables NODE_NAME, NODE_HOST, NODE_ADDRESS and NODE_ZONE identify the node."
    )]
    Run(RunArgs),
    /// Raise the feature level; older versions can then no longer run in the cluster
    Finalize {
        /// Stop watching after this long and exit with 8; the nodes continue
        #[arg(long, value_parser = span, default_value = "10m", value_name = "SPAN")]
        wait_for: Duration,
    },
}

/// Which nodes to restart, and on which version.
#[derive(Debug, Clone, Default, Args)]
pub struct Selection {
    /// Version that the nodes must run afterwards; defaults to the version of isxctl
    #[arg(long, value_name = "VERSION")]
    to: Option<Version>,
    /// Restart only this node (repeatable)
    #[arg(long = "node", value_name = "NODE")]
    nodes: Vec<String>,
}

/// The arguments of `isxctl upgrade run`.
#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    rollout: RolloutArgs,
}

/// The arguments of `isxctl node restart`.
#[derive(Debug, Clone, Args)]
pub struct RestartArgs {
    /// Node names or ids
    #[arg(required_unless_present = "all")]
    nodes: Vec<String>,
    /// Restart every node
    #[arg(long, conflicts_with = "nodes")]
    all: bool,
    /// Also restart the nodes that an unfinished run has already restarted
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    rollout: RolloutArgs,
}

#[derive(Debug, Clone, Args)]
struct RolloutArgs {
    /// Shell command that restarts one node
    #[arg(long, value_name = "COMMAND", value_parser = not_blank)]
    restart_with: String,
    /// Accept that shards with fewer than three replicas are unavailable during a restart
    #[arg(long)]
    allow_downtime: bool,
    /// Time limit for each step of a node, such as the drain or the command
    #[arg(long, value_parser = span, default_value = "10m", value_name = "SPAN")]
    step_timeout: Duration,
    /// How long a new health finding may last after a restart before the run stops
    #[arg(long, value_parser = span, default_value = "30s", value_name = "SPAN")]
    grace: Duration,
}

fn not_blank(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        "" => Err("the command is empty"),
        _ => Ok(text.to_owned()),
    }
}

pub(crate) async fn run(env: &Environment, command: UpgradeCommand) -> Ended {
    match command {
        UpgradeCommand::Status => status::run(env).await,
        UpgradeCommand::Plan(selection) => plan::run(env, &selection).await,
        UpgradeCommand::Run(args) => rolling::upgrade(env, &args).await,
        UpgradeCommand::Finalize { wait_for } => finalize::run(env, wait_for).await,
    }
}

fn blocker(code: &str, object: &str, text: String, next: impl Into<String>) -> OpBlocker {
    OpBlocker {
        code: code.to_owned(),
        object: object.to_owned(),
        text,
        next: next.into(),
        since_ms: None,
    }
}

fn node_down(node: &NodeInfo) -> OpBlocker {
    let text = format!("{} does not answer: start it, or remove it from the cluster", node.name);
    blocker("NODE_DOWN", &node.name, text, "isxctl health NODE_DOWN")
}

/// Fails if there is a blocker.
fn refuse(exit: u8, message: &str, blockers: impl IntoIterator<Item = OpBlocker>) -> Result<(), CtlError> {
    let mut error = CtlError::new(exit, message);
    error.blockers = blockers.into_iter().collect();
    error.next = error
        .blockers
        .iter()
        .flat_map(|blocker| blocker.next.lines())
        .map(str::to_owned)
        .collect();
    error.next.dedup();
    if error.blockers.is_empty() { Ok(()) } else { Err(error) }
}
