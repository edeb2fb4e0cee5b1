//! Spreading copies and leaderships.
use std::path::PathBuf;

use clap::Subcommand;
use serde_json::json;

use crate::args::Switch;
use crate::command::settings;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::operation::start::OpStart;
use crate::operation::watch::{control, ops};
use crate::operation::{plan, run_op};
use isx_protocol::edit::{Edit, Values};
use isx_protocol::id::OpId;
use isx_protocol::op::{Goal, OpAction};

/// Verbs on rebalancing.
#[derive(Debug, Clone, Subcommand)]
pub enum RebalanceCommand {
    /// Preview the moves and the resulting balance
    Plan {
        /// Exit with 20 if the plan contains changes
        #[arg(long)]
        exit_code: bool,
        /// Save the plan to this file for `isxctl plan apply`
        #[arg(long, value_name = "FILE")]
        plan_out: Option<PathBuf>,
    },
    /// Start balancing replicas and leaders across nodes
    Start {
        #[command(flatten)]
        start: OpStart,
    },
    /// Pause rebalancing; no new steps start until `resume`
    Pause,
    /// Resume rebalancing after a pause
    Resume,
    /// Stop rebalancing; completed moves are kept
    Stop,
    /// Enable or disable automatic rebalancing
    Auto {
        /// Automatic rebalancing mode
        #[arg(value_enum)]
        switch: Switch,
    },
}

pub(crate) async fn run(env: &Environment, command: RebalanceCommand) -> Ended {
    let client = env.connect().await?;
    let running = async || -> Result<OpId, CtlError> {
        let open = ops(&client, false).await?;
        let found = open.iter().find(|shown| shown.op.goal == Goal::Rebalance);
        found
            .map(|shown| shown.op.id)
            .ok_or_else(|| CtlError::new(exit::NOT_FOUND, "no rebalancing is under way").next("isxctl rebalance start"))
    };
    match command {
        RebalanceCommand::Plan { exit_code, plan_out } => {
            let plan = plan::make(&client, Goal::Rebalance, None, None).await?;
            let ended = if plan_out.is_some() {
                let start = OpStart {
                    plan_out,
                    ..OpStart::default()
                };
                plan::instead(env, &client, &plan, &start)?
            } else {
                plan::show(env, &plan)?
            };
            Ok(if exit_code && plan.steps_total > 0 {
                exit::CHANGES
            } else {
                ended
            })
        }
        RebalanceCommand::Start { start } => run_op(env, &client, Goal::Rebalance, &start, None).await,
        RebalanceCommand::Pause => control(env, &client, running().await?, OpAction::Pause).await,
        RebalanceCommand::Resume => control(env, &client, running().await?, OpAction::Resume).await,
        RebalanceCommand::Stop => control(env, &client, running().await?, OpAction::Cancel).await,
        RebalanceCommand::Auto { switch } => {
            let mut settings = settings::settings(&client).await?;
            let (seen, before) = (settings.clone(), settings.auto_rebalance);
            settings.auto_rebalance = match switch {
                Switch::On => true,
                Switch::Off => false,
                Switch::Show => before,
            };
            if settings.auto_rebalance != before {
                let what = "change whether the cluster spreads copies by itself";
                let wanted = settings.clone();
                settings::edit(env, &client, &[Edit::Cluster(Values { seen, wanted })], what).await?;
            }
            let text = if settings.auto_rebalance { "on" } else { "off" };
            let document = json!({"schema": "isx.rebalance.auto/1", "auto": settings.auto_rebalance});
            env.print_either(&document, &format!("rebalancing without being asked is {text}\n"))
        }
    }
}
