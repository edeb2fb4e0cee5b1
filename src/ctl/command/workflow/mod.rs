//! `isxctl workflow`: starts, signals, cancels, retries and shows the runs of workflows.
mod act;
pub(crate) mod read;

use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};

use crate::args::Limit;
use crate::command::entity::children::schema_of;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Services;
use crate::render::shell::command;
use crate::render::visible;
use isx_client::Client;
use isx_protocol::id::RequestId;
use isx_protocol::schema::workflow::STATES;

/// Verbs on the runs of workflows.
#[derive(Debug, Clone, Subcommand)]
#[non_exhaustive]
pub enum WorkflowCommand {
    /// Start a run, unless its key has one
    #[command(before_help = "Examples:\n  isxctl workflow start trip t-1 --data '{\"city\":\"Rome\"}'")]
    Start {
        /// Which run.
        #[command(flatten)]
        run: Run,
        /// Its input.
        #[command(flatten)]
        input: Json,
    },
    /// Send a signal to a run
    #[command(before_help = "Examples:\n  isxctl workflow signal trip t-1 approve --data '\"yes\"'")]
    Signal {
        /// Which run.
        #[command(flatten)]
        run: Run,
        /// Name of the signal
        name: String,
        /// Its value.
        #[command(flatten)]
        value: Json,
        /// Retry an earlier signal under its id, without sending it twice
        #[arg(long, value_name = "ID")]
        request_id: Option<RequestId>,
        /// Keep the signal for a run that has not been started yet
        #[arg(long)]
        early: bool,
    },
    /// Ask a run to stop and compensate
    #[command(before_help = "Examples:\n  isxctl workflow cancel trip t-1 --because \"the customer called\"")]
    Cancel {
        /// Which run.
        #[command(flatten)]
        run: Run,
        /// Reason, which becomes the run's error
        #[arg(long, value_name = "TEXT")]
        because: Option<String>,
        /// End the run at once, without its code or its compensations
        #[arg(long)]
        force: bool,
        /// With --force, also end the runs that it waits for
        #[arg(long, requires = "force")]
        children: bool,
    },
    /// Continue a failed or a parked run, with the same idempotency keys
    #[command(
        before_help = "Examples:\n  isxctl workflow retry trip t-1",
        after_help = "The run repeats the operations that failed last. A run that has compensated cannot be retried."
    )]
    Retry(Run),
    /// Wait for a run's end, and print its result
    #[command(
        before_help = "Examples:\n  isxctl workflow result trip t-1 --timeout 5m",
        after_help = "Exits with 5 if the run has failed, was cancelled or is parked, and with 8 if it is still open at --timeout."
    )]
    Result(Run),
    /// Show a run's state and the end of its journal
    #[command(before_help = "Examples:\n  isxctl workflow show trip t-1\n  isxctl workflow show trip t-1 --last 1000")]
    Show {
        /// Which run.
        #[command(flatten)]
        run: Run,
        /// Number of entries
        #[arg(long, value_name = "N", default_value_t = 50)]
        last: u32,
    },
    /// List a workflow's runs
    #[command(before_help = "Examples:\n  isxctl workflow list trip\n  isxctl workflow list trip --state parked")]
    List {
        /// Name of the workflow
        workflow: String,
        /// Include only runs in this state; the index that finds them lags
        #[arg(long, value_parser = PossibleValuesParser::new(STATES))]
        state: Option<String>,
        /// Include only runs whose published fields meet this condition; repeatable
        #[arg(long = "where", value_name = "CONDITION")]
        conditions: Vec<String>,
        /// Include only keys with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
        /// How many rows.
        #[command(flatten)]
        limit: Limit,
    },
}

/// A run of a workflow.
#[derive(Debug, Clone, Args)]
pub struct Run {
    /// Name of the workflow
    workflow: String,
    /// Key of the run
    key: String,
}

/// Any JSON value.
#[derive(Debug, Clone, Args)]
pub struct Json {
    /// Read the value from this file, or - for standard input
    #[arg(short, long, value_name = "FILE", conflicts_with = "data")]
    file: Option<PathBuf>,
    /// Pass the value as inline JSON; defaults to null
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    data: Option<String>,
}

impl Run {
    fn name(&self) -> String {
        format!("{}/{}", self.workflow, visible::cell(&self.key))
    }

    fn not_found(&self) -> CtlError {
        let text = format!(
            "there is no run {}: it was never started, or is no longer kept",
            self.name()
        );
        CtlError::new(exit::NOT_FOUND, text).next(command!("isxctl workflow list {}", self.workflow))
    }
}

pub(crate) async fn run(env: &Environment, mut command: WorkflowCommand) -> Ended {
    let json = match &mut command {
        WorkflowCommand::Start { input, .. } => input.read("the input")?,
        WorkflowCommand::Signal { value, .. } => value.read("the signal")?,
        _ => String::new(),
    };
    let client = env.connect().await?;
    let ended = dispatch(env, &client, command, &json).await;
    client.close().await;
    ended
}

/// `json` is the input or the signal's value.
async fn dispatch(env: &Environment, client: &Client, command: WorkflowCommand, json: &str) -> Ended {
    use WorkflowCommand::*;
    let (Start {
        run: Run { workflow, .. },
        ..
    }
    | Signal {
        run: Run { workflow, .. },
        ..
    }
    | Cancel {
        run: Run { workflow, .. },
        ..
    }
    | Result(Run { workflow, .. })
    | Retry(Run { workflow, .. })
    | Show {
        run: Run { workflow, .. },
        ..
    }
    | List { workflow, .. }) = &command;
    if schema_of(client, workflow)
        .await?
        .is_none_or(|schema| schema.workflow().is_none())
    {
        Services::of(&client.map().await?).find(workflow)?;
        let text = format!("{workflow} is not a workflow: its schema has no [workflow] table");
        return Err(CtlError::new(exit::REFUSED, text).next("isxctl schema list"));
    }
    match command {
        Start { run, .. } => act::start(env, client, &run, json).await,
        Signal {
            run,
            name,
            request_id,
            early,
            ..
        } => act::signal(env, client, &run, (&name, json, early), request_id).await,
        Cancel {
            run,
            because,
            force,
            children,
        } => act::cancel(env, client, &run, because, (force, children)).await,
        Retry(run) => act::retry(env, client, &run).await,
        Result(run) => read::result(env, client, &run).await,
        Show { run, last } => read::show(env, client, &run, last).await,
        List {
            workflow,
            state,
            mut conditions,
            prefix,
            limit,
        } => {
            conditions.extend(state.map(|state| format!("state={state}")));
            read::list(env, client, &workflow, (conditions, prefix), limit).await
        }
    }
}
