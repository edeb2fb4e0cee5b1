//! Takes backups among the other faults with the procedures of isxctl, and restores one into another cluster.
//!
//! S4 WHOLE: both ends of every pair in a backup agree (mutants `DeliversDuringHold`, `AcknowledgesDuringHold`), it has every write that
//! was acknowledged before it, and a restore gives the same rows.
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use isx_core::effect::RowChanges;
use isx_core::input::Input;
use isx_protocol::backup::NodeStep;
use isx_protocol::codec;
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::key::{KeyRange, RowKind, split_row_key};
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{Request, Response};
use isx_state::backup::audit::Audit;
use isx_state::backup::manifest::{Chunk, Manifest};
use isx_state::backup::record::{self, Record};
use isx_state::backup::restore::Restore;
use isx_state::backup::{Cluster, cut, json};
use isx_state::entity::document::packing::decode_head;
use isx_state::entity::messages::message::Tally;
use isx_state::rows::StateError;
use isx_state::time::{Span, Time};

use super::cluster_views::Audited;
use super::looking::LOOKER;
use super::{Options, World};
use crate::check::{Property, Violation};
use crate::client::Mode;
use crate::fault::{Fault, Plan};

pub(super) type Rows = Vec<(Bytes, Bytes)>;

/// Keeps these tags apart from the checkers' other requests.
const FIRST_TAG: u64 = 1 << 60;
const ROWS_PER_CHUNK: usize = 100;

#[derive(Default)]
pub(super) struct Backups {
    /// Whether this cluster gets its data from a backup.
    pub(super) is_target: bool,
    /// Complete backups, the pending messages in them, and cuts that failed.
    pub(super) counts: [u64; 3],
    sent: u64,
    answers: Vec<(u64, Response)>,
    pub(super) views: BTreeMap<(u64, NodeId, ShardId), Result<Rows, StateError>>,
    /// The highest version of each account that a node has acknowledged.
    pub(super) acknowledged: BTreeMap<String, u64>,
    pub(super) latest: Option<(Manifest, Vec<Rows>)>,
    pub(super) continuous: super::continuous::Continuous,
    /// What a standby follows, if the run ends with one in place of a restore.
    pub(super) source: Option<super::standby::Source>,
    /// The parts of cuts that this standby has been sent.
    pub(super) cut_parts: Option<Vec<Request>>,
}

impl Backups {
    /// A name that no earlier cut has.
    pub(super) fn next_cut(&self) -> u64 {
        self.sent
    }

    pub(super) fn hear(&mut self, tag: u64, response: &Response) {
        if (FIRST_TAG..2 * FIRST_TAG).contains(&tag) {
            self.answers.push((tag, response.clone()));
        } else if let Response::Committed(done) = response {
            let version = self.acknowledged.entry(done.written.key.clone()).or_default();
            *version = done.written.version.max(*version);
        }
    }
}

/// An isxctl that is killed after some rounds of requests. The world runs while it waits, so its futures are always ready.
pub(super) struct Tool<'w> {
    world: RefCell<&'w mut World>,
    rounds_left: Cell<u32>,
    violation: Cell<Option<Violation>>,
}

fn no_answer() -> Result<Response, WireError> {
    Err(WireError::new(Code::NoLeader, "no answer"))
}

pub(super) fn broken(text: impl ToString) -> Violation {
    Violation::new(Property::Whole, text.to_string())
}

impl Cluster for Tool<'_> {
    async fn ask_all(&self, requests: Vec<Request>, limit: Option<Duration>) -> Vec<Result<Response, WireError>> {
        let limit_ms = match self.rounds_left.replace(self.rounds_left.get().saturating_sub(1)) {
            0 => 0,
            // It dies with some of these under way.
            1 => 10,
            _ => limit.map_or(3_000, |limit| limit.as_millis() as u64),
        };
        self.world
            .borrow_mut()
            .ask_all(&requests, Span::millis(limit_ms))
            .unwrap_or_else(|violation| {
                self.violation.set(Some(violation));
                self.rounds_left.set(0);
                vec![no_answer(); requests.len()]
            })
    }
}

impl World {
    pub(super) fn run_tool<T>(&mut self, rounds: u32, work: impl AsyncFnOnce(&Tool<'_>) -> T) -> Result<T, Violation> {
        let tool = Tool {
            world: self.into(),
            rounds_left: rounds.into(),
            violation: None.into(),
        };
        let Poll::Ready(result) = pin!(work(&tool)).poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("it never waits")
        };
        tool.violation.take().map_or(Ok(result), Err)
    }

