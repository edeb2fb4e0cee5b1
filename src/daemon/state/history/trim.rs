//! A leader's pass through its shard's history rows, which finds those to remove. It lives in memory.
use std::ops::ControlFlow;

use bytes::Bytes;

use super::HistoryTrim;
use super::row::{self, Times};
use crate::budget::Budgeted;
use crate::rows::{State, StateError};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::quota::HistorySample;
use isx_protocol::shard_clock::ShardClock;

/// A step nominates at most this many bytes of keys.
const STEP_KEY_BYTES: usize = 512 << 10;

/// What a pass keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Younger rows stay. Unit: ms.
    pub age_ms: u64,
    /// Older rows go, because of the service's size limit. Unit: ms by the shard's own clock.
    pub cut_ms: u64,
    /// An entity with more loses its oldest rows. Unit: bytes.
    pub entity_bytes: u64,
    /// The pass samples one of the rows that stay in about so many bytes.
    pub sample_bytes: u64,
}

#[derive(Debug)]
pub struct Pass {
    limits: Limits,
    next: Bytes,
    end: Bytes,
    /// The entity that is being visited.
    entity: Position,
    /// The size of its rows that stay so far, and of the last one.
    kept: (u64, u64),
    /// On the second visit of an entity that is too large, the bytes that still have to go.
    excess: Option<u64>,
    /// When the oldest row that stays was written, by the shard's own clock. Unit: ms.
    pub oldest_ms: u64,
    /// The rows that stay, by the same clock.
    pub sample: HistorySample,
    /// The size of those since the last sampled one. Unit: bytes.
    unsampled: u64,
}

impl Pass {
    pub fn new(range: &KeyRange, limits: Limits, now_ms: u64) -> Self {
        Self {
            limits,
            next: row::start(&range.start),
            end: row::start(&range.end),
            entity: Position::default(),
            kept: (0, 0),
            excess: None,
            oldest_ms: now_ms,
            sample: HistorySample {
                until_ms: now_ms,
                rows: Vec::new(),
            },
            unsampled: 0,
        }
    }

    pub fn is_finished(&self) -> bool {
        self.next >= self.end
    }

    /// Reads a bounded number of rows. The result must be applied before the next step.
    pub fn step(&mut self, clock: &ShardClock, state: &dyn State) -> Result<HistoryTrim, StateError> {
        let (state, end) = (Budgeted::new(state), self.end.clone());
        let start = std::mem::replace(&mut self.next, end.clone());
        let (mut trim, mut key_bytes, mut result) = (HistoryTrim::default(), 0, Ok(()));
        state.scan_with_removed(&start, &end, &mut |key, value| {
            let Some((entity, _)) = row::split(key) else {
                return ControlFlow::Continue(());
            };
            if state.is_spent() || key_bytes >= STEP_KEY_BYTES {
                self.next = Bytes::copy_from_slice(key);
                return ControlFlow::Break(());
            }
            if entity != self.entity {
                if self.revisits() {
                    return ControlFlow::Break(());
                }
                (self.entity, self.kept, self.excess) = (entity, (0, 0), None);
            }
            match value.map(|value| self.visit(key, value, clock, &mut trim)) {
                Some(Ok(true)) => key_bytes += key.len(),
                Some(Err(error)) => {
                    result = Err(error);
                    return ControlFlow::Break(());
                }
                _ => {}
            }
            ControlFlow::Continue(())
        })?;
        if self.is_finished() {
            self.revisits();
        }

        result.map(|()| trim)
    }

    /// After an entity's last row, returns to its first one if it is too large. Its newest row always stays.
    fn revisits(&mut self) -> bool {
        let (bytes, newest) = self.kept;
        let is_too_large = self.excess.is_none() && bytes > self.limits.entity_bytes;
        if is_too_large {
            self.excess = Some(bytes - (self.limits.entity_bytes / 4 * 3).max(newest));
            self.next = row::start(&self.entity);
        }
        is_too_large
    }

    /// Returns whether the row goes.
    fn visit(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        clock: &ShardClock,
        trim: &mut HistoryTrim,
    ) -> Result<bool, StateError> {
        let (times, bytes) = (
            row::decode_start::<Times>(key, value)?,
            (key.len() + value.len()) as u64,
        );
        let written_ms = clock.when_due(&self.entity, times.shard_ms);
        let is_expired = clock.at(&self.entity).saturating_sub(times.shard_ms) >= self.limits.age_ms;
        if is_expired || written_ms < self.limits.cut_ms {
            trim.is_shortened |= !is_expired;
            trim.since_ms = trim.since_ms.max(times.wall_ms + 1);
        } else if let Some(excess) = self.excess.as_mut().filter(|excess| **excess > 0) {
            *excess = excess.saturating_sub(bytes);
        } else {
            self.kept = (self.kept.0 + bytes, bytes);
            self.oldest_ms = self.oldest_ms.min(written_ms);
            self.unsampled += if self.excess.is_none() { bytes } else { 0 };
            if self.unsampled > self.limits.sample_bytes {
                self.sample.rows.push((written_ms, std::mem::take(&mut self.unsampled)));
            }
            return Ok(false);
        }
        trim.rows.push(key.clone());
        trim.bytes += bytes;
        Ok(true)
    }
}
