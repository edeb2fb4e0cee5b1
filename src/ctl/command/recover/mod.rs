//! `isxctl recover`: makes a backup from the surviving replicas, and restores it into a new cluster.
mod report;
mod survivors;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use futures_util::TryStreamExt;

use isx_protocol::key::Position;
use isx_protocol::level::FULL_BACKUP_FORMAT;
use isx_protocol::schema::index;
use isx_state::backup::audit::{Audit, Repairs};
use isx_state::backup::manifest::Manifest;
use isx_state::backup::record::Record;
use isx_state::backup::salvage::{Piece, Plan, Salvage, Source};
use isx_state::backup::{json, restore};

use self::report::Report;
use self::survivors::SalvageFile;
use super::restore::exact;
use crate::backup::{Access, Chunker, Link, Lock, Purpose, Repository, Upload, invalid, new_id};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;

/// Verbs of a recovery.
#[derive(Debug, Clone, Subcommand)]
pub enum RecoverCommand {
    /// Report what the stopped survivors hold and what may be lost, without a cluster
    Plan(Inputs),
    /// Save the survivors' data as a backup, and restore it into the new, empty cluster of the context
    Run {
        #[command(flatten)]
        inputs: Inputs,
        /// Where to save the recovered backup; defaults to --from
        #[arg(long, value_name = "DEST", required_unless_present = "from")]
        to: Option<String>,
        /// Leave key ranges empty that neither a survivor nor the backup has
        #[arg(long)]
        allow_gaps: bool,
    },
}

#[derive(Debug, Clone, Args)]
pub struct Inputs {
    /// For each surviving node: its data directory, its isxd.toml, or a file from `isxd inspect --salvage`
    #[arg(required = true, value_name = "SURVIVOR")]
    survivors: Vec<PathBuf>,
    /// Backups of the lost cluster, for ranges that no survivor has
    #[arg(long, value_name = "DEST")]
    from: Option<String>,
    /// Backup id; defaults to the newest
    #[arg(long, value_name = "ID", requires = "from")]
    backup: Option<String>,
    #[command(flatten)]
    access: Access,
}

struct Sources {
    files: Vec<SalvageFile>,
    survivors: Vec<Salvage>,
    backup: Option<(Repository, Manifest)>,
}

pub(crate) async fn run(env: &Environment, command: RecoverCommand) -> Ended {
    let (inputs, to, allow_gaps) = match command {
        RecoverCommand::Plan(inputs) => (inputs, None, true),
        RecoverCommand::Run { inputs, to, allow_gaps } => (inputs.clone(), to.or(inputs.from), allow_gaps),
    };
    let destination = match to {
        Some(to) => Some((to, Link::connect(env).await?)),
        None => None,
    };
    let bar = env.progress(None, "{spinner} reading the survivors: {pos} ranges");
    let sources = Sources::open(env, &inputs).await?;
    let mut plan = Plan::new(
        &sources.survivors,
        sources.backup.as_ref().map(|(_, manifest)| manifest),
    );
    let mut audit = Audit::default();
    for piece in &mut plan.pieces {
        let mut entities = 0;
        let count = async |record: Record| {
            entities += u64::from(record.live().is_some());
            audit.add(piece.shard.range.service(), &record);
            Ok(())
        };
        sources.visit(piece, count).await?;
        piece.shard.entities = entities;
        bar.inc(1);
    }
    bar.finish_and_clear();
    let mut manifest = sources.manifest(&plan)?;
    let repairs = audit.repairs(|entity| plan.is_complete(entity), manifest.cut_ms);
    let mut report = Report::new(&sources.survivors, &plan, &repairs.findings);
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
    let mut gaps = plan
        .pieces
        .iter()
        .filter(|piece| matches!(piece.source, Source::Nothing))
        .map(|piece| &piece.shard.range);
    if let Some(gap) = gaps.find(|range| !allow_gaps && index::parts(range.service()).is_none()) {
        let text = format!("nothing has the keys {gap}: name more survivors or a backup, or leave such ranges empty");
        return Err(CtlError::new(exit::CONSENT, text).next(env.again(&[], &["--allow-gaps"])));
    }
    if env.global.dry_run {
        return report.print(env);
    }
    env.say(report.text.trim_end());
    env.consent("restore this into the new cluster; the old nodes must never start again")?;
    let repository = Repository::open(&to, &inputs.access, true, env.notifier()).await?;
    env.changes_here();
    Lock::during(&repository, Purpose::Backup, async |lock| {
        let upload = Upload::begin(&repository).await?;
        sources.save(env, &plan, repairs, &upload, &mut manifest).await?;
        upload.finish(&manifest, lock).await
    })
    .await?;
    report.finish(&manifest.id, exact::load(env, &link, &repository, &manifest).await?);
    link.client.close().await;
    report.print(env)
}

