//! A shard's journal: a copy of the rows that each entry writes, kept until a collector has uploaded it.
//!
//! Rows have consecutive numbers, so reading and trimming need no scan. docs/internals/continuous-backup.md has the design.
pub mod read;
pub mod row;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::rows::State;
use crate::shard::ShardState;
use isx_protocol::generation;
use isx_protocol::journal::{Cursor, Journal, Segment, Stamp, row_key};
use isx_protocol::key::Position;

/// A recording ends when one shard holds more than this. Unit: bytes.
pub const BYTES_MAX: u64 = 256 << 20;
/// A recording ends when merges have left one shard more segments than this.
const SEGMENTS_MAX: usize = 128;
/// The most rows that one command removes.
const TRIM_ROWS_MAX: u64 = 8_192;
/// The most obsolete rows that an entry removes in passing.
const CLEANUP_ROWS_MAX: u64 = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalCommand {
    /// Marks the recording as complete. The entry's stamp has begun it.
    Start { journal: u64 },
    /// Removes obsolete rows, and those that are in the rounds up to `uploaded`.
    Trim {
        journal: u64,
        uploaded: u64,
        cursors: Vec<Cursor>,
    },
}

pub(crate) fn cursor_of<'a>(cursors: &'a [Cursor], start: &Position) -> Option<&'a Cursor> {
    let at = cursors.binary_search_by(|cursor| cursor.start.cmp(start)).ok()?;
    Some(&cursors[at])
}

/// Raises a journal's stamp, which may begin or end a recording.
fn raise(journal: &mut Journal, stamp: Stamp, history: u64) {
    let is_new = stamp.journal > journal.stamp.journal;
    if is_new {
        let origin = generation::origin(history);
        (journal.is_complete, journal.uploaded) = (history == origin, 0);
        // A service that is created again must not repeat the numbers of its predecessor.
        journal.next = journal.next.max(origin);
    }
    journal.stamp.raise(stamp);
    if is_new || journal.stamp.is_end() {
        for segment in &mut journal.segments {
            segment.is_obsolete = true;
        }
    }
}

/// Removes up to `budget` rows: all of an obsolete segment, and of another one those below `end_of` it.
fn remove_rows(journal: &mut Journal, mut budget: u64, end_of: impl Fn(&Segment) -> u64, rows: &mut dyn State) {
    journal.segments.retain_mut(|segment| {
        let end = if segment.is_obsolete { u64::MAX } else { end_of(segment) };
        let count = end.min(segment.end).saturating_sub(segment.first).min(budget);
        for number in segment.first..segment.first + count {
            rows.put(row_key(&segment.start, number), None);
        }
        segment.bytes -= segment.bytes / (segment.end - segment.first) * count;
        segment.first += count;
        budget -= count;
        segment.first < segment.end
    });
}

impl ShardState {
    pub fn journal(&self) -> Option<&Journal> {
        self.extension.journal.as_deref()
    }

    /// Zero if the shard has never had a journal.
    pub fn stamp(&self) -> Stamp {
        self.journal().map(|journal| journal.stamp).unwrap_or_default()
    }

    /// The estimated size of the shard's journal rows, obsolete ones included.
    pub fn journal_bytes(&self) -> u64 {
        let segments = self.journal().into_iter().flat_map(|journal| &journal.segments);
        segments.map(|segment| segment.bytes).sum()
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.journal().is_some_and(|journal| !journal.stamp.is_end()) && self.shard.sealed.is_none()
    }

    /// Takes in an entry's stamp. A sealed shard does not change, and a restore is followed by a new base.
    pub(crate) fn take_stamp(&mut self, stamp: Stamp) {
        if self.shard.sealed.is_none() && !self.shard.is_restoring() {
            let journal = self.extension.journal.get_or_insert_default();
            raise(journal, stamp, self.history);
        }
    }

    /// Stores an entry's journal rows.
    pub(crate) fn append_to_journal(&mut self, values: Vec<Bytes>, rows: &mut dyn State) {
        let (start, mut total) = (&self.shard.range.start, self.journal_bytes());
        let Some(journal) = self.extension.journal.as_deref_mut() else {
            return;
        };
        for value in values {
            let (number, key) = (journal.next, row_key(start, journal.next));
            let bytes = (key.len() + value.len()) as u64;
            rows.put(key, Some(value));
            (journal.next, total) = (number + 1, total + bytes);
            let mut own = journal.segments.iter_mut().filter(|segment| segment.start == *start);
            match own.find(|segment| segment.end == number && !segment.is_obsolete) {
                Some(open) => (open.end, open.bytes) = (number + 1, open.bytes + bytes),
                None => journal.segments.push(Segment {
                    start: start.clone(),
                    first: number,
                    end: number + 1,
                    bytes,
                    is_obsolete: false,
                }),
            }
        }
        let current = || journal.segments.iter().filter(|segment| !segment.is_obsolete);
        let is_too_large = total > BYTES_MAX && current().map(|segment| segment.bytes).sum::<u64>() > BYTES_MAX;
        if is_too_large || current().count() > SEGMENTS_MAX {
            raise(journal, Stamp::end_of(journal.stamp.journal), self.history);
        }
    }

    /// Lets each entry remove some rows of ended recordings, so that they go even without a collector.
    pub(crate) fn clean_journal(&mut self, rows: &mut dyn State) {
        let journal = self.extension.journal.as_deref_mut();
        if let Some(journal) = journal.filter(|_| self.shard.sealed.is_none()) {
            remove_rows(journal, CLEANUP_ROWS_MAX, |_| 0, rows);
        }
    }

    /// Applies `Command::Journal` to a shard that is not sealed. Returns the number of rows that remain.
    pub(crate) fn change_journal(&mut self, command: &JournalCommand, rows: &mut dyn State) -> u64 {
        let Some(own) = self.extension.journal.as_deref_mut() else {
            return 0;
        };
        match command {
            JournalCommand::Start { journal } => own.is_complete |= own.stamp.journal == *journal,
            JournalCommand::Trim {
                journal,
                uploaded,
                cursors,
            } => {
                let mut cursors = &cursors[..];
                match own.stamp.journal == *journal {
                    true => own.uploaded = own.uploaded.max(*uploaded),
                    false => cursors = &[],
                }
                let end_of = |segment: &Segment| cursor_of(cursors, &segment.start).map_or(0, |cursor| cursor.uploaded);
                remove_rows(own, TRIM_ROWS_MAX, end_of, rows);
            }
        }
        own.segments.iter().map(|segment| segment.end - segment.first).sum()
    }

    /// After a split, each half keeps the segments that start in its range.
    pub(crate) fn restrict_journal(&mut self) {
        if let Some(journal) = &mut self.extension.journal {
            let range = &self.shard.range;
            journal.segments.retain(|segment| range.contains(&segment.start));
        }
    }

    /// Takes over the right neighbour's journal. The shard's history must still be its own.
    pub(crate) fn merge_journal(&mut self, right: &Self) {
        let Some(stamp) = self.stamp().max(right.stamp()).if_begun() else {
            return;
        };
        let mut taken = right.journal().cloned().unwrap_or_default();
        let own = self.extension.journal.get_or_insert_default();
        raise(&mut taken, stamp, right.history);
        raise(own, stamp, self.history);
        own.is_complete &= taken.is_complete;
        own.uploaded = own.uploaded.max(taken.uploaded);
        own.next = own.next.max(taken.next);
        own.segments.append(&mut taken.segments);
    }
}
