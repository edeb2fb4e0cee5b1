//! Gathers a busy shard's index updates until the next tick. No caller waits for them, and each batch costs two log entries.
use isx_state::limits::TICK;
use isx_state::time::Time;

use super::pair::Pair;

/// A shard sends so many updates per tick at once.
const IMMEDIATE_MAX: usize = 16;
/// So many make a batch that is worth its entries.
const GATHERED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Pacer {
    pub(super) gathered: Vec<Pair>,
    immediate: usize,
    counted_since: Time,
}

impl Pacer {
    /// Takes a pair that has become ready, and returns those to send now.
    pub(super) fn add(&mut self, pair: Pair, now: Time) -> impl Iterator<Item = Pair> {
        if now.since(self.counted_since) >= TICK {
            (self.immediate, self.counted_since) = (0, now);
        }
        let is_immediate = self.gathered.is_empty() && self.immediate < IMMEDIATE_MAX;
        self.immediate += usize::from(is_immediate);
        self.gathered.push(pair);
        let is_due = is_immediate || self.gathered.len() >= GATHERED_MAX;
        let count = if is_due { self.gathered.len() } else { 0 };
        self.gathered.drain(..count)
    }

    /// Returns all that it has gathered. They count for the next tick, so a shard that stays busy sends nothing at once.
    pub(super) fn tick(&mut self, now: Time) -> Vec<Pair> {
        (self.immediate, self.counted_since) = (self.gathered.len(), now);
        std::mem::take(&mut self.gathered)
    }
}
