//! The driver of the real world: sockets, files, clocks and threads around the core.
//!
//! ```text
//! clients  --\                                       /--> log thread         one commit per batch
//! peers    ----> inbox --> driver (core, store) ----|---> checkpoint thread
//! disk     --/                                       \--> writers            one write per stream and round
//! ```
//! With one I/O thread, everything but the disk runs on one thread: no hand-over between threads on the way of a
//! request but the one to the disk. Nothing in here decides about the cluster: there is no `if` about terms, leaders or
//! ranges.
//!
//! Start: bind, open the store, recover, say READY, let callers in. Stop: hand over leaderships, let the disk finish,
//! close connections.
mod clients;
mod disk;
mod driver;
mod faults;
mod gateway;
mod inbox;
mod lanes;
mod launch;
mod machine;
mod net;
pub(crate) mod os;
mod peers;
mod pki;
mod preflight;
mod read_ahead;
mod spool;
mod sync;
mod telemetry;
#[cfg(test)]
mod tests;

pub use self::os::memory::defer_huge_pages;
pub use self::os::stderr;
pub use self::pki::enroll::{EnrollError, Enrolled, Enrolment, enroll};
pub use self::pki::{enroll::enroll_with, inheritance::Gateway};
pub use self::preflight::preflight;
pub(crate) use self::telemetry::chain;
pub use self::telemetry::log_to_stderr;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

use self::clients::accounts::Accounts;
use self::driver::Driver;
use self::inbox::{Inbox, Report};
use self::lanes::Lanes;
use self::lanes::plan::Plan;
use self::lanes::supervisor::{self, Supervisor};
use self::launch::{Lane, Sockets};
use self::machine::{Machine, RealMachine};
use self::net::quic::Port;
use self::os::notify::Notifier;
use self::os::shutdown::Signals;
use self::peers::Peers;
use self::peers::pace::CopyPace;
use self::pki::credentials::{Credentials, Keeper};
use self::pki::material::Material;
use self::read_ahead::ReadAhead;
use self::telemetry::Counters;
use self::telemetry::health::Health;
use super::config::Config;
use crate::lane_files::LaneError;
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::observation::{ASKED_TO_STOP, Observation};
use isx_protocol::op::Pace;
use isx_security::ca::{CaError, FileError};
use isx_security::tls::TlsError;
use isx_state::rows::StateError;
use isx_store::{OpenError, Staging};

/// More would only wait for the one core. Unit: threads.
const IO_THREADS_USUAL_MAX: usize = 8;
/// A lane's store, sockets and runtimes need fewer descriptors than this.
const FILES_PER_LANE: usize = 24;
/// How long connections get to hear that we are gone.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// What a start takes from its surroundings.
#[derive(Debug, Clone, Copy, Default)]
pub struct Surroundings {
    /// Signals are heard, see `shutdown`, and the service manager is told how it is. For a process that is one node.
    pub is_service: bool,
}

/// Why a node did not start. Nothing was changed but, at most, that an empty store was made.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A certificate or key can't be read, or the lanes do not fit the data directory.
    #[error("{} `{path}`", failed_step(source))]
    File {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// A key can't be read, or every user can read it.
    #[error(transparent)]
    Key(#[from] FileError),
    /// Certificates that can't be used.
    #[error("the certificates can't be used")]
    Tls(#[from] TlsError),
    /// The authority's key can't be used.
    #[error("the authority's key can't be used")]
    Authority(#[from] CaError),
    /// The certificate is not this node's.
    #[error("the certificate `{path}` is not for {node} ({found})")]
    OtherCertificate {
        /// The file.
        path: PathBuf,
        /// The node of the configuration.
        node: NodeId,
        /// Whom it names.
        found: String,
    },
    /// The certificate's time is over.
    #[error(
        "the certificate `{path}` ended at {ended}, {ago} ago: no peer would accept it. Whoever has the authority's key makes \
         a new one for the same key: isxctl cert issue-node {node} --ca-key ca.key --ca ca.pem --key node.key --out {path}"
    )]
    Ended {
        /// The file.
        path: PathBuf,
        /// Its last moment.
        ended: String,
        /// How long ago that was.
        ago: String,
        /// The node.
        node: NodeId,
    },
    /// The certificate's time has not begun.
    #[error(
        "the certificate `{path}` is valid from {begins} on, and this machine's clock says {now}: set the clock; if it is right, \
         the machine that made the certificate has a wrong one"
    )]
    NotYetValid {
        /// The file.
        path: PathBuf,
        /// Its first moment.
        begins: String,
        /// What the clock says.
        now: String,
    },
    /// There is something else in the place of the data directory.
    #[error("`{path}` is no directory: name another one in node.data_dir, or move the file away")]
    NoDirectory {
        /// What node.data_dir names.
        path: PathBuf,
    },
    /// The socket.
    #[error("cannot listen on {listen} (UDP)")]
    Bind {
        /// Where.
        listen: SocketAddr,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The HTTP gateway's socket.
    #[error("cannot listen on {listen} for HTTP; name another address in `{key}`, or none")]
    BindHttp {
        /// The setting.
        key: &'static str,
        /// Where.
        listen: String,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The store.
    #[error("cannot open the store in `{path}`")]
    Store {
        /// Where.
        path: PathBuf,
        /// Why not.
        #[source]
        source: Box<OpenError>,
    },
    /// What is in the store.
    #[error("cannot recover from the store in `{path}`")]
    Recover {
        /// Where.
        path: PathBuf,
        /// Why not.
        #[source]
        source: StateError,
    },
    /// Threads, runtime, signals.
    #[error("the operating system refused {what}")]
    System {
        /// What.
        what: &'static str,
        /// Why.
        #[source]
        source: io::Error,
    },
}

fn failed_step(source: &io::Error) -> &'static str {
    match source.get_ref().is_some_and(|cause| cause.is::<LaneError>()) {
        true => "cannot run the lanes of",
        false => "cannot read",
    }
}

