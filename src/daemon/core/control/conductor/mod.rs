//! The directory leader's hand: carries operations out, step by step, and starts some by itself.
//!
//! Everything here is *level-triggered*: each round looks at the shards as they are, at the tasks and operations that the
//! directory keeps, and asks for what is missing next. A lost answer, a new directory leader or a restart changes
//! nothing: the next round sees the same difference and asks again. Requests go the way every request goes, and each is
//! harmless when it comes twice.
//!
//! What is decided where: the planner (`placement`) says which copies should be where; the ledger says which shard is at
//! what for whom; a shard's own leader refuses what is not safe at its place.
//!
//! The conductor never touches the rest of the node. A round reads [`Seen`] and fills [`Asks`]; `control/operations.rs` carries
//! them out.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::small_map::SmallMap;
use crate::waiting::Waiting;
use isx_placement::plan::Blocker;
use isx_placement::view::RecentMove;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, NodeId, OpId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::{Load, Report, ShardLoad};
use isx_protocol::op::{Op, OpBlocker, TaskStep};
use isx_protocol::request::{Request, Response};
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::directory::DirectoryCommand;
use isx_state::time::{Span, Time};

mod asking;
mod asks;
mod claims;
mod curing;
mod drained;
mod drop_blockers;
mod dropping;
mod ending;
mod expiry;
mod focus;
mod jobs;
mod lanes;
mod manual;
mod orders;
mod pacing;
mod plan_cycle;
mod plan_job;
mod planning;
mod plans;
mod premises;
mod progress;
mod questions;
mod rebalancing;
mod rebuilding;
mod refusals;
mod seen;
mod splitting;
mod tasks;
mod telling;
mod view;

pub(crate) use asks::{Ask, Asks};
pub use plan_job::{PlanJob, Planned};
use progress::Meter;
pub(crate) use questions::Verdict;
use refusals::LaidBy;
pub(crate) use seen::Seen;

/// What the directory's leader remembers between two rounds; none of it matters to safety.
#[derive(Debug, Default)]
pub(crate) struct Conductor {
    /// What nodes last said of their disks: total and free. Unit: bytes.
    disks: SmallMap<NodeId, (u64, u64)>,
    utilization: isx_placement::lanes::Utilization,
    /// What a shard's leader last said of it, and who that was.
    loads: BTreeMap<ShardId, (NodeId, ShardLoad)>,
    /// Shards that serve requests, or did a while ago.
    busy: BTreeSet<ShardId>,
    /// Grows when a load changes that matters to the planner.
    load_changes: u64,
    cycle: plan_cycle::PlanCycle,
    queue: pacing::MoveQueue,
    last_strays: Time,
    /// Where the searches for stray learners, new leaders and closed shards go on.
    strays_from: Position,
    leaders_from: Position,
    reopening_from: Position,
    last_reopening: Time,
    last_hand_over: Time,
    /// How often own loads were looked at.
    own_looked: u64,
    /// Questions that wait for an answer, by token.
    asked: BTreeMap<u64, Asked>,
    /// The shards and tokens of those that change a shard.
    changing: BTreeSet<(ShardId, u64)>,
    next_token: u64,
    answers: Vec<(u64, Response)>,
    /// One of them says that a shard stands still for its merge.
    stands_still: bool,
    /// One of them lets a rebuild or a job continue, which need not wait for a round.
    has_page_answer: bool,
    rebuilds: BTreeMap<Derived, rebuilding::Run>,
    jobs: BTreeMap<OpId, jobs::Run>,
    /// What last went wrong with a shard's task.
    trouble: BTreeMap<ShardId, Trouble>,
    /// Since when this node leads the directory.
    since: Option<Time>,
    last_round: Time,
    last_measured: Time,
    /// The operations that are still to be measured for that time.
    unmeasured: Vec<OpId>,
    recent: VecDeque<RecentMove>,
    meters: SmallMap<OpId, Meter>,
    /// How far each task's copy has come: what was copied once counts until the task is done. Unit: bytes.
    copied: BTreeMap<(ShardId, NodeId), u64>,
    /// Steps and bytes that each operation had done when it was last measured.
    measured: SmallMap<OpId, (u64, u64)>,
    rebalancings: SmallMap<OpId, Rebalancing>,
    /// When an operator requested a rebalancing that has no record yet.
    rebalance_requested: Option<Time>,
    /// Replicas and leaderships that this conductor has moved.
    moves: u64,
    splitting: BTreeMap<ShardId, Splitting>,
    /// When each shard was last looked at for a place to cut: what can't be cut must not be read over and over.
    split_tried: BTreeMap<ShardId, Time>,
    /// Leaderships that are wanted elsewhere.
    transfers: Vec<(ShardId, NodeId)>,
    /// Leaders that were asked to hand over, when, and to whom.
    handed_over: BTreeMap<ShardId, (Time, NodeId)>,
    /// Transfers for balance that wait for a settled leader: its term, and since when the transfer is planned.
    deferred_transfers: BTreeMap<ShardId, (u64, Time)>,
    /// Requests per second of each shard, over about half a minute: what happens within seconds is no reason to move
    /// anything. Unit: 1/32 request per second.
    smooth: BTreeMap<ShardId, u64>,
    last_smoothed: Time,
    leaders_told: Time,
    /// Learners without a task, and since when.
    strays: BTreeMap<(ShardId, ReplicaId), Time>,
    /// By the left shard of a merge: when the right one was sealed, and why the merge is being given up.
    sealed_since: BTreeMap<ShardId, (Time, Option<String>)>,
    /// Tasks that were taken back because their shards refuse them.
    laid_by: BTreeMap<ShardId, LaidBy>,
    /// Those who wait to hear what is in the way of a drop.
    drop_checks: Vec<dropping::DropCheck>,
    /// How many shards each node last said that it leads, and the version of the map that it knew then.
    led: SmallMap<NodeId, (u64, u64)>,
    /// The map's version when each drain was first seen: it says that the node drains.
    drains: SmallMap<OpId, u64>,
    /// Drops under way: since when they are seen, and what a shard has against it.
    drops: BTreeMap<u64, (Time, Option<String>)>,
}

