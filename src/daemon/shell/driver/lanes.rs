//! What a driver does as one of several lanes.
use std::collections::VecDeque;

use super::Driver;
use super::serving::Asker;
use isx_core::shares::Held;
use isx_protocol::shard_map::ShardMap;
use isx_state::time::Time;

/// Utilization is measured over this many intervals of two seconds.
const INTERVALS: usize = 5;

#[derive(Default)]
pub(super) struct LaneWatch {
    /// Points in time, each with how long the thread had been busy by then. Unit: ns.
    busy: VecDeque<(Time, u64)>,
    /// The map's count of changes when this lane last published its shards.
    published: u64,
}

impl Driver {
    pub(in crate::shell) fn map(&self) -> &ShardMap {
        self.node.map()
    }

    #[cfg(test)]
    pub(in crate::shell) fn lanes(&self) -> &crate::shell::lanes::Lanes {
        &self.shared.lanes
    }

    /// Time spent waiting for a CPU counts, because requests queue up meanwhile.
    pub(super) fn measure_utilization(&mut self, now: Time, cpu_us: u64) {
        let (samples, busy_ns) = (&mut self.lane.busy, self.strain.busy_ns().unwrap_or(cpu_us * 1_000));
        samples.push_back((now, busy_ns));
        // The start is left out: it is no load that another lane could take.
        if samples.len() > INTERVALS + 1 {
            samples.pop_front();
            let (then, before) = samples[0];
            let share = busy_ns.saturating_sub(before) / (now.since(then).0 / 1_000).max(1);
            self.shared
                .lanes
                .set_utilization(self.shared.node.lane(), share.min(1_000) as u32);
        }
    }

    /// Tells the host which shards this lane holds, and tells lane 0 of its host.
    pub(super) fn update_host(&mut self) {
        let (lanes, map) = (&self.shared.lanes, self.node.map());
        if lanes.threads() > 1 {
            let mut held = self
                .node
                .replicas()
                .filter(|replica| replica.is_initialized())
                .peekable();
            lanes.set_progress(self.shared.node, map, held.peek().is_some());
            if std::mem::replace(&mut self.lane.published, map.changes()) != map.changes() {
                lanes.learn_shards(held.map(|replica| &replica.shard));
            }
        }
        if self.shared.node.lane() == 0 {
            self.node.set_lanes(lanes.report());
        }
    }

    /// Returns all that this lane holds of the host's accounts, because the other lanes go on.
    pub(super) fn leave_host(&mut self) {
        if self.shared.node.lane() == 0 {
            return;
        }
        self.shared.lanes.set_files_lost(self.shared.node.lane(), false);
        for session in Vec::from_iter(self.sessions.keys().copied()) {
            self.closed(session);
        }
        for (account, bytes) in std::mem::take(&mut self.gone).into_values() {
            account.give(Held::RequestBytes, bytes);
        }
        self.sweep_handed_on(Time(u64::MAX));
        for ask in self.queue.take_all() {
            if let Asker::Peer { account, .. } = ask.from {
                account.give(Held::Requests, 1);
                account.give(Held::RequestBytes, ask.bytes);
            }
        }
    }
}
