//! The node's write-ahead log: one record per group commit, holding the entries and hard states of all shards in it.
//!
//! A commit costs about the same whatever it holds, so many shards share one. The price is that a segment of the log (`segments`)
//! can only go when *nothing* in it counts any more:
//!
//! * an entry counts until the shard's rows include it in `state.redb`, or a later log write replaced it;
//! * a hard state counts until the shard's meta in `state.redb` is newer, or a later log write has another one;
//! * nothing of a shard counts in writes up to its meta's `log_from` (a snapshot took their place), nor in any write
//!   before the meta that says that the replica is destroyed.
//!
//! Segments go in any order: a shard that is stuck holds back those with its own entries, not the log. That raises one
//! danger. Say that segment 1 has entries 5 and 6 of a shard, segment 2 replaces 5 and thereby ends the log there, and 5 is
//! applied. Segment 2 is not needed any more; segment 1 neither, but it stays because of another shard. After a restart entry
//! 6 would be back. So, whenever a segment goes while older entries of one of its shards stay behind, a *floor* is written
//! in the same record: no log write of this shard up to here holds an entry that counts.
//!
//! Segments go along with later appends, oldest first. The newest always stays.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::eraftpb::HardState;

use super::segments::{Floors, Record, Segments};
use crate::layout::{Files, StoredReplica};
use crate::{Durable, FileKind, OpenError, Trim, WriteError};
use isx_protocol::id::ShardId;
use isx_state::stored::{LogBatch, LogSeq, ShardWrite};

/// Writes the log. One thread owns it.
pub struct LogWriter {
    segments: Segments,
    files: Files,
    index: LogIndex,
    last: LogSeq,
    /// Tells the other half of the store what is synced.
    appended: Arc<AtomicU64>,
    dead: bool,
    /// The last record holds log writes.
    is_tail_open: bool,
}

impl LogWriter {
    pub(crate) fn new(
        segments: Segments,
        files: Files,
        index: LogIndex,
        last: LogSeq,
        appended: Arc<AtomicU64>,
    ) -> Self {
        Self {
            segments,
            files,
            index,
            last,
            appended,
            dead: false,
            is_tail_open: false,
        }
    }

    /// Writes all batches as one record and syncs it; returns the last sequence in it. Lets segments go that count no
    /// more on the way. After an error the log takes nothing more.
    ///
    /// # Panics
    /// If the sequences don't rise.
    pub fn append(&mut self, batches: &[(LogSeq, LogBatch)]) -> Result<LogSeq, WriteError> {
        if batches.is_empty() {
            return Ok(self.last);
        }
        self.write_record(batches)
    }

    /// Whether [`LogWriter::close_tail`] would write anything.
    pub fn is_tail_open(&self) -> bool {
        self.is_tail_open
    }

    /// Whether the log ended with a torn, damaged or erased record when it was opened.
    pub(crate) fn has_discarded_tail(&self) -> bool {
        self.segments.has_discarded_tail()
    }

    /// Appends an empty record, which proves that the one before it was synced. Damage to that one is then never taken for a torn write.
    pub fn close_tail(&mut self) -> Result<(), WriteError> {
        if self.is_tail_open {
            self.write_record(&[])?;
        }
        Ok(())
    }

    pub(crate) fn write_record(&mut self, batches: &[(LogSeq, LogBatch)]) -> Result<LogSeq, WriteError> {
        let mut seq = self.last;
        for (next, _) in batches {
            assert!(*next > seq, "log write {next} is not newer than {seq}");
            seq = *next;
        }
        if self.dead {
            return Err(WriteError::Dead {
                path: self.files.path(FileKind::Log).clone(),
            });
        }

        let newest = self.segments.newest();
        let (gone, floors) = self.index.take_droppable(newest);
        let is_dropping = !gone.is_empty();
        let record = Record::Writes {
            last: seq,
            gone,
            floors,
            batches,
        };
        let segment = match self.segments.append(&record, || self.index.floors(is_dropping)) {
            Ok(segment) => segment,
            Err(source) => {
                self.dead = true;
                return Err(WriteError::Failed {
                    step: "append to the log",
                    path: self.files.path(FileKind::Log).clone(),
                    source,
                });
            }
        };
        self.index.add(segment, batches);
        // A check looks at every shard's part: with many, not each append pays for one.
        let rarity = if cfg!(debug_assertions) { 1 } else { 256 };
        if seq.0.is_multiple_of(rarity * (1 + self.index.parts() as u64 / 16)) {
            assert_eq!(self.index.check(), Ok(()), "behind log write {seq}");
        }
        self.last = seq;
        self.is_tail_open = !batches.is_empty();
        self.appended.store(seq.0, Ordering::Release);
        Ok(seq)
    }

