//! What the directory's leader tells of operations, tasks, and what is in their way.
use std::cell::OnceCell;

use super::ending::is_superseded;
use super::plans::plan_merge;
use super::progress::eta_of;
use super::{Conductor, STEPS_SHOWN, Seen, TELL_TROUBLE_AFTER, Trouble, told};
use crate::waits::Reasons;
use isx_placement::check;
use isx_placement::plan::{Blocker, Goals, Plan, StepKind, plan};
use isx_placement::price::price;
use isx_placement::view::{ClusterView, Intent, Moved};
use isx_protocol::error::Code;
use isx_protocol::id::{DIRECTORY_SHARD, OpId, ShardId};
use isx_protocol::op::{Goal, Op, OpBlocker, OpState, OpView, Task, TaskStep};
use isx_protocol::shard_map::Membership;
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};
use isx_protocol::waits::{Object, WaitCode};
use isx_state::directory::Directory;
use isx_state::time::{Span, Time};

impl Conductor {
    /// Operations that are not over, and what shards are going through for them, with what is in the way: a line each.
    pub(crate) fn undertakings(&self, directory: &Directory) -> Vec<String> {
        let ledger = &directory.ledger;
        let ops = ledger
            .open()
            .map(|op| format!("{} is {}: {}, by {}", op.id, op.state, op.goal, op.by));
        let tasks = ledger.tasks.values().map(|task| {
            let trouble = self.trouble.get(&task.shard);
            let trouble = trouble.map_or_else(String::new, |trouble| format!(": {} {}", trouble.code, trouble.text));
            format!("{} for {}: {:?}{trouble}", task.shard, task.op, task.step)
        });
        ops.chain(tasks).collect()
    }

    /// Lists shards that rest after a move, and operators who wait to hear whether a service can be dropped.
    pub(crate) fn list_waits(&self, directory: &Directory, reasons: &mut Reasons) {
        let cooldown = Span::millis(directory.ledger.settings.cooldown_ms);
        for moved in self.recent.iter().filter(|moved| moved.what == Moved::Replica) {
            let since = Time(0) + Span::millis(moved.at_ms);
            if reasons.now < since + cooldown {
                let detail = format!("from {} to {}", moved.from, moved.to);
                reasons
                    .add(WaitCode::Cooldown, Object::Shard(moved.shard))
                    .since(since)
                    .detail(detail);
            }
        }
        for check in &self.drop_checks {
            let reason = reasons
                .add(WaitCode::Order, Object::Shard(DIRECTORY_SHARD))
                .since(check.since);
            reason
                .on(check.open.values().map(|(shard, _)| Object::Shard(*shard)))
                .holding([&check.waiting]);
        }
    }

    pub(super) fn op_views(&self, see: &Seen<'_>, all: bool) -> Vec<OpView> {
        let view = self.cluster_view(see, None);
        let ops = see.directory.ledger.ops.values();
        let ops = ops.filter(|op| all || !op.state.is_over());
        let (now, repairs) = (check::tolerance(&view).nodes, OnceCell::new());
        ops.map(|op| {
            let (lowest, after) = tolerance_ahead(see, op, &view, &repairs).unwrap_or((now, now));
            self.op_view(see, op, &view, (now, lowest, after))
        })
        .collect()
    }

