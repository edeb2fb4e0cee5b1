//! `shard freeze` keeps writes away from a shard for a while; `shard thaw` ends that, and ends a merge's seal as well.
use std::time::Duration;

use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{Cluster, find_shard};
use crate::render::shell::command;
use crate::render::text::{span as span_text, timestamp};
use isx_protocol::ask;
use isx_protocol::id::{DIRECTORY_SHARD, ShardId};
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::units::millis;

/// Freezes the shard.
pub(crate) async fn freeze(env: &Environment, shard: ShardId, span: Duration) -> Ended {
    let for_ms = millis(span);
    let ends_ms = ask(env, shard, for_ms).await?.freeze_ends_ms(0);
    if env.global.dry_run && !env.wants_document() {
        return env.print(&format!(
            "{shard} would take no writes for {}; reads go on\n",
            span_text(for_ms)
        ));
    }
    let ends = ends_ms.map(timestamp);
    if env.wants_document() {
        return env.print_json(
            &json!({"schema": "isx.shard.freeze/1", "shard": shard.to_string(), "frozenUntil": ends,
                                "dryRun": env.global.dry_run}),
        );
    }
    env.print(&match ends {
        Some(ends) => format!("{shard} takes no writes until {ends}; reads go on\n"),
        None => format!("{shard} takes writes\n"),
    })
}

/// Ends an operator's freeze or a merge's seal.
pub(crate) async fn thaw(env: &Environment, shard: ShardId, dry_run: bool) -> Ended {
    let cluster = Cluster::ask(env).await?;
    let before = find_shard(&cluster, shard)?.clone();
    let into = before.sealed.map(|sealed| sealed.into);
    let now = ask(env, shard, 0).await?;
    if !dry_run && (now.sealed.is_some() || now.frozen.is_some()) {
        let text = format!("{shard} was frozen again meanwhile");
        return Err(CtlError::new(exit::REFUSED, text).next(command!("isxctl shard show {}", shard)));
    }
    if env.wants_document() {
        let merge = into
            .filter(|&into| into != DIRECTORY_SHARD)
            .map(|into| into.to_string());
        return env.print_json(
            &json!({"schema": "isx.shard.freeze/1", "shard": shard.to_string(), "frozenUntil": null,
                    "mergeGivenUp": merge, "dryRun": dry_run}),
        );
    }
    env.print(&told(&before, before.is_frozen(cluster.as_of_ms), dry_run))
}

/// What a thaw did to the shard, or would do.
fn told(before: &ShardDescriptor, is_frozen: bool, dry_run: bool) -> String {
    let shard = before.id;
    match (before.sealed.map(|sealed| sealed.into), dry_run) {
        (Some(DIRECTORY_SHARD), true) => {
            format!("{shard} is closed because its service is dropped: that can't be ended here\n")
        }
        (Some(into), true) => format!(
            "{shard} stands still for a merge into {into}: {into} would be asked to give the merge up, then {shard} would serve again\n"
        ),
        (Some(into), false) => format!(
            "{shard} serves again; this attempt to merge it into {into} was given up\nan operation that is still running tries again: isxctl op list\n"
        ),
        (None, true) if is_frozen => format!("{shard} takes no writes, as an operator wants it: that would end\n"),
        (None, _) => format!("{shard} takes writes\n"),
    }
}

async fn ask(env: &Environment, shard: ShardId, for_ms: u64) -> Result<Box<ShardDescriptor>, CtlError> {
    let client = env.connect().await?;
    Ok(client.request(ask::freeze(shard, for_ms)).await?)
}
