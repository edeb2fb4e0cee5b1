//! Reads the journals of all services once. Each position is read at some moment during the pass.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::collector::Interruption;
use crate::backup::manifest::Catalog;
use crate::backup::{Cluster, answer, interrupted, shard_step, unexpected};
use crate::knobs;
use isx_protocol::backup::{BackupResponse, ShardStep};
use isx_protocol::error::WireError;
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::journal::{Cursor, JournalStep, Page, Pages, READ_SHARDS_MAX, Read, Stamp};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::Request;

/// A pass reads no further rows once it has this many pages' worth.
const PAGES_MAX: usize = 32;
/// How many single shards are asked at a time. Each can answer with a full page.
const SINGLES_AT_ONCE: usize = 64;
/// A request for many shards waits this long for the first of them. The others are then asked singly.
const BATCH_LIMIT: Duration = Duration::from_millis(500);
const SINGLE_LIMIT: Duration = Duration::from_secs(3);

/// A shard as a read has found it.
#[derive(Debug, Clone)]
pub(super) struct Known {
    id: ShardId,
    epoch: Epoch,
    range: KeyRange,
    leader: u64,
}

pub(super) struct Pass<'a> {
    /// The parts of each request that do not depend on its shards.
    template: Read,
    uploaded: &'a BTreeMap<Position, u64>,
    /// The next row of each journal that still has rows.
    pub(super) cursors: BTreeMap<Position, u64>,
    /// The shards that have answered, by their starts.
    pub(super) shards: BTreeMap<Position, Known>,
    /// The ranges that have been read. They can overlap.
    covered: BTreeMap<Position, Position>,
    /// The lowest stamp that each incomplete read has left.
    unread: BTreeMap<KeyRange, Stamp>,
    pub(super) rows: Vec<(ShardId, Epoch, u64, Bytes)>,
    bytes: usize,
    /// The highest round that a node has heard of.
    pub(super) heard: u64,
}

impl<'a> Pass<'a> {
    pub(super) fn new(template: Read, uploaded: &'a BTreeMap<Position, u64>) -> Self {
        Self {
            heard: template.round,
            template,
            uploaded,
            cursors: BTreeMap::new(),
            shards: BTreeMap::new(),
            covered: BTreeMap::new(),
            unread: BTreeMap::new(),
            rows: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn lowest_unread(&self) -> Option<Stamp> {
        self.unread.values().copied().min()
    }

    /// Reads the shards of the last pass, with one request for each leader. Returns whether that has covered every service.
    pub(super) async fn read_known(
        &mut self,
        cluster: &impl Cluster,
        catalog: &Catalog,
        known: &BTreeMap<Position, Known>,
    ) -> Result<bool, Interruption> {
        let skipped = self.read_batches(cluster, catalog, known.values().collect()).await?;
        // A node skips the shards whose leases have expired, and renews those meanwhile.
        self.read_batches(cluster, catalog, skipped).await?;
        Ok(self.uncovered(catalog, (known, &[])).is_empty())
    }

    /// Returns the shards that the answering nodes have skipped.
    async fn read_batches<'k>(
        &mut self,
        cluster: &impl Cluster,
        catalog: &Catalog,
        shards: Vec<&'k Known>,
    ) -> Result<Vec<&'k Known>, Interruption> {
        let (mut by_leader, mut skipped) = (BTreeMap::<u64, Vec<&Known>>::new(), Vec::new());
        for shard in shards {
            by_leader.entry(shard.leader).or_default().push(shard);
        }
        let batches = Vec::from_iter(by_leader.values().flat_map(|led| led.chunks(READ_SHARDS_MAX)));
        for batches in batches.chunks(SINGLES_AT_ONCE) {
            let requests = batches.iter().map(|batch| {
                let ranges = batch.iter().map(|shard| &shard.range);
                self.request(&batch[0].range.start, ranges, &batch[1..])
            });
            for (batch, result) in batches
                .iter()
                .zip(cluster.ask_all(requests.collect(), Some(BATCH_LIMIT)).await)
            {
                if let Ok(BackupResponse::Journals(pages)) = answer(result) {
                    skipped.extend(
                        pages
                            .skipped
                            .iter()
                            .filter_map(|&at| batch[1..].get(at as usize).copied()),
                    );
                    self.take(pages, &batch[1..], catalog)?;
                }
            }
        }
        Ok(skipped)
    }

    /// Reads the other ranges, and the rows that did not fit. `hints` are further positions at which shards may start.
    pub(super) async fn read_rest(
        &mut self,
        cluster: &impl Cluster,
        catalog: &Catalog,
        (known, hints): (&BTreeMap<Position, Known>, &[Position]),
    ) -> Result<(), Interruption> {
        loop {
            let mut wanted = self.uncovered(catalog, (known, hints));
            if self.wants_rows() {
                wanted.extend(self.unread.keys().cloned());
            }
            if wanted.is_empty() {
                return Ok(());
            }
            for wanted in wanted.chunks(SINGLES_AT_ONCE) {
                let requests = wanted.iter().map(|range| self.request(&range.start, [range], &[]));
                for (range, result) in wanted
                    .iter()
                    .zip(cluster.ask_all(requests.collect(), Some(SINGLE_LIMIT)).await)
                {
                    let located = |error: WireError| WireError::new(error.code, format!("{range}: {}", error.text));
                    let BackupResponse::Journals(pages) = answer(result).map_err(located)? else {
                        return Err(unexpected().into());
                    };
                    self.take(pages, &[], catalog)?;
                }
            }
        }
    }

