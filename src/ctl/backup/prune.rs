//! Chooses the backups to delete, proves that a kept one can be restored, and only then deletes.
//!
//! Manifests go before chunks, so an interrupted run leaves only whole backups.
use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use isx_state::backup::manifest::Manifest;

use super::{Chain, Lock, PARALLEL, Purpose, Repository, misdated};
use crate::error::CtlError;
use crate::exit;

/// What the operator wants to keep.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retention {
    pub(crate) count: Option<u32>,
    pub(crate) within_ms: Option<u64>,
    /// If any are named, all others are kept.
    pub(crate) named: Vec<String>,
    pub(crate) allows_empty: bool,
    pub(crate) now_ms: u64,
}

/// Both lists of backups have the last written one first.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) kept: Vec<String>,
    pub(crate) deleted: Vec<String>,
    pub(crate) unused: BTreeMap<String, u64>,
    /// The paths and sizes of the rounds that no kept backup needs, oldest first.
    pub(crate) rounds: Vec<(String, u64)>,
    pub(crate) warnings: Vec<String>,
    /// The newest kept backup of each cluster that loses one by its age.
    successors: Vec<String>,
}

/// A cluster's backups so far, from the newest on.
struct Series {
    newest: String,
    newest_ms: u64,
    count: u32,
    has_ordinary: bool,
    chains: BTreeSet<Chain>,
}

impl Series {
    /// Whether this backup is the newest base of rounds that end after the cluster's newest backup.
    async fn needs_as_base(&mut self, repository: &Repository, id: &str) -> Result<bool, CtlError> {
        let chain = match repository.anchor(id).await {
            Err(error) if error.exit == exit::INVALID => None,
            stored => stored?.map(|stored| stored.chain()),
        };
        let Some(chain) = chain.filter(|chain| self.chains.insert(chain.clone())) else {
            return Ok(false);
        };
        let Some(last) = repository.last_round(&chain).await? else {
            return Ok(false);
        };
        match repository.round(&chain, last).await {
            // The rounds before a damaged one can be restored.
            Err(error) if error.exit == exit::INVALID => Ok(true),
            round => Ok(round?.header.frontier.time_ms > self.newest_ms),
        }
    }
}

impl Plan {
    /// Fails if a manifest cannot be read, because its chunks would look unused.
    pub(crate) async fn new(repository: &Repository, retention: &Retention) -> Result<Self, CtlError> {
        let mut plan = Self {
            unused: repository.chunks().await?,
            ..Self::default()
        };
        // Retention is per cluster, so that the backups of a new, empty cluster cannot displace those of a lost one.
        let mut clusters: BTreeMap<String, Series> = BTreeMap::new();
        let has_rounds = !repository.chains().await?.is_empty();
        for id in repository.ids().await?.into_iter().rev() {
            if retention.named.contains(&id) {
                plan.deleted.push(id);
                continue;
            }
            let manifest = repository.manifest(&id).await?;
            // Its age is unknown, so it is neither deleted nor a reason to delete another.
            if let Some(warning) = misdated(&manifest, retention.now_ms) {
                plan.warnings.push(warning);
                plan.keep(&manifest);
                continue;
            }
            let series = clusters.entry(manifest.cluster.clone()).or_insert_with(|| Series {
                newest: id.clone(),
                newest_ms: manifest.cut_ms,
                count: 0,
                has_ordinary: false,
                chains: BTreeSet::new(),
            });
            series.count += 1;
            let age_ms = series.newest_ms.saturating_sub(manifest.cut_ms);
            // A recovery cannot start from the backup of another one.
            let is_last_source = !manifest.is_recovery && !std::mem::replace(&mut series.has_ordinary, true);
            // Until the cluster takes an ordinary backup again, a recovery may be unfinished and have no other copy of its data.
            let may_be_loading = manifest.is_recovery && !series.has_ordinary;
            let is_last_base = has_rounds && series.needs_as_base(repository, &id).await?;
            if Some(age_ms) <= retention.within_ms
                || (is_last_source || is_last_base || may_be_loading) && series.count > 1 && retention.count != Some(0)
                || Some(series.count) <= retention.count
                || !retention.named.is_empty()
            {
                plan.keep(&manifest);
                continue;
            }
            plan.deleted.push(id);
            if !plan.successors.contains(&series.newest) {
                plan.successors.push(series.newest.clone());
            }
        }
        plan.find_old_rounds(repository).await?;
        Ok(plan)
    }

