//! Clusters on this machine and the files of new ones: `isxctl dev ...`, `isxctl cluster init`.
//!
//! `dev up` makes a throw-away authority, a configuration for each node, and a context, and starts each node as a process of
//! its own. Everything lies in one directory:
//!
//! ```text
//! ca.pem ca.key               the cluster's authority
//! admin.pem admin.key         the operator's identity
//! curl                        settings with which `curl -K` reaches the HTTP gateway as the operator
//! n1/isxd.toml n1/node.pem n1/node.key n1/data/ n1/log n1/pid n1/faults
//! ```
use crate::render::shell::command;
use std::ffi::OsStr;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::error::CtlError;
use crate::exit;
use crate::files::is_one_file;
use isx_client::context::{Context, Contexts};
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::settings::{DAEMON_KEYS, variable};
use isx_security::ca;

mod faults;
mod founding;
mod gateway;
pub(crate) mod lanes;
mod ports;
pub(crate) mod readiness;

pub(crate) use founding::{NewCluster, init_under, new_authority};

use founding::context_of;

pub(crate) use faults::edit_faults;
pub use gateway::curl;
pub(crate) use gateway::publish_gateways;

pub use founding::{Cuts, NewNode, NewService, SERVICES, check, init, init_with, usual_services, usual_signers};