    pub(super) fn ask_as_admin(&mut self, machine: usize, request: Request) -> u64 {
        self.backups.sent += 1;
        let (tag, principal) = (
            FIRST_TAG + self.backups.sent,
            Principal {
                name: "backup".to_owned(),
                role: Role::Admin,
                from: None,
            },
        );
        // The audit trail may list a collector's first steps.
        if matches!(&request, Request::BackupDirectory(step) if !step.is_routine()) && request.role() == Role::Admin {
            let audited = Audited {
                machine,
                boot: self.machines[machine].boot,
                who: principal.name.clone(),
                call: request.call().name,
                is_done: false,
            };
            self.audited.insert((usize::MAX, tag), audited);
        }
        self.input(
            machine,
            Input::Asked {
                session: LOOKER,
                tag,
                timeout_ms: 1_000,
                principal,
                request,
                bytes: 0,
            },
        );
        tag
    }

    /// Requests leave at different times, go to any node, and are repeated while earlier copies are under way.
    fn ask_all(&mut self, requests: &[Request], limit: Span) -> Result<Vec<Result<Response, WireError>>, Violation> {
        self.note_cut_parts(requests);
        let (began, skew_ms) = (
            self.schedule.now(),
            [0, 20, if requests.len() > 1 { 250 } else { 0 }][self.fault_rng.usize(..3)],
        );
        let mut due: BTreeMap<usize, Time> = (0..requests.len())
            .map(|at| (at, began + Span::millis(self.fault_rng.u64(..=skew_ms))))
            .collect();
        let (mut results, mut tags) = (vec![no_answer(); requests.len()], BTreeMap::new());
        while !due.is_empty() && self.schedule.now() < began + limit {
            let now = self.schedule.now();
            for (&at, time) in due.iter_mut().filter(|(_, time)| **time <= now) {
                let machine = self.fault_rng.usize(..self.machines.len());
                tags.insert(self.ask_as_admin(machine, requests[at].clone()), at);
                *time = now + Span::millis(self.fault_rng.u64(..150));
            }
            self.run_to(now + Span::millis(5))?;
            for (tag, response) in std::mem::take(&mut self.backups.answers) {
                let Some(&at) = tags.get(&tag).filter(|at| due.contains_key(at)) else {
                    continue;
                };
                results[at] = match response {
                    Response::Error(error) => Err(error),
                    response => Ok(response),
                };
                if !results[at]
                    .as_ref()
                    .is_err_and(|error| matches!(error.class(), Class::Retry | Class::Unknown))
                {
                    due.remove(&at);
                }
            }
        }
        Ok(results)
    }

    pub(super) fn rows_on(&self, machine: usize, range: &KeyRange) -> Option<Result<Rows, StateError>> {
        let process = self.machines[machine].process.as_ref()?;
        Some(process.store.snapshot(range).and_then(Iterator::collect))
    }

    pub(super) fn keep_view(
        &mut self,
        machine: usize,
        (cut, shard): (u64, ShardId),
        range: &KeyRange,
        changes: RowChanges,
    ) {
        let rows = self.rows_on(machine, range);
        let rows = rows.map(|rows| changes.over(rows?.into_iter().map(Ok)).collect());
        self.backups
            .views
            .extend(rows.map(|rows| ((cut, self.machines[machine].id, shard), rows)));
    }

    /// Goes on for a while longer if no backup has caught a message on its way.
    pub(super) fn back_up_until(&mut self, end: Time) -> Result<(), Violation> {
        while self.schedule.now() < end + Span::secs(if self.backups.counts[1] == 0 { 12 } else { 0 }) {
            let pause = Span::millis(self.fault_rng.u64(200..1_200));
            self.run_to(self.schedule.now() + pause)?;
            let rounds = self.fault_rng.u32(1..40);
            self.back_up(rounds)?;
        }
        Ok(())
    }

