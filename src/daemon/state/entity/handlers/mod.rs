//! An entity's inbox: the messages that wait for its handlers. docs/internals/handlers.md has the design.
//!
//! ```text
//! work: Inbox          the header, while the inbox is not empty
//! Queued m number      a message; the numbers are contiguous, and start again when the inbox was empty
//! Queued p id          a parked message that others may pass
//! Queued c request     marks a call in the inbox, except a `FirstCall`; from level 3 on with the number that it was queued under
//! Queued s sender      how many messages of that sender are in the queue
//! Request bucket id r  the outcome of a call; it expires with the bucket
//! ```
pub(crate) mod arrival;
pub(crate) mod cancel;
pub mod operate;
pub mod results;
pub mod view;
pub mod workflow;

use bytes::Bytes;
use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, Front, HandlerCount, InboxMessage, InboxSummary, LastError, Origin};
use isx_protocol::key::{Position, RowKind, partner_rest, row_key, work_key};
use isx_protocol::released::ApplyLevel;
use serde::{Deserialize, Serialize};

use super::messages::message::{Letter, read_row};
use super::write::context::{Context, Delta};
use crate::knobs;
use crate::limits::INBOX_BYTES_MAX;
use crate::rows::{State, StateError};

pub const MESSAGE: u8 = b'm';
pub const PARKED: u8 = b'p';
pub(crate) const CALL: u8 = b'c';
pub(crate) const SENDER: u8 = b's';
/// The mark of message 0.
const FIRST_MARK: &[u8] = &[0; 8];

/// What a leader needs to know of an inbox without reading its messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The numbers of the queue's messages.
    pub first: u64,
    pub next: u64,
    /// Parked messages outside the queue.
    pub set_aside: u64,
    pub bytes: u64,
    pub handlers: Vec<HandlerCount>,
    pub front: Option<Front>,
    /// How often the results for the front have met a newer version.
    pub conflicts: u32,
    /// Until this time of the shard's clock, only the handler changes the entity.
    pub exclusive_until_ms: u64,
    pub last_error: Option<LastError>,
    /// The place in history of the last change. A restore starts another history.
    pub place: u64,
}

/// A message as its row stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queued {
    pub message: InboxMessage,
    pub kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// `returns`: its sender wants the reply, and the data with a refusal.
    Handled { returns: bool },
    /// Its outcome goes nowhere.
    Callback,
    /// It needs no worker, and waits only for its turn.
    Declarative(Letter),
    /// A client's call that has a timer for its deadline.
    CallWithDeadline,
    /// The place of a call that has ended before its turn. It keeps the numbers of the queue contiguous.
    Cancelled,
    /// A client's call that found the inbox empty. It has no mark, because it is always message 0 and the front.
    FirstCall,
    /// The call of a workflow's run, with the token for its answer.
    Asked(String),
}

/// The messages of one sender that are in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    count: u64,
    /// Session and number. No earlier message of the sender is in the queue.
    from: (u64, u64),
}

/// What an entry has done to inboxes, for the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct News {
    /// Each entity with its header before and after.
    pub headers: Vec<(Position, Option<Header>, Option<Header>)>,
    pub replies: Vec<(Position, RequestId, CallState)>,
    /// The handler of each message that was handled, refused or failed.
    pub runs: Vec<(String, Run)>,
    /// A worker has committed early results, and runs the message that is now at the front.
    pub keeps_lease: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Run {
    Handled,
    Refused,
    Failed,
}

/// An inbox that is being changed. `Inbox::store` must follow before anything else loads it.
pub struct Inbox {
    entity: Position,
    before: Option<Header>,
    pub header: Header,
}

pub fn header_row(entity: &Position) -> Bytes {
    work_key(entity, RowKind::Inbox, &[])
}

pub fn row(entity: &Position, table: u8, rest: &[u8]) -> Bytes {
    row_key(entity, RowKind::Queued, &[&[table], rest].concat())
}

fn backlog_row(entity: &Position, sender: &Position) -> Bytes {
    row(entity, SENDER, &partner_rest(sender))
}

impl Header {
    fn len(&self) -> u64 {
        self.next - self.first + self.set_aside
    }

