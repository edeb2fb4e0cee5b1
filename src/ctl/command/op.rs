//! Operations: shown, watched, steered, undone.
use std::time::Duration;

use clap::Subcommand;

use crate::args::span as span_of;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::job::{self, JobArgs};
use crate::operation::begin::begin;
use crate::operation::run_begun;
use crate::operation::start::{Begin, OpStart, PaceArg};
use crate::operation::view::{list, list_with_jobs, show};
use crate::operation::watch::{control, find_op, watch};
use crate::render::shell::command;
use isx_client::Client;
use isx_client::ClientError;
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::OpId;
use isx_protocol::job::{Job, JobAction, RATE, Work};
use isx_protocol::op::Pace;
use isx_protocol::op::{Goal, OpAction, OpState};

/// Verbs on operations.
#[derive(Debug, Clone, Subcommand)]
pub enum OpCommand {
    /// List operations in progress
    List {
        /// Include finished operations
        #[arg(long)]
        all: bool,
    },
    /// Show an operation's steps, progress and blockers
    Show {
        /// Operation id
        op: OpId,
    },
    /// Show an operation's progress until it finishes
    Watch {
        /// Operation id
        op: OpId,
        /// Stop watching after this long and exit with 8
        #[arg(long, value_parser = span_of, value_name = "SPAN")]
        wait_for: Option<Duration>,
    },
    /// Wait for an operation to finish, without showing progress
    Wait {
        /// Operation id
        op: OpId,
        /// Stop waiting after this long and exit with 8
        #[arg(long, value_parser = span_of, value_name = "SPAN")]
        wait_for: Option<Duration>,
    },
    /// Pause an operation; no new steps start until `resume`
    Pause {
        /// Operation id
        op: OpId,
    },
    /// Resume an operation after a pause
    Resume {
        /// Operation id
        op: OpId,
    },
    /// Change an operation's rate limit for replica moves, or a job's rate
    Pace {
        /// Operation id
        op: OpId,
        /// New rate limit
        #[arg(value_enum, required = true)]
        pace: Option<PaceArg>,
        /// For a job: change at most this many entities per second
        #[arg(long, value_name = "N", conflicts_with = "pace", value_parser = clap::value_parser!(u32).range(1..))]
        rate: Option<u32>,
    },
    /// Cancel an operation; steps in progress are completed or rolled back
    Cancel {
        /// Operation id
        op: OpId,
    },
    /// Start the inverse of an operation
    Undo {
        /// Operation id
        op: OpId,
        #[command(flatten)]
        start: OpStart,
    },
}

pub(crate) async fn run(env: &Environment, command: OpCommand) -> Ended {
    let client = env.connect().await?;
    if let Some(op) = command.op()
        && let Ok(job) = client.job(op).await
    {
        return on_job(env, &client, job, command).await;
    }
    match command {
        OpCommand::List { all } => list_all(env, &client, all).await,
        OpCommand::Show { op } => show(env, &find_op(&client, op).await?),
        OpCommand::Watch { op, wait_for } => watch(env, &client, op, wait_for, true, None).await,
        // A program gets the operation as it ended.
        OpCommand::Wait { op, wait_for } => watch(env, &client, op, wait_for, env.wants_document(), None).await,
        OpCommand::Pause { op } => control(env, &client, op, OpAction::Pause).await,
        OpCommand::Resume { op } => control(env, &client, op, OpAction::Resume).await,
        OpCommand::Pace { op, pace: None, .. } => Err(CtlError::new(
            exit::NOT_FOUND,
            format!("there is no job {op}, and only a job has a rate"),
        )
        .next("isxctl op list")),
        OpCommand::Pace {
            op, pace: Some(pace), ..
        } => control(env, &client, op, OpAction::SetPace(pace.into())).await,
        OpCommand::Cancel { op } => control(env, &client, op, OpAction::Cancel).await,
        OpCommand::Undo { op, start } => undo(env, &client, op, &start).await,
    }
}

impl OpCommand {
    fn op(&self) -> Option<OpId> {
        match *self {
            Self::List { .. } => None,
            Self::Show { op }
            | Self::Watch { op, .. }
            | Self::Wait { op, .. }
            | Self::Pause { op }
            | Self::Resume { op }
            | Self::Pace { op, .. }
            | Self::Cancel { op }
            | Self::Undo { op, .. } => Some(op),
        }
    }
}

