//! What entities keep of the messages between them. The protocol is in docs/internals/message-protocol.md.
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::index_updates;
use crate::rows::{State, StateError};
use isx_protocol::activity::{Body, Rejection};
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::key::{Position, RowKind, message_rest, partner_rest, row_key, work_key};
use isx_protocol::trace::TraceParent;

/// A message as it lies in its sender's rows and travels: no node between the two ends reads it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Letter {
    /// How many messages caused one another up to this one; 1 for one that a write caused.
    pub depth: u8,
    /// When it was recorded, by the leader's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// A receiver that refuses it sends `body` back, and it is parked.
    pub returns: bool,
    /// What it asks for.
    pub body: Body,
}

/// A message as its row has it: all of it, or only its head where several messages share a body. The letter is one behind
/// the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filed {
    head: Bytes,
    body: Bytes,
}

/// A message that is to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// Whom it is for.
    pub to: Position,
    /// What it asks for. Messages that hold the same one share its row.
    pub body: Arc<Body>,
    /// See [`Letter::returns`].
    pub returns: bool,
}

/// A sender's row about a receiver: the session that is open between them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Partner {
    /// Counted by the sender over all its receivers.
    pub session: u64,
    /// Number that the next message gets.
    pub next: u64,
    /// All messages up to this number are known to be applied.
    pub acked: u64,
    /// The session ends: the receiver is asked to forget it. A new message opens another one.
    pub closing: bool,
    /// Tentative operations that the sender has open with the receiver: such a session is not closed.
    pub open: u32,
    /// Messages that the receiver refused and that are parked: such a session is not closed, so that its row tells of them.
    pub parked: u32,
    /// An operator stopped the sending.
    pub held: Option<Held>,
}

/// Who stopped the sending to a receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The operator, and the reason given.
    pub by: String,
    /// By the leader's wall clock. Unit: ms since 1970.
    pub since_ms: u64,
}

/// A receiver's row about a sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Source {
    /// The session.
    pub session: u64,
    /// Number of the last message applied.
    pub last: u64,
    /// The receiver's version afterwards.
    pub version: u64,
}

/// How much an entity has on its way. The row goes when that is nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tally {
    /// Messages not known to be applied.
    pub outstanding: u64,
    /// Messages that were refused and are parked.
    pub parked: u64,
    /// Rows of outstanding messages, of bodies that they share, and of messages parked below feature level 3. Unit: bytes.
    #[serde(deserialize_with = "codec::or_default")]
    pub bytes: u64,
    /// Number of the last body that messages shared.
    #[serde(deserialize_with = "codec::or_default")]
    pub bodies: u64,
}

/// A message that was refused, kept by its sender until an operator decides what becomes of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parked {
    /// Which refusal.
    pub code: Code,
    /// Why.
    pub reason: String,
    /// When the sender heard of it, by its leader's wall clock. Unit: ms since 1970.
    pub wall_ms: u64,
    /// What it asks for.
    pub body: Body,
}

/// What became of a message that was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It is parked.
    Parked,
    /// It was sent again, under a new number.
    SentAgain,
    /// It was given up.
    Dropped,
}

/// A message that was refused is parked, or is not any more: for those who follow what becomes of messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParkNews {
    /// Sending entity.
    pub from: Position,
    /// Receiving entity.
    pub to: Position,
    /// The session that it was refused in.
    pub session: u64,
    /// Its number there.
    pub number: u64,
    /// What became of it.
    pub fate: Fate,
    /// What it asks for.
    pub body: Body,
}

/// A sender's latest messages that were refused, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rejections(pub Vec<Rejection>);

/// What a sender's shard learns of a pair and decides by its log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// Sending entity.
    pub from: Position,
    /// Receiving entity.
    pub to: Position,
    /// The session that is spoken of.
    pub session: u64,
    /// What is known.
    pub what: Known,
}

/// See [`Acknowledgement`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Known {
    /// Messages up to this number are applied.
    Applied(u64),
    /// Nothing was sent for a while: the session may end.
    Idle,
    /// The receiver has forgotten the session.
    Forgotten,
    /// Sets a receiver's mark. No node proposes it, but it is part of the log's format.
    Planted(u64),
    /// An index entry takes only updates above this version.
    Superseded(u64),
}

