//! Runs the [background scans](crate::replica::cleanup) of the shards that this node leads, one step per tick.
use std::collections::BTreeSet;

use isx_protocol::id::ShardId;
use isx_protocol::reclaim::Retention;

use super::ShardGroup;
use crate::effect::Effects;
use crate::replica::Replica;
use isx_state::rows::{State, StateError};

#[derive(Debug, Default)]
pub(crate) struct Cleanups {
    pub(crate) retention: Retention,
    running: BTreeSet<ShardId>,
    /// The shards take turns, from this one on.
    next: ShardId,
}

impl Cleanups {
    pub(crate) fn learn(&mut self, retention: &Retention) {
        if retention.version > self.retention.version {
            self.retention = retention.clone();
        }
    }
}

impl ShardGroup {
    /// Starts the scans that are due in these shards.
    pub(crate) fn plan_cleanups(&mut self, shards: &BTreeSet<ShardId>) {
        for &shard in shards {
            let history = self.history_bounds(shard);
            self.shards.replicas.get_mut(&shard).map(Replica::plan_entry_removal);
            if let Some(replica) = self.shards.replicas.get_mut(&shard)
                && replica.plan_cleanup(
                    self.cleanups.retention.of(replica.shard.range.service()),
                    history,
                    self.clock.now,
                )
            {
                self.cleanups.running.insert(shard);
            }
        }
    }

    pub(crate) fn clean_up(&mut self, state: &dyn State, effects: &mut Effects) {
        let Cleanups { running, next, .. } = &mut self.cleanups;
        let Some(&shard) = running.range(*next..).next().or(running.first()) else {
            return;
        };
        running.remove(&shard);
        *next = ShardId(shard.0 + 1);
        let history = self.history_bounds(shard);
        let Cleanups { retention, running, .. } = &mut self.cleanups;
        let Some(replica) = self.shards.replicas.get_mut(&shard) else {
            return;
        };
        let retention_ms = retention.of(replica.shard.range.service());
        if !replica.plan_cleanup(retention_ms, history, self.clock.now) {
            return;
        }
        match replica.clean_up(retention_ms, self.clock, state) {
            Ok(()) => running.extend(replica.is_cleaning_up().then_some(shard)),
            Err(StateError::Checksum { key }) => self.row_damaged(shard, &key, effects),
            // A request for that row reports it.
            Err(StateError::Malformed(_)) => self.counters.add("cleanups_failed", 1),
            Err(error) => self.halt(format!("scanning {shard}: {error}"), effects),
        }
        self.touch(shard);
    }
}