/// Why a node that ran does not any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// It was asked to.
    Asked,
    /// A write failed, or rows could not be read.
    Disk(String),
    /// A write failed because the disk is full.
    DiskFull(String),
    /// The core can't go on.
    Halted(String),
    /// It left the cluster.
    Removed,
    /// Its disk was wiped, restored or cloned, a peer says.
    Refused(String),
    /// A part of the shell died.
    Died(String),
}

impl StopReason {
    /// `None` for a stop that was asked for.
    fn fault(&self) -> Option<&str> {
        match self {
            Self::Asked => None,
            Self::Removed => Some("it has left the cluster"),
            Self::Disk(why) | Self::DiskFull(why) | Self::Halted(why) | Self::Refused(why) | Self::Died(why) => {
                Some(why)
            }
        }
    }
}

/// A node that runs on threads of its own.
pub struct RunningNode {
    inbox: Arc<Inbox>,
    address: SocketAddr,
    thread: Option<JoinHandle<StopReason>>,
}

impl RunningNode {
    /// Starts a node and waits until it listens and has recovered.
    pub fn start(config: Config, surroundings: Surroundings) -> Result<Self, StartError> {
        let (sender, started) = sync_channel(1);
        let thread = std::thread::Builder::new()
            .name(format!("isx-{}", config.node))
            .spawn(move || {
                let span = tracing::info_span!("node", name = config.name);
                let _entered = span.enter();
                run(&config, surroundings, &sender)
            })
            .map_err(|source| StartError::System {
                what: "a thread",
                source,
            })?;
        match started.recv() {
            Ok(Ok((inbox, address))) => Ok(Self {
                inbox,
                address,
                thread: Some(thread),
            }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(StartError::System {
                what: "a start",
                source: io::Error::other("the node's thread panicked"),
            }),
        }
    }

    /// Where it listens: of use where the configuration left the port to the system.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Asks it to hand over and stop; `join` waits for it.
    pub fn stop(&self) {
        self.inbox.push(Report::Stop { at_once: false });
    }

    /// Makes it stop without handing over, as a crash would but for the disk threads.
    pub fn stop_at_once(&self) {
        self.inbox.push(Report::Stop { at_once: true });
    }

    /// Waits until it has stopped.
    pub fn join(mut self) -> StopReason {
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(reason)) => reason,
            _ => StopReason::Died("the node's thread panicked".to_owned()),
        }
    }
}

impl std::fmt::Debug for RunningNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningNode")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.stop_at_once();
    }
}

/// What all lanes of a node share.
pub(crate) struct Host {
    cluster: ClusterId,
    config: Config,
    credentials: Credentials,
    lanes: Lanes,
    places: Arc<net::places::Places>,
    /// Whether this node can sign the certificates of hosts that join.
    signs_joins: bool,
    access: gateway::access::Access,
    spans: telemetry::spans::Spans,
    attempts: Arc<telemetry::failures::Attempts>,
    overview: crate::http::Overview,
    /// Base addresses of the HTTP gateway.
    urls: Vec<String>,
    gateways: crate::http::Gateways,
    feeds: crate::http::SharedFeeds,
    indexes: isx_protocol::query::IndexCache,
    /// What callers hold of this node's memory.
    accounts: Accounts,
    sending: Semaphore,
    receiving: Semaphore,
    snapshot_pace: CopyPace,
    spool: spool::Spool,
}

