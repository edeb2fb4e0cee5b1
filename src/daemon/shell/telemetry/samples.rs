//! A random sample of the requests of the last hour, from which busy shards and entities are estimated.
//!
//! A request that is not drawn costs an addition and a comparison. Memory is bounded whatever the rate: a slot that fills up drops half
//! of its samples, and draws half as often from then on.
use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::BytesMut;
use isx_protocol::id::ShardId;
use isx_protocol::inspection::{
    SAMPLES_KEPT_S, SLOT_S, ShardTraffic, TRAFFIC_ENTITIES_MAX, TRAFFIC_SHARDS_MAX, Traffic, Usage,
};
use isx_protocol::key::Position;
use isx_state::time::{Span, Time};

const SLOT: Span = Span::secs(SLOT_S as u64);
/// In a slot of the last minute. Unit: samples.
const FRESH_MAX: usize = 1_024;
/// Slots that keep all their samples.
const FRESH_SLOTS: usize = 7;
/// The keys of an older slot, each with [`SAMPLE_BYTES`] more. Unit: bytes.
const OLD_BYTES_MAX: usize = 8 << 10;
/// One block for the keys of new samples. Unit: bytes.
const KEYS_BYTES: usize = 16 << 10;
const SAMPLE_BYTES: usize = size_of::<Sample>() + 16;

/// One request.
pub(in crate::shell) struct Sample {
    pub(in crate::shell) position: Position,
    /// Its position is where a range of keys begins, and no entity.
    pub(in crate::shell) is_range: bool,
    pub(in crate::shell) is_write: bool,
    pub(in crate::shell) bytes: u32,
    pub(in crate::shell) took_us: u32,
}

impl Sample {
    fn keep_in(&mut self, keys: &mut BytesMut) {
        keys.extend_from_slice(&self.position.0);
        self.position = Position(keys.split().freeze());
    }
}

struct Slot {
    began: Time,
    requests: u64,
    samples: Vec<Sample>,
}

impl Slot {
    /// Lets go of the blocks that also hold the keys of dropped samples.
    fn pack_keys(&mut self) {
        let mut keys = BytesMut::with_capacity(self.samples.iter().map(|sample| sample.position.0.len()).sum());
        self.samples.iter_mut().for_each(|sample| sample.keep_in(&mut keys));
    }
}

/// The samples of one node.
pub(in crate::shell) struct Samples {
    started: Time,
    /// Oldest first; the last one is being filled.
    slots: VecDeque<Slot>,
    /// One in so many requests is drawn, at random distances: a load that goes round its keys must not hide any.
    stride: u32,
    skip: u32,
    /// Requests since the last one that was drawn.
    counted: u64,
    /// Room for the next samples' keys. Kept in their own allocations, they would pin the allocator's pages that all requests use.
    keys: BytesMut,
    rng: fastrand::Rng,
}

