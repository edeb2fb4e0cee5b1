//! Keeps a standby at the latest cut of a continuous backup, and promotes it. The cluster keeps all progress.
use std::collections::BTreeMap;

use super::overlay::Overlay;
use super::replay::Replay;
use super::round::{Anchor, Round};
use crate::backup::cut::find_shards;
use crate::backup::manifest::{Catalog, Manifest};
use crate::backup::restore::{configuration, kept_user, request_all};
use crate::backup::{
    Cluster, answer, directory_step, in_rounds, interrupted, shard_state, shard_step, survey, unexpected,
};
use isx_protocol::access_list::AccessChange;
use isx_protocol::backup::{BackupResponse, DirectoryStep, RestorePhase, RestoreState, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation;
use isx_protocol::id::{Epoch, RequestId};
use isx_protocol::key::KeyRange;
use isx_protocol::operator::Order;
use isx_protocol::quota::QuotaChange;
use isx_protocol::request::Request;
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::standby::{CutPart, SourceService, StandbyState, StandbyStep};

/// The source can drop and create a service this often before its versions reach those that the promoted standby issues.
const SPARE_GENERATIONS: u64 = 256;
const PARTS_AT_ONCE: usize = 16;

pub struct Standby {
    restore: RestoreState,
    pub state: StandbyState,
    replay: Replay,
    /// The changes since the cut that was reached.
    overlay: Overlay,
    /// Rounds up to this one only rebuild the state of the replay.
    skips: u64,
    /// The round that must be settled for a cut to contain the base.
    needs: u64,
    /// The round and the time of the latest cut that has not been applied.
    cut: Option<(u64, u64)>,
    has_new_catalog: bool,
    /// The ranges and epochs of the standby's shards, once they are known.
    shards: Vec<(KeyRange, Epoch)>,
}

pub async fn ask(cluster: &impl Cluster, restore: u64, step: StandbyStep) -> Result<Option<StandbyState>, WireError> {
    let step = Box::new(step);
    match answer(
        cluster
            .ask(directory_step(DirectoryStep::Standby { restore, step }))
            .await,
    )? {
        BackupResponse::Standby(state) => Ok(state),
        _ => Err(unexpected()),
    }
}

fn services(catalog: &Catalog) -> Vec<SourceService> {
    let service = |name: &String| SourceService {
        name: name.clone(),
        dropped: catalog.dropped.get(name).copied(),
    };
    catalog.services.iter().map(|known| service(&known.name)).collect()
}

/// The base as a standby restores it. Rebuilds wait for the promotion.
pub fn to_load(base: &Manifest) -> Manifest {
    let mut manifest = base.clone();
    manifest.is_for_standby = true;
    (manifest.catalog.unbuilt, manifest.catalog.recheck) = (Vec::new(), false);
    manifest.catalog.indexes_missing_fields = true;
    for shard in &mut manifest.shards {
        shard.epoch = generation::later_epoch(shard.epoch, SPARE_GENERATIONS);
    }
    manifest
}

/// Makes the cluster a standby, once it has loaded every record of the base.
pub async fn attach(cluster: &impl Cluster, base: &Manifest, anchor: Anchor) -> Result<(), WireError> {
    let is_own = |restore: &RestoreState| restore.backup.is_standby && restore.backup.id == base.id;
    let restore = survey(cluster).await?.restore.filter(is_own);
    let restore = restore.ok_or_else(|| WireError::new(Code::OpConflict, "another restore has replaced this one"))?;
    let attach = StandbyStep::Attach {
        cluster: base.cluster.clone(),
        journal: anchor.journal,
        ca: base.catalog.ca.clone(),
        services: services(&base.catalog),
    };
    ask(cluster, restore.number, attach).await.map(drop)
}

impl Standby {
    /// For a standby that has reached no cut. The caller adds the rounds from `anchor.first` on.
    pub fn at_base(restore: RestoreState, state: StandbyState, base: &Manifest, anchor: Anchor) -> Self {
        Self {
            skips: anchor.before,
            needs: anchor.needs(),
            has_new_catalog: true,
            ..Self::with(restore, state, Overlay::with_clocks_of(base))
        }
    }

    /// For a standby that has reached a cut. The caller adds the rounds from the `first_pending` of that cut's round on.
    pub fn at_cut(restore: RestoreState, state: StandbyState, own: Catalog) -> Self {
        let dropped = state
            .services
            .iter()
            .filter_map(|service| Some((service.name.clone(), service.dropped?)));
        let catalog = Catalog {
            version: 0,
            dropped: dropped.collect(),
            ..own
        };
        let base = Manifest {
            catalog,
            ..Manifest::default()
        };
        Self::with(restore, state, Overlay::over(&base))
    }

    fn with(restore: RestoreState, state: StandbyState, overlay: Overlay) -> Self {
        Self {
            skips: state.reached,
            needs: 0,
            restore,
            state,
            replay: Replay::until(u64::MAX),
            overlay,
            cut: None,
            has_new_catalog: false,
            shards: Vec::new(),
        }
    }

    pub fn add(&mut self, round: Round) -> Result<(), String> {
        let number = round.header.number;
        if number <= self.skips {
            return self.replay.skip(round);
        }
        if let Some(cut) = self.replay.add(round)? {
            // After an error, the changes are no cut.
            self.cut = None;
            self.has_new_catalog |= cut.catalog.is_some();
            self.overlay.apply(cut)?;
            if generation::later_epoch(self.overlay.highest_epoch(), 2) > self.restore.epoch {
                return Err(
                    "the source has dropped and created a service too often since this standby's base".to_owned(),
                );
            }
            // An earlier run may have applied a part of the cut that it aimed at.
            let frontier = &self.replay.frontier;
            if frontier.settled >= self.needs && number >= self.state.aimed {
                self.cut = Some((number, frontier.time_ms));
            }
        }
        Ok(())
    }

    /// The size of the changes that wait. Unit: bytes.
    pub fn waiting_bytes(&self) -> usize {
        self.overlay.bytes
    }

    /// Applies the latest cut, if there is a new one. Returns the parts of the configuration that the cluster has refused.
    ///
    /// It can be called again after an error. The user `operator` is never changed, because it runs the command.
    pub async fn apply(
        &mut self,
        cluster: &impl Cluster,
        operator: &str,
        is_promotion: bool,
    ) -> Result<Vec<String>, WireError> {
        let Some((round, time_ms)) = self.cut else {
            return Ok(Vec::new());
        };
        self.step(cluster, StandbyStep::Aim { round, is_promotion }).await?;
        let mut refused = Vec::new();
        if self.has_new_catalog {
            self.shards.clear();
            refused = self.apply_catalog(cluster, round, operator).await?;
        }
        // A failure may come from a split, so the next call looks for the shards again.
        let mut shards = std::mem::take(&mut self.shards);
        if shards.is_empty() {
            let found = find_shards(cluster, &survey(cluster).await?).await?;
            shards.extend(found.into_iter().map(|shard| (shard.range, shard.epoch)));
        }
        self.apply_rows(cluster, round, &shards).await?;
        self.step(cluster, StandbyStep::Reach { round, time_ms }).await?;
        self.overlay.clear();
        (self.shards, self.cut, self.has_new_catalog) = (shards, None, false);
        Ok(refused)
    }

    async fn step(&mut self, cluster: &impl Cluster, step: StandbyStep) -> Result<(), WireError> {
        self.state = ask(cluster, self.restore.number, step).await?.ok_or_else(unexpected)?;
        Ok(())
    }

    async fn apply_catalog(
        &mut self,
        cluster: &impl Cluster,
        round: u64,
        operator: &str,
    ) -> Result<Vec<String>, WireError> {
        let (source, restore) = (self.overlay.catalog.clone(), self.restore.number);
        let mut schemas = source.schemas.clone();
        for record in &mut schemas {
            record.schema.revision += self.restore.revision_offset;
        }
        let (unbuilt, recheck) = source.rebuilds();
        let step = StandbyStep::Catalog {
            round,
            services: services(&source),
            schemas,
            unbuilt,
            recheck,
            ca: source.ca.clone(),
        };
        self.step(cluster, step).await?;
        let mut own = survey(cluster).await?.catalog;
        for service in &source.services {
            if !own.services.iter().any(|known| known.name == service.name) {
                let shards = self.overlay.new_shards(&service.name).into_iter();
                let (service, cuts) = (service.clone(), shards.skip(1).map(|shard| shard.range.start).collect());
                cluster
                    .ask(directory_step(DirectoryStep::AddService { restore, service, cuts }))
                    .await?;
            }
        }
        let removals = removals(&source, &own);
        // A restore sets a scope only where there is none, and a standby must follow each change.
        own.scopes
            .retain(|name, scope| name == operator || source.scopes.get(name) == Some(scope));
        let requests = [configuration(&source, &own, operator), removals].concat();
        let mut skipped = request_all(cluster, requests).await?;
        skipped.extend(kept_user(&source, operator));
        Ok(skipped)
    }

    async fn apply_rows(
        &self,
        cluster: &impl Cluster,
        round: u64,
        shards: &[(KeyRange, Epoch)],
    ) -> Result<(), WireError> {
        let revision_offset = self.restore.revision_offset;
        let mut parts = shards
            .iter()
            .flat_map(|shard| self.overlay.parts(&shard.0).map(move |part| (shard, part)));
        loop {
            let (mut ranges, mut requests) = (Vec::new(), Vec::new());
            for ((range, epoch), part) in parts.by_ref().take(PARTS_AT_ONCE) {
                let part = CutPart {
                    round,
                    revision_offset,
                    ..part.map_err(|why| WireError::new(Code::Corrupt, why))?
                };
                requests.push(shard_step(&range.start, *epoch, ShardStep::ApplyCut(Box::new(part))));
                ranges.push(range);
            }
            if requests.is_empty() {
                return Ok(());
            }
            for (range, result) in ranges.into_iter().zip(cluster.ask_all(requests, None).await) {
                if shard_state(result)?.range != *range {
                    return Err(interrupted(format!("{range} was split")));
                }
            }
        }
    }
}

/// The requests that remove the rules, retention times and quotas that `source` no longer has.
fn removals(source: &Catalog, own: &Catalog) -> Vec<(String, Request)> {
    fn gone<'a, V>(own: &'a BTreeMap<String, V>, source: &'a BTreeMap<String, V>) -> impl Iterator<Item = String> {
        own.keys().filter(|name| !source.contains_key(*name)).cloned()
    }
    let rules = own
        .rules
        .iter()
        .filter(|rule| !source.rules.iter().any(|kept| kept.name == rule.name));
    let mut orders = Vec::from_iter(rules.map(|rule| Order::RemoveRule(rule.name.clone())));
    orders.extend(
        gone(&own.retention_ms, &source.retention_ms).map(|service| Order::SetRetention {
            service,
            after_ms: None,
        }),
    );
    let bytes = gone(&own.quota_bytes, &source.quota_bytes).map(|service| QuotaChange::Bytes { service, bytes: None });
    let rates = gone(&own.quota_rates, &source.quota_rates).map(|user| QuotaChange::Rate { user, rate: None });
    let history = gone(&own.history, &source.history).map(|service| QuotaChange::History { service, limit: None });
    orders.extend(bytes.chain(rates).chain(history).map(Order::SetQuota));
    let is_user = |name: &String| {
        source
            .users
            .iter()
            .any(|user| user.name == *name && user.removed_ms.is_none())
    };
    let widened = gone(&own.scopes, &source.scopes).filter(is_user);
    orders.extend(widened.map(|name| Order::Access(AccessChange::SetScope { name, scope: None })));
    let request = |order| {
        let id = RequestId(0);
        (
            "the removal of a rule, a limit or a scope".to_owned(),
            Request::Order {
                order,
                id,
                dry_run: false,
            },
        )
    };
    orders.into_iter().map(request).collect()
}

