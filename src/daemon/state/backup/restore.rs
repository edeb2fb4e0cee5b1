//! Restores a backup into an empty cluster. The cluster keeps all progress, so a new run continues where another one stopped.
use std::collections::BTreeMap;

use bytes::Bytes;

use isx_protocol::activity::ActivityFilter;
use isx_protocol::backup::{BackupResponse, DirectoryStep, RestorePhase, RestoreState, ShardState, ShardStep};
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::generation::recovery_of;
use isx_protocol::id::{Epoch, RequestId};
use isx_protocol::inbox::InboxResponse;
use isx_protocol::key::Position;
use isx_protocol::operator::Order;
use isx_protocol::quota::QuotaChange;
use isx_protocol::request::{ListContent, Request, Response};
use isx_protocol::schema::bundle::{Bundle, SchemaRecord};
use isx_protocol::user::User;

use super::cut::find_shards;
use super::manifest::{Catalog, Manifest, Shard};
use super::{Cluster, Survey, answer, directory_step, in_rounds, json, shard_state, shard_step, survey, unexpected};
use isx_protocol::access_list::AccessChange;

/// A leader parses one request's records without a break.
const LOAD_BYTES: usize = 512 << 10;
/// How long the empty shards refuse writes if the restore stops before it has replaced them.
const FREEZE_MS: u64 = 600_000;
/// The source cluster may have dropped and created a service this often after the backup.
const GENERATIONS_MIN: u64 = 16;

pub struct Restore<'a, C> {
    cluster: &'a C,
    manifest: &'a Manifest,
    state: RestoreState,
    /// The time since the backup. Unit: ms.
    pub age_ms: u64,
    /// For each shard of the manifest: how many records it has, or `None` if it is open.
    pub loaded: Vec<Option<u64>>,
}

/// Checks that the backup can be restored into this cluster. Returns the state of an earlier run for the same backup.
pub async fn check(
    cluster: &impl Cluster,
    target: &Survey,
    manifest: &Manifest,
) -> Result<Option<RestoreState>, WireError> {
    check_users(&manifest.catalog, &target.catalog)?;
    match &target.restore {
        Some(earlier) if earlier.backup == manifest.source() => Ok(Some(earlier.clone())),
        Some(other) if other.phase == RestorePhase::Loading => Ok(None),
        Some(other) if other.phase == RestorePhase::Opening => Err(WireError::new(
            Code::OpConflict,
            format!(
                "backup {} is loaded and partly in use: finish that restore",
                other.backup
            ),
        )),
        _ => check_empty(cluster, &target.catalog).await.map(|()| None),
    }
}

/// The certificates of both clusters may be valid here, so one name must not stand for two users.
fn check_users(source: &Catalog, target: &Catalog) -> Result<(), WireError> {
    let has_other_role = |user: &&User| {
        target
            .users
            .iter()
            .any(|own| own.name == user.name && own.role != user.role)
    };
    source.users.iter().find(has_other_role).map_or(Ok(()), |user| {
        let text = format!(
            "user {} has another role in this cluster than in the backup: restore into a cluster without that user; nothing was changed",
            user.name
        );
        Err(WireError::new(Code::OpConflict, text))
    })
}

async fn check_empty(cluster: &impl Cluster, catalog: &Catalog) -> Result<(), WireError> {
    for name in catalog.services.iter().map(|service| &service.name) {
        let mut start = Some(Position::new(name, ""));
        while let Some(from) = start {
            let list = Request::List {
                from,
                to: Position::end_of(name),
                limit: 1,
                content: ListContent::Keys,
            };
            let Response::Listed { items, next } = cluster.ask(list).await? else {
                return Err(unexpected());
            };
            if let Some(item) = items.first() {
                return Err(WireError::new(
                    Code::UnsafeOp,
                    format!("the cluster is not empty: it has {}", Position::new(name, &item.key)),
                ));
            }
            start = next;
        }
        if let Some(entity) = waiting_messages(cluster, name).await? {
            let text = format!("the cluster is not empty: messages to or from {entity} are still waiting");
            return Err(WireError::new(Code::UnsafeOp, text));
        }
    }
    Ok(())
}

