//! Restores a whole backup into an empty cluster.
use futures_util::{TryStreamExt, stream};
use serde_json::json;

use isx_protocol::backup::RestorePhase;
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::shard_map::{Membership, restored_copies};
use isx_state::backup::manifest::{Manifest, Shard};
use isx_state::backup::restore::{self, Restore};
use isx_state::backup::{Survey, survey};

use super::remaining;
use crate::backup::{Link, PARALLEL, Repository};
use crate::command::backup::heading;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{counted, span, timestamp};

pub(crate) const OTHER_CA: &str = "this cluster has another CA than its source, so applications will need new certificates; \
    `cert rotate-ca --ca DIR` adopts the source's CA";

pub(super) async fn run(
    env: &Environment,
    (link, target): (&Link, &Survey),
    (repository, manifest): (&Repository, &Manifest),
    is_plan: bool,
) -> Ended {
    let earlier = restore::check(link, target, manifest)
        .await
        .map_err(|error| match error.code {
            Code::UnsafeOp => CtlError::new(
                exit::REFUSED,
                format!(
                    "{}; to restore documents into a live cluster, pass --service or --only-missing",
                    error.text
                ),
            ),
            _ => error.into(),
        })?;
    repository.check_presence(manifest).await?;
    // Reading the backup twice lengthens an outage, so it is done only if the restore replaces something of value.
    let is_unfinished = target
        .restore
        .as_ref()
        .is_some_and(|other| other.phase != RestorePhase::Done);
    if earlier.is_none() && (is_unfinished || !target.catalog.schemas.is_empty()) {
        let bar = env.progress(
            Some(manifest.chunks().count() as u64),
            "verifying {bar:30} {pos} of {len} chunks",
        );
        let verified = repository.verify(manifest, || bar.inc(1)).await;
        bar.finish_and_clear();
        verified?;
    }
    let is_done = earlier
        .as_ref()
        .is_some_and(|earlier| earlier.phase == RestorePhase::Done);
    let is_dropped = |name: &&str| target.catalog.services.iter().all(|service| service.name != *name);
    let mut services = manifest.shards.iter().map(|shard| shard.range.service());
    if is_done && let Some(service) = services.find(is_dropped) {
        let text = format!(
            "the cluster was already restored from this backup, and {service} was dropped since; \
             restore the backup into a new cluster; nothing was changed"
        );
        return Err(CtlError::new(exit::REFUSED, text));
    }
    let mut notes = match &earlier {
        Some(_) if is_done => vec![
            "the cluster was already restored from this backup; --service and --only-missing restore documents again"
                .to_owned(),
        ],
        Some(_) => vec!["this continues an unfinished restore".to_owned()],
        None => consequences(link, target, manifest),
    };
    if earlier.is_none() && remaining::has_ca(link, manifest.catalog.ca.as_deref()) == Some(false) {
        notes.push(OTHER_CA.to_owned());
    }
    let lines = |notes: &[String]| {
        notes
            .iter()
            .map(|note| format!("note      {note}\n"))
            .collect::<String>()
    };
    let mut text = heading(manifest) + &lines(&notes);
    let remaining = remaining_steps(link, manifest);
    if !is_plan && !is_done {
        env.say(text.trim_end());
        env.consent(&format!("restore backup {} into this cluster", manifest.id))?;
        let skipped = load(env, link, repository, manifest).await?;
        text = format!(
            "{}restored  backup {}; the cluster is serving\n{}",
            lines(&skipped),
            manifest.id,
            remaining::lines(&remaining)
        );
        notes.extend(skipped);
    }
    let document = json!({
        "schema": "isx.restore/1", "backup": manifest.id, "time": timestamp(manifest.cut_ms), "entities": manifest.entities(),
        "shards": manifest.shards.len(), "restored": is_done || !is_plan, "notes": notes, "remaining": remaining,
    });
    env.print_either(&document, &text)
}

pub(crate) fn remaining_steps(link: &Link, manifest: &Manifest) -> Vec<String> {
    remaining::steps(
        link,
        manifest.catalog.ca.as_deref(),
        !manifest.catalog.node_keys.is_empty(),
    )
}

pub(crate) fn replica_notes(link: &Link, manifest: &Manifest) -> Vec<String> {
    let nodes = link
        .client
        .cached_map()
        .nodes
        .iter()
        .filter(|node| node.membership == Membership::Active)
        .count();
    let mut notes = Vec::new();
    let reduced = manifest
        .catalog
        .services
        .iter()
        .filter(|service| service.replicas as usize > nodes);
    if let Some(replicas) = reduced.map(|service| restored_copies(service.replicas, nodes)).max() {
        notes.push(format!(
            "with {}, each shard has at most {}",
            counted(nodes, "node"),
            counted(replicas as usize, "replica")
        ));
    }
    if nodes >= 3 && manifest.catalog.services.iter().any(|service| service.replicas == 1) {
        notes.push("services with one replica keep one; `isxctl shard set-replicas` adds more".to_owned());
    }
    notes
}