/// Ends a promotion: lets every shard serve the cut that it holds. It can be repeated.
pub async fn open(cluster: &impl Cluster, restore: u64) -> Result<(), WireError> {
    ask(cluster, restore, StandbyStep::Open).await?;
    let own = survey(cluster).await?;
    let schemas = own.catalog.schemas.iter().map(|record| &record.schema);
    let schemas = BTreeMap::from_iter(schemas.map(|schema| (schema.service.clone(), schema.clone())));
    let revision_of = |service: &str| Bundle::of(service, &schemas).map_or(0, |bundle| bundle.revision);
    let services = own.catalog.services.iter().map(|service| service.name.as_str());
    let revisions = BTreeMap::from_iter(services.map(|name| (name, revision_of(name))));
    // A shard can split between its probe and its opening.
    loop {
        let opens = find_shards(cluster, &own).await?.into_iter().filter_map(|shard| {
            let open = ShardStep::Open {
                records: shard.loaded?,
                revision: *revisions.get(shard.range.service())?,
                clock: shard.clock,
                floors: shard.floors,
            };
            Some(shard_step(&shard.range.start, shard.epoch, open))
        });
        if in_rounds(cluster, opens.collect()).await?.is_empty() {
            break;
        }
    }
    let phase = RestorePhase::Done;
    cluster
        .ask(directory_step(DirectoryStep::Advance { restore, phase }))
        .await
        .map(drop)
}
