//! The planner: what it does in which order, and which steps may begin now.
use std::collections::{BTreeMap, BTreeSet};

use super::draft::Draft;
pub use super::steps::{BlockCode, Blocker, Goals, Note, PeakDisk, Plan, Range, SplitBy, Spread, Step, StepKind, Why};
use super::view::{ClusterView, Intent};
use isx_protocol::id::{NodeId, ShardId};

/// Plans everything that is to be done.
pub fn plan(view: &ClusterView, goals: &Goals) -> Plan {
    plan_with(view, goals, &[], &[])
}

/// Plans as if the operator wanted `intents` of nodes, around steps that are under way.
pub fn plan_with(view: &ClusterView, goals: &Goals, intents: &[(NodeId, Intent)], running: &[Step]) -> Plan {
    reported(Draft::new(view, goals, intents, running), goals)
}

/// Plans for an operator who requests evenness now: no cooldown keeps the counts uneven.
pub fn plan_requested(view: &ClusterView, goals: &Goals) -> Plan {
    reported(draft(view, goals, &[], Some(view.now_ms)), goals)
}

/// Describes the spread as it is. `requested_ms`: when an operator requested evenness, if one did.
pub fn describe(view: &ClusterView, goals: &Goals, requested_ms: Option<u64>) -> Vec<Note> {
    draft(view, goals, &[], requested_ms).report(goals)
}

fn draft<'v>(view: &'v ClusterView, goals: &Goals, running: &[Step], requested_ms: Option<u64>) -> Draft<'v> {
    let mut draft = Draft::new(view, goals, &[], running);
    if let Some(since_ms) = requested_ms {
        draft.set_requested(since_ms);
    }
    draft
}

/// The plan, with notes on the spread that it ends with.
fn reported(draft: Draft<'_>, goals: &Goals) -> Plan {
    let mut draft = run_passes(draft, goals);
    let notes = draft.report(goals);
    let mut plan = draft.finish();
    for mut note in notes {
        if !plan.steps.is_empty() {
            note.text.insert_str(0, "afterwards, ");
        }
        plan.notes.push(note);
    }
    plan
}

fn run_passes<'v>(mut draft: Draft<'v>, goals: &Goals) -> Draft<'v> {
    if goals.heal {
        draft.heal();
    }
    if goals.drain {
        draft.drain();
    }
    if goals.zones {
        draft.repair_zones();
    }
    if goals.split {
        draft.split();
    }
    if goals.merge {
        draft.merge();
    }
    if goals.replicas {
        draft.spread_replicas();
    }
    if goals.bytes {
        draft.spread_bytes();
    }
    if goals.leaders {
        draft.spread_leaders();
    }
    if goals.load {
        draft.spread_load();
    }
    draft
}

/// How much a runner does at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Steps in all.
    pub total: u32,
    /// Copies that a node sends or receives.
    pub copies_per_node: u32,
    /// Steps without copies: transfers, splits, merges, removals.
    pub light: u32,
}

impl Limits {
    /// What the pace of the settings allows.
    pub fn of(view: &ClusterView) -> Self {
        let nodes = view.nodes.len() as u32;
        Self {
            total: (nodes * 4).max(8),
            copies_per_node: view.settings.pace.copies_per_node(),
            light: (nodes * 2).max(4),
        }
    }
}

/// The first steps that can begin now beside those that run. For a live view, every second: it plans no further than
/// there is room.
pub fn next_steps(view: &ClusterView, goals: &Goals, running: &[Step], limits: &Limits) -> Vec<Step> {
    next_steps_for(view, goals, running, limits, None)
}

/// [`next_steps`], where an operator may have requested evenness at `requested_ms`.
pub fn next_steps_for(
    view: &ClusterView,
    goals: &Goals,
    running: &[Step],
    limits: &Limits,
    requested_ms: Option<u64>,
) -> Vec<Step> {
    next_repairs_and_steps(view, goals, running, limits, requested_ms, &BTreeMap::new())
}

/// [`next_steps_for`], where each shard in `quarantined` has a replica on that node to be replaced first.
pub fn next_repairs_and_steps(
    view: &ClusterView,
    goals: &Goals,
    running: &[Step],
    limits: &Limits,
    requested_ms: Option<u64>,
    quarantined: &BTreeMap<ShardId, NodeId>,
) -> Vec<Step> {
    let room = (limits.total as usize).saturating_sub(running.len());
    if room == 0 {
        return Vec::new();
    }
    // More than there is room for: some wait for a node or for an earlier step of their shard.
    let goals = Goals {
        steps_max: Some(goals.steps_max.unwrap_or(usize::MAX).min(room * 8 + 64)),
        ..goals.clone()
    };
    let mut draft = draft(view, &goals, running, requested_ms);
    draft.replace_quarantined(quarantined);
    let plan = run_passes(draft, &goals).finish();
    let leaders: BTreeMap<ShardId, NodeId> = if plan.steps.is_empty() {
        BTreeMap::new()
    } else {
        let wanted: BTreeSet<ShardId> = plan.steps.iter().chain(running).map(|step| step.shard).collect();
        let leads = |shard: &super::view::ShardView| Some((shard.id, shard.leader?));
        let led = view.shards.iter().filter(|shard| wanted.contains(&shard.id));
        led.filter_map(leads).collect()
    };
    let mut copies: BTreeMap<NodeId, u32> = BTreeMap::new();
    let ends = |step: &Step| {
        let receiver = step.receiver();
        let sender = receiver.and_then(|_| leaders.get(&step.shard).copied());
        receiver.into_iter().chain(sender)
    };
    let mut light = 0;
    let mut touched: BTreeSet<ShardId> = BTreeSet::new();
    for step in running {
        for node in ends(step) {
            *copies.entry(node).or_default() += 1;
        }
        light += u32::from(step.receiver().is_none());
        touched.extend(step.shards());
    }
    let mut chosen = Vec::new();
    for step in plan.steps {
        if chosen.len() == room {
            break;
        }
        let is_free = step.shards().all(|shard| !touched.contains(&shard));
        // Whether it begins now or not: a later step of the same shard waits for this one.
        touched.extend(step.shards());
        let has_room = match step.receiver() {
            None => light < limits.light,
            Some(_) => ends(&step).all(|node| copies.get(&node).copied().unwrap_or(0) < limits.copies_per_node),
        };
        if !is_free || !has_room {
            continue;
        }
        for node in ends(&step) {
            *copies.entry(node).or_default() += 1;
        }
        light += u32::from(step.receiver().is_none());
        chosen.push(step);
    }
    chosen
}
