//! Compares both ends of every pair in a set of records. In a backup they agree; in salvaged replicas they need repairs.
use std::collections::{BTreeMap, BTreeSet};

use isx_protocol::activity::Body;
use isx_protocol::generation::RECOVERY_JUMP;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::reservation::Settlement;
use isx_protocol::schema::index;

use super::record::{Data, MessageBody, Record};
use crate::entity::messages::message::{Held, Partner, Source};
use crate::entity::pools::tentative::{Requests, Reservation};

/// Sender and receiver, or requester and holder.
type Pair = (Position, Position);

/// Keeps only open pairs and reservations, so its memory does not grow with the number of entities.
#[derive(Default)]
pub struct Audit {
    pairs: BTreeMap<Pair, Ends>,
}

#[derive(Default)]
struct Ends {
    sender: Option<Partner>,
    receiver: Option<Source>,
    messages: u64,
    /// Whether an outstanding message does more than maintain an index or a link. Those can be repeated, and are rebuilt.
    has_effects: bool,
    /// The shared bodies of the outstanding messages.
    bodies: BTreeSet<u64>,
    /// Reservations that the sender has open with the receiver.
    requested: BTreeSet<u64>,
    /// Those that the receiver holds for the sender.
    reserved: BTreeSet<u64>,
    /// Outstanding messages that begin a reservation, by the reservation's number.
    asks: BTreeMap<u64, u64>,
    /// The receiver's reservations that an outstanding message ends.
    answers: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// The receiver may or may not have applied these messages. The pair is parked.
    InDoubt,
    /// The sender knows them as applied, but the receiver has lost their effects.
    LostEffects,
    /// The receiver has applied them, but the sender has lost the writes that sent them.
    LostCauses,
    /// The requester has these reservations open, but the holder does not. They expire, or are declined.
    LostReservations,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub damage: Damage,
    pub from: Position,
    pub to: Position,
    pub count: u64,
}

/// The changes that make all pairs agree.
#[derive(Default)]
pub struct Repairs {
    /// Those in doubt come first.
    pub findings: Vec<Finding>,
    parked: BTreeMap<Pair, Held>,
    /// Pairs whose record at the receiver is dropped.
    dropped: BTreeSet<Pair>,
    /// New rows for senders whose receivers cannot be changed.
    senders: BTreeMap<Pair, Partner>,
    /// Pairs whose outstanding messages the receiver has applied, and the shared bodies that only those use.
    applied: BTreeSet<Pair>,
    unused_bodies: BTreeSet<(Position, u64)>,
    added: Vec<(Position, Data)>,
    /// The highest reservation number that any holder knows of each requester.
    numbers: BTreeMap<Position, u64>,
}

impl Ends {
    /// The last message of the sender's session that the receiver has applied, if its record tells.
    fn applied(&self) -> Option<u64> {
        let (sender, receiver) = self.sender.as_ref().zip(self.receiver)?;
        Some(match receiver.session.cmp(&sender.session) {
            std::cmp::Ordering::Less => 0,
            std::cmp::Ordering::Equal => receiver.last,
            // A session ends only when all its messages are applied.
            std::cmp::Ordering::Greater => sender.next - 1,
        })
    }

    /// The last message that either end knows as applied.
    fn last(&self, sender: &Partner) -> u64 {
        self.applied().unwrap_or(0).clamp(sender.acked, sender.next - 1)
    }

    /// How many messages follow that one.
    fn pending(&self) -> u64 {
        let pending = |sender: &Partner| sender.next - 1 - self.last(sender);
        self.sender.as_ref().map_or(0, pending)
    }

    fn is_unapplied(&self, number: Option<&u64>) -> bool {
        number.is_some_and(|&number| number > self.applied().unwrap_or(0))
    }

    /// How many messages the receiver has applied that the sender has not sent.
    fn lost_causes(&self) -> u64 {
        match (&self.sender, self.receiver) {
            (_, None) => 0,
            (Some(sender), Some(receiver)) if receiver.session < sender.session => 0,
            (Some(sender), Some(receiver)) if receiver.session == sender.session => {
                receiver.last.saturating_sub(sender.next - 1)
            }
            (_, Some(receiver)) => receiver.last,
        }
    }

