//! Plans in files: shown, and applied later if nothing has changed by then.
use std::path::{Path, PathBuf};

use clap::Subcommand;
use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::operation::begin::begin;
use crate::operation::plan::{PlanFile, make, named, show};
use crate::operation::run_begun;
use crate::operation::start::{Begin, OpStart};
use crate::operation::watch::{self, watch};
use crate::render::shell::command;
use crate::{args, exit};
use isx_client::Client;
use isx_protocol::operator::PlanView;

/// Verbs on plan files.
#[derive(Debug, Clone, Subcommand)]
pub enum PlanCommand {
    /// Show a plan file, offline
    Show {
        /// Plan file written by --plan-out
        file: PathBuf,
    },
    /// Check that a plan still applies, and show what changed if not
    Check {
        /// Plan file written by --plan-out
        file: PathBuf,
    },
    /// Compare a saved plan with one computed now
    Diff {
        /// Plan file written by --plan-out
        file: PathBuf,
    },
    /// Apply a plan, unless the cluster has changed since it was saved
    Apply {
        /// Plan file written by --plan-out
        file: PathBuf,
        /// Start the operation and return immediately
        #[arg(long)]
        no_wait: bool,
        /// Stop watching after this long and exit with 8; the operation continues
        #[arg(long, value_parser = args::span, value_name = "SPAN")]
        wait_for: Option<std::time::Duration>,
    },
}

pub(crate) async fn run(env: &Environment, command: PlanCommand) -> Ended {
    match command {
        PlanCommand::Show { file } => {
            let file = PlanFile::read(&file)?;
            show(env, &file.plan)
        }
        PlanCommand::Check { file: path } => {
            let file = PlanFile::read(&path)?;
            let client = connect(env, &file).await?;
            let at = Some(file.plan.config_epoch);
            let plan = make(&client, file.plan.goal.clone(), Some(file.plan.pace), at)
                .await
                .map_err(|error| again(error, &path, "diff"))?;
            if env.wants_document() {
                let value = json!({"schema": "isx.plan.check/1", "applicable": true, "configEpoch": plan.config_epoch});
                return env.print_json(&value);
            }
            env.print(&format!(
                "{} can be applied: the cluster is at epoch {} as when it was made\n",
                file.plan.goal, plan.config_epoch
            ))
        }
        PlanCommand::Diff { file: path } => {
            let file = PlanFile::read(&path)?;
            let client = connect(env, &file).await?;
            let now = make(&client, file.plan.goal.clone(), Some(file.plan.pace), None).await?;
            diff(env, &file.plan, &now)
        }
        PlanCommand::Apply {
            file: path,
            no_wait,
            wait_for,
        } => {
            let file = PlanFile::read(&path)?;
            let client = connect(env, &file).await?;
            let goal = &file.plan.goal;
            let at = Some(file.plan.config_epoch);
            let before = watch::ops(&client, true).await?;
            let known = before.iter().find(|shown| shown.op.request == file.request());
            if let Some(known) = known {
                // The plan was applied before: a repeat watches the operation, or reports how it ended.
                return watch(env, &client, known.op.id, wait_for, true, None).await;
            }
            let how = Begin {
                at,
                id: Some(file.request()),
                pace: Some(file.plan.pace),
                ..Begin::default()
            };
            let start = OpStart {
                because: file.because.clone(),
                no_wait,
                wait_for,
                ..OpStart::default()
            };
            // What is stale is refused before the operator is asked for consent.
            let begun = begin(env, &client, goal.clone(), &start, how).await;
            let begun = begun.map_err(|error| again(error, &path, "check"))?;
            run_begun(env, &client, begun, &start, Some(file.plan.undo.clone())).await
        }
    }
}

async fn connect(env: &Environment, file: &PlanFile) -> Result<Client, CtlError> {
    let client = env.connect().await?;
    let here = client.cluster().to_string();
    if here != file.cluster {
        let text = format!("the plan is for the cluster {}, this is {here}", file.cluster);
        return Err(CtlError::new(exit::CONFLICT, text).next("isxctl context list"));
    }
    Ok(client)
}

/// The error with what to do about the file.
fn again(mut error: CtlError, path: &Path, verb: &str) -> CtlError {
    if error.code == Some(isx_protocol::error::Code::StalePlan) {
        error.next = vec![command!("isxctl plan {} {}", verb, path.display())];
    }
    error
}

fn diff(env: &Environment, old: &PlanView, new: &PlanView) -> Ended {
    let gone: Vec<&String> = old.steps.iter().filter(|step| !new.steps.contains(step)).collect();
    let came: Vec<&String> = new.steps.iter().filter(|step| !old.steps.contains(step)).collect();
    if env.wants_document() {
        return env.print_json(&json!({
            "schema": "isx.plan.diff/1", "configEpoch": {"plan": old.config_epoch, "now": new.config_epoch},
            "bytes": {"plan": old.bytes, "now": new.bytes}, "stepsGone": gone, "stepsNew": came,
        }));
    }
    let mut text = format!("{}   epoch {} -> {}\n", old.goal, old.config_epoch, new.config_epoch);
    // Lines are compared with their like: one of two plans may have a disk more.
    let (before, after) = (named(old), named(new));
    for (at, (name, was)) in &before {
        match after.get(at) {
            Some((_, is)) if is == was => {}
            Some((_, is)) => text += &format!("{name:9} {was} -> {is}\n"),
            None => text += &format!("{name:9} {was} -> not in the new plan\n"),
        }
    }
    for (at, (name, is)) in &after {
        if !before.contains_key(at) {
            text += &format!("{name:9} not in the old plan -> {is}\n");
        }
    }
    for step in gone {
        text += &format!("-         {step}\n");
    }
    for step in came {
        text += &format!("+         {step}\n");
    }
    if old.steps == new.steps {
        text += "the same steps\n";
    }
    env.print(&text)
}
