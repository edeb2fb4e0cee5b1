//! `Fault::DamagedTail`, and the operator who ends a recovery that waits for a dead voter.
use std::collections::BTreeMap;

use super::ending::BACK;
use super::quorum::has_majority_without;
use super::trouble::Relief;
use super::{Event, World};
use crate::check::{Property, Violation};
use crate::fault::Fault;
use isx_state::local::{AcceptedLoss, LocalRow};
use isx_state::stored::LogSeq;
use isx_state::time::Span;

#[derive(Debug, Default)]
pub(super) struct Tails {
    /// How far each machine's log was synced when any node last began a checkpoint. Peers refuse a shorter log, and `Fault::Wipe` covers
    /// refused nodes.
    witnessed: BTreeMap<usize, LogSeq>,
    /// The machine that was damaged last. A second damage before it has recovered could hit the last sound copy of a write.
    victim: Option<usize>,
    /// The operator runs `isxd accept-loss` before each start.
    pub(super) is_loss_accepted: bool,
}

impl World {
    pub(super) fn begin_tail_damage(&mut self, victim: usize, laggard: usize, lag: Span) {
        if self.living().all(|machine| machine.process.is_some())
            && self.recovering().is_empty()
            && !self.is_lost(victim)
        {
            self.crash(laggard, false);
            self.schedule
                .after(lag, Event::Relief(Relief::DamageTail { victim, laggard }));
        }
    }

    pub(super) fn damage_tail(&mut self, victim: usize, laggard: usize) {
        let is_sound = |machine: usize| {
            self.machines[machine]
                .process
                .as_ref()
                .is_some_and(|process| !process.node.is_recovering())
        };
        let id = self.machines[victim].id;
        let has_copies = self
            .judges
            .cover
            .shards()
            .all(|shard| has_majority_without(shard, &[id]));
        let has_recovered = self.tails.victim.is_none_or(|last| last == laggard || is_sound(last));
        if self.is_healed || self.is_lost(victim) || !is_sound(victim) || !has_copies || !has_recovered {
            return self.schedule.after(Span(0), Event::Start { machine: laggard });
        }
        if let Some(process) = &mut self.machines[victim].process {
            process.log_writing.clear();
        }
        // A connection ends with its process, but simulated frames outlive it.
        self.schedule.leap(
            Span(0),
            |event| !matches!(event, Event::Frame { from, .. } if *from == victim),
        );
        for machine in 0..self.machines.len() {
            self.crash(machine, true);
            let down = if [victim, laggard].contains(&machine) {
                10..300
            } else {
                300..2_500
            };
            let down = Span::millis(self.fault_rng.u64(down));
            self.schedule.after(down, Event::Start { machine });
        }
        self.damage_log(victim);
    }

    /// Returns false if a checkpoint proves that the last record was synced: the node would not start, or would be refused.
    pub(super) fn damage_log(&mut self, victim: usize) -> bool {
        let witnessed = self.tails.witnessed.get(&victim).copied().unwrap_or_default();
        let chance = self.disk_chance();
        let machine = &self.machines[victim];
        let is_damaged = machine.media.damage_tail(chance, witnessed);
        if is_damaged {
            self.tails.victim = Some(victim);
            self.judges.log.damaged(machine.id);
            self.counts.took_effect(Fault::DamagedTail);
            self.trace.line(self.schedule.now(), || {
                format!("{} has a damaged last log record", machine.id)
            });
        }
        is_damaged
    }

    pub(super) fn witness_logs(&mut self) {
        let machines = self.machines.iter().enumerate();
        let synced = machines.filter_map(|(number, machine)| Some((number, machine.process.as_ref()?.persisted)));
        self.tails.witnessed.extend(synced);
    }

    /// Running machines whose log may be incomplete.
    pub(super) fn recovering(&self) -> Vec<usize> {
        let is_recovering = |machine: &usize| {
            self.machines[*machine]
                .process
                .as_ref()
                .is_some_and(|process| process.node.is_recovering())
        };
        (0..self.machines.len())
            .filter(|machine| !self.is_lost(*machine))
            .filter(is_recovering)
            .collect()
    }

    /// A recovery may outlast all faults only because it waits for the lost node, and it must say so. The operator then ends the wait.
    pub(super) fn end_waits_for_lost(&mut self) -> Result<(), Violation> {
        let Some(loss) = self.lost else { return Ok(()) };
        let waits = format!("must hear from {} before", self.machines[loss.machine].id);
        self.run_to(self.schedule.now() + Span::millis(10))?;
        self.run_until(Property::Back, BACK, |world| {
            let processes = world
                .recovering()
                .into_iter()
                .flat_map(|machine| &world.machines[machine].process);
            let mut findings = processes.flat_map(|process| process.node.recovery_findings());
            findings.find(|finding| finding.starts_with("LOG_RECOVERING") && !finding.contains(&waits))
        })?;
        if !self.recovering().is_empty() {
            // The node has to store whom it waits for.
            self.run_to(self.schedule.now() + Span::secs(2))?;
            self.counts.accepted_losses += self.recovering().len() as u64;
            self.accept_losses();
            if self.stage.rots {
                self.wait_until_voters_are_named()?;
            }
        }
        Ok(())
    }

    /// If rot has hit the record of the missing voters, the node spends ten seconds on finding them again. L1 BACK counts from then.
    fn wait_until_voters_are_named(&mut self) -> Result<(), Violation> {
        self.run_to(self.schedule.now() + Span::millis(1))?;
        self.run_until(Property::Back, Span::secs(12), |world| {
            let mut processes = world.living().flat_map(|machine| &machine.process);
            let is_unnamed = |accepted: AcceptedLoss| accepted.missing.is_none();
            processes
                .any(|process| {
                    AcceptedLoss::load(&process.store)
                        .ok()
                        .flatten()
                        .is_some_and(is_unnamed)
                })
                .then(|| "a node has not named the voters that it gave up".to_owned())
        })
    }

    /// The operator gives up on the nodes that are down, and restarts those that wait for them.
    pub(super) fn accept_losses(&mut self) {
        self.tails.is_loss_accepted = true;
        for machine in self.recovering() {
            self.crash(machine, false);
            self.schedule.after(Span(0), Event::Start { machine });
        }
    }
}