/// What all tasks of one lane share. Clients' connections belong to lane 0.
pub(crate) struct Shared {
    host: Arc<Host>,
    node: NodeId,
    data_dir: PathBuf,
    store_id: u128,
    /// How many times the store has been started.
    life: u64,
    /// Tells this process from any other on a copy of its disk.
    boot: u64,
    /// Where the log ended at the start.
    started_at: u64,
    /// Where it is synced to by now.
    persisted: std::sync::atomic::AtomicU64,
    /// See [`isx_core::node::Node::required_level`].
    required_level: std::sync::atomic::AtomicU32,
    port: Port,
    /// With one lane, this is the port's endpoint.
    dialer: quinn::Endpoint,
    inbox: Arc<Inbox>,
    peers: Peers,
    counters: Arc<Counters>,
    health: Health,
    /// How the node's runs since the last clean stop have ended.
    exits: Vec<Observation>,
    staging: Arc<Staging>,
    copy_pace: CopyPace,
    read_ahead: Arc<ReadAhead>,
}

impl std::ops::Deref for Shared {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

type Started = Result<(Arc<Inbox>, SocketAddr), StartError>;

/// The thread of lane 0, from start to stop.
fn run(config: &Config, surroundings: Surroundings, started: &SyncSender<Started>) -> StopReason {
    // With several lanes, each thread does its own network work.
    let has_lanes = Plan::of(config).is_ok_and(|(plan, _)| plan.threads > 1);
    let runtime = match runtime(if has_lanes { 1 } else { config.io_threads }) {
        Ok(runtime) => runtime,
        Err(source) => {
            let what = "a runtime";
            let _ = started.send(Err(StartError::System { what, source }));
            return StopReason::Asked;
        }
    };
    let reason = runtime.block_on(async {
        let (shared, driver, keeper, stop_lanes) = match start(config, surroundings, &RealMachine) {
            Ok(node) => node,
            Err(error) => {
                peers::failed_start::report(config, &error).await;
                let _ = started.send(Err(error));
                return StopReason::Asked;
            }
        };
        let address = shared.port.endpoint.local_addr().unwrap_or(config.listen);
        let _ = started.send(Ok((shared.inbox.clone(), address)));
        tokio::spawn(net::quic::accept(shared.clone(), shared.port.clone()));
        tokio::spawn(pki::credentials::keep(shared.clone(), keeper));
        tokio::spawn(peers::observer::observe(shared.clone()));
        os::stalls::watch();
        if let Some(file) = config.file.clone() {
            tokio::spawn(os::config_file::watch(shared.clone(), file));
        }
        let reason = driver.run().await;
        shared.peers.say_goodbye(reason.fault().unwrap_or(ASKED_TO_STOP));
        tokio::join!(stop_lanes, shared.port.close());
        os::exits::end_run(&config.data_dir, reason.fault());
        shared.spool.close();
        reason
    });
    runtime.shutdown_timeout(CLOSE_TIMEOUT);
    reason
}

fn runtime(io_threads: usize) -> io::Result<Runtime> {
    let cores = || std::thread::available_parallelism().map_or(1, usize::from);
    let threads = match io_threads {
        0 => (cores() / 2).clamp(1, IO_THREADS_USUAL_MAX),
        set => set,
    };
    let mut builder = match threads {
        1 => Builder::new_current_thread(),
        // The driver has a thread of its own beside these.
        threads => {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads);
            builder
        }
    };
    builder.enable_all().thread_name("isx-io").build()
}

