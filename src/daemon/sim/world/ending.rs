//! The end of a run: all faults end, then every property is checked. L1 BACK is checked here: each shard serves again within a bound. It
//! breaks if a dead leader is not replaced, or if a merge that was abandoned keeps its shard sealed.
use super::World;
use super::options::{Failure, Options, Report};
use crate::check::{
    Outcome, Property, Record, Violation, Watcher, ailing, half_done, index_entries, judge_hedged, judge_history,
    laggard,
};
use crate::client::{Mode, VISITED};
use crate::fault::Fault;
use crate::trace::Trace;
use isx_state::time::{Span, Time};

/// Longest time from the end of all faults to every shard serving.
pub(super) const BACK: Span = Span::secs(10);
/// By then every shard's copies have been compared with each other again, on a cluster that is well.
const COMPARED: Span = Span::secs(20);
/// Longest time from the end of all faults to every copy that was lost being made again.
const HEALED: Span = Span::secs(120);

/// Runs a seed to its end: faults, then none, then every promise is looked at.
pub fn run(options: &Options) -> Result<Report, Failure> {
    let mut world = World::new(options);
    world.run_whole(options.span).map_err(|violation| Failure {
        seed: options.seed,
        at: world.schedule.now(),
        violation,
    })
}

/// Runs a seed and returns its faults, in order, up to where it fails or panics.
pub fn story(options: &Options) -> Vec<String> {
    let mut world = World::new(options);
    world.trace = Trace::kept();
    _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run_whole(options.span)));
    let mut lines = world.trace.take_lines();
    lines.retain(|line| line.starts_with("---") || line.ends_with(" is down") || line.ends_with(" starts"));
    lines
}

impl World {
    fn run_whole(&mut self, span: Span) -> Result<Report, Violation> {
        if self.plan.breaks_link {
            self.operate_with_broken_link()?;
        }
        if self.backs_up {
            self.back_up_until(Time(0) + span)?;
        }
        if self.collects {
            self.collect_until(Time(0) + span)?;
        }
        while self.schedule.now() < Time(0) + span + self.leapt {
            self.run_to(Time(0) + span + self.leapt)?;
        }
        if self.in_place.is_some() {
            self.recover_in_place()?;
            return Ok(self.report(&[]));
        }
        self.judge_sickness()?;
        if self.plan.ends_with_quorum {
            self.serve_with_quorum()?;
        }
        let last = self.heal();
        self.run_to(last)?;
        self.end_waits_for_lost()?;
        if self.plan.ends_with_second_loss && self.lose_another()? {
            return self.end_with_stopped_shards();
        }
        self.complete_upgrade()?;
        if let Err(violation) = self.serve_again() {
            self.excuse_damaged_shards(violation)?;
            return self.end_with_stopped_shards();
        }
        self.end_what_is_left()?;
        self.read_everything()?;
        self.judge_rows()?;
        if let Some(loss) = self.lost.filter(|loss| loss.leaves) {
            self.forge((loss.machine + 1) % self.machines.len())?;
        }
        let records: Vec<Record> = self.records().cloned().collect();
        judge_history(&records)?;
        let listings = self.judge_entity_views(&records)?;
        self.judge_cluster_views(&listings)?;
        let report = self.report(&records);
        if self.collects {
            self.judge_cuts()?;
        }
        if self.backs_up || self.collects {
            self.restore_elsewhere()?;
        }
        Ok(report)
    }

    /// The checks that read every shard cannot run, but the clients' history must hold.
    fn end_with_stopped_shards(&mut self) -> Result<Report, Violation> {
        let records: Vec<Record> = self.records().cloned().collect();
        judge_history(&records)?;
        Ok(self.report(&records))
    }

    /// L1 BACK: every shard answers; then clients come to their end.
    fn serve_again(&mut self) -> Result<(), Violation> {
        let janitor = self.janitor;
        let prober = janitor + 1;
        for client in 0..janitor {
            if matches!(self.clients[client].mode(), Mode::Operator | Mode::Orders) {
                self.tell(client, Mode::Quiet);
            }
        }
        // Abandoned seals end by themselves.
        if let Some(loss) = self.lost {
            self.tell(janitor, Mode::Settle(self.what_settles(loss)));
        }
        // The directory has no entities to read, the visited service may be dropped, and the operator of jobs reads its own.
        let shards = self.judges.cover.shards().filter(|shard| shard.id.0 != 0);
        let lasting = shards.filter(|shard| ![VISITED, super::jobs::SERVICE].contains(&shard.range.service()));
        let starts = lasting.map(|shard| {
            let (service, key) = shard.range.start.parts();
            let key = key.filter(|key| !key.is_empty()).unwrap_or("!");
            (service.to_owned(), key.to_owned())
        });
        let starts = starts.collect();
        self.tell(prober, Mode::Read(starts));
        self.run_until(Property::Back, BACK, |world| {
            let prober = &world.clients[prober];
            if prober.is_quiet() {
                None
            } else {
                Some(format!("no answer for {:?}", prober.reads()))
            }
        })?;
        // Some more load on a healthy cluster, then silence.
        self.run_to(self.schedule.now() + Span::millis(500))?;
        for client in (0..janitor).chain(self.visitors.end..self.clients.len()) {
            self.tell(client, Mode::Quiet);
        }
        self.run_until(Property::Back, Span::secs(30), |world| {
            let busy = world.clients[..janitor].iter().position(|client| !client.is_quiet())?;
            Some(format!("client {} is still at its last request", busy + 1))
        })?;
        Ok(())
    }

