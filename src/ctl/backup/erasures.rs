//! Keeps the restore of an earlier state from bringing back entities that were erased since.
//!
//! A destination has the erasures of its clusters in objects `erasures/ID`. A reader takes their union, so writers need no lock.
use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use isx_protocol::backup::{BackupResponse, CLOCK_SKEW_MS_MAX, DirectoryStep};
use isx_protocol::erasure::{Erasure, PAGE_MAX};
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::level::BACKUP_FORMAT;
use isx_state::backup::manifest::{Chunk, Manifest};
use isx_state::backup::record::Record;
use isx_state::backup::{Cluster, answer, directory_step, json};
use isx_state::erasure::records::Filter;

use super::{Link, PARALLEL, Repository, Upload, invalid, parse_versioned};
use crate::error::CtlError;

const FOLDER: &str = "erasures";
const OBJECT_BYTES_MAX: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    /// The cluster that wrote it, and then those that it was restored from. It applies to the backups of all of them.
    clusters: Vec<String>,
    erasures: Vec<Erasure>,
}

impl Link {
    /// The directory's erasures after the first `skip`.
    pub(crate) async fn erasures(&self, skip: u64) -> Result<Vec<Erasure>, CtlError> {
        let mut all = Vec::new();
        loop {
            let skip = skip + all.len() as u64;
            match answer(self.ask(directory_step(DirectoryStep::Erasures { skip })).await) {
                Ok(BackupResponse::Erasures(page)) if page.len() == PAGE_MAX => all.extend(page),
                Ok(BackupResponse::Erasures(page)) => return Ok([all, page].concat()),
                // Release 0.3.0 records none.
                Err(error) if error.code == Code::ProtocolVersion => return Ok(all),
                Err(error) => return Err(error.into()),
                Ok(_) => return Err(invalid("the directory has not answered with its erasures")),
            }
        }
    }

    pub(crate) async fn add_erasures(&self, erasures: &[Erasure]) -> Result<(), CtlError> {
        for page in erasures.chunks(PAGE_MAX) {
            self.ask(directory_step(DirectoryStep::AddErasures(page.to_vec())))
                .await?;
        }
        Ok(())
    }
}

impl Repository {
    /// The objects with their paths.
    async fn stored_erasures(&self) -> Result<Vec<(String, Stored)>, CtlError> {
        let read = async |path: String| -> Result<_, CtlError> {
            let Some(sealed) = self.get(&path).await? else {
                return Ok(None);
            };
            let json = self.unseal(&path, sealed, OBJECT_BYTES_MAX).await?.ok_or_else(|| {
                let url = self.url(&path);
                invalid(format!("{url} is altered: it fails its checksum; if you delete it, a restore can bring erased entities back"))
            })?;
            Ok(Some((path.clone(), parse_versioned(&json, &self.url(&path))?)))
        };
        loop {
            let is_own = |name: &str| name.len() == 32 && name.chars().all(|c| c.is_ascii_hexdigit());
            let paths = self
                .list(FOLDER, |name, _| is_own(name).then(|| format!("{FOLDER}/{name}")))
                .await?;
            let objects: Vec<_> = stream::iter(paths).map(read).buffered(PARALLEL).try_collect().await?;
            // Otherwise a writer has just replaced one.
            if let Some(all) = objects.into_iter().collect() {
                return Ok(all);
            }
        }
    }

    /// The erasures that apply to the backups of this cluster: its own, and those of the clusters that have taken its place.
    ///
    /// A cluster that was restored from it, and erased an entity while it still ran, is only a copy.
    pub(crate) async fn erasures(&self, cluster: &str) -> Result<Vec<Erasure>, CtlError> {
        let objects = self.stored_erasures().await?.into_iter().map(|(_, stored)| stored);
        let related = objects.filter(|stored| stored.clusters.iter().any(|name| name == cluster));
        let (own, inherited): (Vec<_>, Vec<_>) = related.partition(|stored| stored.clusters[0] == cluster);
        let mut all = BTreeSet::from_iter(own.into_iter().flat_map(|stored| stored.erasures));
        if !inherited.is_empty() {
            let (successor, ended_ms) = (self.successor(cluster).await?, self.last_sign_of(cluster).await?);
            for stored in inherited {
                let has_succeeded = successor.as_ref().is_some_and(|name| stored.clusters.contains(name));
                all.extend(
                    stored
                        .erasures
                        .into_iter()
                        .filter(|erasure| has_succeeded || erasure.wall_ms > ended_ms),
                );
            }
        }
        Ok(Vec::from_iter(all))
    }

