//! `isxctl backup prune`.
use std::time::Duration;

use clap::Args;
use serde_json::json;

use isx_protocol::units::{millis, parse_span};

use crate::backup::Origin;
use crate::backup::prune::{Plan, Retention};
use crate::environment::{Ended, Environment};
use crate::render::text::{counted, now_ms, size};

#[derive(Debug, Clone, Args)]
pub struct PruneArgs {
    #[command(flatten)]
    pub(super) origin: Origin,
    /// Keep the newest COUNT backups of each cluster
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..), required_unless_present_any = ["keep_within", "backup"])]
    keep: Option<u32>,
    /// Keep the backups that are at most this much older than their cluster's newest
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    keep_within: Option<Duration>,
    /// Delete exactly this backup, even if it is damaged; can be repeated
    #[arg(long, value_name = "ID", conflicts_with_all = ["keep", "keep_within"])]
    pub(super) backup: Vec<String>,
    /// Delete even if no backup that can be restored remains, for example what a failed first backup left
    #[arg(long)]
    allow_empty: bool,
}

pub(super) async fn run(env: &Environment, args: &PruneArgs) -> Ended {
    let repository = &args.origin.open(env).await?;
    let retention = &Retention {
        count: args.keep,
        within_ms: args.keep_within.map(millis),
        named: args.backup.clone(),
        allows_empty: args.allow_empty,
        now_ms: now_ms(),
    };
    let mut shown = Plan::new(repository, retention).await?;
    // With unused chunks, this may be the second run of an interrupted command.
    if let Some(id) = args.backup.iter().find(|id| !shown.deleted.contains(id)) {
        if shown.unused.is_empty() {
            return Err(repository.no_such_backup(id));
        }
        env.say(&repository.no_such_backup(id).message);
    }
    if !shown.deleted.is_empty() || (args.allow_empty && !shown.is_empty()) {
        let what = match shown.deleted.len() {
            0 => counted(shown.unused.len(), "unused chunk"),
            count => counted(count, "backup"),
        };
        env.consent_here(&format!(
            "delete {what} from {}, and keep {}",
            repository.name,
            shown.kept.len()
        ))?;
    }
    if env.global.dry_run {
        shown.prove(repository, retention).await?;
    } else {
        shown = shown
            .carry_out(repository, retention, || _ = env.changes_here())
            .await?;
    }
    shown.warnings.iter().for_each(|warning| env.say_even_if_quiet(warning));
    let (freed, verb) = (
        shown.unused.values().sum(),
        if env.global.dry_run { "to delete" } else { "deleted" },
    );
    let mut text: String = shown
        .deleted
        .iter()
        .rev()
        .map(|id| format!("{verb:9} {id}\n"))
        .collect();
    text += &format!(
        "{verb:9} {}, {}\n",
        counted(shown.unused.len(), "unused chunk"),
        size(freed)
    );
    let round_bytes: u64 = shown.rounds.iter().map(|(_, bytes)| bytes).sum();
    if !shown.rounds.is_empty() {
        let rounds = counted(shown.rounds.len(), "round");
        text += &format!("{verb:9} {rounds} of continuous backup, {}\n", size(round_bytes));
    }
    text += &format!("kept      {}\n", counted(shown.kept.len(), "backup"));
    env.print_either(&json!({"schema": "isx.backup.prune/1", "deleted": shown.deleted, "kept": shown.kept, "chunks": shown.unused.len(), "rounds": shown.rounds.len(), "bytes": freed + round_bytes}), &text)
}
