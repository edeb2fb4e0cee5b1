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
    let known = match Repository::open(to, &inputs.access, false, env.notifier()).await {
        Err(error) if error.exit == exit::NOT_FOUND => Vec::new(),
        repository => repository?.ids().await?,
    };
    let begun = target
        .restore
        .as_ref()
        .filter(|restore| !restore.backup.is_standby)
        .map(|restore| restore.backup.id.as_str());
    manifest.id = final_id(&manifest.id, begun, &known);
    restore::check(&link, &target, &manifest).await?;
    if !allow_gaps {
        refuse_gap(env, &plan)?;
    }
    if env.global.dry_run {
        return report.print(env);
    }
    env.say_even_if_quiet(report.text.trim_end());
    env.consent("restore this into the new cluster; the old nodes must never start again")?;
    let erasures = match &backups {
        Some(earlier) => earlier.erasures(&manifest.cluster).await?,
        None => Vec::new(),
    };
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
        repository.add_erasures(&manifest.lineage(), erasures).await?;
        upload.finish(&manifest, lock).await
    })
    .await?;
    let skipped = exact::load(env, &link, &repository, &manifest).await?;
    report.finish(&manifest.id, skipped, exact::remaining_steps(&link, &manifest));
    link.client.close().await;
    report.print(env)
}

/// Reuses the id of an earlier run with the same sources, so that it continues. Any other backup must sort after the `known` ones.
fn final_id(proposed: &str, begun: Option<&str>, known: &[String]) -> String {
    let tag = |id: &str| u32::from_str_radix(id.rsplit_once('-')?.1, 16).ok();
    let mut earlier = begun.into_iter().chain(known.iter().rev().map(String::as_str));
    match (earlier.find(|id| tag(id) == tag(proposed)), known.last()) {
        (Some(id), _) => id.to_owned(),
        (None, Some(last)) => new_id(0, tag(proposed).unwrap_or(0), Some(last)).max(proposed.to_owned()),
        (None, None) => proposed.to_owned(),
    }
}

/// The manifest without chunks. The last part of its id is a checksum of the sources.
fn manifest(survivors: &[Salvage], backup: Option<&Manifest>, plan: &Plan<'_>) -> Result<Manifest, CtlError> {
    let replicas = survivors.iter().flat_map(|survivor| &survivor.replicas);
    let times = replicas.map(|replica| replica.complete_ms);
    let Some(cut_ms) = times.chain(backup.map(|backup| backup.cut_ms)).max() else {
        return Err(invalid(
            "the survivors have no readable replica; if they had just been created, name their configuration files",
        ));
    };
    Ok(Manifest {
        is_for_standby: false,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_recovery_is_the_newest_backup_and_can_be_repeated() {
        let [first, second] = [0xc8d9_1ba4, 0x209d_b714].map(|tag| new_id(1_799_119_717_169, tag, None));
        assert_eq!(final_id(&first, None, &[]), first);
        let later = final_id(&second, None, std::slice::from_ref(&first));
        assert!(second < first && first < later, "{later}");
        assert_eq!(final_id(&second, None, &[first.clone(), later.clone()]), later);
        assert_eq!(final_id(&second, Some(&later), &[]), later);
        assert_eq!(final_id(&second, Some(&first), std::slice::from_ref(&first)), later);
    }
}