    /// Whether it has reached this multiple of its bounds.
    fn is_full(&self, factor: u64) -> bool {
        self.len() >= factor * knobs::inbox_messages_max() || self.bytes >= factor * INBOX_BYTES_MAX
    }

    pub fn summary(self, entity: &Position) -> InboxSummary {
        InboxSummary {
            key: entity.parts().1.unwrap_or_default().to_owned(),
            messages: self.len(),
            bytes: self.bytes,
            handlers: self.handlers,
            front: self.front,
            last_error: self.last_error,
        }
    }

    /// Adds a message to the counts, or with -1 removes it.
    fn count(&mut self, queued: &Queued, sign: i64) {
        self.bytes = self.bytes.saturating_add_signed(sign * queued.size() as i64);
        let Some(handler) = queued.handler() else { return };
        let at = self
            .handlers
            .iter()
            .position(|count| count.handler == handler)
            .unwrap_or_else(|| {
                self.handlers.push(HandlerCount {
                    handler: handler.to_owned(),
                    ..HandlerCount::default()
                });
                self.handlers.len() - 1
            });
        let count = &mut self.handlers[at];
        let counter = if queued.message.is_parked {
            &mut count.parked
        } else {
            &mut count.waiting
        };
        *counter = counter.saturating_add_signed(sign);
        self.handlers.retain(|count| count.waiting + count.parked > 0);
    }
}

impl Queued {
    /// A new message. Its id gets the time and a hash of its place, so it stays unique after a reclaim and after a restore.
    fn new(inbox: &Inbox, context: Context, handler: &str, data: Bytes, origin: Origin, kind: Kind) -> Self {
        let place = codec::encode(&(&inbox.entity, context.change_at, inbox.header.next, &origin));
        let id = u128::from(context.wall_ms) << 80 | twox_hash::XxHash3_128::oneshot(&place) >> 48;
        let message = InboxMessage {
            id: RequestId(id),
            handler: handler.to_owned(),
            data,
            origin,
            queued_ms: context.wall_ms,
            failures: 0,
            error: None,
            is_parked: false,
            trace: None,
        };
        Self { message, kind }
    }

    /// `None` if it needs no worker.
    fn handler(&self) -> Option<&str> {
        (!matches!(self.kind, Kind::Declarative(_) | Kind::Cancelled)).then_some(&self.message.handler)
    }

    /// What it counts for in the inbox's bound. Unit: bytes.
    fn size(&self) -> usize {
        let body = if let Kind::Declarative(letter) = &self.kind {
            letter.body.size()
        } else {
            0
        };
        self.message.data.len() + body + 200
    }

    fn as_front(&self) -> Front {
        let InboxMessage {
            id,
            queued_ms,
            failures,
            is_parked,
            ..
        } = self.message;
        Front {
            id,
            handler: self.handler().unwrap_or_default().to_owned(),
            queued_ms,
            failures,
            is_parked,
            backoff: None,
        }
    }
}

impl Inbox {
    pub fn load(entity: &Position, state: &dyn State) -> Result<Self, StateError> {
        let before: Option<Header> = read_row(&header_row(entity), state)?;
        Ok(Self {
            entity: entity.clone(),
            header: before.clone().unwrap_or_default(),
            before,
        })
    }

    fn message_row(&self, number: u64) -> Bytes {
        row(&self.entity, MESSAGE, &number.to_be_bytes())
    }

    /// The message that has `index` others in front of it.
    fn get(&self, index: u64, state: &dyn State) -> Result<Option<Queued>, StateError> {
        let number = self.header.first + index;
        if number >= self.header.next {
            return Ok(None);
        }
        let missing = || StateError::Malformed(format!("the inbox of {} lacks message {number}", self.entity));
        read_row(&self.message_row(number), state)?
            .ok_or_else(missing)
            .map(Some)
    }

    /// The mark of a call that is in the inbox.
    fn mark(&self, request: RequestId, state: &dyn State) -> Result<Option<Bytes>, StateError> {
        if self.header.len() == 0 {
            return Ok(None);
        }
        let is_it = |front: Queued| front.kind == Kind::FirstCall && front.message.origin == Origin::Call(request);
        match state.get(&row(&self.entity, CALL, &request.0.to_be_bytes()))? {
            None if self.header.first == 0 && self.get(0, state)?.is_some_and(is_it) => Ok(Some(FIRST_MARK.into())),
            mark => Ok(mark),
        }
    }

