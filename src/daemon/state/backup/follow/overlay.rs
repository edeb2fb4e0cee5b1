//! The last value of each row that has changed since a base, and the full backup that the two make together.
use std::collections::BTreeMap;
use std::iter::Peekable;

use bytes::Bytes;

use super::replay::Cut;
use super::round::Entry;
use crate::backup::json;
use crate::backup::load::is_recorded;
use crate::backup::manifest::{Catalog, Manifest, Shard};
use crate::backup::record::Record;
use crate::backup::record::is_deleted_entry;
use crate::journal::row;
use isx_protocol::codec;
use isx_protocol::generation::recovery_epoch;
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::key::{KeyOrder, KeyRange, Position, even_hashes};
use isx_protocol::reclaim::Floors;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::standby::CutPart;

/// A leader parses one part of a cut without a break. Only a single row can exceed this.
const PART_BYTES: usize = 256 << 10;
const PART_CLOCKS_MAX: usize = 16;

pub struct Overlay {
    pub catalog: Catalog,
    services: BTreeMap<String, Changes>,
    /// The size of the journal rows that it has taken in.
    pub(super) bytes: usize,
}

#[derive(Default)]
struct Changes {
    /// The service's entry in [`Catalog::dropped`], which tells it from others of its name.
    dropped: Option<u64>,
    rows: BTreeMap<Bytes, Option<Bytes>>,
    /// For each range that has changed, by its start: its end, and its shard's clock at the last change.
    clocks: BTreeMap<Position, (Position, ShardClock)>,
    floors: Floors,
    epoch: Epoch,
}

/// `None` if the catalog has no such service.
fn generation(catalog: &Catalog, service: &str) -> Option<Option<u64>> {
    let found = catalog
        .services
        .binary_search_by(|known| known.name.as_str().cmp(service));
    found.ok().map(|_| catalog.dropped.get(service).copied())
}

impl Changes {
    fn set_clock(&mut self, range: KeyRange, clock: ShardClock) {
        for bound in [&range.start, &range.end] {
            let before = self.clocks.range_mut(..bound).next_back();
            if let Some((_, (end, clock))) = before.filter(|(_, (end, _))| end > bound) {
                let rest = (std::mem::replace(end, bound.clone()), clock.clone());
                self.clocks.insert(bound.clone(), rest);
            }
        }
        self.clocks
            .extract_if(range.start.clone()..range.end.clone(), |_, _| true)
            .for_each(drop);
        self.clocks.insert(range.start, (range.end, clock));
    }

    fn clocks_within<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (&'a Position, &'a (Position, ShardClock))> {
        let before = self.clocks.range(..&range.start).next_back();
        let overlapping = before.filter(|(_, (end, _))| *end > range.start);
        overlapping
            .into_iter()
            .chain(self.clocks.range(&range.start..&range.end))
    }

    fn rows_within(&self, range: &KeyRange) -> Peekable<ChangedRows<'_>> {
        let within = range.row_ranges_sorted().into_iter();
        let rows: ChangedRows<'_> = Box::new(within.flat_map(|(start, end)| self.rows.range(start..end)));
        rows.peekable()
    }

    /// The shard's clock, with the later one of each range that has changed.
    fn clock_of(&self, shard: &Shard) -> ShardClock {
        let mut whole = shard.clock.clone();
        for (start, (end, clock)) in self.clocks_within(&shard.range) {
            let (start, end) = (start.clone(), end.clone());
            whole.adopt_part(clock, &KeyRange { start, end }, &shard.range);
        }
        whole
    }
}

