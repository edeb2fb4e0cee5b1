//! Hosts with several lanes. Each lane is a machine here, and those of one host start, crash and are cut off together.
use super::{HOUSEKEEPING, World};
use crate::check::{Property, Violation};
use crate::fault::Fault;
use crate::network::Place;
use isx_protocol::lanes::HostLanes;
use isx_protocol::op::Goal;
use isx_state::time::Span;

/// Unit: turns of housekeeping.
const SCATTER_EVERY: u64 = 3;

impl World {
    /// The machines of all lanes of a machine's host, in order.
    pub(super) fn siblings(&self, machine: usize) -> impl Iterator<Item = usize> + use<> {
        let hosts = self.machines.len() / self.lanes as usize;
        (machine % hosts..self.machines.len()).step_by(hosts)
    }

    pub(super) fn start_host(&mut self, machine: usize) -> Result<(), Violation> {
        // No lane runs without the others.
        match self.siblings(machine).any(|lane| self.machines[lane].held_down > 0) {
            true => Ok(()),
            false => self.siblings(machine).try_for_each(|lane| self.start(lane)),
        }
    }

    /// Does what a host's driver does: it tells lane 0 of the lanes, and starts and stops them as that lane's map says.
    pub(super) fn tend_lanes(&mut self) -> Result<(), Violation> {
        if self.lanes == 1 {
            return Ok(());
        }
        for host in 0..self.stage.nodes.len() {
            let lanes = self.lanes_of(host);
            let Some(process) = &mut self.machines[host].process else {
                continue;
            };
            process.node.set_lanes(lanes);
            for lane in self.siblings(host).skip(1) {
                let map = self.machines[host].process.as_ref().map(|process| process.node.map());
                let known = map.and_then(|map| map.nodes.get(&self.machines[lane].id));
                match known.map(|known| known.membership.is_member()) {
                    Some(true) if self.machines[lane].boot == 0 => {
                        self.machines[lane].is_member = true;
                        self.start(lane)?;
                    }
                    Some(false) => {
                        self.judge_removed_lane(lane)?;
                        self.machines[lane].is_member = false;
                        self.crash_lane(lane, false);
                    }
                    _ => {}
                }
            }
        }
        self.scatter();
        Ok(())
    }

    /// S12 REPL: a host deletes the files of a lane that has left, so no shard may count on it.
    fn judge_removed_lane(&self, lane: usize) -> Result<(), Violation> {
        let id = self.machines[lane].id;
        let mut shards = self.judges.cover.shards();
        match shards.find(|shard| shard.replica_on(id).is_some_and(|replica| replica.role.votes())) {
            Some(shard) => Err(Violation::new(
                Property::Repl,
                format!("{id} is removed, and is a voter of {shard:?}"),
            )),
            None => Ok(()),
        }
    }

    /// Load alone moves a shard only every ten seconds, so most faults would meet empty lanes.
    fn scatter(&mut self) {
        let turn = self.schedule.now().0 / HOUSEKEEPING.0;
        let is_due = self.plan.scatters && !self.is_healed && turn.is_multiple_of(SCATTER_EVERY);
        if let Some(leader) = self.directory_leader().filter(|_| is_due) {
            for service in self.services.clone() {
                let (bytes, leaders, load) = (false, false, true);
                self.start_op(
                    leader,
                    Goal::Scatter {
                        service,
                        bytes,
                        leaders,
                        load,
                    },
                );
            }
        }
    }

    /// L3 DONE: a scatter ends, although other operations move the same shards.
    pub(super) fn await_scatters(&mut self) -> Result<(), Violation> {
        self.run_until(Property::CatchUp, Span::secs(60), |world| {
            let leader = world.directory_leader().filter(|_| world.plan.scatters)?;
            let lines = world.machines[leader].process.as_ref()?.node.undertakings();
            lines.into_iter().find(|line| line.contains("is running: scatter"))
        })
    }

    /// Counts a fault if its host has a replica outside lane 0.
    pub(super) fn count_lane_fault(&mut self, kind: Fault, machine: usize) {
        let mut lanes = self.siblings(machine).skip(1);
        if lanes.any(|lane| self.holds_replicas(lane)) {
            *self.counts.lane_faults.entry(kind).or_default() += 1;
        }
    }

    pub(super) fn holds_replicas(&self, machine: usize) -> bool {
        let id = self.machines[machine].id;
        self.judges.cover.shards().any(|shard| shard.replica_on(id).is_some())
    }

    /// Until the faults end, a lane with two replicas counts as busy.
    fn lanes_of(&self, host: usize) -> HostLanes {
        let shrinks = self.shrinks_at.is_some_and(|at| self.schedule.now() > at);
        let share = |lane: usize| match &self.machines[lane].process {
            Some(process) if !self.is_healed => (process.node.replicas().count() as u32 * 400).min(1000),
            _ => 300,
        };
        let lanes = self.siblings(host).take(self.lanes as usize - usize::from(shrinks));
        HostLanes {
            utilization: lanes.map(share).collect(),
            lost: self
                .siblings(host)
                .filter(|&lane| self.is_lost(lane))
                .map(|lane| self.machines[lane].id)
                .collect(),
        }
    }

    /// A fault of the disk or the wall clock meets all lanes. One of the processor meets all or one.
    pub(super) fn inflict_on_siblings(&mut self, kind: Fault, machine: usize, length: Span) {
        let is_shared = match kind {
            Fault::SlowDisk | Fault::StalledDisk | Fault::FullDisk | Fault::WallClock => true,
            Fault::Pause | Fault::SlowNode => self.lanes > 1 && self.fault_rng.bool(),
            _ => false,
        };
        for lane in self.siblings(machine).filter(|&lane| is_shared && lane != machine) {
            self.inflict(kind, lane, length);
        }
    }

    /// Widens cuts to all lanes at both ends. Nothing is cut within a host.
    pub(super) fn between_hosts(&self, cuts: Vec<(Place, Place)>) -> Vec<(Place, Place)> {
        if self.lanes == 1 {
            return cuts;
        }
        let ends = |place: Place| match place < self.machines.len() {
            true => Vec::from_iter(self.siblings(place)),
            false => vec![place],
        };
        let mut all = Vec::new();
        for (from, to) in cuts
            .into_iter()
            .map(|(from, to)| (ends(from), ends(to)))
            .filter(|(from, to)| from != to)
        {
            all.extend(from.iter().flat_map(|&from| to.iter().map(move |&to| (from, to))));
        }
        all
    }

    pub(super) fn count_lanes(&self) -> [usize; 3] {
        let replicas = self.judges.cover.shards().flat_map(|shard| &shard.replicas);
        let left = self
            .machines
            .iter()
            .filter(|machine| !machine.is_member && machine.boot > 0);
        [
            replicas.filter(|replica| replica.node.lane() > 0).count(),
            left.count(),
            self.counts.lost_lanes,
        ]
    }
}
