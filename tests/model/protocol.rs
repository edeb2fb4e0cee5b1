//! One sender and one receiver, as docs/internals/message-protocol.md describes them.
//!
//! Each log is its committed state. The network never forgets: whatever was sent can arrive at any later time, any number of times. It
//! keeps only the highest ticket of each message and the lowest bound of each session, and may also deliver any lower ticket.
use stateright::{Model, Property};

pub const MESSAGES_MAX: usize = 3;

/// Each fault breaks one step of the argument.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    MergeDropsFloor,
    MergeDropsPlace,
    ReclaimDropsCount,
    TicketOfAnotherRange,
    UnconfirmedTicket,
    BoundFromDeposedReceiver,
    BoundOfEarlierSession,
    NewLeaderTracks,
    TracksLastTicket,
    FloorAtBound,
    ClosesLaterSession,
    FinalizeIgnoresCount,
}

pub struct Protocol {
    pub messages: u8,
    pub places: u8,
    pub fault: Option<Fault>,
}

/// The sender's row. Messages are numbered through all sessions, and a session has the number of its first message.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
struct Partner {
    session: u8,
    is_finished: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Bound {
    #[default]
    Unknown,
    Tracked(u8),
    Reported(u8),
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Sender {
    recorded: u8,
    acknowledged: u8,
    partner: Option<Partner>,
    /// The leader's confirmed ticket.
    ticket: Option<u8>,
    bound: Bound,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub struct Letter {
    session: u8,
    number: u8,
    ticket: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Receiver {
    has_shard_tickets: bool,
    place: u8,
    floor: u8,
    /// `head.closed`.
    closed: u8,
    /// A session, and the number that it expects next.
    mark: Option<(u8, u8)>,
    applied: u8,
    is_violated: bool,
}

/// The parcels and receipts that close one session.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Closing {
    is_finish_sent: bool,
    reported: Option<u8>,
    close: Option<u8>,
    is_answered: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
pub struct World {
    sender: Sender,
    /// What the last deposed leader would still send.
    deposed: Option<Letter>,
    receiver: Receiver,
    letters: [Option<Letter>; MESSAGES_MAX],
    /// Receipts acknowledge the messages below this number.
    receipted: u8,
    closings: [Closing; MESSAGES_MAX],
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Record,
    ConfirmTicket(u8),
    Send,
    Acknowledge,
    FinishSession,
    SendClosing,
    TakeBound,
    Forget,
    /// Also a split or a merge that gives the sender to another shard.
    ChangeLeader,
    DeposedSends,
    Deliver(Letter),
    DeliverFinish(u8),
    DeliverClose(u8),
    /// A merge with a shard of this place and floor. Other senders' parcels have the same effect.
    Merge {
        place: u8,
        floor: u8,
    },
    Reclaim,
    Finalize,
}

impl Sender {
    fn next_letter(&self) -> Option<Letter> {
        let (session, number) = (self.partner?.session, self.acknowledged);
        let ticket = self.ticket.filter(|_| number == session);
        (number < self.recorded).then_some(Letter {
            session,
            number,
            ticket,
        })
    }

    fn finished_session(&self) -> Option<usize> {
        self.partner
            .filter(|partner| partner.is_finished)
            .map(|partner| partner.session.into())
    }
}

impl Receiver {
    fn ticket(&self) -> u8 {
        match self.has_shard_tickets {
            true => self.place.max(self.floor).max(self.closed),
            false => self.closed,
        }
    }
}

impl World {
    fn post(&mut self, letter: Letter) {
        let known = self.letters[usize::from(letter.number)].get_or_insert(letter);
        known.ticket = known.ticket.max(letter.ticket);
    }
}

fn keep_lowest(known: &mut Option<u8>, bound: u8) {
    *known = Some(known.map_or(bound, |known| known.min(bound)));
}

impl Protocol {
    fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    fn record(&self, sender: &mut Sender) {
        if sender.partner.is_none_or(|partner| partner.is_finished) {
            sender.bound = match (sender.partner, sender.bound) {
                (None, _) => Bound::Tracked(0),
                (_, Bound::Reported(_)) if !self.has(Fault::BoundOfEarlierSession) => Bound::Unknown,
                (_, bound) => bound,
            };
            sender.partner = Some(Partner {
                session: sender.recorded,
                is_finished: false,
            });
        }
        sender.recorded += 1;
    }

    fn deliver(&self, world: &mut World, letter: Letter) -> Option<()> {
        let receiver = &mut world.receiver;
        let mut next = match receiver.mark {
            Some((session, _)) if session > letter.session => return None,
            Some((session, next)) if session == letter.session => next,
            _ => {
                let ticket = letter.ticket?;
                let is_valid = match receiver.has_shard_tickets {
                    true => {
                        ticket >= receiver.floor && (ticket >= receiver.closed || self.has(Fault::FinalizeIgnoresCount))
                    }
                    false => ticket == receiver.closed,
                };
                is_valid.then_some(letter.session)?
            }
        };
        if letter.number == next {
            receiver.is_violated |= letter.number != receiver.applied;
            next += 1;
            (receiver.applied, receiver.mark) = (next, Some((letter.session, next)));
        }
        world.receipted = world.receipted.max(next);
        Some(())
    }

    /// Applies `Close`, or `Finish` if there is no bound.
    fn close(&self, world: &mut World, session: u8, bound: Option<u8>) {
        let (receiver, closing) = (&mut world.receiver, &mut world.closings[usize::from(session)]);
        let is_covered = receiver
            .mark
            .is_some_and(|(marked, _)| marked <= session || self.has(Fault::ClosesLaterSession));
        match bound {
            _ if !receiver.has_shard_tickets => receiver.closed += u8::from(is_covered),
            Some(bound) => receiver.floor = receiver.floor.max(bound + u8::from(!self.has(Fault::FloorAtBound))),
            None if is_covered => {
                let lag = u8::from(self.has(Fault::BoundFromDeposedReceiver));
                return keep_lowest(&mut closing.reported, receiver.ticket().saturating_sub(lag));
            }
            None => {}
        }
        receiver.mark.take_if(|_| is_covered);
        closing.is_answered = true;
    }
}

impl Model for Protocol {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        use Step::*;
        steps.extend([
            Send,
            Acknowledge,
            FinishSession,
            SendClosing,
            TakeBound,
            Forget,
            ChangeLeader,
            DeposedSends,
            Finalize,
        ]);
        steps.extend((world.sender.recorded < self.messages).then_some(Record));
        steps.extend(world.receiver.mark.is_none().then_some(Reclaim));
        // A late answer, or one from a deposed leader, has a lower ticket.
        let is_foreign = self.has(Fault::TicketOfAnotherRange) && world.receiver.has_shard_tickets;
        steps.extend((0..=world.receiver.ticket() + u8::from(is_foreign)).map(ConfirmTicket));
        for letter in world.letters.into_iter().flatten() {
            let lower = (0..letter.ticket.unwrap_or(0)).map(|ticket| Letter {
                ticket: Some(ticket),
                ..letter
            });
            steps.extend(lower.chain([letter]).map(Deliver));
        }
        for (session, closing) in (0..).zip(world.closings) {
            steps.extend(closing.is_finish_sent.then_some(DeliverFinish(session)));
            steps.extend(closing.close.map(|_| DeliverClose(session)));
        }
        steps.extend((0..self.places).flat_map(|place| (0..=place).map(move |floor| Merge { place, floor })));
    }

    fn next_state(&self, before: &World, step: Step) -> Option<World> {
        let mut world = *before;
        let World {
            sender,
            receiver,
            closings,
            deposed,
            ..
        } = &mut world;
        match step {
            Step::Record => self.record(sender),
            Step::ConfirmTicket(ticket) => sender.ticket = Some(ticket),
            Step::Send => {
                let letter = sender.next_letter()?;
                if let (Bound::Tracked(highest), Some(ticket)) = (&mut sender.bound, letter.ticket) {
                    *highest = if self.has(Fault::TracksLastTicket) {
                        ticket
                    } else {
                        ticket.max(*highest)
                    };
                }
                world.post(letter);
            }
            Step::Acknowledge => sender.acknowledged += u8::from(sender.acknowledged < before.receipted),
            Step::FinishSession => sender.partner.as_mut()?.is_finished = sender.acknowledged == sender.recorded,
            Step::SendClosing => {
                let closing = &mut closings[sender.finished_session()?];
                match sender.bound {
                    Bound::Unknown => closing.is_finish_sent = true,
                    Bound::Tracked(bound) | Bound::Reported(bound) => keep_lowest(&mut closing.close, bound),
                }
            }
            Step::TakeBound => sender.bound = Bound::Reported(closings[sender.finished_session()?].reported?),
            Step::Forget => {
                if closings[sender.finished_session()?].is_answered {
                    (sender.partner, sender.bound) = (None, Bound::Unknown);
                }
            }
            Step::ChangeLeader => {
                *deposed = sender.next_letter().or(before.deposed);
                sender.ticket = None;
                sender.bound = if self.has(Fault::NewLeaderTracks) {
                    Bound::Tracked(0)
                } else {
                    Bound::Unknown
                };
            }
            Step::DeposedSends => {
                let mut letter = deposed.take()?;
                if self.has(Fault::UnconfirmedTicket) && letter.number == letter.session {
                    letter.ticket = Some(receiver.ticket());
                }
                world.post(letter);
            }
            Step::Deliver(letter) => self.deliver(&mut world, letter)?,
            Step::DeliverFinish(session) => self.close(&mut world, session, None),
            Step::DeliverClose(session) => self.close(&mut world, session, before.closings[usize::from(session)].close),
            Step::Merge { place, floor } => {
                let merge = |own: u8, other: u8, fault| if self.has(fault) { other } else { own.max(other) };
                receiver.place = merge(receiver.place, place, Fault::MergeDropsPlace);
                receiver.floor = merge(receiver.floor, floor, Fault::MergeDropsFloor);
            }
            Step::Reclaim => {
                if !self.has(Fault::ReclaimDropsCount) {
                    receiver.floor = receiver.floor.max(receiver.closed);
                }
                receiver.closed = if receiver.has_shard_tickets { 0 } else { receiver.floor };
            }
            Step::Finalize => receiver.has_shard_tickets = true,
        }
        (world != *before).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONCE, |_, world| !world.receiver.is_violated),
            Property::<Self>::always("only applied messages are acknowledged", |_, world| {
                world.sender.acknowledged <= world.receiver.applied
            }),
            Property::<Self>::always("each mark has a sender that will close it", |_, world| {
                world.receiver.mark.is_none() || world.sender.partner.is_some()
            }),
            Property::<Self>::always("an open session keeps its mark", |_, world| {
                let needs_mark = |partner: Partner| !partner.is_finished && world.receiver.applied > partner.session;
                world.receiver.mark.is_some() || !world.sender.partner.is_some_and(needs_mark)
            }),
            Property::<Self>::sometimes("all messages are applied, and no row is left", |model, world| {
                let has_used_shard_tickets = world.closings[0].reported.is_some();
                has_used_shard_tickets && world.receiver.applied == model.messages && world.sender.partner.is_none()
            }),
        ]
    }
}

pub const ONCE: &str = "messages are applied once and in order";