/// Takes the records and removals of one request.
fn next_part(rows: &mut Peekable<ChangedRows<'_>>) -> Result<CutPart, String> {
    let (mut records, mut removed, mut bytes) = (Vec::new(), Vec::new(), 0);
    let size = |(key, value): &(&Bytes, &Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
    while let Some(row) = rows.next_if(|row| bytes == 0 || bytes + size(row) <= PART_BYTES) {
        bytes += size(&row);
        match row {
            (key, Some(value)) => {
                let record = Record::from_row(key, value).map_err(|error| error.to_string())?;
                match record {
                    Some(record) if is_deleted_entry(key, &record) => removed.push(key),
                    Some(record) => json::append_line(&record, &mut records),
                    None => {}
                }
            }
            (key, None) => removed.extend(is_recorded(key).then_some(key)),
        }
    }
    Ok(CutPart {
        records: records.into(),
        removed: codec::encode(&removed),
        ..CutPart::default()
    })
}

impl Overlay {
    pub fn over(base: &Manifest) -> Self {
        Self {
            catalog: base.catalog.clone(),
            services: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// For a standby, whose shards get the clocks and floors of the base with their first cut.
    pub(super) fn with_clocks_of(base: &Manifest) -> Self {
        let mut this = Self::over(base);
        for shard in &base.shards {
            let service = shard.range.service();
            let changes = this.services.entry(service.to_owned()).or_default();
            changes.dropped = base.catalog.dropped.get(service).copied();
            changes.floors.raise(shard.floors);
            changes.set_clock(shard.range.clone(), shard.clock.clone());
        }
        this
    }

    /// Forgets the changes, once a standby has them.
    pub(super) fn clear(&mut self) {
        (self.services, self.bytes) = (BTreeMap::new(), 0);
    }

    pub(super) fn highest_epoch(&self) -> Epoch {
        self.services
            .values()
            .map(|changes| changes.epoch)
            .max()
            .unwrap_or_default()
    }

    /// The changes of a range, in parts that fit a request. Their round and revision offset are not set.
    pub(super) fn parts<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = Result<CutPart, String>> + 'a {
        self.services.get(range.service()).into_iter().flat_map(move |changes| {
            let clocks = changes.clocks_within(range).map(|(start, (end, clock))| {
                let (start, end) = (start.clone(), end.clone());
                (KeyRange { start, end }, clock.clone())
            });
            let (mut clocks, mut rows) = (clocks.peekable(), changes.rows_within(range));
            std::iter::from_fn(move || {
                (clocks.peek().is_some() || rows.peek().is_some()).then(|| {
                    Ok(CutPart {
                        clocks: clocks.by_ref().take(PART_CLOCKS_MAX).collect(),
                        floors: changes.floors,
                        ..next_part(&mut rows)?
                    })
                })
            })
        })
    }

    pub fn apply(&mut self, mut cut: Cut) -> Result<(), String> {
        // The replay begins before the base, so it can meet an older catalog.
        if let Some(catalog) = cut.catalog.filter(|catalog| catalog.version >= self.catalog.version) {
            self.catalog = *catalog;
            self.services
                .retain(|name, changes| generation(&self.catalog, name) == Some(changes.dropped));
        }
        cut.entries.sort_by_key(|entry| entry.number);
        cut.entries.iter().try_for_each(|entry| self.apply_entry(entry))
    }

    fn apply_entry(&mut self, entry: &Entry) -> Result<(), String> {
        let (header, writes) = row::decode(&entry.row).ok_or("a journal row is malformed")?;
        let service = header.range.service();
        let Some(dropped) = generation(&self.catalog, service).filter(|&below| Some(entry.shard.0) >= below) else {
            return Ok(());
        };
        let changes = self.services.entry(service.to_owned()).or_default();
        (changes.dropped, changes.epoch) = (dropped, changes.epoch.max(entry.epoch));
        changes.rows.extend(writes);
        self.bytes += entry.row.len();
        changes.floors.raise(header.floors);
        changes.set_clock(header.range, header.clock);
        Ok(())
    }

    /// The shards at the last cut. They still have the base's chunks, which a [`Merger`] brings up to date.
    ///
    /// A service keeps the boundaries that it had in the base.
    pub fn shards(&self, base: &Manifest) -> Vec<Shard> {
        let mut all = Vec::new();
        for name in self.catalog.services.iter().map(|service| service.name.as_str()) {
            let first = all.len();
            match generation(&base.catalog, name) == generation(&self.catalog, name) {
                true => all.extend(base.shards_of(name).cloned()),
                false => all.extend(self.new_shards(name)),
            }
            for (shard, changes) in all[first..].iter_mut().zip(self.services.get(name).into_iter().cycle()) {
                // A restore needs the generation. With another shard's epoch, a recovery would prefer the cut to newer replicas.
                let first_epoch = recovery_epoch(changes.epoch, 0);
                (shard.clock, shard.epoch) = (changes.clock_of(shard), shard.epoch.max(first_epoch));
                shard.floors.raise(changes.floors);
            }
        }
        all
    }

    /// Empty shards for a service that was created after the base, with the boundaries that its entries show.
    pub(super) fn new_shards(&self, service: &str) -> Vec<Shard> {
        let KeyRange { start, end } = KeyRange::all_of(service);
        let clocks = self
            .services
            .get(service)
            .into_iter()
            .flat_map(|changes| &changes.clocks);
        let mut bounds = Vec::from_iter(clocks.flat_map(|(start, (end, _))| [start.clone(), end.clone()]));
        if bounds.is_empty() && self.catalog.order(service) == KeyOrder::Hashed {
            bounds.extend(even_hashes(2).iter().map(|name| KeyOrder::Hashed.cut(service, name)));
        }
        bounds.extend([start, end]);
        bounds.sort();
        bounds.dedup();
        let shard = |pair: &[Position]| Shard {
            // A lower id would belong to a dropped service of this name.
            id: ShardId(self.catalog.dropped.get(service).copied().unwrap_or(0)),
            range: KeyRange {
                start: pair[0].clone(),
                end: pair[1].clone(),
            },
            ..Shard::default()
        };
        bounds.windows(2).map(shard).collect()
    }

    /// `None` if no row of the range has changed.
    pub fn merger<'a>(&'a self, range: &'a KeyRange) -> Option<Merger<'a>> {
        let changes = self.services.get(range.service())?;
        let (rows, mut changed) = (&changes.rows, changes.rows_within(range));
        changed.peek().is_some().then_some(Merger {
            range,
            rows,
            changed,
            entities: 0,
        })
    }
}

type ChangedRows<'a> = Box<dyn Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> + 'a>;

/// Merges one shard's records with its changed rows. Both are in the order of their rows.
pub struct Merger<'a> {
    range: &'a KeyRange,
    rows: &'a BTreeMap<Bytes, Option<Bytes>>,
    changed: Peekable<ChangedRows<'a>>,
    /// The existing entities in the results so far.
    pub entities: u64,
}

impl Merger<'_> {
    /// Takes the next lines of the base.
    pub fn merge(&mut self, lines: &[u8]) -> Result<Vec<u8>, String> {
        let mut merged = Vec::with_capacity(lines.len());
        for line in json::lines(lines) {
            let record = Record::parse(line, self.range)?;
            let is_live = record.live().is_some();
            let (key, _) = record.into_row(self.range, 0, 0);
            while self.changed.peek().is_some_and(|(changed, _)| **changed <= key) {
                self.append_next(&mut merged)?;
            }
            if !self.rows.contains_key(&key) {
                merged.extend_from_slice(line);
                self.entities += u64::from(is_live);
            }
        }
        Ok(merged)
    }

    /// After the base's last line: some of the remaining records, or `None` at their end.
    pub fn rest(&mut self) -> Result<Option<Vec<u8>>, String> {
        const PIECE_BYTES: usize = 1 << 20;
        let mut merged = Vec::new();
        while merged.len() < PIECE_BYTES && self.changed.peek().is_some() {
            self.append_next(&mut merged)?;
        }
        Ok(Some(merged).filter(|merged| !merged.is_empty()))
    }

    fn append_next(&mut self, merged: &mut Vec<u8>) -> Result<(), String> {
        if let Some((key, Some(value))) = self.changed.next()
            && let Some(record) = Record::from_row(key, value).map_err(|error| error.to_string())?
            && !is_deleted_entry(key, &record)
        {
            self.entities += u64::from(record.live().is_some());
            json::append_line(&record, merged);
        }
        Ok(())
    }
}
