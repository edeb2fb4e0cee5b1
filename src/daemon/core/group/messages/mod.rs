//! Messages between entities on their way: the leader of the sending shard brings them to the leader of the receiving one.
//!
//! What is to be sent is in the rows. [`Messages`] is only a list of it, made anew by each leader and kept up by what it applies.
//! Losing it, or any message it leads to, loses nothing. One parcel of a pair is under way at a time, so that a pair's
//! messages stay in order by themselves; many pairs share a batch. The protocol is in docs/internals/message-protocol.md.
//!
//! * [`sender`]: one shard's list. [`pair`]: how a sender stands with a receiver. [`read`]: the list from the rows.
//! * [`batch`]: parcels under way. [`deliver`]: what they do at their receivers.
//! * [`timers`]: what is due in shards that this node leads.
mod batch;
pub(crate) mod deliver;
mod pacing;
mod pair;
mod read;
mod sender;
mod tickets;
mod timers;

use std::collections::{BTreeMap, BTreeSet};

use self::batch::Batches;
use self::sender::Sender;
use crate::group::shards::Shards;
use crate::replica::Replica;
use crate::turn::{Counters, Turn};
use crate::waiting::{Waiter, Waiting};
use crate::waits::Reasons;
use isx_protocol::id::{NodeId, RequestId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::parcel::{Parcel, Receipt};
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::ShardMap;
use isx_protocol::waits::{Object, WaitCode};
use isx_state::command::Command;
use isx_state::entity::write::context::Delta;
use isx_state::rows::{State, StateError};
use isx_state::time::{Clock, Span, Time};

pub(crate) use self::batch::{BATCH_TIMEOUT, OwnBatch};
pub(crate) use self::pair::Pair;

/// All that a node has under way for entities whose shards it leads.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    /// By sending shard.
    senders: BTreeMap<ShardId, Sender>,
    batches: Batches,
    /// What arrived here to end sessions: proposed together now and then, so that tickets hold meanwhile.
    finishing: Vec<(ShardId, Waiting, Vec<Parcel>)>,
    last_finish: Time,
    /// Sending shards that have something to be done at once.
    active: BTreeSet<ShardId>,
    /// Sending shards with alarms.
    alarmed: BTreeSet<ShardId>,
    /// When shards have to look at their timers.
    timer_alarms: BTreeSet<(Time, ShardId)>,
    /// Shards in whose rows their new leader has met an inbox.
    with_inboxes: BTreeSet<ShardId>,
    rate: Rate,
}

/// How many messages receivers led here take.
#[derive(Debug, Default)]
struct Rate {
    /// Up to the last count.
    applied: u64,
    /// Each second before it.
    per_s: u64,
    counted: Time,
}

impl Messages {
    /// Batches are named from `first` on. An answer to one that was sent before this node went down may still be on its way:
    /// taken for that of another batch, it would call messages applied that were never delivered.
    pub(crate) fn new(first: u64) -> Self {
        Self {
            batches: Batches::new(first),
            ..Self::default()
        }
    }

    // --- how it stands -----------------------------------------------------------------------------------------

    /// Whether messages from this shard's entities are to be sent, sessions to be closed, or the list of both is still to
    /// be made: such a group must not sleep. Only its leader knows.
    pub(crate) fn are_pending(&self, shard: ShardId) -> bool {
        self.senders.get(&shard).is_some_and(|sender| !sender.is_at_rest())
    }

    /// Whether the shard has no outgoing session and no timer. `None` until its leader has read them all.
    pub(crate) fn is_drained(&self, shard: ShardId) -> Option<bool> {
        let sender = self.senders.get(&shard).filter(|sender| sender.unread.is_empty())?;
        Some(sender.is_at_rest() && sender.timers.is_empty())
    }

    /// How long it is until the shard's next timer. `Err` names a message that is under way, or a timer that is due.
    pub(crate) fn quiet_for(&self, replica: &Replica, clock: Clock) -> Result<Option<Span>, String> {
        let shard = replica.shard.id;
        let Some(sender) = self.senders.get(&shard) else {
            return Ok(None);
        };
        let mut travelling = sender.by_pair().filter(|(_, known)| known.partner.held.is_none());
        if let Some(((from, to), _)) = travelling.find(|(_, known)| known.partner.outstanding() > 0) {
            return Err(format!("a message from {from} to {to} is under way"));
        }
        match sender.timers.first_due_in(replica, clock) {
            _ if !sender.unread.is_empty() => Err(format!("shard {shard} is reading its messages and timers")),
            Some(Span(0)) => Err(format!("a timer of shard {shard} is due")),
            left => Ok(left),
        }
    }

