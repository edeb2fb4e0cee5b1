//! When the replicas of a shard are compared, and who hears of it.
//!
//! Each leader compares the replicas of its shards now and then, and at once when an operator asks. The log is told which
//! replicas are wrong. Where no majority agrees nothing is done but to tell people.
use std::collections::BTreeSet;

use bytes::Bytes;

use super::pass::{Outcome, Pass};
use super::{Integrity, quarantine};
use crate::effect::Effect;
use crate::event::Event;
use crate::group::request::Requests;
use crate::group::shards::Shards;
use crate::replica::{self, Replica};
use crate::turn::Turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::message::SliceSum;
use isx_protocol::request::Response;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::verify::{CopyState, VerifiedCopy};
use isx_protocol::waits::some_of;
use isx_state::slice::SLICE_TIMEOUT;
use isx_state::time::{Span, Time};

/// When and how a shard's replicas were last compared by this leader.
#[derive(Debug, Clone)]
pub(super) struct Compared {
    at: Time,
    applied: u64,
    epoch: Epoch,
    /// All replicas that are not quarantined were read, and are the same.
    is_clean: bool,
    /// The replicas that were quarantined at its end.
    quarantined: Vec<ReplicaId>,
    /// No replica that answered is damaged or differs.
    is_same: bool,
    /// They differ, and no majority agrees.
    is_undecided: bool,
    /// Nodes whose replica did not answer for all rows, silent nodes excepted.
    unheard: Vec<NodeId>,
    /// Passes in a row that ended with such a node.
    incomplete: u32,
}

impl Integrity {
    // --- every replica -----------------------------------------------------------------------------------------

    /// A replica has applied `Command::Verify`. If `is_kept`, the driver will report the slice's sum.
    pub(crate) fn verify_applied(
        &mut self,
        replica: &Replica,
        index: u64,
        (by, from, rows): (NodeId, &Bytes, u32),
        is_kept: bool,
        turn: &mut Turn,
    ) {
        let shard = replica.shard.id;
        if by == turn.config.node
            && let Some(pass) = self.passes.get_mut(&shard)
        {
            pass.applied(index, from, rows);
        }
        if is_kept {
            self.summing.insert((shard, index), (replica.id, by));
            while self.summing.len() > SUMMING_MAX {
                self.summing.pop_first();
            }
            turn.effects.push(Effect::HashSlice { shard, index });
        }
    }

    /// The driver has summed up a slice: which replica it is of, and the node that asked.
    pub(crate) fn take_summing(&mut self, shard: ShardId, index: u64) -> Option<(ReplicaId, NodeId)> {
        self.summing.remove(&(shard, index))
    }

    // --- the leader --------------------------------------------------------------------------------------------

    /// `Request::VerifyShard` at the shard's leader.
    pub(crate) fn verify(&mut self, shard: ShardId, waiting: Waiting, shards: &Shards, now: Time) {
        let Some(replica) = shards.replicas.get(&shard) else {
            return;
        };
        if let Some(pass) = self.passes.get_mut(&shard) {
            return pass.join(waiting, replica.term(), now);
        }
        let last = self.compared.get(&shard);
        let next_at = last.map_or(now, |last| now.max(last.at + PAUSE_BETWEEN_ASKED));
        let mut pass = Pass::new(replica.term(), next_at);
        pass.wait(waiting);
        self.passes.insert(shard, pass);
    }

    /// Goes on with what is being compared. Called with every tick.
    pub(crate) fn tend_passes(
        &mut self,
        silent: &BTreeSet<NodeId>,
        shards: &mut Shards,
        requests: &mut Requests,
        turn: &mut Turn,
    ) {
        let now = turn.now();
        let under_way: Vec<ShardId> = self.passes.keys().copied().collect();
        let mut asked_for = 0;
        for shard in under_way {
            let Some(pass) = self.passes.get_mut(&shard) else {
                continue;
            };
            let leads = |replica: &&mut Replica| replica.is_leader() && replica.term() == pass.term;
            let replica = shards.replicas.get_mut(&shard).filter(leads);
            let Some(replica) = replica.filter(|replica| is_comparable(replica)) else {
                self.give_up(shard, requests, turn);
                continue;
            };
            let late = pass.take_late(now);
            let is_awaited = pass.is_awaited();
            asked_for += usize::from(is_awaited && (pass.has_asked() || pass.may_ask(now)));
            if pass.is_overdue(&replica.shard, silent, now) {
                self.compare(shard, shards, requests, turn);
            } else if pass.may_ask(now) && (!is_awaited || asked_for <= PASSES_ASKED_AT_ONCE) {
                replica.propose(pass.ask(turn.config.node, replica.last_index(), now), own(now));
                // This is not a client's request.
                replica.uncount_request();
                shards.touched.insert(shard);
            }
            for waiting in late {
                let response = Response::Error(not_finished(shard));
                requests.answer(waiting, response, None, None, turn);
            }
        }
    }

