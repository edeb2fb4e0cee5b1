//! How operations go: phases, speed, what is left, what limits them.
use std::collections::{BTreeMap, VecDeque};

use super::claims::Claims;
use super::{Conductor, Seen};
use crate::small_map::SmallMap;
use isx_protocol::id::{NodeId, OpId, ShardId};
use isx_protocol::op::{Goal, Op, OpPhase, OpSpeed, OpState, TaskStep};
use isx_protocol::shard_map::Membership;
use isx_state::limits::WHOLE_MAP_SHARDS_MAX;
use isx_state::time::{Span, Time};

/// How much was done at which time, over the last ten minutes.
#[derive(Debug, Default)]
pub(super) struct Meter {
    samples: VecDeque<Sample>,
    /// Most that was ever left of each phase: what it has in all, as it looks now.
    pub most: BTreeMap<&'static str, u64>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Time,
    bytes: u64,
    steps: u64,
}

impl Meter {
    fn add(&mut self, at: Time, bytes: u64, steps: u64) {
        self.samples.push_back(Sample { at, bytes, steps });
        while self
            .samples
            .front()
            .is_some_and(|first| at.since(first.at) > Span::secs(600))
        {
            self.samples.pop_front();
        }
    }

    fn speed(&self) -> OpSpeed {
        let over = |span: Span| {
            let last = *self.samples.back()?;
            let first = *self.samples.iter().find(|sample| last.at.since(sample.at) <= span)?;
            let ms = last.at.since(first.at).as_millis();
            let per = |done: u64, unit_ms: u64| (done * unit_ms).checked_div(ms).unwrap_or(0);
            Some((
                per(last.bytes.saturating_sub(first.bytes), 1_000),
                per(last.steps.saturating_sub(first.steps), 3_600_000),
            ))
        };
        let (minute, ten) = (over(Span::secs(60)), over(Span::secs(600)));
        let (minute, ten) = (minute.unwrap_or_default(), ten.unwrap_or_default());
        OpSpeed {
            bytes_per_s: (minute.0, ten.0),
            steps_per_h: (minute.1, ten.1),
        }
    }
}

impl Conductor {
    /// Records the progress of operations even if no client asks: a query must change nothing.
    pub(super) fn measure(&mut self, see: &Seen<'_>) {
        let now = see.now();
        let ledger = &see.directory.ledger;
        if self.unmeasured.is_empty() && now.since(self.last_measured) >= MEASURE_EVERY {
            self.last_measured = now;
            let is_copied = |(shard, to): &(ShardId, NodeId)| {
                let task = ledger.tasks.get(shard);
                task.is_some_and(|task| matches!(task.step, TaskStep::Swap { add: Some((node, _)), .. } if node == *to))
            };
            self.copied.retain(|copy, _| is_copied(copy));
            self.unmeasured = ledger.open().map(|op| op.id).collect();
            self.meters.retain(|id, _| self.unmeasured.contains(id));
            self.measured.retain(|id, _| ledger.ops.contains_key(id));
        }
        // A lost zone has an operation for each node, and each of them reads the shards of its node.
        let mut read = 0;
        while read < WHOLE_MAP_SHARDS_MAX
            && let Some(id) = self.unmeasured.pop()
        {
            let Some(op) = ledger.ops.get(&id).filter(|op| !op.state.is_over()) else {
                continue;
            };
            let (left, left_bytes) = self.left_of(see, &op.goal);
            let left_bytes = left_bytes.saturating_sub(self.copied_for(see, id));
            let bytes = op.total_bytes.saturating_sub(left_bytes);
            let (steps, phases) = (self.total_steps(op, left) - left, self.phases_left(see, &op.goal));
            read += op.goal.node().map_or(0, |node| see.map.replicas_on_host(node));
            self.measured.insert(id, (steps, bytes));
            let meter = self.meters.entry(id).or_default();
            meter.add(now, bytes, steps);
            for (name, left) in phases {
                let most = meter.most.entry(name).or_default();
                *most = left.max(*most);
            }
        }
    }