/// An open rebalancing or scatter.
#[derive(Debug)]
struct Rebalancing {
    /// When an operator requested it, on the planner's clock. Unit: ms.
    requested_ms: Option<u64>,
    /// It began under an earlier leader of the directory.
    is_inherited: bool,
    /// [`Conductor::moves`] when it began.
    moves_before: u64,
    last_step: Time,
    /// Steps left; `None` until a plan was made for it.
    left: Option<u64>,
    /// The spread that the last plan saw, in words.
    spread: String,
}

#[derive(Debug)]
struct Asked {
    shard: ShardId,
    until: Time,
    kind: AskedKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AskedKind {
    /// A step of the shard's task.
    Task,
    /// Looking for the middle of a shard, and cutting it there.
    Split,
    /// Looking whether a shard has anything in it.
    Look,
    /// Closing a shard whose service is dropped.
    Close,
}

#[derive(Debug, Clone)]
struct Trouble {
    at: Time,
    first: Time,
    code: String,
    text: String,
}

/// A shard whose middle is looked for.
#[derive(Debug)]
struct Splitting {
    /// The operation that asked for the cut; `None` for the planner's own.
    op: Option<OpId>,
    epoch: Epoch,
    entities: u64,
    counted: u64,
    from: Position,
    at: Option<Position>,
    child: Option<ShardId>,
    /// Where its requests go decides, as long as that is not known to be no help.
    by_load: bool,
}

impl Conductor {
    /// A report's figures, for the directory's leader. A report names some of the sender's shards only.
    pub(crate) fn load_reported(&mut self, from: NodeId, load: Load) {
        let disk = (load.disk_total, load.disk_free);
        if self.disks.insert(from, disk).is_none_or(|known| far(known.1, disk.1)) {
            self.load_changes += 1;
        }
        for copy in load.copies {
            let copied = self.copied.entry((copy.shard, copy.to)).or_default();
            *copied = copy.bytes.max(*copied);
        }
        for shard in load.shards {
            if shard.requests_per_s > 0 {
                self.busy.insert(shard.shard);
            }
            let is_news = match self.loads.get(&shard.shard) {
                Some((node, known)) => {
                    *node != from
                        || known.behind != shard.behind
                        || far(known.bytes, shard.bytes)
                        || far(known.requests_per_s, shard.requests_per_s)
                }
                None => true,
            };
            self.load_changes += u64::from(is_news);
            self.loads.insert(shard.shard, (from, shard));
        }
    }

    /// What a node says of itself, in a report.
    pub(crate) fn led_reported(&mut self, from: NodeId, report: &Report) {
        self.led.insert(from, (report.led, report.map_version));
    }

    /// A node's disk or links became healthy or unhealthy.
    pub(crate) fn fitness_changed(&mut self) {
        self.load_changes += 1;
    }

    /// An answer to something that the conductor asked.
    pub(crate) fn answered(&mut self, token: u64, response: Response) {
        self.stands_still |= matches!(&response, Response::Shard(shard) if shard.sealed.is_some());
        self.has_page_answer |= matches!(&response, Response::Rebuild { tasks, .. } if tasks.is_empty());
        self.has_page_answer |= matches!(&response, Response::Job(_));
        self.answers.push((token, response));
    }