/// An entity of the service with messages in its inbox or its outbox. It need not have a document.
async fn waiting_messages(cluster: &impl Cluster, service: &str) -> Result<Option<Position>, WireError> {
    let to = Position::end_of(service);
    let mut start = Some(Position::new(service, ""));
    while let Some(from) = start {
        let list = Request::ListInboxes {
            from,
            to: to.clone(),
            only_parked: false,
            limit: 1,
        };
        let Response::Inbox(listed) = cluster.ask(list).await? else {
            return Err(unexpected());
        };
        let InboxResponse::Listed { items, next } = *listed else {
            return Err(unexpected());
        };
        if let Some(inbox) = items.first() {
            return Ok(Some(Position::new(service, &inbox.key)));
        }
        start = next;
    }
    let mut start = Some((Position::new(service, ""), None));
    while let Some((from, after)) = start {
        let list = Request::ListActivities {
            from,
            to: to.clone(),
            after,
            filter: ActivityFilter::Pending,
            limit: 1,
        };
        let Response::ActivitiesListed { items, after, next } = cluster.ask(list).await? else {
            return Err(unexpected());
        };
        if let Some(pair) = items.into_iter().next() {
            return Ok(Some(pair.from));
        }
        start = after
            .map(|after| (after.0.clone(), Some(after)))
            .or(next.map(|next| (next, None)));
    }
    Ok(None)
}

async fn freeze(cluster: &impl Cluster, shards: &[ShardState], for_ms: u64) -> Result<(), WireError> {
    let requests = shards.iter().map(|shard| Request::HoldShard {
        shard: shard.id,
        for_ms,
        id: RequestId(0),
        dry_run: false,
    });
    for (shard, result) in shards.iter().zip(cluster.ask_all(requests.collect(), None).await) {
        if !matches!(result?, Response::Shard(frozen) if frozen.range == shard.range) {
            return Err(super::interrupted(format!("{} was split or merged", shard.id)));
        }
    }
    Ok(())
}

/// Drops the target's empty services. Their shards are frozen first, so that no acknowledged write is dropped with them.
async fn replace_services(
    cluster: &impl Cluster,
    target: &Survey,
    manifest: &Manifest,
) -> Result<RestoreState, WireError> {
    let mut frozen = Vec::new();
    let begun = async {
        if target
            .restore
            .as_ref()
            .is_none_or(|other| other.phase == RestorePhase::Done)
        {
            frozen = find_shards(cluster, target).await?;
            freeze(cluster, &frozen, FREEZE_MS).await?;
            check_empty(cluster, &target.catalog).await?;
        }
        let age_s = target.wall_ms.saturating_sub(manifest.cut_ms) / 1_000;
        let begin = DirectoryStep::Begin {
            backup: manifest.source(),
            services: target.catalog.services.iter().map(|service| service.number).collect(),
            epoch: manifest
                .shards
                .iter()
                .map(|shard| shard.epoch)
                .max()
                .unwrap_or_default(),
            // A later restore of the same backup must not repeat the versions of this one.
            generations: GENERATIONS_MIN + age_s.isqrt(),
        };
        answer(cluster.ask(directory_step(begin)).await)
    };
    match begun.await {
        Ok(BackupResponse::Restore(state)) => Ok(state),
        Ok(_) => Err(unexpected()),
        Err(error) => {
            // After any other error, `Begin` may still take effect. A freeze that is not lifted expires.
            if error.class() == Class::Refused {
                _ = freeze(cluster, &frozen, 0).await;
            }
            Err(error)
        }
    }
}

