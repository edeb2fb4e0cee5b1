//! Ends a run by losing two of five nodes, and recovers in place with the procedures of isxctl while that is killed and nodes crash.
use std::collections::BTreeMap;
use std::time::Duration;

use isx_core::input::Input;
use isx_protocol::activity::ActivityAction;
use isx_protocol::commit::Commit;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{Change, Condition, Request, Write};
use isx_state::backup::audit::{Audit, Damage};
use isx_state::backup::in_place::{self, Loss, Views};
use isx_state::backup::manifest::{Chunk, Manifest, Shard};
use isx_state::backup::record::{Data, Record};
use isx_state::backup::salvage::{Plan, Source};
use isx_state::backup::{Cluster, json};
use isx_state::rows::StateError;
use isx_state::time::Span;
use serde_json::json;

use super::backups::{Rows, broken};
use super::quorum::has_majority_without;
use super::{Event, World};
use crate::check::{Property, Recovered, Violation, index_entries, laggard, rows_left};
use crate::client::about;
use crate::client::bank::{OPENING_BALANCE, accounts};
use crate::machine::Machine;

/// How long a shard with a majority may stay silent before it is replaced too.
const PATIENCE: Duration = Duration::from_secs(10);
const RUNS_WITH_FAULTS: u32 = 6;
const RECORDS_PER_CHUNK: usize = 100;

#[derive(Default)]
pub(super) struct InPlace {
    pub(super) judge: Recovered,
    /// Once it has nodes, the clients are gone: their checks assume that nothing is lost.
    pub(super) lost: Vec<NodeId>,
    /// The backups that the tool has stored, with the records of each shard.
    stored: BTreeMap<String, (Manifest, Vec<Vec<Record>>)>,
    writes: u64,
    /// Replaced shards, lost acknowledged writes, and pairs in doubt, with lost effects, with lost causes and with lost reservations.
    pub(super) counts: [u64; 6],
}

fn records(rows: &Rows, range: &KeyRange) -> Vec<Record> {
    let all = rows
        .iter()
        .filter_map(|(row, value)| Record::from_row(row, value).expect("a known row"));
    all.filter(|record| range.contains(&Position::new(range.service(), &record.key)))
        .collect()
}

impl World {
    pub(super) fn has_lost_a_majority(&self) -> bool {
        self.in_place.as_ref().is_some_and(|own| !own.lost.is_empty())
    }

    fn in_place(&mut self) -> &mut InPlace {
        self.in_place.get_or_insert_default()
    }

    pub(super) fn recover_in_place(&mut self) -> Result<(), Violation> {
        let last = self.heal();
        self.run_to(last)?;
        self.run_until(Property::CatchUp, Span::secs(60), |world| {
            let is_down = world.living().any(|machine| machine.process.is_none());
            (is_down || !world.recovering().is_empty()).then(|| String::from("a node is not back"))
        })?;
        if self.seed.is_multiple_of(2) {
            self.back_up(u32::MAX)?;
        }
        if !self.lose_two()? {
            return Ok(());
        }
        let services = std::mem::take(&mut self.services);
        for run in 0.. {
            match self.recover_once(run < RUNS_WITH_FAULTS)? {
                Ok(()) => break,
                Err(error) if run == 16 => return Err(broken(format!("{error}\n{}", self.describe()))),
                // A crash since the loss may have torn a log, whose node then waits for the lost ones.
                Err(_) if run == RUNS_WITH_FAULTS + 2 => self.accept_losses(),
                Err(_) => {}
            }
            self.run_to(self.schedule.now() + Span::millis(300))?;
        }
        self.transfer_between_all()?;
        self.drain_recovered()?;
        self.judges.cover.judge(&services)
    }

