//! What the entities of one shard have to send, as its leader keeps it.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::batch::{Batches, Origin};
use super::pacing::Pacer;
use super::pair::{Pair, Stage, Standing, backlog, is_for_index};
use super::tickets::{Bound, TicketCache, Unconfirmed};
use super::timers::Timers;
use crate::replica::{Read, Replica};
use crate::turn::Turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::{NodeId, RequestId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::parcel::{Parcel, Receipt};
use isx_protocol::request::Request;
use isx_protocol::text::POSITION_BYTES_MAX;
use isx_state::broken;
use isx_state::command::Command;
use isx_state::entity::messages::message::{Acknowledgement, Known, PairNews};
use isx_state::limits::ENTRY_BYTES_MAX;
use isx_state::rows::{State, StateError};
use isx_state::time::{Span, Time};

/// One shard that this node leads.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) term: u64,
    close_after: Span,
    pairs: BTreeMap<Pair, Standing>,
    ready: VecDeque<Pair>,
    pacer: Pacer,
    /// When pairs that rest are to be looked at again.
    alarms: BTreeSet<(Time, Pair)>,
    /// Where the list still has to be made from the rows.
    pub(super) unread: Vec<(Bytes, Bytes)>,
    outstanding: u64,
    /// What entities keep in rows of messages, and all of it. Unit: bytes.
    kept: BTreeMap<Position, u64>,
    kept_bytes: u64,
    /// To be proposed with the next entry.
    acknowledgements: Vec<Acknowledgement>,
    /// Tickets that may be used as soon as this node is known to have led after they came.
    tickets: Vec<Unconfirmed>,
    /// The same, for which a majority is being asked.
    confirming: Vec<Unconfirmed>,
    asked: bool,
    cached_tickets: TicketCache,
    pub(super) timers: Timers,
    /// Reading the rows has met an inbox.
    pub(super) has_met_inbox: bool,
}

impl Sender {
    pub(super) fn new(term: u64, range: &KeyRange, close_after: Span) -> Self {
        let [work, _] = range.row_ranges();
        Self {
            term,
            close_after,
            pairs: BTreeMap::new(),
            ready: VecDeque::new(),
            pacer: Pacer::default(),
            alarms: BTreeSet::new(),
            unread: vec![work],
            outstanding: 0,
            kept: BTreeMap::new(),
            kept_bytes: 0,
            acknowledgements: Vec::new(),
            tickets: Vec::new(),
            confirming: Vec::new(),
            asked: false,
            cached_tickets: TicketCache::default(),
            timers: Timers::default(),
            has_met_inbox: false,
        }
    }

    // --- asked -------------------------------------------------------------------------------------------------

    /// Nothing to be sent or closed, and the list is whole.
    pub(super) fn is_at_rest(&self) -> bool {
        self.pairs.is_empty() && self.unread.is_empty() && self.acknowledgements.is_empty()
    }

    /// There is something to be done without waiting for anything.
    pub(super) fn has_more(&self) -> bool {
        !self.unread.is_empty() || !self.ready.is_empty()
    }

    pub(super) fn has_alarms(&self) -> bool {
        !self.alarms.is_empty() || !self.pacer.gathered.is_empty()
    }

    /// Messages not known to be applied.
    pub(super) fn outstanding(&self) -> u64 {
        self.outstanding
    }

    /// What entities keep in rows of messages. Unit: bytes.
    pub(super) fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    pub(super) fn pair(&self, pair: &Pair) -> Option<&Standing> {
        self.pairs.get(pair)
    }

