//! The arguments that go with every command, and values that several commands take.
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use clap::{ArgAction, Args, ColorChoice, ValueEnum};

use crate::render::shell::Typed;
use crate::render::table::{Filter, Format};
use crate::render::text::{Times, Units, size};
use isx_protocol::endpoint::Endpoint;
use isx_protocol::id::RequestId;
use isx_protocol::units::{ANY, REQUEST, SpanRange, parse_size};

/// The arguments that go with every command.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global")]
pub struct Global {
    /// Use this cluster from the contexts file
    #[arg(long, global = true, env = "ISX_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Connect to these nodes instead of the context's (repeatable)
    #[arg(long, global = true, env = "ISX_ENDPOINT", value_delimiter = ',', value_name = "HOST:PORT",
          value_parser = <Endpoint as FromStr>::from_str)]
    pub endpoint: Vec<Endpoint>,
    /// Output format
    #[arg(short, long, global = true, value_enum, env = "ISX_OUTPUT", default_value = "table")]
    pub output: Format,
    /// Short for --output json
    #[arg(long, global = true)]
    pub json: bool,
    /// Show these columns, in this order; by default, a table omits columns that do not fit the terminal
    #[arg(long, global = true, value_delimiter = ',', value_name = "A,B")]
    pub columns: Vec<String>,
    /// Sort by this column; prefix it with - for descending order
    #[arg(long, global = true, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
    /// Show only rows that match COLUMN=VALUE, COLUMN!=VALUE or COLUMN~PART (repeatable; all must match)
    #[arg(long, global = true, value_name = "FILTER")]
    pub filter: Vec<Filter>,
    /// Omit table headers
    #[arg(long, global = true)]
    pub no_headers: bool,
    /// Do not page long lists through `PAGER` or less
    #[arg(long, global = true)]
    pub no_pager: bool,
    /// Refresh at this interval (default 2s); prints JSON lines unless the output is a terminal
    #[arg(short, long, global = true, value_name = "SPAN", value_parser = span, num_args = 0..=1, require_equals = true,
          default_missing_value = "2s")]
    pub watch: Option<Duration>,
    /// Timeout for each request, including retries
    #[arg(long, global = true, value_parser = within(REQUEST), default_value = "5s", value_name = "SPAN")]
    pub timeout: Duration,
    /// Never prompt; exit with 13 and name the flag to pass
    #[arg(long, global = true, env = "ISX_NO_INPUT", value_parser = clap::builder::FalseyValueParser::new())]
    pub no_input: bool,
    /// Answer yes to confirmation prompts, except those that need --confirm
    #[arg(long, global = true)]
    pub yes: bool,
    /// Confirm a destructive action by naming its target
    #[arg(long, global = true, value_name = "NAME")]
    pub confirm: Option<String>,
    /// Show what would change, without changing it
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Show figures from a surviving replica, marked as stale, if a shard has no quorum
    #[arg(long, global = true)]
    pub stale: bool,
    /// Print only data and errors
    #[arg(short, long, global = true)]
    pub quiet: bool,
    /// Print the nodes contacted and the time taken to standard error; -vv adds the files used
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub verbose: u8,
    /// When to use colours and progress bars; auto uses them on a terminal unless `NO_COLOR` is set
    #[arg(long, global = true, value_enum, default_value = "auto", value_name = "WHEN")]
    pub color: ColorChoice,
    /// Size units in tables
    #[arg(long, global = true, value_enum, default_value = "binary")]
    pub units: Units,
    /// Timestamp format in tables
    #[arg(long, global = true, value_enum, default_value = "utc", value_name = "STYLE")]
    pub time: Times,
    /// The command line as it was typed.
    #[arg(skip)]
    pub typed: Typed,
    /// How much can go wrong with the command, and whether it can be tried.
    #[arg(skip)]
    pub danger: (Danger, bool),
    /// The request id that the command line names, whatever the command: attempts under it may have been made before.
    #[arg(skip)]
    pub named: Option<RequestId>,
}

/// How much can go wrong with a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Danger {
    /// It changes nothing.
    #[default]
    Read,
    /// It is done without a question.
    Mild,
    /// It asks, or takes `--yes`.
    Moderate,
    /// It wants a name typed, or given with `--confirm`, where copies or data may be lost; else it asks like a moderate one.
    Severe,
}

/// How much of a list that may be long is shown.
#[derive(Debug, Clone, Copy, Args)]
pub struct Limit {
    /// Maximum number of rows, after --filter and --sort; tables default to 500
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
}

/// A switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// Enable
    On,
    /// Disable
    Off,
    /// Show the current setting
    Show,
}

/// A length of time that only this program sees: how long it waits or looks back.
pub(crate) fn span(text: &str) -> Result<Duration, String> {
    ANY.parse(text)
}

/// Whole seconds; a number alone is seconds.
pub(crate) fn seconds(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(seconds) => Ok(seconds),
        Err(_) => match span(text)? {
            span if span.subsec_nanos() == 0 => Ok(span.as_secs()),
            _ => Err("whole seconds are needed".to_owned()),
        },
    }
}

/// A size between two bounds. Unit: bytes.
pub(crate) fn size_within(
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone + Send + Sync + 'static {
    move |text| match parse_size(text)? {
        bytes if range.contains(&bytes) => Ok(bytes),
        _ => Err(format!(
            "{text} is outside the range {} to {}",
            size(*range.start()),
            size(*range.end())
        )),
    }
}

/// A length of time that a node judges too, by the same range.
pub(crate) fn within(range: SpanRange) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync + 'static {
    move |text| range.parse(text)
}