    /// One survivor is down for a while before the loss, so that it lags. Returns false if the directory needs every pair of nodes.
    fn lose_two(&mut self) -> Result<bool, Violation> {
        let mut order = Vec::from_iter(0..self.stage.nodes.len());
        self.fault_rng.shuffle(&mut order);
        // Mostly, the lagging node is the only survivor of an account.
        let account = accounts().nth(self.fault_rng.usize(..12));
        let mut shards = self.judges.cover.shards();
        if let Some(shard) = account.and_then(|account| shards.find(|shard| shard.range.contains(&account))) {
            order.sort_by_key(|&host| shard.replica_on_host(self.machines[host].id).is_none());
        }
        drop(shards);
        let lag = Span::millis([0, 30, 300, 2_000, 8_000][self.fault_rng.usize(..5)]);
        if lag > Span(0) {
            self.crash(order[0], false);
            self.machines[order[0]].held_down += 1;
            self.troubled_until
                .insert(order[0], self.schedule.now() + lag + Span::secs(10));
        }
        self.run_to(self.schedule.now() + lag)?;
        self.machines[order[0]].held_down = 0;
        self.schedule.after(Span(0), Event::Start { machine: order[0] });
        let lanes = |hosts: &[usize]| Vec::from_iter(hosts.iter().flat_map(|&host| self.siblings(host)));
        let ids = |lanes: &[usize]| Vec::from_iter(lanes.iter().map(|&lane| self.machines[lane].id));
        let is_spared = |lanes: &Vec<usize>| {
            let mut replicas = self.machines.iter().flat_map(|machine| &machine.process);
            let is_settled = replicas.all(|process| {
                let mut own = process
                    .node
                    .replicas()
                    .filter(|replica| replica.shard.id == DIRECTORY_SHARD);
                own.all(|replica| replica.shard.replicas.len() == 5 && !replica.is_changing_members())
            });
            let directory = self.judges.cover.shard(DIRECTORY_SHARD);
            is_settled && directory.is_some_and(|shard| has_majority_without(shard, &ids(lanes)))
        };
        let Some(lost) = Some(lanes(&order[1..3])).filter(is_spared) else {
            return Ok(false);
        };
        self.in_place().lost = ids(&lost);
        for machine in lost {
            self.crash(machine, true);
            self.machines[machine].held_down += 1;
            self.troubled_until
                .insert(machine, self.schedule.now() + Span::secs(10));
        }
        Ok(true)
    }

    /// Gives a step of the tool its rounds of requests. Under faults it may be killed, a node may crash, and others send money.
    fn rounds(&mut self, has_faults: bool) -> u32 {
        let living = Vec::from_iter((0..self.stage.nodes.len()).filter(|&machine| !self.is_lost(machine)));
        let machine = living[self.fault_rng.usize(..living.len())];
        let all = Vec::from_iter(accounts());
        if self.stage.is_bank {
            let [from, to] = [(); 2].map(|()| &all[self.fault_rng.usize(..all.len())]);
            let transfer = self.transfer(from, to);
            self.ask_as_admin(machine, transfer);
        }
        if has_faults && self.fault_rng.u32(..8) == 0 {
            self.crash(machine, false);
            self.troubled_until
                .insert(machine, self.schedule.now() + Span::secs(10));
            let down = Span::millis(self.fault_rng.u64(..1_500));
            self.schedule.after(down, Event::Start { machine });
        }
        match has_faults && self.fault_rng.u32(..6) == 0 {
            true => self.fault_rng.u32(1..8),
            false => u32::MAX,
        }
    }

