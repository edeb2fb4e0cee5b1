//! When to plan, and how a plan gets its view and comes back.
//!
//! A small cluster does all of that in one round. A large one reads a slice of its shards in each round, and the driver runs the plan on
//! another thread. Such a view is not of one moment, so each step is checked against the present before it begins.
use std::collections::BTreeMap;

use super::claims::Claims;
use super::manual::keep_added_replicas;
use super::plan_job::{PlanJob, Planned, Spreading};
use super::premises::{Changes, Premises};
use super::view::Assumed;
use super::{Asks, Conductor, PLAN_AGAIN_PER_THOUSAND, PLAN_EVERY, PLAN_EVERY_PER_THOUSAND, SETTLE_FIRST, Seen};
use crate::control::reports::{LOADS_WITHIN, has_short_reports};
use isx_placement::plan::{Goals, Limits, Step, StepKind, Why};
use isx_placement::rulebook::Rulebook;
use isx_placement::view::ClusterView;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::op::{Goal, Op, OpState};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::marks::{Mark, reached};
use isx_state::time::Time;

#[derive(Debug, Default)]
pub(super) struct PlanCycle {
    under_way: Option<(Basis, Stage)>,
    /// What the last plan was made from.
    planned_from: PlannedFrom,
    last_named: Time,
    last_ended: Time,
    /// The directory had heard of every shard in the last plan's view.
    was_on_record: bool,
}

impl PlanCycle {
    /// Whether a plan of this round has seen nothing that the directory has yet to hear.
    pub(super) fn is_fresh(&self, now: Time) -> bool {
        self.last_ended == now && self.was_on_record
    }
}

/// What a plan depends on: while none of it changes, neither does the plan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct PlannedFrom {
    map: u64,
    version: u64,
    loads: u64,
    /// Whether each node is up, and whether it is lost.
    nodes: Vec<(NodeId, bool, bool)>,
}

#[derive(Debug)]
struct Basis {
    began: Time,
    premises: Premises,
    is_on_record: bool,
}

#[derive(Debug)]
enum Stage {
    Reading(Box<Reading>),
    Ready(Box<PlanJob>),
    /// The driver has the job.
    Running,
    Done(Box<Planned>),
}

#[derive(Debug)]
struct Reading {
    view: ClusterView,
    rulebook: Rulebook<'static>,
    next: Position,
    quarantined: BTreeMap<ShardId, NodeId>,
    /// No leader has reported the size of some shard.
    lacks_loads: bool,
}

impl Conductor {
    pub(crate) fn take_job(&mut self) -> Option<PlanJob> {
        let (_, stage) = self.cycle.under_way.as_mut()?;
        match std::mem::replace(stage, Stage::Running) {
            Stage::Ready(job) => return Some(*job),
            other => *stage = other,
        }
        None
    }

    pub(crate) fn take_plan(&mut self, planned: Planned) {
        if let Some((basis, stage @ Stage::Running)) = &mut self.cycle.under_way
            && basis.began == planned.began
        {
            *stage = Stage::Done(Box::new(planned));
        }
    }

    pub(super) fn plan_round(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        if self.since.is_none_or(|since| now.since(since) < SETTLE_FIRST) || see.disks_are_unsettled {
            return;
        }
        if now.since(self.cycle.last_named) >= PLAN_EVERY {
            self.cycle.last_named = now;
            self.begin_named(see, out);
        }
        let Some((mut basis, stage)) = self.cycle.under_way.take().or_else(|| self.begin_plan(see)) else {
            return;
        };
        let planned = match stage {
            Stage::Reading(reading) => match self.read_slice(see, &mut basis, *reading) {
                Stage::Ready(job) if !see.is_large() => job.run(),
                stage => return self.cycle.under_way = Some((basis, stage)),
            },
            // This driver does not ask for jobs.
            Stage::Ready(job) => job.run(),
            Stage::Running => return self.cycle.under_way = Some((basis, stage)),
            Stage::Done(planned) => *planned,
        };
        self.end_plan(see, &basis, planned, out);
    }

