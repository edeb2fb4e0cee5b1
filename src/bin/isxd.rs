//! The isx daemon: flags to configuration to `daemon::run` to exit code.
use std::error::Error;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use isx::daemon::config::Config;
use isx::daemon::error::RunError;
use isx::daemon::inspect::{InspectError, Inspection, Tail};
use isx::daemon::shell::{EnrollError, Enrolment, check_files, defer_huge_pages, enroll, stderr};
use isx::protocol::member::check_listen;
use isx::protocol::operator::SkippedEntry;
use isx::protocol::settings::misspelt;
use isx::security::files::Draft;

/// See Cargo.toml for why.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The isx daemon: one node of a cluster.
#[derive(Debug, Parser)]
#[command(
    version,
    arg_required_else_help = true,
    after_help = "\
Examples:
  isxd check-config --config /etc/isx/isxd.toml
  isxd run --config /etc/isx/isxd.toml
  isxd join --token-file join-line --name n4 --listen 10.0.0.4:7401 --dir /var/lib/isx

Any setting `section.key` of the file is overridden by the variable ISX_SECTION_KEY.

Exit codes:
   0  stopped as asked                      76  removed from the cluster
   2  wrong command line                    77  permission, token or certificate refused
  70  an internal error                     78  configuration, another node's store, or lost data
  74  disk failed                           79  disk full
  75  may be over soon: port, network       80  data of a newer isxd"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the node until SIGTERM or SIGINT
    Run {
        #[command(flatten)]
        file: ConfigFile,
        /// Leave an entry out of a shard's log for good; as ENTRY_BLOCKED names it, and on every node, always
        #[arg(long, value_name = "SHARD:INDEX:TERM")]
        skip_entry: Vec<SkippedEntry>,
    },
    /// Check the configuration, its certificates and keys; change nothing
    CheckConfig {
        #[command(flatten)]
        file: ConfigFile,
        /// Check the settings only, not the files that they name
        #[arg(long)]
        settings_only: bool,
    },
    /// Print the settings in effect, each with its origin: file, environment or default
    PrintConfig {
        #[command(flatten)]
        file: ConfigFile,
        /// What it prints anyway; scripts may still name it
        #[arg(long, hide = true)]
        effective: bool,
    },
    /// Let a founder with a hand-written configuration start for the first time
    #[command(after_help = "\
Example:
  isxd init-data --never-started --config /etc/isx/isxd.toml

A node makes its data once. `isxctl cluster init` and `isxd join` leave a mark in the data directory, and the first \
start uses it up; this command leaves the mark for a configuration that was written by hand, and replaces one that is \
older than the 7 days for which it holds. A node that has run and lost its data must not use it: let its host join under \
a new id.")]
    InitData {
        #[command(flatten)]
        file: ConfigFile,
        /// State that this node has never run
        #[arg(long)]
        never_started: bool,
    },
    /// Make this host a node of a cluster: key, certificate and configuration
    #[command(after_help = "\
Example:
  isxd join --token-file join-line --name n4 --zone b --listen 10.0.0.4:7401 --dir /var/lib/isx
  ssh n1 isxctl token create | isxd join --name n4 --listen 10.0.0.4:7401 --dir /var/lib/isx

The line comes from `isxctl token create` and is secret. It is read from a file or from standard input. On the \
command line everybody on this machine can see it: --visible-token says that this is wanted.")]
    Join(Join),
    /// Show what a data directory holds, and export its entities; needs no cluster
    #[command(after_help = "\
Examples:
  isxd inspect --config /etc/isx/isxd.toml
  isxd inspect /var/lib/isx/data --export campaign --out campaign.jsonl
  isxctl campaign import campaign.jsonl

No isxd may run on the directory. What a crash left open is repaired, as a start would; nothing else is \
written. Entities are those of the last entry that this node knows to be committed. --assume-committed \
applies the entries behind it too: the lost nodes may have acknowledged them, or replaced them.")]
    Inspect(Inspect),
    /// Let a stopped node vote although its log may lack acknowledged writes
    #[command(after_help = "\
Example:
  isxd accept-loss --yes --config /etc/isx/isxd.toml