impl Sources {
    async fn open(env: &Environment, inputs: &Inputs) -> Result<Self, CtlError> {
        let (files, survivors) = survivors::open_all(&inputs.survivors).await?;
        let mut backup = None;
        if let Some(from) = &inputs.from {
            let repository = Repository::open(from, &inputs.access, false, env.notifier()).await?;
            let is_own = |manifest: &Manifest| manifest.cluster == survivors[0].cluster && !manifest.is_recovery;
            let manifest = repository.choose(inputs.backup.as_deref(), is_own).await?;
            if !is_own(&manifest) {
                return Err(invalid(format!(
                    "backup {} was not taken from the survivors' cluster, {}",
                    manifest.id, survivors[0].cluster
                )));
            }
            backup = Some((repository, manifest));
        }
        Ok(Self {
            files,
            survivors,
            backup,
        })
    }

    /// The manifest without chunks. The same sources give the same id, so a repeated command continues its restore.
    fn manifest(&self, plan: &Plan<'_>) -> Result<Manifest, CtlError> {
        let backup = self.backup.as_ref().map(|(_, manifest)| manifest);
        let times = self
            .survivors
            .iter()
            .flat_map(|survivor| &survivor.replicas)
            .map(|replica| replica.complete_ms);
        let Some(cut_ms) = times.chain(backup.map(|backup| backup.cut_ms)).max() else {
            return Err(invalid(
                "the survivors have no readable replica; if they had just been created, name their configuration files",
            ));
        };
        Ok(Manifest {
            format: FULL_BACKUP_FORMAT,
            id: new_id(
                cut_ms + 1,
                crc32c::crc32c(&json::line(&(&self.survivors, backup))),
                backup.map(|backup| backup.id.as_str()),
            ),
            cluster: self.survivors[0].cluster.clone(),
            cut_ms,
            is_recovery: true,
            paused_ms: 0,
            authorities: Vec::new(),
            catalog: plan.catalog.clone(),
            shards: plan.pieces.iter().map(|piece| piece.shard.clone()).collect(),
        })
    }

    async fn visit(
        &self,
        piece: &Piece<'_>,
        mut visit: impl AsyncFnMut(Record) -> Result<(), CtlError>,
    ) -> Result<(), CtlError> {
        let range = &piece.shard.range;
        let mut within = async |record: Record| match range.contains(&Position::new(range.service(), &record.key)) {
            true => visit(record).await,
            false => Ok(()),
        };
        match (piece.source, &self.backup) {
            (Source::Replica(survivor, replica), _) => self.files[survivor].visit(replica, within).await?,
            (Source::Backup(shard), Some((repository, _))) => {
                let mut chunks = repository.records(shard);
                while let Some(records) = chunks.try_next().await? {
                    for record in records {
                        within(record).await?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    async fn save(
        &self,
        env: &Environment,
        plan: &Plan<'_>,
        mut repairs: Repairs,
        upload: &Upload<'_>,
        manifest: &mut Manifest,
    ) -> Result<(), CtlError> {
        let bar = env.progress(Some(plan.pieces.len() as u64), "saving {bar:30} {pos} of {len} ranges");
        for (piece, shard) in plan.pieces.iter().zip(&mut manifest.shards) {
            let mut chunker = Chunker::new(upload);
            let repair = async |mut record: Record| match repairs.apply(shard.range.service(), &mut record) {
                true => chunker.add(&json::line(&record)).await,
                false => Ok(()),
            };
            self.visit(piece, repair).await?;
            for record in repairs.take_added(&shard.range) {
                chunker.add(&json::line(&record)).await?;
            }
            shard.chunks = chunker.finish().await?;
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(())
    }
}
