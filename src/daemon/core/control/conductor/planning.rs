//! From what is known to what begins next.
use super::claims::Claims;
use super::plan_job::Planned;
use super::{Asks, BECAUSE_MAX, Conductor, OWN, PLAN_EVERY, PLAN_EVERY_PER_THOUSAND, Seen, align};
use isx_placement::plan::{Limits, Step, StepKind, Why};
use isx_placement::price::UNITS_PER_COPY;
use isx_placement::view::{ClusterView, Moved, RecentMove};
use isx_protocol::id::{Epoch, NodeId, OpId, ReplicaId, RequestId, ShardId};
use isx_protocol::op::{Goal, Op, OpState, Task, TaskStep};
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};
use isx_state::directory::ledger::{LedgerCommand, OPS_RUNNING_MAX};
use isx_state::time::{Span, Time};

/// Bounds the time of one plan, and of each pass over its queue.
const STEPS_PER_PLAN_MAX: u32 = 8_192;
/// Further lost nodes are healed by the planner's rebalancing. The ledger has room for few operations, and operators need some of it.
const HEALS_MAX: usize = OPS_RUNNING_MAX / 4;
/// From this round trip on, nodes count as far apart.
const FAR_ROUND_TRIP: Span = Span::millis(100);
/// The round trips for which a far leader must have lasted before its leadership moves for balance.
const SETTLED_ROUND_TRIPS: u64 = 10;

impl Conductor {
    /// Gives a transfer time before another one is planned. Until it is over it counts where it goes: among far nodes that is
    /// many plans later, and each of them would send as many after it.
    pub(super) fn transfers_under_way(&self, see: &Seen<'_>) -> Vec<Step> {
        let within = see.hands_over_within();
        let recent = self
            .handed_over
            .iter()
            .filter(|(_, (at, _))| see.now().since(*at) < within);
        let step = |(&shard, &(_, to)): (&ShardId, &(Time, NodeId))| {
            let (_, from) = see.map.leader(shard)?;
            Some(Step {
                shard,
                epoch: Epoch(0),
                kind: StepKind::TransferLeader { from, to },
                why: Why::Leaders,
                bytes: 0,
            })
        };
        recent.filter_map(step).collect()
    }

    pub(super) fn begin_planned(&mut self, see: &Seen<'_>, planned: Planned, out: &mut Asks) {
        let (directory, view, mut steps) = (see.directory, &planned.view, planned.steps);
        // As long as they count, there may be steps for which the planner has no room.
        let under_way = self.transfers_under_way(see).len() as u64;
        // The directory lays down what a shard is to have, and a part has nothing of its whole before the directory has heard of it.
        steps.retain(|step| see.map.shard(step.shard).is_none_or(|shard| directory.knows(shard)));
        let mut spread_left = under_way + self.defer_transfers(see, &mut steps);
        let open = Vec::from_iter(directory.ledger.open());
        let mut own = Vec::new();
        for step in &steps {
            let is_for_evenness = self.begin_step(see, step, view, (&open, None), &mut own, out);
            spread_left += u64::from(is_for_evenness || step.why > Why::Drain);
        }
        if let Some(outlook) = planned.rebalancing {
            self.note_planned(see, outlook, spread_left);
        }
        let claims = Claims::of(see);
        for (outlook, steps) in planned.scatters {
            let Some(op) = open
                .iter()
                .find(|op| op.id == outlook.of.op && op.state == OpState::Running)
            else {
                continue;
            };
            self.note_planned(see, outlook, steps.len() as u64 + under_way);
            // A merge brings together what a scatter separates, so the scatter waits for it.
            for step in steps.iter().filter(|step| !claims.shards.contains_key(&step.shard)) {
                self.begin_step(see, step, view, (&open, Some(op)), &mut own, out);
            }
        }
        for (goal, because) in own {
            self.start_own(see, goal, &because, out);
        }
    }

    /// Queues the moves to the successors of replaced nodes.
    pub(super) fn begin_replacements(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let ledger = &see.directory.ledger;
        for (old, new) in see.directory.due_replacements() {
            let goal = Goal::Replace { old, new };
            if ledger.conflict(&goal).is_none() {
                self.start_own(see, goal, "its successor has joined", out);
            }
        }
        for op in ledger.open().filter(|op| op.state == OpState::Running) {
            let Goal::Replace { old, new } = op.goal else { continue };
            let new = see.directory.last_successor(new);
            let left = see.map.shards_on_host(old);
            let left =
                left.filter(|shard| shard.replica_on_host(new).is_none() && !ledger.tasks.contains_key(&shard.id));
            for shard in left.take(see.moves_per_plan() as usize) {
                let task = Task {
                    shard: shard.id,
                    op: op.id,
                    step: see.swap_hosts(shard.id, Some(new), Some(old)),
                };
                if !self.rests(see.now(), task.shard, &task.step) && !see.would_delay_repair(&task) {
                    self.queue.push(see, task, false);
                }
            }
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
                            || see.down_node_of(l).is_some()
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
    /// `own` collects the operations that have to start first, with their reasons.
    fn begin_step(
        &mut self,
        see: &Seen<'_>,
        step: &Step,
        view: &ClusterView,
        (open, asked): (&[&Op], Option<&Op>),
        own: &mut Vec<(Goal, String)>,
        out: &mut Asks,
    ) -> bool {
        let ledger = &see.directory.ledger;
        let running = |goal: &dyn Fn(&Goal) -> bool| open.iter().copied().find(|op| goal(&op.goal));
        let is_heal = |goal: &Goal| matches!(goal, Goal::Heal { .. });
        let goals = open.iter().map(|op| &op.goal).chain(own.iter().map(|(goal, _)| goal));
        let may_start_heal = goals.filter(|goal| is_heal(goal)).count() < HEALS_MAX;
        let is_starting = |node: NodeId| own.iter().any(|(goal, _)| *goal == Goal::Heal { node });
        let has_own_heal = may_start_heal || step.nodes().any(|node| is_starting(node.host()));
        let mut start_own = |goal: Goal, because: &str| {
            if own.iter().all(|(known, _)| *known != goal) {
                own.push((goal, because.to_owned()));
            }
        };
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
                    start_own(goal, "small neighbours");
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
            (None, Some(node)) if has_own_heal => {
                start_own(Goal::Heal { node: node.id }, "it does not answer");
                return false;
            }
            (None, _) => running(&|goal: &Goal| *goal == Goal::Rebalance),
        };
        let Some(op) = op else {
            let because = match remove.filter(|&node| see.disk_of(node).is_short) {
                Some(node) => format!("the disk of {node} is nearly full"),
                None => step.why.to_string(),
            };
            start_own(Goal::Rebalance, &because);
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
    pub(super) fn limits(&self, view: &ClusterView) -> Limits {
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
