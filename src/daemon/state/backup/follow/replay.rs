//! Turns rounds into cuts: sets of entries that contain the cause of each of their effects.
//!
//! Each round releases those entries of the earlier rounds whose stamps are below all that it has found itself.
use std::collections::VecDeque;

use super::round::{Entry, Frontier, Round};
use crate::backup::manifest::Catalog;
use crate::journal::row;
use isx_protocol::journal::Stamp;

/// A restore may end this long before the time that it was given. A longer time without a cut is a gap.
pub const TOLERANCE_MS: u64 = 5_000;
/// With more gaps than this, the oldest two are reported as one.
const GAPS_MAX: usize = 32;

pub struct Replay {
    /// No entry after this time is released.
    until_ms: u64,
    pending: VecDeque<Pending>,
    released: Cut,
    pub frontier: Frontier,
    /// The number and the digest of the last round.
    last: Option<(u64, u64)>,
    /// Complete rounds that began after `until_ms`, and all that followed them.
    rounds_past: u32,
    is_stopped: bool,
}

struct Pending {
    number: u64,
    is_complete: bool,
    entries: Vec<(Stamp, Entry)>,
}

/// What a cut adds to the one before.
#[derive(Debug, Default)]
pub struct Cut {
    pub entries: Vec<Entry>,
    pub catalog: Option<Box<Catalog>>,
}

impl Replay {
    pub fn until(until_ms: u64) -> Self {
        Self {
            until_ms,
            pending: VecDeque::new(),
            released: Cut::default(),
            frontier: Frontier::default(),
            last: None,
            rounds_past: 0,
            is_stopped: false,
        }
    }

    /// Adds a round only to rebuild the state after it. The caller begins at the `first_pending` of the last such round.
    pub fn skip(&mut self, round: Round) -> Result<(), String> {
        let frontier = round.header.frontier.clone();
        self.add(round)?;
        (self.frontier, self.released) = (frontier, Cut::default());
        Ok(())
    }

    /// Whether every entry so far is in a cut.
    pub fn is_current(&self) -> bool {
        self.pending.is_empty() && self.frontier.is_cut
    }

    /// Whether further rounds would bring the cut no closer to its time.
    pub fn is_done(&self) -> bool {
        self.frontier.time_ms >= self.until_ms || self.rounds_past > 1 || self.is_stopped
    }

    /// Adds the next round. Returns `None` if the released entries are no cut yet.
    pub fn add(&mut self, round: Round) -> Result<Option<Cut>, String> {
        let (digest, Round { header, entries }) = (round.digest(), round);
        let number = header.number;
        if self
            .last
            .is_some_and(|last| last != (number.wrapping_sub(1), header.previous))
        {
            return Err(format!("round {number} does not continue the round before it"));
        }
        let stamped = entries
            .into_iter()
            .map(|entry| Some((row::stamp_of(&entry.row)?, entry)));
        let entries: Vec<_> = stamped
            .collect::<Option<_>>()
            .ok_or_else(|| format!("round {number} has an entry without a stamp"))?;
        if self.is_current() && !self.is_stopped {
            self.frontier.time_ms = self.frontier.time_ms.max(header.since_ms);
        }

        // The structure may have changed after the time, and later cuts would show that change.
        if header.restructured_in == number && header.ended_ms >= self.until_ms {
            self.is_stopped = true;
        }
        if self.is_stopped {
            self.last = Some((number, digest));
            return Ok(None);
        }

        let unread = header.unread.map(|(stamp, _)| stamp);
        let found = entries.iter().map(|&(stamp, _)| stamp).chain(unread).min();
        self.release_below(found);
        // A setting may have changed at any time since the last round, so it counts from the end of this one.
        let catalog = header.catalog.filter(|_| header.ended_ms <= self.until_ms);
        self.released.catalog = catalog.or(self.released.catalog.take());
        self.last = Some((number, digest));
        let is_complete = unread.is_none();
        self.rounds_past += u32::from(self.rounds_past > 0 || is_complete && header.began_ms > self.until_ms);
        self.pending.push_back(Pending {
            number,
            is_complete,
            entries,
        });
        while let Some(done) = self.pending.pop_front_if(|round| round.entries.is_empty()) {
            if done.is_complete {
                self.frontier.settled = done.number;
            }
        }
        self.frontier.first_pending = self.pending.front().map_or(number, |round| round.number);

        let is_cut = self.frontier.settled > header.restructured_in;
        let was_cut = std::mem::replace(&mut self.frontier.is_cut, is_cut);
        if !is_cut {
            return Ok(None);
        }
        let missing = self.pending_entries().map(|(_, entry)| entry.time_ms);
        let missing = missing.chain(header.unread.map(|(_, time_ms)| time_ms));
        self.advance(missing.fold(header.began_ms, u64::min), was_cut);
        Ok(Some(std::mem::take(&mut self.released)))
    }

    fn pending_entries(&self) -> impl Iterator<Item = &(Stamp, Entry)> {
        self.pending.iter().flat_map(|round| &round.entries)
    }

    /// `found` is the lowest stamp that the new round has found uncollected.
    fn release_below(&mut self, found: Option<Stamp>) {
        let too_late = self
            .pending_entries()
            .filter(|(_, entry)| entry.time_ms > self.until_ms);
        let bound = too_late.map(|&(stamp, _)| stamp).chain(found).min();
        for round in &mut self.pending {
            let below = round
                .entries
                .extract_if(.., |(stamp, _)| bound.is_none_or(|bound| *stamp < bound));
            self.released.entries.extend(below.map(|(_, entry)| entry));
        }
    }

    fn advance(&mut self, time_ms: u64, was_cut: bool) {
        let Frontier {
            time_ms: last_ms, gaps, ..
        } = &mut self.frontier;
        if !was_cut && *last_ms > 0 && time_ms > last_ms.saturating_add(TOLERANCE_MS) {
            gaps.push((*last_ms, time_ms));
            if gaps.len() > GAPS_MAX {
                let (oldest_ms, _) = gaps.remove(0);
                gaps[0].0 = oldest_ms;
            }
        }
        *last_ms = time_ms.max(*last_ms);
    }
}
