//! The cluster on this machine.
pub(super) mod data;
mod faults;
pub(crate) mod place;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::{Value, json};

use crate::args::Global;
use crate::command::cluster::first::{FirstCuts, Validities, services};
use crate::command::token::line::{join_line, signer_answers};
use crate::dev::readiness::{Readiness, start_and_wait};
use crate::dev::{DEV, DevError, LocalNode, NewService, Started};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::shell::{Typed, command};
use crate::render::table::Listing;
use crate::render::text::counted;
use crate::{dev, exit};
use faults::{ChaosArgs, TimeArgs};
use isx_client::{Client, ConnectOptions};
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::lanes::LANES_MAX;
use isx_protocol::request::Request;
use isx_protocol::shard_map::{Membership, NodeInfo, ShardDescriptor};
use isx_protocol::token::Allowed;
use place::{DevPlace, directory, lead};

/// Verbs on the local cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum DevCommand {
    /// Start the local cluster, one process per node on loopback
    Up {
        /// Number of nodes in a new cluster
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=32))]
        nodes: u32,
        /// Lanes of each node, one for each core that it is to use; restarts nodes that have another number
        #[arg(long, value_parser = lane_count)]
        lanes: Option<u32>,
        /// Delete the existing local cluster and its data first
        #[arg(long)]
        fresh: bool,
        /// Give a new cluster any free ports, and leave the usual ones to another
        #[arg(long)]
        random_ports: bool,
        /// Give a new cluster the CA of another one; DIR holds ca.pem and ca.key
        #[arg(long, value_name = "DIR")]
        ca: Option<std::path::PathBuf>,
        /// How the services of a new cluster are cut.
        #[command(flatten)]
        cuts: FirstCuts,
        /// How long the certificates of a new cluster live.
        #[command(flatten)]
        validities: Validities,
        /// Where its files are.
        #[command(flatten)]
        place: DevPlace,
    },
    /// Stop the local cluster and keep its data
    Down {
        /// Delete the data too
        #[arg(long)]
        wipe: bool,
        /// Where its files are.
        #[command(flatten)]
        place: DevPlace,
    },
    /// Show the local node processes
    Status {
        /// Where its files are.
        #[command(flatten)]
        place: DevPlace,
    },
    /// Kill a node's process to simulate a crash
    Kill {
        /// Node name
        node: String,
        /// Where its files are.
        #[command(flatten)]
        place: DevPlace,
    },
    /// Start a stopped node
    Start {
        /// Node name
        node: String,
        /// Where its files are.
        #[command(flatten)]
        place: DevPlace,
    },
    /// Add a node through the normal join procedure
    Add {
        /// Zone (failure domain); defaults to the next of a, b, c
        #[arg(long)]
        zone: Option<String>,
        /// Where its files are.
        #[command(flatten)]
        place: DevPlace,
    },
    /// Inject a fault: slow disk, full disk, network partition or damaged replica
    #[command(
        before_help = "Examples:\n  isxctl dev chaos slow-disk n2\n  isxctl dev chaos cut n3 --from n1\n  isxctl dev chaos heal"
    )]
    Chaos(ChaosArgs),
    /// Skew node wall clocks; elections, leases and TTLs are unaffected
    #[command(before_help = "Examples:\n  isxctl dev time n2 --ahead 1h\n  isxctl dev time")]
    Time(TimeArgs),
    /// Print sample campaigns as JSON lines
    Data {
        /// Number of campaigns
        #[arg(long, default_value_t = 10_000)]
        count: u32,
        /// Random seed; the same seed gives the same data
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
}

fn lane_count(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| (1..=LANES_MAX).contains(count));
    count.ok_or_else(|| format!("expected a number from 1 to {LANES_MAX}; `auto` works only in isxd.toml"))
}

