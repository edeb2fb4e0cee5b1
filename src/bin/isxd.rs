//! The isx daemon: flags to configuration to `daemon::run` to exit code.
use std::error::Error;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::CommandFactory as _;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use isx::protocol::member::check_listen;
use isx::protocol::operator::SkippedEntry;
use isx::protocol::settings::misspelt;
use isx_daemon::config::Config;
use isx_daemon::error::RunError;
use isx_daemon::inspect::{InspectError, Inspection, Tail};
use isx_daemon::layout::{self, Account, act_as};
use isx_daemon::shell::{EnrollError, Enrolment, Gateway, defer_huge_pages, enroll_with, preflight, stderr};
use isx_security::files::Draft;
use isx_security::sealed::{self, Secret};

/// See Cargo.toml for why.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run and maintain one node of an isx cluster.
#[derive(Debug, Parser)]
#[command(
    version = isx::protocol::level::version_text(),
    arg_required_else_help = true,
    after_help = "\
Examples:
  isxd install ./n1
  isxd check-config
  isxd run --config isxd.toml
  isxd join --token-file join-line --name n4 --listen 10.0.0.4:7401 --dir /var/lib/isx

The environment variable ISX_SECTION_KEY overrides the setting `section.key`.

Exit codes:
   0  clean shutdown
   2  invalid command line
  70  internal error
  74  disk failure
  75  temporary port or network failure; retry
  76  node was removed from the cluster
  77  permission denied, or token or certificate rejected
  78  invalid configuration, another node's data, or lost data; the message says which
  79  disk full
  80  data was written by a newer isxd"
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
        /// Skip the log entry that ENTRY_BLOCKED names; pass this on every node, at every start
        #[arg(long, value_name = "SHARD:INDEX:TERM")]
        skip_entry: Vec<SkippedEntry>,
    },
    /// Check what a start needs: settings, certificates, keys, the data directory and the ports
    CheckConfig {
        #[command(flatten)]
        file: ConfigFile,
        /// Check only the settings, not the files they name
        #[arg(long)]
        settings_only: bool,
    },
    /// Print each effective setting and its source: file, environment or default
    PrintConfig {
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Prepare the first start of a founding node that was configured by hand
    #[command(after_help = "\
Example:
  isxd init-data --never-started --config /etc/isx/isxd.toml

A node creates its store only if the data directory has a first-start marker, which is valid for 7 days. `isxctl \
cluster init` and `isxd join` write the marker, and the first start consumes it. This command writes one for a \
hand-written configuration, or replaces an expired one. Never use it on a node that has run and lost its data: join \
that host under a new id.")]
    InitData {
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that this node has never run
        #[arg(long)]
        never_started: bool,
    },
    /// Install a founding node's folder from `isxctl cluster init` on this host
    #[command(after_help = "\
Example:
  sudo isxd install ./n1
  sudo systemctl enable --now isxd")]
    Install {
        /// The node's folder
        folder: PathBuf,
        /// Directory for the configuration, certificates and data
        #[arg(long, default_value = layout::STATE_DIR)]
        dir: PathBuf,
    },
    /// Write manual pages and shell completions, for packaging
    #[command(hide = true)]
    GenerateDocs { dir: PathBuf },
    /// Join this host to a cluster and write its key, certificate and configuration
    #[command(after_help = "\
Example:
  isxd join --token-file join-line --name n4 --zone b --listen 10.0.0.4:7401 --dir /var/lib/isx
  ssh n1 isxctl token create | isxd join --name n4 --listen 10.0.0.4:7401 --dir /var/lib/isx

The token comes from `isxctl token create` and is secret. Pass it in a file or on standard input. With \
--visible-token, every user of this machine can see it in the process list.")]
    Join(Join),
    /// Inspect a data directory or export its entities, offline
    #[command(after_help = "\
Examples:
  isxd inspect --config /etc/isx/isxd.toml
  isxd inspect /var/lib/isx/data --export campaign --out campaign.jsonl
  isxctl campaign import campaign.jsonl

Stop isxd first. This command runs the same crash recovery as a normal start and writes nothing else to the \
directory. It shows entities as of the last log entry known to be committed. --assume-committed also applies later \
entries, which the lost nodes may have acknowledged or overwritten.")]
    Inspect(Inspect),
    /// Let a stopped node vote although its log may lack acknowledged writes
    #[command(after_help = "\
Example:
  isxd accept-loss --yes --config /etc/isx/isxd.toml

A node that discards the last record of its log waits for the other voters of its shards (`isxctl health \
LOG_RECOVERING`). Use this command only if one of them will never return. Stop the node first, and start it \
afterwards. Acknowledged writes that only the missing voter holds are lost. The cluster \
then refuses that voter, so that `isxd inspect` can still export them. Replace it with `isxctl node replace`.")]
    AcceptLoss {
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that acknowledged writes may be lost
        #[arg(long, required = true)]
        yes: bool,
    },
    /// Let a stopped node start without a lane whose files are lost
    #[command(after_help = "\
Example:
  isxd forget-lane 2 --yes --config /etc/isx/isxd.toml

A node does not start while the directory of one of its lanes is missing. After this command it does. The cluster then \
rebuilds the lane's replicas from those on other nodes, and the node starts an empty lane in its place. A shard that had \
its only replica in that lane is lost.")]
    ForgetLane {
        /// Number of the lane, as in data/lanes/NUMBER
        lane: u32,
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that the lane's files will not come back
        #[arg(long, required = true)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct Inspect {
    /// Data directory
    #[arg(required_unless_present = "config")]
    dir: Option<PathBuf>,
    /// Node configuration; supplies the initial shards and the default for DIR
    #[arg(long, value_name = "FILE", value_parser = config_path())]
    config: Option<PathBuf>,
    /// Print this service's entities as JSON lines that `isxctl SERVICE import` reads
    #[arg(long, value_name = "SERVICE", group = "output")]
    export: Option<String>,
    /// Print all replicas for `isxctl recover`; implies --assume-committed
    #[arg(long, group = "output", conflicts_with = "json")]
    salvage: bool,
    /// Encrypt the salvage with the key in this file: 64 hex digits, as from `openssl rand -hex 32`
    #[arg(long, value_name = "FILE", requires = "salvage", conflicts_with = "export")]
    #[arg(value_parser = PathBufValueParser::new().try_map(|path| read_secret(&path)))]
    key_file: Option<Secret>,
    /// Write the export or the salvage to a new file
    #[arg(long, value_name = "FILE", requires = "output")]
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
    /// Configuration file; if the default does not exist, /var/lib/isx/isxd.toml
    #[arg(long, value_name = "FILE", default_value = "/etc/isx/isxd.toml", value_parser = config_path())]
    config: PathBuf,
}

#[derive(Debug, Args)]
struct Join {
    /// Read the join token from this file, or - for standard input
    #[arg(long, value_name = "FILE", default_value = "-", conflicts_with = "visible_token")]
    token_file: PathBuf,
    /// Pass the join token on the command line, where other users can see it
    #[arg(long, value_name = "LINE")]
    visible_token: Option<String>,
    /// Node name
    #[arg(long)]
    name: String,
    /// Zone (failure domain) of the node
    #[arg(long, default_value = "default")]
    zone: String,
    /// UDP address to listen on
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = check_listen)]
    listen: SocketAddr,
    /// Address that peers and clients connect to, if it differs from --listen
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// TCP port of the HTTP gateway; by default the node gets a gateway if the cluster has one
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    http_port: Option<u16>,
    /// Run no HTTP gateway on this node
    #[arg(long, conflicts_with = "http_port")]
    no_http: bool,
    /// Directory for the configuration, certificates and data
    #[arg(long, default_value = "/var/lib/isx")]
    dir: PathBuf,
}