impl Samples {
    pub(in crate::shell) fn new(now: Time, seed: u64) -> Self {
        Self {
            started: now,
            slots: VecDeque::new(),
            stride: 1,
            skip: 0,
            counted: 0,
            keys: BytesMut::new(),
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// Counts a request, and says whether it is to be added.
    pub(in crate::shell) fn draws(&mut self) -> bool {
        self.counted += 1;
        self.counted > u64::from(self.skip)
    }

    /// Adds the request that was drawn.
    pub(in crate::shell) fn add(&mut self, mut sample: Sample, now: Time) {
        self.turn(now);
        if self.keys.capacity() < sample.position.0.len() {
            self.keys = BytesMut::with_capacity(KEYS_BYTES);
        }
        sample.keep_in(&mut self.keys);
        let slot = self.slots.back_mut().expect("a turn leaves one");
        slot.requests += std::mem::take(&mut self.counted);
        slot.samples.push(sample);
        if slot.samples.len() >= FRESH_MAX {
            slot.samples.retain(|_| self.rng.bool());
            slot.pack_keys();
            self.stride = self.stride.saturating_mul(2);
        }
        self.skip = self.rng.u32(..=(self.stride - 1).saturating_mul(2));
    }

    /// Begins a new slot when that is due. Call it now and then: after a burst no request may be drawn for long.
    pub(in crate::shell) fn turn(&mut self, now: Time) {
        if let Some(last) = self.slots.back_mut() {
            if now < last.began + SLOT {
                return;
            }
            // The request that is being added belongs to the new slot.
            last.requests += self.counted.saturating_sub(1);
        }
        (self.stride, self.skip, self.counted) = (1, 0, self.counted.min(1));
        self.slots.push_back(Slot {
            began: Time(now.0 - now.since(self.started).0 % SLOT.0),
            requests: 0,
            samples: Vec::new(),
        });
        let kept = Span::secs(SAMPLES_KEPT_S.into());
        while self.slots.pop_front_if(|slot| now.since(slot.began) > kept).is_some() {}
        if let Some(old) = self.slots.iter_mut().nth_back(FRESH_SLOTS) {
            self.rng.shuffle(&mut old.samples);
            let mut bytes = 0;
            old.samples.retain(|sample| {
                bytes += sample.position.0.len() + SAMPLE_BYTES;
                bytes <= OLD_BYTES_MAX
            });
            old.samples.shrink_to_fit();
            old.pack_keys();
        }
    }

    fn within(&self, last: Span, now: Time) -> impl Iterator<Item = &Slot> {
        self.slots
            .iter()
            .filter(move |slot| now.since(slot.began + SLOT) < last)
    }

    /// The p99 of reads, or of writes, over the last two or three slots. Unit: us.
    pub(in crate::shell) fn p99_us(&self, of_writes: bool, now: Time) -> Option<u64> {
        let samples = self.within(Span(2 * SLOT.0), now).flat_map(|slot| &slot.samples);
        let mut took: Vec<u32> = samples
            .filter(|sample| sample.is_write == of_writes)
            .map(|sample| sample.took_us)
            .collect();
        let at = (took.len() * 99).div_ceil(100).checked_sub(1)?;
        Some((*took.select_nth_unstable(at).1).into())
    }

    /// Estimates the traffic of the slots that reach into the `last` span.
    pub(in crate::shell) fn traffic(
        &self,
        last: Span,
        now: Time,
        shard_of: impl Fn(&Position) -> Option<ShardId>,
    ) -> Traffic {
        let mut shards: BTreeMap<ShardId, ShardTraffic> = BTreeMap::new();
        let mut entities: HashMap<&Position, (u32, Usage)> = HashMap::new();
        let mut span = last.min(now.since(self.started));
        for slot in self.within(last, now) {
            span = span.max(now.since(slot.began));
            let age_s = (now.since(slot.began).as_millis() / 1_000) as u32;
            // Whole numbers that add up to the slot's requests.
            let part = |at: usize| slot.requests * at as u64 / slot.samples.len() as u64;
            for (at, sample) in slot.samples.iter().enumerate() {
                let usage = sample.stands_for(part(at + 1) - part(at));
                if !sample.is_range {
                    let (seen, of_entity) = entities.entry(&sample.position).or_default();
                    *seen += 1;
                    *of_entity += usage;
                }
                let Some(shard) = shard_of(&sample.position) else {
                    continue;
                };
                let (usage_of_shard, slots) = (Usage::default(), Vec::new());
                let known = shards.entry(shard).or_insert(ShardTraffic {
                    shard,
                    usage: usage_of_shard,
                    slots,
                });
                known.usage += usage;
                match known.slots.last_mut().filter(|(age, _)| *age == age_s) {
                    Some((_, requests)) => *requests += usage.requests,
                    None => known.slots.push((age_s, usage.requests)),
                }
            }
        }
        let mut shards: Vec<ShardTraffic> = shards.into_values().collect();
        shards.sort_by_key(|shard| std::cmp::Reverse(shard.usage.requests));
        shards.truncate(TRAFFIC_SHARDS_MAX);
        // One sample says nothing about an entity's rate.
        let repeated = entities.into_iter().filter(|(_, (seen, _))| *seen > 1);
        let mut entities: Vec<(Position, Usage)> = repeated
            .map(|(position, (_, usage))| (position.clone(), usage))
            .collect();
        entities.sort_by(|a, b| (b.1.requests, &a.0).cmp(&(a.1.requests, &b.0)));
        entities.truncate(TRAFFIC_ENTITIES_MAX);
        Traffic {
            span_ms: span.as_millis(),
            shards,
            entities,
        }
    }
}

impl Sample {
    fn stands_for(&self, requests: u64) -> Usage {
        Usage {
            requests,
            writes: requests * u64::from(self.is_write),
            bytes: requests * u64::from(self.bytes),
            took_us: requests * u64::from(self.took_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every `period`-th request is for the hot key, which a fixed stride would always meet, or never.
    fn load(period: u64, per_s: u64, seconds: u64) -> (Samples, Time) {
        let mut samples = Samples::new(Time(0), period);
        for number in 0..per_s * seconds {
            if samples.draws() {
                let is_hot = number % period == 0;
                let position = Position::new(
                    "campaign",
                    &if is_hot { "hot".to_owned() } else { format!("k{number}") },
                );
                let sample = Sample {
                    position,
                    is_range: false,
                    is_write: is_hot,
                    bytes: 10,
                    took_us: if is_hot { 900 } else { 5 },
                };
                samples.add(sample, Time(number * 1_000_000_000 / per_s));
            }
        }
        (samples, Time(0) + Span::secs(seconds))
    }

    fn shard_of(position: &Position) -> Option<ShardId> {
        Some(ShardId(1 + u64::from(position.parts().1? != "hot")))
    }

    #[test]
    fn a_hot_key_is_found_with_its_rate_at_any_rate_and_period() {
        for (period, per_s) in [(2, 50), (4, 50_000), (8, 3_000), (3, 20_000)] {
            let (samples, now) = load(period, per_s, 60);
            let traffic = samples.traffic(Span::secs(60), now, shard_of);
            let [(position, usage)] = &traffic.entities[..] else {
                panic!("{:?}", traffic.entities)
            };
            let share = (usage.requests * period) as f64 / (per_s * 60) as f64;
            assert!(
                position.parts().1 == Some("hot") && (0.85..1.15).contains(&share),
                "{period}: {share}"
            );
            let all: u64 = traffic.shards.iter().map(|shard| shard.usage.requests).sum();
            assert!(
                all.abs_diff(per_s * 60) <= per_s / 10 && traffic.span_ms == 60_000,
                "{all}"
            );
            assert_eq!(
                [true, false].map(|writes| samples.p99_us(writes, now)),
                [Some(900), Some(5)]
            );
        }
    }

    #[test]
    fn hours_take_bounded_memory() {
        let (samples, now) = load(2, 100, 2 * 3_600);
        let kept: usize = samples.slots.iter().map(|slot| slot.samples.len()).sum();
        assert!(
            kept < FRESH_SLOTS * FRESH_MAX + 361 * OLD_BYTES_MAX / SAMPLE_BYTES,
            "{kept}"
        );
        let traffic = samples.traffic(Span::secs(3_600), now, shard_of);
        assert_eq!(
            traffic.shards.iter().map(|shard| shard.usage.requests).sum::<u64>(),
            360_000
        );
    }
}