    /// Begins with shards that are due. Called every second.
    pub(crate) fn begin_passes(&mut self, silent: &BTreeSet<NodeId>, shards: &Shards, turn: &Turn) {
        let now = turn.now();
        // A silent node has a finding of its own, and a retry would not reach it.
        for last in self.compared.values_mut() {
            last.unheard.retain(|node| !silent.contains(node));
            if last.unheard.is_empty() {
                last.incomplete = 0;
            }
        }
        let mut due: Vec<(bool, Time, &Replica)> = Vec::new();
        let next = self.due_scan.next(|from| shards.watch.led.range(from..).copied());
        let next = next.iter().filter_map(|shard| shards.replicas.get(shard));
        for replica in next.filter(|replica| replica.is_leader()) {
            let shard = &replica.shard;
            if !is_comparable(replica) || self.passes.contains_key(&shard.id) {
                continue;
            }
            let last = self.compared.get(&shard.id);
            let since = last.map_or(self.started, |last| last.at);
            let is_changed = last.is_none_or(|last| last.applied != replica.applied() || !last.is_clean);
            // What is set aside is not given up before the others are known to be whole.
            let is_urgent = !shard.quarantined.is_empty() && !self.is_sound(shard);
            let every = match is_changed {
                true if let Some(last) = last.filter(|last| last.incomplete > 0) => {
                    Span(RETRY_INCOMPLETE.0 << (last.incomplete - 1).min(10)).min(turn.config.verify_every)
                }
                true => turn.config.verify_every,
                false => turn.config.scrub_every,
            };
            let is_stale = |last: &Compared| now.since(last.at) > SLICE_TIMEOUT || last.epoch != shard.epoch;
            if now.since(since) >= every || (is_urgent && last.is_none_or(is_stale)) {
                due.push((!is_urgent, since, replica));
            }
        }
        due.sort_by_key(|&(is_usual, since, replica)| (is_usual, since, replica.shard.id));
        let unasked = self.passes.values().filter(|pass| !pass.is_awaited()).count();
        for (unasked, (is_usual, _, replica)) in (unasked..).zip(due) {
            if is_usual && unasked >= PASSES_AT_ONCE {
                break;
            }
            self.passes.insert(replica.shard.id, Pass::new(replica.term(), now));
        }
        let is_led = |shard: &ShardId| shards.replicas.get(shard).is_some_and(Replica::is_leader);
        if self.due_scan.is_at_start() {
            self.compared.retain(|shard, _| is_led(shard));
        }
    }

    /// Whether this leader has read all replicas that are not quarantined from end to end since the shard last changed, and
    /// found them whole and equal. Replicas on silent nodes are left out, so that a lost node holds up no repair.
    pub(crate) fn is_sound(&self, shard: &ShardDescriptor) -> bool {
        let last = self.compared.get(&shard.id);
        last.is_some_and(|last| last.is_same && last.unheard.is_empty() && last.epoch == shard.epoch)
    }

    /// Whether the sound voters that this leader reaches were found equal since the last quarantine. Until then a new voter, which
    /// gets the leader's rows, could outvote a replica that is right.
    pub(crate) fn voters_agree(&self, shard: &ShardDescriptor) -> bool {
        let votes = |&node: &NodeId| shard.replica_on(node).is_some_and(|replica| replica.role.votes());
        self.compared.get(&shard.id).is_some_and(|last| {
            let is_since = shard.quarantined.iter().all(|id| last.quarantined.contains(id));
            is_since && last.is_same && !last.unheard.iter().any(votes)
        })
    }

    /// Shards whose replicas differ without a majority.
    pub(super) fn undecided(&self) -> impl Iterator<Item = ShardId> {
        let undecided = self.compared.iter().filter(|(_, compared)| compared.is_undecided);
        undecided.map(|(&shard, _)| shard)
    }

    /// The finding for shards whose comparisons keep ending without all replicas.
    pub(crate) fn incomplete_finding(&self) -> Option<String> {
        let failing = self
            .compared
            .iter()
            .filter(|(_, last)| last.incomplete >= INCOMPLETE_REPORTED_FROM);
        let nodes: BTreeSet<&NodeId> = failing.clone().flat_map(|(_, last)| &last.unheard).collect();
        let shards = some_of(failing.map(|(shard, _)| shard));
        (!nodes.is_empty()).then(|| {
            format!(
                "VERIFY_INCOMPLETE the replicas of {shards} cannot be compared: no answer in time from {}",
                some_of(nodes)
            )
        })
    }