/// Why a local cluster could not be made, started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// A file or directory could not be used.
    #[error("cannot {what} `{path}`")]
    File {
        /// What was tried.
        what: &'static str,
        /// Where.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The authority could not sign.
    #[error("cannot make certificates")]
    Authority(#[from] ca::CaError),
    /// A certificate or key could not be written.
    #[error("cannot write certificates")]
    Certificate(#[from] ca::FileError),
    /// The contexts file could not be used.
    #[error(transparent)]
    Context(#[from] isx_client::context::ContextError),
    /// What a new cluster's configurations would say is against the rules of `isxd`.
    #[error("{what}: {why}")]
    Unfit {
        /// The node or the flag.
        what: String,
        /// Which rule.
        why: String,
    },
    /// There is a cluster already.
    #[error("`{0}` holds a cluster already; give another --out")]
    Exists(PathBuf),
    /// `isxd` is not where it should be.
    #[error("there is no `isxd` beside `{0}`; build both with the same profile, such as: cargo build --release --bins")]
    NoDaemon(PathBuf),
    /// A node stopped instead of starting.
    #[error("node {node} stopped at once ({status}); the end of `{log}`:\n{tail}")]
    Stopped {
        /// The node.
        node: String,
        /// How it ended.
        status: String,
        /// Its log.
        log: PathBuf,
        /// The log's last lines.
        tail: String,
    },
    /// No local cluster.
    #[error("there is no local cluster in `{0}`; start one: isxctl dev up")]
    NoCluster(PathBuf),
    /// A cluster that `dev` has not made.
    #[error("`{directory}` holds the cluster `{cluster}`, and `dev` touches only clusters that it has made")]
    NotDev {
        /// Where.
        directory: PathBuf,
        /// Its name.
        cluster: String,
    },
    /// A port of a node that is to start is in use.
    #[error("{node} can't start: {address} is taken by {holder}")]
    PortTaken {
        /// The node.
        node: String,
        /// Where it is to listen.
        address: SocketAddr,
        /// The process that has the port.
        holder: String,
        /// The command that ends that process.
        way_out: String,
    },
    /// No such node.
    #[error("there is no node `{0}` in the local cluster")]
    NoNode(String),
    /// A process could not be signalled.
    #[error("cannot signal process {pid} of {node}: {source}")]
    Signal {
        /// The node.
        node: String,
        /// Its process.
        pid: i32,
        /// Why.
        source: io::Error,
    },
}

/// A node of the local cluster, as its files and its process tell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNode {
    /// Its id.
    pub id: NodeId,
    /// Its name, also its directory's.
    pub name: String,
    /// Where it listens and is reached.
    pub address: String,
    /// Where its HTTP gateway listens, where it has one.
    pub http: Option<String>,
    /// Its process, where one is running.
    pub pid: Option<i32>,
    /// Whether it has left the cluster for good, as far as that has been heard here.
    pub has_left: bool,
    /// Its log file.
    pub log: PathBuf,
    directory: PathBuf,
    cluster: Option<ClusterId>,
    /// Only founders have it.
    cluster_name: Option<String>,
}

/// The name of the local cluster, and of its context.
pub const DEV: &str = "dev";

impl LocalNode {
    /// The node whose files are in `home`, if that is one.
    fn read(home: PathBuf) -> Option<Self> {
        let text = std::fs::read_to_string(home.join("isxd.toml")).ok()?;
        let table: toml::Table = toml::from_str(&text).ok()?;
        let of = |section: &str, key: &str| table.get(section)?.get(key);
        let text = |section: &str, key: &str| of(section, key)?.as_str().map(str::to_owned);
        Some(Self {
            id: NodeId(of("node", "id")?.as_integer()?.try_into().ok()?),
            name: home.file_name()?.to_string_lossy().into_owned(),
            address: text("node", "listen")?,
            http: text("http", "listen").filter(|address| !address.is_empty()),
            pid: running(&home).or_else(|| unlisted(&home, &text("node", "listen")?)),
            has_left: home.join(LEFT).exists(),
            log: home.join("log"),
            cluster: text("cluster", "id")?.parse().ok(),
            cluster_name: text("cluster", "name"),
            directory: home,
        })
    }

    fn is_dev(&self) -> bool {
        let address: Option<SocketAddr> = self.address.parse().ok();
        address.is_some_and(|address| address.ip().is_loopback())
            && self.cluster_name.as_deref().is_none_or(|name| name == DEV)
    }

    /// Where the files of its cluster are.
    pub(crate) fn cluster_directory(&self) -> &Path {
        self.directory.parent().unwrap_or(&self.directory)
    }

    /// Remembers that it is no member any more: it is not started again.
    pub fn note_left(&self) -> Result<(), DevError> {
        write_file(&self.directory.join(LEFT), "this node has left its cluster for good\n")
    }
}

/// The file in a node's directory that says so.
const LEFT: &str = "left";

/// Where `dev` keeps its cluster: the user's state directory.
pub fn default_directory(variable: impl Fn(&str) -> Option<String>) -> PathBuf {
    let set = |name| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    match set("XDG_STATE_HOME").filter(|dir| dir.is_absolute()) {
        Some(state) => state.join("isx/dev"),
        None => set("HOME")
            .unwrap_or_else(|| PathBuf::from("."))
            .join(".local/state/isx/dev"),
    }
}

/// Writes a context into the contexts file and makes it current.
pub fn use_context(name: &str, context: Context) -> Result<PathBuf, DevError> {
    let path = Contexts::path(|variable| std::env::var(variable).ok())?;
    let is_other = known_context(name)?.is_none_or(|known| known.cluster != context.cluster);
    Contexts::update(&path, |contexts| {
        contexts.contexts.insert(name.to_owned(), context);
        contexts.current = Some(name.to_owned());
    })?;
    // They may be those of the cluster that had this name before.
    if is_other {
        Contexts::set_gateways(&path, name, Vec::new())?;
    }
    Ok(path)
}

/// The context of this name, with absolute paths, if there is one.
pub fn known_context(name: &str) -> Result<Option<Context>, DevError> {
    let path = Contexts::path(|variable| std::env::var(variable).ok())?;
    let contexts = Contexts::read(&path)?;
    Ok(contexts.find(Some(name), &path).ok().map(|(_, context)| context))
}

/// The name of the context that leads to the local cluster in this directory, and whether it is the current one.
pub fn context_to(directory: &Path) -> Result<Option<(String, bool)>, DevError> {
    let Ok(own) = context(directory) else { return Ok(None) };
    let path = Contexts::path(|variable| std::env::var(variable).ok())?;
    let contexts = Contexts::read(&path)?;
    let leads_here = |name: &&String| contexts.contexts[*name].cluster == own.cluster;
    let (current, usual) = (contexts.current.as_ref(), DEV.to_owned());
    let known = |name: &&String| contexts.contexts.contains_key(*name);
    let first = current.into_iter().chain([&usual]).filter(known);
    let found = first.chain(contexts.contexts.keys()).find(leads_here);
    Ok(found.map(|name| (name.clone(), current == Some(name))))
}

/// Nodes for a new local cluster: the usual ports where all are free, any others where not.
pub fn local_nodes(count: u32) -> Result<Vec<NewNode>, DevError> {
    nodes_on_ports(count, false)
}

pub(crate) fn nodes_on_ports(count: u32, are_random: bool) -> Result<Vec<NewNode>, DevError> {
    let usual: Vec<SocketAddr> = (0..count as u16)
        .map(|i| SocketAddr::from(([127, 0, 0, 1], if are_random { 0 } else { FIRST_PORT + i })))
        .collect();
    // The sockets are kept until all ports are known, so that none is given out twice.
    let bind = ports::reserve;
    let sockets: io::Result<Vec<UdpSocket>> = match usual.iter().map(bind).collect() {
        Ok(sockets) => Ok(sockets),
        Err(_) => (0..count)
            .map(|_| bind(&SocketAddr::from(([127, 0, 0, 1], 0))))
            .collect(),
    };
    let addresses: io::Result<Vec<SocketAddr>> =
        sockets.and_then(|sockets| sockets.iter().map(UdpSocket::local_addr).collect());
    let addresses = addresses.map_err(|source| file("find a free port on", Path::new("127.0.0.1"), source))?;
    let zones = ["a", "b", "c"];
    let node = |(i, address): (usize, &SocketAddr)| NewNode {
        name: format!("n{}", i + 1),
        address: address.to_string(),
        zone: zones[i % zones.len()].to_owned(),
    };
    Ok(addresses.iter().enumerate().map(node).collect())
}

/// The local cluster's nodes, running or not. Nodes of other clusters may have files there too: they are none of them.
pub fn nodes(directory: &Path) -> Result<Vec<LocalNode>, DevError> {
    let Ok(authority) = std::fs::read(directory.join("ca.pem")) else {
        return Err(DevError::NoCluster(directory.to_owned()));
    };
    let mut nodes = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(|source| file("read", directory, source))? {
        let home = entry.map_err(|source| file("read", directory, source))?.path();
        let is_own = std::fs::read(home.join("ca.pem")).is_ok_and(|ca| ca == authority);
        match is_own.then(|| LocalNode::read(home.clone())) {
            Some(Some(node)) => nodes.push(node),
            // A node that `dev` has started may still run, so no command may pass it over.
            Some(None)
                if home.join("log").exists() && ["isxd.toml", "pid"].iter().any(|name| home.join(name).exists()) =>
            {
                let config = home.join("isxd.toml");
                return Err(DevError::Unfit {
                    what: format!("`{}`", config.display()),
                    why: command!(
                        "it is missing or invalid; to see why: isxd check-config --config {}",
                        config.display()
                    ),
                });
            }
            _ => {}
        }
    }
    if let Some(other) = nodes.iter().find(|node| !node.is_dev()) {
        return Err(DevError::NotDev {
            directory: directory.to_owned(),
            cluster: other.cluster_name.clone().unwrap_or_else(|| other.address.clone()),
        });
    }
    nodes.sort_by_key(|node| node.id);
    Ok(nodes)
}

/// How the operator reaches the local cluster, as its own files say. The contexts file may call another cluster `dev`.
pub fn context(directory: &Path) -> Result<Context, DevError> {
    let nodes = nodes(directory)?;
    let cluster = nodes.iter().find_map(|node| node.cluster);
    let cluster = cluster.ok_or_else(|| DevError::NoCluster(directory.to_owned()))?;
    let members = nodes.iter().filter(|node| !node.has_left);
    context_of(directory, cluster, members.map(|node| (node.id, &*node.address)))
}

/// The directory of the local cluster that a context leads to, if it leads to one.
pub fn directory_of(context: &Context) -> Option<PathBuf> {
    let directory = context.ca.parent()?;
    let own = self::context(directory).ok()?;
    (own.cluster == context.cluster).then(|| directory.to_owned())
}

/// A node that was started, until it is known to serve.
pub struct Started<'a> {
    /// The node.
    pub node: &'a LocalNode,
    child: Child,
}

impl Started<'_> {
    /// Whether it has ended because it is no member any more. Any other end is an error.
    pub fn has_left(&mut self) -> Result<bool, DevError> {
        let Ok(Some(status)) = self.child.try_wait() else {
            return Ok(false);
        };
        let _ = std::fs::remove_file(self.node.directory.join("pid"));
        if status.code() == Some(EXIT_REMOVED) {
            self.node.note_left()?;
            return Ok(true);
        }
        let text = std::fs::read_to_string(&self.node.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().rev().take(5).collect();
        Err(DevError::Stopped {
            node: self.node.name.clone(),
            status: status.to_string(),
            log: self.node.log.clone(),
            tail: lines.into_iter().rev().collect::<Vec<_>>().join("\n"),
        })
    }
}

/// What `isxd` exits with when its cluster has sent it away.
const EXIT_REMOVED: i32 = 76;

/// `isxd` beside this program. What the environment says of a node is not meant for each of these.
pub(crate) fn daemon() -> Result<Command, DevError> {
    let me = std::env::current_exe().map_err(|source| file("find", Path::new("isxctl"), source))?;
    let daemon = me.with_file_name("isxd");
    if !daemon.exists() {
        return Err(DevError::NoDaemon(me));
    }
    let mut command = Command::new(daemon);
    let of_one_node = |key: &&&str| {
        ["cluster.", "node.", "tls."]
            .iter()
            .any(|section| key.starts_with(section))
    };
    for key in DAEMON_KEYS.iter().filter(of_one_node) {
        command.env_remove(variable(key));
    }
    Ok(command)
}

/// Starts nodes that are not running, each as a process of its own that outlives this one. None is started where a port of one
/// is taken.
pub fn start<'a>(nodes: &[&'a LocalNode]) -> Result<Vec<Started<'a>>, DevError> {
    start_with(nodes, None)
}

