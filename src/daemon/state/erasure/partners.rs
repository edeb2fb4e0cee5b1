//! The copies of an entity's messages that other entities hold. Nothing lists those entities, so each function reads a shard's rows.
use bytes::Bytes;

use super::{ERASED, page};
use crate::entity::handlers::view;
use crate::entity::messages::index_updates::PairRow;
use crate::history::row::{self, EntryRow};
use crate::rows::{State, StateError};
use isx_protocol::codec;
use isx_protocol::history::{Event, EventOutcome, EventSource};
use isx_protocol::key::{Position, RowKind, partner_rest, split_row_key, work_start};

/// How far the clocks of two leaders may differ. Unit: ms.
const SKEW_MS: u64 = 60_000;

/// A part of a shard: its first entity, the row at which to continue, and the shard's end.
type Part<'a> = (&'a Position, &'a Bytes, &'a Position);
/// The entity and the key of the first row that was not read.
type Rest = Option<(Position, Bytes)>;

/// Fails with a message from or to the entity that waits for a worker or an operator.
pub(crate) fn check(
    name: &Position,
    (from, resume, end): Part<'_>,
    state: &dyn State,
) -> Result<Result<Rest, String>, StateError> {
    let (page, partner) = (
        page(&work_start(from), resume, &work_start(end), state)?,
        partner_rest(name),
    );
    for (key, value) in &page.rows {
        match split_row_key(key).map(|(entity, kind, rest)| (entity, RowKind::of(kind), rest)) {
            Some((entity, Some(RowKind::Inbox), _)) if view::has_message_from(&entity, name, state)? => {
                return Ok(Err(format!(
                    "a message from it waits in the inbox of {}",
                    entity.name()
                )));
            }
            Some((entity, Some(RowKind::Partner), rest)) if rest == partner && is_parked(value)? => {
                return Ok(Err(format!("a message to it is parked at {}", entity.name())));
            }
            _ => {}
        }
    }
    Ok(Ok(page.rest.and_then(|key| Some((split_row_key(&key)?.0, key)))))
}

fn is_parked(pair: &[u8]) -> Result<bool, StateError> {
    PairRow::decode(pair).map(|PairRow { partner, .. }| partner.parked > 0 || partner.held.is_some())
}

/// Rewrites the timeline entries from before `until_ms` that have data of the entity. Returns the bytes that this has freed.
pub(crate) fn blank(
    name: &Position,
    (from, resume, end): Part<'_>,
    until_ms: u64,
    is_held: impl Fn(&Position) -> bool,
    state: &mut dyn State,
) -> Result<(Rest, u64), StateError> {
    let (page, mut freed) = (page(&row::start(from), resume, &row::start(end), state)?, 0);
    let quoted_key = serde_json::Value::from(name.parts().1.unwrap_or_default()).to_string();
    for (key, value) in page.rows {
        if !row::split(&key).is_some_and(|(entity, id)| id.is_some() && !is_held(&entity)) {
            continue;
        }
        let (times, mut event): (row::Times, Event) = row::decode_start(&key, &value)?;
        if times.wall_ms <= until_ms.saturating_add(SKEW_MS) && blank_event(&mut event, name, &quoted_key) {
            let blanked = codec::encode(&EntryRow {
                event,
                ..row::decode(&key, &value)?
            });
            freed += value.len().saturating_sub(blanked.len()).max(1) as u64;
            state.put(key, Some(blanked));
        }
    }
    Ok((page.rest.and_then(|key| Some((row::split(&key)?.0, key))), freed))
}

/// Returns whether it has changed the event.
fn blank_event(event: &mut Event, name: &Position, quoted_key: &str) -> bool {
    let is_sender = matches!(&event.source, EventSource::Message { from, .. } if from.name() == *name);
    let is_receiver = event.sent.iter().any(|sent| sent.to == *name);
    // An event lists only its first messages.
    let is_in_patch = event.may_contain_children()
        && (is_receiver || event.sent.len() < event.sent_total as usize)
        && event
            .data
            .as_ref()
            .is_some_and(|data| is_receiver || data.text.contains(quoted_key));
    if !is_sender && !is_receiver && !is_in_patch {
        return false;
    }
    let before = event.clone();
    event
        .sent
        .iter_mut()
        .filter(|sent| sent.to == *name)
        .for_each(|sent| sent.data = None);
    if is_sender || is_in_patch {
        event.data = None;
    }
    if is_sender {
        event.reply = None;
        let reason = match &mut event.outcome {
            EventOutcome::Refused(text) | EventOutcome::Failed(text) | EventOutcome::Parked(text) => Some(text),
            _ => None,
        };
        reason
            .into_iter()
            .chain(&mut event.last_error)
            .for_each(|text| ERASED.clone_into(text));
    }
    *event != before
}
