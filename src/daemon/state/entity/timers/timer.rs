//! What is to happen to an entity at a time of its shard's clock for it.
//!
//! A timer is a row of the work space: the entity, what for, and when. Resetting or removing it changes that
//! row, in the same entry as all else; a [`Timer`] that was proposed for the row as it was then finds another and does
//! nothing. The shard's clock never runs ahead of real time, so nothing happens too early, whatever wall clocks do.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entity::write::context::{Delta, TimerNews};
use crate::rows::State;
use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::key::{Position, RowKind, message_rest, split_partner_rest, work_key};

/// A timer as a leader knows it from the rows, and proposes when it is due.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timer {
    /// Whose.
    pub entity: Position,
    /// What for: the rest of the row's key.
    pub what: Bytes,
    /// When, by the shard's clock for the entity. Unit: ms.
    pub due_ms: u64,
}

/// The entity's own end.
pub(crate) fn of_entity() -> Bytes {
    Bytes::from_static(&[ENTITY])
}

/// The next page of the entity's broadcasts.
pub fn of_broadcast() -> Bytes {
    Bytes::from_static(&[BROADCAST])
}

/// The removal of more rows of a run's earlier journals.
pub(crate) fn of_journal() -> Bytes {
    Bytes::from_static(&[JOURNAL])
}

/// The removal of the entity's expired requests.
pub fn of_requests() -> Bytes {
    Bytes::from_static(&[REQUESTS])
}

/// The end of what was set aside for an operation.
pub(crate) fn of_operation(requester: &Position, operation: u64) -> Bytes {
    let mut what = vec![OPERATION];
    what.extend_from_slice(&message_rest(requester, operation));
    what.into()
}

/// The deadline of a call.
pub(crate) fn of_call(request: RequestId) -> Bytes {
    [&[CALL][..], &request.0.to_be_bytes()].concat().into()
}

/// The call that a timer is for, if it is a deadline.
pub(crate) fn call(what: &[u8]) -> Option<RequestId> {
    let id = what.strip_prefix(&[CALL])?.try_into().ok()?;
    Some(RequestId(u128::from_be_bytes(id)))
}

/// A named timer, of the wall clock or of the shard's.
pub(crate) fn of_name(name: &str, by_wall_clock: bool) -> Bytes {
    [&[if by_wall_clock { NAMED_WALL } else { NAMED }], name.as_bytes()]
        .concat()
        .into()
}

/// The arguments of `of_name`, if it is a named timer.
pub fn name(what: &[u8]) -> Option<(&str, bool)> {
    let (&kind, name) = what
        .split_first()
        .filter(|(kind, _)| [NAMED, NAMED_WALL].contains(kind))?;
    Some((str::from_utf8(name).ok()?, kind == NAMED_WALL))
}

/// The operation that a timer is for, if it is for one.
pub(crate) fn operation(what: &Bytes) -> Option<(Position, u64)> {
    if what.first() != Some(&OPERATION) {
        return None;
    }
    let (requester, number) = split_partner_rest(&what.slice(1..))?;
    Some((requester, u64::from_be_bytes(number.as_ref().try_into().ok()?)))
}

/// Key of a timer's row.
pub fn timer_row(entity: &Position, what: &[u8]) -> Bytes {
    work_key(entity, RowKind::Timer, what)
}

/// Sets a timer, or takes it away.
pub(crate) fn set(entity: &Position, what: Bytes, due_ms: Option<u64>, state: &mut dyn State, delta: &mut Delta) {
    state.put(timer_row(entity, &what), due_ms.map(|due| codec::encode(&due)));
    delta.timers.push(TimerNews {
        entity: entity.clone(),
        what,
        due_ms,
    });
}

const ENTITY: u8 = 0;
const OPERATION: u8 = 1;
const BROADCAST: u8 = 2;
const NAMED: u8 = 3;
const NAMED_WALL: u8 = 4;
const CALL: u8 = 5;
const JOURNAL: u8 = 6;
const REQUESTS: u8 = 7;
