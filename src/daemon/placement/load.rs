//! Which differences in load are worth a move. Load is sampled, so each test has a margin for noise.
use std::collections::BTreeMap;

use super::draft::{Draft, NONE};
use isx_protocol::id::DIRECTORY_SHARD;

/// A smaller difference between nodes is ignored: operators' commands and background work cause as much. Unit: requests per second.
const LOAD_FLOOR: u64 = 100;
/// A hot shard is this many times as busy as any shard that fits a node's share.
const HOT_FACTOR: u64 = 3;

/// The load above which a node is overloaded.
#[derive(Debug, Clone, Copy)]
pub(super) struct LoadLimit {
    /// Of the nodes that may lead. Unit: requests per second.
    pub mean: u64,
    limit: u64,
}

impl LoadLimit {
    pub fn for_transfers(draft: &Draft<'_>) -> Self {
        Self::new(draft, 4)
    }

    /// Higher than the limit for transfers, which copy no data.
    pub fn for_moves(draft: &Draft<'_>) -> Self {
        Self::new(draft, 6)
    }

    fn new(draft: &Draft<'_>, hysteresis_factor: u64) -> Self {
        let total: u64 = draft.electable().map(|at| draft.node[at as usize].load).sum();
        let mean = total / draft.electable().count().max(1) as u64;
        let percent = u64::from(draft.view.settings.hysteresis_percent) * hysteresis_factor;
        let limit = mean + (mean.saturating_mul(percent) / 100).max(LOAD_FLOOR);
        Self { mean, limit }
    }

    pub fn is_exceeded_by(self, load: u64) -> bool {
        load > self.limit
    }

    /// Whether an overloaded node clearly gains by giving the load `there` to another node and taking `back` from it.
    pub fn is_relief(self, (giver, taker): (u64, u64), (there, back): (u64, u64)) -> bool {
        self.is_exceeded_by(giver) && there > back * 2 && giver - giver / 8 > taker + (there - back) * 5 / 4
    }
}

/// Shards that alone exceed a node's share of the load, by leader. There are none if the other shards are about as busy, or so
/// quiet that it does not matter which node leads them.
pub(super) fn hot_shards(draft: &Draft<'_>, limit: LoadLimit) -> BTreeMap<u32, usize> {
    let shards = || {
        draft
            .view
            .shards
            .iter()
            .enumerate()
            .filter(|(_, shard)| shard.id != DIRECTORY_SHARD)
    };
    let others = shards().map(|(_, shard)| shard.load).filter(|&load| load <= limit.mean);
    let (sum, most) = others.fold((0, 0), |(sum, most), load| (sum + load, load.max(most)));
    if sum < LOAD_FLOOR.max(limit.mean / 4) {
        return BTreeMap::new();
    }
    let threshold = limit.mean.max(most * HOT_FACTOR).max(LOAD_FLOOR);
    let hot = shards().filter(|&(at, shard)| shard.load > threshold && draft.lead[at] != NONE);
    hot.map(|(at, _)| (draft.lead[at], at)).collect()
}
