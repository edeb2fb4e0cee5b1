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
pub struct Global {
    /// Which cluster, by its name in the contexts file
    #[arg(long, global = true, env = "ISX_CONTEXT", value_name = "NAME", help_heading = GLOBAL, hide_short_help = true)]
    pub context: Option<String>,
    /// Nodes to begin with instead of the context's (repeat)
    #[arg(long, global = true, env = "ISX_ENDPOINT", value_delimiter = ',', value_name = "HOST:PORT",
          value_parser = <Endpoint as FromStr>::from_str,
          help_heading = GLOBAL, hide_short_help = true)]
    pub endpoint: Vec<Endpoint>,
    /// How data is printed
    #[arg(short, long, global = true, value_enum, env = "ISX_OUTPUT", default_value = "table", help_heading = GLOBAL,
          hide_short_help = true)]
    pub output: Format,
    /// Short for --output json
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true)]
    pub json: bool,
    /// Columns of a list, in this order; without it, a table lacks columns at its right end where the terminal is too narrow
    #[arg(long, global = true, value_delimiter = ',', value_name = "A,B", help_heading = GLOBAL, hide_short_help = true)]
    pub columns: Vec<String>,
    /// Sort a list by this column; a - before it: largest first
    #[arg(long, global = true, value_name = "COLUMN", allow_hyphen_values = true, help_heading = GLOBAL,
          hide_short_help = true)]
    pub sort: Option<String>,
    /// Only rows of a list with COLUMN=VALUE, COLUMN!=VALUE or COLUMN~PART (repeat: all must hold)
    #[arg(long, global = true, value_name = "FILTER", help_heading = GLOBAL, hide_short_help = true)]
    pub filter: Vec<Filter>,
    /// Tables without headings
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true)]
    pub no_headers: bool,
    /// Print long lists to a terminal without the pager (`PAGER`, or less)
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true)]
    pub no_pager: bool,
    /// Look again every so often: in place on a terminal, JSON lines elsewhere
    #[arg(short, long, global = true, value_name = "SPAN", value_parser = span, num_args = 0..=1, require_equals = true,
          default_missing_value = "2s", help_heading = GLOBAL, hide_short_help = true)]
    pub watch: Option<Duration>,
    /// Time limit of each request, with its retries
    #[arg(long, global = true, value_parser = within(REQUEST), default_value = "5s", value_name = "SPAN", help_heading = GLOBAL,
          hide_short_help = true)]
    pub timeout: Duration,
    /// Never ask a question: fail with exit 13 and name the flag to pass
    #[arg(long, global = true, env = "ISX_NO_INPUT", value_parser = clap::builder::FalseyValueParser::new(),
          help_heading = GLOBAL, hide_short_help = true)]
    pub no_input: bool,
    /// Answer yes to questions of moderate danger
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true)]
    pub yes: bool,
    /// Answer a question of severe danger: the name of what it is about
    #[arg(long, global = true, value_name = "NAME", help_heading = GLOBAL, hide_short_help = true)]
    pub confirm: Option<String>,
    /// Check and show, change nothing
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true)]
    pub dry_run: bool,
    /// Where a shard has no quorum, show what its surviving copy holds, marked as stale
    #[arg(long, global = true, help_heading = GLOBAL, hide_short_help = true)]
    pub stale: bool,
    /// Print data and errors only: no remarks, no progress
    #[arg(short, long, global = true, help_heading = GLOBAL, hide_short_help = true)]
    pub quiet: bool,
    /// Say on standard error which nodes were asked, and the time taken; twice: with which files
    #[arg(short, long, global = true, action = ArgAction::Count, help_heading = GLOBAL, hide_short_help = true)]
    pub verbose: u8,
    /// When verdicts have colours and progress is drawn; auto: on a terminal, unless `NO_COLOR` is set
    #[arg(long, global = true, value_enum, default_value = "auto", value_name = "WHEN", help_heading = GLOBAL,
          hide_short_help = true)]
    pub color: ColorChoice,
    /// How tables show sizes
    #[arg(long, global = true, value_enum, default_value = "binary", help_heading = GLOBAL, hide_short_help = true)]
    pub units: Units,
    /// How tables show points in time
    #[arg(long, global = true, value_enum, default_value = "utc", value_name = "STYLE", help_heading = GLOBAL,
          hide_short_help = true)]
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

const GLOBAL: &str = "Global";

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
    /// At most this many rows, after --filter and --sort; tables stop at 500 if not given
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
}

/// A switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// On
    On,
    /// Off
    Off,
    /// Say how it is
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
