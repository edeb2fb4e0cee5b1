//! Open rebalancings and scatters: whether an operator requested them, how far they are, and their result.
use super::plan_job::Outlook;
use super::{ASK_TIMEOUT, Conductor, RECENT_MAX, Rebalancing, Seen, is_own};
use isx_placement::view::{Moved, RecentMove};
use isx_protocol::id::RequestId;
use isx_protocol::op::{Goal, Op};
use isx_state::time::{Span, Time};

/// How long after its last step a requested operation waits for elections, lagging replicas and joining nodes.
const SETTLE_WITHIN: Span = Span::secs(5);

impl Conductor {
    /// Notes an operator's request for a rebalancing. If the planner has proposed its own, the request attaches to that one and
    /// leaves no trace in the ledger.
    pub(super) fn request_rebalancing(&mut self, see: &Seen<'_>, request: RequestId) {
        let same = see.directory.ledger.same(&Goal::Rebalance, request);
        if same.is_none_or(is_own) {
            self.rebalance_requested = Some(see.now());
        }
    }

    /// Keeps one record for each open rebalancing and scatter.
    pub(super) fn track_rebalancings(&mut self, see: &Seen<'_>) {
        let (now, ledger) = (see.now(), &see.directory.ledger);
        self.rebalancings
            .retain(|id, _| ledger.ops.get(id).is_some_and(|op| !op.state.is_over()));
        self.rebalance_requested.take_if(|at| now.since(*at) > ASK_TIMEOUT);
        for op in ledger
            .open()
            .filter(|op| matches!(op.goal, Goal::Rebalance | Goal::Scatter { .. }))
        {
            let record = self.rebalancings.entry(op.id).or_insert(Rebalancing {
                requested_ms: None,
                is_inherited: self.since == Some(now),
                moves_before: self.moves,
                last_step: now,
                left: None,
                spread: String::new(),
            });
            let is_joined = op.goal == Goal::Rebalance && self.rebalance_requested.take().is_some();
            if record.requested_ms.is_none() && (is_joined || !is_own(op)) {
                (record.requested_ms, record.left) = (Some(now.since(Time(0)).as_millis()), None);
            }
        }
    }

    /// When an operator requested the operation, on the planner's clock. Unit: ms.
    pub(super) fn requested_ms(&self, see: &Seen<'_>, op: &Op) -> Option<u64> {
        let record = self.rebalancings.get(&op.id)?;
        // An operator may have attached to it under the earlier leader. A mere repair must not start to even things out.
        let is_presumed = record.is_inherited && see.directory.ledger.settings.auto_rebalance;
        record.requested_ms.or(is_presumed.then_some(0))
    }

    /// All steps of an operation that has `left` to go. A rebalancing may take more than were planned at its start.
    pub(super) fn total_steps(&self, op: &Op, left: u64) -> u64 {
        let moved = self
            .rebalancings
            .get(&op.id)
            .map_or(0, |record| self.moves - record.moves_before);
        op.total.max(moved + left)
    }

    /// Records that a plan for the operation has `steps` to begin or to wait for.
    pub(super) fn note_planned(&mut self, see: &Seen<'_>, outlook: Outlook, steps: u64) {
        // An operator may have attached to it while the plan was made.
        let is_as_planned = |op: &&Op| self.requested_ms(see, op) == outlook.of.requested_ms;
        let op = see.directory.ledger.ops.get(&outlook.of.op).filter(is_as_planned);
        let Some((op, record)) = op.zip(self.rebalancings.get_mut(&outlook.of.op)) else {
            return;
        };
        let is_requested = outlook.of.requested_ms.is_some();
        record.spread = outlook.spread;
        // The planner skips shards that have a task, so only a plan made after the last task is final.
        let tasks = see.directory.ledger.tasks.values().chain(self.queue.proposed());
        let steps = steps + tasks.filter(|task| task.op == op.id).count() as u64;
        record.left = Some(if steps > 0 {
            record.last_step = see.now();
            // A round plans only the steps that can begin now.
            steps.max(op.total.saturating_sub(self.moves - record.moves_before))
        } else {
            let may_wait = is_requested && see.now().since(record.last_step) < SETTLE_WITHIN;
            u64::from(may_wait && outlook.is_in_flux)
        });
    }

    /// Steps left of the open operation with this goal: at least one until a plan was made for it.
    pub(super) fn spread_left(&self, see: &Seen<'_>, goal: &Goal) -> u64 {
        let op = see.directory.ledger.open().find(|op| op.goal == *goal);
        op.map_or(0, |op| {
            let planned = self.rebalancings.get(&op.id).and_then(|record| record.left);
            planned.unwrap_or(op.total.max(1))
        })
    }

    /// Remembers a move for the cooldown, and counts it.
    pub(super) fn remember(&mut self, moved: RecentMove) {
        // A finished task is seen in every round until its end is committed.
        let mut earlier = self
            .recent
            .iter()
            .rev()
            .filter(|known| (known.shard, known.what) == (moved.shard, moved.what));
        if moved.what == Moved::Replica
            && earlier
                .next()
                .is_some_and(|last| (last.from, last.to) == (moved.from, moved.to))
        {
            return;
        }
        self.moves += 1;
        self.recent.push_back(moved);
        if self.recent.len() > RECENT_MAX {
            self.recent.pop_front();
        }
    }
}