fn start_with<'a>(nodes: &[&'a LocalNode], notify_socket: Option<&str>) -> Result<Vec<Started<'a>>, DevError> {
    for node in nodes {
        check_port(node)?;
        // Damage happens once, and not again with each start.
        edit_faults(node, |faults| faults.damaged.clear())?;
    }
    gateway::open(nodes)?;
    let mut started = Vec::new();
    for node in nodes {
        let mut options = std::fs::OpenOptions::new();
        let log = options.create(true).append(true).open(&node.log);
        let log = log.map_err(|source| file("open", &node.log, source))?;
        let errors = log.try_clone().map_err(|source| file("open", &node.log, source))?;
        let mut command = daemon()?;
        command.arg("run").arg("--config").arg(node.directory.join("isxd.toml"));
        command
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .env(variable("dev.faults"), faults::path(node))
            .env_remove("NOTIFY_SOCKET")
            .envs(notify_socket.map(|socket| ("NOTIFY_SOCKET", socket)));
        // A group of its own: Ctrl-C at this terminal is not for it.
        command.process_group(0);
        let child = command
            .spawn()
            .map_err(|source| file("start", &node.directory, source))?;
        write_file(&node.directory.join("pid"), &format!("{}\n", child.id()))?;
        started.push(Started { node, child });
    }
    // Long enough for a bad configuration to show.
    let deadline = Instant::now() + Duration::from_millis(150);
    while Instant::now() < deadline {
        let mut staying = Vec::new();
        for mut node in started {
            if !node.has_left()? {
                staying.push(node);
            }
        }
        started = staying;
        std::thread::sleep(Duration::from_millis(15));
    }
    Ok(started)
}

