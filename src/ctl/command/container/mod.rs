//! `isxctl container`: the entry point of the OCI image. It prepares an empty volume, and then runs isxd.
mod identity;
mod secret;
mod settings;
mod volume;

use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use self::identity::Identity;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::gateway;
use crate::{dev, exit};
use isx_client::Client;
use isx_security::constraints::Permitted;
use settings::Settings;
use volume::Volume;

const CLIENT_RENEWAL: Duration = Duration::from_secs(24 * 3_600);
const RETRY: Duration = Duration::from_millis(250);

/// The verbs of `isxctl container`.
#[derive(Debug, Clone, Subcommand)]
#[non_exhaustive]
pub enum ContainerCommand {
    /// Print a new secret, which all containers of one cluster mount
    #[command(before_help = "Examples:\n  isxctl container init --permit isx.example.org > isx.secret")]
    Init {
        /// Let certificates name hosts in this domain or network, for HTTP clients (repeatable)
        #[arg(long, value_name = "DOMAIN|CIDR", value_delimiter = ',')]
        permit: Vec<Permitted>,
    },
    /// Run this container's node; without ISX_PEERS, a one-node development cluster
    #[command(after_help = "Environment:
  ISX_PEERS      the founding nodes, comma-separated: [NAME=]HOST[:PORT][@ZONE]
  ISX_SECRET     the file from `isxctl container init`; default /run/secrets/isx
  ISX_NODE_NAME  this node's name; default: the first label of the host name

A node that is not in ISX_PEERS joins the cluster. ISX_NODE_ADVERTISE and ISX_NODE_ZONE give its address and zone.")]
    Run {
        /// Directory for the configuration, certificates and data
        #[arg(long, default_value = "/var/lib/isx")]
        dir: PathBuf,
    },
}

pub(crate) async fn run(env: &Environment, command: ContainerCommand) -> Ended {
    match command {
        ContainerCommand::Init { permit } => secret::print_new(env, &permit),
        ContainerCommand::Run { dir } => {
            let settings = Settings::read(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))?;
            run_node(env, &Volume::open(&dir, settings)?).await
        }
    }
}

/// Process 1 of a container ignores signals that have no handler.
async fn run_node(env: &Environment, volume: &Volume) -> Ended {
    let failed = |error| CtlError::new(exit::UNEXPECTED, format!("cannot run isxd: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut stop = async || tokio::select! { _ = terminate.recv() => (), _ = interrupt.recv() => (), };
    tokio::select! {
        prepared = volume.prepare(env) => prepared?,
        () = stop() => return Ok(exit::OK),
    }
    let identity = Identity::of(volume);
    if let Some(identity) = &identity {
        identity.check().await?;
    }
    let mut isxd = isxd()?;
    isxd.args(["run", "--config"])
        .arg(volume.config())
        .envs(volume.overrides());
    let mut child = isxd.spawn().map_err(failed)?;
    let pid = child.id().and_then(|id| Pid::from_raw(id as i32));
    let mut client = std::pin::pin!(maintain_client(env, volume));
    let mut peers = std::pin::pin!(async { Some(identity.as_ref()?.watch_peers().await) });
    loop {
        tokio::select! {
            Some(Err(error)) = &mut peers, if identity.is_some() => {
                _ = pid.map(|pid| kill_process(pid, Signal::TERM));
                child.wait().await.map_err(failed)?;
                return Err(error);
            }
            status = child.wait() => {
                let status = status.map_err(failed)?;
                return Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) as u8);
            }
            // The child is reaped only above, so its pid is still its own.
            () = stop() => { _ = pid.map(|pid| kill_process(pid, Signal::TERM)); }
            () = &mut client => (),
        }
    }
}

fn isxd() -> Result<Command, CtlError> {
    let mut command = Command::new(dev::daemon()?.get_program());
    command.kill_on_drop(true);
    Ok(command)
}

/// Keeps the admin's certificate on the volume valid, and prints how to connect. It never returns.
async fn maintain_client(env: &Environment, volume: &Volume) {
    let mut is_announced = false;
    loop {
        match volume.renew_client() {
            Ok(context) if !std::mem::replace(&mut is_announced, true) => {
                while announce(env, volume, Client::connect(context.clone().into()).await.ok())
                    .await
                    .is_none()
                {
                    tokio::time::sleep(RETRY).await;
                }
            }
            Ok(_) => (),
            Err(error) => env.say_even_if_quiet(&format!(
                "warning: cannot renew the admin's certificate: {}",
                error.message
            )),
        }
        tokio::time::sleep(CLIENT_RENEWAL).await;
    }
}

async fn announce(env: &Environment, volume: &Volume, client: Option<Client>) -> Option<()> {
    let (client, settings) = (client?, &volume.settings);
    let mut nodes = client.cached_map().nodes;
    nodes.retain(|node| node.name == settings.own.name);
    let found = gateway::find(&client, nodes).await;
    client.close().await;
    let found = found.ok()??;
    let (folder, url) = (volume.client(), settings.local_url());
    // Production logs are collected, so they get no login link.
    let console = match settings.is_development() {
        true => format!("\n  console   {url}/console?login={}", found.login),
        false => String::new(),
    };
    let kind = if settings.is_development() {
        "a one-node development cluster"
    } else {
        &settings.own.name
    };
    env.say(&format!(
        "{kind} is running{console}\n  \
         isxctl    podman exec CONTAINER isxctl status\n  \
         programs  podman cp CONTAINER:{} . && export ISX_CONFIG=\"$PWD/client/contexts.toml\"",
        folder.display()
    ));
    Some(())
}
