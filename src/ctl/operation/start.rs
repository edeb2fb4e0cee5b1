//! How an operation is started.
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::args::span as span_of;
use crate::error::CtlError;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::op::{Goal, Pace};
use isx_protocol::units::{PROTECT_P99, SpanRange};

/// How an operation is started.
#[derive(Debug, Clone, Default, Args)]
pub struct OpStart {
    /// Show the plan without running it
    #[arg(long)]
    pub dry_run: bool,
    /// Save the plan to this file for `isxctl plan apply` instead of running it
    #[arg(long, value_name = "FILE", conflicts_with = "dry_run")]
    pub plan_out: Option<PathBuf>,
    /// Start the operation and return immediately
    #[arg(long, overrides_with = "wait")]
    pub no_wait: bool,
    /// Wait for the operation to finish (default); overrides an earlier --no-wait
    #[arg(long, overrides_with = "no_wait")]
    pub wait: bool,
    /// Rate limit for replica moves
    #[arg(long, value_enum)]
    pub pace: Option<PaceArg>,
    /// Throttle replica moves while write latency exceeds this, such as p99=15ms
    #[arg(long, value_parser = protect_of, value_name = "p99=SPAN")]
    pub protect: Option<Protect>,
    /// Reason to record with the change
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub because: String,
    /// Stop watching after this long and exit with 8; the operation continues
    #[arg(long, value_parser = span_of, value_name = "SPAN")]
    pub wait_for: Option<Duration>,
}

/// The longest that ninety-nine of a hundred writes may take while copies are made. Unit: us.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Protect(pub u64);

/// `p99=15ms`.
fn protect_of(text: &str) -> Result<Protect, String> {
    let limit = text.strip_prefix("p99=");
    let limit = limit.ok_or_else(|| format!("`{text}` is no limit such as p99=15ms"))?;
    let range = SpanRange::new(1, PROTECT_P99.most_ms);
    Ok(Protect(range.parse(limit)?.as_micros() as u64))
}

impl OpStart {
    /// Whether it is to be done, and not only shown or written down.
    pub(crate) fn is_meant(&self) -> bool {
        !self.dry_run && self.plan_out.is_none()
    }
}

/// See [`Pace`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PaceArg {
    /// 8 MiB/s per node
    Gentle,
    /// 32 MiB/s per node
    Normal,
    /// 128 MiB/s per node
    Fast,
}

impl From<PaceArg> for Pace {
    fn from(pace: PaceArg) -> Self {
        match pace {
            PaceArg::Gentle => Pace::Gentle,
            PaceArg::Normal => Pace::Normal,
            PaceArg::Fast => Pace::Fast,
        }
    }
}

/// What an operation is started with, beside what the operator says.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Begin {
    /// How fast, where the operator does not say.
    pub pace: Option<Pace>,
    /// The configuration that its plan was made for.
    pub at: Option<u64>,
    /// The operation that it takes back.
    pub undoes: Option<OpId>,
    /// What it must not slow writes down to. Unit: us.
    pub protect_p99_us: Option<u64>,
    /// The same again attaches, even to one that is over.
    pub id: Option<RequestId>,
}

/// Starts an operation, or attaches to the one with the same goal.
pub(crate) async fn start_op(
    client: &Client,
    goal: Goal,
    pace: Option<Pace>,
    because: &str,
    begin: Begin,
) -> Result<OpId, CtlError> {
    let id = begin.id.unwrap_or_else(RequestId::random);
    let start = ask::start_op(goal, pace, begin.protect_p99_us, because, begin.at, begin.undoes, id);
    Ok(client.request(start).await?.id)
}