impl<'a, C: Cluster> Restore<'a, C> {
    /// Creates the backup's services and schemas, unless an earlier run has.
    pub async fn begin(cluster: &'a C, manifest: &'a Manifest) -> Result<Self, WireError> {
        let target = survey(cluster).await?;
        let state = match check(cluster, &target, manifest).await? {
            Some(state) => state,
            None => replace_services(cluster, &target, manifest).await?,
        };
        let mut this = Self {
            cluster,
            manifest,
            age_ms: target.wall_ms.saturating_sub(manifest.cut_ms),
            state,
            loaded: vec![None; manifest.shards.len()],
        };
        if this.state.phase == RestorePhase::Loading {
            this.create_services().await?;
        }
        if this.state.phase != RestorePhase::Done {
            let probes = manifest.shards.iter().map(|shard| this.step(shard, ShardStep::Probe));
            this.loaded = in_rounds(cluster, probes.collect())
                .await?
                .iter()
                .map(|shard| shard.loaded)
                .collect();
        }
        Ok(this)
    }

    /// For a standby, whose clocks keep following those of its source.
    pub fn without_age(self) -> Self {
        Self { age_ms: 0, ..self }
    }

    /// For the shards that the recovery with this number has created. The other shards of its backup count as open.
    pub(super) async fn in_place(cluster: &'a C, manifest: &'a Manifest, number: u64) -> Result<Self, WireError> {
        let mut this = Self {
            cluster,
            manifest,
            state: RestoreState {
                backup: manifest.source(),
                number,
                phase: RestorePhase::Loading,
                epoch: Epoch(0),
                revision_offset: 0,
            },
            age_ms: 0,
            loaded: vec![None; manifest.shards.len()],
        };
        let is_new = |at: &usize| recovery_of(manifest.shards[*at].epoch) == number;
        let new = Vec::from_iter((0..manifest.shards.len()).filter(is_new));
        let probes = new.iter().map(|&at| this.step(&manifest.shards[at], ShardStep::Probe));
        for (&at, shard) in new.iter().zip(in_rounds(cluster, probes.collect()).await?) {
            if shard.loaded.is_some() && recovery_of(shard.epoch) != number {
                return Err(WireError::new(
                    Code::OpConflict,
                    "another recovery has replaced this one",
                ));
            }
            this.loaded[at] = shard.loaded;
        }
        Ok(this)
    }

    async fn create_services(&self) -> Result<(), WireError> {
        let (restore, catalog) = (self.state.number, &self.manifest.catalog);
        for service in catalog.services.iter().cloned() {
            let cuts = self
                .manifest
                .shards_of(&service.name)
                .skip(1)
                .map(|shard| shard.range.start.clone())
                .collect();
            self.cluster
                .ask(directory_step(DirectoryStep::AddService { restore, service, cuts }))
                .await?;
        }
        let (unbuilt, recheck) = catalog.rebuilds();
        let schemas = DirectoryStep::SetSchemas {
            restore,
            schemas: self.schemas(),
            unbuilt,
            recheck,
        };
        self.cluster.ask(directory_step(schemas)).await?;
        let clusters = self
            .manifest
            .lineage()
            .into_iter()
            .rev()
            .filter(|name| !name.is_empty())
            .collect();
        match self
            .cluster
            .ask(directory_step(DirectoryStep::SetAncestors { restore, clusters }))
            .await
        {
            // Below level 4 the cluster has no such record, and a later restore needs `--cluster`.
            Err(error) if error.code == Code::ProtocolVersion => Ok(()),
            other => other.map(drop),
        }
    }

    fn schemas(&self) -> Vec<SchemaRecord> {
        let mut schemas = self.manifest.catalog.schemas.clone();
        for record in &mut schemas {
            record.schema.revision += self.state.revision_offset;
        }
        schemas
    }

    fn step(&self, shard: &Shard, step: ShardStep) -> Request {
        shard_step(&shard.range.start, self.state.epoch.max(shard.epoch), step)
    }