/// A pair's row at its sender has changed: for the leader's list of what is to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PairNews {
    /// Sending entity.
    pub from: Position,
    /// Receiving entity.
    pub to: Position,
    /// The row, or that there is none any more.
    pub partner: Option<Partner>,
    /// The message that was recorded with it.
    pub letter: Option<Filed>,
    /// An immediate retry was requested.
    pub again: bool,
}

impl Partner {
    /// Messages not known to be applied.
    pub fn outstanding(&self) -> u64 {
        self.next - 1 - self.acked
    }

    /// Whether the session must stay open although nothing is outstanding.
    pub fn is_kept(&self) -> bool {
        self.open > 0 || self.parked > 0 || self.held.is_some()
    }

    /// Whether an operator has to do something before all of it goes on.
    pub fn is_parked(&self) -> bool {
        self.parked > 0 || self.held.is_some()
    }
}

impl Tally {
    /// As a row's value; there is none for nothing.
    pub fn row(self) -> Option<Bytes> {
        (self.outstanding + self.parked > 0).then(|| codec::encode(&self))
    }
}

impl Filed {
    /// A message with a body of its own.
    pub fn alone(letter: &Letter) -> Self {
        Self {
            head: codec::encode(letter),
            body: Bytes::new(),
        }
    }

    /// A message whose body lies elsewhere, as [`codec::encode`] writes it.
    pub fn sharing(depth: u8, wall_ms: u64, returns: bool, body: Bytes) -> Self {
        // A `Letter` is its fields one behind the other.
        let head = codec::encode(&(depth, wall_ms, returns));
        Self { head, body }
    }

    /// The same as part of a trace, if there is one: see [`split_trace`].
    pub fn traced(mut self, trace: Option<TraceParent>) -> Self {
        if let Some(parent) = trace {
            self.head = [&codec::encode(&(TRACED, parent))[..], &self.head].concat().into();
        }
        self
    }

    /// The value of its row; `shared` is the number of the body, if that is not in it.
    pub fn row(&self, shared: Option<u64>) -> Bytes {
        match shared {
            None => self.head.clone(),
            Some(number) => [&[SHARES][..], &number.to_be_bytes(), &self.head].concat().into(),
        }
    }

    /// The letter as it travels.
    pub fn letter(&self) -> Bytes {
        match self.body.is_empty() {
            true => self.head.clone(),
            false => [&self.head[..], &self.body].concat().into(),
        }
    }

    /// How long the letter is. Unit: bytes.
    pub fn size(&self) -> usize {
        self.head.len() + self.body.len()
    }
}

/// The number of the body that an outbox row refers to, if it has none of its own, and what follows. A letter begins with its
/// depth, which is far below this mark.
pub fn shared_body(value: &Bytes) -> Option<(u64, Bytes)> {
    let (number, _) = value.strip_prefix(&[SHARES])?.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*number), value.slice(9..)))
}

pub(crate) const SHARES: u8 = 0xff;
pub(crate) const TRACED: u8 = 0xfe;

/// The trace in front of a letter or of its head, and the rest. A letter without a trace spends no byte on it.
pub fn split_trace(letter: &[u8]) -> (Option<TraceParent>, &[u8]) {
    match letter.strip_prefix(&[TRACED]).map(postcard::take_from_bytes) {
        Some(Ok((parent, rest))) => (Some(parent), rest),
        _ => (None, letter),
    }
}

/// A message outstanding.
pub fn read_filed(from: &Position, to: &Position, number: u64, state: &dyn State) -> Result<Option<Filed>, StateError> {
    let row = outbox_row(from, to, number);
    let Some(value) = state.get(&row)? else { return Ok(None) };
    filed(from, &row, value, state).map(Some)
}

/// What an outbox row holds.
pub fn filed(from: &Position, row: &[u8], value: Bytes, state: &dyn State) -> Result<Filed, StateError> {
    let Some((number, head)) = shared_body(&value) else {
        return Ok(Filed {
            head: value,
            body: Bytes::new(),
        });
    };
    match state.get(&body_row(from, number))? {
        Some(body) => Ok(Filed { head, body }),
        None => {
            let row = row.escape_ascii();
            Err(StateError::Malformed(format!(
                "row {row} refers to body {number}, which is not there"
            )))
        }
    }
}

