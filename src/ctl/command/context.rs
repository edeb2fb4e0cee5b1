//! Known clusters.
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use tokio::time::timeout;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::gateway;
use crate::render::shell::command;
use crate::render::table::{Format, Listing};
use isx_client::context::{Context, Contexts};
use isx_client::{Client, ConnectOptions, STATUS_LIMIT};

/// Verbs on contexts.
#[derive(Debug, Clone, Subcommand)]
pub enum ContextCommand {
    /// List contexts
    List,
    /// Show a context's connection settings
    Show {
        /// Context name; defaults to --context or the current context
        name: Option<String>,
    },
    /// Set the current context
    Use {
        /// Context name
        name: String,
    },
    /// Add a context, after checking that a node responds
    #[command(
        before_help = "Example:\n  isxctl context add prod --endpoint 10.0.0.1:7401 --ca ca.pem --certificate ada.pem --key ada.key --protect"
    )]
    Add {
        /// Context name
        name: String,
        /// CA certificate file
        #[arg(long, value_name = "FILE")]
        ca: PathBuf,
        /// Client certificate file
        #[arg(long, value_name = "FILE")]
        certificate: PathBuf,
        /// Client private key file
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// Require the context name at every confirmation prompt
        #[arg(long)]
        protect: bool,
    },
    /// Update a context's node addresses and protection
    #[command(before_help = "Examples:\n  isxctl context refresh\n  isxctl context refresh prod --protect")]
    Refresh {
        /// Context name; defaults to --context or the current context
        name: Option<String>,
        /// Require the context name at every confirmation prompt; `--protect=false` turns this off
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        protect: Option<bool>,
    },
    /// Remove a context; the cluster and your certificate files are kept
    Rm {
        /// Context name
        name: String,
    },
}

