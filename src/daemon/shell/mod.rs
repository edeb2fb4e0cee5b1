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
#[doc(hidden)]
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
use self::disk::Disk;
use self::driver::Driver;
use self::inbox::{Inbox, Report};
use self::machine::{Machine, RealMachine};
use self::net::door::Door;
use self::net::wire::Close;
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
use isx_core::limits::{
    CHECKPOINT_EVERY, CLOSE_SESSIONS_AFTER, PENDING_REQUESTS_MAX, SCRUB_EVERY, TURN_BYTES_MAX, UNSEAL_AFTER,
    VERIFY_EVERY,
};
use isx_core::node::{Hibernation, Node, NodeConfig, Planted};
use isx_core::state::StateError;
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::observation::{ASKED_TO_STOP, Observation};
use isx_protocol::op::Pace;
use isx_security::ca::{CaError, FileError};
use isx_security::tls::TlsError;
use isx_store::{OpenError, Staging, StoreIdentityCheck};

/// More would only wait for the one core. Unit: threads.
const IO_THREADS_USUAL_MAX: usize = 8;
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
    /// A certificate or key can't be read.
    #[error("cannot read `{path}`")]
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

/// What all tasks of a node share.
pub(crate) struct Shared {
    cluster: ClusterId,
    node: NodeId,
    store_id: u128,
    /// How many times the store has been started.
    life: u64,
    /// Tells this process from any other on a copy of its disk.
    boot: u64,
    /// Where the log ended at the start.
    started_at: u64,
    /// Where it is synced to by now.
    persisted: std::sync::atomic::AtomicU64,
    /// See [`Node::required_level`].
    required_level: std::sync::atomic::AtomicU32,
    config: Config,
    credentials: Credentials,

    endpoint: quinn::Endpoint,
    door: Arc<Door>,
    inbox: Arc<Inbox>,
    peers: Peers,
    places: Arc<net::places::Places>,
    /// Whether this node can sign the certificates of hosts that join.
    signs_joins: bool,
    counters: Arc<Counters>,
    health: Health,
    access: gateway::access::Access,
    spans: telemetry::spans::Spans,
    overview: crate::http::Overview,
    /// How its runs since the last clean stop have ended.
    exits: Vec<Observation>,
    /// Base addresses of the HTTP gateway.
    urls: Vec<String>,
    gateways: crate::http::Gateways,
    feeds: crate::http::SharedFeeds,
    indexes: isx_protocol::query::IndexCache,
    /// What callers hold of this node's memory.
    accounts: Accounts,
    sending: Semaphore,
    receiving: Semaphore,
    staging: Arc<Staging>,
    copy_pace: CopyPace,
    read_ahead: Arc<ReadAhead>,
}

type Started = Result<(Arc<Inbox>, SocketAddr), StartError>;

