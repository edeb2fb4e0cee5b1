//! Clusters: new ones, and the settings of the one there is.
pub(crate) mod first;
mod init;
pub(crate) mod set;

pub(super) use self::init::authority_in;

use clap::Subcommand;

use crate::environment::{Ended, Environment};
use init::InitArgs;
use set::SettingArgs;

/// Verbs on clusters.
#[derive(Debug, Clone, Subcommand)]
pub enum ClusterCommand {
    /// Generate the CA, certificates, node configurations and admin identity of a new cluster
    Init(InitArgs),
    /// Show cluster settings
    Show,
    /// Change cluster settings, effective immediately
    Set(SettingArgs),
}

pub(crate) async fn run(env: &Environment, command: ClusterCommand) -> Ended {
    match command {
        ClusterCommand::Init(args) => init::init(env, args),
        ClusterCommand::Show => set::show_settings(env).await,
        ClusterCommand::Set(change) => set::change_settings(env, &change).await,
    }
}