    /// Messages that the shard's entities have outstanding, and what they keep in rows of messages (unit: bytes), as its leader
    /// knows.
    pub(crate) fn outstanding(&self, shard: ShardId) -> (u64, u64) {
        let sender = self.senders.get(&shard);
        sender.map_or((0, 0), |sender| (sender.outstanding(), sender.kept_bytes()))
    }

    /// How often a pair was tried in vain, and when it is tried again. Unit: ms.
    pub(crate) fn tries(&self, shard: ShardId, from: &Position, to: &Position, now: Time) -> (u32, Option<u64>) {
        let sender = self.senders.get(&shard);
        let known = sender.and_then(|sender| sender.pair(&(from.clone(), to.clone())));
        let Some(known) = known.filter(|known| known.attempts > 0) else {
            return (0, None);
        };
        let due = known.alarm.map(|at| at.since(now).as_millis());
        (known.attempts, due)
    }

    /// How it stands with messages from the entities whose shards this node leads.
    pub(crate) fn gauges(&self, now: Time) -> Vec<(String, u64)> {
        let (mut outstanding, mut parked, mut tentative, mut oldest_ms, mut looked_at) = (0, 0, 0, 0, 0);
        for sender in self.senders.values() {
            outstanding += sender.outstanding();
            for known in sender.pairs().take(GAUGE_PAIRS_MAX - looked_at) {
                looked_at += 1;
                parked += u64::from(known.partner.is_parked());
                tentative += u64::from(known.partner.open);
                // What is parked is told as such; it does not make the rest late.
                if known.partner.outstanding() > 0 && known.partner.held.is_none() {
                    oldest_ms = now.since(known.waits_since).as_millis().max(oldest_ms);
                }
            }
        }
        let per_s = match now.since(self.rate.counted).as_millis() {
            0..RATE_STALE_MS => self.rate.per_s,
            _ => 0,
        };
        let gauges = [
            ("messages_per_s", per_s),
            ("messages_outstanding", outstanding),
            ("messages_parked_pairs", parked),
            ("messages_tentative", tentative),
            ("messages_oldest_ms", oldest_ms),
        ];
        gauges.map(|(name, value)| (name.to_owned(), value)).to_vec()
    }

    /// Lists for each sending shard its parked messages, and the shards that its other messages wait for.
    pub(crate) fn list_waits(&self, map: &ShardMap, reasons: &mut Reasons) {
        for (&shard, sender) in &self.senders {
            let (mut parked, mut oldest) = (Vec::new(), BTreeMap::new());
            for (pair, known) in sender.by_pair().take(WAIT_PAIRS_MAX) {
                parked.extend(known.partner.is_parked().then_some(pair));
                if known.partner.outstanding() > 0 && known.partner.held.is_none() {
                    let first = (known.waits_since, pair);
                    let to = oldest.entry(map.find(&pair.1).map(|to| to.id)).or_insert(first);
                    *to = first.min(*to);
                }
            }
            let of = || Object::Shard(shard);
            for (to, (since, (from, receiver))) in oldest {
                let reason = reasons.add(WaitCode::Messages, of()).on(to.map(Object::Shard));
                reason
                    .since(since)
                    .detail(format!("the oldest is from {from} to {receiver}"));
            }
            if let [(from, to), more @ ..] = &parked[..] {
                let pairs = if more.is_empty() {
                    String::new()
                } else {
                    format!(", and in {} more pairs", more.len())
                };
                let detail = format!("from {from} to {to}{pairs}");
                reasons.add(WaitCode::Parked, of()).detail(detail);
            }
        }
    }

    /// Takes the rate at which receivers led here took messages over the last `over_ms`.
    pub(crate) fn count(&mut self, counters: &Counters, over_ms: u64, now: Time) {
        let applied = counters.get("messages_applied");
        let before = std::mem::replace(&mut self.rate.applied, applied);
        self.rate.per_s = applied.saturating_sub(before) * 1_000 / over_ms.max(1);
        self.rate.counted = now;
    }

