//! `isxctl standby`: keeps an empty cluster at the latest second of a continuous backup, and promotes it.
mod abort;
mod feed;
mod follow;
mod handover;
mod promote;

use clap::Subcommand;

pub(super) use self::feed::patiently;

use crate::environment::{Ended, Environment};

/// Verbs of a standby.
#[derive(Debug, Clone, Subcommand)]
#[non_exhaustive]
pub enum StandbyCommand {
    /// Load a continuous backup into this cluster, and keep applying its changes until stopped
    Follow(follow::FollowArgs),
    /// Apply the last changes, and let the standby serve
    Promote(promote::PromoteArgs),
    /// Let a retired cluster serve again, if its successor will not
    Abort(abort::AbortArgs),
}

pub(crate) async fn run(env: &Environment, command: StandbyCommand) -> Ended {
    match command {
        StandbyCommand::Follow(args) => super::backup::report::following(env, Box::pin(follow::run(env, &args))).await,
        StandbyCommand::Abort(args) => abort::run(env, &args).await,
        StandbyCommand::Promote(args) => promote::run(env, &args).await,
    }
}
