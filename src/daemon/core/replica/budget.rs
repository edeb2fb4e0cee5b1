//! The [work](isx_state::work) that a leader has taken on and not applied, by which it sizes its entries and refuses costly callers.
//!
//! A command's size does not show what it causes. So the leader scales its estimates by what its last entries have cost.
use std::collections::{BTreeMap, VecDeque};

use isx_state::knobs;
use isx_state::work::Work;

/// Tells callers apart. Two that share a number share their limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller(u32);

impl Caller {
    pub(crate) fn named(name: &str) -> Self {
        Self(crc32c::crc32c(name.as_bytes()))
    }
}

/// A command's estimated work, before it is scaled.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cost {
    /// The default is the node itself.
    pub caller: Caller,
    pub work: u64,
}

/// What a long command adds to its estimate. Heartbeats follow it through the same connection, and its followers answer only after a
/// sync, so a leader must not have many megabytes under way.
pub(crate) fn sending(bytes: usize) -> u64 {
    const FREE_BYTES: usize = 4 << 10;
    24 * bytes.saturating_sub(FREE_BYTES) as u64
}

/// The scale at which estimates are right.
const ONE: u64 = 16;
const SCALE_MAX: u64 = ONE << 16;
/// An entry that was cut shows only a part of what its commands cost.
const CUT_FACTOR: u64 = 8;

#[derive(Debug)]
pub(super) struct Budget {
    scale: u64,
    total: u64,
    by_caller: BTreeMap<Caller, u64>,
    /// The part that is in the log, by the index of its entry. The rest is queued.
    proposed: VecDeque<(u64, Cost)>,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            scale: ONE,
            total: 0,
            by_caller: BTreeMap::new(),
            proposed: VecDeque::new(),
        }
    }
}

impl Budget {
    pub(super) fn scaled(&self, work: u64) -> u64 {
        work.saturating_mul(self.scale) / ONE
    }

    /// `Err` has the work that is ahead. A caller may hold as much as is still free, and `rivals` shards share the thread with this one.
    pub(super) fn admit(&self, cost: Cost, rivals: usize) -> Result<(), u64> {
        let shared = |work| self.scaled(work).saturating_mul(rivals as u64 + 1);
        let needed = match self.by_caller.get(&cost.caller) {
            Some(own) => own + cost.work + self.total,
            None if rivals == 0 => return Ok(()),
            // Only another entry can lower the scale.
            None if self.total == 0 => cost.work * ONE / self.scale,
            None => cost.work,
        };
        match shared(needed) <= knobs::work_ahead_max() {
            true => Ok(()),
            false => Err(shared(self.total)),
        }
    }

    pub(super) fn add(&mut self, cost: Cost) {
        self.total += cost.work;
        *self.by_caller.entry(cost.caller).or_default() += cost.work;
    }

    pub(super) fn remove(&mut self, cost: Cost) {
        self.total -= cost.work;
        if let Some(own) = self.by_caller.get_mut(&cost.caller) {
            *own -= cost.work;
            if *own == 0 {
                self.by_caller.remove(&cost.caller);
            }
        }
    }

    /// A command that has left the queue is in the entry at this index.
    pub(super) fn propose(&mut self, index: u64, cost: Cost) {
        self.add(cost);
        match self.proposed.back_mut() {
            Some((at, last)) if (*at, last.caller) == (index, cost.caller) => last.work += cost.work,
            _ => self.proposed.push_back((index, cost)),
        }
    }

    /// Compares an entry's work with its estimate. The scale rises at once, and falls by a quarter of the difference.
    pub(super) fn learn(&mut self, index: u64, work: Work) {
        let own = self.proposed.iter().take_while(|(at, _)| *at <= index);
        let estimated: u64 = own.map(|(_, cost)| cost.work).sum();
        let factor = if work.is_cut { CUT_FACTOR } else { 1 };
        if let Some(scale) = (work.spent * ONE * factor).checked_div(estimated) {
            self.scale = scale.max((3 * self.scale + scale) / 4).clamp(ONE, SCALE_MAX);
        }
    }

    /// Entries up to this index have been applied.
    pub(super) fn applied(&mut self, index: u64) {
        while let Some((_, cost)) = self.proposed.pop_front_if(|(at, _)| *at <= index) {
            self.remove(cost);
        }
    }

    /// Whether the parts are the whole.
    pub(super) fn adds_up(&self, queued: u64) -> bool {
        let proposed: u64 = self.proposed.iter().map(|(_, cost)| cost.work).sum();
        proposed + queued == self.total && self.by_caller.values().sum::<u64>() == self.total
    }
}