    // --- learnt from the log -----------------------------------------------------------------------------------

    /// Takes in what entry `index` has changed in rows of messages and timers.
    pub(crate) fn learn(&mut self, replica: &Replica, index: u64, delta: Delta, turn: &mut Turn<'_>) {
        let shard = replica.shard.id;
        if turn.config.tells_messages {
            deliver::tell_sent((shard, index), &delta.pairs, delta.parked, turn);
        }
        let Some(sender) = self.senders.get_mut(&shard) else {
            return;
        };
        if !delta.pairs.is_empty() || !delta.timers.is_empty() {
            self.active.insert(shard);
        }
        // A readable leader has applied all earlier terms, so this entry is its own.
        let is_own_entry = replica.is_leader() && replica.term() == sender.term && replica.is_readable();
        let may_track = is_own_entry && sender.unread.is_empty() && replica.has_served_level();
        for news in delta.pairs {
            sender.learn(news, may_track, turn.now());
        }
        for (entity, bytes) in delta.kept {
            sender.learn_kept(entity, bytes);
        }
        for news in delta.timers {
            sender.timers.learn(news, &replica.clock);
        }
    }

    /// Timers that were proposed have been applied.
    pub(crate) fn timers_applied(&mut self, shard: ShardId) {
        if let Some(sender) = self.senders.get_mut(&shard) {
            sender.timers.applied();
            self.active.insert(shard);
        }
    }

    /// An entry has moved the shard's clock this far. An alarm that was set while it was under way is that much too late.
    pub(crate) fn clock_moved(&mut self, shard: ShardId, elapsed_ms: u64) {
        if elapsed_ms >= CLOCK_JUMP_MS && self.senders.get(&shard).is_some_and(|sender| !sender.timers.is_empty()) {
            self.active.insert(shard);
        }
    }

    /// A replica's role may have changed.
    pub(crate) fn watch_leadership(&mut self, replica: &Replica, close_after: Span) {
        let (shard, term) = (replica.shard.id, replica.term());
        if !replica.is_leader() || replica.blocked().is_some() || replica.shard.is_restoring() {
            self.senders.remove(&shard);
        } else if self.senders.get(&shard).is_none_or(|sender| sender.term != term) {
            let sender = Sender::new(term, &replica.shard.range, close_after);
            self.senders.insert(shard, sender);
            self.active.insert(shard);
        }
    }