    pub(super) fn back_up(&mut self, rounds: u32) -> Result<(), Violation> {
        let (cut, mut unseen) = (self.backups.next_cut(), self.backups.acknowledged.clone());
        let (taken, is_alive) = self.run_tool(rounds, async |tool| {
            (cut::take(tool, cut, 1).await, tool.rounds_left.get() > 0)
        })?;
        for machine in (0..self.machines.len()).filter(|_| is_alive) {
            self.ask_as_admin(
                machine,
                Request::BackupNode {
                    cut,
                    step: NodeStep::Release,
                },
            );
        }
        let mut views = std::mem::take(&mut self.backups.views);
        let Ok((mut manifest, shards)) = taken else {
            self.backups.counts[2] += 1;
            return Ok(());
        };
        let (mut audit, mut all) = (Audit::default(), Vec::new());
        for (shard, state) in manifest.shards.iter_mut().zip(shards) {
            let rows = views
                .remove(&(cut, state.node, state.id))
                .ok_or_else(|| broken(format!("{state:?} has no view")))?;
            if let Err(StateError::Checksum { .. }) = rows {
                // The disk has damaged a row, so the node refuses the copy.
                self.judge_damage(state.node, &"a view for a backup has a damaged row")?;
                self.backups.counts[2] += 1;
                return Ok(());
            }
            let rows = rows.map_err(broken)?;
            let mut records = 0;
            for (row, value) in &rows {
                let Some(record) = Record::from_row(row, value).map_err(broken)? else {
                    continue;
                };
                records += u64::from(!record::is_deleted_entry(row, &record));
                audit.add(shard.range.service(), &record);
                if record
                    .live()
                    .is_some_and(|entity| Some(&entity.version) >= unseen.get(&record.key))
                {
                    unseen.remove(&record.key);
                }
            }
            shard.chunks.push(Chunk {
                records,
                ..Chunk::default()
            });
            all.push(rows);
        }
        if !unseen.is_empty() {
            return Err(broken(format!(
                "a backup lacks these acknowledged versions: {unseen:?}"
            )));
        }
        self.backups.counts[0] += 1;
        self.backups.counts[1] += audit.check().map_err(|why| broken(format!("in a backup, {why}")))?.1;
        manifest.id = format!("b{cut}");
        self.backups.latest = Some((serde_json::from_slice(&json::line(&manifest)).map_err(broken)?, all));
        Ok(())
    }

    /// Restores the latest backup on another number of nodes, while they crash and the tool is killed.
    pub(super) fn restore_elsewhere(&mut self) -> Result<(), Violation> {
        for _ in 0..10 {
            if self.backups.latest.is_none() {
                self.back_up(u32::MAX)?;
            }
        }
        let (manifest, rows) = self
            .backups
            .latest
            .take()
            .ok_or_else(|| broken("a healthy cluster cannot be backed up"))?;
        let faults = [Fault::Crash, Fault::PowerCut, Fault::Restart, Fault::Partition];
        let plan = Plan {
            knobs: self.plan.knobs,
            log_tail: self.plan.log_tail,
            gap_max: Span::secs(2),
            ..Plan::only(&faults)
        };
        let nodes = [4, 1, 4, 2][self.seed as usize % 4];
        let mut target = World::new(&Options {
            nodes,
            plan: Some(plan),
            bank: self.workers.is_empty(),
            handlers: !self.workers.is_empty(),
            workflows: self.stage.has_workflow,
            follows: false,
            ..Options::new(!self.seed)
        });
        (0..target.clients.len()).for_each(|client| target.tell(client, Mode::Quiet));
        // New shards appear one by one, so their ranges have gaps meanwhile.
        target.services.clear();
        target.judges.work = self.judges.work.for_restore();
        (target.backups.is_target, target.judges.cover.drops_frozen) = (true, true);
        let restored = match &self.backups.source {
            Some(source) => target.follow_and_promote(source),
            None => target.restore(&manifest, &rows),
        };
        let restored = restored.and_then(|()| target.judge_restored(self.stage.is_bank));
        restored.map_err(|violation| {
            Violation::new(
                violation.property,
                format!("in the restored cluster: {}", violation.text),
            )
        })
    }

    fn restore(&mut self, manifest: &Manifest, rows: &[Rows]) -> Result<(), Violation> {
        for run in 0.. {
            if run == 6 {
                self.heal();
            }
            let rounds = if run < 4 { self.fault_rng.u32(1..50) } else { u32::MAX };
            match self.run_tool(rounds, async |tool| tool.restore(manifest, rows).await)? {
                Ok(()) => break,
                Err(error) if error.code == Code::Corrupt || run == 12 => {
                    return Err(broken(format!("{error}\n{}", self.describe())));
                }
                Err(_) => self.run_to(self.schedule.now() + Span::millis(300))?,
            }
        }
        Ok(())
    }