    /// Fails if the anchor of a kept backup cannot be read, because its rounds would look unused.
    async fn find_old_rounds(&mut self, repository: &Repository) -> Result<(), CtlError> {
        let (chains, mut needed) = (repository.chains().await?, BTreeMap::new());
        for id in self.kept.iter().filter(|_| !chains.is_empty()) {
            if let Some(stored) = repository.anchor(id).await? {
                let first = needed.entry(stored.chain()).or_insert(u64::MAX);
                *first = stored.anchor.first.min(*first);
            }
        }
        self.rounds.clear();
        for chain in &chains {
            let mut numbers = repository.round_numbers(chain, 0).await?;
            let is_latest = !chains
                .iter()
                .any(|other| other.cluster == chain.cluster && other > chain);
            let first = match needed.get(chain) {
                Some(&first) => first,
                // A running collector may be about to take a base, which needs the latest rounds.
                None if is_latest && let Some(&(last, _)) = numbers.last() => {
                    let round = repository.round(chain, last).await;
                    round.map_or(0, |round| round.header.frontier.first_pending)
                }
                None => u64::MAX,
            };
            numbers.retain(|&(number, _)| number < first);
            self.rounds
                .extend(numbers.iter().map(|&(number, bytes)| (chain.path(number), bytes)));
        }
        Ok(())
    }

    fn keep(&mut self, manifest: &Manifest) {
        manifest.chunks().for_each(|chunk| _ = self.unused.remove(&chunk.name));
        self.kept.push(manifest.id.clone());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.unused.is_empty() && self.rounds.is_empty()
    }

    /// Fails unless the destination keeps a backup that can be restored. A dry run ends after this.
    pub(crate) async fn prove(&mut self, repository: &Repository, retention: &Retention) -> Result<(), CtlError> {
        for id in &self.successors {
            if let Some(damage) = damage(repository, id).await? {
                let text = format!(
                    "{damage}\nnothing was deleted: take a new backup, or delete this one with `--backup {id}`"
                );
                return Err(CtlError::new(exit::INVALID, text));
            }
        }
        if self.is_empty()
            || !self.successors.is_empty()
            || retention.allows_empty
            || any_is_sound(repository, &self.kept).await?
        {
            return Ok(());
        }
        if self.deleted.is_empty() || any_is_sound(repository, &self.deleted).await? {
            let text = format!(
                "{} would keep no backup that can be restored, so nothing was deleted. Is it completely copied and listed? \
                 To delete anyway, pass --allow-empty",
                repository.name
            );
            return Err(CtlError::new(exit::REFUSED, text));
        }
        // Only damaged backups go. The chunks may belong to a sound one that is not listed.
        self.unused.clear();
        self.rounds.clear();
        self.warnings.push(
            "warning: no backup can be restored, so unused chunks are kept; --allow-empty deletes them".to_owned(),
        );
        Ok(())
    }

    /// Deletes what this plan names. Backups that have appeared since are kept, with their chunks. `begins` is
    /// called before the first change.
    pub(crate) async fn carry_out(
        mut self,
        repository: &Repository,
        retention: &Retention,
        begins: impl FnOnce(),
    ) -> Result<Self, CtlError> {
        Lock::during(repository, Purpose::Prune, async |lock| {
            // Read again what either listing has shown: one of them may be incomplete.
            let mut kept = repository.ids().await?;
            kept.retain(|id| !self.deleted.contains(id));
            kept.append(&mut self.kept);
            kept.sort_by(|a, b| b.cmp(a));
            kept.dedup();
            for id in &kept {
                self.keep(&repository.manifest(id).await?);
            }
            self.find_old_rounds(repository).await?;
            self.prove(repository, retention).await?;
            begins();
            for id in self.deleted.iter().rev() {
                lock.check()?;
                repository.delete_backup(id).await?;
            }
            for id in repository
                .anchored_ids()
                .await?
                .iter()
                .filter(|id| !self.kept.contains(id))
            {
                lock.check()?;
                repository.delete_anchor(id).await?;
            }
            let rounds = stream::iter(&self.rounds).map(|(path, _)| lock.check().map(|()| path));
            rounds
                .try_for_each_concurrent(4 * PARALLEL, |path| repository.delete(path))
                .await?;
            repository.delete_partial_files();
            let unused = stream::iter(self.unused.keys()).map(|name| lock.check().map(|()| name));
            unused
                .try_for_each_concurrent(4 * PARALLEL, |name| repository.delete_chunk(name))
                .await
        })
        .await?;
        Ok(self)
    }
}

/// What is wrong with a backup. Other failures prove nothing, and are errors.
async fn damage(repository: &Repository, id: &str) -> Result<Option<String>, CtlError> {
    match async { repository.verify(&repository.manifest(id).await?, || ()).await }.await {
        Err(error) if error.exit == exit::INVALID => Ok(Some(error.message)),
        verified => verified.map(|_| None),
    }
}

async fn any_is_sound(repository: &Repository, ids: &[String]) -> Result<bool, CtlError> {
    for id in ids {
        if damage(repository, id).await?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}