fn check_port(node: &LocalNode) -> Result<(), DevError> {
    let address = node.address.parse().ok().filter(|&address| ports::is_taken(address));
    let Some(address) = address else { return Ok(()) };
    let (holder, way_out) = match ports::holder(address.port()) {
        None => (
            "another user's process".to_owned(),
            format!("ss -ulpn sport = :{}   as root, names it", address.port()),
        ),
        Some(holder) => {
            // A node of another local cluster is stopped as one.
            let config = holder.config();
            let directory = config.as_deref().and_then(|config| config.parent()?.parent());
            let directory = directory.filter(|directory| nodes(directory).is_ok());
            let way_out = match directory {
                Some(directory) => command!("isxctl dev down --dir {}", directory.display()),
                None => format!("kill {}", holder.pid),
            };
            (
                format!("process {} ({})", holder.pid, holder.arguments.join(" ")),
                way_out,
            )
        }
    };
    Err(DevError::PortTaken {
        node: node.name.clone(),
        address,
        holder,
        way_out,
    })
}

/// Name, free address and failure domain of one more node.
pub fn new_node(directory: &Path, number: u32, zone: Option<String>) -> Result<NewNode, DevError> {
    let taken: Vec<String> = nodes(directory)?.into_iter().map(|node| node.address).collect();
    let usual = SocketAddr::from(([127, 0, 0, 1], FIRST_PORT + number.saturating_sub(1) as u16));
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let usual = (!taken.contains(&usual.to_string())).then_some(usual);
    let bound = usual.and_then(|usual| ports::reserve(&usual).ok());
    let address = bound
        .map_or_else(|| UdpSocket::bind(any), Ok)
        .and_then(|socket| socket.local_addr());
    let address = address.map_err(|source| file("find a free port on", Path::new("127.0.0.1"), source))?;
    let zones = ["a", "b", "c"];
    Ok(NewNode {
        name: format!("n{number}"),
        address: address.to_string(),
        zone: zone.unwrap_or_else(|| zones[number.saturating_sub(1) as usize % zones.len()].to_owned()),
    })
}

