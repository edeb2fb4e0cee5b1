//! Reads the figures of single shards from the counters of a node's status.
use std::collections::BTreeMap;

use crate::id::ShardId;
use crate::lanes::{LaneState, LaneStatus};
use crate::level::{self, NodeLevels, RECOUNTING};
use crate::reclaim;
use crate::request::{NodeStatus, ReplicaStatus};

/// An index over one status. There can be several counters for each replica, so a search for each shard would be quadratic.
#[derive(Debug)]
pub struct ShardCounters {
    levels: NodeLevels,
    by_shard: BTreeMap<ShardId, Figures>,
    lanes: BTreeMap<ShardId, u32>,
    has_lost_lane: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Figures {
    is_recounting: bool,
    deleted_entities: u64,
    deleted_bytes: u64,
}

impl ShardCounters {
    pub fn of(status: &NodeStatus) -> Self {
        let mut by_shard = BTreeMap::<_, Figures>::new();
        for (name, value) in &status.counters {
            if let Some(Ok(shard)) = name.strip_prefix(RECOUNTING).map(str::parse) {
                by_shard.entry(shard).or_default().is_recounting = true;
            } else if let Some((shard, unit)) = name
                .strip_prefix(reclaim::COUNTER)
                .and_then(|rest| rest.split_once('.'))
                && let Ok(shard) = shard.parse()
            {
                match unit {
                    "entities" => by_shard.entry(shard).or_default().deleted_entities = *value,
                    "bytes" => by_shard.entry(shard).or_default().deleted_bytes = *value,
                    _ => {}
                }
            }
        }
        let levels = NodeLevels::of(status);
        Self {
            levels,
            by_shard,
            lanes: LaneStatus::by_shard(status),
            has_lost_lane: LaneStatus::all_of(status)
                .iter()
                .any(|lane| lane.state == LaneState::Lost),
        }
    }

    /// Whether a replica that the status lacks may be gone with the files of a lane.
    pub fn has_lost_lane(&self) -> bool {
        self.has_lost_lane
    }

    /// The lane that holds the node's replica of a shard.
    pub fn lane(&self, shard: ShardId) -> u32 {
        self.lanes.get(&shard).copied().unwrap_or(0)
    }

    /// See [`level::is_estimate`].
    pub fn is_estimate(&self, replica: &ReplicaStatus) -> bool {
        let is_uncounted = self.levels.shards < level::EXACT_TOTALS && level::may_have_been_split(&replica.shard);
        is_uncounted || self.figures(replica.shard.id).is_recounting
    }

    /// See [`reclaim::deleted`].
    pub fn deleted(&self, shard: ShardId) -> Option<(u64, u64)> {
        let figures = self.figures(shard);
        (self.levels.active >= level::RECLAIMING).then_some((figures.deleted_entities, figures.deleted_bytes))
    }

    fn figures(&self, shard: ShardId) -> Figures {
        self.by_shard.get(&shard).copied().unwrap_or_default()
    }
}