/// A message outstanding, taken apart.
pub fn read_letter(
    from: &Position,
    to: &Position,
    number: u64,
    state: &dyn State,
) -> Result<Option<Letter>, StateError> {
    let Some(filed) = read_filed(from, to, number, state)? else {
        let pending = index_updates::pending(from, to, number, state)?;
        return Ok(pending.map(|pending| index_updates::as_letter(&pending.update)));
    };
    let letter = codec::decode(split_trace(&filed.letter()).1);
    letter
        .map(Some)
        .map_err(|error| StateError::Malformed(format!("message {number} of {from} to {to}: {error}")))
}

/// When a message outstanding was recorded, by the leader's wall clock. Unit: ms since 1970.
pub fn read_recorded(
    from: &Position,
    to: &Position,
    number: u64,
    state: &dyn State,
) -> Result<Option<u64>, StateError> {
    let Some(value) = state.get(&outbox_row(from, to, number))? else {
        return Ok(index_updates::pending(from, to, number, state)?.map(|pending| pending.since_ms));
    };
    let head = shared_body(&value).map_or(value, |(_, head)| head);
    match postcard::take_from_bytes::<(u8, u64)>(split_trace(&head).1) {
        Ok(((_, wall_ms), _)) => Ok(Some(wall_ms)),
        Err(error) => Err(StateError::Malformed(format!(
            "message {number} of {from} to {to}: {error}"
        ))),
    }
}

/// Key of a sender's row about a receiver.
pub fn partner_row(from: &Position, to: &Position) -> Bytes {
    work_key(from, RowKind::Partner, &partner_rest(to))
}

/// Key of a message's row.
pub fn outbox_row(from: &Position, to: &Position, number: u64) -> Bytes {
    work_key(from, RowKind::Outbox, &message_rest(to, number))
}

/// Key of the row of a body that several messages share.
pub fn body_row(from: &Position, number: u64) -> Bytes {
    work_key(from, RowKind::Body, &number.to_be_bytes())
}

/// Key of the row that counts the messages that refer to a body.
pub fn body_uses_row(from: &Position, number: u64) -> Bytes {
    work_key(from, RowKind::BodyUses, &number.to_be_bytes())
}

/// Key of the row that counts what a sender has outstanding.
pub fn tally_row(from: &Position) -> Bytes {
    work_key(from, RowKind::Tally, &[])
}

/// Key of a receiver's row about a sender.
pub fn source_row(to: &Position, from: &Position) -> Bytes {
    row_key(to, RowKind::Source, &partner_rest(from))
}

/// Key of the row with a sender's latest refused messages.
pub fn rejections_row(from: &Position) -> Bytes {
    row_key(from, RowKind::Rejected, &[])
}

/// Key of the row of a message that was refused and is parked.
pub fn parked_row(from: &Position, to: &Position, session: u64, number: u64) -> Bytes {
    let rest = [&message_rest(to, session)[..], &number.to_be_bytes()].concat();
    row_key(from, RowKind::Parked, &rest)
}

/// Session and number of a message, from the rest of its [`parked_row`] behind the receiver.
pub fn split_parked_rest(rest: &[u8]) -> Option<(u64, u64)> {
    let (session, number) = rest.split_first_chunk::<8>()?;
    let number: [u8; 8] = number.try_into().ok()?;
    Some((u64::from_be_bytes(*session), u64::from_be_bytes(number)))
}

/// A row's value, if the row is there. Rows carry checksums, so one that does not decode was written by a broken or
/// newer isx.
pub fn read_row<T: DeserializeOwned>(row: &[u8], state: &dyn State) -> Result<Option<T>, StateError> {
    let Some(value) = state.get(row)? else { return Ok(None) };
    let value = codec::decode(&value);
    value
        .map(Some)
        .map_err(|error| StateError::Malformed(format!("row {}: {error}", row.escape_ascii())))
}
