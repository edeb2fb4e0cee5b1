//! From what is known to what begins next.
use std::collections::BTreeSet;

use super::manual::keep_added_replicas;
use super::view::{Assumed, scattered};
use super::{
    Asks, BECAUSE_MAX, Conductor, OWN, PLAN_AGAIN_PER_THOUSAND, PLAN_EVERY, PLAN_EVERY_PER_THOUSAND, PlannedFrom,
    SETTLE_FIRST, Seen, align,
};
use isx_placement::lanes;
use isx_placement::plan::{Goals, Limits, Step, StepKind, Why};
use isx_placement::price::UNITS_PER_COPY;
use isx_placement::view::{ClusterView, Moved, RecentMove};
use isx_protocol::id::{Epoch, NodeId, OpId, ReplicaId, RequestId, ShardId};
use isx_protocol::op::{Goal, Op, OpState, Task, TaskStep};
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};
use isx_state::directory::ledger::LedgerCommand;
use isx_state::time::{Span, Time};

/// Bounds the time of one plan, and of each pass over its queue.
const STEPS_PER_PLAN_MAX: u32 = 8_192;
/// From this round trip on, nodes count as far apart.
const FAR_ROUND_TRIP: Span = Span::millis(100);
/// The round trips for which a far leader must have lasted before its leadership moves for balance.
const SETTLED_ROUND_TRIPS: u64 = 10;

impl Conductor {
    pub(super) fn plan_round(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        let settled = self.since.is_some_and(|since| now.since(since) >= SETTLE_FIRST);
        let since = now.since(self.last_plan);
        if !settled || since < PLAN_EVERY || since < see.pause(PLAN_EVERY_PER_THOUSAND) || see.disks_are_unsettled {
            return;
        }
        let directory = see.directory;
        let up = directory.map.nodes.keys().copied().filter(|&node| see.is_up(node));
        let from = PlannedFrom {
            map: see.map.changes(),
            version: directory.map.version,
            loads: self.load_changes,
            up: up.collect(),
        };
        let is_busy = directory.ledger.open().next().is_some() || !directory.ledger.tasks.is_empty();
        if !is_busy && from == self.planned_from && since < see.pause(PLAN_AGAIN_PER_THOUSAND) {
            return;
        }
        self.planned_from = from;
        self.last_plan = now;
        self.queue.reset(see);
        let ledger = &directory.ledger;
        for (old, new) in directory.due_replacements() {
            let goal = Goal::Replace { old, new };
            if ledger.conflict(&goal).is_none() {
                self.start_own(see, goal, "its successor has joined", out);
            }
        }
        self.begin_named(see, out);
        let assumed = Assumed {
            plans_repairs: true,
            ..Assumed::default()
        };
        let mut view = self.view_of_lanes(see, &assumed);
        keep_added_replicas(see, &mut view);
        let rebalancing = ledger
            .open()
            .find(|op| op.goal == Goal::Rebalance && op.state == OpState::Running);
        let mut goals = Goals::needful();
        // The planner's own rebalancing also carries repairs, so it is no request to even things out.
        let requested_ms = rebalancing.and_then(|op| self.requested_ms(see, op));
        if requested_ms.is_some() || ledger.settings.auto_rebalance {
            (goals.replicas, goals.bytes, goals.leaders, goals.load) = (true, true, true, true);
        }
        // A merge stands still until all copies have applied the seal: for as long as the slowest disk takes.
        let are_well = view.nodes.iter().all(|node| !node.disk.is_slow);
        (goals.split, goals.merge) = (ledger.settings.auto_split, ledger.settings.auto_split && are_well);
        let mut running = see.running_steps();
        running.retain(|step| !self.is_repair_stuck(now, step.shard));
        running.extend(see.steps_of(self.queue.proposed()));
        let within = see.hands_over_within();
        // As long as they count, there may be steps for which the planner has no room.
        let mut under_way = 0;
        for (&shard, &(at, to)) in &self.handed_over {
            // Give a transfer time before another one is planned. Until it is over it counts where it goes: among far nodes that is
            // many plans later, and each of them would send as many after it.
            if now.since(at) < within
                && let Some((_, from)) = see.map.leader(shard)
            {
                under_way += 1;
                running.push(Step {
                    shard,
                    epoch: Epoch(0),
                    kind: StepKind::TransferLeader { from, to },
                    why: Why::Leaders,
                    bytes: 0,
                });
            }
        }
        let (limits, quarantined) = (see.limits(&view), see.quarantined());
        goals.steps_max = Some(Limits::of(&view).total as usize * 8 + limits.total as usize * 2);
        let mut steps = lanes::next_steps(
            &view,
            &self.utilization,
            &goals,
            &running,
            &limits,
            requested_ms,
            &quarantined,
        );
        // Splits and merges are not queued, and each merge is an operation. So they keep the limit of a single round.
        let mut reshapes = 0..Limits::of(&view).light;
        steps.retain(|step| {
            !matches!(step.kind, StepKind::Split { .. } | StepKind::Merge { .. }) || reshapes.next().is_some()
        });
        // What an operation names is its own: a shard that it has moved would come back before it is seen to be done, and
        // then it never would be.
        let named: BTreeSet<ShardId> = ledger
            .open()
            // How many copies there are to be is carried out by the planner.
            .filter(|op| op.state == OpState::Running && !matches!(op.goal, Goal::SetReplicas { .. }))
            .flat_map(|op| match &op.goal {
                // A scatter evens out one service, and the planner all together. Each would undo the other's moves.
                Goal::Scatter { service, .. } => {
                    let shards = see.map.shards().filter(|shard| shard.range.service() == service);
                    shards.map(|shard| shard.id).collect()
                }
                goal => Vec::from_iter(goal.shards()),
            })
            .collect();
        steps.retain(|step| step.why <= Why::Drain || !named.contains(&step.shard));
        // The directory lays down what a shard is to have, and a part has nothing of its whole before the directory has heard of it.
        let is_heard = |shard: ShardId| see.map.shard(shard).is_none_or(|shard| directory.knows(shard));
        steps.retain(|step| is_heard(step.shard));
        let mut spread_left = under_way + self.defer_transfers(see, &mut steps);
        for step in &steps {
            let is_for_evenness = self.begin_step(see, step, &view, None, out);
            spread_left += u64::from(is_for_evenness || step.why > Why::Drain);
        }
        if let Some(op) = rebalancing {
            self.note_planned(see, op, &view, spread_left);
        }
        running.extend(steps);
        let scatters = ledger.open().filter(|op| op.state == OpState::Running);
        for op in scatters.filter(|op| matches!(op.goal, Goal::Scatter { .. })) {
            let Some((view, goals)) = scattered(&view, &op.goal) else {
                continue;
            };
            let steps = lanes::next_scatter_steps(&view, &goals, &running, &limits, self.requested_ms(see, op));
            self.note_planned(see, op, &view, steps.len() as u64 + under_way);
            for step in &steps {
                self.begin_step(see, step, &view, Some(op), out);
            }
            running.extend(steps);
        }
    }

