//! Messages in an entity's history: which of its versions sent what and what became of it, and what it has had of others, as far
//! as rows tell that are there for another purpose. Nothing is kept for this alone.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::index_updates::PairRow;
use super::message::*;
use crate::budget::Budgeted;
use crate::rows::{State, StateError};
use isx_protocol::activity::{Body, Sent};
use isx_protocol::change::{How, TRACES_MAX, Trace, TraceState, Version};
use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::key::{Position, RowKind, row_key, split_partner_rest, split_row_key, work_key};

/// What rows tell, the newest first: at most [`TRACES_MAX`] messages of each kind of row. Also whether there may be more.
pub fn traces(entity: &Position, versions: &[Version], state: &dyn State) -> Result<(Vec<Trace>, bool), StateError> {
    let (mut sent, mut has_more) = (BTreeMap::new(), false);
    let made_by = |id: RequestId| versions.iter().find(|version| version.request == Some(id));
    for (rest, value) in rows(entity, RowKind::Request, &mut has_more, state)? {
        // Bucket and request; what only the former have is no list of messages.
        let id: Option<[u8; 16]> = rest.get(8..24).and_then(|id| id.try_into().ok());
        let Some(id) = id.filter(|_| rest[24..] == [1]) else {
            continue;
        };
        let version = made_by(RequestId(u128::from_be_bytes(id)));
        // One row may tell of ten thousand.
        for Sent {
            to,
            session,
            number,
            action,
            ..
        } in decode::<Vec<Sent>>(entity, &value)?
        {
            // The messages of a broadcast are not remembered with its request.
            if sent.len() == TRACES_MAX || session == isx_protocol::outcome::BROADCAST_SESSION {
                has_more = true;
                break;
            }
            let trace = Trace {
                version: version.map(|version| version.version),
                wall_ms: version.map(|version| version.updated_ms),
                ..blank(&to, session, number, action)
            };
            sent.insert((to, session, number), trace);
        }
    }
    // Each is looked up: an entity may have a hundred thousand.
    let mut partners: BTreeMap<Position, Option<Partner>> = BTreeMap::new();
    let mut partner_of = |to: &Position| -> Result<Option<(u64, u64)>, StateError> {
        if !partners.contains_key(to) {
            partners.insert(
                to.clone(),
                PairRow::read(&partner_row(entity, to), state)?.map(|pair| pair.partner),
            );
        }
        let partner = partners.get(to).and_then(Option::as_ref);
        Ok(partner.map(|partner| (partner.session, partner.acked)))
    };
    // One entry writes both with the same time.
    let made_at = |wall_ms: u64| versions.iter().find(|version| version.updated_ms == wall_ms);
    let (mut actions, bodies) = (BTreeMap::new(), Budgeted::share(state, KINDS));
    for (rest, value) in rows(entity, RowKind::Outbox, &mut has_more, state)? {
        let Some((to, number)) = split_partner_rest(&rest) else {
            continue;
        };
        let (Some((session, _)), Ok(number)) = (partner_of(&to)?, <[u8; 8]>::try_from(&number[..])) else {
            continue;
        };
        let (number, (wall_ms, body)) = (u64::from_be_bytes(number), body_of(entity, &value)?);
        let action = match body {
            Told::Here(action) => action,
            Told::Shared(body) => match actions.get(&body) {
                Some(action) => String::clone(action),
                None if bodies.is_spent() => {
                    has_more = true;
                    break;
                }
                None => {
                    let known: Option<Body> = read_row(&body_row(entity, body), &bodies)?;
                    let known = known.map_or_else(String::new, |known| known.action().to_owned());
                    actions.insert(body, known.clone());
                    known
                }
            },
        };
        let trace = Trace {
            version: made_at(wall_ms).map(|version| version.version),
            wall_ms: Some(wall_ms),
            ..blank(&to, session, number, action)
        };
        sent.entry((to, session, number)).or_insert(trace);
    }
    for ((to, session, number), trace) in &mut sent {
        // A session ends when all of it is applied.
        if partner_of(to)?.is_some_and(|(open, acked)| open == *session && acked < *number) {
            trace.state = TraceState::Pending;
        }
    }
    let refused: Option<Rejections> = read_row(&rejections_row(entity), state)?;
    for refused in refused.unwrap_or_default().0 {
        let (session, number) = (refused.session, refused.number);
        let trace = sent.entry((refused.by.clone(), session, number));
        let trace = trace.or_insert_with(|| blank(&refused.by, session, number, refused.action));
        trace.wall_ms = trace.wall_ms.or(Some(refused.wall_ms));
        trace.state = TraceState::Refused(refused.reason);
    }
    for (rest, value) in rows(entity, RowKind::Parked, &mut has_more, state)? {
        let Some((to, name)) = split_partner_rest(&rest) else {
            continue;
        };
        let (Some((session, number)), parked) = (split_parked_rest(&name), decode::<Parked>(entity, &value)?) else {
            continue;
        };
        let trace = sent.entry((to.clone(), session, number));
        let trace = trace.or_insert_with(|| blank(&to, session, number, parked.body.action().to_owned()));
        trace.wall_ms = trace.wall_ms.or(Some(parked.wall_ms));
        trace.state = TraceState::Parked(parked.reason);
    }
    let mut all: Vec<Trace> = sent.into_values().collect();
    all.extend(had(entity, versions, &mut has_more, state)?);
    // Of one time they stay in the order of the others and of their numbers.
    all.sort_by_key(|trace| std::cmp::Reverse((trace.wall_ms, trace.version)));
    Ok((all, has_more))
}

