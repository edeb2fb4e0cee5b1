//! `cluster init`: the files of a new cluster.
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use crate::command::cluster::first::{FirstCuts, Validities, services};
use crate::dev::{NewCluster, NewNode};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::shell::command;
use crate::render::text::counted;
use crate::{dev, exit};
use isx_client::context::Contexts;
use isx_protocol::id::ClusterId;
use isx_protocol::member::{check_label, is_loopback};
use isx_protocol::shard_map::{check_copies, check_first_copies, usual_copies};
use isx_security::ca::Authority;
use isx_security::constraints::{Permitted, host_of, permits};

/// What a new cluster is.
#[derive(Debug, Clone, Args)]
pub struct InitArgs {
    /// Cluster name
    #[arg(long)]
    pub name: String,
    /// Founding nodes, as NAME=HOST:PORT or NAME=HOST:PORT@ZONE (repeatable or comma-separated)
    #[arg(long, required = true, value_delimiter = ',', value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Replicas per shard: 1, 3, 5 or 7; defaults to 3, limited by the number of nodes
    #[arg(long, value_name = "COUNT")]
    pub replicas: Option<u32>,
    /// Nodes that hold the CA key and sign certificates; defaults to the first two
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub signers: Vec<String>,
    /// Also let the CA name hosts in this domain or network, for nodes that join later (repeatable)
    #[arg(long, value_name = "DOMAIN|CIDR", value_delimiter = ',')]
    pub permit: Vec<Permitted>,
    /// Use the CA of another cluster, so that its applications keep their certificates; DIR holds ca.pem and ca.key
    #[arg(long, value_name = "DIR", conflicts_with = "permit")]
    pub ca: Option<PathBuf>,
    /// Run the HTTP gateway and the console on this TCP port; nodes that join later inherit it
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..65_000))]
    pub http_port: Option<u16>,
    /// Output directory
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// How its services are cut.
    #[command(flatten)]
    pub cuts: FirstCuts,
    /// How long its certificates live.
    #[command(flatten)]
    pub validities: Validities,
}

/// The CA whose files `cluster init` or `cert rotate-ca` has written into this directory.
pub(crate) fn authority_in(directory: &Path) -> Result<Authority, CtlError> {
    let authority = crate::command::cert::authority(&directory.join("ca.pem"), &directory.join("ca.key"), None);
    let authority = authority.map_err(|mut error| {
        error.message += &format!(
            "; `{}` must be the output of `cluster init`, or of the last `cert rotate-ca`",
            directory.display()
        );
        error
    })?;
    // The output of a rotation also lists the retired CA, whose key may have leaked.
    Authority::load(&authority.certificate().pem(), &authority.key_pem())
        .map_err(|error| CtlError::from_error(exit::USAGE, &error))
}

pub(crate) fn init(env: &Environment, args: InitArgs) -> Ended {
    let InitArgs {
        name,
        nodes,
        replicas,
        signers,
        permit,
        ca,
        http_port,
        out,
        cuts,
        validities,
    } = args;
    let services = services(&cuts)?;
    let authority = ca.as_deref().map(authority_in).transpose()?;
    let mut list: Vec<NewNode> = Vec::new();
    for text in &nodes {
        let usage = || {
            CtlError::new(
                exit::USAGE,
                format!("--nodes takes NAME=HOST:PORT[@ZONE], not `{text}`"),
            )
        };
        list.push(NewNode::parse(text).ok_or_else(usage)?);
    }
    let signers = if signers.is_empty() {
        dev::usual_signers(&list)
    } else {
        signers
    };
    if let Some(unknown) = signers
        .iter()
        .find(|signer| !list.iter().any(|node| node.name == **signer))
    {
        let text = format!("--signers names `{unknown}`, which is not one of --nodes; nothing was made");
        return Err(CtlError::new(exit::USAGE, text));
    }
    check_label(&name).map_err(|why| CtlError::new(exit::USAGE, format!("--name: {why}")))?;
    let checked = replicas.map_or(Ok(()), check_copies);
    let replicas = replicas.unwrap_or(usual_copies(list.len()));
    checked
        .and_then(|()| check_first_copies(replicas, list.len()))
        .map_err(|why| CtlError::new(exit::USAGE, format!("--replicas: {why}")))?;
    dev::check(&out, &list, validities.lives())?;
    let [own, others]: [Vec<&NewNode>; 2] = {
        let (own, others) = list.iter().partition(|node| is_loopback(&node.address));
        [own, others]
    };
    if let (Some(own), Some(other)) = (own.first(), others.first()) {
        let (name, address) = (&own.name, &own.address);
        env.say(&format!(
            "warning: {name} is reached at {address} from its own host only, and {} is at {}",
            other.name, other.address
        ));
    }
    let is_named = |node: &&NewNode| {
        let permitted = authority.as_ref().map(|authority| &authority.certificate().permitted);
        permitted.is_none_or(|permitted| permits(permitted, &host_of(&node.address)))
    };
    if let Some(node) = list.iter().find(|node| !is_named(node)) {
        env.say_even_if_quiet(&format!(
            "warning: that CA cannot name the host of {} ({}), so HTTPS clients must call it isx.internal",
            node.name, node.address
        ));
    }
    if let Some(known) = dev::known_context(&name)? {
        let endpoints = known.endpoints.join(", ");
        env.consent(&format!(
            "replace the context `{name}`, the way to the cluster at {endpoints}, by that to the new cluster"
        ))?;
    }
    let is_made = env.changes_here();
    if is_made {
        let authority = authority.map_or_else(|| dev::new_authority(&name, &list, &permit), Ok)?;
        let authority = authority.with_lives(validities.lives());
        let new = NewCluster {
            id: ClusterId::random(),
            name: &name,
            nodes: &list,
            replicas,
            services: &services,
            signers: &signers,
            http_port,
        };
        let context = dev::init_under(&authority, &out, &new)?;
        dev::use_context(&name, context)?;
    }
    let file = Contexts::path(|variable| std::env::var(variable).ok())?;
    let [made, is] = if is_made {
        ["made", "is"]
    } else {
        ["would make", "would be"]
    };
    let mut text = format!(
        "{made} {} for {}; context `{name}` {is} current in {}\n",
        out.display(),
        counted(list.len(), "node"),
        file.display()
    );
    for node in &list {
        text += &format!(
            "  {0}/{1}/   goes to {1} ({2}):  sudo isxd install {1} && sudo systemctl enable --now isxd\n",
            out.display(),
            node.name,
            node.address
        );
    }
    // Whatever the environment names, the next command is about this cluster.
    let next = command!("isxctl --context {} status", name);
    if is_made {
        text += &format!(
            "hosts join at {}: the authority's key is there\nkeep ca.key and admin.key secret; another node takes over when \
             ca.key is copied beside its isxd.toml, `ca_key = \"ca.key\"` is added to its [tls], and it is restarted\nnext  \
             {next}\n",
            signers.join(" and ")
        );
    }
    let nodes = list.iter().map(|node| {
        json!({"node": node.name, "address": node.address, "zone": node.zone, "directory": out.join(&node.name)})
    });
    let document = json!({
        "schema": "isx.cluster.init/1", "context": name, "contexts": file, "directory": out, "signers": signers,
        "dryRun": !is_made, "items": nodes.collect::<Vec<_>>(), "next": is_made.then_some(next).into_iter().collect::<Vec<_>>(),
    });
    env.print_either(&document, &text)
}
