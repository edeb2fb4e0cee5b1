//! The command line: nouns. Each has a file or a folder with its verbs, their arguments and what they do.
mod activity;
mod audit;
mod backup;
mod batch;
mod bench;
mod cert;
mod client;
mod cluster;
pub(crate) mod completion;
mod config;
mod console;
pub(crate) mod container;
mod context;
pub(crate) mod danger;
mod demo;
mod dev;
mod doctor;
mod entity;
mod events;
mod explain;
mod handler;
pub(crate) mod health;
mod heat;
pub(crate) mod help;
mod index;
mod man;
mod metrics;
mod node;
mod op;
mod plan;
mod quota;
mod rebalance;
mod recover;
mod replica;
mod request;
mod reserved;
mod restore;
mod router;
mod rule;
mod schema;
mod schema_text;
mod service;
mod service_hint;
mod settings;
mod shard;
mod simulate;
mod slow;
mod standby;
mod status;
mod stored_work;
mod token;
mod top;
pub(crate) mod topics;
mod undo;
mod upgrade;
mod user;
mod version;
mod why;
mod workflow;

#[cfg(test)]
mod missing_tests;

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::args::{Danger, Global};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::files::check_written;
use crate::render::shell::Typed;
use activity::tentative::TentativeCommand;
use activity::{ActivityCommand, MessageCommand};
use audit::AuditArgs;
use bench::load::BenchArgs;
use cert::CertCommand;
use client::ClientCommand;
use cluster::ClusterCommand;
use context::ContextCommand;
use dev::DevCommand;
use entity::EntityCommand;
use handler::HandlerCommand;
use index::IndexCommand;
use metrics::MetricsArgs;
use node::NodeCommand;
use op::OpCommand;
use plan::PlanCommand;
use rebalance::RebalanceCommand;
use replica::ReplicaCommand;
use request::RequestCommand;
use router::RouterCommand;
use rule::RuleCommand;
use schema::SchemaCommand;
use service::ServiceCommand;
use shard::ShardCommand;
use simulate::SimulateArgs;
use token::TokenCommand;
use upgrade::UpgradeCommand;
use user::UserCommand;
use workflow::WorkflowCommand;

use isx_protocol::id::RequestId;

/// Manage an isx cluster and its data.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "isxctl",
    version = isx_protocol::level::version_text(),
    max_term_width = 100,
    before_help = "Examples:\n  isxctl dev up\n  \
                   isxctl campaign put c-1 --data '{\"name\":\"spring\"}'\n  isxctl status",
    after_help = "Help topics:
  isxctl help COMMAND     Options and examples for a command
  isxctl help options     Global options, such as --context, --output and --dry-run
  isxctl help output      Output formats, columns and filters
  isxctl help exit-codes  Exit codes"
)]
pub struct Cli {
    /// What goes with every command.
    #[command(flatten)]
    pub global: Global,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Reads a command line.
    pub fn read(
        arguments: impl IntoIterator<Item = impl Into<std::ffi::OsString> + Clone>,
    ) -> Result<Self, clap::Error> {
        let arguments: Vec<std::ffi::OsString> = arguments.into_iter().map(Into::into).collect();
        let matches = Self::command()
            .try_get_matches_from(&arguments)
            .or_else(|error| reserved::without_later_verbs(&arguments).ok_or(error))
            .map_err(|error| with_layout(error, &arguments))?;
        check_written(&matches).map_err(|why| Self::command().error(ErrorKind::ArgumentConflict, why))?;
        let mut this = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::command()))?;
        this.global.named = named(&matches);
        let words = arguments.iter().skip(1).map(|word| word.to_string_lossy().into_owned());
        let (context, endpoints) = (this.global.context.as_deref(), &this.global.endpoint);
        let typed = Typed::new(words).with_flags(flags(&matches)).at(context, endpoints);
        this.global.typed = match dev::place::named(&matches) {
            Some(directory) => typed.with_dir(&directory),
            None => typed,
        };
        this.global.danger = match this.command.is_mild_change() {
            true => (Danger::Mild, true),
            false => danger::of(&path(&matches)),
        };
        Ok(this)
    }
}

