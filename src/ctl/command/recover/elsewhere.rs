//! Makes a backup from the replicas of stopped nodes, and restores it into a new cluster.
use isx_protocol::level::FULL_BACKUP_FORMAT;
use isx_state::backup::audit::Audit;
use isx_state::backup::manifest::{Catalog, Manifest};
use isx_state::backup::salvage::{Plan, Salvage};
use isx_state::backup::{json, restore};

use super::report::Report;
use super::sources::{Sources, Wanted, refuse_gap};
use super::{Inputs, survivors};
use crate::backup::{Link, Lock, Purpose, Repository, Upload, invalid, new_id};
use crate::command::restore::exact;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;

/// Without a destination, it only prints the plan.
pub(super) async fn run(env: &Environment, inputs: &Inputs, to: Option<&str>, allow_gaps: bool) -> Ended {
    let secret = inputs.access.secret()?;
    let destination = match to {
        Some(to) => Some((to, Link::connect(env).await?)),
        None => None,
    };
    let bar = env.progress(None, "{spinner} reading the survivors");
    let (files, survivors) = survivors::open_all(&inputs.survivors, secret).await?;
    bar.finish_and_clear();
    let (mut backups, mut backup) = (None, None);
    if let Some(from) = &inputs.from {
        let repository = &*backups.insert(Repository::open(from, &inputs.access, false, env.notifier()).await?);
        let wanted = Wanted {
            id: inputs.backup.as_deref(),
            cluster: &survivors[0].cluster,
            loaded: None,
            services: &[],
        };
        let found = wanted.find(env, repository, |_| true).await?;
        backup = Some(found.ok_or_else(|| wanted.missing(repository))?);
    }
    let sources = Sources {
        files: &files,
        backups: backups.as_ref(),
    };
    let (mut plan, mut audit) = (Plan::new(&survivors, backup.as_ref()), Audit::default());
    sources.audit(env, &mut plan, &mut audit).await?;
    let mut manifest = manifest(&survivors, backup.as_ref(), &plan)?;
    if let Some(repository) = &backups {
        let Manifest { cluster, catalog, .. } = &mut manifest;
        repository.take_newest_credentials(cluster, catalog).await?;
    }
    let mut repairs = audit.repairs(|entity| plan.is_complete(entity), manifest.cut_ms);
    let mut report = Report::new(&manifest.cluster, &survivors, &plan, &repairs.findings);
    let Some((to, (link, target))) = destination else {
        return report.print(env);
    };

    if link.client.cluster().to_string() == manifest.cluster {
        return Err(CtlError::new(
            exit::REFUSED,
            "the context names the damaged cluster: stop all its nodes, create a new cluster, and use that one's context; \
             containers need a new secret for that",
        ));
    }
    restore::check(&link, &target, &manifest.id).await?;
    if !allow_gaps {
        refuse_gap(env, &plan)?;
    }
    if env.global.dry_run {
        return report.print(env);
    }
    env.say_even_if_quiet(report.text.trim_end());
    env.consent("restore this into the new cluster; the old nodes must never start again")?;
    let repository = Repository::open(to, &inputs.access, true, env.notifier()).await?;
    env.changes_here();
    Lock::during(&repository, Purpose::Backup, async |lock| {
        let upload = Upload::begin(&repository).await?;
        let bar = env.progress(Some(plan.pieces.len() as u64), "saving {bar:30} {pos} of {len} ranges");
        for (piece, shard) in plan.pieces.iter().zip(&mut manifest.shards) {
            shard.chunks = sources.save(piece, &mut repairs, &upload, |_| ()).await?;
            bar.inc(1);
        }
        bar.finish_and_clear();
        upload.finish(&manifest, lock).await
    })
    .await?;
    let skipped = exact::load(env, &link, &repository, &manifest).await?;
    report.finish(&manifest.id, skipped, exact::remaining_steps(&link, &manifest));
    link.client.close().await;
    report.print(env)
}

/// The manifest without chunks. The same sources give the same id, so a repeated command continues its restore.
fn manifest(survivors: &[Salvage], backup: Option<&Manifest>, plan: &Plan<'_>) -> Result<Manifest, CtlError> {
    let replicas = survivors.iter().flat_map(|survivor| &survivor.replicas);
    let times = replicas.map(|replica| replica.complete_ms);
    let Some(cut_ms) = times.chain(backup.map(|backup| backup.cut_ms)).max() else {
        return Err(invalid(
            "the survivors have no readable replica; if they had just been created, name their configuration files",
        ));
    };
    Ok(Manifest {
        format: FULL_BACKUP_FORMAT,
        id: new_id(
            cut_ms + 1,
            crc32c::crc32c(&json::line(&(survivors, backup))),
            backup.map(|backup| backup.id.as_str()),
        ),
        cluster: survivors[0].cluster.clone(),
        cut_ms,
        is_recovery: true,
        paused_ms: 0,
        catalog: Catalog {
            ca: backup.and_then(|backup| backup.catalog.ca.clone()),
            ..plan.catalog.clone()
        },
        shards: plan.pieces.iter().map(|piece| piece.shard.clone()).collect(),
    })
}
