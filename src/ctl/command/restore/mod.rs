//! `isxctl restore`: a whole backup into an empty cluster, or documents into a live one.
pub(super) mod document;
pub(super) mod documents;
pub(super) mod exact;
mod parents;
pub(super) mod remaining;
pub(super) mod source;

use crate::exit;
use clap::{Args, Subcommand};
use isx_protocol::erasure::Erasure;
use isx_state::backup::manifest::Manifest;

use super::backup::warn_if_misdated;

use crate::backup::{Link, Origin};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;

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
    /// Backup id; defaults to the newest, and for a whole cluster to the latest second of a continuous backup
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Restore a continuous backup as of a time (2027-01-03T09:10:00Z), a span ago (15m), or `latest`
    #[arg(long, value_name = "TIME|SPAN", conflicts_with = "backup", value_parser = source::parse_at)]
    at: Option<source::At>,
    /// Use the backups of this cluster, if the destination has several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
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
    /// Also restore entities that have exchanged messages or reserved since the backup; those effects stay
    #[arg(long)]
    force: bool,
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
    let check_cluster = async |manifest: &Manifest| {
        let named = args
            .cluster
            .as_deref()
            .or(args.backup.is_some().then_some(&manifest.cluster));
        source::check_cluster(
            env,
            &repository,
            (&manifest.cluster, manifest.cut_ms),
            (named, &cluster),
        )
        .await
    };
    // A span ago is another time when the command is repeated.
    let pin_time = |mut error: CtlError, manifest: &Manifest| {
        if matches!(args.at, Some(source::At::Ago(_))) {
            let name = env.protected().ok().flatten().unwrap_or_default();
            let repeats = [
                (&[][..], &[][..]),
                (&["--no-input"], &["--yes"]),
                (&["--no-input", "--yes", "--confirm="], &["--confirm", &name]),
            ];
            for (without, with) in repeats {
                if let Some(next) = error.next.iter_mut().find(|next| **next == env.again(without, with)) {
                    *next = env.again(
                        &[without, &["--at="]].concat(),
                        &[&["--backup", &manifest.id], with].concat(),
                    );
                }
            }
        }
        error
    };
    let ended = if args.selection.only_missing || !args.selection.service.is_empty() {
        let mut manifest = source::for_documents(env, &repository, &args, &cluster).await?;
        if manifest.cluster != cluster && args.cluster.is_none() && args.backup.is_none() {
            let text = format!(
                "{} has no such backup of this cluster, {cluster}; its newest belongs to cluster {}; nothing was changed",
                repository.name, manifest.cluster
            );
            return Err(CtlError::new(exit::REFUSED, text).next(env.again(&[], &["--cluster", &manifest.cluster])));
        }
        check_cluster(&manifest).await?;
        let mut erasures = link.erasures(0).await?;
        if manifest.cluster != cluster {
            erasures.extend(repository.erasures(&manifest.cluster).await?);
        }
        let services = &args.selection.service;
        let is_selected = |erasure: &Erasure| services.is_empty() || services.contains(&erasure.service);
        let erased = repository
            .leave_out(&mut manifest, &Vec::from_iter(erasures.into_iter().filter(is_selected)))
            .await?;
        exact::erased_note(&erased).inspect(|note| env.say_in_any_format(note));
        warn_if_misdated(env, &manifest);
        documents::run(
            env,
            (&link, &target),
            (&repository, &manifest),
            &args.selection,
            is_plan,
        )
        .await
        .map_err(|error| pin_time(error, &manifest))
    } else {
        let mut manifest = source::for_cluster(env, &repository, &args, (&target, &cluster)).await?;
        if !manifest.is_cut() {
            let Manifest { cluster, catalog, .. } = &mut manifest;
            repository.take_newest_credentials(cluster, catalog).await?;
        }
        check_cluster(&manifest).await?;
        warn_if_misdated(env, &manifest);
        exact::run(env, (&link, &target), (&repository, &manifest), is_plan)
            .await
            .map_err(|error| pin_time(error, &manifest))
    };
    link.client.close().await;
    ended
}