/// How the restored cluster will differ from the backup's, and from the present one.
fn consequences(link: &Link, target: &Survey, manifest: &Manifest) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(other) = target
        .restore
        .as_ref()
        .filter(|other| other.phase != RestorePhase::Done)
    {
        notes.push(match other.backup.is_standby {
            true => "this cluster stops being a standby, and its data is discarded".to_owned(),
            false => format!("the unfinished restore of backup {} is discarded", other.backup),
        });
    } else if !target.catalog.services.is_empty() {
        let names = Vec::from_iter(target.catalog.services.iter().map(|service| service.name.as_str()));
        notes.push(format!(
            "the backup's services and schemas replace these empty ones: {}",
            names.join(", ")
        ));
    }
    notes.extend(replica_notes(link, manifest));
    let age = span(target.wall_ms.saturating_sub(manifest.cut_ms));
    notes.push(format!(
        "reservations and delayed timers end later by at least the backup's age, now {age}"
    ));
    notes
}

/// Returns notes on what was not restored.
pub(crate) async fn load(
    env: &Environment,
    link: &Link,
    repository: &Repository,
    manifest: &Manifest,
) -> Result<Vec<String>, CtlError> {
    // A restore that is continued must leave out the same records, so its list is the cluster's.
    let is_continued = survey(link)
        .await?
        .restore
        .is_some_and(|begun| begun.backup == manifest.source());
    if !is_continued {
        link.add_erasures(&repository.erasures(&manifest.cluster).await?)
            .await?;
    }
    let mut manifest = manifest.clone();
    let erased = repository.leave_out(&mut manifest, &link.erasures(0).await?).await?;
    let restore = load_records(env, link, repository, &manifest).await?;
    let finished = restore.finish(&env.own_name()?.unwrap_or_default()).await;
    let skipped = finished.map_err(|error| {
        unfinished(
            env,
            error.into(),
            "all data is loaded, and some shards may not serve yet",
        )
    })?;
    Ok(erased_note(&erased).into_iter().chain(skipped).collect())
}

const ERASED_NAMES_MAX: usize = 1_000;

/// Names the entities, because the operator may have to enter a corrected one again.
pub(crate) fn erased_note(erased: &[Position]) -> Option<String> {
    let what = match erased.len() {
        0 => return None,
        1 => "1 entity that was".to_owned(),
        count => format!("{count} entities that were"),
    };
    let names = Vec::from_iter(erased.iter().take(ERASED_NAMES_MAX).map(ToString::to_string)).join(", ");
    let more = if erased.len() > ERASED_NAMES_MAX {
        ", and more"
    } else {
        ""
    };
    Some(format!("left out: {what} erased after the backup: {names}{more}"))
}

pub(crate) fn unfinished(env: &Environment, error: CtlError, state: &str) -> CtlError {
    CtlError::new(error.exit, format!("{}; {state}", error.message)).next(env.again(&[], &[]))
}

/// Begins or continues a restore, and leaves its shards closed.
pub(crate) async fn load_records<'a>(
    env: &Environment,
    link: &'a Link,
    repository: &Repository,
    manifest: &'a Manifest,
) -> Result<Restore<'a, Link>, CtlError> {
    let restore = Restore::begin(link, manifest).await?;
    env.changes_here();
    let loaded = load_chunks(env, &restore, repository, manifest).await;
    let state = "the cluster serves nothing until this backup or another one is restored";
    loaded.map_err(|error| unfinished(env, error, state))?;
    Ok(restore)
}

/// Loads the records that the closed shards lack.
pub(crate) async fn load_chunks(
    env: &Environment,
    restore: &Restore<'_, Link>,
    repository: &Repository,
    manifest: &Manifest,
) -> Result<(), CtlError> {
    let closed = || {
        let shards = manifest.shards.iter().zip(&restore.loaded);
        shards.filter_map(|(shard, &loaded)| Some((shard, loaded?)))
    };
    let bar = &env.progress(
        Some(closed().map(|(shard, _)| shard.records()).sum()),
        "{bar:30} {pos} of {len} records, {eta} left",
    );
    let load_shard = async |shard: &Shard, loaded: u64| {
        let mut first = 0;
        for chunk in &shard.chunks {
            if loaded < first + chunk.records {
                restore.load(shard, first, repository.read_chunk(chunk).await?).await?;
            }
            first += chunk.records;
            bar.inc(chunk.records);
        }
        Ok(())
    };
    let loaded = stream::iter(closed().map(Ok))
        .try_for_each_concurrent(2 * PARALLEL, |(shard, loaded)| load_shard(shard, loaded))
        .await;
    bar.finish_and_clear();
    loaded
}
