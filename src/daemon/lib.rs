//! `isxd`: a deterministic `core`, a `store`, and the `shell` that drives both with real sockets and files.
pub mod config;
pub mod error;
mod http;
pub mod inspect;
pub mod layout;
mod metrics;
pub mod shell;
use isx_security::first_start::write_mark;

use self::config::{Config, LogFormat};
use self::error::{RunError, exit};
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
        if isx_core::integrity::is_guarded() {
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
        entry.file_name() != isx_security::first_start::MARK && entry.file_name() != "lost+found"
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
    let expected = isx_store::StoreIdentityCheck {
        cluster: config.cluster,
        node: config.node,
        create: None,
    };
    let path = &config.data_dir;
    let mut opened = isx_store::open(path, expected).map_err(|source| inspect::InspectError::Open {
        path: path.clone(),
        source: Box::new(source),
    })?;
    opened.accept_loss().map_err(|error| RunError::Write {
        path: path.clone(),
        source: std::io::Error::other(error),
    })
}