/// Renders a request for help in the layout of [`help`]. Other errors are returned unchanged.
fn with_layout(error: clap::Error, arguments: &[std::ffi::OsString]) -> clap::Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let tree = help::laid_out(Cli::command());
            tree.try_get_matches_from(arguments).err().unwrap_or(error)
        }
        ErrorKind::InvalidSubcommand => service_hint::add(error, arguments),
        _ => error,
    }
}

/// What is wrong with a command line, where all controls in the text are those of its words.
pub(crate) fn uncoloured(error: &clap::Error, arguments: &[std::ffi::OsString]) -> String {
    let plain = Cli::command().styles(clap::builder::Styles::plain());
    match plain.try_get_matches_from(arguments) {
        Err(error) => error.render().ansi().to_string(),
        // What is wrong is not for the parser to see.
        Ok(_) => error.render().to_string(),
    }
}

/// The nouns and verbs of a command line, and whether it only reads. `None` where it is no command.
pub(crate) fn name_of(arguments: &[String]) -> Option<(String, bool)> {
    let matches = Cli::command().try_get_matches_from(arguments).ok()?;
    let path = path(&matches);
    Some((danger::named(&path), danger::of(&path).0 == Danger::Read))
}

/// Nouns and verbs.
fn path(matches: &ArgMatches) -> Vec<&str> {
    let mut path = Vec::new();
    let mut here = matches.subcommand();
    while let Some((name, below)) = here {
        path.push(name);
        here = below.subcommand();
    }
    path
}

/// Flags of the command that was typed, and those that go with every command.
fn flags(matches: &ArgMatches) -> Vec<String> {
    let root = Cli::command();
    let mut command = &root;
    for name in path(matches) {
        command = command.find_subcommand(name).unwrap_or(command);
    }
    let all = root.get_arguments().chain(command.get_arguments());
    all.filter_map(|arg| Some(format!("--{}", arg.get_long()?))).collect()
}

/// The first argument of a command or of those below it that is a request id.
fn named(matches: &ArgMatches) -> Option<RequestId> {
    let of = |id: &clap::Id| matches.try_get_one::<RequestId>(id.as_str()).ok().flatten().copied();
    // The id that `cancel` takes is that of another request.
    let here = matches.ids().filter(|id| *id != "call").find_map(of);
    here.or_else(|| matches.subcommand().and_then(|(_, below)| named(below)))
}

