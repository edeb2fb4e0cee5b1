//! Chooses a source for each key range after a majority is lost: a surviving replica, the last backup, or nothing.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use isx_protocol::id::NodeId;
use isx_protocol::key::{KeyOrder, KeyRange, Position, even_hashes};
use isx_protocol::schema::bundle::{SchemaRecord, SchemaText};
use isx_protocol::schema::index;
use isx_protocol::shard_map::{ServiceInfo, ShardSizes};

use super::manifest::{Catalog, Manifest, Shard};

/// What one stopped node holds. It is the last line of a salvage file, after the records of its replicas.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Salvage {
    pub format: u32,
    pub cluster: String,
    pub node: NodeId,
    pub catalog: Option<Catalog>,
    /// The schemas that its replicas use.
    pub schemas: Vec<SchemaText>,
    pub replicas: Vec<SalvagedReplica>,
    /// What could not be read.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SalvagedReplica {
    /// With its whole log applied.
    pub shard: Shard,
    /// Empty during a merge or a change of voters.
    pub voters: Vec<NodeId>,
    /// It has every write that its leaders accepted before this time, in ms since 1970.
    pub complete_ms: u64,
    /// Keys that were written by entries which may never have been committed.
    pub uncommitted: BTreeSet<String>,
    /// Where its records lie in the file.
    pub bytes: std::ops::Range<u64>,
    /// Their CRC-32C.
    pub checksum: u32,
}

impl SalvagedReplica {
    /// Marks rows that were split off a shard and belong to no replica. The range may reach further than the rows did.
    #[doc(hidden)]
    pub fn orphan(&mut self, range: KeyRange) {
        (self.shard.range, self.shard.position, self.voters) = (range, (0, 0), Vec::new());
        // The left half's log says nothing about these rows.
        self.complete_ms = 0;
    }

    /// Every replica's log starts after position 0.
    fn is_orphaned(&self) -> bool {
        self.shard.position == (0, 0)
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// With the index of its node among the survivors.
    Replica(usize, &'a SalvagedReplica),
    Backup(&'a Shard),
    Nothing,
}

/// One shard of the recovered cluster. Its source may have a wider range.
#[derive(Debug, Clone)]
pub struct Piece<'a> {
    pub shard: Shard,
    pub source: Source<'a>,
    /// Writes from this time on may be lost, in ms since 1970. `None` if a majority has survived.
    pub loss_from_ms: Option<u64>,
}

/// A shard, where its records are, and the time up to which they are complete.
type Candidate<'a> = (&'a Shard, Source<'a>, u64);

pub struct Plan<'a> {
    pub catalog: Catalog,
    /// In key order.
    pub pieces: Vec<Piece<'a>>,
}

impl<'a> Plan<'a> {
    pub fn new(survivors: &'a [Salvage], backup: Option<&'a Manifest>) -> Self {
        let mut candidates = Vec::new();
        if let Some(backup) = backup {
            candidates.extend(
                backup
                    .shards
                    .iter()
                    .map(|shard| (shard, Source::Backup(shard), backup.cut_ms)),
            );
        }
        for (at, survivor) in survivors.iter().enumerate() {
            candidates.extend(
                survivor
                    .replicas
                    .iter()
                    .map(|replica| (&replica.shard, Source::Replica(at, replica), replica.complete_ms)),
            );
        }
        let catalogs = backup
            .map(|backup| &backup.catalog)
            .into_iter()
            .chain(survivors.iter().flat_map(|survivor| &survivor.catalog));
        let mut catalog = catalogs
            .max_by_key(|catalog| catalog.version)
            .cloned()
            .unwrap_or_default();
        candidates.retain(|(shard, ..)| {
            catalog
                .dropped
                .get(shard.range.service())
                .is_none_or(|&below| shard.id.0 >= below)
        });
        complete_catalog(&mut catalog, candidates.iter().map(|(shard, ..)| *shard), survivors);

        let mut pieces: Vec<Piece<'a>> = Vec::new();
        for name in catalog.services.iter().map(|service| &service.name) {
            let order = catalog.order(name);
            let own: Vec<_> = candidates
                .iter()
                .filter(|(shard, ..)| shard.range.service() == name && shard.range.order() == order)
                .collect();
            let mut bounds = BTreeSet::from([Position::new(name, ""), Position::end_of(name)]);
            bounds.extend(
                own.iter()
                    .flat_map(|(shard, ..)| [shard.range.start.clone(), shard.range.end.clone()]),
            );
            if own.is_empty() && order == KeyOrder::Hashed {
                bounds.insert(order.cut(name, &even_hashes(2)[0]));
            }
            for (start, end) in bounds.iter().zip(bounds.iter().skip(1)) {
                let (orphans, mut covering): (Vec<&Candidate<'_>>, Vec<_>) = own
                    .iter()
                    .copied()
                    .filter(|(shard, ..)| shard.range.contains(start))
                    .partition(|(_, source, _)| matches!(source, Source::Replica(_, replica) if replica.is_orphaned()));
                // Orphaned rows are newer than a backup from before their split, and give way to everything else.
                let is_before_split = |shard: &Shard, source: &Source<'_>| {
                    matches!(source, Source::Backup(_))
                        && orphans
                            .iter()
                            .any(|(orphan, ..)| shard.range.start < orphan.range.start && shard.epoch < orphan.epoch)
                };
                if covering.iter().all(|(shard, source, _)| is_before_split(shard, source)) {
                    covering = orphans;
                }
                // Raft's order decides among the replicas of one shard, and the epoch among shards.
                let is_newest = |shard: &Shard| {
                    covering
                        .iter()
                        .all(|(other, ..)| other.id != shard.id || other.position <= shard.position)
                };
                let best = covering
                    .iter()
                    .filter(|(shard, ..)| is_newest(shard))
                    .max_by_key(|(shard, _, complete_ms)| (shard.epoch, *complete_ms));
                let range = KeyRange {
                    start: start.clone(),
                    end: end.clone(),
                };
                pieces.push(match best {
                    None => Piece {
                        shard: Shard {
                            range,
                            ..Shard::default()
                        },
                        source: Source::Nothing,
                        loss_from_ms: Some(0),
                    },
                    Some(&&(shard, source, complete_ms)) => Piece {
                        shard: Shard {
                            range,
                            entities: 0,
                            chunks: Vec::new(),
                            ..shard.clone()
                        },
                        source,
                        loss_from_ms: (!has_majority(shard, survivors)).then_some(complete_ms),
                    },
                });
            }
        }
        Self { catalog, pieces }
    }