A node that discards the last record of its log waits for the other voters of its shards (`isxctl health \
LOG_RECOVERING`). Use this command only if one of them will never return. Stop the node first, and start it \
afterwards. Acknowledged writes that only the missing voter holds are lost. Never start that voter again: \
replace it with `isxctl node replace`.")]
    AcceptLoss {
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that acknowledged writes may be lost
        #[arg(long, required = true)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct Inspect {
    /// The data directory
    #[arg(required_unless_present = "config")]
    dir: Option<PathBuf>,
    /// The node's configuration: names the data directory where DIR is not given, and the first shards
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print this service's entities as JSON lines that `isxctl SERVICE import` reads
    #[arg(long, value_name = "SERVICE")]
    export: Option<String>,
    /// Write the export to a new file
    #[arg(long, value_name = "FILE", requires = "export")]
    out: Option<PathBuf>,
    /// Apply log entries that are not known to be committed
    #[arg(long)]
    assume_committed: bool,
    /// Print the overview as JSON
    #[arg(long, conflicts_with = "export")]
    json: bool,
}

#[derive(Debug, Args)]
struct ConfigFile {
    /// The configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/isx/isxd.toml")]
    config: PathBuf,
}

#[derive(Debug, Args)]
struct Join {
    /// File with the join line, or `-` for standard input
    #[arg(long, value_name = "FILE", default_value = "-", conflicts_with = "visible_token")]
    token_file: PathBuf,
    /// The join line itself, although others can see it
    #[arg(long, value_name = "LINE")]
    visible_token: Option<String>,
    /// The node's name
    #[arg(long)]
    name: String,
    /// Its failure domain
    #[arg(long, default_value = "default")]
    zone: String,
    /// Where it listens (UDP)
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = check_listen)]
    listen: SocketAddr,
    /// Where peers and clients reach it, if that is not where it listens
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Where its configuration, certificates and data go
    #[arg(long, default_value = "/var/lib/isx")]
    dir: PathBuf,
}

/// Writes a line to standard error and ignores errors: a closed pipe must not stop a command halfway.
macro_rules! tell {
    ($($part:tt)*) => {{
        stderr::write_line((format!($($part)*) + "\n").as_bytes());
    }};
}

/// Writes to standard output. A closed pipe is no error, a full disk is.
fn answer(text: &str) -> Result<(), RunError> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(source) if source.kind() != io::ErrorKind::BrokenPipe => Err(RunError::Write {
            path: PathBuf::from("standard output"),
            source,
        }),
        _ => Ok(()),
    }
}

fn main() -> ExitCode {
    // Whatever starts it: what this process makes is for its user only. Certificates, which all may read, say so.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let command = Cli::parse().command;
    if matches!(command, Command::Run { .. }) {
        stderr::start_queue();
    }
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for told in names.filter_map(|name| misspelt(&name)) {
        tell!("warning: {told}");
    }
    match run(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tell!("error: {error}");
            let mut cause = error.source();
            while let Some(error) = cause {
                tell!("  cause  {error}");
                cause = error.source();
            }
            if let Some(fate) = error.fate_of_data() {
                tell!("  data   {fate}");
            }
            stderr::flush();
            ExitCode::from(error.exit_code())
        }
    }
}