    /// Waits anew if shards have changed during a wait that broke `property`: evening out sixty shards takes longer than one wait, and
    /// each move leaves a replica behind for a few seconds. One copy of a large shard can also outlast a wait, so its chunks count
    /// as changes. Changes that never end break it all the same.
    pub(super) fn while_replicas_move(
        &mut self,
        property: Property,
        wait: impl Fn(&mut World) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        let epochs = |world: &World| {
            (
                world.judges.cover.shards().map(|shard| shard.epoch.0).sum::<u64>(),
                world.counts.chunks,
            )
        };
        let until = self.schedule.now() + HEALED;
        loop {
            let before = epochs(self);
            match wait(self) {
                Err(broken) if broken.property == property && epochs(self) != before && self.schedule.now() < until => {
                }
                ended => return ended,
            }
        }
    }

    /// L3 DONE, L2 DRAIN and S14 TRUE: operations end, messages arrive, copies are whole and equally far.
    fn end_what_is_left(&mut self) -> Result<(), Violation> {
        let janitor = self.janitor;
        let prober = janitor + 1;
        if self.lost.is_some() {
            self.run_until(Property::CatchUp, HEALED, World::unhealed)?;
            self.tell(janitor, Mode::Quiet);
        }
        self.end_jobs()?;
        self.end_visits()?;
        self.await_scatters()?;
        self.while_replicas_move(Property::CatchUp, |world| {
            world.run_until(Property::CatchUp, Span::secs(20), |world| {
                half_done(world.living(), &world.judges.cover)
            })
        })?;
        if crate::client::schemas::evolve(&self.stage.schemas) {
            let settled = |world: &World| crate::check::settled_schemas(world.living());
            self.run_until(Property::Drain, HEALED, |world| settled(world).err())?;
            self.stage.schemas = settled(self).unwrap_or_default();
        }
        self.await_rebuilds()?;
        self.mend_parked(prober)?;
        if !self.workers.is_empty() {
            self.judge_handler_stats()?;
            self.drain_inboxes()?;
        }
        self.drain_mail()?;
        // In other runs, `judge_damage` fails at the first damage.
        if self.plan.kinds.contains(&Fault::Rot) {
            // The model shows a flipped bit only to views that begin later, and a quiet node keeps its view for seconds.
            let victim = self.rot_victim();
            if let Some(process) = &mut self.machines[victim].process {
                process.store.merged();
            }
            self.run_until(Property::True, Span::secs(60), |world| ailing(world.living()))?;
        }
        if !self.plan.has_operators {
            self.run_until(Property::CatchUp, HEALED, World::short_of_voters)?;
        }
        self.tell(janitor, Mode::Quiet);
        self.run_until(Property::Back, BACK, |world| {
            (!world.clients[janitor].is_quiet()).then(|| String::from("the janitor is busy"))
        })?;
        self.run_until(Property::CatchUp, BACK, World::laggard)?;
        self.run_until(Property::CatchUp, COMPARED, |world| {
            (!world.recovering().is_empty()).then(|| world.recovery_findings().join("\n"))
        })?;
        Ok(())
    }

    /// Faults can delay a rebuild of derived data until the end. It sends messages, so it must end before those are drained.
    fn await_rebuilds(&mut self) -> Result<(), Violation> {
        if !self.plan.conducts || self.is_manual {
            return Ok(());
        }
        self.run_until(Property::Drain, HEALED, |world| {
            let leader = world
                .directory_leader()
                .and_then(|machine| world.machines[machine].process.as_ref());
            let catalog = leader.and_then(|process| process.node.backup_catalog());
            let is_checking = catalog.is_none_or(|catalog| catalog.recheck || !catalog.unbuilt.is_empty());
            is_checking.then(|| String::from("the derived data is still being checked"))
        })
    }