impl DevCommand {
    /// The command line with printed commands that go to this local cluster.
    pub(crate) fn typed(&self, global: &Global) -> Result<Typed, CtlError> {
        match self {
            DevCommand::Up { place, .. } => lead(global, place, true),
            DevCommand::Down { place, .. }
            | DevCommand::Status { place }
            | DevCommand::Kill { place, .. }
            | DevCommand::Start { place, .. }
            | DevCommand::Chaos(ChaosArgs { place, .. })
            | DevCommand::Time(TimeArgs { place, .. })
            | DevCommand::Add { place, .. } => lead(global, place, false),
            DevCommand::Data { .. } => Ok(global.typed.clone()),
        }
    }
}

pub(crate) async fn run(env: &Environment, command: DevCommand) -> Ended {
    match command {
        DevCommand::Up {
            nodes,
            lanes,
            fresh,
            random_ports,
            ca,
            cuts,
            validities,
            place,
        } => {
            let authority = ca.as_deref().map(super::cluster::authority_in).transpose()?;
            up(
                env,
                (nodes, lanes, random_ports),
                (fresh, authority),
                &cuts,
                validities,
                &place,
            )
            .await
        }
        DevCommand::Down { wipe, place } => down(env, wipe, &place),
        DevCommand::Status { place } => {
            let directory = directory(&place);
            forget_departed(env, &directory).await?;
            let listing = Listing::new("isx.dev.status/1")
                .column("NODE", "node", |node: &LocalNode| node.name.clone())
                .column("ADDRESS", "address", |node| node.address.clone())
                .column("PROCESS", "pid", |node| {
                    (
                        node.pid.map_or_else(|| "not running".to_owned(), |pid| pid.to_string()),
                        node.pid,
                    )
                })
                .column("MEMBER", "member", |node| {
                    (
                        if node.has_left { "no, it has left" } else { "yes" }.to_owned(),
                        !node.has_left,
                    )
                })
                .column("LOG", "log", |node| (node.log.display().to_string(), json!(node.log)))
                .column("GATEWAY", "gateway", LocalNode::gateway)
                .with(dev::nodes(&directory)?);
            env.print_listing(&listing)
        }
        DevCommand::Kill { node, place } => {
            let node = find(&place, &node)?;
            env.changes_here();
            if !dev::stop(&node, true)? {
                let text = format!("{} was not running\n", node.name);
                return told(env, &node, false, Some(false), &text);
            }
            dev::wait_stopped(&node, Duration::from_secs(5))?;
            let next = command!("next  isxctl status        isxctl dev start {}", node.name);
            let text = format!("{} killed\n{next}\n", node.name);
            told(env, &node, false, Some(false), &text)
        }
        DevCommand::Start { node, place } => {
            let node = find(&place, &node)?;
            if node.pid.is_some() {
                return told(env, &node, true, None, &format!("{} is running\n", node.name));
            }
            let has_left = || {
                let text = format!("{} has left the cluster for good", node.name);
                CtlError::new(exit::REFUSED, text).next("isxctl dev add     starts a new node")
            };
            if node.has_left {
                return Err(has_left());
            }
            env.changes_here();
            let (is_serving, text) = match start_and_wait(&node)? {
                Readiness::Serving => (true, format!("{} started\n", node.name)),
                Readiness::Starting(status) => (false, format!("{} is still starting: {status}\n", node.name)),
                Readiness::Left => return Err(has_left()),
            };
            told(env, &node, true, Some(is_serving), &text)
        }
        DevCommand::Add { zone, place } => add(env, zone, &place).await,
        DevCommand::Chaos(args) => faults::chaos(env, args).await,
        DevCommand::Time(args) => faults::time(env, args).await,
        DevCommand::Data { count, seed } => {
            let width = count.max(1).ilog10() as usize + 1;
            let mut text = String::new();
            for index in 1..=count {
                let line = json!({"key": format!("c-{index:0width$}"), "document": data::sample_campaign(seed, index)});
                text += &format!("{line}\n");
            }
            env.print_document(&text)
        }
    }
}