/// Makes the files of one more node by `isxd join`, as a host would. The line goes through standard input: it is secret.
pub fn join(directory: &Path, node: &NewNode, line: &str) -> Result<(), DevError> {
    use std::io::Write;
    let home = directory.join(&node.name);
    let mut command = daemon()?;
    let daemon = PathBuf::from(command.get_program());
    command.args([
        "join",
        "--token-file",
        "-",
        "--name",
        &node.name,
        "--zone",
        &node.zone,
        "--listen",
        &node.address,
    ]);
    command.arg("--dir").arg(&home);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|source| file("start", &daemon, source))?;
    if let Some(mut input) = child.stdin.take() {
        input
            .write_all(line.as_bytes())
            .map_err(|source| file("write to", &daemon, source))?;
    }
    let ended = child
        .wait_with_output()
        .map_err(|source| file("wait for", &daemon, source))?;
    if ended.status.success() {
        return Ok(());
    }
    Err(DevError::Stopped {
        node: node.name.clone(),
        status: ended.status.to_string(),
        log: home.join("log"),
        tail: String::from_utf8_lossy(&ended.stderr).trim_end().to_owned(),
    })
}

/// Asks a node to stop (hand over leaderships first), or kills it at once. Says whether it was running.
pub fn stop(node: &LocalNode, kill: bool) -> Result<bool, DevError> {
    let Some(pid) = node.pid else { return Ok(false) };
    signal(node, pid, if kill { Signal::KILL } else { Signal::TERM })?;
    Ok(true)
}