    /// What is known of a shard's messages is not so.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.senders.remove(&shard);
    }

    /// The shard's rows can't be read here. The copy is replaced; the next leader has a list of its own.
    pub(crate) fn give_up(&mut self, shard: ShardId) {
        self.active.remove(&shard);
        self.senders.remove(&shard);
    }

    /// The shard has given away what lies outside its range.
    pub(crate) fn keep(&mut self, shard: ShardId, range: &KeyRange) {
        if let Some(sender) = self.senders.get_mut(&shard) {
            sender.keep(range);
        }
    }

    /// The shard has taken over this range.
    pub(crate) fn take_over(&mut self, shard: ShardId, range: &KeyRange) {
        if let Some(sender) = self.senders.get_mut(&shard) {
            let [work, _] = range.row_ranges();
            sender.unread.push(work);
            self.active.insert(shard);
        }
    }

    /// A merge has changed the shard's clock.
    pub(crate) fn follow_clock(&mut self, shard: ShardId, clock: &ShardClock) {
        if let Some(sender) = self.senders.get_mut(&shard) {
            sender.timers.go_by(clock);
        }
    }

    // --- sending -----------------------------------------------------------------------------------------------

    /// Whether there is more to be done at once.
    pub(crate) fn are_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Shards that have something to be done at once. Each is asked for what is [`ready`](Self::ready), [sends](Self::send) it and
    /// [proposes](Self::propose) what it knows.
    pub(crate) fn take_active(&mut self) -> BTreeSet<ShardId> {
        std::mem::take(&mut self.active)
    }

    /// Pairs of a shard whose turn it is.
    pub(crate) fn ready(
        &mut self,
        shard: ShardId,
        shards: &mut Shards,
        state: &dyn State,
        now: Time,
    ) -> Result<Vec<Pair>, StateError> {
        let (Some(sender), Some(replica)) = (self.senders.get_mut(&shard), shards.replicas.get_mut(&shard)) else {
            return Ok(Vec::new());
        };
        sender.read_on(replica, now, state)?;
        self.with_inboxes
            .extend(std::mem::take(&mut sender.has_met_inbox).then_some(shard));
        replica.renew_lease(&shards.liveness, now);
        if sender.confirm_tickets(replica, now) {
            shards.touch(shard);
        }
        Ok(sender.take_ready())
    }

    pub(crate) fn take_shards_with_inboxes(&mut self) -> BTreeSet<ShardId> {
        std::mem::take(&mut self.with_inboxes)
    }

    /// Computes the ticks that [`Messages::propose`] will propose.
    pub(crate) fn plan_ticks(
        &mut self,
        shard: ShardId,
        shards: &Shards,
        state: &dyn State,
        clock: Clock,
    ) -> Result<(), StateError> {
        match self.senders.get_mut(&shard).zip(shards.replicas.get(&shard)) {
            Some((sender, replica)) => sender.timers.plan(replica, clock, state),
            None => Ok(()),
        }
    }

    /// A peer may have restarted, and then does not know how old its logs are. Shards with timers give it a new entry.
    pub(crate) fn book_clocks(&mut self) {
        for (&shard, sender) in &mut self.senders {
            self.active.extend(sender.timers.book_soon().then_some(shard));
        }
    }

    /// Whether the pair's last attempt failed.
    pub(crate) fn is_retrying(&self, shard: ShardId, pair: &Pair) -> bool {
        let standing = self.senders.get(&shard).and_then(|sender| sender.pair(pair));
        standing.is_some_and(|standing| standing.attempts > 0)
    }

    /// See [`Sender::abandon`].
    pub(crate) fn abandon(&mut self, shard: ShardId, pair: &Pair, now: Time) {
        if let Some(sender) = self.senders.get_mut(&shard) {
            sender.abandon(pair, now);
        }
    }

    /// See [`Sender::wait_for_route`].
    pub(crate) fn wait_for_route(&mut self, shard: ShardId, pair: &Pair, now: Time) -> bool {
        let sender = self.senders.get_mut(&shard);
        sender.is_some_and(|sender| sender.wait_for_route(pair, now))
    }

    /// Sends what these pairs have to say. With each comes the shard that holds the receiver, and the node that leads it, where they
    /// are known.
    pub(crate) fn send(
        &mut self,
        shard: ShardId,
        ready: Vec<(Pair, Option<(ShardId, NodeId)>)>,
        state: &dyn State,
        turn: &mut Turn<'_>,
    ) -> Result<(), StateError> {
        match self.senders.get_mut(&shard) {
            Some(sender) => sender.send(shard, ready, &mut self.batches, state, turn),
            None => Ok(()),
        }
    }

    /// Proposes what is known of a shard's messages, and timers that are due. True if there is something to settle.
    pub(crate) fn propose(&mut self, shard: ShardId, shards: &mut Shards, clock: Clock) -> bool {
        let Some(sender) = self.senders.get_mut(&shard) else {
            return false;
        };
        let now = clock.now;
        let mut has_proposed = false;
        if let Some(replica) = shards.replicas.get_mut(&shard)
            && sender.propose_acknowledgements(replica, now)
        {
            has_proposed = true;
            shards.touch(shard);
        }
        if let Some(alarm) = sender.timers.take_alarm() {
            self.timer_alarms.remove(&(alarm, shard));
        }
        has_proposed |= sender.timers.tend(shard, shards, clock);
        if let Some(alarm) = sender.timers.alarm() {
            self.timer_alarms.insert((alarm, shard));
        }
        if sender.has_more() {
            self.active.insert(shard);
        }
        if sender.has_alarms() {
            self.alarmed.insert(shard);
        }
        has_proposed
    }

    /// Sends batches that are not full either. Gives those for this node itself.
    pub(crate) fn send_all(&mut self, turn: &mut Turn<'_>) -> Vec<OwnBatch> {
        self.batches.send_all(turn)
    }

    // --- answers -----------------------------------------------------------------------------------------------

    /// A majority has confirmed that this node led the shard, or has not.
    pub(crate) fn leadership_confirmed(&mut self, shard: ShardId, term: u64, is_sure: bool, now: Time) {
        let sender = self.senders.get_mut(&shard);
        if let Some(sender) = sender.filter(|sender| sender.term == term) {
            sender.leadership_confirmed(is_sure, now);
            self.active.insert(shard);
        }
    }

    /// Whether a batch went to this node. One that is over is no reason to say more about its receipts.
    pub(crate) fn is_batch_for(&self, id: u64, node: NodeId) -> bool {
        self.batches.is_for(id, node)
    }

    /// What became of parcels of a batch, or (`failed`) that nothing became of the rest of it.
    pub(crate) fn batch_back(
        &mut self,
        id: u64,
        receipts: Vec<(u32, Receipt)>,
        failed: bool,
        map: &mut ShardMap,
        now: Time,
    ) {
        let back = self.batches.back(id, receipts, failed);
        for (from, receipt) in back.receipts {
            if let Receipt::Elsewhere(Some(hint)) = &receipt {
                hint.correct(map);
            }
            let sender = self.senders.get_mut(&from.shard);
            if let Some(sender) = sender.filter(|sender| sender.term == from.term) {
                sender.take_receipt(id, from.pair, receipt, now);
                self.active.insert(from.shard);
            }
        }
        self.unblock(back.unblocked);
    }

    fn unblock(&mut self, pairs: Vec<(ShardId, Pair)>) {
        for (shard, pair) in pairs {
            if let Some(sender) = self.senders.get_mut(&shard)
                && sender.unblock(pair)
            {
                self.active.insert(shard);
            }
        }
    }

    /// Checks that nothing that is to be sent is forgotten.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.batches.check()?;
        for (shard, sender) in &self.senders {
            sender
                .check(*shard, &self.batches)
                .map_err(|wrong| format!("messages from {shard}: {wrong}"))?;
        }
        Ok(())
    }

    // --- what time brings --------------------------------------------------------------------------------------

    /// Sessions of entities here end with these parcels, a little later.
    pub(crate) fn finish_later(&mut self, shard: ShardId, waiting: Waiting, parcels: Vec<Parcel>) {
        self.finishing.push((shard, waiting, parcels));
    }

    /// Batches that never came back, sessions to be ended, pairs to be tried again, timers.
    pub(crate) fn tick(&mut self, shards: &mut Shards, map: &mut ShardMap, now: Time) {
        if now.since(self.last_finish) >= FINISH_EVERY {
            self.last_finish = now;
            for (shard, waiting, parcels) in std::mem::take(&mut self.finishing) {
                shards.propose(shard, Command::Deliver(parcels), waiting);
            }
        }
        let idle = self.batches.unblock_idle();
        self.unblock(idle);
        for shard in std::mem::take(&mut self.alarmed) {
            let Some(sender) = self.senders.get_mut(&shard) else {
                continue;
            };
            if sender.wake(now) {
                self.active.insert(shard);
            }
            if sender.has_alarms() {
                self.alarmed.insert(shard);
            }
        }
        for id in self.batches.late(now) {
            self.batch_back(id, Vec::new(), true, map, now);
        }
        while let Some(&(alarm, shard)) = self.timer_alarms.first()
            && alarm <= now
        {
            self.timer_alarms.pop_first();
            if let Some(sender) = self.senders.get_mut(&shard)
                && sender.timers.alarm() == Some(alarm)
            {
                sender.timers.take_alarm();
                self.active.insert(shard);
            }
        }
    }
}

/// No caller waits for the outcome.
fn own_waiting(deadline: Time) -> Waiting {
    Waiting {
        waiter: Waiter::Own,
        deadline,
        id: RequestId(0),
    }
}

/// Pairs looked at for the node's status.
const GAUGE_PAIRS_MAX: usize = 100_000;
/// Pairs of one shard looked at for its waits, every few seconds.
const WAIT_PAIRS_MAX: usize = 2_000;
/// A rate counted longer ago says nothing of now. Unit: ms.
const RATE_STALE_MS: u64 = 10_000;
/// Sessions end at their receivers this often, all at once: an entity ticket is good for as long as none of them does.
const FINISH_EVERY: Span = Span::millis(250);
/// A smaller move of a shard's clock does not make its leader look at the timers. Unit: ms.
const CLOCK_JUMP_MS: u64 = 100;
