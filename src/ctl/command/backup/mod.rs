//! `isxctl backup`.
mod create;
mod follow;
mod forget;
mod prune;
mod rekey;
pub(super) mod report;
mod set;
mod verify;
mod view;

use clap::Subcommand;

use self::report::report;
use crate::backup::Origin;
use crate::command::restore::source;
use crate::environment::{Ended, Environment};
use isx_protocol::backup::BackupCommand as Reported;

pub(super) use self::view::{heading, warn_if_misdated};

/// Verbs on backups.
#[derive(Debug, Clone, Subcommand)]
pub enum BackupCommand {
    /// Back up the cluster while it serves
    Create(create::CreateArgs),
    /// List the backups at a destination, and the times to which it can restore
    List(Origin),
    /// Show the services in a backup
    Show {
        /// Backup id; defaults to the newest
        id: Option<String>,
        #[command(flatten)]
        origin: Origin,
        /// Show a continuous backup as of a time (2027-01-03T09:10:00Z), a span ago (15m), or `latest`
        #[arg(long, value_name = "TIME|SPAN", conflicts_with = "id", value_parser = source::parse_at)]
        at: Option<source::At>,
        /// Show a backup of this cluster, if the destination has several
        #[arg(long, value_name = "ID")]
        cluster: Option<String>,
        /// Print this service's schema instead, for `schema apply`
        #[arg(long, value_name = "SERVICE")]
        schema: Option<String>,
    },
    /// Read a whole backup and check it, without a cluster
    Verify {
        /// Backup id; defaults to the newest
        id: Option<String>,
        #[command(flatten)]
        origin: Origin,
    },
    /// Delete old backups, and the chunks that no backup uses
    Prune(prune::PruneArgs),
    /// Set the age at which the cluster reports that its backup is overdue
    Set(set::SetArgs),
    /// Stop reporting the failures of a destination that is no longer used
    Forget {
        /// The destination, as it was passed to --to
        #[arg(value_name = "DEST")]
        destination: String,
    },
    /// Back up every change within seconds, until stopped
    Follow(follow::FollowArgs),
    /// Turn continuous backup off, so that the shards stop recording their changes
    Unfollow,
    /// Change the key of an encrypted destination
    Rekey(rekey::RekeyArgs),
}

pub(crate) async fn run(env: &Environment, command: BackupCommand) -> Ended {
    match command {
        BackupCommand::Create(args) if !args.lost.is_empty() => create::save_what_is_left(env, &args).await,
        BackupCommand::Create(args) => {
            let ended = create::run(env, &args).await;
            report(env, Reported::Create, &args.destination.to, &ended).await;
            ended
        }
        BackupCommand::List(origin) => view::list(env, &origin.open(env).await?).await,
        BackupCommand::Show {
            id,
            origin,
            at,
            cluster,
            schema,
        } => {
            let (repository, cluster) = (origin.open(env).await?, cluster.as_deref());
            let is_named = |source: &str| cluster.is_none_or(|named| named == source);
            let manifest = source::named(env, &repository, (id.as_deref(), at), schema.as_slice(), is_named).await?;
            source::check_named(&repository, &manifest.cluster, cluster)?;
            match schema {
                Some(service) => view::schema(env, &manifest, &service),
                None => view::show(env, &manifest),
            }
        }
        BackupCommand::Verify { id, origin } => {
            let ended = async { verify::run(env, &origin.open(env).await?, id.as_deref()).await }.await;
            // An older backup that is damaged, or a mistyped id, says nothing about the newest.
            if id.is_none() {
                report(env, Reported::Verify, &origin.from, &ended).await;
            }
            ended
        }
        BackupCommand::Prune(args) => {
            let ended = prune::run(env, &args).await;
            if args.backup.is_empty() {
                report(env, Reported::Prune, &args.origin.from, &ended).await;
            }
            ended
        }
        BackupCommand::Rekey(args) => rekey::run(env, &args).await,
        BackupCommand::Set(args) => set::run(env, &args).await,
        BackupCommand::Forget { destination } => forget::run(env, &destination).await,
        BackupCommand::Follow(args) => report::following(env, Box::pin(follow::run(env, &args))).await,
        BackupCommand::Unfollow => follow::unfollow(env).await,
    }
}
