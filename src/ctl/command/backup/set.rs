//! `isxctl backup set`.
use clap::Args;
use serde_json::json;

use isx_protocol::backup::DirectoryStep;
use isx_protocol::units::span_text;
use isx_state::backup::directory_step;

use super::create::max_age;
use crate::environment::{Ended, Environment};
use crate::link::ask;

#[derive(Debug, Clone, Args)]
pub struct SetArgs {
    /// Report BACKUP_OVERDUE at this age, or `off` for a cluster that needs no backups
    #[arg(long, value_name = "SPAN", value_parser = max_age)]
    max_age: u64,
}

pub(super) async fn run(env: &Environment, args: &SetArgs) -> Ended {
    let client = env.connect().await?;
    ask(
        &client,
        directory_step(DirectoryStep::SetMaxAge {
            max_age_ms: args.max_age,
        }),
    )
    .await?;
    env.changes_here();
    client.close().await;
    let max_age_ms = Some(args.max_age).filter(|&ms| ms > 0);
    let text = format!("max-age   {}\n", max_age_ms.map_or("off".to_owned(), span_text));
    env.print_either(&json!({"schema": "isx.backup.set/1", "maxAgeMs": max_age_ms}), &text)
}