    /// Notes what the state file has now; segments that count no more go with the next appends.
    pub fn trim(&mut self, trim: Trim) -> Result<(), WriteError> {
        self.index.note_generation(trim.generation);
        for (shard, durable) in trim.shards {
            self.index.set_durable(shard, durable);
        }
        Ok(())
    }

    /// Segments that hold something, those that only wait to go included.
    pub fn segments(&self) -> usize {
        self.index.segments.len()
    }
}

/// What the log file held.
pub(crate) struct ReadLog {
    pub(crate) batches: Vec<(LogSeq, LogBatch)>,
    pub(crate) index: LogIndex,
    /// The newest log write.
    pub(crate) last: LogSeq,
}

/// Reads the log, and keeps what still counts for `replicas`.
pub(crate) fn read_log(
    segments: &mut Segments,
    files: &Files,
    replicas: &[StoredReplica],
) -> Result<ReadLog, OpenError> {
    let mut index = LogIndex {
        floors: segments.floors().clone(),
        ..LogIndex::default()
    };
    for replica in replicas {
        index.durable.insert(replica.meta.shard.id, replica.durable());
    }
    let mut kept = Kept::new(replicas);
    let mut newest = LogSeq(0);
    let read = segments.read_all(|segment, record: Record<Vec<(LogSeq, LogBatch)>>| {
        let mut batches = match record {
            Record::Writes { last, batches, .. } => {
                newest = last;
                batches
            }
            Record::Base { last, .. } => {
                newest = newest.max(last);
                index.note(segment);
                return Ok(());
            }
            Record::Next(_) => return Ok(()),
        };
        for (seq, batch) in &mut batches {
            for write in &mut batch.shards {
                let durable = index.durable.get(&write.shard).copied().unwrap_or_default();
                if *seq <= durable.log_from {
                    write.entries.clear();
                    write.hard_state = None;
                    write.complete = false;
                }
                if index.floors.get(&write.shard).is_some_and(|floor| *seq <= *floor) {
                    write.entries.clear();
                }
            }
        }
        index.add(segment, &batches);
        kept.add(batches);
        Ok(())
    });
    read.map_err(|source| OpenError::Damaged {
        path: files.path(FileKind::Log).clone(),
        source,
    })?;
    Ok(ReadLog {
        batches: kept.batches(),
        index,
        last: newest,
    })
}

/// Log writes as read, without what counts no more.
struct Kept<'r> {
    replicas: BTreeMap<ShardId, &'r StoredReplica>,
    batches: Vec<(LogSeq, LogBatch)>,
    /// Where each shard's entries are.
    places: BTreeMap<ShardId, Vec<(usize, usize)>>,
}

impl<'r> Kept<'r> {
    fn new(replicas: &'r [StoredReplica]) -> Self {
        Self {
            replicas: replicas
                .iter()
                .map(|replica| (replica.meta.shard.id, replica))
                .collect(),
            batches: Vec::new(),
            places: BTreeMap::new(),
        }
    }

    fn add(&mut self, batches: Vec<(LogSeq, LogBatch)>) {
        for (seq, mut batch) in batches {
            let at = self.batches.len();
            for (n, write) in batch.shards.iter_mut().enumerate() {
                let replica = self.replicas.get(&write.shard);
                if let Some(first) = write.entries.first() {
                    let first = first.index;
                    // What this write replaces goes first: when its own entries are applied and left out, those that
                    // it replaced must not come back.
                    let places = self.places.entry(write.shard).or_default();
                    while let Some(&(batch, n)) = places.last() {
                        let entries = &mut self.batches[batch].1.shards[n].entries;
                        entries.truncate(entries.partition_point(|entry| entry.index < first));
                        if !entries.is_empty() {
                            break;
                        }
                        places.pop();
                    }
                    let applied = replica.map_or(0, |replica| replica.meta.applied);
                    let applied = write.entries.partition_point(|entry| entry.index <= applied);
                    write.entries.drain(..applied);
                    if !write.entries.is_empty() {
                        places.push((at, n));
                    }
                }
                if let (Some(replica), Some(hard_state)) = (replica, &write.hard_state)
                    && (seq <= replica.covered || !is_newer(hard_state, &replica.meta.hard_state))
                {
                    write.hard_state = None;
                }
            }
            self.batches.push((seq, batch));
        }
    }

    fn batches(mut self) -> Vec<(LogSeq, LogBatch)> {
        for (_, batch) in &mut self.batches {
            batch
                .shards
                .retain(|write| !write.entries.is_empty() || write.hard_state.is_some());
        }
        self.batches.retain(|(_, batch)| !batch.shards.is_empty());
        self.batches
    }
}

