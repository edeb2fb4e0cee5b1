//! `isxctl restore`: a whole backup into an empty cluster, or documents into a live one.
mod document;
mod documents;
pub(super) mod exact;
mod timers;

use clap::{Args, Subcommand};

use super::backup::warn_if_misdated;
use isx_protocol::backup::RestorePhase;

use crate::backup::{Link, Origin};
use crate::environment::{Ended, Environment};

/// Verbs of a restore.
#[derive(Debug, Clone, Subcommand)]
pub enum RestoreCommand {
    /// Show what a restore would change
    Plan(RestoreArgs),
    /// Restore a whole backup into an empty cluster, or selected documents into a live one
    Run(RestoreArgs),
}

#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    origin: Origin,
    /// Backup id; defaults to the newest
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, Clone, Args)]
struct Selection {
    /// Restore this service's documents into the live cluster; can be repeated
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// Restore only this key; can be repeated
    #[arg(long, requires = "service", conflicts_with = "prefix")]
    key: Vec<String>,
    /// Restore only keys with this prefix
    #[arg(long, requires = "service")]
    prefix: Option<String>,
    /// Restore only entities that do not exist now; without --service, in all services
    #[arg(long)]
    only_missing: bool,
    /// Write into this service instead, and create it if necessary
    #[arg(long = "as", value_name = "SERVICE", requires = "service")]
    target: Option<String>,
}

pub(crate) async fn run(env: &Environment, command: RestoreCommand) -> Ended {
    let (args, is_plan) = match command {
        RestoreCommand::Plan(args) => (args, true),
        RestoreCommand::Run(args) => (args, env.global.dry_run),
    };
    let (link, target) = Link::connect(env).await?;
    let (repository, cluster) = (args.origin.open(env).await?, link.client.cluster().to_string());
    let ended = if args.selection.only_missing || !args.selection.service.is_empty() {
        let manifest = repository
            .choose(args.backup.as_deref(), |manifest| manifest.cluster == cluster)
            .await?;
        warn_if_misdated(env, &manifest);
        documents::run(
            env,
            (&link, &target),
            (&repository, &manifest),
            &args.selection,
            is_plan,
        )
        .await
    } else {
        // A repeated command continues its restore, even if a newer backup has arrived.
        let ids = repository.ids().await?;
        let unfinished = target
            .restore
            .as_ref()
            .filter(|earlier| earlier.phase != RestorePhase::Done && ids.contains(&earlier.backup));
        let id = args
            .backup
            .as_deref()
            .or(unfinished.map(|earlier| earlier.backup.as_str()));
        let manifest = repository.choose(id, |manifest| manifest.cluster != cluster).await?;
        warn_if_misdated(env, &manifest);
        exact::run(env, (&link, &target), (&repository, &manifest), is_plan).await
    };
    link.client.close().await;
    ended
}