    /// Those who follow changes come to the end of them, and every entity that any client spoke of is read once more.
    fn read_everything(&mut self) -> Result<(), Violation> {
        let reader = self.reader();
        let watchers = reader + 1..self.visitors.start;
        watchers.clone().for_each(|client| self.tell(client, Mode::WatchOut));
        let busy = |world: &Self| watchers.clone().find(|&client| !world.clients[client].is_quiet());
        // A stream of versions can have thousands left, and with tiny bounds gets one per answer. So its time starts anew after each
        // hundred that are new to it.
        let versions = |world: &Self| match world.retaining {
            Some(_) => world.watchers().map(|watcher| watcher.changes).sum(),
            None => 0,
        };
        loop {
            let enough: u64 = versions(self) + 100;
            self.run_until(Property::Back, BACK, |world| {
                let busy = busy(world).filter(|_| versions(world) < enough)?;
                Some(format!("client {} does not come to the end of the changes", busy + 1))
            })?;
            if busy(self).is_none() {
                break;
            }
        }
        let mut all: Vec<(String, String)> = self.records().map(|record| record.entity.clone()).collect();
        all.sort_unstable();
        all.dedup();
        self.tell(reader, Mode::Read(all.into()));
        self.run_until(Property::Back, Span::secs(120), |world| {
            let reader = &world.clients[reader];
            if reader.is_quiet() {
                None
            } else {
                Some(format!("no answer for {:?}", reader.reads()))
            }
        })?;
        Ok(())
    }

    /// What is left when no client asks for anything any more.
    fn judge_rows(&mut self) -> Result<(), Violation> {
        for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            process.compared.clear();
        }
        self.compare_rows()?;
        self.check_ledger()?;
        self.judge_work()?;
        self.judge_residue()?;
        self.judge_retained()?;
        judge_hedged(self.all_hedged(), |entity| self.document_of(entity))?;
        self.check_families()?;
        index_entries(&self.stage.schemas, &self.machines)?;
        self.judges.mail.check_documents(|entity| self.document_of(entity))?;
        for record in &self.clients[self.reader()].records {
            let Outcome::Saw(seen) = &record.outcome else { continue };
            let (service, key) = &record.entity;
            for watcher in self.watchers() {
                watcher.judge(service, key, seen.as_ref().map(|(version, _)| *version))?;
            }
        }
        Ok(())
    }

    /// A shard whose replicas are not all equally far.
    pub(super) fn laggard(&self) -> Option<String> {
        laggard(self.living(), |node| self.is_lost_node(node), &self.judges.cover)
    }

    /// The client that reads everything in the end.
    fn reader(&self) -> usize {
        self.janitor + 2
    }

    fn report(&self, records: &[Record]) -> Report {
        let mut outcomes = [0; 3];
        for record in records {
            outcomes[match record.outcome {
                Outcome::Ok(_) | Outcome::Saw(_) => 0,
                Outcome::Refused(_) | Outcome::Fail => 1,
                Outcome::Unknown => 2,
            }] += 1;
        }
        Report {
            seed: self.seed,
            hash: self.trace.hash(),
            events: self.trace.events(),
            ended: self.schedule.now(),
            leapt: self.leapt,
            outcomes,
            faults: self.counts.faults,
            shards: self.judges.cover.shards().count(),
            snapshots: self.counts.snapshots,
            chunks: self.counts.chunks,
            elections: self.counts.elections,
            operations: std::array::from_fn(|what| self.counts.operations[what].len()),
            messages: self.judges.mail.count(),
            combined: self.judges.family.count(),
            parked: self.judges.parking.count(),
            entries: index_entries(&self.stage.schemas, &self.machines).unwrap_or(0),
            quarantined: self.counts.quarantined.len(),
            verified: self.verified(),
            retained: self
                .retaining
                .as_ref()
                .map_or([0; 2], |retaining| retaining.past.counts),
            followed: self.watchers().map(|watcher| watcher.changes).sum(),
            resynced: self.watchers().map(|watcher| watcher.resynced).sum(),
            tentative: self.judges.ledger.count(),
            sick: self.sick.report,
            lost: self.lost.is_some(),
            turned_away: self.counts.turned_away,
            dropped: self.judges.cover.dropped,
            hedged: self.hedged(),
            windows: self.counts.windows.clone(),
            pairs: self.counts.pairs.clone(),
            struck: self.counts.struck.clone(),
            marks: isx_state::marks::take(),
            lanes: self.count_lanes(),
            lane_faults: self.counts.lane_faults.clone(),
            frames: self.frames,
            backups: self.backups.counts,
            cuts: self.backups.continuous.counts,
            recovered: self.in_place.as_ref().map_or([0; 6], |own| own.counts),
            handled: self.judges.work.counts(),
            runs: self.judges.runs.counts(),
            while_finalizing: self
                .upgrade
                .iter()
                .flat_map(|upgrade| upgrade.overlaps.clone())
                .collect(),
            quorums: self.counts.quorums,
            accepted_losses: self.counts.accepted_losses,
            stopped_shards: self.counts.stopped_shards,
        }
    }

    pub(super) fn watchers(&self) -> impl Iterator<Item = &Watcher> {
        self.clients.iter().filter_map(|client| client.watcher.as_ref())
    }

    /// As the processes that still run have counted.
    fn verified(&self) -> u64 {
        let nodes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        nodes.map(|process| process.node.shards_verified()).sum()
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.clients.iter().flat_map(|client| &client.records)
    }
}