/// Whether a replica's hard state was made after another one of the same replica. A meta may hold one that is newer than
/// the log's: it was given out for the log, and the checkpoint was on the disk first.
fn is_newer(hard_state: &HardState, than: &HardState) -> bool {
    let order = |state: &HardState| (state.term, state.vote != 0, state.commit);
    order(hard_state) > order(than)
}

/// Which segments the log has, and what in them still counts.
#[derive(Debug, Default)]
pub(crate) struct LogIndex {
    segments: BTreeMap<u64, Segment>,
    shards: BTreeMap<ShardId, VecDeque<Part>>,
    durable: BTreeMap<ShardId, Durable>,
    /// Segments in which nothing counts.
    droppable: BTreeSet<u64>,
    /// Log writes of a shard up to here hold no entry that counts.
    floors: BTreeMap<ShardId, LogSeq>,
    /// The newest generation that the state file has synced.
    generation: u64,
}

#[derive(Debug, Default)]
struct Segment {
    /// Shards of which something here counts.
    live: usize,
    /// Shards of which something is here.
    shards: BTreeSet<ShardId>,
}

/// One shard's part of one segment.
#[derive(Debug)]
struct Part {
    segment: u64,
    /// Last write in the segment that speaks of the shard.
    seq: LogSeq,
    /// First and last of its entries that no later write replaced.
    entries: Option<(u64, u64)>,
    /// Whether its hard state is the latest in the log.
    hard_state: bool,
    live: bool,
}

impl Part {
    fn counts(&self, durable: Durable) -> bool {
        let entries = self.entries.is_some_and(|(_, last)| last > durable.applied);
        let hard_state = self.hard_state && self.seq > durable.covered;
        self.seq > durable.log_from && (entries || hard_state)
    }
}

impl LogIndex {
    /// The newest generation of the state file that the log names. The log may lack entries that an older one needs.
    pub(crate) fn generation_needed(&self) -> u64 {
        self.floors.get(&STATE_FILE).map_or(0, |floor| floor.0)
    }

    /// The next record will name this generation.
    pub(crate) fn note_generation(&mut self, generation: u64) {
        self.generation = self.generation.max(generation);
    }

    /// A segment that is there, whatever it holds.
    fn note(&mut self, segment: u64) {
        if self.segments.entry(segment).or_default().live == 0 {
            self.droppable.insert(segment);
        }
    }

    /// Log writes that are on the disk, in the newest segment.
    fn add(&mut self, segment: u64, batches: &[(LogSeq, LogBatch)]) {
        self.note(segment);
        let mut touched = BTreeSet::new();
        for (seq, batch) in batches {
            for write in &batch.shards {
                self.add_write(segment, *seq, write);
                touched.insert(write.shard);
            }
        }
        let noted = self.segments.get_mut(&segment).expect("noted above");
        for shard in touched {
            let durable = self.durable.get(&shard).copied().unwrap_or_default();
            let part = self.shards.get_mut(&shard).and_then(VecDeque::back_mut);
            let part = part.expect("added above");
            let counts = part.counts(durable);
            noted.live = noted.live + usize::from(counts) - usize::from(part.live);
            part.live = counts;
            noted.shards.insert(shard);
        }
        if noted.live > 0 {
            self.droppable.remove(&segment);
        } else {
            self.droppable.insert(segment);
        }
    }

    fn add_write(&mut self, segment: u64, seq: LogSeq, write: &ShardWrite) {
        let durable = self.durable.get(&write.shard).copied().unwrap_or_default();
        let parts = self.shards.entry(write.shard).or_default();
        let mut part = match parts.pop_back() {
            Some(part) if part.segment == segment => part,
            last => {
                parts.extend(last);
                Part {
                    segment,
                    seq,
                    entries: None,
                    hard_state: false,
                    live: false,
                }
            }
        };
        part.seq = seq;
        if let (Some(first), Some(last)) = (write.entries.first(), write.entries.last()) {
            part.entries = Some(match part.entries {
                Some((before, _)) if before < first.index => (before, last.index),
                _ => (first.index, last.index),
            });
            for part in parts.iter_mut().rev() {
                let Some((low, high)) = part.entries else { continue };
                if high < first.index {
                    break;
                }
                part.entries = (low < first.index).then(|| (low, first.index - 1));
                release(&mut self.segments, &mut self.droppable, part, durable);
            }
        }
        if write.hard_state.is_some() {
            part.hard_state = true;
            if let Some(part) = parts.iter_mut().rev().find(|part| part.hard_state) {
                part.hard_state = false;
                release(&mut self.segments, &mut self.droppable, part, durable);
            }
        }
        parts.push_back(part);
    }