    /// `None` if no plan is due.
    fn begin_plan(&mut self, see: &Seen<'_>) -> Option<(Basis, Stage)> {
        let (now, directory) = (see.now(), see.directory);
        let since = now.since(self.cycle.last_ended);
        if since < PLAN_EVERY {
            return None;
        }
        let nodes = directory.map.nodes.keys();
        let from = PlannedFrom {
            map: see.map.changes(),
            version: directory.map.version,
            loads: self.load_changes,
            nodes: nodes
                .map(|&node| (node, see.is_up(node), self.is_lost(see, node)))
                .collect(),
        };
        let is_busy = directory.ledger.open().next().is_some() || !directory.ledger.tasks.is_empty();
        let earlier = &self.cycle.planned_from;
        let pause = match is_busy || from.nodes != earlier.nodes {
            // A plan that is read while the queue is worked off would mostly repeat it.
            true if see.is_large() && self.queue.is_empty() => PLAN_EVERY,
            false if from == *earlier => see.pause(PLAN_AGAIN_PER_THOUSAND),
            _ => see.pause(PLAN_EVERY_PER_THOUSAND),
        };
        if since < pause {
            return None;
        }
        self.cycle.planned_from = from;
        let (mut view, rulebook) = self.view_without_shards(see, &Assumed::default());
        view.shards.reserve(see.map.shard_count());
        let basis = Basis {
            began: now,
            premises: Premises::of(see),
            is_on_record: true,
        };
        let reading = Reading {
            view,
            rulebook,
            next: Position::default(),
            quarantined: BTreeMap::new(),
            lacks_loads: false,
        };
        Some((basis, Stage::Reading(Box::new(reading))))
    }

    fn read_slice(&self, see: &Seen<'_>, basis: &mut Basis, mut reading: Reading) -> Stage {
        let mut shards = see.next_slice(&mut reading.next);
        basis.is_on_record &= shards.iter().all(|shard| see.directory.knows(shard));
        reading.lacks_loads |= shards.iter().any(|shard| !self.loads.contains_key(&shard.id));
        // The view has no rule for a service that is newer than it.
        let services = &basis.premises.services;
        shards.retain(|shard| shard.id == DIRECTORY_SHARD || services.contains_key(shard.range.service()));
        reading
            .quarantined
            .extend(shards.iter().copied().filter_map(next_to_replace));
        let assumed = Assumed {
            plans_repairs: true,
            policy: Some(&basis.premises.policy),
            ..Assumed::default()
        };
        reading.rulebook = self.add_shards(&mut reading.view, see, &assumed, reading.rulebook, shards.into_iter());
        match reading.next == Position::default() {
            true => Stage::Ready(Box::new(self.job(see, basis.began, reading))),
            false => Stage::Reading(Box::new(reading)),
        }
    }

    fn job(&self, see: &Seen<'_>, began: Time, reading: Reading) -> PlanJob {
        let (ledger, mut view) = (&see.directory.ledger, reading.view);
        keep_added_replicas(see, &mut view);
        let spreading = |op: &Op| Spreading {
            op: op.id,
            goal: op.goal.clone(),
            requested_ms: self.requested_ms(see, op),
        };
        let rebalancing = running_ops(see).find(|op| op.goal == Goal::Rebalance).map(spreading);
        let mut goals = Goals::needful();
        // The planner's own rebalancing also carries repairs, so it is no request to even things out.
        if rebalancing.as_ref().is_some_and(|of| of.requested_ms.is_some()) || ledger.settings.auto_rebalance {
            (goals.replicas, goals.bytes, goals.leaders, goals.load) = (true, true, true, true);
        }
        // A merge stands still until all copies have applied the seal: for as long as the slowest disk takes.
        let are_well = view.nodes.iter().all(|node| !node.disk.is_slow);
        (goals.split, goals.merge) = (ledger.settings.auto_split, ledger.settings.auto_split && are_well);
        // Short reports bring a new leader the loads slowly. A shard without one would look empty and idle.
        let is_early = self.since.is_some_and(|since| see.now().since(since) < LOADS_WITHIN);
        let awaits_loads = reading.lacks_loads && is_early && has_short_reports(see.map);
        if awaits_loads {
            goals = Goals::needful();
        }
        let mut running = see.running_steps();
        running.retain(|step| !self.is_repair_stuck(see.now(), step.shard));
        running.extend(see.steps_of(self.queue.proposed()));
        running.extend(self.transfers_under_way(see));
        let limits = see.limits(&view);
        goals.steps_max = Some(Limits::of(&view).total as usize * 8 + limits.total as usize * 2);
        PlanJob {
            began,
            view,
            utilization: self.utilization.clone(),
            goals,
            running,
            limits,
            quarantined: reading.quarantined,
            claims: Claims::of(see),
            rebalancing: rebalancing.filter(|_| !awaits_loads),
            scatters: running_ops(see)
                .filter(|op| matches!(op.goal, Goal::Scatter { .. }) && !awaits_loads)
                .map(spreading)
                .collect(),
        }
    }