    /// Loads one chunk, which follows `first` records of its shard. Every run divides a chunk into the same requests.
    pub async fn load(&self, shard: &Shard, mut first: u64, mut chunk: Bytes) -> Result<(), WireError> {
        let mut schemas = self.manifest.catalog.schemas.iter().rev();
        let newest = schemas.find(|record| record.schema.service == shard.range.service());
        let is_workflow =
            newest.is_some_and(|record| record.schema.parse().is_ok_and(|schema| schema.workflow().is_some()));
        while !chunk.is_empty() {
            let (mut length, mut count) = (0, 0);
            for line in json::lines(&chunk) {
                if count > 0 && length + line.len() > LOAD_BYTES {
                    break;
                }
                (length, count) = (length + line.len(), count + 1);
            }
            let load = ShardStep::Load {
                first,
                revision_offset: self.state.revision_offset,
                records: chunk.split_to(length),
                age_ms: self.age_ms,
                outage_ms: if is_workflow { self.age_ms } else { 0 },
            };
            first += count;
            let loaded = shard_state(self.cluster.ask(self.step(shard, load)).await)?.loaded;
            if let Some(loaded) = loaded.filter(|&loaded| loaded < first) {
                return Err(WireError::new(
                    Code::OpConflict,
                    format!("{} has {loaded} records instead of {first}", shard.range),
                ));
            }
        }
        Ok(())
    }

    /// Restores settings, rules and users, and then opens the loaded shards. Returns what the cluster has refused.
    /// The user `operator` is never removed, because it runs the restore.
    pub async fn finish(&self, operator: &str) -> Result<Vec<String>, WireError> {
        let mut skipped = Vec::new();
        if self.state.phase == RestorePhase::Loading {
            let target = survey(self.cluster).await?.catalog;
            skipped = request_all(self.cluster, configuration(&self.manifest.catalog, &target, operator)).await?;
            skipped.extend(kept_user(&self.manifest.catalog, operator));
        }
        let advance = |phase| {
            self.cluster.ask(directory_step(DirectoryStep::Advance {
                restore: self.state.number,
                phase,
            }))
        };
        advance(RestorePhase::Opening).await?;
        self.open().await?;
        advance(RestorePhase::Done).await?;
        Ok(skipped)
    }

    pub(super) async fn open(&self) -> Result<(), WireError> {
        let schemas: BTreeMap<_, _> = self
            .schemas()
            .into_iter()
            .map(|record| (record.schema.service.clone(), record.schema))
            .collect();
        let (mut revisions, mut opens) = (BTreeMap::new(), Vec::new());
        for (shard, _) in self
            .manifest
            .shards
            .iter()
            .zip(&self.loaded)
            .filter(|(_, loaded)| loaded.is_some())
        {
            let service = shard.range.service();
            let revision = *revisions
                .entry(service)
                .or_insert_with(|| Bundle::of(service, &schemas).map_or(0, |bundle| bundle.revision));
            opens.push(self.step(
                shard,
                ShardStep::Open {
                    records: shard.records(),
                    revision,
                    clock: shard.clock.clone(),
                    floors: shard.floors,
                },
            ));
        }
        in_rounds(self.cluster, opens).await.map(drop)
    }
}

/// Sends each request in turn. Returns a line for each that the cluster has refused.
pub(super) async fn request_all(
    cluster: &impl Cluster,
    requests: Vec<(String, Request)>,
) -> Result<Vec<String>, WireError> {
    let mut skipped = Vec::new();
    for (what, request) in requests {
        let only_removes_tokens = matches!(&request, Request::BackupDirectory(step)
            if matches!(&**step, DirectoryStep::SetTokens(tokens) if tokens.is_empty()));
        match cluster.ask(request).await {
            // A cluster that cannot restore tokens has no restored ones to remove.
            Err(error) if only_removes_tokens && error.code == Code::ProtocolVersion => {}
            Err(error) if error.class() == Class::Refused => {
                skipped.push(format!("{what} was not restored: {}", error.text))
            }
            other => drop(other?),
        }
    }
    Ok(skipped)
}