    pub(super) fn by_pair(&self) -> impl Iterator<Item = (&Pair, &Standing)> {
        self.pairs.iter()
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = &Standing> {
        self.pairs.values()
    }

    // --- learnt from rows --------------------------------------------------------------------------------------

    /// An entity keeps so much for messages now. Unit: bytes.
    pub(super) fn learn_kept(&mut self, entity: Position, bytes: u64) {
        let before = match bytes {
            0 => self.kept.remove(&entity),
            _ => self.kept.insert(entity, bytes),
        };
        self.kept_bytes = self.kept_bytes + bytes - before.unwrap_or(0);
    }

    /// A pair's row is now like this. `may_track`: a pair that is not listed yet was made by this leader, and can close with a bound.
    pub(super) fn learn(&mut self, news: PairNews, may_track: bool, now: Time) {
        let pair = (news.from, news.to);
        let Some(partner) = news.partner else {
            if let Some(standing) = self.pairs.remove(&pair) {
                self.outstanding -= backlog(&pair, &standing.partner);
                if let Some(alarm) = standing.alarm {
                    self.alarms.remove(&(alarm, pair));
                }
            }
            if self.pairs.is_empty() {
                self.cached_tickets = TicketCache::default();
            }
            return;
        };
        let bound = if may_track && !is_for_index(&pair) {
            Bound::Tracked(0)
        } else {
            Bound::Unknown
        };
        let standing = self.pairs.entry(pair.clone()).or_insert_with(|| Standing {
            bound,
            ..Standing::new(partner.session)
        });
        self.outstanding = self.outstanding + backlog(&pair, &partner) - backlog(&pair, &standing.partner);
        standing.learn(partner, news.again, now);
        self.consider(pair, now);
    }

    /// Only this range is left.
    pub(super) fn keep(&mut self, range: &KeyRange) {
        self.pairs.retain(|(from, _), _| range.contains(from));
        self.alarms.retain(|(_, (from, _))| range.contains(from));
        self.timers.keep(range);
        self.outstanding = self
            .by_pair()
            .map(|(pair, standing)| backlog(pair, &standing.partner))
            .sum();
        self.kept.retain(|entity, _| range.contains(entity));
        self.kept_bytes = self.kept.values().sum();
        let [(_, work_end), _] = range.row_ranges();
        for (_, end) in &mut self.unread {
            *end = (*end).clone().min(work_end.clone());
        }
        self.unread.retain(|(start, end)| start < end);
    }

    /// Checks that the sums match, and that no pair is left unattended. Of many pairs only some, or a debug build would do nothing
    /// else.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub(super) fn check(&self, shard: ShardId, batches: &Batches) -> Result<(), String> {
        self.timers.check()?;
        if self.pairs.len() > CHECKED_PAIRS_MAX {
            return Ok(());
        }
        let (outstanding, kept) = (self.outstanding, self.kept_bytes);
        let found: u64 = self
            .by_pair()
            .map(|(pair, standing)| backlog(pair, &standing.partner))
            .sum();
        broken!(
            found != outstanding,
            "{found} are outstanding, and {outstanding} counted"
        );
        let found: u64 = self.kept.values().sum();
        broken!(found != kept, "{found} bytes are kept, and {kept} counted");
        let alarms = self.pairs().filter(|standing| standing.alarm.is_some()).count();
        broken!(
            alarms != self.alarms.len(),
            "{alarms} pairs have an alarm, {} are set",
            self.alarms.len()
        );
        for (pair, standing) in &self.pairs {
            let is_confirmed = |waiting: &Unconfirmed| waiting.pair == *pair;
            let is_seen_to = match standing.stage {
                Stage::Resting => standing
                    .alarm
                    .is_none_or(|at| self.alarms.contains(&(at, pair.clone()))),
                Stage::Ready => {
                    self.ready.contains(pair) || self.pacer.gathered.contains(pair) || batches.is_blocked(shard, pair)
                }
                Stage::Sent(batch) => batches.is_under_way(batch),
                Stage::Confirming => self.tickets.iter().chain(&self.confirming).any(is_confirmed),
            };
            broken!(!is_seen_to, "nobody sees to {} and {}: {standing:?}", pair.0, pair.1);
        }
        Ok(())
    }

    // --- when to do something ----------------------------------------------------------------------------------

    /// Puts a resting pair where it belongs.
    fn consider(&mut self, pair: Pair, now: Time) {
        let Some(standing) = self.pairs.get_mut(&pair) else {
            return;
        };
        let partner = &standing.partner;
        if standing.stage != Stage::Resting || partner.held.is_some() {
            return;
        }
        let has_more = standing.has_more();
        if has_more && standing.attempts == 0 {
            standing.stage = Stage::Ready;
            match is_for_index(&pair) {
                true => self.ready.extend(self.pacer.add(pair, now)),
                false => self.ready.push_back(pair),
            }
            return;
        }
        let after = if has_more {
            backoff(standing.attempts)
        } else if partner.outstanding() > 0 {
            ACKNOWLEDGE_AGAIN_AFTER
        } else if !partner.is_kept() {
            self.close_after
        } else {
            return;
        };
        self.set_alarm(pair, now + after);
    }

    fn set_alarm(&mut self, pair: Pair, at: Time) {
        // An alarm that comes too early is set again.
        if let Some(standing) = self.pairs.get_mut(&pair)
            && standing.alarm.is_none_or(|alarm| at < alarm)
        {
            if let Some(old) = standing.alarm.replace(at) {
                self.alarms.remove(&(old, pair.clone()));
            }
            self.alarms.insert((at, pair));
        }
    }