    /// Whether the entity's range has lost nothing.
    pub fn is_complete(&self, entity: &Position) -> bool {
        let place = self.catalog.order(entity.parts().0).place(entity.clone());
        let piece = self
            .pieces
            .get(self.pieces.partition_point(|piece| piece.shard.range.end <= place));
        piece.is_none_or(|piece| !piece.shard.range.contains(&place) || piece.loss_from_ms.is_none())
    }
}

/// Every committed entry is on one of a majority, and so in the newest of its logs.
fn has_majority(chosen: &Shard, survivors: &[Salvage]) -> bool {
    let replica_on = |survivor: &'_ Salvage| {
        // Releases up to 0.2.0 could give two shards one id.
        let is_same =
            |replica: &&SalvagedReplica| replica.shard.id == chosen.id && replica.shard.range.overlaps(&chosen.range);
        // During a move between its lanes, a host has two.
        let same = survivor.replicas.iter().filter(is_same);
        let replica = same.min_by_key(|replica| Reverse(replica.shard.position))?;
        Some((survivor.node.host(), (replica.shard.position, replica.voters.clone())))
    };
    let replicas: BTreeMap<_, _> = survivors.iter().filter_map(replica_on).collect();
    replicas.values().max().is_some_and(|(position, voters)| {
        // A replica with other voters shows a change that may not be committed.
        let agreeing = replicas
            .iter()
            .filter(|(node, (_, known))| known == voters && voters.iter().any(|voter| voter.host() == **node));
        *position == chosen.position && 2 * agreeing.count() > voters.len()
    })
}

/// Adds the services and schemas that shards know and the surviving directory does not.
fn complete_catalog<'a>(catalog: &mut Catalog, shards: impl Iterator<Item = &'a Shard>, survivors: &[Salvage]) {
    catalog.recheck = true;
    for shard in shards {
        add_service(catalog, shard.range.service(), shard.range.order());
    }
    let known = catalog.revision;
    for schema in survivors
        .iter()
        .flat_map(|survivor| &survivor.schemas)
        .filter(|schema| schema.revision > known)
    {
        let is_same = |record: &SchemaRecord| record.schema.service == schema.service;
        catalog
            .schemas
            .retain(|record| !is_same(record) || record.schema.revision >= schema.revision);
        if !catalog.schemas.iter().any(is_same) {
            catalog.schemas.push(SchemaRecord {
                schema: schema.clone(),
                by: "recover".to_owned(),
                because: String::new(),
                wall_ms: 0,
            });
        }
    }
    for schema in Vec::from_iter(catalog.schemas.iter().filter_map(|record| record.schema.parse().ok())) {
        add_service(catalog, &schema.service, KeyOrder::Ordered);
        for field in schema.indexes() {
            add_service(
                catalog,
                &index::service_of(&schema.service, &field.name),
                KeyOrder::Ordered,
            );
        }
    }
}

fn add_service(catalog: &mut Catalog, name: &str, order: KeyOrder) {
    if let Err(at) = catalog.services.binary_search_by(|known| known.name.as_str().cmp(name)) {
        catalog
            .hashed
            .extend((order == KeyOrder::Hashed).then(|| name.to_owned()));
        let service = ServiceInfo {
            name: name.to_owned(),
            replicas: 3,
            presplit: 1,
            sizes: ShardSizes::usual(order),
            number: 0,
            dropping: None,
            kept_because: String::new(),
        };
        catalog.services.insert(at, service);
    }
}
