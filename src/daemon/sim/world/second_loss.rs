//! A second machine is lost before the first is replaced. Shards that keep a majority serve, and the nodes report the others.
use super::World;
use super::ending::BACK;
use super::quorum::has_majority_without;
use crate::check::{Property, Violation, replicas, scan_error};
use crate::client::Mode;
use crate::fault::Fault;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::request::Request;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::waits::{Object, WaitCode};
use isx_state::time::Span;

impl World {
    /// Returns false if no machine was lost yet, so that the run ends as usual.
    pub(super) fn lose_another(&mut self) -> Result<bool, Violation> {
        let Some(first) = self.lost else { return Ok(false) };
        self.run_to(self.schedule.now() + Span::secs(2))?;
        let second = (first.machine + self.fault_rng.usize(1..self.machines.len())) % self.machines.len();
        self.crash(second, true);
        self.machines[second].held_down += 1;
        self.counts.took_effect(Fault::Wipe);
        self.run_to(self.schedule.now() + Span::secs(3))?;
        for client in 0..self.janitor {
            self.tell(client, Mode::Quiet);
        }
        let dead = [first.machine, second].map(|machine| self.machines[machine].id);
        for shard in Vec::from_iter(self.judges.cover.shards().cloned()) {
            let serves = has_majority_without(&shard, &dead);
            self.run_until(Property::Why, BACK, |world| world.misreports(&shard, serves))?;
            self.counts.stopped_shards += u64::from(!serves);
            let patience = if serves { BACK } else { Span::millis(500) };
            if shard.id != DIRECTORY_SHARD && self.answers_within(&shard, patience)? != serves {
                let text = format!(
                    "without {dead:?}, {shard:?} answers {:?}\n{}",
                    self.looked.1,
                    self.describe()
                );
                return Err(Violation::new(Property::Core, text));
            }
        }
        Ok(true)
    }

    fn answers_within(&mut self, shard: &ShardDescriptor, patience: Span) -> Result<bool, Violation> {
        let (service, key) = shard.range.start.parts();
        let get = Request::Get {
            service: service.to_owned(),
            key: format!("{}!", key.unwrap_or_default()),
        };
        Ok(self.look_until(&get, self.schedule.now() + patience)?.is_some())
    }

    /// Accepts a violation of L1 BACK only if some shard has no sound current copy, and every other shard answers.
    pub(super) fn excuse_damaged_shards(&mut self, violation: Violation) -> Result<(), Violation> {
        let shards = self.judges.cover.shards().cloned();
        let (damaged, others): (Vec<_>, Vec<_>) = shards.partition(|shard| self.is_only_current_copy_damaged(shard));
        if violation.property != Property::Back || damaged.is_empty() {
            return Err(violation);
        }
        self.counts.stopped_shards += damaged.len() as u64;
        for shard in others.iter().filter(|shard| shard.id != DIRECTORY_SHARD) {
            if !self.answers_within(shard, BACK)? {
                let text = format!("{} has a sound copy and does not answer\n{}", shard.id, self.describe());
                return Err(Violation::new(Property::Back, text));
            }
        }
        Ok(())
    }

    /// The exception to L1 BACK that docs/reference/guarantees.md lists under "Two faults at once". An operator has left a shard with two replicas.
    /// One has damaged rows, and its log no longer has the entries that the other lacks, so no sound copy of those writes exists.
    fn is_only_current_copy_damaged(&self, shard: &ShardDescriptor) -> bool {
        if !self.stage.rots || !self.plan.has_operators || self.lost.is_some() {
            return false;
        }
        let mut copies = Vec::new();
        let holders = self.living().filter(|machine| shard.replica_on(machine.id).is_some());
        for process in holders.flat_map(|machine| &machine.process) {
            let mut own = process.node.replicas().filter(|replica| replica.shard.id == shard.id);
            let has_side_rows = own.any(|replica| replica.extension.has_side_rows());
            let is_damaged = scan_error(&process.store, shard, has_side_rows).is_some();
            replicas(&process.node, |replica| {
                if replica.shard.id == shard.id {
                    copies.push((is_damaged, replica.first_index, replica.last_index));
                }
            });
        }
        copies.sort_unstable();
        shard.replicas.len() == 2 && matches!(copies[..], [(false, _, last), (true, first, _)] if last + 1 < first)
    }

    /// A running replica that reports a lost quorum for a shard that has one, or fails to report it for one that has not.
    fn misreports(&self, shard: &ShardDescriptor, has_quorum: bool) -> Option<String> {
        let mut holders = self.living().filter(|machine| shard.replica_on(machine.id).is_some());
        holders.find_map(|machine| {
            let reasons = machine.process.as_ref()?.node.reasons();
            let mut reasons = reasons.all().iter();
            let reports =
                reasons.any(|reason| reason.code == WaitCode::NoQuorum && reason.of == Object::Shard(shard.id));
            (reports == has_quorum).then(|| {
                format!(
                    "{} has a quorum: {has_quorum}, and {} says otherwise",
                    shard.id, machine.id
                )
            })
        })
    }
}