/// Writes a line to standard error and ignores errors: a closed pipe must not stop a command halfway.
macro_rules! tell {
    ($($part:tt)*) => {{
        let line = format!($($part)*) + "\n";
        // An error's further lines are indented.
        let priority = if line.starts_with("error") || line.starts_with(' ') { 3 } else { 4 };
        stderr::write_with_priority(priority, line.as_bytes());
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

fn config_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| layout::find_config(&path))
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
            let mut config = load(&file.config)?;
            config.skip_entries.extend(skip_entry);
            defer_huge_pages(config.memory);
            isx_daemon::run(config)
        }
        Command::CheckConfig { file, settings_only } => {
            let config = load(&file.config)?;
            if !settings_only {
                check_start(&file.config, &config)?;
            }
            let checked = if settings_only {
                "the settings are"
            } else {
                "settings and certificates are"
            };
            // A node that has joined has the default name in its configuration, whatever its cluster is called.
            let cluster = match config.cluster_name.as_str() {
                "isx" => format!("cluster {}", config.cluster),
                name => name.to_owned(),
            };
            answer(&format!(
                "{}: {checked} fine: {} ({}) of {cluster}, listens on {}, data in {}\n",
                file.config.display(),
                config.name,
                config.node,
                config.listen,
                config.data_dir.display()
            ))
        }
        Command::PrintConfig { file } => answer(&load(&file.config)?.print_effective().to_string()),
        Command::InitData { file, never_started } => {
            let config = load(&file.config)?;
            act_as(Account::owner(&config.data_dir), || {
                isx_daemon::init_data(&config, never_started)
            })?;
            answer(&format!(
                "{} may start for the first time with {}\nnext   isxd run --config {}\n",
                config.name,
                config.data_dir.display(),
                file.config.display()
            ))
        }
        Command::AcceptLoss { file, yes: _ } => {
            let config = load(&file.config)?;
            let outcome = match act_as(Account::owner(&config.data_dir), || isx_daemon::accept_loss(&config))? {
                true => {
                    "will vote with its log as it is. Keep the missing voter stopped: `isxctl health` reports when the cluster refuses it"
                }
                false => "was not waiting for other voters: there is no loss to accept",
            };
            answer(&format!(
                "{} {outcome}\nnext   isxd run --config {}\n",
                config.name,
                file.config.display()
            ))
        }
        Command::ForgetLane { lane, file, yes: _ } => {
            let config = load(&file.config)?;
            act_as(Account::owner(&config.data_dir), || {
                isx_daemon::forget_lane(&config, lane)
            })?;
            answer(&format!(
                "{} will start without the files of lane {lane}. A shard that has no majority without them stays unavailable, and \
                 `isxctl health` reports it. If the files turn up while `isxctl top lanes` shows the lane as lost, \
                 put them back and restart the node.\nnext   isxd run --config {}\n",
                config.name,
                file.config.display()
            ))
        }
        Command::Install { folder, dir } => {
            let config = layout::install(&folder, &dir)?;
            answer(&format!(
                "{} of {} is installed in {}; delete {}, which holds its keys\nnext   {}\n",
                config.name,
                config.cluster_name,
                dir.display(),
                folder.display(),
                layout::start_command(&dir)
            ))
        }
        Command::GenerateDocs { dir } => generate_docs(&dir).map_err(|source| RunError::Write { path: dir, source }),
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
            let enrolment = Enrolment {
                name: join.name,
                zone: join.zone,
                listen: join.listen,
                advertise: join.advertise.unwrap_or_else(|| join.listen.to_string()),
                dir: join.dir,
            };
            let gateway = match join.http_port {
                Some(port) => Gateway::Port(port),
                None if join.no_http => Gateway::Off,
                None => Gateway::Inherit,
            };
            let enrolled = act_as(Account::prepare(&enrolment.dir)?, || {
                enroll_with(&line, &enrolment, gateway, &mut |why| tell!("{why}"))
            })?;
            answer(&format!(
                "this host is {} ({}) of cluster {}; it holds no data yet\nnext   {}\n",
                enrolled.joined.node.id,
                enrolled.joined.node.name,
                enrolled.joined.cluster,
                layout::start_command(&enrolment.dir)
            ))
        }
    }
}