    fn recover_once(&mut self, has_faults: bool) -> Result<Result<(), WireError>, Violation> {
        macro_rules! step {
            ($work:expr) => {{
                let rounds = self.rounds(has_faults);
                match self.run_tool(rounds, $work)? {
                    Ok(result) => result,
                    Err(error) => return Ok(Err(error)),
                }
            }};
        }
        let named = Vec::from_iter(self.in_place().lost.iter().copied().filter(|node| node.lane() == 0));
        let overview = step!(async |tool| in_place::ask(tool, isx_protocol::recovery::RecoveryStep::Show).await);
        let mut latest = (overview.latest.number, overview.latest.backup.clone());
        if !in_place::is_unfinished(&overview, &named) {
            let loss = step!(async |tool| Loss::find(tool, &named, PATIENCE).await);
            if loss.ranges.is_empty() {
                return Ok(Ok(()));
            }
            step!(async |tool| loss.fence(tool).await);
            let cut = self.backups.next_cut();
            let views = step!(async |tool| loss.take_views(tool, (cut, 1), true).await);
            if self.report_damaged_views(cut)? {
                return Ok(Err(WireError::new(Code::Corrupt, "a view has a damaged row")));
            }
            let (manifest, findings) = self.store_recovered(&loss, views, cut)?;
            step!(async |tool| loss.replace(tool, (&manifest, cut), &findings).await);
            latest = (loss.number(), manifest.id);
        }
        let (manifest, records) = self.in_place().stored[&latest.1].clone();
        step!(async |tool| {
            let restore = in_place::resume(tool, &manifest, latest.0).await?;
            for (at, shard) in manifest
                .shards
                .iter()
                .enumerate()
                .filter(|&(at, _)| restore.loaded[at].is_some())
            {
                for (first, chunk) in (0..)
                    .step_by(RECORDS_PER_CHUNK)
                    .zip(records[at].chunks(RECORDS_PER_CHUNK))
                {
                    let lines = Vec::from_iter(chunk.iter().flat_map(json::line));
                    restore.load(shard, first, lines.into()).await?;
                }
            }
            in_place::finish(tool, &restore, latest.0).await
        });
        Ok(Ok(()))
    }

    /// Like a daemon that reads such a view, each node learns that its replica is damaged. Returns whether there was one.
    fn report_damaged_views(&mut self, cut: u64) -> Result<bool, Violation> {
        let views = self.backups.views.iter().filter(|((own, ..), _)| *own == cut);
        let damaged = Vec::from_iter(views.filter_map(|(&(_, node, shard), rows)| match rows {
            Err(StateError::Checksum { key }) => Some((node, shard, key.clone())),
            _ => None,
        }));
        for (node, shard, row) in damaged.iter().cloned() {
            self.judge_damage(node, &"a view for a recovery has a damaged row")?;
            if let Some(machine) = self.machines.iter().position(|machine| machine.id == node) {
                self.input(machine, Input::Damaged { shard, row });
            }
        }
        Ok(!damaged.is_empty())
    }

