//! Sends an action or a cascade to many children in pages.
//!
//! ```text
//! q                  the parent's broadcasts, oldest first, each with the last child that it has reached
//! b number           the body of one
//! m relation 00 key  this child needs no broadcast up to that number
//! ```
//! Each child gets the same messages in the same order as without pages. Before the parent sends a child anything else, or loses it,
//! the child *catches up* on the broadcasts that have yet to reach it. A new child skips them.
//!
//! While a rebuild links the existing children of a new relation, every action and cascade is a broadcast, and no page is sent.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use isx_protocol::activity::{Body, Sent};
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::key::{Position, RowKind, row_key, split_row_key};
use isx_protocol::outcome::{ALL_CHILDREN, BROADCAST_SESSION};
use isx_protocol::schema::index;
use serde::{Deserialize, Serialize};

use super::message::{Outgoing, read_row};
use super::outbox;
use crate::entity::document::subject::Subject;
use crate::entity::schemas::schema::{child_rest, children};
use crate::entity::timers::timer;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Draft, Stop, refuse};
use crate::knobs;
use crate::limits::{MADE_BYTES_MAX, OUTBOX_ENTITY_BYTES_MAX, OUTBOX_ENTITY_MAX};
use crate::marks::{Mark, reached};
use crate::rows::{State, StateError};

/// Broadcasts that a write may find waiting. A message may find twice as many.
const QUEUE_MAX: usize = 64;
/// The next page waits while so many pages are unacknowledged.
const PAGES_IN_FLIGHT: u64 = 8;
/// That wait doubles within these bounds. Unit: ms.
const PAUSE_MS: (u64, u64) = (20, 5_000);

pub(crate) const QUEUE: u8 = b'q';
pub const BODY: u8 = b'b';
pub const MARK: u8 = b'm';

/// A message that has yet to reach some of a parent's children.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broadcast {
    number: u64,
    relation: String,
    service: String,
    /// The key of the last child that a page has passed.
    reached: String,
    body_bytes: usize,
    depth: u8,
    returns: bool,
    pause_ms: u64,
}

pub fn row(parent: &Position, table: u8, rest: &[u8]) -> Bytes {
    row_key(parent, RowKind::Broadcast, &[&[table], rest].concat())
}

fn queue(parent: &Position, state: &dyn State) -> Result<Vec<Broadcast>, StateError> {
    Ok(read_row(&row(parent, QUEUE, b""), state)?.unwrap_or_default())
}

/// Whether a parent has unfinished broadcasts to this service, or to any.
pub fn is_pending(parent: &Position, service: Option<&str>, state: &dyn State) -> Result<bool, StateError> {
    Ok(queue(parent, state)?
        .iter()
        .any(|broadcast| service.is_none_or(|service| broadcast.service == service)))
}

fn may_reach_children(sends: &[Outgoing]) -> bool {
    sends.iter().any(|sent| index::parts(sent.to.parts().0).is_none())
}

/// Refuses a change that would overfill the queue, or make too many children catch up at once.
pub(crate) fn check(draft: &Draft<'_>, state: &dyn State) -> Result<(), Stop> {
    if draft.broadcasts.is_empty() && (draft.sends.len() < 2 || !may_reach_children(&draft.sends)) {
        return Ok(());
    }
    let (queue, factor) = (queue(draft.position, state)?, if draft.depth == 0 { 1 } else { 2 });
    let bytes: usize = queue.iter().map(|broadcast| broadcast.body_bytes).sum();
    let is_full =
        !draft.broadcasts.is_empty() && (queue.len() >= factor * QUEUE_MAX || bytes >= factor * MADE_BYTES_MAX / 4);
    if is_full || queue.len() * draft.sends.len() > factor * OUTBOX_ENTITY_MAX as usize {
        let text = format!(
            "{} is still sending {} earlier changes to its children",
            draft.position,
            queue.len()
        );
        return refuse(Code::OutboxFull, text);
    }
    Ok(())
}

