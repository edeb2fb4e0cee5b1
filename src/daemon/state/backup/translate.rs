//! Translates rows to the data of backup records. Each function takes the end of a row's key and its value, and returns `None` if
//! they are malformed.
use bytes::Bytes;
use serde::de::DeserializeOwned;

use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::key::{Position, split_partner_rest};

use super::record::{Data, MessageBody};
use crate::entity::handlers::{self as queue, Header, workflow};
use crate::entity::messages::broadcast;
use crate::entity::messages::index_updates::PairRow;
use crate::entity::messages::message;
use crate::entity::timers::schedule;
use crate::entity::timers::timer;

fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    codec::decode(value).ok()
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

fn partner<T: DeserializeOwned>(rest: &Bytes, value: &[u8]) -> Option<(Position, Bytes, T)> {
    let (other, rest) = split_partner_rest(rest)?;
    Some((other, rest, decode(value)?))
}

pub(crate) fn request(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let (bucket, rest) = rest.split_first_chunk()?;
    let (id, end) = rest.split_first_chunk()?;
    let (bucket, id) = (u64::from_be_bytes(*bucket), RequestId(u128::from_be_bytes(*id)));
    match end {
        b"" => decode(value).map(|request| Data::Request { bucket, request }),
        b"\x01" => decode(value).map(|messages| Data::RequestMessages { bucket, id, messages }),
        b"r" => decode(value).map(|outcome| Data::CallOutcome { bucket, id, outcome }),
        b"\x01d" => Some(Data::RequestDocument {
            bucket,
            id,
            document: value.clone(),
        }),
        _ => None,
    }
}

pub(crate) fn outgoing(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let (to, rest) = split_partner_rest(rest)?;
    let (shared, letter) = message::shared_body(value).unzip();
    let (trace, letter) = message::split_trace(letter.as_ref().unwrap_or(value));
    let ((depth, wall_ms, returns), body) = postcard::take_from_bytes(letter).ok()?;
    let body = shared
        .map(MessageBody::Shared)
        .or_else(|| decode(body).map(MessageBody::Inline))?;
    Some(Data::Message {
        to,
        number: number(&rest)?,
        depth,
        wall_ms,
        returns,
        trace,
        body,
    })
}

pub(crate) fn refusal(rest: &Bytes, value: &Bytes) -> Option<Data> {
    match &rest[..] {
        b"" => decode(value).map(Data::Refusals),
        b"k" => decode(value).map(Data::RefusalArchive),
        _ => {
            let (session, number) = message::split_parked_rest(rest)?;
            decode(value).map(|state| Data::ArchivedRefusal { session, number, state })
        }
    }
}

pub(crate) fn relation(rest: &Bytes, value: &Bytes) -> Option<Data> {
    if rest.is_empty() {
        return decode(value).map(Data::Aggregates);
    }
    let (relation, key) = str::from_utf8(rest).ok()?.split_once('\0')?;
    Some(Data::Child {
        relation: relation.to_owned(),
        key: key.to_owned(),
        link: decode(value)?,
    })
}

pub(crate) fn paged(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let (&table, rest) = rest.split_first()?;
    Some(match table {
        broadcast::QUEUE => Data::Broadcasts(decode(value)?),
        broadcast::BODY => Data::BroadcastBody {
            number: number(rest)?,
            body: decode(value)?,
        },
        broadcast::MARK => {
            let (relation, key) = str::from_utf8(rest).ok()?.split_once('\0')?;
            Data::BroadcastMark {
                relation: relation.to_owned(),
                key: key.to_owned(),
                number: decode(value)?,
            }
        }
        _ => return None,
    })
}

pub(crate) fn queued(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let (&table, rest) = (rest.first()?, rest.slice(1..));
    Some(match table {
        queue::MESSAGE | queue::PARKED => Data::InboxMessage {
            number: number(&rest),
            queued: decode(value)?,
        },
        queue::CALL => {
            let id = RequestId(u128::from_be_bytes(rest[..].try_into().ok()?));
            number(value).map_or(Data::QueuedCall(id), |number| Data::NumberedCall { id, number })
        }
        queue::SENDER => partner(&rest, value).map(|(from, _, backlog)| Data::QueuedFrom { from, backlog })?,
        schedule::TIMERS => Data::NamedTimers(decode(value)?),
        workflow::RECORD => Data::Run(decode(value)?),
        workflow::journal::ENTRY => Data::RunEntry {
            number: number(&rest)?,
            entry: decode(value)?,
        },
        _ => return None,
    })
}

pub(crate) fn reservation(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let (table, rest) = (rest.first()?, rest.slice(1..));
    let resource = || String::from_utf8(rest.to_vec()).ok();
    Some(match table {
        b'c' => Data::Reservations(decode(value)?),
        b'r' => Data::OpenReservation(decode(value)?),
        b'e' => Data::Outcome(decode(value)?),
        b'k' => Data::KeptOutcomes(decode(value)?),
        b's' => Data::Pool {
            resource: resource()?,
            sums: decode(value)?,
        },
        b'p' => Data::Period {
            resource: resource()?,
            period: decode(value)?,
        },
        b'h' => {
            let (requester, rest, state) = partner(&rest, value)?;
            Data::Reserved {
                requester,
                number: number(&rest)?,
                state,
            }
        }
        _ => return None,
    })
}

pub(crate) fn receiving(rest: &Bytes, value: &Bytes) -> Option<Data> {
    partner(rest, value).map(|(from, _, state)| Data::Receiving { from, state })
}

pub(crate) fn sending(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let (
        (to, _),
        PairRow {
            partner: state,
            pending,
        },
    ) = split_partner_rest(rest).zip(PairRow::decode(value).ok())?;
    Some(match pending {
        Some(pending) => Data::IndexUpdate { to, state, pending },
        None => Data::Sending { to, state },
    })
}

pub(crate) fn shared_body(rest: &Bytes, value: &Bytes) -> Option<Data> {
    Some(Data::SharedBody {
        number: number(rest)?,
        body: decode(value)?,
    })
}

pub(crate) fn parked(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let (to, rest, message) = partner(rest, value)?;
    let (session, number) = message::split_parked_rest(&rest)?;
    Some(Data::Parked {
        to,
        session,
        number,
        message,
    })
}

pub(crate) fn inbox(_: &Bytes, value: &Bytes) -> Option<Data> {
    decode(value).map(|header| Data::Inbox(Header { place: 0, ..header }))
}

pub(crate) fn due(rest: &Bytes, value: &Bytes) -> Option<Data> {
    let due_ms = decode(value)?;
    if let Some((name, by_wall_clock)) = timer::name(rest) {
        return Some(Data::NamedTimerDue {
            name: name.to_owned(),
            by_wall_clock,
            due_ms,
        });
    }
    if let Some(id) = timer::call(rest) {
        return Some(Data::CallDeadline { id, due_ms });
    }
    if *rest == timer::of_requests() {
        return Some(Data::RequestSweep { due_ms });
    }
    if *rest == timer::of_journal() {
        return Some(Data::RunSweep { due_ms });
    }
    if *rest == timer::of_broadcast() {
        return Some(Data::BroadcastTimer { due_ms });
    }
    let reservation = timer::operation(rest);
    (reservation.is_some() || *rest == timer::of_entity()).then_some(Data::Timer { reservation, due_ms })
}
