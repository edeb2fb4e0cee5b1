//! Tasks that their shard goes on refusing: laid by for a while.
//!
//! A shard is at one thing at a time. A task that can't be done as things are now would keep it from what it needs first:
//! a voter too many by the count of yesterday is needed today, because another one is lost. So a task that was refused
//! for long is taken back, and rests; meanwhile the planner looks at the shard as it is.
use super::{Conductor, Trouble};
use isx_protocol::error::Code;
use isx_protocol::id::{OpId, ShardId};
use isx_protocol::op::{Goal, Task, TaskStep};
use isx_state::time::{Span, Time};

/// A task that was taken back.
#[derive(Debug)]
pub(super) struct LaidBy {
    op: OpId,
    step: TaskStep,
    at: Time,
    pub trouble: Trouble,
}

impl Conductor {
    /// Whether a task is to be taken back, because its shard has refused it for long.
    pub(super) fn is_laid_by(&mut self, see: &super::Seen<'_>, task: &Task) -> bool {
        let now = see.now();
        // An operator's move whose new replica already votes can only go forward, so it waits for voters that lag.
        if let Some(&Goal::Move { shard, to, .. }) = see.directory.ledger.ops.get(&task.op).map(|op| &op.goal)
            && let Some(added) = see.map.shard(shard).and_then(|shard| shard.replica_on_host(to))
            && added.role.votes()
        {
            return false;
        }
        if self.rests(now, task.shard, &task.step) {
            return true;
        }
        // A move becomes a bad change if its target's host gets another voter meanwhile.
        let lasting = [Code::TooFewReplicas, Code::BadChange];
        // The leader has had time to hand over, so no voter reaches the target.
        let is_cut_off = see.broken_link_of(task).is_some();
        let refusal = self.trouble.get(&task.shard).filter(|trouble| {
            let waited = now.since(trouble.first);
            lasting.iter().any(|code| trouble.code == code.to_string()) && waited >= REFUSED_FOR
                || is_cut_off && waited >= CUT_OFF_FOR
        });
        let Some(trouble) = refusal.cloned() else { return false };
        let laid_by = LaidBy {
            op: task.op,
            step: task.step.clone(),
            at: now,
            trouble,
        };
        self.laid_by.insert(task.shard, laid_by);
        true
    }

    /// Whether the same was taken back a moment ago.
    pub(super) fn rests(&self, now: Time, shard: ShardId, step: &TaskStep) -> bool {
        let laid_by = self.laid_by.get(&shard);
        laid_by.is_some_and(|laid_by| is_same(&laid_by.step, step) && now.since(laid_by.at) < RESTS_FOR)
    }

    /// What was taken back of an operation: the shard, and why.
    pub(super) fn laid_by_of(&self, now: Time, op: OpId) -> impl Iterator<Item = (ShardId, &Trouble)> {
        let of = self.laid_by.iter().filter(move |(_, laid_by)| laid_by.op == op);
        of.filter(move |(_, laid_by)| now.since(laid_by.at) < RESTS_FOR)
            .map(|(&shard, laid_by)| (shard, &laid_by.trouble))
    }

    /// What has rested is forgotten.
    pub(super) fn forget_laid_by(&mut self, now: Time) {
        self.laid_by.retain(|_, laid_by| now.since(laid_by.at) < RESTS_FOR);
    }
}

/// Whether two steps are the same but for the new copy's id.
fn is_same(one: &TaskStep, other: &TaskStep) -> bool {
    match (one, other) {
        (TaskStep::Swap { add, remove }, TaskStep::Swap { add: to, remove: from }) => {
            add.map(|(node, _)| node) == to.map(|(node, _)| node) && remove == from
        }
        (one, other) => one == other,
    }
}

/// Longer than an election, a hand-over and a few heartbeats take.
const REFUSED_FOR: Span = Span::secs(2);
/// Longer than finding a broken link and handing over take.
const CUT_OFF_FOR: Span = Span::secs(10);
/// Time for the planner to do something better with the shard.
const RESTS_FOR: Span = Span::secs(5);