fn run(command: Command) -> Result<(), RunError> {
    match command {
        Command::Run { file, skip_entry } => {
            let mut config = Config::load(&file.config)?;
            config.skip_entries.extend(skip_entry);
            defer_huge_pages(config.memory);
            isx::daemon::run(config)
        }
        Command::CheckConfig { file, settings_only } => {
            let config = Config::load(&file.config)?;
            if !settings_only {
                check_files(&config).map_err(|source| RunError::Start {
                    node: config.name.clone(),
                    source: Box::new(source),
                })?;
            }
            let checked = if settings_only {
                "the settings are"
            } else {
                "settings and certificates are"
            };
            answer(&format!(
                "{}: {checked} fine: {} ({}) of {}, listens on {}, data in {}\n",
                file.config.display(),
                config.name,
                config.node,
                config.cluster_name,
                config.listen,
                config.data_dir.display()
            ))
        }
        Command::PrintConfig { file, effective: _ } => {
            answer(&Config::load(&file.config)?.print_effective().to_string())
        }
        Command::InitData { file, never_started } => {
            let config = Config::load(&file.config)?;
            isx::daemon::init_data(&config, never_started)?;
            answer(&format!(
                "{} may start for the first time with {}\nnext   isxd run --config {}\n",
                config.name,
                config.data_dir.display(),
                file.config.display()
            ))
        }
        Command::AcceptLoss { file, yes: _ } => {
            let config = Config::load(&file.config)?;
            let outcome = match isx::daemon::accept_loss(&config)? {
                true => {
                    "will vote with its log as it is. Never start the missing voter again: replace it with `isxctl node replace`"
                }
                false => "was not waiting for other voters: there is no loss to accept",
            };
            answer(&format!(
                "{} {outcome}\nnext   isxd run --config {}\n",
                config.name,
                file.config.display()
            ))
        }
        Command::Inspect(wanted) => inspect(&wanted),
        Command::Join(join) => {
            let line = match join.visible_token {
                Some(line) => line,
                None => read_line(&join.token_file).map_err(|source| {
                    RunError::Enroll(EnrollError::ReadLine {
                        path: join.token_file.clone(),
                        source,
                    })
                })?,
            };
            let enrolled = enroll(
                &line,
                &Enrolment {
                    name: join.name,
                    zone: join.zone,
                    listen: join.listen,
                    advertise: join.advertise.unwrap_or_else(|| join.listen.to_string()),
                    dir: join.dir,
                },
                &mut |why| tell!("{why}"),
            )?;
            answer(&format!(
                "this host is {} ({}) of cluster {}; it holds no data yet\nnext   isxd run --config {}\n",
                enrolled.joined.node.id,
                enrolled.joined.node.name,
                enrolled.joined.cluster,
                enrolled.config.display()
            ))
        }
    }
}

fn inspect(wanted: &Inspect) -> Result<(), RunError> {
    let tail = if wanted.assume_committed {
        Tail::Apply
    } else {
        Tail::LeaveOut
    };
    let config = wanted.config.as_deref().map(Config::load).transpose()?;
    let dir = match (&wanted.dir, &config) {
        (Some(dir), _) => dir.clone(),
        (None, Some(config)) => config.data_dir.clone(),
        (None, None) => unreachable!("one of the two is required by the command line"),
    };
    let inspection = Inspection::open(&dir, config.as_ref(), tail)?;
    let Some(service) = &wanted.export else {
        let found = inspection.found()?;
        return answer(&match wanted.json {
            true => {
                let json = serde_json::to_string_pretty(&found).map_err(|error| InspectError::Write(error.into()))?;
                format!("{json}\n")
            }
            false => found.text().to_string(),
        });
    };
    let exported = match &wanted.out {
        Some(path) => {
            let failed = |source| RunError::Write {
                path: path.clone(),
                source,
            };
            let mut out = Draft::new_file(path).map_err(failed)?;
            let exported = inspection.export(service, &mut out)?;
            out.finish().map_err(failed)?;
            exported
        }
        None => inspection.export(service, &mut std::io::BufWriter::new(std::io::stdout().lock()))?,
    };
    tell!("{} entities of {service} exported", exported.count);
    for left in &exported.left {
        tell!("not exported: {left}");
    }
    Ok(())
}

/// The join line: a file's content, or what comes through standard input. A person at a terminal is asked for it.
fn read_line(path: &Path) -> io::Result<String> {
    if path != Path::new("-") {
        return std::fs::read_to_string(path);
    }
    let mut input = io::stdin().lock();
    if input.is_terminal() {
        let _ = write!(io::stderr(), "join line (from `isxctl token create`): ");
    }
    let mut line = String::new();
    (&mut input).take(JOIN_LINE_BYTES_MAX).read_line(&mut line)?;
    Ok(line)
}

/// Longest join line: some hundred endpoints. Unit: bytes.
const JOIN_LINE_BYTES_MAX: u64 = 64 << 10;