    /// Among far nodes, an election and a transfer each stop a shard's writes for over a second. So that they do not add up, a
    /// transfer for balance waits until the leader has lasted. Returns the number of steps that wait.
    fn defer_transfers(&mut self, see: &Seen<'_>, steps: &mut Vec<Step>) -> u64 {
        let (trip, now) = (see.longest_round_trip(), see.now());
        let (earlier, planned) = (std::mem::take(&mut self.deferred_transfers), steps.len());
        steps.retain(|step| {
            let is_for_balance = step.why >= Why::Leaders && matches!(step.kind, StepKind::TransferLeader { .. });
            let Some((term, _)) = see
                .map
                .leader(step.shard)
                .filter(|_| is_for_balance && trip >= FAR_ROUND_TRIP)
            else {
                return true;
            };
            let same_leader = earlier.get(&step.shard).filter(|(known, _)| *known == term);
            let since = same_leader.map_or(now, |&(_, since)| since);
            self.deferred_transfers.insert(step.shard, (term, since));
            now.since(since).0 >= SETTLED_ROUND_TRIPS * trip.0
        });
        (planned - steps.len()) as u64
    }

    /// Operations that name their shards themselves.
    pub(super) fn begin_named(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let ledger = &see.directory.ledger;
        let mut begins = Vec::new();
        let mut fails = Vec::new();
        let mut cuts = Vec::new();
        for op in ledger.open().filter(|op| op.state == OpState::Running) {
            let swap = |shard: ShardId, add: Option<NodeId>, remove: Option<NodeId>| Task {
                shard,
                op: op.id,
                step: see.swap_hosts(shard, add, remove),
            };
            match op.goal {
                Goal::Move { shard, from, to } => match see.is_made_idle(shard, from, to) {
                    true => fails.push((
                        op.id,
                        format!("{to} has a copy of {shard} by now, beside that of {from}"),
                    )),
                    false => begins.push(swap(shard, Some(to), Some(from))),
                },
                Goal::AddReplica { shard, to } => begins.push(swap(shard, Some(to), None)),
                Goal::RemoveReplica { shard, from } => begins.push(swap(shard, None, Some(from))),
                Goal::Replace { old, new } => {
                    let new = see.directory.last_successor(new);
                    let left = see
                        .map
                        .shards()
                        .filter(|shard| shard.replica_on_host(old).is_some() && shard.replica_on_host(new).is_none())
                        .filter(|shard| !ledger.tasks.contains_key(&shard.id));
                    let left = left.take(see.moves_per_plan() as usize);
                    begins.extend(left.map(|shard| swap(shard.id, Some(new), Some(old))));
                }
                Goal::Merge { left, right } => match (see.map.shard(left), see.map.shard(right)) {
                    (Some(l), Some(r)) if l.range.end < r.range.start => fails.push((
                        op.id,
                        format!("{left} was split, and is no neighbour of {right} any more"),
                    )),
                    (Some(l), Some(r)) if let Err(why) = l.range.keeps_order_with(&r.range) => fails.push((op.id, why)),
                    // What is being changed for another reason is settled first.
                    (Some(l), Some(r))
                        if ledger.tasks.contains_key(&l.id)
                            || ledger.tasks.contains_key(&r.id)
                            || l.settled_nodes().is_none()
                            || r.settled_nodes().is_none()
                            || self.needs_repair(see, l)
                            || self.needs_repair(see, r)
                            || l.is_frozen(see.clock.wall_ms)
                            || r.is_frozen(see.clock.wall_ms) => {}
                    (Some(l), Some(r)) => match align(l, r) {
                        Ok(Some((add, remove))) => begins.push(Task {
                            shard: right,
                            op: op.id,
                            step: TaskStep::Swap {
                                add: Some((add, ReplicaId(0))),
                                remove: Some(remove),
                            },
                        }),
                        Ok(None) => begins.push(Task {
                            shard: left,
                            op: op.id,
                            step: TaskStep::Merge { right },
                        }),
                        Err(why) => fails.push((op.id, why)),
                    },
                    _ => {}
                },
                Goal::Split { ref at, .. } => {
                    cuts.extend(see.next_cut(&op.goal, at).into_iter().map(|cut| (op.id, cut)))
                }
                _ => {}
            }
        }
        for (op, (shard, at)) in cuts {
            self.begin_cut(see, op, shard, at);
        }
        for task in begins {
            let rests = self.rests(see.now(), task.shard, &task.step) || see.would_delay_repair(&task);
            match &ledger.ops[&task.op].goal {
                _ if rests || ledger.tasks.contains_key(&task.shard) => {}
                Goal::Replace { .. } => self.queue.push(see, task, false),
                goal if self.is_reached(see, goal) => {}
                _ => out.ledger(LedgerCommand::Begin(task)),
            }
        }
        for (op, why) in fails {
            out.turn(see.clock.wall_ms, op, OpState::Failed, why);
        }
    }