    /// What an operation's tasks have copied that are not done yet. Unit: bytes.
    pub(super) fn copied_for(&self, see: &Seen<'_>, op: OpId) -> u64 {
        let tasks = &see.directory.ledger.tasks;
        let of_op = |shard: &ShardId| tasks.get(shard).is_some_and(|task| task.op == op);
        let copied = self.copied.iter().filter(|((shard, _), _)| of_op(shard));
        copied.map(|(_, bytes)| bytes).sum()
    }

    /// What is left of each part of an operation.
    fn phases_left(&self, see: &Seen<'_>, goal: &Goal) -> Vec<(&'static str, u64)> {
        let led = |node: NodeId| see.led_by(node).count() as u64;
        let held = |node: NodeId| see.map.shards_on_host(node).count() as u64;
        let is_member = |node: NodeId| {
            let known = see.map.nodes.get(&node);
            u64::from(known.is_some_and(|info| info.membership != Membership::Gone))
        };
        match goal {
            Goal::Drain {
                node,
                everything: false,
            } => vec![("hand over leaders", led(*node))],
            Goal::Drain { node, .. } => vec![("hand over leaders", led(*node)), ("move copies", held(*node))],
            Goal::Leave { node } | Goal::Replace { old: node, .. } => vec![
                ("hand over leaders", led(*node)),
                ("move copies", held(*node)),
                ("end membership", is_member(*node)),
            ],
            Goal::Heal { node } => vec![("make copies again", held(*node))],
            Goal::Merge { left, right } => {
                let apart = match (see.map.shard(*left), see.map.shard(*right)) {
                    (Some(left), Some(right)) => right
                        .replicas
                        .iter()
                        .filter(|r| left.replica_on(r.node).is_none())
                        .count() as u64,
                    _ => 0,
                };
                vec![
                    ("bring copies together", apart),
                    ("freeze and take over", u64::from(!self.is_reached(see, goal))),
                ]
            }
            Goal::Split { .. } => vec![("cut", self.left_of(see, goal).0)],
            Goal::Rebalance | Goal::Scatter { .. } => vec![("spread", self.left_of(see, goal).0)],
            Goal::Move { .. } | Goal::AddReplica { .. } | Goal::RemoveReplica { .. } | Goal::SetReplicas { .. } => {
                vec![("change copies", self.left_of(see, goal).0)]
            }
        }
    }

    /// The parts of an operation with what is done and what there is in all.
    pub(super) fn phases_of(&self, see: &Seen<'_>, op: &Op) -> Vec<OpPhase> {
        // The shards no longer show how far it had come.
        if matches!(op.state, OpState::Cancelled | OpState::Failed) {
            return Vec::new();
        }
        let meter = self.meters.get(&op.id);
        let phases = self.phases_left(see, &op.goal).into_iter().map(|(name, left)| {
            let left = if op.state.is_over() { 0 } else { left };
            let most = meter.and_then(|meter| meter.most.get(name)).copied();
            let total = most.unwrap_or(0).max(left);
            OpPhase {
                name: name.to_owned(),
                done: total - left,
                total,
            }
        });
        phases.collect()
    }

    pub(super) fn speed_of(&self, op: &Op) -> OpSpeed {
        self.meters.get(&op.id).map(Meter::speed).unwrap_or_default()
    }
}