    /// Shards' parts of segments.
    fn parts(&self) -> usize {
        self.segments.values().map(|segment| segment.shards.len()).sum()
    }

    /// Checks that a segment goes when nothing in it counts, and not before. Debug builds, and so all simulations, call it after
    /// appends.
    fn check(&self) -> Result<(), String> {
        let mut live: BTreeMap<u64, usize> = BTreeMap::new();
        for (shard, parts) in &self.shards {
            if !parts.iter().is_sorted_by(|a, b| a.segment < b.segment) {
                return Err(format!(
                    "{shard} is in the log in another order than it was written: {parts:?}"
                ));
            }
            for part in parts {
                *live.entry(part.segment).or_default() += usize::from(part.live);
            }
        }
        for (&segment, known) in &self.segments {
            let (found, goes) = (live.remove(&segment).unwrap_or(0), self.droppable.contains(&segment));
            if found != known.live || goes != (found == 0) {
                return Err(format!(
                    "segment {segment} counts for {found} shards, goes: {goes}, and is noted as {known:?}"
                ));
            }
        }
        match live.first_key_value() {
            Some((segment, _)) => Err(format!(
                "segment {segment} is not in the log, and something in it is noted"
            )),
            None => Ok(()),
        }
    }

    fn set_durable(&mut self, shard: ShardId, durable: Durable) {
        self.durable.insert(shard, durable);
        for part in self.shards.get_mut(&shard).into_iter().flatten() {
            release(&mut self.segments, &mut self.droppable, part, durable);
        }
    }

    /// Segments before this one that may go now, oldest first, and the floors to be written with their removal.
    fn take_droppable(&mut self, newest: u64) -> (Vec<u64>, Floors) {
        let gone: Vec<u64> = self
            .droppable
            .range(..newest)
            .copied()
            .take(REMOVALS_PER_APPEND)
            .collect();
        let mut floors = BTreeMap::new();
        for segment in &gone {
            self.droppable.remove(segment);
            let Some(Segment { live, shards }) = self.segments.remove(segment) else {
                continue;
            };
            // What this node has acknowledged would be gone after a restart.
            assert!(
                live == 0,
                "log segment {segment} is removed, and counts for {live} of {shards:?}"
            );
            for shard in shards {
                let Some(parts) = self.shards.get_mut(&shard) else {
                    continue;
                };
                let Ok(at) = parts.binary_search_by_key(segment, |part| part.segment) else {
                    continue;
                };
                let part = parts.remove(at).expect("found on the line above");
                // Had all of its entries been replaced, the write that replaced them would also replace what lies
                // before, as far as this one did.
                // Segments go in any order, so the shard may have a higher floor already.
                if part.entries.is_some() && at > 0 && self.floors.get(&shard) < Some(&part.seq) {
                    floors.insert(shard, part.seq);
                }
                if parts.is_empty() {
                    self.shards.remove(&shard);
                }
            }
        }
        if self.generation > self.generation_needed() {
            floors.insert(STATE_FILE, LogSeq(self.generation));
        }
        self.floors.extend(&floors);
        (gone, floors.into_iter().collect())
    }

    /// The floors that a new segment begins with. Those with nothing below them are forgotten, unless segments are being dropped: the new
    /// segment still lists these, and a crash can keep them in the log.
    fn floors(&mut self, is_dropping: bool) -> Floors {
        self.floors.retain(|shard, floor| {
            let oldest = self.shards.get(shard).and_then(VecDeque::front);
            is_dropping || *shard == STATE_FILE || oldest.is_some_and(|part| part.seq <= *floor)
        });
        self.floors.iter().map(|(&shard, &floor)| (shard, floor)).collect()
    }
}

/// Lets go of a part that counts no more.
fn release(segments: &mut BTreeMap<u64, Segment>, droppable: &mut BTreeSet<u64>, part: &mut Part, durable: Durable) {
    if !part.live || part.counts(durable) {
        return;
    }
    part.live = false;
    if let Some(segment) = segments.get_mut(&part.segment) {
        assert!(
            segment.live > 0,
            "log segment {} counts for fewer shards than it has",
            part.segment
        );
        segment.live -= 1;
        if segment.live == 0 {
            droppable.insert(part.segment);
        }
    }
}

/// No shard has this id. Its floor is the state file's generation: floors pass from segment to segment, and earlier builds ignore this one.
const STATE_FILE: ShardId = ShardId(u64::MAX);
/// A checkpoint frees many at a time. Unit: segments.
const REMOVALS_PER_APPEND: usize = 64;