    /// Marks a call that is about to leave the front and stay in the inbox.
    fn add_mark(&self, front: &mut Queued, state: &mut dyn State) {
        if let (Kind::FirstCall, Origin::Call(request)) = (&front.kind, &front.message.origin) {
            state.put(
                row(&self.entity, CALL, &request.0.to_be_bytes()),
                Some(FIRST_MARK.into()),
            );
            front.kind = Kind::Handled { returns: true };
        }
    }

    /// Adds a message to the end.
    fn push(&mut self, queued: &Queued, level: ApplyLevel, state: &mut dyn State) -> Result<(), StateError> {
        match queued.message.origin {
            Origin::Call(_) if queued.kind == Kind::FirstCall => {}
            Origin::Call(request) => {
                let mark = match level.numbers_calls() {
                    true => Bytes::copy_from_slice(&self.header.next.to_be_bytes()),
                    false => Bytes::from_static(&[1]),
                };
                state.put(row(&self.entity, CALL, &request.0.to_be_bytes()), Some(mark));
            }
            Origin::Message {
                ref from,
                session,
                number,
            } => {
                let row = backlog_row(&self.entity, from);
                let name = (session, number);
                let known = read_row(&row, state)?.unwrap_or(Backlog { count: 0, from: name });
                state.put(
                    row,
                    Some(codec::encode(&Backlog {
                        count: known.count + 1,
                        from: known.from.min(name),
                    })),
                );
            }
            Origin::Timer { .. } => {}
        }
        state.put(self.message_row(self.header.next), Some(codec::encode(queued)));
        if self.header.first == self.header.next {
            self.header.front = Some(queued.as_front());
        }
        self.header.next += 1;
        self.header.count(queued, 1);
        Ok(())
    }

    /// Removes `front`, and returns the next message.
    fn pop(&mut self, front: &Queued, state: &mut dyn State) -> Result<Option<Queued>, StateError> {
        if let Origin::Message {
            ref from,
            session,
            number,
        } = front.message.origin
        {
            let row = backlog_row(&self.entity, from);
            let left = read_row::<Backlog>(&row, state)?
                .filter(|known| known.count > 1)
                .map(|known| Backlog {
                    count: known.count - 1,
                    // A retried message can be behind later ones of its sender.
                    from: if known.from.0 == session && known.from.1 == number {
                        (session, number + 1)
                    } else {
                        known.from
                    },
                });
            state.put(row, left.as_ref().map(codec::encode));
        }
        state.put(self.message_row(self.header.first), None);
        self.header.first += 1;
        self.header.count(front, -1);
        let next = self.get(0, state)?;
        self.header.front = next.as_ref().map(Queued::as_front);
        (self.header.conflicts, self.header.exclusive_until_ms) = (0, 0);
        Ok(next)
    }

    /// Changes the message at the front.
    fn edit(&mut self, front: &mut Queued, state: &mut dyn State, change: impl FnOnce(&mut InboxMessage)) {
        self.header.count(front, -1);
        change(&mut front.message);
        self.header.count(front, 1);
        self.header.front = Some(front.as_front());
        (self.header.conflicts, self.header.exclusive_until_ms) = (0, 0);
        state.put(self.message_row(self.header.first), Some(codec::encode(front)));
    }

    /// Adds a parked message to those outside the queue, or with -1 removes it.
    fn set_aside(&mut self, parked: &Queued, sign: i64, state: &mut dyn State) {
        let row = row(&self.entity, PARKED, &parked.message.id.0.to_be_bytes());
        state.put(row, (sign > 0).then(|| codec::encode(parked)));
        self.header.set_aside = self.header.set_aside.saturating_add_signed(sign);
        self.header.count(parked, sign);
    }

    fn store(mut self, context: Context, state: &mut dyn State, delta: &mut Delta) {
        if self.before.as_ref() == Some(&self.header) || self.before.is_none() && self.header.len() == 0 {
            return;
        }
        self.header.place = context.change_at;
        let after = (self.header.len() > 0).then_some(self.header);
        state.put(header_row(&self.entity), after.as_ref().map(codec::encode));
        delta.inboxes.headers.push((self.entity, self.before, after));
    }
}