    /// Makes the backup of what is left, and checks it.
    fn store_recovered(
        &mut self,
        loss: &Loss,
        mut views: Views,
        cut: u64,
    ) -> Result<(Manifest, Vec<isx_state::backup::audit::Finding>), Violation> {
        let kept = std::mem::take(&mut self.backups.views);
        let view = |node, shard: &Shard, range: &KeyRange| match kept.get(&(cut, node, shard.id)) {
            Some(Ok(rows)) => Ok(records(rows, range)),
            _ => Err(broken(format!("{node} has no view of {}", shard.id))),
        };
        for survivor in &mut views.survivors {
            for replica in survivor.replicas.iter_mut().filter(|replica| replica.complete_ms == 0) {
                let all = view(survivor.node, &replica.shard, &replica.shard.range)?;
                all.iter().for_each(|record| replica.date_by(record));
            }
        }
        let backup = self.backups.latest.clone();
        let earlier = backup.as_ref().map(|(manifest, _)| manifest);
        let plan = Plan::within(&loss.ranges, &views.manifest.catalog, &views.survivors, earlier);
        let (mut shards, mut audit, mut counts) = (Vec::new(), Audit::default(), [0; 6]);
        for (shard, state) in views.manifest.shards.iter().zip(&views.served) {
            shards.push((shard.clone(), view(state.node, shard, &shard.range)?, false));
        }
        for piece in &plan.pieces {
            let range = &piece.shard.range;
            let all = match (piece.source, &backup) {
                (Source::Replica(at, replica), _) => view(views.survivors[at].node, &replica.shard, range)?,
                (Source::Backup(source), Some((manifest, rows))) => {
                    let at = manifest.shards.iter().position(|shard| shard.id == source.id);
                    records(&rows[at.expect("a shard of the backup")], range)
                }
                _ => Vec::new(),
            };
            for account in accounts().filter(|account| range.contains(account)) {
                let key = account.parts().1.unwrap_or_default();
                let version = all
                    .iter()
                    .find_map(|record| record.live().filter(|_| record.key == key));
                let version = version.map_or(0, |entity| entity.version);
                counts[1] += self.in_place().judge.judge_loss(key, version, piece.loss_from_ms)?;
            }
            shards.push((piece.shard.clone(), all, true));
        }
        for (shard, all, _) in &shards {
            all.iter().for_each(|record| audit.add(shard.range.service(), record));
        }
        let mut repairs = audit.repairs_in_place(|entity| plan.is_complete(entity), views.manifest.cut_ms);
        let mut repaired = Audit::default();
        shards.sort_by(|a, b| a.0.range.start.cmp(&b.0.range.start));
        for (shard, all, is_lost) in &mut shards {
            if *is_lost {
                all.retain_mut(|record| repairs.apply(shard.range.service(), record));
                all.extend(repairs.take_added(&shard.range));
                loss.renumber(shard);
                all.iter()
                    .for_each(|record| self.in_place().judge.see_recovered(shard.range.service(), record));
                all.iter_mut()
                    .for_each(|record| in_place::raise_counters(record, shard));
                self.judges
                    .cover
                    .replace([(shard.range.clone(), shard.epoch)].into_iter());
                counts[0] += 1;
            }
            all.iter()
                .for_each(|record| repaired.add(shard.range.service(), record));
            shard.chunks = vec![Chunk {
                records: all.len() as u64,
                ..Chunk::default()
            }];
        }
        repaired
            .check()
            .map_err(|why| broken(format!("after the repairs, {why}")))?;
        let own = self.in_place();
        for finding in &repairs.findings {
            counts[2 + finding.damage as usize] += 1;
            if finding.damage == Damage::InDoubt {
                own.judge.in_doubt.insert((finding.from.clone(), finding.to.clone()));
            }
        }
        (own.counts, own.judge.lost_ranges) = (counts, Some(loss.ranges.clone()));
        let (shards, records) = shards.into_iter().map(|(shard, all, _)| (shard, all)).unzip();
        let manifest = Manifest {
            id: format!("r{cut}"),
            shards,
            ..views.manifest.clone()
        };
        own.stored.insert(manifest.id.clone(), (manifest.clone(), records));
        Ok((manifest, repairs.findings))
    }

    fn with_new_id(&mut self, write: Write) -> Request {
        self.in_place().writes += 1;
        let id = RequestId(u128::from(self.in_place().writes) << 100);
        Request::write(Write { id, ..write }, None).with_chosen_id()
    }

    fn transfer(&mut self, from: &Position, to: &Position) -> Request {
        let commit = json!({
            "initial": {"balance": OPENING_BALANCE},
            "ops": [{"op": "dec", "path": "balance", "value": 1}],
            "send": [{"to": to.to_string(), "action": "deposit", "data": {"amount": 1}}],
        });
        let commit = Commit::from_json(commit.to_string().as_bytes()).expect("a valid commit");
        self.with_new_id(Write {
            service: "campaign".to_owned(),
            key: from.parts().1.unwrap_or_default().to_owned(),
            id: RequestId(0),
            condition: Condition::Always,
            change: Change::Commit(commit.returning()),
        })
    }