    fn op_view(&self, see: &Seen<'_>, op: &Op, view: &ClusterView, tolerance: (u32, u32, u32)) -> OpView {
        let now = see.now();
        let is_over = op.state.is_over();
        let (left, left_bytes) = match op.state {
            OpState::Done | OpState::Undone => (0, 0),
            OpState::Cancelled
                if !op.goal.shards().is_empty() && !is_superseded(see, op) && self.is_reached(see, &op.goal) =>
            {
                (0, 0)
            }
            OpState::Cancelled | OpState::Failed => {
                let (steps, bytes) = self.measured.get(&op.id).copied().unwrap_or_default();
                (op.total.saturating_sub(steps), op.total_bytes.saturating_sub(bytes))
            }
            _ => self.left_of(see, &op.goal),
        };
        let total = self.total_steps(op, left);
        let total_bytes = op.total_bytes.max(left_bytes);
        let left_bytes = left_bytes.saturating_sub(self.copied_for(see, op.id));
        let mut steps = Vec::new();
        let mut blocked = Vec::new();
        let mut tasks = 0;
        for task in see.directory.ledger.tasks.values() {
            if task.op != op.id || op.id == OpId(0) {
                continue;
            }
            tasks += 1;
            if steps.len() < STEPS_SHOWN {
                steps.push(see.tell_task(task));
            }
            if let Some((leader, to)) = see.broken_link_of(task) {
                blocked.push(told(&Blocker::broken_link(leader.host(), to.host())));
                continue;
            }
            let trouble = self.trouble.get(&task.shard);
            if let Some(trouble) = trouble.filter(|trouble| now.since(trouble.first) > TELL_TROUBLE_AFTER) {
                blocked.push(self.tell_trouble(see, task.shard, trouble));
                let replicas = see.map.shard(task.shard).into_iter().flat_map(|shard| &shard.replicas);
                let slow = replicas.filter(|replica| see.disk_of(replica.node).is_slow);
                blocked.extend(slow.map(|replica| replica.node.host()).map(|node| OpBlocker {
                    code: "DISK_SLOW".to_owned(),
                    object: node.to_string(),
                    text: format!("the disk of {node} is slow, so its replica of {} may lag", task.shard),
                    next: format!("isxctl why {node}"),
                    since_ms: None,
                }));
            }
        }
        for (shard, trouble) in self.laid_by_of(now, op.id).filter(|_| !is_over) {
            blocked.push(self.tell_trouble(see, shard, trouble));
        }
        if !is_over && tasks == 0 && left > 0 {
            // Nothing is under way: what the planner has to say is what stands in the way.
            blocked.extend(obstacles(view, &op.goal).iter().map(told));
        }
        if let (Goal::Move { shard, to, .. } | Goal::AddReplica { shard, to }, 0, false) = (&op.goal, tasks, is_over) {
            let leader = see.map.leader(*shard).map(|(_, leader)| leader.host());
            let cut = leader.filter(|&leader| view.is_link_broken(leader, to.host()));
            blocked.splice(0..0, cut.map(|leader| told(&Blocker::broken_link(leader, to.host()))));
        }
        if let (Goal::Merge { left, right }, false) = (&op.goal, is_over) {
            let is_frozen = |id: &&ShardId| {
                see.map
                    .shard(**id)
                    .is_some_and(|shard| shard.is_frozen(see.clock.wall_ms))
            };
            blocked.extend([left, right].into_iter().filter(is_frozen).map(|id| OpBlocker {
                code: "FROZEN".to_owned(),
                object: id.to_string(),
                text: format!("{id} is frozen"),
                next: format!("isxctl shard thaw {id}"),
                since_ms: None,
            }));
        }
        let mut shown = op.clone();
        if op.state == OpState::Cancelled {
            let cuts = self
                .splitting
                .iter()
                .filter(|(_, splitting)| splitting.op == Some(op.id));
            steps.extend(cuts.map(|(shard, _)| format!("{shard} is being split")));
            if let Some(effect) = self.effect_of_cancelled(see, op, !steps.is_empty()) {
                shown.result += &format!("; {effect}");
            }
        }
        let speed = self.speed_of(op);
        // A new replica is refused its vote for as long as it copies, which blocks nothing.
        let is_stuck = op.state == OpState::Running
            && !blocked.is_empty()
            && blocked
                .iter()
                .filter(|blocker| ![Code::NotCaughtUp.to_string(), "DISK_SLOW".to_owned()].contains(&blocker.code))
                .count()
                >= tasks;
        // Beyond its first plan, a rebalancing knows only its next steps.
        let is_open_ended = self.rebalancings.contains_key(&op.id) && total > op.total;
        OpView {
            op: shown,
            done: total - left,
            total,
            done_bytes: total_bytes - left_bytes.min(total_bytes),
            total_bytes,
            speed,
            phases: self.phases_of(see, op),
            eta_s: eta_of(op, speed, left, left_bytes).filter(|_| !is_open_ended && !is_stuck),
            limited_by: match is_stuck {
                true => "blocked".to_owned(),
                false => see.limit_of(op, tasks, left),
            },
            steps,
            blocked,
            tolerance,
        }
    }

