//! `isxd`: a deterministic `core`, a `store`, and the `shell` that drives both with real sockets and files.
pub mod config;
pub mod error;
mod http;
pub mod inspect;
mod lane_files;
pub mod layout;
mod metrics;
pub mod shell;
use isx_durable::first_start::write_mark;

use self::config::{Config, ConfigError, LogFormat, Source};
use self::error::{RunError, exit};
use self::lane_files::{LaneFiles, LaneState};
use self::shell::{RunningNode, Surroundings, stderr};

/// Runs a node as this process until it is told to stop, by SIGTERM or SIGINT.
pub fn run(config: Config) -> Result<(), RunError> {
    start_logging(config.log_format, &config.log_level, config.data_dir.clone());
    shell::os::open_files::raise_limit();
    let name = config.name.clone();
    let stopped = RunningNode::start(config, Surroundings { is_service: true }).map(RunningNode::join);
    stderr::flush();
    RunError::of_stop(stopped.map_err(|source| RunError::Start {
        node: name,
        source: Box::new(source),
    })?)
}

/// Sends log lines and panics to standard error, through its queue.
fn start_logging(format: LogFormat, level: &str, data_dir: std::path::PathBuf) {
    stderr::start_queue();
    shell::log_to_stderr(format, level);
    // A node that has lost one of its parts must not go on with the rest.
    std::panic::set_hook(Box::new(move |panic| {
        // The store makes an error of it that names the file.
        if isx_store::is_guarded() {
            tracing::error!("the store's library gave up: {panic}");
            return;
        }
        tracing::error!("isx broke a promise of its own: {panic}; please report this");
        if isx_state::apply::is_guarded() {
            // It happened while an entry was applied: that copy of its shard stops, the node's others go on.
            return;
        }
        shell::os::exits::end_run(&data_dir, Some(&format!("an internal error: {panic}")));
        stderr::flush();
        std::process::exit(exit::INTERNAL.into());
    }));
}

/// Lets a founder whose configuration was written by hand start for the first time: leaves the mark that `isxctl cluster init`
/// would have left.
pub fn init_data(config: &Config, never_started: bool) -> Result<(), RunError> {
    let refused = |why: String| RunError::InitData {
        path: config.data_dir.clone(),
        why,
    };
    let (node, name) = (config.node, &config.name);
    if !config.founders.iter().any(|founder| founder.id == node) {
        return Err(refused(format!(
            "{node} is not in bootstrap.nodes, so it is no founder; `isxd join` makes the data directory of a node that joins"
        )));
    }
    if !never_started {
        return Err(refused(format!(
            "if {name} has ever run, it must not begin again with empty data: its peers count on what it acknowledged, and \
             where most of them begin again they found an empty cluster under the old name. If it has run, let the host join \
             under a new id. If it has never run, repeat this with --never-started"
        )));
    }
    if shell::check_data_dir(config).is_err() {
        return Err(refused("it is no directory".to_owned()));
    }
    let is_other = |entry: &std::fs::DirEntry| {
        entry.file_name() != isx_durable::first_start::MARK && entry.file_name() != "lost+found"
    };
    let found = std::fs::read_dir(&config.data_dir).map(|entries| entries.flatten().find(is_other));
    if let Ok(Some(found)) = found {
        return Err(refused(format!(
            "it holds `{}`, so it is not a new node's",
            found.file_name().display()
        )));
    }
    write_mark(&config.data_dir, config.cluster, node).map_err(|source| RunError::Write {
        path: config.data_dir.clone(),
        source,
    })
}

/// Lets a stopped node vote with its log as it is, although that may lack acknowledged writes. Returns whether the node was waiting for
/// other voters.
pub fn accept_loss(config: &Config) -> Result<bool, RunError> {
    let others = read_lane_files(config)?.with_state(LaneState::Present);
    let mut was_waiting = false;
    // Lane 0 stays open meanwhile: its lock keeps isxd from starting.
    let mut stores = Vec::new();
    for node in std::iter::once(config.node).chain(others) {
        let expected = isx_store::StoreIdentityCheck {
            cluster: config.cluster,
            node,
            create: None,
        };
        let path = lane_files::dir(&config.data_dir, node.lane());
        let mut opened = isx_store::open(&path, expected).map_err(|source| inspect::InspectError::Open {
            path: path.clone(),
            source: Box::new(source),
        })?;
        was_waiting |= opened.accept_loss().map_err(|error| RunError::Write {
            path,
            source: std::io::Error::other(error),
        })?;
        stores.extend(stores.is_empty().then_some(opened));
    }
    Ok(was_waiting)
}

/// Lets a stopped node start without a lane whose files are lost. The cluster then rebuilds that lane's replicas.
pub fn forget_lane(config: &Config, lane: u32) -> Result<(), RunError> {
    let refused = |why: String| ConfigError::Value {
        path: config.data_dir.clone(),
        key: format!("lane {lane}"),
        source_of: Source::File,
        why: format!("{why}; nothing was changed"),
    };
    let unwritable = |source| RunError::Write {
        path: config.data_dir.clone(),
        source,
    };
    let lock = std::fs::File::open(&config.data_dir).map_err(unwritable)?;
    if lock.try_lock().is_err() {
        return Err(refused("a node is running on this data directory; stop it first".to_owned()).into());
    }
    let mut files = read_lane_files(config)?;
    let find = |state| files.with_state(state).into_iter().find(|id| id.lane() == lane);
    let why = match find(LaneState::Present).or(find(LaneState::Lost)) {
        _ if lane == 0 => {
            "it holds the node's identity; replace the whole node with `isxctl node add --replaces NODE`".to_owned()
        }
        None => format!("{} has no such lane", config.name),
        Some(_) if lane_files::has_store(&config.data_dir, lane) => {
            let dir = lane_files::dir(&config.data_dir, lane);
            format!(
                "`{}` still has a store; if that is damaged, first move it out of the data directory",
                dir.display()
            )
        }
        Some(id) => return files.set(id, LaneState::Lost).map_err(unwritable),
    };
    Err(refused(why).into())
}

fn read_lane_files(config: &Config) -> Result<LaneFiles, ConfigError> {
    LaneFiles::read(&config.data_dir, config.node).map_err(|source| ConfigError::Read {
        path: config.data_dir.join(lane_files::LIST),
        source,
    })
}
