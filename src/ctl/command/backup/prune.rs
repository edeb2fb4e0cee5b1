//! `isxctl backup prune`. Manifests go before chunks, so an interrupted run leaves only whole backups.
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use isx_protocol::units::{millis, parse_span};

use crate::backup::{Lock, Origin, PARALLEL, Purpose, Repository};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::text::{counted, size};

#[derive(Debug, Clone, Args)]
pub struct PruneArgs {
    #[command(flatten)]
    origin: Origin,
    /// Keep the newest COUNT backups of each cluster
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..), required_unless_present_any = ["keep_within", "backup"])]
    keep: Option<u32>,
    /// Keep the backups that are at most this much older than their cluster's newest
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    keep_within: Option<Duration>,
    /// Delete exactly this backup, even if it is damaged; can be repeated
    #[arg(long, value_name = "ID", conflicts_with_all = ["keep", "keep_within"])]
    backup: Vec<String>,
}

#[derive(Default)]
struct Plan {
    kept: Vec<String>,
    deleted: Vec<String>,
    unused: BTreeMap<String, u64>,
}

/// Fails if a manifest cannot be read, because its chunks would look unused.
async fn plan(repository: &Repository, args: &PruneArgs) -> Result<Plan, CtlError> {
    let mut plan = Plan {
        unused: repository.chunks().await?,
        ..Plan::default()
    };
    // Retention is per cluster, so that the backups of a new, empty cluster cannot displace those of a lost one.
    let mut clusters: BTreeMap<String, (u32, u64)> = BTreeMap::new();
    for id in repository.ids().await?.into_iter().rev() {
        if args.backup.contains(&id) {
            plan.deleted.push(id);
            continue;
        }
        let manifest = repository.manifest(&id).await?;
        let (count, newest_ms) = clusters.entry(manifest.cluster.clone()).or_insert((0, manifest.cut_ms));
        *count += 1;
        let is_recent = args
            .keep_within
            .is_some_and(|span| newest_ms.saturating_sub(manifest.cut_ms) <= millis(span));
        if is_recent || Some(*count) <= args.keep || !args.backup.is_empty() {
            manifest.chunks().for_each(|chunk| _ = plan.unused.remove(&chunk.name));
            plan.kept.push(id);
        } else {
            plan.deleted.push(id);
        }
    }
    Ok(plan)
}

pub(super) async fn run(env: &Environment, args: &PruneArgs) -> Ended {
    let repository = &args.origin.open().await?;
    let mut shown = plan(repository, args).await?;
    // With unused chunks, this may be the second run of an interrupted command.
    if let Some(id) = args.backup.iter().find(|id| !shown.deleted.contains(id)) {
        if shown.unused.is_empty() {
            return Err(repository.no_such_backup(id));
        }
        env.say(&repository.no_such_backup(id).message);
    }
    if !shown.deleted.is_empty() {
        env.consent_here(&format!(
            "delete {} from {}, and keep {}",
            counted(shown.deleted.len(), "backup"),
            repository.name,
            shown.kept.len()
        ))?;
    }
    if !env.global.dry_run {
        let agreed = PruneArgs {
            keep: Some(u32::MAX),
            backup: shown.deleted,
            ..args.clone()
        };
        shown = Lock::during(repository, Purpose::Prune, async |lock| {
            // A backup may have ended since the first look.
            let plan = plan(repository, &agreed).await?;
            env.changes_here();
            for id in plan.deleted.iter().rev() {
                repository.delete_backup(id).await?;
            }
            repository.delete_partial_files();
            let unused = stream::iter(plan.unused.keys()).map(|name| lock.check().map(|()| name));
            unused
                .try_for_each_concurrent(4 * PARALLEL, |name| repository.delete_chunk(name))
                .await?;
            Ok(plan)
        })
        .await?;
    }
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
        "{verb:9} {}, {}\nkept      {}\n",
        counted(shown.unused.len(), "unused chunk"),
        size(freed),
        counted(shown.kept.len(), "backup")
    );
    env.print_either(&json!({"schema": "isx.backup.prune/1", "deleted": shown.deleted, "kept": shown.kept, "chunks": shown.unused.len(), "bytes": freed}), &text)
}