/// Where an outstanding message has its body.
enum Told {
    /// In its own row: what it does.
    Here(String),
    /// The number of the body that several messages share.
    Shared(u64),
}

/// When a message was recorded, and what it does.
fn body_of(entity: &Position, value: &Bytes) -> Result<(u64, Told), StateError> {
    if let Some((number, head)) = shared_body(value) {
        let (_, wall_ms, _) = decode::<(u8, u64, bool)>(entity, split_trace(&head).1)?;
        return Ok((wall_ms, Told::Shared(number)));
    }
    let letter: Letter = decode(entity, split_trace(value).1)?;
    Ok((letter.wall_ms, Told::Here(letter.body.action().to_owned())))
}

/// What it has had: the message that made each version, and the last of each sender.
fn had(
    entity: &Position,
    versions: &[Version],
    has_more: &mut bool,
    state: &dyn State,
) -> Result<Vec<Trace>, StateError> {
    let mut had = BTreeMap::new();
    for version in versions {
        let How::Message { from, number } = &version.how else {
            continue;
        };
        let Some((service, key)) = from.split_once('/') else {
            continue;
        };
        let from = Position::new(service, key);
        let trace = Trace {
            sent: false,
            version: Some(version.version),
            wall_ms: Some(version.updated_ms),
            ..blank(&from, 0, *number, String::new())
        };
        had.insert((from, *number, version.version), trace);
    }
    for (rest, value) in rows(entity, RowKind::Source, has_more, state)? {
        let Some((from, _)) = split_partner_rest(&rest) else {
            continue;
        };
        let source: Source = decode(entity, &value)?;
        let key = (from.clone(), source.last, source.version);
        let trace = had.entry(key).or_insert_with(|| Trace {
            // It changed nothing, or was refused: the version is the one that it found.
            sent: false,
            ..blank(&from, source.session, source.last, String::new())
        });
        trace.session = source.session;
    }
    Ok(had.into_values().collect())
}

fn blank(with: &Position, session: u64, number: u64, action: String) -> Trace {
    Trace {
        sent: true,
        with: with.clone(),
        session,
        number,
        action,
        state: TraceState::Applied,
        version: None,
        wall_ms: None,
    }
}

/// The first rows of one kind: what follows the kind, and the value.
fn rows(
    entity: &Position,
    kind: RowKind,
    has_more: &mut bool,
    state: &dyn State,
) -> Result<Vec<(Bytes, Bytes)>, StateError> {
    let key = match kind {
        RowKind::Outbox => work_key,
        _ => row_key,
    };
    let (start, end) = (key(entity, kind, &[]), key(entity, kind, &[0xff]));
    let (mut found, state) = (Vec::new(), Budgeted::share(state, KINDS));
    state.scan(&start, &end, &mut |row, value| {
        if found.len() == TRACES_MAX || state.is_spent() {
            *has_more = true;
            return ControlFlow::Break(());
        }
        if let Some((_, _, rest)) = split_row_key(row) {
            found.push((rest, value.clone()));
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

fn decode<T: serde::de::DeserializeOwned>(entity: &Position, value: &[u8]) -> Result<T, StateError> {
    codec::decode(value).map_err(|error| StateError::Malformed(format!("a row of {entity}: {error}")))
}

/// Kinds of rows that are looked at, each with its share.
const KINDS: usize = 4;