async fn list_all(env: &Environment, client: &Client, all: bool) -> Ended {
    let (ops, jobs) = tokio::join!(client.request(ask::ops(all)), client.request(ask::jobs()));
    let has_code = |error: &ClientError, code| error.wire().is_some_and(|error| error.code == code);
    let (ops, mut jobs) = match (ops, jobs) {
        // A user with a scope sees only its own jobs, and the previous release has none.
        (Err(error), Ok(jobs)) if has_code(&error, Code::Forbidden) && !jobs.is_empty() => (Vec::new(), jobs),
        (ops, Err(error)) if has_code(&error, Code::ProtocolVersion) => (ops?, Vec::new()),
        (ops, jobs) => (ops?, jobs?),
    };
    jobs.retain(|job| all || !job.state.is_over());
    match jobs.is_empty() {
        true => list(env, &ops),
        false => list_with_jobs(env, ops, jobs),
    }
}

async fn on_job(env: &Environment, client: &Client, job: Job, command: OpCommand) -> Ended {
    let action = match command {
        OpCommand::List { .. } | OpCommand::Show { .. } => {
            return job::show(env, &job, &client.skipped_by_job(job.id).await?);
        }
        OpCommand::Watch { op, wait_for } | OpCommand::Wait { op, wait_for } => {
            return job::watch(env, client, op, wait_for).await;
        }
        OpCommand::Undo { op, start } => {
            return super::undo::run(
                env,
                client,
                Work::UndoJob(op),
                &JobArgs {
                    rate: None,
                    no_wait: start.no_wait,
                },
            )
            .await;
        }
        OpCommand::Pause { .. } => JobAction::Pause,
        OpCommand::Resume { .. } => JobAction::Resume,
        OpCommand::Cancel { .. } => JobAction::Cancel,
        OpCommand::Pace { pace, rate, .. } => JobAction::SetRate(rate.unwrap_or(match pace.map(Pace::from) {
            Some(Pace::Gentle) => RATE / 5,
            Some(Pace::Fast) => RATE * 5,
            _ => RATE,
        })),
    };
    job::control(env, client, job, action).await
}

/// Starts the operation that takes another one back.
async fn undo(env: &Environment, client: &Client, op: OpId, start: &OpStart) -> Ended {
    let shown = find_op(client, op).await?;
    if !shown.op.state.is_over() {
        let text = format!(
            "{op} ({}) is {}: what is under way is cancelled, not undone",
            shown.op.goal, shown.op.state
        );
        return Err(CtlError::new(exit::REFUSED, text).next(command!("isxctl op cancel {}", op)));
    }
    let is_unfinished = matches!(shown.op.state, OpState::Cancelled | OpState::Failed);
    let is_one_change = !shown.op.goal.shards().is_empty() && !matches!(shown.op.goal, Goal::SetReplicas { .. });
    if is_unfinished && is_one_change && shown.done == 0 {
        let text = format!(
            "{op} ({}) is {} and has no completed step on record, so it cannot be undone",
            shown.op.goal, shown.op.state
        );
        let check = command!(
            "isxctl shard show {}   shows whether the change happened anyway",
            shown.op.goal.shards()[0]
        );
        let error = CtlError::new(exit::REFUSED, text).next(command!("isxctl op show {}", op));
        return Err(error.next(check));
    }
    let inverse = match &shown.op.goal {
        // What came of a split has a name only since it is there.
        Goal::Split { shard, at } if at.len() == 1 => {
            let map = client.map().await?;
            let whole = map.shards.iter().find(|known| known.id == *shard);
            let cut = whole.map(|whole| whole.range.cut(&at[0]));
            let left = map.shards.iter().find(|left| Some(&left.range.end) == cut.as_ref());
            let right = map.shards.iter().find(|right| Some(&right.range.start) == cut.as_ref());
            let Some((left, right)) = left.zip(right) else {
                let text = format!("{op} ({}) cannot be undone: no shard begins at that key", shown.op.goal);
                return Err(CtlError::new(exit::REFUSED, text).next("isxctl shard list"));
            };
            Some(Goal::Merge {
                left: left.id,
                right: right.id,
            })
        }
        _ => shown.op.inverse.clone(),
    };
    let is_done = matches!(shown.op.state, OpState::Done | OpState::Failed | OpState::Cancelled);
    let Some(goal) = inverse.filter(|_| is_done) else {
        let how = match shown.op.goal {
            Goal::Drain { node, .. } => command!("isxctl node undrain {}", node),
            _ => command!("isxctl op show {}", op),
        };
        let text = match shown.op.state {
            OpState::Undone => format!("{op} ({}) is undone already", shown.op.goal),
            _ => format!("{op} ({}) has no inverse operation", shown.op.goal),
        };
        return Err(CtlError::new(exit::REFUSED, text).next(how));
    };
    let how = Begin {
        undoes: Some(op),
        ..Begin::default()
    };
    let begun = begin(env, client, goal, start, how).await?;
    run_begun(env, client, begun, start, None).await
}