    /// This node does not lead the directory: forgets everything, and returns those who wait for an answer.
    pub(crate) fn resign(&mut self) -> Vec<Waiting> {
        let waiting = self.dismiss_drop_checks();
        if self.since.is_some() {
            *self = Self::default();
        }
        waiting
    }

    /// Whether a round is due. The caller then carries it out.
    pub(crate) fn begins_round(&mut self, now: Time) -> bool {
        if now.since(self.last_round) < ROUND_EVERY {
            return false;
        }
        self.last_round = now;
        self.since.get_or_insert(now);
        true
    }

    /// Whether the loads of this node's own shards are due, and then whether those of all of them: what sleeps changes only by
    /// waking up, so all are looked at now and then only.
    pub(crate) fn wants_own_load(&mut self, now: Time) -> Option<bool> {
        if now.since(self.last_smoothed) < Span::secs(1) {
            return None;
        }
        self.last_smoothed = now;
        let is_whole = self.own_looked.is_multiple_of(OWN_LOOKED_AT_WHOLE);
        self.own_looked += 1;
        Some(is_whole)
    }

    /// Once a second: how busy shards are, over about half a minute. What the leader of a shard last said counts if it is up.
    pub(crate) fn smooth_loads(&mut self, up: &BTreeSet<NodeId>) {
        let mut quiet = Vec::new();
        for &shard in &self.busy {
            let said = self.loads.get(&shard).filter(|(node, _)| up.contains(node));
            let rate = said.map_or(0, |(_, load)| load.requests_per_s);
            let before = self.smooth.get(&shard).copied();
            let smooth = before.map_or(rate * 32, |smooth| smooth - smooth.div_ceil(32) + rate);
            if smooth == 0 && rate == 0 {
                quiet.push(shard);
            }
            self.smooth.insert(shard, smooth);
        }
        for shard in quiet {
            self.busy.remove(&shard);
            self.smooth.remove(&shard);
        }
    }

    /// One round, where this node leads the directory; behind [`Conductor::take_answers`].
    pub(crate) fn round(&mut self, see: &Seen<'_>, out: &mut Asks) {
        self.forget_laid_by(see.now());
        self.tend_tasks(see, out);
        self.tend_splits(see, out);
        self.tend_drops(see, out);
        self.tend_pages(see, out);
        self.remove_strays(see, out);
        self.hand_over_drained(see, out);
        expiry::expire(see, out);
        self.tell_leaders(see, out);
        self.track_rebalancings(see);
        self.queue.settle(see);
        self.plan_round(see, out);
        self.start_moves(see, out);
        self.end_reached(see, out);
        self.measure(see);
    }

    pub(crate) fn tend_pages(&mut self, see: &Seen<'_>, out: &mut Asks) {
        self.tend_rebuilds(see, out);
        self.tend_jobs(see, out);
    }

    /// Has the directory remember who leads which shard.
    fn tell_leaders(&mut self, see: &Seen<'_>, out: &mut Asks) {
        if see.now().since(self.leaders_told) < LEADERS_EVERY {
            return;
        }
        self.leaders_told = see.now();
        let from = self.leaders_from.clone();
        let shards = see.on_record().next_slice(&mut self.leaders_from).into_iter();
        let leaders = shards.filter_map(|shard| see.map.leader(shard.id).map(|(term, node)| (shard.id, term, node)));
        let news = leaders.filter(|&(shard, term, node)| see.directory.past.is_new_leader(shard, term, node));
        let news: Vec<_> = news.take(LEADERS_AT_ONCE).collect();
        if news.len() == LEADERS_AT_ONCE {
            self.leaders_from = from;
        }
        if !news.is_empty() {
            out.propose(DirectoryCommand::LearnLeaders(news));
        }
    }

    /// Whether a shard has said since the last call that it stands still for its merge.
    pub(crate) fn heard_of_standstill(&mut self) -> bool {
        std::mem::take(&mut self.stands_still)
    }