/// Nouns.
#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Summarize the cluster's state, even without a quorum
    Status {
        /// Exit with 11 if health is WARN, or 12 if it is CRITICAL
        #[arg(long)]
        exit_code: bool,
    },
    /// List health problems and how to fix them
    #[command(before_help = "Examples:\n  isxctl health\n  isxctl health --mute NODE_DOWN --for 4h")]
    Health(health::HealthArgs),
    /// Trace why something is waiting, down to the root cause
    #[command(
        before_help = "Examples:\n  isxctl why n2\n  isxctl why campaign/c-1\n  isxctl why campaign/c-1 profile/p-2\n  isxctl why op-1002"
    )]
    Why(why::WhyArgs),
    /// List cluster events and who caused them
    #[command(
        before_help = "Examples:\n  isxctl events --since 1h --about n2\n  isxctl events --kind setting,refusal --follow"
    )]
    Events(events::EventsArgs),
    /// Check each node's clock, network, disk and certificates
    #[command(before_help = "Examples:\n  isxctl doctor\n  isxctl doctor --node n2 --bundle isx.tar")]
    Doctor(doctor::DoctorArgs),
    /// Show the busiest nodes, shards, entities or handlers, or the oldest messages
    #[command(
        before_help = "Examples:\n  isxctl top\n  isxctl top entities --by bytes --last 5m\n  isxctl top handlers"
    )]
    Top(top::TopArgs),
    /// Show a heat map of load by key range over time
    #[command(before_help = "Examples:\n  isxctl heat\n  isxctl heat --service campaign --last 10m --svg heat.svg")]
    Heat(heat::HeatArgs),
    /// List slow requests with a latency breakdown
    #[command(
        before_help = "Examples:\n  isxctl slow\n  isxctl slow --since 1h --min 200ms",
        after_help = "Columns, measured on the NODE that received the request:
  QUEUE  waiting behind other requests
  RAFT   waiting for a quorum, an election, or the leader it was forwarded to
  DISK   waiting for the node's own log
  APPLY  applying the request and responding"
    )]
    Slow(slow::SlowArgs),
    /// Read and write campaigns (short for `entity campaign`)
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl campaign put c-1 --data '{\"name\":\"spring\"}'\n  isxctl campaign list --prefix c- --fields name"
    )]
    Campaign(EntityCommand),
    /// Read and write profiles (short for `entity profile`)
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl profile put p-1 --data '{\"name\":\"ana\"}'\n  isxctl profile list --prefix p- --fields name"
    )]
    Profile(EntityCommand),
    /// Read and write entities of any service
    #[command(before_help = "Examples:\n  isxctl entity campaign get c-1\n  isxctl entity profile list --prefix p-")]
    Entity {
        /// Service name
        service: String,
        /// What to do with its entities.
        #[command(subcommand)]
        command: EntityCommand,
    },
    /// Run independent writes from a file
    #[command(
        before_help = "Examples:\n  isxctl batch -f writes.jsonl\n  isxctl batch -f writes.jsonl --stop-on-error --resume-from 120",
        after_help = "A line is {\"op\":\"put\",\"service\":\"campaign\",\"key\":\"c-1\",\"document\":{...}}. op is put, post, patch, \
                      delete or commit; a commit is in the member `commit`. \
                      Optional members are ifVersion, ifAbsent, ttlSeconds and requestId, which makes a retry of the line \
                      safe. If any line is malformed, nothing is written."
    )]
    Batch(batch::BatchArgs),
    /// Inspect and manage messages and reservations
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl activity list --state pending --older-than 10s\n  isxctl activity show campaign/c-1 profile/p-1\n  isxctl activity reserve profile/p-1 campaign/c-1 --resource budget --amount 50"
    )]
    Activity(ActivityCommand),
    /// Inspect handlers, and retry or skip their parked messages
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl handler list\n  isxctl handler parked order\n  isxctl handler retry order.pay"
    )]
    Handler(HandlerCommand),
    /// Start, signal, cancel, retry and inspect the runs of workflows
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl workflow start trip t-1 --data '{}'\n  isxctl workflow show trip t-1\n  isxctl workflow list trip --state failed"
    )]
    Workflow(WorkflowCommand),
    /// Show the audit log of admin actions and refused requests
    #[command(before_help = "Examples:\n  isxctl audit\n  isxctl audit --refused --limit 20")]
    Audit(AuditArgs),
    /// Show node metrics
    #[command(before_help = "Examples:\n  isxctl metrics --match requests\n  isxctl metrics n1 --text")]
    Metrics(MetricsArgs),
    /// Print a login link to the web console
    #[command(before_help = "Examples:\n  isxctl console\n  isxctl console n2")]
    Console {
        /// Node that serves the console; defaults to the first that responds
        node: Option<String>,
    },
    /// Generate a Python or TypeScript client
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl client generate --lang typescript --package > schema.ts"
    )]
    Client(ClientCommand),
    /// Look up the outcome of a write by its request id
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl request show r-77ab...\n  isxctl request show r-77ab... --of campaign/c-1"
    )]
    Request(RequestCommand),
    /// Inspect, add, drain and remove nodes
    #[command(subcommand, before_help = "Examples:\n  isxctl node list\n  isxctl node show n2")]
    Node(NodeCommand),
    /// Inspect, split, merge and move shards
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl shard list --problem\n  isxctl shard split s-2 --into 3 --dry-run"
    )]
    Shard(ShardCommand),
    /// Add, promote or remove individual replicas (advanced)
    #[command(subcommand)]
    Replica(ReplicaCommand),
    /// Monitor and control long-running operations
    #[command(subcommand)]
    Op(OpCommand),
    /// Balance replicas and leaders across nodes
    #[command(subcommand)]
    Rebalance(RebalanceCommand),
    /// Review and apply saved plans
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl node drain n3 --for leave --plan-out drain.plan\n  isxctl plan apply drain.plan"
    )]
    Plan(PlanCommand),
    /// Upgrade the nodes one at a time, then enable new features
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl upgrade status\n  isxctl upgrade run --restart-with ./restart.sh\n  isxctl upgrade finalize"
    )]
    Upgrade(UpgradeCommand),
    /// Create, check and prune backups
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl backup create --to /srv/backups\n  isxctl backup verify --from s3://backups/prod --key-file backup.key"
    )]
    Backup(backup::BackupCommand),
    /// Restore a lost cluster or deleted documents from a backup
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl restore run --from /srv/backups\n  isxctl restore plan --from /srv/backups --service campaign --only-missing"
    )]
    Restore(restore::RestoreCommand),
    /// Bring back the shards that have lost a majority of their disks
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl recover plan --lost n2,n4\n  isxctl recover run --lost n2,n4 --from /srv/backups\n  isxctl recover run n1.salvage n4.salvage --from /srv/backups --context new"
    )]
    Recover(recover::RecoverCommand),
    /// Keep a second cluster ready to take over, and promote it
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl standby follow --from s3://backups/prod\n  isxctl standby promote --from s3://backups/prod --planned prod"
    )]
    Standby(standby::StandbyCommand),
    /// Manage placement rules for replicas and leaders
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl rule list\n  isxctl rule set campaign --zones 2"
    )]
    Rule(RuleCommand),
    /// Limit the size of services and the request rates of users
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl quota set --service campaign --size 10GiB\n  isxctl quota set --user shop --rate 500\n  isxctl quota list"
    )]
    Quota(quota::QuotaCommand),
    /// Undo one user's changes, in services that keep history
    #[command(
        before_help = "Examples:\n  isxctl undo --by importer --since 20m --dry-run\n  isxctl undo --by importer --since 2026-12-28T09:10Z --until 2026-12-28T09:20Z --service campaign",
        after_help = "Each entity gets back the document that it had before the user's first change. The command skips and lists an entity \
                      that others have changed since, or whose change sent messages or reserved. It then exits with 10. Repeat the \
                      command to continue after an interruption."
    )]
    Undo(undo::UndoArgs),
    /// Show or change request routing settings
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl router show\n  isxctl router set --hops 5"
    )]
    Router(RouterCommand),
    /// Validate, apply and inspect schemas
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl schema check -f campaign.toml -f profile.toml\n  isxctl schema apply -f campaign.toml -f profile.toml"
    )]
    Schema(SchemaCommand),
    /// Manage secondary indexes
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl index list\n  isxctl campaign list --where channel=tv\n  isxctl index verify campaign.by-channel"
    )]
    Index(IndexCommand),
    /// Create, configure and drop services (collections of entities)
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl service list\n  isxctl service list -o json"
    )]
    Service(ServiceCommand),
    /// Create a cluster, or show and change its settings
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl cluster init --name prod --nodes n1=10.0.0.1:7401@a,n2=10.0.0.2:7401@b,n3=10.0.0.3:7401@c --out ./prod\n  isxctl cluster init --name one --nodes n1=127.0.0.1:7401 --out ./one"
    )]
    Cluster(ClusterCommand),
    /// Inspect cluster and node settings, and change live ones
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl config show\n  isxctl config set heal-after=10m\n  isxctl config explain runtime.memory"
    )]
    Config(config::ConfigCommand),
    /// Manage join tokens and HTTP bearer tokens
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl token create --name n4 --out join-line\n  isxctl token create --ttl 10m --uses 3 --zone b\n  isxctl token list"
    )]
    Token(TokenCommand),
    /// Inspect, issue and renew certificates
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl cert status\n  isxctl cert issue ada --out ./ada\n  isxctl cert renew --if-due"
    )]
    Cert(CertCommand),
    /// Manage users and their roles
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl user create ada --role viewer\n  isxctl user list"
    )]
    User(UserCommand),
    /// Run a local development cluster
    #[command(subcommand, before_help = "Examples:\n  isxctl dev up\n  isxctl dev kill n2")]
    Dev(DevCommand),
    /// Run a node in a container
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl container init > isx.secret\n  isxctl container run"
    )]
    Container(container::ContainerCommand),
    /// Run a guided demo: split, join, drain and kill under load
    Demo,
    /// Manage saved cluster connections
    #[command(
        subcommand,
        before_help = "Examples:\n  isxctl context list\n  isxctl context use prod"
    )]
    Context(ContextCommand),
    /// Benchmark throughput and latency
    Bench(BenchArgs),
    /// Predict the effect of losing, draining or adding nodes
    #[command(
        before_help = "Examples:\n  isxctl simulate --lose n3\n  isxctl simulate --add 2@c --load x2\n  isxctl simulate --nodes 100 --shards 50000 --lose n3,n5"
    )]
    Simulate(SimulateArgs),
    /// Explain an error code
    Explain {
        /// Error code, such as ISX-1201
        code: String,
    },
    /// Print a shell completion script
    #[command(before_help = "Example:\n  isxctl completion bash > ~/.local/share/bash-completion/completions/isxctl")]
    Completion {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Generate man pages
    Man {
        /// Output directory
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Print the version of isxctl, or of every node
    Version {
        /// Include the version of every node
        #[arg(long)]
        all: bool,
    },
}

impl Command {
    /// The command line with printed commands that go to the cluster that the command is about.
    pub(crate) fn typed(&self, global: &Global) -> Result<Typed, CtlError> {
        match self {
            Command::Dev(command) => command.typed(global),
            _ => Ok(global.typed.clone()),
        }
    }

    /// Whether a flag makes a change of a command that otherwise only reads.
    fn is_mild_change(&self) -> bool {
        match self {
            Command::Health(args) => args.is_change(),
            Command::Campaign(command) | Command::Profile(command) | Command::Entity { command, .. } => {
                matches!(command, EntityCommand::Timers { cancel: Some(_), .. })
                    || matches!(command, EntityCommand::History { shown, .. } if shown.erase)
            }
            _ => false,
        }
    }

    /// Whether a terminal shows it anew every few seconds without being asked.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self, Command::Top(_))
    }

    /// Whether it prints OK, WARN, CRITICAL or FIX, and no data of users that could be taken for them.
    pub(crate) fn has_verdicts(&self) -> bool {
        matches!(self, Command::Status { .. } | Command::Health(_) | Command::Doctor(_))
    }

    /// Whether it shows what shards hold.
    pub(crate) fn takes_stale(&self) -> bool {
        matches!(
            self,
            Command::Status { .. }
                | Command::Shard(ShardCommand::List { .. })
                | Command::Service(ServiceCommand::List | ServiceCommand::Show { .. })
        )
    }

    /// Whether it can be looked at again and again.
    pub(crate) fn is_watchable(&self) -> bool {
        !self.is_mild_change()
            && matches!(
                self,
                Command::Status { .. }
                    | Command::Health(_)
                    | Command::Why(_)
                    | Command::Top(_)
                    | Command::Heat(_)
                    | Command::Slow(_)
                    | Command::Node(NodeCommand::List(_) | NodeCommand::Show { .. })
                    | Command::Shard(ShardCommand::List { .. } | ShardCommand::Show { .. } | ShardCommand::Hot { .. })
                    | Command::Service(ServiceCommand::List | ServiceCommand::Show { .. })
                    | Command::Index(IndexCommand::List)
                    | Command::Handler(HandlerCommand::List { .. })
                    | Command::Upgrade(UpgradeCommand::Status)
                    | Command::Activity(
                        ActivityCommand::Tentative(
                            TentativeCommand::Ledger { .. } | TentativeCommand::Operations { .. }
                        ) | ActivityCommand::Messages(MessageCommand::List { .. } | MessageCommand::Show { .. })
                    )
            )
    }
}