/// Waits until a node's process is gone; kills it when it does not go by itself in time. Says whether it went by itself.
pub fn wait_stopped(node: &LocalNode, limit: Duration) -> Result<bool, DevError> {
    let deadline = Instant::now() + limit;
    while running(&node.directory).is_some() {
        if Instant::now() > deadline {
            if let Some(pid) = running(&node.directory) {
                signal(node, pid, Signal::KILL)?;
            }
            return Ok(false);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let _ = std::fs::remove_file(node.directory.join("pid"));
    Ok(true)
}

/// Removes the whole local cluster with its data.
pub fn wipe(directory: &Path) -> Result<(), DevError> {
    // Only what `init` made: never a user's directory that was named by mistake.
    if directory.join("ca.pem").exists() && directory.join("admin.key").exists() {
        std::fs::remove_dir_all(directory).map_err(|source| file("remove", directory, source))?;
    } else if directory.join("n1/isxd.toml").exists() {
        let why =
            std::io::Error::other("it lacks ca.pem or admin.key, so it may not be a local cluster; remove it by hand");
        return Err(file("remove", directory, why));
    }
    Ok(())
}

/// The process in a node's pid file, if it is that node's daemon and alive.
fn running(home: &Path) -> Option<i32> {
    let pid: i32 = std::fs::read_to_string(home.join("pid")).ok()?.trim().parse().ok()?;
    let process = PathBuf::from(format!("/proc/{pid}"));
    let line = std::fs::read(process.join("cmdline")).ok()?;
    let config = home.join("isxd.toml");
    let is_config = |argument: &[u8]| is_one_file(Path::new(OsStr::from_bytes(argument)), &config);
    let is_ours = line.split(|&b| b == 0).any(is_config);
    let stat = std::fs::read_to_string(process.join("stat")).ok()?;
    let threads = std::fs::read_dir(process.join("task")).map_or(0, Iterator::count);
    holds_its_files(&stat, is_ours, threads).then_some(pid)
}

/// A killed process loses its command line first. It keeps its socket and its locks until it is a zombie without other threads.
fn holds_its_files(stat: &str, is_ours: bool, threads: usize) -> bool {
    const PF_EXITING: u64 = 4;
    let mut fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let (state, flags) = (fields.next(), fields.nth(5).and_then(|flags| flags.parse::<u64>().ok()));
    match state {
        Some("Z") => threads > 1,
        _ => is_ours || flags.is_some_and(|flags| flags & PF_EXITING != 0),
    }
}

/// The node's process where no pid file names it: two commands may have started the node at once, and the one that failed has
/// taken the file away. From now on there is one again.
fn unlisted(home: &Path, address: &str) -> Option<i32> {
    let address: SocketAddr = address.parse().ok()?;
    let holder = ports::holder(address.port())?;
    if !is_one_file(&holder.config()?, &home.join("isxd.toml")) {
        return None;
    }
    let _ = write_file(&home.join("pid"), &format!("{}\n", holder.pid));
    Some(holder.pid)
}

fn signal(node: &LocalNode, pid: i32, signal: Signal) -> Result<(), DevError> {
    let Some(process) = Pid::from_raw(pid) else {
        return Ok(());
    };
    match kill_process(process, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(DevError::Signal {
            node: node.name.clone(),
            pid,
            source: error.into(),
        }),
    }
}

fn make_directory(path: &Path) -> Result<(), DevError> {
    std::fs::create_dir_all(path).map_err(|source| file("make the directory", path, source))
}

fn write_file(path: &Path, text: &str) -> Result<(), DevError> {
    std::fs::write(path, text).map_err(|source| file("write", path, source))
}

fn file(what: &'static str, path: &Path, source: io::Error) -> DevError {
    DevError::File {
        what,
        path: path.to_owned(),
        source,
    }
}

pub(crate) const FIRST_PORT: u16 = 7401;

impl From<DevError> for CtlError {
    fn from(error: DevError) -> Self {
        if let DevError::Context(error) = error {
            return error.into();
        }
        let exit = match &error {
            DevError::NoCluster(_) | DevError::NoNode(_) => exit::NOT_FOUND,
            DevError::Exists(_) | DevError::NotDev { .. } | DevError::PortTaken { .. } => exit::REFUSED,
            DevError::Unfit { .. } => exit::USAGE,
            _ => exit::UNEXPECTED,
        };
        let this = Self::from_error(exit, &error);
        match error {
            DevError::PortTaken { way_out, .. } => this
                .next(way_out)
                .next("isxctl dev up --fresh   a new cluster, on ports that are free"),
            _ => this,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_clusters_are_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let (own, other) = (dir.path().join("own"), dir.path().join("other"));
        let one = |name: &str, address: &str| NewNode {
            name: name.to_owned(),
            address: address.to_owned(),
            zone: "a".to_owned(),
        };
        init(&own, DEV, &[one("n1", "127.0.0.1:1")], 1).expect("files");
        init(&other, DEV, &[one("n7", "127.0.0.1:2")], 1).expect("files");
        // A node of another cluster among the files of this one.
        std::fs::rename(other.join("n7"), own.join("n7")).expect("moved");
        let names = |directory: &Path| nodes(directory).map(|nodes| nodes.into_iter().map(|node| node.name).collect());
        let names: Vec<String> = names(&own).expect("a cluster");
        assert_eq!(names, ["n1"]);
        for (cluster, address) in [("prod", "127.0.0.1:1"), (DEV, "10.0.0.1:1")] {
            let directory = dir.path().join(format!("{cluster}-{}", address.len()));
            let context = init(&directory, cluster, &[one("n1", address)], 1).expect("files");
            assert!(
                matches!(nodes(&directory), Err(DevError::NotDev { .. })),
                "{cluster} {address}"
            );
            assert_eq!(directory_of(&context), None);
        }
    }

    #[test]
    fn a_killed_node_runs_until_it_has_closed_its_files() {
        let stat = |state: &str, flags: u64| format!("9 (isxd) {state} 1 9 9 0 -1 {flags} 0 0");
        assert!(holds_its_files(&stat("S", 0x40_0000), true, 5));
        assert!(!holds_its_files(&stat("S", 0x40_0000), false, 5));
        assert!(holds_its_files(&stat("R", 0x40_040c), false, 1));
        assert!(holds_its_files(&stat("Z", 0x40_040c), false, 2));
        assert!(!holds_its_files(&stat("Z", 0x40_040c), false, 1));
    }

    #[test]
    fn a_taken_port_is_told_with_its_process() {
        let dir = tempfile::tempdir().expect("a directory");
        let home = dir.path().join("c");
        let new = local_nodes(1).expect("a free port");
        init(&home, DEV, &new, 1).expect("files");
        let node = nodes(&home).expect("a cluster").remove(0);
        check_port(&node).expect("free");
        let _socket = UdpSocket::bind(&*node.address).expect("free");
        let error = CtlError::from(check_port(&node).expect_err("taken"));
        let own = std::process::id();
        assert!(
            error
                .message
                .contains(&format!("{} is taken by process {own} ", node.address)),
            "{}",
            error.message
        );
        assert_eq!(error.next[0], format!("kill {own}"));
    }
}