    fn tell_trouble(&self, see: &Seen<'_>, shard: ShardId, trouble: &Trouble) -> OpBlocker {
        let since = see.now().since(trouble.first).as_millis();
        OpBlocker {
            code: trouble.code.clone(),
            object: shard.to_string(),
            text: trouble.text.clone(),
            next: format!("isxctl shard show {shard}"),
            since_ms: Some(see.clock.wall_ms.saturating_sub(since)),
        }
    }
}

/// How many nodes may be lost at the lowest point of an operation's remaining steps, and after them. `None` if no step remains that
/// can change it. `repairs` caches the answer for all operations whose steps the planner chooses.
fn tolerance_ahead(see: &Seen<'_>, op: &Op, view: &ClusterView, repairs: &OnceCell<(u32, u32)>) -> Option<(u32, u32)> {
    let ahead = |plan: Plan| (plan.tolerance_lowest.nodes, plan.tolerance_after.nodes);
    let add = |shard, node| (shard, StepKind::AddReplica { node });
    let remove = |shard, node| (shard, StepKind::RemoveReplica { node });
    Some(match op.goal {
        _ if op.state.is_over() => return None,
        Goal::Split { .. } | Goal::Scatter { .. } => return None,
        Goal::Move { shard, from, to } => ahead(price(view, &[add(shard, to), remove(shard, from)])),
        Goal::AddReplica { shard, to } => ahead(price(view, &[add(shard, to)])),
        Goal::RemoveReplica { shard, from } => ahead(price(view, &[remove(shard, from)])),
        Goal::Merge { left, right } => ahead(plan_merge(view, see.map.shard(left)?, see.map.shard(right)?).ok()?),
        _ => *repairs.get_or_init(|| {
            // The planner skips shards with a task, but their steps remain too.
            let mut view = view.clone();
            view.shards.iter_mut().for_each(|shard| shard.is_busy = false);
            ahead(plan(&view, &Goals::needful()))
        }),
    })
}

/// What keeps an operation that is under way from emptying its node.
fn obstacles(view: &ClusterView, goal: &Goal) -> Vec<Blocker> {
    // The checks name only what is new with the operation, so they get the cluster without it.
    let mut before = view.clone();
    let Some(node) = before.nodes.iter_mut().find(|node| Some(node.id) == goal.node()) else {
        return Vec::new();
    };
    if node.is_lost(&view.settings) {
        return plan(
            view,
            &Goals {
                heal: true,
                ..Goals::none()
            },
        )
        .refusals;
    }
    let id = node.id;
    (node.intent, node.membership) = (Intent::Stay, Membership::Active);
    let checked = match goal.emptied() {
        Some(_) => check::check_leave(&before, &[id]),
        None => check::check_restart(&before, &[id]),
    };
    checked.err().unwrap_or_default()
}

impl Seen<'_> {
    pub(super) fn tell_task(&self, task: &Task) -> String {
        let shard = task.shard;
        match task.step {
            TaskStep::Swap { add, remove } => {
                let what = match (add, remove) {
                    (Some((to, _)), Some(from)) => format!("{shard} {from} -> {to}"),
                    (Some((to, _)), None) => format!("{shard} add {to}"),
                    (None, Some(from)) => format!("{shard} remove {from}"),
                    (None, None) => shard.to_string(),
                };
                let descriptor = self.map.shard(shard);
                let added = add.and_then(|(_, replica)| descriptor.and_then(|shard| shard.replica(replica)));
                let phase = match (add, added.map(|added| added.role)) {
                    (Some(_), None) => "adding a learner",
                    (Some(_), Some(ReplicaRole::Learner)) => "copying",
                    (Some(_), Some(_)) if descriptor.is_some_and(ShardDescriptor::is_joint) => "changing votes",
                    _ => "removing",
                };
                format!("{what}  {phase}")
            }
            TaskStep::Merge { right } => {
                let sealed = self.map.shard(right).is_some_and(|right| right.sealed.is_some());
                format!("{shard} merge {right}  {}", if sealed { "frozen" } else { "waiting" })
            }
        }
    }
}
