//! A run's journal: one row for each entry.
//!
//! Row numbers continue through restarts and deletes, so an old journal is removed in the background while a new one grows.
use bytes::Bytes;
use isx_protocol::codec;
use isx_protocol::key::Position;
use isx_protocol::workflow::{JournalCursor, JournalPage};
use serde::{Deserialize, Serialize};

use crate::entity::handlers::row;
use crate::entity::messages::message::read_row;
use crate::entity::timers::timer;
use crate::entity::write::context::{Context, Delta};
use crate::knobs;
use crate::rows::{State, StateError};

pub(crate) const ENTRY: u8 = b'j';
const ENTRIES_MAX: u64 = 1_000_000;
const BYTES_MAX: u64 = 512 << 20;
/// A page ends with the entry that reaches this size. Unit: bytes.
const PAGE_BYTES: usize = 256 << 10;
const PAGE_ENTRIES: u64 = 2_000;
const TAIL_ENTRIES_MAX: u64 = 4_000;
const TAIL_BYTES_MAX: usize = 1 << 20;

/// Where a journal's rows are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// The rows from here to `first` belong to earlier journals.
    oldest: u64,
    first: u64,
    pub end: JournalCursor,
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Of this entry and all before it.
    checksum: u64,
    /// Whether the cluster wrote it, and not a worker.
    is_event: bool,
    json: Bytes,
}

pub(crate) fn entry_row(run: &Position, number: u64) -> Bytes {
    row(run, ENTRY, &number.to_be_bytes())
}

impl Journal {
    pub(crate) fn is_valid(&self) -> bool {
        self.oldest <= self.first && self.first.max(self.end.entries).max(self.bytes) < 1 << 62
    }

    pub(super) fn has_rows(&self) -> bool {
        self.oldest < self.first + self.end.entries
    }

    /// Why it cannot take so many more entries of this size.
    pub(super) fn check_space(&self, entries: usize, bytes: usize) -> Result<(), String> {
        match self.end.entries + entries as u64 <= ENTRIES_MAX && self.bytes + bytes as u64 <= BYTES_MAX {
            true => Ok(()),
            false => Err(format!(
                "the journal has {} entries of {} bytes; the limits are {ENTRIES_MAX} and {BYTES_MAX}",
                self.end.entries, self.bytes
            )),
        }
    }

    pub(super) fn append(&mut self, run: &Position, json: Bytes, is_event: bool, state: &mut dyn State) {
        let checksum = twox_hash::XxHash3_64::oneshot_with_seed(self.end.checksum, &json);
        self.bytes += json.len() as u64;
        let entry = Entry {
            checksum,
            is_event,
            json,
        };
        state.put(
            entry_row(run, self.first + self.end.entries),
            Some(codec::encode(&entry)),
        );
        self.end = JournalCursor {
            entries: self.end.entries + 1,
            checksum,
        };
    }

    fn entry(&self, run: &Position, index: u64, state: &dyn State) -> Result<Entry, StateError> {
        let missing = || StateError::Malformed(format!("the journal of {run} lacks entry {index}"));
        read_row(&entry_row(run, self.first + index), state)?.ok_or_else(missing)
    }

    /// Whether the cursor names the first entries of this journal.
    pub(super) fn has(&self, run: &Position, cursor: JournalCursor, state: &dyn State) -> Result<bool, StateError> {
        Ok(match cursor.entries {
            0 => false,
            entries if entries >= self.end.entries => cursor == self.end,
            entries => self.entry(run, entries - 1, state)?.checksum == cursor.checksum,
        })
    }

    /// The entries after a cursor of this journal. The caller sets the page's other members.
    pub(super) fn page(
        &self,
        run: &Position,
        after: JournalCursor,
        only_events: bool,
        state: &dyn State,
    ) -> Result<JournalPage, StateError> {
        let (mut page, mut bytes) = (JournalPage::default(), 0);
        (page.after, page.end) = (after, after);
        while page.end.entries < self.end.entries.min(after.entries + PAGE_ENTRIES) && bytes < PAGE_BYTES {
            let entry = self.entry(run, page.end.entries, state)?;
            page.end = JournalCursor {
                entries: page.end.entries + 1,
                checksum: entry.checksum,
            };
            if entry.is_event || !only_events {
                bytes += entry.json.len();
                page.entries.push(entry.json);
            }
        }
        page.has_more = page.end.entries < self.end.entries;
        Ok(page)
    }

    /// The index from which on each entry is an event or is chosen, and the entry before it, which is empty if there is none. `None`
    /// if those entries are too many for one write.
    pub(super) fn tail(
        &self,
        run: &Position,
        is_chosen: impl Fn(&[u8]) -> bool,
        state: &dyn State,
    ) -> Result<Option<(u64, Bytes)>, StateError> {
        let mut bytes = 0;
        for index in (0..self.end.entries).rev() {
            let entry = self.entry(run, index, state)?;
            if !entry.is_event && !is_chosen(&entry.json) {
                return Ok(Some((index + 1, entry.json)));
            }
            bytes += entry.json.len();
            if bytes > TAIL_BYTES_MAX || self.end.entries - index > TAIL_ENTRIES_MAX {
                return Ok(None);
            }
        }
        Ok(Some((0, Bytes::new())))
    }

    /// Searches as far back as [`Self::tail`] does.
    pub(super) fn last_index(
        &self,
        run: &Position,
        is_wanted: impl Fn(&[u8]) -> bool,
        state: &dyn State,
    ) -> Result<Option<u64>, StateError> {
        let mut bytes = 0;
        for index in (self.end.entries.saturating_sub(TAIL_ENTRIES_MAX)..self.end.entries).rev() {
            let entry = self.entry(run, index, state)?;
            if is_wanted(&entry.json) {
                return Ok(Some(index));
            }
            bytes += entry.json.len();
            if bytes > TAIL_BYTES_MAX {
                break;
            }
        }
        Ok(None)
    }

    /// Changes the entries from this index on. Their cursors change too, so no worker continues from what it has read of them.
    pub(super) fn rewrite(
        &mut self,
        run: &Position,
        from: u64,
        change: impl Fn(Bytes) -> Bytes,
        state: &mut dyn State,
    ) -> Result<(), StateError> {
        let old: Vec<Entry> = (from..self.end.entries)
            .map(|index| self.entry(run, index, state))
            .collect::<Result<_, _>>()?;
        if let Some(before) = from.checked_sub(1) {
            self.end.checksum = self.entry(run, before, state)?.checksum;
        }
        self.end.entries = from;
        for entry in old {
            self.bytes -= entry.json.len() as u64;
            self.append(run, change(entry.json), entry.is_event, state);
        }
        Ok(())
    }

    /// Starts an empty journal.
    pub(super) fn discard(&mut self) {
        self.first += self.end.entries;
        (self.end.entries, self.bytes) = (0, 0);
    }

    /// Removes some rows of earlier journals, and sets a timer for the rest.
    pub(super) fn sweep(&mut self, run: &Position, context: Context, state: &mut dyn State, delta: &mut Delta) {
        let end = self.first.min(self.oldest + knobs::run_sweep_rows());
        (self.oldest..end).for_each(|number| state.put(entry_row(run, number), None));
        self.oldest = end;
        // Later than the timer that has just fired, so that a replay of its log entry finds another time.
        let due_ms = (end < self.first).then_some(context.shard_time_ms + 1);
        timer::set(run, timer::of_journal(), due_ms, state, delta);
    }
}