    fn end_plan(&mut self, see: &Seen<'_>, basis: &Basis, mut planned: Planned, out: &mut Asks) {
        self.queue.reset(see);
        self.begin_replacements(see, out);
        let changes = basis.premises.changes_to(self.queue.premises());
        let holds = |step: &Step| {
            let holds = changes.as_ref().is_some_and(|changes| is_possible(see, step, changes));
            if !holds {
                reached(Mark::PlannedStepOutdated);
            }
            holds
        };
        let count = |planned: &Planned| {
            planned.steps.len() + planned.scatters.iter().map(|(_, steps)| steps.len()).sum::<usize>()
        };
        let before = count(&planned);
        planned.steps.retain(holds);
        yield_to_operators(see, &mut planned);
        planned.scatters.iter_mut().for_each(|(_, steps)| steps.retain(holds));
        // A plan that has lost steps, or has missed a change of the nodes, must not end an operation, and is made again.
        let is_whole = count(&planned) == before && changes.is_some_and(|changes| changes.hosts.is_empty());
        if !is_whole {
            self.cycle.planned_from = PlannedFrom::default();
        }
        (self.cycle.last_ended, self.cycle.was_on_record) = (see.now(), basis.is_on_record && is_whole);
        self.begin_planned(see, planned, out);
    }
}

fn running_ops<'a>(see: &Seen<'a>) -> impl Iterator<Item = &'a Op> + use<'a> {
    see.directory.ledger.open().filter(|op| op.state == OpState::Running)
}

/// Drops the steps that conflict with operations that began, paused or ended while the plan was made. Repairs and drains stay.
fn yield_to_operators(see: &Seen<'_>, planned: &mut Planned) {
    let rebalancing = planned.rebalancing.as_ref();
    let is_stopped = rebalancing.is_some_and(|outlook| running_ops(see).all(|op| op.id != outlook.of.op));
    planned.steps.retain(|step| step.why <= Why::Drain || !is_stopped);
    Claims::of(see).filter(&planned.view, &mut planned.steps);
}

/// Whether a step can still begin.
fn is_possible(see: &Seen<'_>, step: &Step, changes: &Changes) -> bool {
    let unchanged = |id: ShardId| see.map.shard(id).filter(|shard| !changes.concern(shard));
    let Some(shard) = unchanged(step.shard).filter(|shard| shard.epoch == step.epoch) else {
        return false;
    };
    let has_changed = |node: NodeId| changes.hosts.contains(&node.host());
    let mut holders = shard.replicas.iter().map(|replica| replica.node);
    // A repair is wanted whatever has become of the other replicas.
    let counts_on_holders = step.why != Why::Heal || step.receiver().is_none();
    let is_adjacent = match step.kind {
        StepKind::Merge { right } => unchanged(right).is_some_and(|right| right.range.start == shard.range.end),
        _ => true,
    };
    is_adjacent && !step.nodes().any(has_changed) && !(counts_on_holders && holders.any(has_changed))
}

/// The quarantined replica that a shard replaces next. Learners come first.
fn next_to_replace(shard: &ShardDescriptor) -> Option<(ShardId, NodeId)> {
    let quarantined = shard.quarantined.iter().filter_map(|&id| shard.replica(id));
    Some((shard.id, quarantined.min_by_key(|replica| replica.role.votes())?.node))
}