/// The node's thread, from start to stop.
fn run(config: &Config, surroundings: Surroundings, started: &SyncSender<Started>) -> StopReason {
    let runtime = match runtime(config.io_threads) {
        Ok(runtime) => runtime,
        Err(source) => {
            let what = "a runtime";
            let _ = started.send(Err(StartError::System { what, source }));
            return StopReason::Asked;
        }
    };
    let reason = runtime.block_on(async {
        let node = match start(config, surroundings, &RealMachine) {
            Ok(node) => node,
            Err(error) => {
                peers::failed_start::report(config, &error).await;
                let _ = started.send(Err(error));
                return StopReason::Asked;
            }
        };
        let (shared, driver, keeper) = node;
        let address = shared.endpoint.local_addr().unwrap_or(config.listen);
        let _ = started.send(Ok((shared.inbox.clone(), address)));
        tokio::spawn(net::quic::accept(shared.clone()));
        tokio::spawn(pki::credentials::keep(shared.clone(), keeper));
        tokio::spawn(peers::observer::observe(shared.clone()));
        let reason = driver.run().await;
        shared.peers.say_goodbye(reason.fault().unwrap_or(ASKED_TO_STOP));
        os::exits::end_run(&config.data_dir, reason.fault());
        shared.endpoint.close(Close::Stopping.code(), b"the node stops");
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, shared.endpoint.wait_idle()).await;
        shared.door.close();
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

fn start(
    config: &Config,
    surroundings: Surroundings,
    machine: &impl Machine,
) -> Result<(Arc<Shared>, Driver, Keeper), StartError> {
    let began = std::time::Instant::now();
    let notifier = Arc::new(if surroundings.is_service {
        Notifier::from_environment()
    } else {
        Notifier::default()
    });
    check_data_dir(config)?;
    let loaded = Material::read(config)?.load(config)?;
    let (seed, server) = (loaded.material.key.clone(), loaded.server.clone());
    let (key, signs) = (loaded.facts.key_hash, config.ca_key.is_some());
    let counters = Arc::new(Counters::default());
    for address in [Some(config.listen), config.http].into_iter().flatten() {
        if surroundings.is_service {
            let what = "an address to listen on";
            os::address::wait_for(address, &notifier).map_err(|source| StartError::System { what, source })?;
        }
    }
    let bound = net::quic::bind(machine, config.listen, &seed, config.mtu_max, server, counters.clone());
    let (endpoint, door) = bound.map_err(|source| StartError::Bind {
        listen: config.listen,
        source,
    })?;
    let http = gateway::bind(config)?;
    let (credentials, keeper) = Credentials::new(loaded);
    os::room::wait_for_room(&config.data_dir, &notifier);
    notifier.status("opening the store");
    notifier.extend(config.stop_timeout * 4);
    let check = StoreIdentityCheck {
        cluster: config.cluster,
        node: config.node,
        create: Some(random()),
    };
    let (progress, patience) = (notifier.clone(), config.stop_timeout * 4);
    let tell = move |file: &'static str, done: f64| {
        let work = match file == isx_store::CONVERSION {
            true => format!("converting {file}"),
            false => format!("repairing {file} after a crash"),
        };
        progress.status(&format!("{work}, {:.0} %", done * 100.0));
        progress.extend(patience);
    };
    private(&config.data_dir).map_err(|source| StartError::File {
        path: config.data_dir.clone(),
        source,
    })?;
    let memory = os::memory::of(config.memory);
    let opened = machine
        .open(&config.data_dir, check, memory, tell)
        .map_err(|source| StartError::Store {
            path: config.data_dir.clone(),
            source: Box::new(source),
        })?;
    notifier.status("recovering");
    let started_at = opened.recovered.last_seq.0;
    let mut store = opened.store;
    let mut effects = Vec::new();
    let mut node = Node::new(
        NodeConfig {
            cluster: config.cluster,
            node: config.node,
            name: config.name.clone(),
            address: config.advertise.clone(),
            zone: config.zone.clone(),
            store_id: opened.identity.store_id,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            seed: random() as u64,
            founders: config.founders.clone(),
            services: config.services.clone(),
            conducts: true,
            requests_max: PENDING_REQUESTS_MAX,
            memory,
            turn_bytes: TURN_BYTES_MAX,
            log_tail_entries: machine.log_tail_entries(),
            checkpoint_every: CHECKPOINT_EVERY,
            hibernation: Hibernation::USUAL,
            close_sessions_after: CLOSE_SESSIONS_AFTER,
            unseal_after: UNSEAL_AFTER,
            tells_messages: false,
            key: Some(key),
            signs,
            verify_every: VERIFY_EVERY,
            scrub_every: SCRUB_EVERY,
            skips: config.skip_entries.clone(),
            planted: Planted::default(),
        },
        opened.recovered,
        os::clock::now(),
        &mut store,
        &mut effects,
    )
    .map_err(|source| StartError::Recover {
        path: config.data_dir.clone(),
        source,
    })?;
    if !config.uses_leases() {
        node.disable_leases();
    }

    let system = |what| move |source| StartError::System { what, source };
    let inbox = Arc::new(Inbox::default());
    let read_ahead = ReadAhead::start(store.reader(), machine.cold_wait());
    let mut faults = faults::FaultFile::new(config.faults.clone());
    // Damage that was caused before this start is in the store.
    faults.read();
    let disk = Disk::start(
        machine,
        opened.log,
        opened.writer,
        read_ahead.clone(),
        &inbox,
        &counters,
        faults.sync_delay_ms.clone(),
    )
    .map_err(system("the disk threads"))?;
    if surroundings.is_service {
        let signals = Signals::listen().map_err(system("signals"))?;
        tokio::spawn(signals.forward(inbox.clone()));
    }
    let shared = Arc::new(Shared {
        cluster: config.cluster,
        node: config.node,
        store_id: opened.identity.store_id,
        life: opened.life,
        boot: random() as u64,
        started_at,
        persisted: started_at.into(),
        required_level: isx_protocol::level::BASE.into(),
        config: config.clone(),
        credentials,
        signs_joins: signs,
        endpoint,
        door,
        inbox,
        peers: Peers::new(config.node),
        places: Arc::new(net::places::Places::new(os::open_files::spare())),
        spans: telemetry::spans::Spans::start(config, &counters),
        counters,
        health: Health::default(),
        overview: Default::default(),
        access: gateway::access::Access::new(),
        gateways: Default::default(),
        feeds: Default::default(),
        indexes: Default::default(),
        urls: http
            .iter()
            .filter_map(|listener| listener.url(&config.advertise))
            .collect(),
        exits: os::exits::begin_run(&config.data_dir),
        accounts: Accounts::default(),
        sending: Semaphore::new(peers::snapshots::SENDING_MAX),
        receiving: Semaphore::new(peers::snapshots::RECEIVING_MAX),
        staging: store.staging().clone(),
        read_ahead,
        copy_pace: CopyPace::new(Pace::Normal.bytes_per_second()),
    });
    shared.access.learn_list(node.access_list());
    shared.peers.want(&shared, node.wanted_peers());
    // The founders, or whom the last checkpoint knew: also those that have left.
    shared.peers.learn(&shared, node.map().nodes.values());
    let address = shared.endpoint.local_addr().map_err(system("the socket's address"))?;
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
    let driver = Driver::new(shared.clone(), node, store, disk, notifier, faults, effects);
    Ok((shared, driver, keeper))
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
    Material::read(config)?.load(config).map(drop)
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