/// A warning if the source has removed the user who runs the restore.
pub(super) fn kept_user(source: &Catalog, operator: &str) -> Option<String> {
    let mut removed = source.users.iter().filter(|user| user.removed_ms.is_some());
    removed.any(|user| user.name == operator).then(|| {
        format!(
            "the removal of user {operator} was not restored, because that user runs this command; its old certificates may work here, so remove it as another admin"
        )
    })
}

/// The requests that give `target` the configuration of `source`.
pub(super) fn configuration(source: &Catalog, target: &Catalog, operator: &str) -> Vec<(String, Request)> {
    let id = RequestId(0);
    let mut requests = vec![(
        "the cluster's configuration".to_owned(),
        Request::SetSettings {
            settings: source.settings.clone(),
            id,
            dry_run: false,
        },
    )];
    let mut order = |what: String, order| {
        requests.push((
            what,
            Request::Order {
                order,
                id,
                dry_run: false,
            },
        ))
    };
    order("the router's configuration".to_owned(), Order::SetRouter(source.router));
    for rule in source.rules.iter().filter(|rule| !target.rules.contains(rule)) {
        order(
            format!("rule {}", rule.name),
            Order::SetRule {
                rule: rule.clone(),
                unmet: true,
            },
        );
    }
    for (service, &after_ms) in &source.retention_ms {
        order(
            format!("reclaim-after of {service}"),
            Order::SetRetention {
                service: service.clone(),
                after_ms: Some(after_ms),
            },
        );
    }
    for user in &source.users {
        let name = || user.name.clone();
        let (role, scope) = (user.role, source.scopes.get(&user.name).cloned());
        let own = target.users.iter().find(|known| known.name == user.name);
        let (exists, what) = (own.is_some(), format!("user {}", user.name));
        // A standby meets this if its source creates the user later. The cluster refuses it, and says why.
        if own.is_some_and(|own| own.role != role) {
            order(what.clone(), Order::CreateUser { name: name(), role });
        }
        match scope {
            Some(scope) if !exists => order(
                what,
                Order::Access(AccessChange::CreateUser {
                    name: name(),
                    role,
                    scope,
                }),
            ),
            None if !exists => order(what, Order::CreateUser { name: name(), role }),
            // A restore never widens access.
            Some(_) if !target.scopes.contains_key(&user.name) => order(
                format!("the scope of {what}"),
                Order::Access(AccessChange::SetScope { name: name(), scope }),
            ),
            _ => {}
        }
        if user.removed_ms.is_some() && user.name != operator {
            order(
                format!("the removal of user {}", user.name),
                Order::RemoveUser { name: name() },
            );
        }
    }
    for (service, &bytes) in &source.quota_bytes {
        let (what, service, bytes) = (format!("the quota of {service}"), service.clone(), Some(bytes));
        order(what, Order::SetQuota(QuotaChange::Bytes { service, bytes }));
    }
    for (service, &limit) in &source.history {
        let (what, service, limit) = (format!("the history of {service}"), service.clone(), Some(limit));
        order(what, Order::SetQuota(QuotaChange::History { service, limit }));
    }
    for (user, &rate) in &source.quota_rates {
        let (what, user, rate) = (format!("the quota of user {user}"), user.clone(), Some(rate));
        order(what, Order::SetQuota(QuotaChange::Rate { user, rate }));
    }
    // If both clusters have one CA, the source's nodes have certificates that are valid here.
    let keys = source.revoked.union(&source.node_keys);
    for key in keys.filter(|&key| !target.revoked.contains(key) && !target.node_keys.contains(key)) {
        let revoke = AccessChange::Revoke { key: key.clone() };
        order(format!("the revocation of key {key}"), Order::Access(revoke));
    }
    // An empty list removes the tokens that a standby or an unfinished restore has taken from the source.
    if !source.tokens.is_empty() || !target.tokens.is_empty() {
        let step = DirectoryStep::SetTokens(source.tokens.clone());
        requests.push(("the list of tokens".to_owned(), directory_step(step)));
    }
    requests
}