impl Seen<'_> {
    /// What keeps it from being faster, in a few words.
    pub(super) fn limit_of(&self, op: &Op, tasks: usize, left: u64) -> String {
        match op.state {
            OpState::Running if let Some(node) = self.down_for_merge(&op.goal) => format!("{node}, which is down"),
            OpState::Running if tasks > 0 => self.protecting(op).unwrap_or_else(|| {
                self.busiest()
                    .filter(|(_, busy)| *busy >= op.pace.copies_per_node())
                    .map_or_else(
                        || "the copies under way".to_owned(),
                        |(node, busy)| format!("pace {} at {node}: {busy} at a time", op.pace),
                    )
            }),
            OpState::Running if left > 0 => self
                .claim_on(&op.goal)
                .unwrap_or_else(|| "hand-overs and rounds".to_owned()),
            OpState::Paused => "paused".to_owned(),
            _ => String::new(),
        }
    }

    /// A merge takes place on the left shard's nodes, and needs all of them.
    fn down_for_merge(&self, goal: &Goal) -> Option<NodeId> {
        let &Goal::Merge { left, .. } = goal else {
            return None;
        };
        self.down_node_of(self.map.shard(left)?)
    }

    /// The operation to which a scatter leaves one of its shards.
    fn claim_on(&self, goal: &Goal) -> Option<String> {
        let Goal::Scatter { service, .. } = goal else {
            return None;
        };
        let is_scattered = |id| self.map.shard(id).is_some_and(|shard| shard.range.service() == service);
        let (shard, op) = Claims::of(self)
            .shards
            .into_iter()
            .find(|&(shard, _)| is_scattered(shard))?;
        Some(format!("{op}, which changes {shard}"))
    }

    /// The node that takes part in most copies, and in how many.
    fn busiest(&self) -> Option<(NodeId, u32)> {
        let mut busy: SmallMap<NodeId, u32> = SmallMap::default();
        for step in self.running_steps() {
            let source = self.map.leader(step.shard).map(|(_, node)| node);
            for node in step
                .receiver()
                .into_iter()
                .chain(source.filter(|_| step.receiver().is_some()))
            {
                *busy.entry(node).or_default() += 1;
            }
        }
        busy.into_iter()
            .max_by_key(|&(node, count)| (count, std::cmp::Reverse(node)))
    }

    /// Whether copies are slowed down for the sake of writes, and in a few words by how much these suffer.
    fn protecting(&self, op: &Op) -> Option<String> {
        let ms = |us: u64| us.div_ceil(1_000);
        (self.copying.lowest_rate < op.pace.bytes_per_second()).then(|| match self.copying.suffering {
            Some((p99, limit)) => format!("protecting p99 {} ms (now {} ms)", ms(limit), ms(p99)),
            None => "protecting p99, and speeding up again".to_owned(),
        })
    }
}

/// How much longer it takes, from what was measured; by the pace where nothing was yet. Unit: s.
pub(super) fn eta_of(op: &Op, speed: OpSpeed, left: u64, left_bytes: u64) -> Option<(u64, u64)> {
    if op.state.is_over() || op.state == OpState::Paused || left == 0 {
        return None;
    }
    let (amount, (minute, ten)) = match left_bytes {
        0 => (left * 3_600, speed.steps_per_h),
        bytes => (bytes, speed.bytes_per_s),
    };
    let (slow, fast) = (minute.min(ten), minute.max(ten));
    match (slow, fast) {
        (_, 0) if left_bytes > 0 => {
            let least = left_bytes / op.pace.bytes_per_second();
            Some((least, least + least / 2 + 1))
        }
        (_, 0) => None,
        // What has just stood still may go on standing still.
        (0, fast) => Some((amount / fast, amount / fast * 4 + 1)),
        (slow, fast) => Some((amount / fast, (amount / slow).max(amount / fast * 3 / 2) + 1)),
    }
}

const MEASURE_EVERY: Span = Span::secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_is_over_one_minute_and_over_ten() {
        let mut meter = Meter::default();
        for second in 0..=600u64 {
            // A megabyte a second for nine minutes, then ten of them.
            let bytes = second.min(540) * 1_000_000 + second.saturating_sub(540) * 10_000_000;
            meter.add(Time(0) + Span::secs(second), bytes, second / 10);
        }
        let speed = meter.speed();
        assert_eq!(speed.bytes_per_s, (10_000_000, 1_900_000));
        assert_eq!(speed.steps_per_h, (360, 360));
        meter.add(Time(0) + Span::secs(1_300), 2_000_000_000, 100);
        assert_eq!(
            meter.speed().bytes_per_s,
            (0, 0),
            "what is older than ten minutes says nothing"
        );
    }
}