    /// How many acknowledged messages the receiver has no record of.
    fn lost_effects(&self) -> u64 {
        match (&self.sender, self.applied()) {
            (Some(sender), applied) if applied.is_some() || !sender.closing => {
                sender.acked.saturating_sub(applied.unwrap_or(0))
            }
            _ => 0,
        }
    }
}

impl Audit {
    pub fn add(&mut self, service: &str, record: &Record) {
        let own = || Position::new(service, &record.key);
        match &record.data {
            Data::Sending { to, state } => self.ends(own(), to.name()).sender = Some(state.clone()),
            Data::Receiving { from, state } => self.ends(from.name(), own()).receiver = Some(*state),
            Data::OpenReservation(open) => _ = self.ends(own(), open.holder.name()).requested.insert(open.operation),
            Data::Reserved { requester, number, .. } => _ = self.ends(requester.name(), own()).reserved.insert(*number),
            Data::Message { to, number, body, .. } => {
                let ends = self.ends(own(), to.name());
                ends.messages += 1;
                match body {
                    MessageBody::Inline(Body::Attach { .. } | Body::Leave { .. }) => return,
                    MessageBody::Shared(body) => _ = ends.bodies.insert(*body),
                    MessageBody::Inline(Body::Reserve { operation, .. }) => _ = ends.asks.insert(*operation, *number),
                    MessageBody::Inline(
                        Body::Decided { operation, .. } | Body::Settlement(Settlement::Confirmed { operation, .. }),
                    ) => {
                        ends.answers.insert(*operation, *number);
                    }
                    _ => {}
                }
                ends.has_effects |= !is_index(to);
            }
            _ => {}
        }
    }

    fn ends(&mut self, from: Position, to: Position) -> &mut Ends {
        self.pairs.entry((from, to)).or_default()
    }

    /// Checks a backup. Returns the number of pairs, and of messages under way.
    pub fn check(&self) -> Result<(u64, u64), String> {
        for ((from, to), ends) in &self.pairs {
            let why = match () {
                () if ends.lost_causes() > 0 => "the receiver has applied messages that were not sent",
                () if ends.lost_effects() > 0 => "the receiver lacks acknowledged messages",
                () if ends.messages != ends.sender.as_ref().map_or(0, Partner::outstanding) => {
                    "the outbox is incomplete"
                }
                () => continue,
            };
            return Err(format!("{from} and {to} disagree: {why}"));
        }
        Ok((
            self.pairs.len() as u64,
            self.pairs.values().map(|ends| ends.messages).sum(),
        ))
    }

    /// `is_complete` says whether an entity's range has lost nothing. No parcel of the old cluster can reach the new one, so it is
    /// enough to move each receiver's mark into the sender's window.
    pub fn repairs(&self, is_complete: impl Fn(&Position) -> bool, wall_ms: u64) -> Repairs {
        self.repair_all(is_complete, false, wall_ms)
    }

    /// The same where the complete ranges keep serving. Apart from parking, it changes no record of theirs.
    pub fn repairs_in_place(&self, is_complete: impl Fn(&Position) -> bool, wall_ms: u64) -> Repairs {
        self.repair_all(is_complete, true, wall_ms)
    }