    /// Goes on with merges whose right shard stands still now: no node serves its keys until the next step is done, and a
    /// round is up to `ROUND_EVERY` away.
    pub(crate) fn hurry_merges(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let ledger = &see.directory.ledger;
        for task in ledger.tasks.values() {
            let TaskStep::Merge { right } = task.step else { continue };
            let stands_still = see.map.shard(right).is_some_and(|right| right.sealed.is_some());
            if !stands_still || self.is_asked(task.shard) {
                continue;
            }
            let is_off = ledger.ops.get(&task.op).is_none_or(|op| op.state.is_over());
            if let Next::Ask(request) = self.next_of_merge(see, task, right, is_off) {
                self.ask(see.now(), task.shard, AskedKind::Task, *request, out);
            }
        }
    }
}

/// In whose name the planner begins operations.
const OWN: &str = "isx";

/// Whether the planner began an operation. A user may have the same name, but comes with a request.
fn is_own(op: &Op) -> bool {
    op.by == OWN && op.request == RequestId(0)
}

/// Whether a figure has changed so much that it may matter where something lies.
fn far(before: u64, now: u64) -> bool {
    before.abs_diff(now) > before.max(now) / 32
}

enum Next {
    Ask(Box<Request>),
    Wait,
    End,
}

/// The step that brings the right shard's copies to where the left one's are; none where they are.
fn align(left: &ShardDescriptor, right: &ShardDescriptor) -> Result<Option<(NodeId, NodeId)>, String> {
    let nodes = |shard: &ShardDescriptor| shard.replicas.iter().map(|r| r.node).collect::<BTreeSet<_>>();
    let (l, r) = (nodes(left), nodes(right));
    if l.len() != r.len() {
        return Err(format!(
            "{} has {} copies and {} has {}: they must have as many",
            left.id,
            l.len(),
            right.id,
            r.len()
        ));
    }
    // Moves within hosts come first, so that no other move can meet a replica on its target's host.
    let pairs = l
        .difference(&r)
        .flat_map(|&add| r.difference(&l).map(move |&remove| (add, remove)));
    Ok(pairs.min_by_key(|(add, remove)| add.host() != remove.host()))
}

fn told(blocker: &Blocker) -> OpBlocker {
    OpBlocker {
        code: blocker.code.to_string(),
        object: blocker.object.clone(),
        text: blocker.text.clone(),
        next: blocker.next.join("\n"),
        since_ms: None,
    }
}

fn refused(what: &str, blockers: &[Blocker]) -> WireError {
    let count = blockers.len();
    let text = format!(
        "{what}: {count} {}; nothing was changed",
        if count == 1 { "blocker" } else { "blockers" }
    );
    let mut error = WireError::new(Code::UnsafeOp, text);
    error.blockers = blockers.iter().map(told).collect();
    error
}

/// A round is short, and nothing waits for it but operations.
const ROUND_EVERY: Span = Span::millis(50);
const PLAN_EVERY: Span = Span::millis(200);
/// ... or this long for each thousand shards, where that is longer.
const PLAN_EVERY_PER_THOUSAND: Span = Span::millis(100);
/// ... or this long, while nothing has changed that a plan depends on.
const PLAN_AGAIN_PER_THOUSAND: Span = Span::secs(1);
const STRAYS_EVERY_PER_THOUSAND: Span = Span::millis(500);
/// The pause for one slice of a large cluster's shards.
const STRAYS_PAUSE_MAX: Span = Span::secs(2);
const HAND_OVER_EVERY_PER_THOUSAND: Span = Span::millis(50);
/// Own loads are looked at as a whole every so many times.
const OWN_LOOKED_AT_WHOLE: u64 = 10;
/// A leadership that is shorter may not be remembered.
const LEADERS_EVERY: Span = Span::secs(1);
const LEADERS_AT_ONCE: usize = 256;
/// A new leader first hears from every node.
const SETTLE_FIRST: Span = Span::millis(2_500);
/// ... and plans once.
const SETTLED_AFTER: Span = Span::millis(3_000);
/// A shard is sealed for a few milliseconds where all is well.
const SEALED_FOR: Span = Span::secs(1);
/// Who does not answer within this is asked again.
pub(crate) const ASK_TIMEOUT: Span = Span::secs(5);
const RETRY_AFTER: Span = Span::millis(100);
/// Silent for longer than this is down, for shorter suspect.
const DOWN_AFTER: Span = Span::secs(5);
// Others lead in a node's place before its copies are replaced.
const _: () = assert!(DOWN_AFTER.0 > isx_state::limits::PEER_SILENT_AFTER.0);
/// For this long, a learner without a task counts as part of an unfinished change.
const STRAY_FOR: Span = Span::secs(5);
const SPLIT_AGAIN_AFTER: Span = Span::secs(60);
const HAND_OVER_EVERY: Span = Span::secs(1);
const HAND_OVERS_AT_ONCE: usize = 32;
const TELL_TROUBLE_AFTER: Span = Span::secs(2);
/// Unit: moves.
const RECENT_MAX: usize = 4_096;
/// A smaller shard is not worth a Raft group. Unit: bytes.
const SPLIT_BYTES_MIN: u64 = 64 << 10;
/// Unit: characters.
const BECAUSE_MAX: usize = 500;
/// Unit: steps.
const STEPS_SHOWN: usize = 20;
/// Fewer sampled requests say nothing of where the load is. Unit: requests.
const SAMPLES_MIN: usize = 32;
/// Entities looked at in one go when the middle of a shard is looked for.
const SPLIT_PAGE: u32 = 5_000;
const _: () = assert!(SPLIT_PAGE <= isx_protocol::request::LIST_ITEMS_MAX);