    fn ask_as_operator(&mut self, requests: Vec<Request>) -> Result<Vec<WireError>, Violation> {
        let limit = Some(Duration::from_secs(30));
        let answers = self.run_tool(u32::MAX, async |tool| tool.ask_all(requests, limit).await)?;
        Ok(answers.into_iter().filter_map(Result::err).collect())
    }

    /// Every pair sends a message before its sessions can close.
    fn transfer_between_all(&mut self) -> Result<(), Violation> {
        let all = Vec::from_iter(accounts().filter(|_| self.stage.is_bank && self.stage.is_in_effect));
        let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (from, to)));
        let transfers = Vec::from_iter(pairs.map(|(from, to)| self.transfer(from, to)));
        match self.ask_as_operator(transfers)?.first() {
            Some(error) => Err(Violation::new(Property::Back, format!("{error}\n{}", self.describe()))),
            None => Ok(()),
        }
    }

    /// The writes that release all parked pairs, and give up all parked messages.
    fn releases(&self) -> Vec<Write> {
        let mut writes = BTreeMap::new();
        for (machine, owner) in self.machines.iter().enumerate() {
            let replicas = owner.process.iter().flat_map(|process| process.node.replicas());
            for range in replicas
                .filter(|replica| replica.is_leader())
                .map(|replica| &replica.shard.range)
            {
                let rows = self.rows_on(machine, range).filter(|_| !range.service().is_empty());
                for record in rows.and_then(Result::ok).iter().flat_map(|rows| records(rows, range)) {
                    let from = Position::new(range.service(), &record.key);
                    let (to, action) = match record.data {
                        Data::Sending { to, state } if state.held.is_some() => (to, ActivityAction::Unpark),
                        Data::Parked {
                            to, session, number, ..
                        } => (to, ActivityAction::Drop { session, number }),
                        _ => continue,
                    };
                    writes.insert(format!("{from} {to} {action:?}"), about(&from, &to, action));
                }
            }
        }
        writes.into_values().collect()
    }

    /// L2 DRAIN: all pairs close, the indexes are right again, and no replaced replica remains.
    fn drain_recovered(&mut self) -> Result<(), Violation> {
        let left = |world: &World| {
            let leader = world
                .directory_leader()
                .and_then(|machine| world.machines[machine].process.as_ref());
            let catalog = leader.and_then(|process| process.node.backup_catalog());
            if catalog.is_none_or(|catalog| catalog.recheck || !catalog.unbuilt.is_empty()) {
                return Some(String::from("the derived data is still being checked"));
            }
            let mut replicas = world
                .living()
                .flat_map(|machine| &machine.process)
                .flat_map(|process| process.node.replicas());
            let old = replicas
                .find(|replica| replica.is_initialized() && world.judges.cover.shard(replica.shard.id).is_none());
            let old = old.map(|replica| format!("a replica of {} remains", replica.shard.id));
            let owed = || world.in_place.as_ref()?.judge.missing();
            // With three nodes left, a quarantined replica may stay until an operator adds a node.
            let is_sound = |machine: &&Machine| {
                let mut replicas = machine.process.iter().flat_map(|process| process.node.replicas());
                !replicas.any(|replica| replica.is_quarantined())
            };
            let sound = || world.living().filter(is_sound);
            old.or_else(|| {
                laggard(
                    sound(),
                    |node| sound().all(|other| other.id != node),
                    &world.judges.cover,
                )
            })
            .or_else(|| rows_left(sound()))
            .or_else(owed)
        };
        for _ in 0..60 {
            let releases = Vec::from_iter(self.releases().into_iter().map(|write| self.with_new_id(write)));
            self.ask_as_operator(releases)?;
            self.run_to(self.schedule.now() + Span::secs(3))?;
            if left(self).is_none() {
                break;
            }
        }
        self.run_until(Property::Drain, Span::secs(10), left)?;
        let schemas = crate::check::settled_schemas(self.living()).unwrap_or_default();
        index_entries(&schemas, &self.machines).map(drop)
    }
}
