//! Half-broken machines and long ways: how they begin and end. What is served meanwhile is for L4 SERVE to judge (`check/serve.rs`).
use std::collections::BTreeMap;

use super::{Event, FREE_BYTES, World};
use crate::check::{Judged, Property, SickReport, Violation, judge_findings};
use crate::client::{Mode, Served};
use crate::fault::Sickness;
use crate::network::Weather;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_state::limits::DISK_RESERVE_BYTES;
use isx_state::time::{Span, Time};

/// What is half broken in this run.
#[derive(Debug, Default)]
pub(super) struct Sick {
    /// Since when.
    since: Option<Time>,
    /// Which machines, where it is not all.
    pub machines: Vec<usize>,
    /// Elections won before the cluster had had time to adapt.
    pub elections: u64,
    pub report: SickReport,
}

/// The cluster runs this long before.
const BEGINS_AFTER: Span = Span::secs(6);

impl World {
    /// Puts the plan's sickness into the schedule.
    pub(super) fn await_sickness(&mut self, span: Span) {
        let Some(sickness) = self.plan.sick else { return };
        let answer = sickness.answers_within();
        let patience = Span(sickness.bounds()[1][1].0 + Span::secs(10).0);
        self.clients
            .iter_mut()
            .for_each(|client| client.be_patient(answer, patience));
        self.schedule.after(BEGINS_AFTER, Event::FallSick);
        if matches!(sickness, Sickness::NearlyFull { .. }) {
            self.schedule.after(Span(span.0 / 3 * 2), Event::GetRoom);
        }
    }

    pub(super) fn fall_sick(&mut self) {
        let now = self.schedule.now();
        let Some(sickness) = self.plan.sick else { return };
        self.plan.aimed = 1_000;
        let victim = self.choose_victim();
        self.sick.since = Some(now);
        self.schedule.after(sickness.settles_in(), Event::Settled);
        let id = self.machines[victim].id;
        self.trace.line(now, || format!("--- {sickness:?}, {id}"));
        match sickness {
            Sickness::Far { way, loss, held_up } => self.network.set_weather(Weather::far(way, loss, held_up)),
            Sickness::SlowDisk { sync, everywhere } => {
                for (number, machine) in self.machines.iter_mut().enumerate() {
                    if everywhere || number == victim {
                        machine.disk.sync_min = Span(sync.0 - sync.0 / 8);
                        machine.disk.sync_max = sync;
                    }
                }
                self.sick.machines.extend((!everywhere).then_some(victim));
            }
            Sickness::NearlyFull { machines } => {
                let count = self.machines.len();
                for number in (victim..victim + machines).map(|number| number % count) {
                    self.machines[number].free_bytes = DISK_RESERVE_BYTES / 2;
                    self.tell_space(number);
                    self.sick.machines.push(number);
                }
            }
        }
    }

    pub(super) fn get_room(&mut self) -> Result<(), Violation> {
        for machine in self.sick.machines.clone() {
            // If another node can take them, copies have left by now. The directory has one on each of up to five nodes.
            let process = self.machines[machine].process.as_ref();
            let left = process.map_or(0, |process| {
                let copies = process.node.replicas();
                copies.filter(|copy| copy.shard.id != DIRECTORY_SHARD).count()
            });
            if left > 0 && self.machines.len() >= 3 + self.sick.machines.len() {
                let text = format!("{left} copies are still on a full disk\n{}", self.describe());
                return Err(Violation::new(Property::Serve, text));
            }
            self.machines[machine].free_bytes = FREE_BYTES;
            self.tell_space(machine);
        }
        Ok(())
    }

    /// Everything is read twice a second meanwhile: those who write wait for their writes, and would hardly read.
    pub(super) fn keep_reading(&mut self) {
        let reader = self.janitor + 1;
        if self.sick.since.is_none() || self.is_healed || !self.clients[reader].is_quiet() {
            return;
        }
        let of = |(service, keys): &(String, Vec<String>)| -> Vec<(String, String)> {
            keys.iter().map(|key| (service.clone(), key.clone())).collect()
        };
        let all = self.stage.keys.iter().flat_map(of).collect();
        self.tell(reader, Mode::Read(all));
    }

    /// Where leaderships are, for an error.
    fn led_by(&self) -> BTreeMap<NodeId, usize> {
        let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
        for machine in &self.machines {
            let Some(process) = &machine.process else { continue };
            let count = process.node.replicas().filter(|replica| replica.is_leader()).count();
            led.insert(machine.id, count);
        }
        led
    }

    /// L4 SERVE, of what clients were told since the cluster had time to adapt.
    pub(super) fn judge_sickness(&mut self) -> Result<(), Violation> {
        let (Some(sickness), Some(since)) = (self.plan.sick, self.sick.since) else {
            return Ok(());
        };
        let now = self.schedule.now();
        judge_findings(sickness, &self.sick.machines, &self.machines)?;
        let over = self.clients.iter().flat_map(|client| client.served.iter().cloned());
        let open = self.clients.iter().filter_map(|client| client.under_way(now));
        // An open request fails only if it has already exceeded the bound.
        let open = open.map(|served| Served {
            is_answered: true,
            ..served
        });
        let judged = Judged {
            sickness,
            settled: since + sickness.settles_in(),
            are_moved: self.clients.iter().any(|client| *client.mode() == Mode::Operator),
        };
        let elections = self.counts.elections - self.sick.elections;
        let report = judged.served(over.chain(open)).and_then(|report| {
            judged.elections(elections, self.judges.cover.shards().count())?;
            Ok(SickReport { elections, ..report })
        });
        self.sick.report = report.map_err(|text| {
            let led = self.led_by();
            let text = format!(
                "{sickness:?} since {since}: {text}; leaderships: {led:?}\n{}",
                self.describe()
            );
            Violation::new(Property::Serve, text)
        })?;
        Ok(())
    }
}