/// Says how a node's process is now. `is_serving` is `None` if the command has not checked.
fn told(env: &Environment, node: &LocalNode, is_running: bool, is_serving: Option<bool>, text: &str) -> Ended {
    dev::publish_gateways(node.cluster_directory())?;
    let document = json!({"schema": "isx.dev.node/1", "node": node.name, "address": node.address,
                          "running": is_running, "serving": is_serving});
    let ended = env.print_either(&document, text)?;
    if dev::context_to(node.cluster_directory())?.is_none() {
        env.say("no context leads to this cluster   isxctl dev up makes one");
    }
    Ok(ended)
}

fn find(place: &DevPlace, name: &str) -> Result<LocalNode, CtlError> {
    let nodes = dev::nodes(&directory(place))?;
    let found = nodes.into_iter().find(|node| node.name == name);
    found.ok_or_else(|| CtlError::from(DevError::NoNode(name.to_owned())).next("isxctl dev status"))
}

/// A connection to the local cluster, whatever context is current.
async fn connect(env: &Environment, directory: &Path) -> Result<Client, CtlError> {
    env.connect_with(dev::context(directory)?.into()).await
}

/// Asks the local cluster, if it runs, which of its nodes have left: a node's files don't say so by themselves. Stops what still
/// runs of them.
async fn forget_departed(env: &Environment, directory: &Path) -> Result<(), CtlError> {
    let nodes = dev::nodes(directory)?;
    if !nodes.iter().any(|node| node.pid.is_some() && !node.has_left) {
        return Ok(());
    }
    let mut options = ConnectOptions::from(dev::context(directory)?);
    options.connect_timeout = ASK_WITHIN;
    options.dial_timeout = ASK_WITHIN;
    match env.connect_with(options).await {
        Ok(client) => note_departed(&client, &nodes).await,
        // How the processes are can be told all the same.
        Err(_) => Ok(()),
    }
}

/// Longer than a node's default `runtime.stop_timeout_s`.
const STOP_WITHIN: Duration = Duration::from_secs(40);

/// How long a local cluster may take to say who its members are, where that is not what was asked.
const ASK_WITHIN: Duration = Duration::from_secs(1);

async fn note_departed(client: &Client, nodes: &[LocalNode]) -> Result<(), CtlError> {
    // One that has left may be the one that answered, and have heard nothing since. The newest map counts.
    for node in nodes.iter().filter(|node| node.pid.is_some() && !node.has_left) {
        let _ = tokio::time::timeout(ASK_WITHIN, client.ask(node.id, Request::Map)).await;
    }
    let map = client.cached_map();
    let is_gone = |id: NodeId| {
        map.nodes
            .iter()
            .any(|info| info.id == id && info.membership == Membership::Gone)
    };
    for node in nodes.iter().filter(|node| !node.has_left && is_gone(node.id)) {
        node.note_left()?;
        dev::stop(node, false)?;
        dev::wait_stopped(node, Duration::from_secs(5))?;
    }
    Ok(())
}