    /// It did not work out: again in a while.
    fn put_off(&mut self, pair: Pair, now: Time) {
        if let Some(standing) = self.pairs.get_mut(&pair) {
            standing.stage = Stage::Resting;
            if standing.has_more() && standing.partner.held.is_none() {
                standing.attempts = (standing.attempts + 1).min(BACKOFF_DOUBLINGS_MAX);
            }
            self.consider(pair, now);
        }
    }

    /// Pairs whose alarm is due are ready, or are to be closed. True if there is something to be done at once.
    pub(super) fn wake(&mut self, now: Time) -> bool {
        self.ready.extend(self.pacer.tick(now));
        while let Some((at, pair)) = self.alarms.first().cloned() {
            if at > now {
                break;
            }
            self.alarms.pop_first();
            let Some(standing) = self.pairs.get_mut(&pair) else {
                continue;
            };
            standing.alarm = None;
            if standing.stage != Stage::Resting || standing.partner.held.is_some() {
                continue;
            }
            if standing.has_more() {
                standing.stage = Stage::Ready;
                self.ready.push_back(pair);
                continue;
            }
            let (partner, done) = (&standing.partner, standing.done);
            let session = partner.session;
            // Should an entry get lost, it is proposed again.
            if partner.outstanding() > 0 {
                self.acknowledge(&pair, session, Known::Applied(done));
            } else if !partner.is_kept() && now.since(standing.active) >= self.close_after {
                self.acknowledge(&pair, session, Known::Idle);
            }
            self.consider(pair, now);
        }
        !self.ready.is_empty() || !self.acknowledgements.is_empty()
    }

    /// There is room for a pair that waited. True if it still has something to send.
    pub(super) fn unblock(&mut self, pair: Pair) -> bool {
        let is_ready = self
            .pairs
            .get(&pair)
            .is_some_and(|standing| standing.stage == Stage::Ready);
        if is_ready {
            self.ready.push_back(pair);
        }
        is_ready
    }

    // --- acknowledgements --------------------------------------------------------------------------------------

    fn acknowledge(&mut self, pair: &Pair, session: u64, what: Known) {
        self.acknowledgements.push(Acknowledgement {
            from: pair.0.clone(),
            to: pair.1.clone(),
            session,
            what,
        });
    }

    /// Proposes what is known of messages; true if that is anything.
    pub(super) fn propose_acknowledgements(&mut self, replica: &mut Replica, now: Time) -> bool {
        let mut all = std::mem::take(&mut self.acknowledgements);
        let has_any = !all.is_empty();
        while !all.is_empty() {
            let rest = all.split_off(all.len().min(ACKNOWLEDGEMENTS_MAX));
            let command = Command::Acknowledge(std::mem::replace(&mut all, rest));
            replica.propose(command, super::own_waiting(now + ACKNOWLEDGE_AGAIN_AFTER));
        }
        has_any
    }

    // --- tickets -----------------------------------------------------------------------------------------------

    /// Tickets may be used when this node is known to have led the shard after they came. True if a majority is asked now.
    pub(super) fn confirm_tickets(&mut self, replica: &mut Replica, now: Time) -> bool {
        if self.tickets.is_empty() || self.asked {
            return false;
        }
        self.confirming = std::mem::take(&mut self.tickets);
        let waiting = Waiting {
            waiter: Waiter::Dispatch {
                shard: replica.shard.id,
                term: self.term,
            },
            deadline: now + CONFIRM_WITHIN,
            id: RequestId(0),
        };
        let request = Request::Map;
        match replica.read(
            now,
            true,
            Read {
                waiting,
                request,
                by: String::new(),
            },
        ) {
            Some(_) => self.leadership_confirmed(replica.may_confirm_tickets(), now),
            None => self.asked = true,
        }
        self.asked
    }

    /// A majority has confirmed that this node led the shard, or has not.
    pub(super) fn leadership_confirmed(&mut self, is_sure: bool, now: Time) {
        self.asked = false;
        let tickets = std::mem::take(&mut self.confirming);
        if is_sure {
            return self.confirmed(tickets, now);
        }
        for Unconfirmed { pair, .. } in tickets {
            self.put_off(pair, now);
        }
    }

    /// This node has led the shard at some time after these tickets came.
    fn confirmed(&mut self, tickets: Vec<Unconfirmed>, now: Time) {
        for Unconfirmed {
            pair,
            session,
            ticket,
            range,
        } in tickets
        {
            if let Some(range) = range {
                // The first session that uses a ticket invalidates it when it closes.
                self.cached_tickets
                    .insert(*range, ticket, now, Span(self.close_after.0 / 2));
            }
            let Some(standing) = self.pairs.get_mut(&pair) else {
                continue;
            };
            if standing.stage != Stage::Confirming || standing.partner.session != session {
                continue;
            }
            standing.ticket = Some(ticket);
            standing.stage = Stage::Ready;
            self.ready.push_back(pair);
        }
    }