/// Returns lane 0, and a future that stops the other lanes. Those are running already.
fn start<M: Machine>(
    config: &Config,
    surroundings: Surroundings,
    machine: &M,
) -> Result<(Arc<Shared>, Driver, Keeper, impl Future<Output = ()> + use<M>), StartError> {
    let began = std::time::Instant::now();
    let notifier = Arc::new(if surroundings.is_service {
        Notifier::from_environment()
    } else {
        Notifier::default()
    });
    check_data_dir(config)?;
    let loaded = Material::read(config)?.load(config)?;
    let (plan, mut files) = Plan::of(config)?;
    let counters = Arc::new(Counters::default());
    let system = |what| move |source| StartError::System { what, source };
    for address in [Some(config.listen), config.http].into_iter().flatten() {
        if surroundings.is_service {
            os::address::wait_for(address, &notifier).map_err(system("an address to listen on"))?;
        }
    }
    let bound = bind(config, plan, machine, |socket| {
        Port::new(socket, &loaded, config.mtu_max, counters.clone())
    });
    let (sockets, other_sockets) = bound.map_err(|source| StartError::Bind {
        listen: config.listen,
        source,
    })?;
    let http = gateway::bind(config)?;
    let (credentials, keeper) = Credentials::new(loaded);
    os::room::wait_for_room(&config.data_dir, &notifier);
    notifier.status("opening the store");
    notifier.extend(config.stop_timeout * 4);
    private(&config.data_dir).map_err(|source| StartError::File {
        path: config.data_dir.clone(),
        source,
    })?;
    tracing::info!("{} MiB of memory for data (runtime.memory)", plan.memory_bytes >> 20);
    let store = launch::open_store(config, config.node, plan, &notifier, machine)?;
    let other_stores = supervisor::open_stores(config, plan, &mut files, &notifier)?;
    notifier.status("recovering");
    let signals = surroundings
        .is_service
        .then(Signals::listen)
        .transpose()
        .map_err(system("signals"))?;
    let (lanes, events) = Lanes::new(plan, config.node, &sockets.port).map_err(system("the socket's address"))?;
    let spare_files = os::open_files::spare().saturating_sub(FILES_PER_LANE * other_sockets.len());
    let attempts = Arc::default();
    let host = Arc::new(Host {
        cluster: config.cluster,
        config: config.clone(),
        credentials,
        lanes,
        signs_joins: config.ca_key.is_some(),
        places: Arc::new(net::places::Places::new(spare_files)),
        spans: telemetry::spans::Spans::start(config, &counters, &attempts),
        attempts,
        overview: Default::default(),
        access: gateway::access::Access::new(),
        gateways: Default::default(),
        feeds: Default::default(),
        indexes: Default::default(),
        urls: http
            .iter()
            .filter_map(|listener| listener.url(&config.advertise))
            .collect(),
        accounts: Accounts::default(),
        sending: Semaphore::new(peers::snapshots::SENDING_MAX),
        receiving: Semaphore::new(peers::snapshots::RECEIVING_MAX),
        snapshot_pace: CopyPace::new(Pace::Normal.bytes_per_second()),
        spool: spool::Spool::new(config.data_dir.clone()),
    });
    let lane = Lane {
        store,
        seeds: config.founders.clone(),
    };
    let (shared, driver) = launch::launch(&host, lane, sockets, counters, notifier.clone(), machine)?;
    let mut supervisor = Supervisor::new(shared.clone(), events, files, lanes::hosts(driver.map()));
    let stop_lanes = supervisor
        .start(other_sockets, other_stores)
        .and_then(|()| supervisor.spawn().map_err(system("a thread")))
        .inspect_err(|error| os::exits::end_run(&config.data_dir, Some(&chain(error))))?;
    if let Some(signals) = signals {
        tokio::spawn(signals.forward(shared.inbox.clone()));
    }
    let address = shared.port.endpoint.local_addr().unwrap_or(config.listen);
    tracing::info!(
        node = %config.node,
        cluster = %config.cluster,
        %address,
        "{} of {} serves on {address}, {} ms after its start",
        config.node,
        config.cluster_name,
        began.elapsed().as_millis()
    );
    gateway::start(&shared, http);
    notifier.ready(&format!("serving on {address}"));
    Ok((shared, driver, keeper, stop_lanes))
}

/// Returns the sockets of lane 0, and one on the same port for each other lane.
fn bind(
    config: &Config,
    plan: Plan,
    machine: &impl Machine,
    serve: impl FnOnce(Arc<dyn quinn::AsyncUdpSocket>) -> io::Result<Port>,
) -> io::Result<(Sockets, Vec<std::net::UdpSocket>)> {
    if plan.threads == 1 {
        let port = serve(machine.bind(config.listen)?)?;
        return Ok((
            Sockets {
                dialer: port.endpoint.clone(),
                port,
            },
            Vec::new(),
        ));
    }
    let mut sockets = machine::bind_shared(config.listen, plan.threads as usize)?;
    let port = serve(machine::register(sockets.remove(0))?)?;
    Ok((
        Sockets {
            port,
            dialer: net::quic::dialer(config)?,
        },
        sockets,
    ))
}

/// Takes away what others may do with the data directory and the files in it: they hold all documents, and an older isxd
/// or an operator's copy may have left them open.
fn private(dir: &std::path::Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    if !dir.is_dir() {
        return Ok(());
    }
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700))?;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        // At the top of a volume, that directory belongs to root.
        if kind.is_dir() && entry.file_name() != "lost+found" {
            private(&entry.path())?;
        } else if kind.is_file() {
            std::fs::set_permissions(entry.path(), std::fs::Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

/// Whether the files that a configuration names are there and belong together.
pub fn check_files(config: &Config) -> Result<(), StartError> {
    check_data_dir(config)?;
    Material::read(config)?.load(config)?;
    Plan::of(config).map(drop)
}

/// The data directory may be missing, which the store judges; a file in its place is a mistake in the configuration.
pub(super) fn check_data_dir(config: &Config) -> Result<(), StartError> {
    let path = &config.data_dir;
    match path.exists() && !path.is_dir() {
        true => Err(StartError::NoDirectory { path: path.clone() }),
        false => Ok(()),
    }
}

fn random() -> u128 {
    isx_protocol::id::RequestId::random().0
}