    fn judge_restored(&mut self, is_bank: bool) -> Result<(), Violation> {
        self.heal();
        if !self.workers.is_empty() {
            self.drain_inboxes()?;
            self.run_until(Property::CatchUp, Span::secs(60), World::laggard)?;
            return self.judge_work();
        }
        if !is_bank {
            return self.run_until(Property::CatchUp, Span::secs(60), World::laggard);
        }
        self.run_until_drained(Property::Drain, Span::secs(120), |world| {
            world.laggard().or_else(|| world.mail_left())
        })?;
        self.check_ledger()
    }
}

impl Tool<'_> {
    /// The clock of the machine that runs it. Unit: ms.
    pub(super) fn wall_ms(&self) -> u64 {
        crate::clock::WALL_START_MS + self.world.borrow().schedule.now().0 / 1_000_000
    }

    async fn restore(&self, manifest: &Manifest, rows: &[Rows]) -> Result<(), WireError> {
        let restore = Restore::begin(self, manifest).await?;
        for ((shard, rows), loaded) in manifest
            .shards
            .iter()
            .zip(rows)
            .zip(&restore.loaded)
            .filter(|(_, loaded)| loaded.is_some())
        {
            let mut first = 0;
            for chunk in rows.chunks(ROWS_PER_CHUNK) {
                let (lines, _) = record::export(chunk).expect("exported for the backup");
                let count = json::lines(&lines).count() as u64;
                restore.load(shard, first, lines.into()).await?;
                first += count;
            }
            let world = self.world.borrow();
            for (machine, owner) in world.machines.iter().enumerate() {
                let mut replicas = owner.process.iter().flat_map(|process| process.node.replicas());
                let is_loaded = replicas.any(|replica| {
                    replica.shard.range == shard.range
                        && !replica.is_installing()
                        && replica.backup_state().loaded == Some(first)
                });
                let Some(Ok(mut restored)) = world.rows_on(machine, &shard.range).filter(|_| is_loaded) else {
                    continue;
                };
                // The cut of a continuous backup has only the rows of its records.
                if manifest.id.contains('.') {
                    restored.retain(|(row, value)| Record::from_row(row, value) != Ok(None));
                }
                let is_left_out = |(row, value): &(Bytes, Bytes)| matches!(Record::from_row(row, value), Ok(Some(found)) if record::is_deleted_entry(row, &found));
                let rows = Vec::from_iter(rows.iter().filter(|row| !is_left_out(row)).cloned());
                // A time to live is shorter by the backup's age, which was lower for what an earlier attempt has loaded.
                let least_age_ms = if *loaded == Some(0) { restore.age_ms } else { 0 };
                let differing = restored.iter().map(comparable).zip(rows.iter().map(comparable)).find(
                    |((new, new_due), (old, old_due))| {
                        let aged = |age_ms| old_due.map(|due_ms| due_ms.saturating_sub(age_ms));
                        new != old || !(aged(restore.age_ms)..=aged(least_age_ms)).contains(new_due)
                    },
                );
                if differing.is_some() || restored.len() != rows.len() {
                    return Err(WireError::new(
                        Code::Corrupt,
                        format!("{} rows became {}: {differing:?}", rows.len(), restored.len()),
                    ));
                }
            }
        }
        restore.finish("backup").await.map(drop)
    }
}

/// A row without the numbers that a restore assigns anew, and apart from it the end of its time to live.
fn comparable((row, value): &(Bytes, Bytes)) -> ((&Bytes, Bytes), Option<u64>) {
    let mut expiry = None;
    let value = match split_row_key(row).and_then(|(_, kind, _)| RowKind::of(kind)) {
        Some(RowKind::Head) => {
            let mut head = decode_head(row, value).expect("a head");
            (head.changed_at, head.schema.revision) = (0, 0);
            expiry = head.expires.as_mut().map(|expires| std::mem::take(&mut expires.due_ms));
            head.encode()
        }
        Some(RowKind::Tally) => codec::encode(&Tally {
            bodies: 0,
            ..codec::decode(value).expect("a tally")
        }),
        Some(RowKind::Timer)
            if let Ok(Some(Record {
                data:
                    record::Data::Timer {
                        reservation: None,
                        due_ms,
                    },
                ..
            })) = Record::from_row(row, value) =>
        {
            expiry = Some(due_ms);
            Bytes::new()
        }
        // Its record omits the place in history.
        Some(RowKind::Inbox) => json::line(&Record::from_row(row, value).expect("a header")).into(),
        _ => value.clone(),
    };
    ((row, value), expiry)
}