    // --- sending -----------------------------------------------------------------------------------------------

    /// Pairs whose turn it is, for [`Sender::send`].
    pub(super) fn take_ready(&mut self) -> Vec<Pair> {
        let count = self.ready.len().min(SEND_PAIRS_MAX);
        self.ready.drain(..count).collect()
    }

    /// Ends a ready pair whose index no longer exists, as if the entry had answered.
    pub(super) fn abandon(&mut self, pair: &Pair, now: Time) {
        if let Some(Standing { partner, .. }) = self.pairs.get(pair) {
            let (session, last) = (partner.session, partner.next - 1);
            for known in [Known::Applied(last), Known::Idle, Known::Forgotten] {
                self.acknowledge(pair, session, known);
            }
            self.put_off(pair.clone(), now);
        }
    }

    /// Pauses a ready pair briefly while its route is looked up: a cached route may not outlast a long backoff. Returns false if this
    /// attempt has waited long enough.
    pub(super) fn wait_for_route(&mut self, pair: &Pair, now: Time) -> bool {
        let may_wait =
            |standing: &&mut Standing| standing.stage == Stage::Ready && standing.route_waits < ROUTE_WAITS_MAX;
        let Some(standing) = self.pairs.get_mut(pair).filter(may_wait) else {
            return false;
        };
        standing.stage = Stage::Resting;
        standing.route_waits += 1;
        let at = now + backoff(standing.route_waits);
        self.set_alarm(pair.clone(), at);
        true
    }

    /// Puts what these pairs have to say into batches. With each comes the shard that holds the receiver, and the node that leads
    /// it, where they are known.
    pub(super) fn send(
        &mut self,
        shard: ShardId,
        ready: Vec<(Pair, Option<(ShardId, NodeId)>)>,
        batches: &mut Batches,
        state: &dyn State,
        turn: &mut Turn<'_>,
    ) -> Result<(), StateError> {
        let now = turn.now();
        for (pair, place) in ready {
            let standing = self.pairs.get_mut(&pair);
            let Some(standing) = standing.filter(|standing| standing.stage == Stage::Ready) else {
                continue;
            };
            standing.route_waits = 0;
            if standing.partner.held.is_some() {
                standing.stage = Stage::Resting;
                continue;
            }
            let Some(place) = place else {
                self.put_off(pair, now);
                continue;
            };
            if !standing.partner.closing && batches.are_enough(place.0) {
                batches.wait(place.0, shard, pair);
                continue;
            }
            let Some(content) = standing.content(&pair, || self.cached_tickets.get(&pair.1, now), state)? else {
                // There is nothing to do any more.
                standing.stage = Stage::Resting;
                self.consider(pair, now);
                continue;
            };
            let parcel = Parcel {
                slot: 0,
                from: pair.0.name(),
                to: pair.1.clone(),
                session: standing.partner.session,
                content,
            };
            let term = self.term;
            let batch = batches.add(place, Origin { shard, term, pair }, parcel, turn);
            standing.stage = Stage::Sent(batch);
        }
        Ok(())
    }