    /// Takes in what a slice of one replica came to. True if it was the last that the leader waits for.
    pub(crate) fn summed(&mut self, leader: &Replica, of: (NodeId, ReplicaId), index: u64, sum: SliceSum) -> bool {
        let (node, replica) = of;
        let known = leader.shard.replica(replica);
        let pass = self.passes.get_mut(&leader.shard.id);
        match pass.filter(|_| known.is_some_and(|known| known.node == node)) {
            Some(pass) => pass.summed(&leader.shard, replica, index, sum),
            None => false,
        }
    }

    /// All replicas have answered for a slice, or have had time to.
    pub(crate) fn compare(&mut self, shard: ShardId, shards: &mut Shards, requests: &mut Requests, turn: &mut Turn) {
        let (Some(replica), Some(pass)) = (shards.replicas.get(&shard), self.passes.get_mut(&shard)) else {
            return;
        };
        match pass.compare(&replica.shard, turn.now()) {
            Outcome::GoesOn => {}
            Outcome::Whole => self.finish(shard, false, shards, requests, turn),
            Outcome::Differs { index, wrong } => {
                turn.tell(Event::Differs {
                    shard,
                    index,
                    wrong: wrong.iter().copied().collect(),
                    at: pass.differs_at(),
                });
                turn.counters.add("copies_differed", 1);
                for &id in &wrong {
                    quarantine::propose(shards, shard, id, turn.now());
                }
                self.finish(shard, wrong.is_empty(), shards, requests, turn);
            }
        }
    }

    fn give_up(&mut self, shard: ShardId, requests: &mut Requests, turn: &mut Turn) {
        let waiters = self.passes.remove(&shard).into_iter().flat_map(Pass::into_waiters);
        for waiting in waiters {
            requests.answer(waiting, Response::Error(replica::not_leader()), None, None, turn);
        }
    }

    fn finish(
        &mut self,
        shard: ShardId,
        is_undecided: bool,
        shards: &Shards,
        requests: &mut Requests,
        turn: &mut Turn,
    ) {
        let (Some(mut pass), Some(replica)) = (self.passes.remove(&shard), shards.replicas.get(&shard)) else {
            return;
        };
        let verified = pass.verified(&replica.shard);
        let is_good = |copy: &VerifiedCopy| matches!(copy.state, CopyState::Same | CopyState::Quarantined);
        let unheard = verified.copies.iter().filter(|copy| copy.state == CopyState::Unheard);
        let unheard: Vec<NodeId> = unheard.map(|copy| copy.node).collect();
        let before = self.compared.get(&shard).map_or(0, |last| last.incomplete);
        let compared = Compared {
            incomplete: if unheard.is_empty() { 0 } else { before + 1 },
            unheard,
            at: turn.now(),
            applied: replica.applied(),
            epoch: verified.epoch,
            is_clean: verified.is_same() && verified.copies.iter().all(is_good),
            quarantined: replica.shard.quarantined.clone(),
            is_same: verified.is_same(),
            is_undecided,
        };
        self.compared.insert(shard, compared);
        if let Some(next) = pass.take_next(replica.term(), turn.now() + PAUSE_BETWEEN_ASKED) {
            self.passes.insert(shard, next);
        }
        turn.counters.add("shards_verified", 1);
        for waiting in pass.into_waiters() {
            let response = Response::Verified(Box::new(verified.clone()));
            requests.answer(waiting, response, None, None, turn);
        }
    }
}

/// Whether a replica's rows are to be compared with those of others now.
fn is_comparable(replica: &Replica) -> bool {
    replica.shard.sealed.is_none() && !replica.is_quarantined()
}

fn own(now: Time) -> Waiting {
    Waiting {
        waiter: Waiter::Own,
        deadline: now + SLICE_TIMEOUT,
        id: RequestId(0),
    }
}

fn not_finished(shard: ShardId) -> WireError {
    let text = format!("the copies of {shard} are still being compared; ask again with a longer time limit");
    WireError::new(Code::Busy, text)
}

/// Passes that no caller waits for, at a time. Unit: shards.
const PASSES_AT_ONCE: usize = 1;
/// Passes that a caller waits for, at a time; further ones wait for their turn. Unit: shards.
const PASSES_ASKED_AT_ONCE: usize = 4;
/// The pause between two requested passes of a shard: repeated requests get at most one pass a second.
const PAUSE_BETWEEN_ASKED: Span = Span::secs(1);
/// The pause after an incomplete pass. It doubles with each further one.
const RETRY_INCOMPLETE: Span = Span::secs(10);
/// A single incomplete pass is usual while a replica is added. Unit: passes.
const INCOMPLETE_REPORTED_FROM: u32 = 2;
/// Slices whose sums are outstanding on this node. Unit: slices.
const SUMMING_MAX: usize = 64;