async fn add(env: &Environment, zone: Option<String>, place: &DevPlace) -> Ended {
    let directory = directory(place);
    let nodes = dev::nodes(&directory)?;
    let context = dev::context(&directory)?;
    let ca = context.ca.clone();
    let client = env.connect_with(context.into()).await?;
    // Any user who can read this directory has the authority's key, so no approval is needed.
    let allowed = Allowed {
        uses: 1,
        name: None,
        zone: None,
        needs_approval: false,
    };
    // The name is that of the id that it will get. Ids are not used again.
    let known = client.map().await?.nodes.into_iter().map(|info| info.id.0);
    let next = nodes.iter().map(|node| node.id.0).chain(known).max().unwrap_or(0) + 1;
    let node = dev::new_node(&directory, next as u32, zone)?;
    if !signer_answers(&client).await {
        let text = "no node with the CA key answers, so no node can join; nothing was changed";
        return Err(CtlError::new(exit::UNREACHABLE, text).next("isxctl health SIGNERS_FEW"));
    }
    env.changes_here();
    let (line, _) = join_line(&client, &ca, Duration::from_secs(600), allowed, None).await?;
    dev::join(&directory, &node, &line.to_string())?;
    let found = find(place, &node.name)?;
    if let Some(lanes) = nodes.iter().filter(|node| !node.has_left).find_map(dev::lanes::of) {
        dev::lanes::set(&found, lanes)?;
    }
    dev::start(&[&found])?;
    // It has joined once the directory has heard from it.
    let began = Instant::now();
    loop {
        let map = client.map().await?;
        let is_in = |info: &&NodeInfo| info.id == found.id && info.membership == Membership::Active;
        if let Some(info) = map.nodes.iter().find(is_in) {
            let text = format!(
                "{} joined as {} in zone {} after {:.1} s\nnext  isxctl node list        isxctl rebalance plan\n",
                node.name,
                info.id,
                info.zone,
                began.elapsed().as_secs_f64()
            );
            return told(env, &found, true, None, &text);
        }
        if began.elapsed() > Duration::from_secs(20) {
            let text = format!(
                "{} was started and is no active member yet; its log: {}",
                node.name,
                found.log.display()
            );
            return Err(CtlError::new(exit::TIME_LIMIT, text).next("isxctl node list"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn up(
    env: &Environment,
    (count, lanes, random_ports): (u32, Option<u32>, bool),
    (fresh, authority): (bool, Option<isx_security::ca::Authority>),
    cuts: &FirstCuts,
    validities: Validities,
    place: &DevPlace,
) -> Ended {
    let services = services(cuts)?;
    let directory = directory(place);
    let began = Instant::now();
    ask_for_context(env, &directory)?;
    if fresh && directory.join("ca.pem").exists() {
        // A cluster that is not for `dev` to touch is told before the operator agrees to lose it.
        let earlier = dev::nodes(&directory)?;
        env.consent_here(&format!(
            "remove the local cluster in {} with its data, and make a new one",
            directory.display()
        ))?;
        env.changes_here();
        for node in &earlier {
            dev::stop(node, true)?;
            dev::wait_stopped(node, Duration::from_secs(5))?;
        }
        dev::wipe(&directory)?;
    }
    let known = directory.join("ca.pem").exists();
    if !known {
        env.say(&format!("making a cluster of {count} in {}", directory.display()));
        let nodes = dev::nodes_on_ports(count, random_ports)?;
        let signers = dev::usual_signers(&nodes);
        dev::check(&directory, &nodes, validities.lives())?;
        env.changes_here();
        let authority = authority.map_or_else(|| dev::new_authority(DEV, &nodes, &[]), Ok)?;
        let new = dev::NewCluster {
            id: isx_protocol::id::ClusterId::random(),
            name: DEV,
            nodes: &nodes,
            replicas: count.min(3),
            services: &services,
            signers: &signers,
            http_port: None,
        };
        dev::init_under(&authority.with_lives(validities.lives()), &directory, &new)?;
    } else if authority.is_some() {
        let text = "the local cluster exists already, and keeps its CA; --fresh makes a new one";
        return Err(CtlError::new(exit::REFUSED, text));
    }
    env.changes_here();
    // The new cluster becomes the current context, so that later commands do not reach another cluster.
    dev::use_context(DEV, dev::context(&directory)?)?;
    forget_departed(env, &directory).await?;
    for node in dev::nodes(&directory)?.iter().filter(|node| !node.has_left) {
        if lanes.map_or(Ok(false), |lanes| dev::lanes::set(node, lanes))? && dev::stop(node, false)? {
            dev::wait_stopped(node, STOP_WITHIN)?;
            start_and_wait(node)?;
        }
    }
    let nodes = dev::nodes(&directory)?;
    let is_stopped = |node: &&LocalNode| node.pid.is_none() && !node.has_left;
    let stopped: Vec<&LocalNode> = nodes.iter().filter(is_stopped).collect();
    let started = dev::start(&stopped)?;
    let bar = env.progress(None, "{spinner} {msg}");
    bar.set_message("waiting until every shard has a leader");
    let shards: u64 = services.iter().map(NewService::shards).sum();
    let limit = Duration::from_secs(20 + shards / 100);
    let serving = wait_until_serving(env, &directory, started, limit).await;
    bar.finish_and_clear();
    let client = serving?;
    note_departed(&client, &dev::nodes(&directory)?).await?;
    if lanes.is_some() && !dev::lanes::wait_until_admitted(&client, limit).await {
        env.say("warning: some lanes are still waiting; see `isxctl top lanes`");
    }
    let (gone, nodes): (Vec<LocalNode>, _) = dev::nodes(&directory)?.into_iter().partition(|node| node.has_left);
    for node in &gone {
        env.say(&format!("{} has left the cluster and is not started", node.name));
    }
    let names: Vec<String> = nodes
        .iter()
        .map(|node| format!("{} {}", node.name, node.address))
        .collect();
    let curl = dev::publish_gateways(&directory)?.map_or_else(String::new, |curl| format!("  {curl}\n"));
    let seconds = began.elapsed().as_secs_f64();
    if env.wants_document() {
        let items: Vec<Value> = nodes
            .iter()
            .map(|n| json!({"node": n.name, "address": n.address}))
            .collect();
        return env.print_json(&json!({"schema": "isx.dev.up/1", "seconds": seconds, "items": items}));
    }
    env.print(&format!(
        "{} up and serving after {seconds:.1} s: {}\n\nnext\n\
         \x20 isxctl campaign put c-1001 --data '{{\"name\":\"spring\",\"budget\":100}}'\n\
         \x20 isxctl campaign get c-1001\n\
         \x20 isxctl status\n\
         \x20 isxctl shard list\n\
         {curl}\
         \x20 isxctl dev down\n",
        match nodes.len() {
            1 => "1 node is".to_owned(),
            count => format!("{count} nodes are"),
        },
        names.join(", ")
    ))
}

/// Asks for consent if the context of the local cluster's name leads to another cluster that may be in use: one that `dev` has not
/// made, or one that runs.
fn ask_for_context(env: &Environment, directory: &Path) -> Result<(), CtlError> {
    let Some(known) = dev::known_context(DEV)? else {
        return Ok(());
    };
    let is_own = match dev::context(directory) {
        Err(error @ DevError::Unfit { .. }) => return Err(error.into()),
        own => own.is_ok_and(|own| own.cluster == known.cluster),
    };
    // One whose files are gone leads nowhere.
    if is_own || !known.ca.exists() {
        return Ok(());
    }
    let endpoints = known.endpoints.join(", ");
    let what = format!("replace the context `{DEV}`, the way to the cluster at {endpoints}, by that to the local one");
    let Some(other) = dev::directory_of(&known) else {
        return env.consent(&what);
    };
    match dev::nodes(&other)?.iter().any(|node| node.pid.is_some()) {
        true => env.consent(&format!("{what}; that in {} goes on running", other.display())),
        false => Ok(()),
    }
}

/// With thousands of shards an answer is work: the nodes are to come up, not to answer. Asking also takes long where a node is not there
/// yet, and that is no work.
fn pause_after(asking: Duration) -> Duration {
    (asking * 4).clamp(Duration::from_millis(25), Duration::from_secs(1))
}

/// How many shards without a leader an error names.
const NAMED_SHARDS: usize = 5;

/// Waits until every shard has a leader and every member of this directory answers. Nodes that were started and turn out to be
/// members no more are not waited for, nor hosts that joined by themselves: nothing here starts them.
async fn wait_until_serving(
    env: &Environment,
    directory: &Path,
    mut started: Vec<Started<'_>>,
    limit: Duration,
) -> Result<Client, CtlError> {
    let deadline = Instant::now() + limit;
    let nodes = dev::nodes(directory)?;
    let is_own = |node: NodeId| nodes.iter().any(|own| own.id == node);
    let has_started = !started.is_empty();
    let mut client: Option<Client> = None;
    loop {
        let asked = Instant::now();
        let count = started.len();
        let mut staying = Vec::new();
        for mut node in started {
            if !node.has_left()? {
                staying.push(node);
            }
        }
        started = staying;
        if started.len() < count {
            // What that node told of the cluster is old.
            client = None;
        }
        let connected = match client.take() {
            Some(client) => Ok(client),
            None => connect(env, directory).await,
        };
        let client = match connected {
            Ok(connected) => client.insert(connected),
            Err(error) if Instant::now() > deadline || error.code == Some(Code::ProtocolVersion) => return Err(error),
            Err(_) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let statuses = client.statuses().await;
        crate::link::check_releases(&statuses)?;
        let map = client.cached_map();
        let replicas = statuses
            .iter()
            .filter_map(|(_, status)| status.as_ref().ok())
            .flat_map(|status| &status.replicas);
        let led: BTreeSet<ShardId> = replicas
            .filter(|replica| replica.state == "leader")
            // Until the directory has applied its log, it may not know that a node has left.
            .filter(|replica| replica.shard.id != DIRECTORY_SHARD || replica.applied == replica.last_index)
            .map(|replica| replica.shard.id)
            .collect();
        let without_leader = |shard: &&ShardDescriptor| !led.contains(&shard.id);
        let leaderless: Vec<&ShardDescriptor> = map.shards.iter().filter(without_leader).collect();
        let mut unaware = Vec::new();
        if !map.shards.is_empty()
            && statuses.iter().all(|(node, s)| s.is_ok() || !is_own(node.id))
            && leaderless.is_empty()
        {
            unaware = without_map(
                client,
                statuses.iter().map(|(node, _)| node).filter(|node| is_own(node.id)),
            )
            .await;
            if unaware.is_empty() {
                return Ok(client.clone());
            }
        }
        if Instant::now() > deadline {
            let silent = statuses
                .iter()
                .filter_map(|(node, status)| status.as_ref().err().map(|error| format!("{}: {error}", node.name)));
            let waiting = leaderless
                .iter()
                .take(NAMED_SHARDS)
                .map(|shard| format!("shard {} has no leader", shard.id));
            let mut error = CtlError::new(exit::UNREACHABLE, "the cluster started and does not serve yet");
            error.causes = silent.chain(waiting).chain(unaware).collect();
            if has_started {
                error = error.after_what_was_done();
            }
            return Err(error
                .next("isxctl status")
                .next("isxctl dev status     # names the logs"));
        }
        // A node that has just started may have told of shards that are no more.
        let _ = client.map().await;
        tokio::time::sleep(pause_after(asked.elapsed())).await;
    }
}

/// A line for each node that has not heard from the directory yet. A command that asked it first would find no service.
async fn without_map(client: &Client, nodes: impl Iterator<Item = &NodeInfo>) -> Vec<String> {
    let mut lines = Vec::new();
    for node in nodes {
        if !client.ask(node.id, ask::map()).await.is_ok_and(|map| map.version > 0) {
            lines.push(format!("{} has not heard from the directory", node.name));
        }
    }
    lines
}

fn down(env: &Environment, wipe: bool, place: &DevPlace) -> Ended {
    let directory = directory(place);
    let nodes = dev::nodes(&directory)?;
    if wipe {
        env.consent_here(&format!(
            "remove the local cluster in {} with its data",
            directory.display()
        ))?;
    }
    env.changes_here();
    // One after the other: each hands its leaderships over to those that stay.
    let mut forced = Vec::new();
    let running: Vec<&LocalNode> = nodes.iter().filter(|node| node.pid.is_some()).collect();
    for node in &running {
        dev::stop(node, false)?;
    }
    for node in &running {
        if !dev::wait_stopped(node, Duration::from_secs(10))? {
            forced.push(node.name.clone());
        }
    }
    if wipe {
        dev::wipe(&directory)?;
    }
    let stopped: Vec<&String> = running.iter().map(|node| &node.name).collect();
    let document = json!({"schema": "isx.dev.down/1", "stopped": stopped, "killed": forced, "wiped": wipe});
    let mut text = format!("{} stopped", counted(running.len(), "node"));
    if !forced.is_empty() {
        text += &format!(", {} had to be killed", forced.join(", "));
    }
    text += if wipe {
        "; their data is removed\n"
    } else {
        "; their data stays: isxctl dev up starts them again\n"
    };
    env.print_either(&document, &text)
}
