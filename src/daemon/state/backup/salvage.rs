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
use super::record::{Data, Record};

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

/// Starts the last member of the line, which is the CRC-32C of all bytes before it.
const LINE_CHECKSUM: &str = r#","line_checksum":"#;

impl Salvage {
    pub fn to_line(&self) -> Vec<u8> {
        let mut line = super::json::line(self);
        line.truncate(line.len() - "}\n".len());
        line.extend(format!("{LINE_CHECKSUM}{}}}\n", crc32c::crc32c(&line)).bytes());
        line
    }

    /// Salvages of 0.2.0 have no checksum in this line.
    pub fn fails_checksum(line: &[u8]) -> bool {
        let text = String::from_utf8_lossy(line);
        text.rsplit_once(LINE_CHECKSUM).is_some_and(|(covered, rest)| {
            rest.trim_end().trim_end_matches('}').parse() != Ok(crc32c::crc32c(covered.as_bytes()))
        })
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SalvagedReplica {
    /// With its whole log applied.
    pub shard: Shard,
    /// Empty during a merge or a change of voters, and if its log may lack entries that it has acknowledged.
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
    pub fn orphan(&mut self, range: KeyRange) {
        (self.shard.range, self.shard.position, self.voters) = (range, (0, 0), Vec::new());
        // The left half's log says nothing about these rows.
        self.complete_ms = 0;
    }

    /// Takes `complete_ms` from a record, for a replica whose log no longer tells it.
    pub fn date_by(&mut self, record: &Record) {
        if let Data::Entity(entity) = &record.data
            && !self.uncommitted.contains(&record.key)
        {
            self.complete_ms = self.complete_ms.max(entity.updated_ms);
        }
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

/// A cut of a continuous backup that is this much newer than a replica's last entry has all of that replica's writes.
pub const CUT_LEAD_MS: u64 = 5_000;

fn candidates<'a>(survivors: &'a [Salvage], backup: Option<&'a Manifest>, catalog: &Catalog) -> Vec<Candidate<'a>> {
    let mut candidates = Vec::new();
    if let Some(backup) = backup {
        let shards = backup.shards.iter();
        candidates.extend(shards.map(|shard| (shard, Source::Backup(shard), backup.cut_ms)));
    }
    for (at, survivor) in survivors.iter().enumerate() {
        let replicas = survivor.replicas.iter();
        candidates.extend(replicas.map(|replica| (&replica.shard, Source::Replica(at, replica), replica.complete_ms)));
    }
    let is_dropped = |shard: &Shard| {
        let below = catalog.dropped.get(shard.range.service());
        below.is_some_and(|&below| shard.id.0 < below)
    };
    candidates.retain(|(shard, ..)| !is_dropped(shard));
    candidates
}

/// Divides a part of one service at the bounds of all candidates, and chooses the newest source for each piece.
fn choose<'a>(
    within: &KeyRange,
    order: KeyOrder,
    candidates: &[Candidate<'a>],
    (survivors, backup): (&[Salvage], Option<&Manifest>),
) -> Vec<Piece<'a>> {
    let is_own = |(shard, ..): &&Candidate<'_>| shard.range.overlaps(within) && shard.range.order() == order;
    let own = Vec::from_iter(candidates.iter().filter(is_own));
    let mut bounds = BTreeSet::from([within.start.clone(), within.end.clone()]);
    bounds.extend(
        own.iter()
            .flat_map(|(shard, ..)| [shard.range.start.clone(), shard.range.end.clone()]),
    );
    if own.is_empty() && order == KeyOrder::Hashed {
        bounds.insert(order.cut(within.service(), &even_hashes(2)[0]));
    }
    bounds.retain(|bound| (&within.start..=&within.end).contains(&bound));
    let piece = |(start, end): (&Position, &Position)| {
        let range = KeyRange {
            start: start.clone(),
            end: end.clone(),
        };
        let covering = Vec::from_iter(own.iter().copied().filter(|(shard, ..)| shard.range.contains(start)));
        let Some(mut best) = newest(&covering) else {
            return Piece {
                shard: Shard {
                    range,
                    ..Shard::default()
                },
                source: Source::Nothing,
                loss_from_ms: Some(0),
            };
        };
        let is_whole = has_majority(best.0, survivors);
        // The shards of a cut have the epochs and log positions of its base, so only its time tells how new it is.
        if let (_, Source::Replica(_, replica), complete_ms) = best
            && let Some(cut_ms) = backup.filter(|cut| cut.is_cut()).map(|cut| cut.cut_ms)
            && cut_ms > complete_ms
            && !is_whole
            && let Some(&&cut) = covering.iter().find(|other| matches!(other.1, Source::Backup(_)))
            // A shard's clock only rises along its log, so a later one proves a later write. Wall clocks need a margin, and
            // say nothing of the log's tail, which may be newer than its last committed entry.
            && (cut.0.clock.at(start) > replica.shard.clock.at(start)
                || replica.uncommitted.is_empty() && cut_ms > complete_ms + CUT_LEAD_MS)
        {
            best = cut;
        }
        let (shard, source, complete_ms) = best;
        Piece {
            shard: Shard {
                range,
                entities: 0,
                chunks: Vec::new(),
                ..shard.clone()
            },
            source,
            loss_from_ms: (!is_whole).then_some(complete_ms),
        }
    };
    bounds.iter().zip(bounds.iter().skip(1)).map(piece).collect()
}

/// Among candidates that all have one key.
fn newest<'a>(covering: &[&Candidate<'a>]) -> Option<Candidate<'a>> {
    let (orphans, mut covering): (Vec<&Candidate<'_>>, Vec<_>) = covering
        .iter()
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
    let newest = covering.iter().filter(|(shard, ..)| is_newest(shard));
    // A cut has no log position for a service that is newer than its base.
    newest
        .max_by_key(|(shard, _, complete_ms)| (shard.epoch, shard.position != (0, 0), *complete_ms))
        .map(|&&best| best)
}

impl<'a> Plan<'a> {
    pub fn new(survivors: &'a [Salvage], backup: Option<&'a Manifest>) -> Self {
        let catalogs = backup
            .map(|backup| &backup.catalog)
            .into_iter()
            .chain(survivors.iter().flat_map(|survivor| &survivor.catalog));
        let mut catalog = catalogs
            .max_by_key(|catalog| catalog.version)
            .cloned()
            .unwrap_or_default();
        let candidates = candidates(survivors, backup, &catalog);
        complete_catalog(&mut catalog, candidates.iter().map(|(shard, ..)| *shard), survivors);
        let pieces = catalog.services.iter().flat_map(|service| {
            let (all, order) = (KeyRange::all_of(&service.name), catalog.order(&service.name));
            choose(&all, order, &candidates, (survivors, backup))
        });
        let pieces = pieces.collect();
        Self { catalog, pieces }
    }

    /// Has pieces only for the `lost` ranges, which are in key order. Neighbours with one source become one piece.
    pub fn within(
        lost: &[KeyRange],
        catalog: &Catalog,
        survivors: &'a [Salvage],
        backup: Option<&'a Manifest>,
    ) -> Self {
        let (candidates, mut pieces) = (candidates(survivors, backup, catalog), Vec::<Piece<'a>>::new());
        for range in lost {
            for piece in choose(range, catalog.order(range.service()), &candidates, (survivors, backup)) {
                let continues = |last: &&mut Piece<'_>| {
                    let is_same = match (last.source, piece.source) {
                        (Source::Replica(_, a), Source::Replica(_, b)) => std::ptr::eq(a, b),
                        (Source::Backup(a), Source::Backup(b)) => std::ptr::eq(a, b),
                        _ => false,
                    };
                    is_same && last.shard.range.end == piece.shard.range.start
                };
                match pieces.last_mut().filter(continues) {
                    Some(last) => last.shard.range.end = piece.shard.range.end,
                    None => pieces.push(piece),
                }
            }
        }
        let catalog = Catalog {
            recheck: true,
            ..catalog.clone()
        };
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