/// The error for `watch` on anything that it does not support.
pub(crate) const WATCHABLE: &str = "--watch goes with status, health, why, top, heat, slow, node list, node show, shard list, shard show, shard hot, \
                       service list, service show, index list, handler list, upgrade status, activity list, activity show, activity ledger and activity operations";

/// The same for `stale`.
pub(crate) const STALE: &str =
    "--stale goes with status, shard list, service list and service show; entities are read from a quorum only";

/// Does what the command line says.
pub(crate) async fn run(env: &Environment, command: Command) -> Ended {
    match command {
        Command::Status { exit_code } => status::run(env, exit_code).await,
        Command::Health(args) => health::run(env, args).await,
        Command::Why(args) => why::run(env, args).await,
        Command::Events(args) => events::run(env, args).await,
        Command::Doctor(args) => doctor::run(env, args).await,
        Command::Top(args) => top::run(env, args).await,
        Command::Heat(args) => heat::run(env, args).await,
        Command::Slow(args) => slow::run(env, args).await,
        Command::Batch(args) => batch::run(env, args).await,
        Command::Config(args) => config::run(env, args).await,
        Command::Demo => demo::run(env).await,
        Command::Man { out } => man::run(env, &out),
        Command::Campaign(command) => entity::run(env, "campaign", command).await,
        Command::Profile(command) => entity::run(env, "profile", command).await,
        Command::Entity { service, command } => entity::run(env, &service, command).await,
        Command::Activity(command) => activity::run(env, command).await,
        Command::Handler(command) => handler::run(env, command).await,
        Command::Workflow(command) => workflow::run(env, command).await,
        Command::Audit(args) => audit::run(env, args).await,
        Command::Console { node } => console::run(env, node.as_deref()).await,
        Command::Client(command) => client::run(env, command).await,
        Command::Metrics(args) => metrics::run(env, args).await,
        Command::Request(RequestCommand::Show { id, of }) => request::show(env, id, of.as_deref()).await,
        Command::Node(command) => node::run(env, command).await,
        Command::Shard(command) => shard::run(env, command).await,
        Command::Replica(command) => replica::run(env, command).await,
        Command::Op(command) => op::run(env, command).await,
        Command::Rebalance(command) => rebalance::run(env, command).await,
        Command::Schema(command) => schema::run(env, command).await,
        Command::Index(command) => index::run(env, command).await,
        Command::Plan(command) => plan::run(env, command).await,
        Command::Upgrade(command) => upgrade::run(env, command).await,
        Command::Backup(command) => backup::run(env, command).await,
        Command::Restore(command) => restore::run(env, command).await,
        Command::Recover(command) => recover::run(env, command).await,
        Command::Standby(command) => standby::run(env, command).await,
        Command::Rule(command) => rule::run(env, command).await,
        Command::Quota(command) => quota::run(env, command).await,
        Command::Undo(args) => undo::undo(env, args).await,
        Command::Router(command) => router::run(env, command).await,
        Command::Service(command) => service::run(env, command).await,
        Command::Cluster(command) => cluster::run(env, command).await,
        Command::Token(command) => token::run(env, command).await,
        Command::Cert(command) => cert::run(env, command).await,
        Command::User(command) => user::run(env, command).await,
        Command::Dev(command) => dev::run(env, command).await,
        Command::Container(command) => container::run(env, command).await,
        Command::Context(command) => context::run(env, command).await,
        Command::Bench(args) => bench::run(env, &args).await,
        Command::Simulate(args) => simulate::run(env, args).await,
        Command::Explain { code } => explain::run(env, &code),
        Command::Completion { shell } => completion::script(env, shell),
        Command::Version { all } => version::run(env, all).await,
    }
}