    /// The time of the cluster's latest backup or round. Unit: ms since 1970.
    async fn last_sign_of(&self, cluster: &str) -> Result<u64, CtlError> {
        let mut latest_ms = 0;
        for id in self.ids().await? {
            // The loss of another backup must not prevent a restore.
            if let Some(manifest) = self
                .manifest(&id)
                .await
                .ok()
                .filter(|manifest| manifest.cluster == cluster)
            {
                latest_ms = latest_ms.max(manifest.cut_ms);
            }
        }
        for chain in self.chains().await?.iter().filter(|chain| chain.cluster == cluster) {
            if let Some(last) = self.last_round(chain).await?
                && let Ok(round) = self.round(chain, last).await
            {
                latest_ms = latest_ms.max(round.header.frontier.time_ms);
            }
        }
        Ok(latest_ms)
    }

    /// Stores those of these erasures that the destination lacks.
    pub(crate) async fn add_erasures(&self, clusters: &[String], erasures: Vec<Erasure>) -> Result<(), CtlError> {
        if erasures.is_empty() {
            return Ok(());
        }
        let mut own = self.stored_erasures().await?;
        own.retain(|(_, stored)| stored.clusters == clusters);
        let known = BTreeSet::from_iter(own.iter().flat_map(|(_, stored)| &stored.erasures));
        let mut new = Vec::from_iter(erasures.into_iter().filter(|erasure| !known.contains(erasure)));
        if new.is_empty() {
            return Ok(());
        }
        own.retain(|(_, stored)| stored.erasures.len() < PAGE_MAX);
        new.extend(own.iter().flat_map(|(_, stored)| stored.erasures.clone()));
        for page in new.chunks(PAGE_MAX) {
            let stored = Stored {
                format: BACKUP_FORMAT,
                clusters: clusters.to_vec(),
                erasures: page.to_vec(),
            };
            let path = format!("{FOLDER}/{:032x}", fastrand::u128(..));
            self.put(&path, self.seal.close(&path, &json::line(&stored))).await?;
        }
        for (path, _) in own {
            // A destination may forbid deletes, and a second copy does no harm.
            _ = self.delete(&path).await;
        }
        Ok(())
    }

    /// Rewrites a backup without what these erasures have removed since, into a temporary file. From then on, nothing is written to
    /// the destination. Returns the existing entities that it has left out.
    pub(crate) async fn leave_out(
        &self,
        manifest: &mut Manifest,
        erasures: &[Erasure],
    ) -> Result<Vec<Position>, CtlError> {
        // A recovery may have taken rows from an older backup.
        let is_later =
            |erasure: &&Erasure| manifest.is_recovery || erasure.wall_ms + CLOCK_SKEW_MS_MAX > manifest.cut_ms;
        let mut filter = Filter::new(erasures.iter().filter(is_later));
        for service in filter.services.clone() {
            for shard in manifest.shards_of(&service) {
                let mut chunks = self.records(shard);
                while let Some(records) = chunks.try_next().await? {
                    records.iter().for_each(|record| filter.find(&service, record));
                }
            }
        }
        if filter.is_empty() {
            return Ok(Vec::new());
        }
        let upload = Upload::to_scratch(self, manifest)?;
        for shard in &mut manifest.shards {
            let (mut cleaned, mut entities) = (Vec::<Chunk>::new(), 0);
            let mut chunks = self.records(shard).zip(stream::iter(&shard.chunks));
            while let Some((records, chunk)) = chunks.next().await {
                let (records, service) = (records?, shard.range.service());
                let kept = Vec::from_iter(
                    records
                        .iter()
                        .filter_map(|record| filter.clean(service, record.clone())),
                );
                entities += kept.iter().filter_map(Record::live).count() as u64;
                if kept == records {
                    cleaned.push(chunk.clone());
                } else if !kept.is_empty() {
                    let lines = Vec::from_iter(kept.iter().flat_map(json::line));
                    cleaned.push(upload.add_chunk(&lines, kept.len() as u64).await?);
                }
            }
            drop(chunks);
            (shard.chunks, shard.entities) = (cleaned, entities);
        }
        // Their parents still count them.
        manifest.catalog.recheck |= !filter.existing.is_empty();
        Ok(filter.existing)
    }
}
