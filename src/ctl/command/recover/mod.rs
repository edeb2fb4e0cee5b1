//! `isxctl recover`: brings back the shards that have lost their majority, in place or in a new cluster.
mod elsewhere;
mod fallback;
pub(super) mod in_place;
mod report;
mod sources;
mod survivors;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::backup::Access;
use crate::environment::{Ended, Environment};

/// Verbs of a recovery.
#[derive(Debug, Clone, Subcommand)]
pub enum RecoverCommand {
    /// Report what the survivors hold and what may be lost
    Plan(Inputs),
    /// Save what is left as a backup, and load it: in place with --lost, or else into the new, empty cluster of the context
    Run {
        #[command(flatten)]
        inputs: Inputs,
        /// Where to save the recovered backup; defaults to --from
        #[arg(long, value_name = "DEST", required_unless_present = "from")]
        to: Option<String>,
        /// Leave key ranges empty that neither a survivor nor the backup has
        #[arg(long)]
        allow_gaps: bool,
    },
}

#[derive(Debug, Clone, Args)]
pub struct Inputs {
    /// For each stopped survivor: its data directory, its isxd.toml, or a file from `isxd inspect --salvage`
    #[arg(required_unless_present = "lost", value_name = "SURVIVOR")]
    survivors: Vec<PathBuf>,
    /// Recover in place from the loss of these nodes, while all others keep running (comma-separated)
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with = "survivors")]
    lost: Vec<String>,
    /// Backups of the damaged cluster, for ranges that no survivor has
    #[arg(long, value_name = "DEST")]
    from: Option<String>,
    /// Backup id; defaults to the newest, with the continuous backup after it
    #[arg(long, value_name = "ID", requires = "from")]
    backup: Option<String>,
    #[command(flatten)]
    access: Access,
}

pub(crate) async fn run(env: &Environment, command: RecoverCommand) -> Ended {
    let (inputs, to, allow_gaps) = match &command {
        RecoverCommand::Plan(inputs) => (inputs, None, true),
        RecoverCommand::Run { inputs, to, allow_gaps } => {
            (inputs, to.as_deref().or(inputs.from.as_deref()), *allow_gaps)
        }
    };
    match inputs.lost.is_empty() {
        true => elsewhere::run(env, inputs, to, allow_gaps).await,
        false => in_place::run(env, inputs, to, allow_gaps).await,
    }
}