/// Queues a message for all children of each relation.
pub(crate) fn begin(
    parent: &Position,
    broadcasts: Vec<(String, Outgoing)>,
    depth: u8,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Vec<Sent>, StateError> {
    if broadcasts.is_empty() {
        return Ok(Vec::new());
    }
    let (mut queue, mut sent) = (queue(parent, state)?, Vec::new());
    if queue.is_empty() {
        timer::set(parent, timer::of_broadcast(), Some(context.shard_time_ms), state, delta);
    }
    for (relation, Outgoing { to, body, returns }) in broadcasts {
        let (number, service) = (queue.last().map_or(1, |last| last.number + 1), to.parts().0.to_owned());
        state.put(row(parent, BODY, &number.to_be_bytes()), Some(codec::encode(&*body)));
        sent.push(Sent {
            to: Position::new(&service, ALL_CHILDREN),
            session: BROADCAST_SESSION,
            number,
            action: body.action().to_owned(),
            operation: None,
        });
        queue.push(Broadcast {
            number,
            relation,
            service,
            reached: String::new(),
            body_bytes: body.size(),
            depth,
            returns,
            pause_ms: 0,
        });
    }
    state.put(row(parent, QUEUE, b""), Some(codec::encode(&queue)));
    Ok(sent)
}

/// Sends the next page of the oldest broadcast, if the outbox has space, and sets the timer again.
pub(crate) fn advance(
    subject: &mut Subject,

    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let (parent, page) = (subject.position.clone(), knobs::broadcast_page());
    let mut queue = queue(&parent, state)?;
    let tally = outbox::bounded_tally(&parent, subject.level, state)?;
    let has_space = !context.is_relinking
        && tally.outstanding < PAGES_IN_FLIGHT * page as u64
        && tally.outstanding + tally.parked < OUTBOX_ENTITY_MAX
        && tally.bytes < OUTBOX_ENTITY_BYTES_MAX / 2;
    match queue.first_mut() {
        Some(first) if has_space => {
            let children = children(&parent, &first.relation, &first.reached, page, state)?;
            let mut receivers = Vec::with_capacity(children.len());
            for (key, _) in &children {
                let mark = row(&parent, MARK, &child_rest(&first.relation, key));
                match read_row::<u64>(&mark, state)? {
                    None => receivers.push(key.clone()),
                    Some(number) if number == first.number => state.put(mark, None),
                    Some(_) => {}
                }
            }
            first.send(subject, &receivers, context, state, delta)?;
            match children.last().filter(|_| children.len() == page) {
                Some((key, _)) => (first.reached, first.pause_ms) = (key.clone(), 0),
                None => state.put(row(&parent, BODY, &queue.remove(0).number.to_be_bytes()), None),
            }
        }
        Some(first) => first.pause_ms = first.pause_ms.saturating_mul(2).clamp(PAUSE_MS.0, PAUSE_MS.1),
        None => {}
    }
    let due_ms = queue
        .first()
        .map(|first| context.shard_time_ms + first.pause_ms.min(PAUSE_MS.1));
    timer::set(&parent, timer::of_broadcast(), due_ms, state, delta);
    state.put(row(&parent, QUEUE, b""), due_ms.map(|_| codec::encode(&queue)));
    Ok(())
}

/// Broadcasts, each with the keys of the children that get it ahead of their page.
type Owed = Vec<(Broadcast, Vec<String>)>;

pub(crate) fn send_owed(
    subject: &mut Subject,
    owed: Owed,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    owed.iter()
        .try_for_each(|(broadcast, keys)| broadcast.send(subject, keys, context, state, delta))
}

/// Marks the children that a change concerns. Call this before it writes `rows`, and [`send_owed`] before it records `sends`.
pub(crate) fn catch_up(
    parent: &Position,
    rows: &[(Bytes, Option<Bytes>)],
    sends: &[Outgoing],
    state: &mut dyn State,
) -> Result<Owed, StateError> {
    // Whether each changed link exists afterwards, by the rest of its row.
    let links: BTreeMap<Bytes, bool> = rows
        .iter()
        .filter_map(|(row, value)| {
            let (_, kind, rest) = split_row_key(row)?;
            (kind == RowKind::Relation as u8).then_some((rest, value.is_some()))
        })
        .collect();
    if links.is_empty() && !may_reach_children(sends) {
        return Ok(Vec::new());
    }
    let (mut owed, mut marks) = (Vec::new(), BTreeMap::new());
    for broadcast in queue(parent, state)? {
        let prefix = child_rest(&broadcast.relation, "");
        let linked = links
            .keys()
            .filter_map(|rest| str::from_utf8(rest.strip_prefix(&prefix[..])?).ok());
        let addressed = sends
            .iter()
            .map(|sent| sent.to.parts())
            .filter_map(|(service, key)| key.filter(|_| service == broadcast.service));
        let keys: BTreeMap<&str, bool> = linked
            .map(|key| (key, false))
            .chain(addressed.map(|key| (key, true)))
            .collect();
        let mut receivers = Vec::new();
        for (key, is_addressed) in keys.into_iter().filter(|(key, _)| *key > broadcast.reached.as_str()) {
            let rest = child_rest(&broadcast.relation, key);
            let was_child = state.get(&row_key(parent, RowKind::Relation, &rest))?.is_some();
            let is_child = links.get(&rest[..]).copied().unwrap_or(was_child);
            if was_child == is_child && !(is_child && is_addressed) {
                continue;
            }
            let mark = row(parent, MARK, &rest);
            if was_child && read_row(&mark, state)? < Some(broadcast.number) {
                reached(Mark::ChildCatchesUp);
                receivers.push(key.to_owned());
            }
            marks.insert(mark, is_child.then(|| codec::encode(&broadcast.number)));
        }
        owed.push((broadcast, receivers));
    }
    marks.into_iter().for_each(|(row, value)| state.put(row, value));
    Ok(owed)
}

impl Broadcast {
    fn send(
        &self,
        subject: &mut Subject,
        keys: &[String],
        context: Context,
        state: &mut dyn State,
        delta: &mut Delta,
    ) -> Result<(), StateError> {
        if keys.is_empty() {
            return Ok(());
        }
        let body: Option<Body> = read_row(&row(&subject.position, BODY, &self.number.to_be_bytes()), state)?;
        let missing =
            || StateError::Malformed(format!("broadcast {} of {} has no body", self.number, subject.position));
        let body = Arc::new(body.ok_or_else(missing)?);
        let sends = keys.iter().map(|key| Outgoing {
            to: Position::new(&self.service, key),
            body: body.clone(),
            returns: self.returns,
        });
        outbox::send(subject, sends.collect(), self.depth, context, state, delta).map(drop)
    }
}