    fn repair_all(&self, is_complete: impl Fn(&Position) -> bool, is_in_place: bool, wall_ms: u64) -> Repairs {
        let mut repairs = Repairs::default();
        // If a lost message to such an entity caused its lost messages, a second delivery would send them again.
        let forgetful = self
            .pairs
            .iter()
            .filter(|((from, to), ends)| ends.lost_causes() > 0 && !is_complete(from) && !is_index(to));
        let forgetful: BTreeSet<&Position> = forgetful.map(|((from, _), _)| from).collect();
        for (pair @ (from, to), ends) in &self.pairs {
            if is_complete(from) && is_complete(to) {
                continue;
            }
            // A mark that a complete sender does not know is from a session whose closing was lost.
            if !is_complete(from) {
                repairs.report(Damage::LostCauses, pair, ends.lost_causes());
            }
            if !is_complete(to) {
                // A sender that serves has begun to close its idle sessions since the loss, so a missing mark was rarely closed.
                let is_closing = |sender: &&Partner| sender.closing && ends.receiver.is_none();
                let closing = ends.sender.as_ref().filter(is_closing);
                let closing = closing.filter(|_| is_in_place && is_complete(from));
                let count = closing.map_or(ends.lost_effects(), |sender| sender.acked);
                repairs.report(Damage::LostEffects, pair, count);
            }
            let is_receiver_fixed = is_in_place && is_complete(to);
            match (ends.lost_causes() + ends.lost_effects() > 0, is_receiver_fixed) {
                (true, true) => repairs.move_sender(pair, ends),
                (true, false) => repairs.move_mark(pair, ends),
                (false, _) => {}
            }
            // A receiver that has closed a session looks like one that has never seen it.
            let may_be_applied = ends.receiver.is_none() && !is_complete(from) || forgetful.contains(to);
            if may_be_applied && ends.has_effects && ends.pending() > 0 && !repairs.applied.contains(pair) {
                repairs.report(Damage::InDoubt, pair, ends.pending());
                let by = format!("recover: {DOUBT}");
                repairs.parked.insert(pair.clone(), Held { by, since_ms: wall_ms });
            }
            let back = self.pairs.get(&(to.clone(), from.clone()));
            for number in repairs.lost_reservations(pair, ends, back) {
                match is_receiver_fixed {
                    true => repairs.ask_again(pair, ends, number, wall_ms),
                    false => repairs.let_expire(pair, number),
                }
            }
        }
        for ((from, _), ends) in self.pairs.iter().filter(|(pair, _)| !repairs.applied.contains(pair)) {
            for &body in &ends.bodies {
                repairs.unused_bodies.remove(&(from.clone(), body));
            }
        }
        repairs.findings.sort();
        repairs
    }
}

/// Why a recovery parks a pair.
pub(super) const DOUBT: &str = "the receiver may have applied these messages";

fn is_index(entity: &Position) -> bool {
    index::parts(entity.parts().0).is_some()
}

impl Repairs {
    fn report(&mut self, damage: Damage, (from, to): &Pair, count: u64) {
        if count > 0 && !is_index(to) {
            self.findings.push(Finding {
                damage,
                from: from.clone(),
                to: to.clone(),
                count,
            });
        }
    }

    /// Replaces the receiver's mark by one within the sender's window.
    fn move_mark(&mut self, pair @ (from, to): &Pair, ends: &Ends) {
        self.dropped.insert(pair.clone());
        if let Some(sender) = &ends.sender {
            let state = Source {
                session: sender.session,
                last: ends.last(sender),
                ..ends.receiver.unwrap_or_default()
            };
            let from = from.clone();
            self.added.push((to.clone(), Data::Receiving { from, state }));
        }
    }

    /// Moves the sender to the receiver's mark. The receiver has applied all that is outstanding, because its mark is beyond that, or
    /// because it has closed the session.
    fn move_sender(&mut self, pair @ (from, _): &Pair, ends: &Ends) {
        let sender = ends.sender.clone().unwrap_or_default();
        let (session, acked) = match ends.receiver.filter(|_| ends.lost_causes() > 0) {
            Some(mark) => (mark.session, mark.last),
            // This is above the lost sessions, and below those that the sender will open.
            None => (sender.session + RECOVERY_JUMP / 2, 0),
        };
        let moved = Partner {
            session,
            next: acked + 1,
            acked,
            closing: false,
            ..sender
        };
        self.senders.insert(pair.clone(), moved);
        self.applied.insert(pair.clone());
        self.unused_bodies
            .extend(ends.bodies.iter().map(|&body| (from.clone(), body)));
    }