fn generate_docs(dir: &Path) -> io::Result<()> {
    let mut command = Cli::command().name("isxd");
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        clap_complete::generate_to(shell, &mut command, "isxd", dir)?;
    }
    clap_mangen::generate_to(Cli::command().name("isxd"), dir)
}

/// Checks with the rights of the user that will run the node, which must also be able to read the configuration.
fn check_start(path: &Path, config: &Config) -> Result<(), RunError> {
    let warnings = act_as(Account::for_data(&config.data_dir), || {
        let checked = preflight(&Config::load(path)?, layout::is_installed(path));
        checked.map_err(|source| RunError::Start {
            node: config.name.clone(),
            source: Box::new(source),
        })
    })?;
    warnings.iter().for_each(|warning| tell!("warning: {warning}"));
    Ok(())
}

fn load(path: &Path) -> Result<Config, RunError> {
    let config = Config::load(path)?;
    Ok(config)
}

fn inspect(wanted: &Inspect) -> Result<(), RunError> {
    let tail = if wanted.assume_committed || wanted.salvage {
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
    if let Some(warning) = inspection.log_warning() {
        tell!("warning: {warning}");
    }
    if wanted.salvage {
        return write_to(wanted.out.as_deref(), |out| {
            let Some(secret) = &wanted.key_file else {
                return inspection.salvage(out);
            };
            let mut out = sealed::Writer::new(secret, out)?;
            inspection.salvage(&mut out)?;
            Ok(out.finish().map(drop)?)
        });
    }
    let Some(service) = &wanted.export else {
        let found = inspection.found()?;
        return answer(&match wanted.json {
            true => {
                let mut json = serde_json::to_value(&found).map_err(|error| InspectError::Write(error.into()))?;
                if let Some(warning) = inspection.log_warning() {
                    json["warning"] = warning.into();
                }
                format!("{json:#}\n")
            }
            false => found.text().to_string(),
        });
    };
    let exported = write_to(wanted.out.as_deref(), |out| inspection.export(service, out))?;
    tell!("{} entities of {service} exported", exported.count);
    for left in &exported.left {
        tell!("not exported: {left}");
    }
    Ok(())
}

fn read_secret(path: &Path) -> Result<Secret, String> {
    let text = isx_security::files::read_credentials(path).map_err(|error| error.to_string())?;
    Secret::parse(&text).ok_or_else(|| Secret::FORM.to_owned())
}

/// Writes to a new file, or without a path to standard output.
fn write_to<T>(
    path: Option<&Path>,
    write: impl FnOnce(&mut dyn io::Write) -> Result<T, InspectError>,
) -> Result<T, RunError> {
    let Some(path) = path else {
        return Ok(write(&mut io::BufWriter::new(io::stdout().lock()))?);
    };
    let failed = |source| RunError::Write {
        path: path.to_owned(),
        source,
    };
    let mut out = Draft::new_file(path).map_err(failed)?;
    let written = write(&mut out)?;
    out.finish().map_err(failed)?;
    Ok(written)
}

/// The join line: a file's content, or what comes through standard input. A person at a terminal is asked for it.
fn read_line(path: &Path) -> io::Result<String> {
    if path != Path::new("-") {
        return isx_security::files::read_credentials(path);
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
