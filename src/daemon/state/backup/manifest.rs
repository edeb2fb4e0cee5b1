//! What a backup holds besides records.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use isx_protocol::access_list::UserScope;
use isx_protocol::backup::RestoreSource;
use isx_protocol::backup::ShardState;
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::key::{KeyOrder, KeyRange, Position};
use isx_protocol::op::Settings;
use isx_protocol::operator::{PlacementRule, RouterSettings};
use isx_protocol::reclaim::Floors;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::schema::{FieldType, index};
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::ServiceInfo;
use isx_protocol::token::{HttpToken, TokenHash};
use isx_protocol::user::User;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub id: String,
    pub cluster: String,
    /// Every write that was acknowledged before this time is included, unless the backup comes from a recovery. In ms since 1970.
    pub cut_ms: u64,
    pub is_recovery: bool,
    /// The longest pause of one shard's messages.
    pub paused_ms: u64,
    pub catalog: Catalog,
    /// In key order.
    pub shards: Vec<Shard>,
    /// Set in memory, for a standby that loads it as its base.
    #[serde(skip)]
    pub is_for_standby: bool,
}

/// The part of the directory that a restore needs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Catalog {
    /// The directory's version. Recovery takes the newest catalog.
    pub version: u64,
    /// The revision of the last change of any schema.
    pub revision: u64,
    /// In the order of their names.
    pub services: Vec<ServiceInfo>,
    pub hashed: Vec<String>,
    /// By service: shards with lower ids belong to a dropped service of that name.
    pub dropped: BTreeMap<String, u64>,
    /// The current schema of each service.
    pub schemas: Vec<SchemaRecord>,
    /// Indexes and links that were being built.
    pub unbuilt: Vec<Derived>,
    /// All derived data needs to be checked, and stays in use meanwhile.
    pub recheck: bool,
    /// Whether indexes have entries for missing fields, as they do from level 4 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub indexes_missing_fields: bool,
    pub users: Vec<User>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub scopes: BTreeMap<String, UserScope>,
    /// Bearer tokens, by the hashes of their secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<(TokenHash, HttpToken)>,
    /// The ids of revoked keys.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked: BTreeSet<String>,
    /// The ids of the nodes' keys. Only a catalog of release 0.2.0 has none, and that lists no tokens or revoked keys either.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub node_keys: BTreeSet<String>,
    /// The fingerprint of the CA that signs the clients' certificates. The directory does not store it, so `isxctl` adds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The clusters that this one was restored from, directly or not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<String>,
    /// The ids that the cluster accepts for each destination, by the hash of its name. A restore does not take them over.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub destinations: BTreeMap<u64, Vec<String>>,
    /// The promoted standby that has retired the cluster. A restore does not take it over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// When each service reclaims deleted entities.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retention_ms: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quota_bytes: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quota_rates: BTreeMap<String, u32>,
    /// The settings only. A backup has no history.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub history: BTreeMap<String, isx_protocol::quota::HistoryLimit>,
    pub rules: Vec<PlacementRule>,
    pub settings: Settings,
    pub router: RouterSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Shard {
    pub id: ShardId,
    pub range: KeyRange,
    pub epoch: Epoch,
    /// Term and index of the last log entry that the records include.
    pub position: (u64, u64),
    pub clock: ShardClock,
    #[serde(default, skip_serializing_if = "Floors::is_zero")]
    pub floors: Floors,
    pub entities: u64,
    pub chunks: Vec<Chunk>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Chunk {
    pub name: String,
    pub records: u64,
    /// Its size at the destination.
    pub bytes: u64,
}

impl From<&ShardState> for Shard {
    fn from(state: &ShardState) -> Self {
        Self {
            id: state.id,
            range: state.range.clone(),
            epoch: state.epoch,
            position: state.position,
            clock: state.clock.clone(),
            floors: state.floors,
            ..Self::default()
        }
    }
}

impl Shard {
    pub fn records(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.records).sum()
    }
}

impl Manifest {
    /// What the directory records when it is restored.
    pub fn source(&self) -> RestoreSource {
        RestoreSource {
            id: self.id.clone(),
            is_standby: self.is_for_standby,
        }
    }

    /// Its cluster, and then those that the cluster was restored from.
    pub fn lineage(&self) -> Vec<String> {
        self.catalog.lineage(&self.cluster)
    }

    /// Whether it was made from a base and the rounds of a continuous backup.
    pub fn is_cut(&self) -> bool {
        self.id.contains('.')
    }

    pub fn shards_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Shard> {
        self.shards.iter().filter(move |shard| shard.range.service() == service)
    }

    pub fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.shards.iter().flat_map(|shard| &shard.chunks)
    }

    /// Index entries do not count.
    pub fn entities(&self) -> u64 {
        let shards = self
            .shards
            .iter()
            .filter(|shard| index::parts(shard.range.service()).is_none());
        shards.map(|shard| shard.entities).sum()
    }
}

impl Catalog {
    /// What a restored cluster builds before it is used, and whether it checks all other derived data.
    pub(super) fn rebuilds(&self) -> (Vec<Derived>, bool) {
        let (mut unbuilt, mut recheck) = (self.unbuilt.clone(), self.recheck);
        let outdated = self.schemas.iter().filter(|_| !self.indexes_missing_fields);
        for schema in outdated.filter_map(|record| record.schema.parse().ok()) {
            for field in schema.indexes().filter(|field| field.kind.is_scalar()) {
                recheck = true;
                // The source may have been adding the instants that level 1 lacked.
                if self.recheck && field.kind == FieldType::Timestamp {
                    unbuilt.push(Derived::Index(index::service_of(&schema.service, &field.name)));
                }
            }
        }
        (unbuilt, recheck)
    }

    /// This catalog's `cluster`, and then its ancestors from the newest on.
    pub fn lineage(&self, cluster: &str) -> Vec<String> {
        let ancestors = self.ancestors.iter().rev().cloned();
        std::iter::once(cluster.to_owned()).chain(ancestors).collect()
    }

    pub fn order(&self, service: &str) -> KeyOrder {
        match self.hashed.iter().any(|name| name == service) {
            true => KeyOrder::Hashed,
            false => KeyOrder::Ordered,
        }
    }

    /// Checks that these ranges, in this order, cover each service exactly once.
    pub fn check_coverage<'a>(&self, mut ranges: impl Iterator<Item = &'a KeyRange>) -> Result<(), String> {
        for service in &self.services {
            let mut next = Position::new(&service.name, "");
            while next != Position::end_of(&service.name) {
                let range = ranges.next().filter(|range| range.start == next && range.end > next);
                next = range
                    .ok_or_else(|| format!("the shards have a gap or an overlap at {next}"))?
                    .end
                    .clone();
            }
        }
        ranges
            .next()
            .map_or(Ok(()), |range| Err(format!("{range} belongs to no service")))
    }
}