    fn wants_rows(&self) -> bool {
        self.bytes < PAGES_MAX * knobs::journal_page_bytes()
    }

    fn request<'r>(&self, at: &Position, ranges: impl IntoIterator<Item = &'r KeyRange>, others: &[&Known]) -> Request {
        let mut starts = BTreeSet::new();
        for range in ranges {
            let within = [self.uploaded, &self.cursors].map(|all| all.range(&range.start..&range.end));
            starts.extend(within.into_iter().flatten().map(|(start, _)| start));
        }
        let cursor = |start: &Position| {
            let uploaded = self.uploaded.get(start).copied().unwrap_or(0);
            Cursor {
                start: start.clone(),
                uploaded,
                read: self.cursors.get(start).copied().unwrap_or(uploaded),
            }
        };
        let read = Read {
            cursors: starts.into_iter().map(cursor).collect(),
            others: others.iter().map(|shard| (shard.id, shard.epoch)).collect(),
            wants_rows: self.wants_rows(),
            ..self.template
        };
        shard_step(at, Epoch(0), ShardStep::Journal(Box::new(JournalStep::Read(read))))
    }

    fn take(&mut self, answer: Pages, others: &[&Known], catalog: &Catalog) -> Result<(), Interruption> {
        if answer.clock.journal == self.template.journal && !answer.clock.is_end() {
            self.heard = self.heard.max(answer.clock.round);
        }
        let (skipped, leader) = (BTreeSet::from_iter(answer.skipped), answer.leader);
        for (_, &shard) in (0..).zip(others).filter(|(at, _)| !skipped.contains(at)) {
            self.cover(
                Known {
                    leader,
                    ..shard.clone()
                },
                catalog,
            )?;
        }
        for page in answer.pages {
            let (id, epoch, range) = (page.shard, page.epoch, page.range.clone());
            self.cover(
                Known {
                    id,
                    epoch,
                    range,
                    leader,
                },
                catalog,
            )?;
            self.take_page(page)?;
        }
        Ok(())
    }

    fn cover(&mut self, shard: Known, catalog: &Catalog) -> Result<(), WireError> {
        let KeyRange { start, end } = shard.range.clone();
        if catalog
            .dropped
            .get(shard.range.service())
            .is_some_and(|&below| shard.id.0 < below)
        {
            return Err(interrupted(format!("{} belongs to a dropped service", shard.id)));
        }
        let covered = self.covered.entry(start.clone()).or_default();
        *covered = end.max(std::mem::take(covered));
        self.shards.insert(start, shard);
        Ok(())
    }

    fn take_page(&mut self, page: Page) -> Result<(), Interruption> {
        if let Some(gap) = page.gap {
            return Err(Interruption::Gap(page.range, gap));
        }
        // This read replaces the earlier ones as far as its range reaches.
        let overlapping = self.unread.extract_if(.., |range, _| range.overlaps(&page.range));
        for (KeyRange { start, end }, stamp) in Vec::from_iter(overlapping) {
            let sides = [(start, page.range.start.clone()), (page.range.end.clone(), end)];
            let rest = sides.into_iter().filter(|(start, end)| start < end);
            self.unread
                .extend(rest.map(|(start, end)| (KeyRange { start, end }, stamp)));
        }
        self.unread.extend(page.unread.map(|stamp| (page.range, stamp)));
        for run in page.runs {
            let uploaded = self.uploaded.get(&run.start).copied().unwrap_or(0);
            let next = self.cursors.entry(run.start).or_insert(uploaded);
            for (number, row) in (run.first..).zip(run.rows) {
                // A request lacks the cursors of a range that the shard has absorbed since the last read.
                if number >= *next {
                    (*next, self.bytes) = (number + 1, self.bytes + row.len());
                    self.rows.push((page.shard, page.epoch, number, row));
                }
            }
        }
        Ok(())
    }

    /// The ranges that no read has covered, divided where shards are expected to start.
    fn uncovered(&self, catalog: &Catalog, (known, hints): (&BTreeMap<Position, Known>, &[Position])) -> Vec<KeyRange> {
        let mut ranges = Vec::new();
        for service in &catalog.services {
            let KeyRange { start: mut next, end } = KeyRange::all_of(&service.name);
            for (start, reach) in self.covered.range(next.clone()..end.clone()).chain([(&end, &end)]) {
                if next < *start {
                    let hinted = hints[hints.partition_point(|hint| *hint < next)..].iter();
                    let inside = known.range(&next..start).map(|(start, _)| start);
                    let mut bounds = BTreeSet::from_iter(inside.chain(hinted.take_while(|hint| *hint < start)));
                    bounds.extend([&next, start]);
                    let pairs = bounds.iter().zip(bounds.iter().skip(1));
                    ranges.extend(pairs.map(|(&start, &end)| KeyRange {
                        start: start.clone(),
                        end: end.clone(),
                    }));
                }
                if next < *reach {
                    next = reach.clone();
                }
            }
        }
        ranges
    }
}