pub(crate) async fn run(env: &Environment, command: ContextCommand) -> Ended {
    let path = Contexts::path(|variable| std::env::var(variable).ok())?;
    let contexts = Contexts::read(&path)?;
    match command {
        ContextCommand::List => {
            let is_current = |name: &String| contexts.current.as_ref() == Some(name);
            let listing = Listing::new("isx.context.list/1")
                .column("NAME", "name", |(name, _): &(&String, &Context)| name.to_string())
                .column("CURRENT", "current", |(name, _)| {
                    (if is_current(name) { "yes" } else { "no" }.to_owned(), is_current(name))
                })
                .column("PROTECTED", "protected", |(name, _)| {
                    let is_protected = contexts.protected.contains(*name);
                    (if is_protected { "yes" } else { "no" }.to_owned(), is_protected)
                })
                .column("ENDPOINTS", "endpoints", |(_, context)| {
                    (context.endpoints.join(","), context.endpoints.clone())
                })
                .with(&contexts.contexts);
            env.print_listing(&listing)
        }
        ContextCommand::Show { name } => {
            let (name, context) = env.context(name.as_deref())?;
            if env.format() == Format::Name {
                return env.print_name(&name);
            }
            let (http, gateways) = gateways_of(&context, Contexts::gateways(&path, &name)).await;
            let value = json!({
                "schema": "isx.context/1", "name": name, "file": path, "endpoints": context.endpoints,
                "cluster": context.cluster.map(|id| id.to_string()), "http": http, "ca": context.ca,
                "certificate": context.certificate, "key": context.key,
                "protected": contexts.protected.contains(&name), "gateways": gateways,
            });
            env.print_json(&value)
        }
        ContextCommand::Use { name } => {
            contexts.find(Some(&name), &path)?;
            if !env.changes_here() {
                return env.print(&format!("{name} can be current\n"));
            }
            Contexts::update(&path, |contexts| contexts.current = Some(name.clone()))?;
            env.print(&format!("{name} is current\n"))
        }
        ContextCommand::Add {
            name,
            ca,
            certificate,
            key,
            protect,
        } => {
            let is_there = || {
                let text = format!("there is a context `{name}` already");
                CtlError::new(exit::REFUSED, text).next(command!("isxctl context rm {}", name))
            };
            if contexts.contexts.contains_key(&name) {
                return Err(is_there());
            }
            let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
            let context = Context {
                cluster: None,
                endpoints: env.global.endpoint.iter().map(ToString::to_string).collect(),
                ca: absolute(ca),
                certificate: absolute(certificate),
                key: absolute(key),
            };
            let (context, gateways) = learnt(context, Vec::new()).await?;
            if !env.changes_here() {
                return env.print(&format!("{name} can be added\n"));
            }
            let add = |contexts: &mut Contexts| {
                // Another program may have been faster while the cluster was asked.
                let is_new = !contexts.contexts.contains_key(&name);
                if is_new {
                    contexts.current.get_or_insert_with(|| name.clone());
                    contexts.contexts.insert(name.clone(), context);
                    if protect {
                        contexts.protected.insert(name.clone());
                    }
                }
                is_new
            };
            if !Contexts::update(&path, add)? {
                return Err(is_there());
            }
            Contexts::set_gateways(&path, &name, gateways)?;
            env.print(&command!("{} is added\nnext  isxctl --context {} status\n", name, name))
        }
        ContextCommand::Refresh { name, protect } => {
            let (name, found) = env.context(name.as_deref())?;
            if protect == Some(false) && contexts.protected.contains(&name) {
                env.type_name(&format!("end the protection of {name}"), &name)?;
            }
            let (Context { endpoints, .. }, gateways) = learnt(found, Contexts::gateways(&path, &name)).await?;
            let count = endpoints.len();
            if !env.changes_here() {
                return env.print(&format!("{name}   {count} addresses: {}\n", endpoints.join(", ")));
            }
            let change = |contexts: &mut Contexts| {
                if let Some(context) = contexts.contexts.get_mut(&name) {
                    context.endpoints = endpoints;
                }
                match protect {
                    Some(true) => _ = contexts.protected.insert(name.clone()),
                    Some(false) => _ = contexts.protected.remove(&name),
                    None => {}
                }
                contexts.protected.contains(&name)
            };
            let is_protected = Contexts::update(&path, change)?;
            Contexts::set_gateways(&path, &name, gateways)?;
            let protected = if is_protected { ", protected" } else { "" };
            env.print(&format!("{name}   {count} addresses{protected}\n"))
        }
        ContextCommand::Rm { name } => {
            contexts.find(Some(&name), &path)?;
            let what = format!("remove the context {name}");
            match contexts.protected.contains(&name) {
                true => env.type_name(&what, &name)?,
                false => env.consent_here(&what)?,
            }
            if !env.changes_here() {
                return env.print(&format!("{name} can be removed\n"));
            }
            let remove = |contexts: &mut Contexts| {
                contexts.contexts.remove(&name);
                contexts.protected.remove(&name);
                contexts.current.take_if(|current| *current == name);
            };
            Contexts::update(&path, remove)?;
            Contexts::set_gateways(&path, &name, Vec::new())?;
            env.print(&format!("{name} is removed\n"))
        }
    }
}

/// A context is shown also while its cluster is down.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// The base address of a gateway that is up now, and those of all gateways.
async fn gateways_of(context: &Context, known: Vec<String>) -> (Option<String>, Vec<String>) {
    let Ok(Ok(client)) = timeout(GATEWAY_TIMEOUT, Client::connect(context.clone().into())).await else {
        return (None, known);
    };
    let first = async {
        let found = timeout(GATEWAY_TIMEOUT, gateway::find(&client, client.cached_map().nodes)).await;
        found.ok()?.ok()??.urls.into_iter().next()
    };
    tokio::join!(first, gateway::list(&client, known, GATEWAY_TIMEOUT))
}

/// The context with what its cluster says: which one it is, and where its nodes and gateways are.
async fn learnt(mut context: Context, gateways: Vec<String>) -> Result<(Context, Vec<String>), CtlError> {
    let client = Client::connect(ConnectOptions::from(context.clone())).await?;
    let map = client.map().await?;
    context.cluster = Some(client.cluster());
    let gateways = gateway::list(&client, gateways, STATUS_LIMIT).await;
    client.close().await;
    context.learn(&map.nodes);
    Ok((context, gateways))
}