    /// `asked` is the operation that wants it, where it is not for the planner to know. Says whether it is a rebalancing's:
    /// what no other operation wants is, and such an operation is not over before that is done, whatever it is for.
    pub(super) fn begin_step(
        &mut self,
        see: &Seen<'_>,
        step: &Step,
        view: &ClusterView,
        asked: Option<&Op>,
        out: &mut Asks,
    ) -> bool {
        let ledger = &see.directory.ledger;
        let running = |goal: &dyn Fn(&Goal) -> bool| ledger.open().find(|op| goal(&op.goal));
        let (add, remove) = match step.kind {
            StepKind::TransferLeader { to, .. } => {
                self.begin_transfer(see.now(), step, to);
                return false;
            }
            StepKind::Split { by, .. } => {
                self.look_for_cut(see, step.shard, view, by);
                return false;
            }
            StepKind::Merge { right } => {
                let goal = Goal::Merge {
                    left: step.shard,
                    right,
                };
                if ledger.same(&goal, RequestId(0)).is_none() {
                    self.start_own(see, goal, "small neighbours", out);
                }
                return false;
            }
            StepKind::AddReplica { node } => (Some(node), None),
            StepKind::SwapReplica { from, to, .. } => (Some(to), Some(from)),
            StepKind::RemoveReplica { node } => (None, Some(node)),
        };
        // A move within a host is part of no drain or healing of that host.
        let left_host = remove
            .map(NodeId::host)
            .filter(|&host| Some(host) != add.map(NodeId::host));
        let for_node = left_host.and_then(|from| running(&|goal: &Goal| goal.node() == Some(from)));
        let lost = left_host
            .and_then(|from| view.node(from))
            .filter(|node| node.is_lost(&view.settings));
        // Replicas that are added or removed because an operator set their number.
        let for_copies = match step.kind {
            StepKind::SwapReplica { .. } => None,
            _ => running(&|goal: &Goal| matches!(goal, Goal::SetReplicas { of, .. } if see.is_within(step.shard, of))),
        };
        let op = match (asked.or(for_node).or(for_copies), lost) {
            (Some(op), _) => Some(op),
            (None, Some(node)) => {
                self.start_own(see, Goal::Heal { node: node.id }, "it does not answer", out);
                return false;
            }
            (None, None) => running(&|goal: &Goal| *goal == Goal::Rebalance),
        };
        let Some(op) = op else {
            let because = match remove.filter(|&node| see.disk_of(node).is_short) {
                Some(node) => format!("the disk of {node} is nearly full"),
                None => step.why.to_string(),
            };
            self.start_own(see, Goal::Rebalance, &because, out);
            return true;
        };
        let is_rebalance = op.goal == Goal::Rebalance;
        // Pausing a rebalance does not pause the healing of lost replicas, and no pause holds up the repair of a quarantined one.
        let is_repair = see
            .map
            .shard(step.shard)
            .is_some_and(|shard| !shard.quarantined.is_empty());
        let ignores_pause = (is_rebalance || is_repair) && step.why == Why::Heal;
        let (op, is_running) = (op.id, op.state == OpState::Running || ignores_pause);
        let task = Task {
            shard: step.shard,
            op,
            step: TaskStep::Swap {
                add: add.map(|node| (node, ReplicaId(0))),
                remove,
            },
        };
        if is_running && !self.rests(see.now(), task.shard, &task.step) {
            match add {
                Some(_) => self.queue.push(see, task, ignores_pause),
                None => out.ledger(LedgerCommand::Begin(task)),
            }
        }
        is_rebalance
    }