    /// The reservations for whose end the requester would wait for ever.
    fn lost_reservations(&mut self, pair: &Pair, ends: &Ends, back: Option<&Ends>) -> Vec<u64> {
        let (requester, holder) = pair;
        for (entity, number) in [(requester, ends.reserved.last()), (holder, ends.answers.keys().last())] {
            if let Some(&number) = number {
                let highest = self.numbers.entry(entity.clone()).or_default();
                *highest = number.max(*highest);
            }
        }
        let is_under_way = |number| {
            ends.is_unapplied(ends.asks.get(number)) && !self.applied.contains(pair)
                || back.is_some_and(|back| back.is_unapplied(back.answers.get(number)))
        };
        let lost: Vec<u64> = ends
            .requested
            .difference(&ends.reserved)
            .filter(|number| !is_under_way(*number))
            .copied()
            .collect();
        self.report(Damage::LostReservations, pair, lost.len() as u64);
        lost
    }

    /// A reservation of nothing, already due, makes the holder tell the requester that it has expired.
    fn let_expire(&mut self, (requester, holder): &Pair, number: u64) {
        let state = Reservation {
            resource: String::new(),
            amount: 0,
            due_ms: 0,
            since_ms: 0,
            until_ms: 0,
        };
        let reserved = Data::Reserved {
            requester: requester.clone(),
            number,
            state,
        };
        let timer = Data::Timer {
            reservation: Some((requester.clone(), number)),
            due_ms: 0,
        };
        self.added.extend([reserved, timer].map(|data| (holder.clone(), data)));
    }

    /// A request for nothing makes the holder tell the requester that it is declined.
    fn ask_again(&mut self, pair @ (requester, holder): &Pair, ends: &Ends, operation: u64, wall_ms: u64) {
        let Some(old) = &ends.sender else { return };
        let sender = self.senders.entry(pair.clone()).or_insert_with(|| old.clone());
        let body = MessageBody::Inline(Body::Reserve {
            operation,
            resource: "(lost in a recovery)".to_owned(),
            amount: 0,
            ttl_ms: 0,
        });
        let message = Data::Message {
            to: holder.clone(),
            number: sender.next,
            depth: 1,
            wall_ms,
            returns: false,
            trace: None,
            body,
        };
        sender.next += 1;
        self.added.push((requester.clone(), message));
    }

    /// Whether a sender in this range is still to be parked.
    pub fn parks_in(&self, range: &KeyRange) -> bool {
        self.parked.keys().any(|(from, _)| range.contains(from))
    }

    /// Repairs a record. Returns false if it is to be left out.
    pub fn apply(&mut self, service: &str, record: &mut Record) -> bool {
        let own = || Position::new(service, &record.key);
        match &mut record.data {
            Data::Receiving { from, .. } => return !self.dropped.contains(&(from.name(), own())),
            Data::Message { to, .. } => return !self.applied.contains(&(own(), to.name())),
            Data::SharedBody { number, .. } => return !self.unused_bodies.contains(&(own(), *number)),
            Data::Sending { to, state } => {
                let pair = (own(), to.name());
                if let Some(moved) = self.senders.remove(&pair) {
                    *state = moved;
                }
                state.held = self.parked.remove(&pair).or(state.held.take());
            }
            Data::Reservations(requests) => requests.last = requests.last.max(self.numbers.remove(&own()).unwrap_or(0)),
            _ => {}
        }
        true
    }

    /// The new records of a range. Call it after [`Repairs::apply`] for all its other records.
    pub fn take_added(&mut self, range: &KeyRange) -> Vec<Record> {
        let numbers = self.numbers.extract_if(.., |entity, _| range.contains(entity));
        let numbers = numbers.map(|(entity, last)| {
            (
                entity,
                Data::Reservations(Requests {
                    last,
                    ..Requests::default()
                }),
            )
        });
        let added = self
            .added
            .extract_if(.., |(entity, _)| range.contains(entity))
            .chain(numbers);
        let senders = self.senders.extract_if(.., |(from, _), _| range.contains(from));
        let added = added.chain(senders.map(|((from, to), state)| (from, Data::Sending { to, state })));
        added
            .map(|(entity, data)| Record {
                key: entity.parts().1.unwrap_or_default().to_owned(),
                data,
            })
            .collect()
    }
}