    /// What became of a pair's parcel.
    pub(super) fn take_receipt(&mut self, batch: u64, pair: Pair, receipt: Receipt, now: Time) {
        let standing = self.pairs.get_mut(&pair);
        let Some(standing) = standing.filter(|standing| standing.stage == Stage::Sent(batch)) else {
            return;
        };
        standing.stage = Stage::Resting;
        let session = standing.partner.session;
        match receipt {
            Receipt::Applied { last } if !standing.partner.closing => {
                let last = last.min(standing.partner.next - 1);
                standing.attempts = 0;
                standing.ticket = None;
                if last > standing.partner.acked {
                    standing.done = standing.done.max(last);
                    // An index entry rarely gets a second message soon, so its session ends while its rows are still in memory.
                    let is_done = last == 1 && !standing.has_more() && !standing.is_update && is_for_index(&pair);
                    self.acknowledge(&pair, session, Known::Applied(last));
                    if is_done {
                        self.acknowledge(&pair, session, Known::Idle);
                    }
                }
                self.consider(pair, now);
            }
            Receipt::Ticket { closed: bound } if standing.partner.closing && standing.bound == Bound::Unknown => {
                standing.bound = Bound::Reported(bound);
                standing.attempts = 0;
                // Other senders still use the tickets that closing invalidates.
                if let Some(alarm) = standing.alarm.take() {
                    self.alarms.remove(&(alarm, pair.clone()));
                }
                self.set_alarm(pair, now + self.close_after);
            }
            Receipt::Ticket { closed: ticket } | Receipt::ShardTicket { ticket, .. }
                if standing.done == 0 && !standing.partner.closing =>
            {
                standing.ticket = None;
                standing.stage = Stage::Confirming;
                let range = match receipt {
                    Receipt::ShardTicket { range, .. } => Some(range),
                    _ => None,
                };
                self.tickets.push(Unconfirmed {
                    pair,
                    session,
                    ticket,
                    range,
                });
            }
            Receipt::Closed if standing.partner.closing => {
                self.acknowledge(&pair, session, Known::Forgotten);
                // Should the entry get lost, it is asked again.
                self.put_off(pair, now);
            }
            Receipt::Superseded { version } => {
                self.acknowledge(&pair, session, Known::Superseded(version));
                self.put_off(pair, now);
            }
            Receipt::Crowded => {
                standing.attempts = standing.attempts.min(CROWDED_DOUBLINGS_MAX);
                self.put_off(pair, now);
            }
            _ => self.put_off(pair, now),
        }
    }
}

fn backoff(attempts: u32) -> Span {
    Span(BACKOFF_FIRST.0 << (attempts.max(1) - 1))
}

/// A debug build looks at all pairs of a shard after each step while there are so few.
const CHECKED_PAIRS_MAX: usize = 256;
/// Pairs looked at for one shard in one step.
const SEND_PAIRS_MAX: usize = 512;
/// Acknowledgements in one command, which should fit the work of one entry.
const ACKNOWLEDGEMENTS_MAX: usize = 256;
const _: () = assert!(ACKNOWLEDGEMENTS_MAX * (2 * POSITION_BYTES_MAX + 32) <= ENTRY_BYTES_MAX);
/// How long a majority may take to confirm.
const CONFIRM_WITHIN: Span = Span::millis(2_000);
/// First wait before a pair is tried again; doubles from there.
const BACKOFF_FIRST: Span = Span::millis(50);
/// 50 ms doubled nine times is 26 s.
const BACKOFF_DOUBLINGS_MAX: u32 = 10;
/// The pauses of one attempt add up to 1.55 s, about as long as a request waits for a lookup.
const ROUTE_WAITS_MAX: u32 = 5;
/// Pairs that crowd each other out come back together, and one of them gets through each time: every 400 ms.
const CROWDED_DOUBLINGS_MAX: u32 = 3;
/// An acknowledgement that is not in the rows by then is proposed again.
const ACKNOWLEDGE_AGAIN_AFTER: Span = Span::secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::key::Position;
    use isx_state::entity::messages::message::Partner;

    /// A pair with one message gets the same receipt twenty times.
    fn pause_after(receipt: Receipt) -> Option<Time> {
        let mut sender = Sender::new(1, &KeyRange::all_of("campaign"), Span::secs(5));
        let pair = (Position::new("campaign", "c"), Position::new("profile", "p"));
        for batch in 0..20 {
            let standing = sender.pairs.entry(pair.clone()).or_insert_with(|| Standing::new(1));
            (standing.partner.next, standing.stage, standing.alarm) = (2, Stage::Sent(batch), None);
            sender.take_receipt(batch, pair.clone(), receipt.clone(), Time(0));
        }
        sender.pairs[&pair].alarm
    }

    #[test]
    fn a_pair_that_is_crowded_out_comes_back_soon() {
        assert_eq!(pause_after(Receipt::Crowded), Some(Time(0) + Span::millis(400)));
        assert_eq!(pause_after(Receipt::Later), Some(Time(0) + Span::millis(25_600)));
    }

    #[test]
    fn failed_attempts_end_with_an_acknowledgement_from_the_log() {
        let (pair, now) = ((Position::new("a", "1"), Position::new("b", "1")), Time::default());
        let mut sender = Sender::new(1, &KeyRange::all_of("a"), Span::secs(5));
        let row = |acked| Partner {
            session: 1,
            next: 2,
            acked,
            ..Partner::default()
        };
        sender.pairs.entry(pair.clone()).or_default().partner = row(0);
        sender.put_off(pair.clone(), now);
        assert_eq!(sender.pairs[&pair].attempts, 1);
        sender.pairs.get_mut(&pair).unwrap().learn(row(1), false, now);
        sender.put_off(pair.clone(), now);
        assert_eq!(sender.pairs[&pair].attempts, 0);
    }
}