    fn begin_transfer(&mut self, now: Time, step: &Step, to: NodeId) {
        self.handed_over.insert(step.shard, (now, to));
        self.remember(RecentMove {
            shard: step.shard,
            what: Moved::Leader,
            from: step.nodes().next().unwrap_or(to),
            to,
            at_ms: now.since(Time(0)).as_millis(),
        });
        self.transfers.push((step.shard, to));
    }

    pub(super) fn start_own(&self, see: &Seen<'_>, goal: Goal, because: &str, out: &mut Asks) {
        let op = Box::new(self.new_op(see, goal, OWN, because, RequestId(0)));
        out.ledger(LedgerCommand::Start { op, at: None });
    }

    /// An operation as it begins.
    pub(crate) fn new_op(&self, see: &Seen<'_>, goal: Goal, by: &str, because: &str, request: RequestId) -> Op {
        let (total, total_bytes) = self.left_of(see, &goal);
        let inverse = see.inverse_of(&goal);
        Op {
            id: OpId(0),
            goal,
            pace: see.directory.ledger.settings.pace,
            protect_p99_us: 0,
            state: OpState::Running,
            by: by.to_owned(),
            because: because.chars().take(BECAUSE_MAX).collect(),
            request,
            created_ms: see.clock.wall_ms,
            ended_ms: 0,
            total,
            total_bytes,
            result: String::new(),
            config_epoch: see.directory.history.epoch(),
            inverse,
            undoes: None,
        }
    }
}

impl Seen<'_> {
    /// How many times longer than in a small cluster a plan has to last.
    fn plan_intervals(&self) -> u32 {
        self.pause(PLAN_EVERY_PER_THOUSAND).0.div_ceil(PLAN_EVERY.0).max(1) as u32
    }

    /// The most moves that one node can finish until the next plan.
    fn moves_per_plan(&self) -> u32 {
        (self.pace().copies_per_node() * UNITS_PER_COPY)
            .saturating_mul(self.plan_intervals())
            .min(STEPS_PER_PLAN_MAX)
    }

    /// Enough steps to keep every node busy until the next plan.
    fn limits(&self, view: &ClusterView) -> Limits {
        let (round, copies_per_node) = (Limits::of(view), self.moves_per_plan());
        let light = round.light.saturating_mul(self.plan_intervals());
        let total = copies_per_node
            .saturating_mul(view.nodes.len() as u32)
            .saturating_add(light);
        Limits {
            total: total.min(STEPS_PER_PLAN_MAX).max(round.total),
            copies_per_node,
            light,
        }
    }

    /// Whether a shard without a task has copies at both ends of a move, the new one a voter: another change put the other one there.
    fn is_made_idle(&self, shard: ShardId, from: NodeId, to: NodeId) -> bool {
        let votes_on = |shard: &ShardDescriptor, node: NodeId| {
            let copy = shard.replica_on_host(node);
            copy.is_some_and(|copy| copy.role == ReplicaRole::Voter)
        };
        !self.directory.ledger.tasks.contains_key(&shard)
            && self
                .map
                .shard(shard)
                .is_some_and(|shard| shard.replica_on_host(from).is_some() && votes_on(shard, to))
    }
}
