//! Reads inboxes: tasks for workers, outcomes for callers, and listings for operators.
use std::ops::ControlFlow;

use bytes::Bytes;
use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, InboxMessage, Origin, Pull, Task};
use isx_protocol::key::{Position, RowKind, split_row_key, work_start};
use isx_protocol::request::LIST_BYTES_MAX;

use super::results::{needs_worker, settings};
use super::{Backlog, Header, Inbox, PARKED, Queued, backlog_row, row, workflow};
use crate::entity::document::subject::Subject;
use crate::entity::messages::message::read_row;
use crate::entity::write::effects::Rules;
use crate::entity::write::machine;
use crate::rows::{State, StateError};

/// A task's messages, and the documents that their results will bring back, stay about below this. Unit: bytes.
const TASK_BYTES: usize = 512 << 10;
/// One write retries or skips parked messages of about this size. Unit: bytes.
pub(super) const SET_ASIDE_BYTES: usize = 4 << 20;
/// A search for one message reads at most so many others.
pub(super) const SEARCH_MAX: u64 = 1_000;

/// The entity with its first messages. `None` if the front needs no worker, or is not for this one.
pub fn task(entity: &Position, pull: &Pull, rules: &dyn Rules, state: &dyn State) -> Result<Option<Task>, StateError> {
    let (inbox, current) = (
        Inbox::load(entity, state)?,
        Subject::load(entity.clone(), rules, state)?.head,
    );
    let (service, key) = entity.parts();
    let (mut messages, mut bytes, mut timeout_ms, mut is_stateless) = (Vec::<InboxMessage>::new(), 0, 0, false);
    while let Some(queued) = inbox.get(messages.len() as u64, state)? {
        let message = &queued.message;
        let is_served = pull
            .handlers
            .iter()
            .any(|name| name.service == service && name.handler == message.handler);
        bytes += message.data.len() + current.document.len();
        let handler = settings(rules, &message.handler);
        // A task has one timeout, and one document.
        let is_unlike = handler.timeout_ms != u64::from(timeout_ms) || handler.is_stateless;
        if !is_served
            || message.is_parked
            || !needs_worker(&queued, current.exists, rules)
            || !messages.is_empty() && (bytes > TASK_BYTES || is_unlike)
        {
            break;
        }
        (timeout_ms, is_stateless) = (handler.timeout_ms as u32, handler.is_stateless);
        // A suspect runs alone, so that a crash counts against it. A new entity first gets its defaults.
        let is_last = message.failures > 0 || !current.exists || messages.len() + 1 >= pull.max_messages as usize;
        messages.push(queued.message);
        if is_last || is_stateless {
            break;
        }
    }
    // A document gets the defaults of a newer schema only at its next write.
    let newer = rules
        .ruleset()
        .filter(|rules| rules.own.version != current.schema.version);
    let complete = || newer.and_then(|rules| rules.own.schema.with_defaults(&current.document));
    let document = (current.exists && !is_stateless).then(|| complete().unwrap_or_else(|| current.document.clone()));
    Ok((!messages.is_empty()).then(|| Task {
        service: service.to_owned(),
        key: key.unwrap_or_default().to_owned(),
        version: current.version,
        document,
        lease_ms: pull.lease_ms.min(timeout_ms),
        timeout_ms,
        messages,
    }))
}

/// The outcome of a call that is not in the inbox.
pub(super) fn outcome(
    subject: &Subject,
    request: RequestId,
    now_ms: u64,
    state: &dyn State,
) -> Result<CallState, StateError> {
    for bucket in machine::buckets(&subject.head, now_ms) {
        if let Some(outcome) = read_row(&machine::reply_row(&subject.position, bucket, request), state)? {
            return Ok(outcome);
        }
    }
    Ok(CallState::Unknown)
}

/// What became of a call. `now_ms` is the shard's clock for the entity.
pub fn call(entity: &Position, request: RequestId, now_ms: u64, state: &dyn State) -> Result<CallState, StateError> {
    if let Some(outcome) = workflow::outcome_call(entity, request, state)? {
        return Ok(outcome);
    }
    if Inbox::load(entity, state)?.mark(request, state)?.is_some() {
        return Ok(CallState::Queued);
    }
    outcome(
        &Subject::load_to_read(entity.clone(), Default::default(), state)?,
        request,
        now_ms,
        state,
    )
}

/// The message that a queued call depends on, and whether that is the call itself. Otherwise it is the front of the queue.
pub fn blocker(
    inbox: &Inbox,
    request: RequestId,
    state: &dyn State,
) -> Result<Option<(InboxMessage, bool)>, StateError> {
    let is_it = |queued: &Queued| queued.message.origin == Origin::Call(request);
    let found = match set_aside(inbox, None, 1, &is_it, state)?.pop() {
        None => inbox.get(0, state)?,
        parked => parked,
    };
    Ok(found.map(|queued| (queued.message.clone(), is_it(&queued))))
}

/// The selected ones among the parked messages outside the queue.
pub(super) fn set_aside(
    inbox: &Inbox,
    id: Option<RequestId>,
    limit: usize,
    is_selected: &dyn Fn(&Queued) -> bool,
    state: &dyn State,
) -> Result<Vec<Queued>, StateError> {
    let (mut found, mut bytes, mut malformed) = (Vec::new(), 0, None);
    if inbox.header.set_aside == 0 || limit == 0 {
        return Ok(found);
    }
    let [start, end] = [
        id.map_or(0, |id| id.0),
        id.map_or(u128::MAX, |id| id.0.saturating_add(1)),
    ]
    .map(|id| row(&inbox.entity, PARKED, &id.to_be_bytes()));
    state.scan(&start, &end, &mut |row, value| {
        match decode::<Queued>(row, value) {
            Ok(parked) if is_selected(&parked) => {
                bytes += value.len();
                found.push(parked);
            }
            Ok(_) => {}
            Err(error) => malformed = Some(error),
        }
        match malformed.is_some() || found.len() >= limit || bytes >= SET_ASIDE_BYTES {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    malformed.map_or(Ok(found), Err)
}

fn decode<T: serde::de::DeserializeOwned>(row: &[u8], value: &[u8]) -> Result<T, StateError> {
    codec::decode(value).map_err(|error| StateError::Malformed(format!("row {}: {error}", row.escape_ascii())))
}

/// The first messages of the queue, then parked ones outside it. Each kind may take half of the answer.
pub fn messages(inbox: &Inbox, limit: usize, state: &dyn State) -> Result<Vec<InboxMessage>, StateError> {
    let parked = set_aside(
        inbox,
        None,
        limit
            .div_ceil(2)
            .max(limit.saturating_sub((inbox.header.next - inbox.header.first) as usize)),
        &|_| true,
        state,
    )?;
    let (mut all, mut bytes) = (Vec::new(), 0);
    while all.len() + parked.len() < limit
        && bytes < LIST_BYTES_MAX
        && let Some(queued) = inbox.get(all.len() as u64, state)?
    {
        bytes += codec::length(&queued);
        all.push(queued.message);
    }
    bytes = 0;
    all.extend(parked.into_iter().map(|parked| parked.message).take_while(|message| {
        let has_space = bytes < LIST_BYTES_MAX;
        bytes += codec::length(message);
        has_space
    }));
    Ok(all)
}

/// Whether a message is in the inbox. If the search is too long to tell, it counts as queued.
pub fn is_queued(entity: &Position, origin: &Origin, state: &dyn State) -> Result<bool, StateError> {
    let (Origin::Message { from, session, number }, inbox) = (origin, Inbox::load(entity, state)?) else {
        return Ok(false);
    };
    let (mut bytes, is_it) = (0, |queued: &Queued| queued.message.origin == *origin);
    if read_row::<Backlog>(&backlog_row(entity, from), state)?
        .is_some_and(|backlog| backlog.from <= (*session, *number))
    {
        for index in 0.. {
            let Some(queued) = inbox.get(index, state)? else { break };
            bytes += queued.size();
            if is_it(&queued) || index >= SEARCH_MAX || bytes >= SET_ASIDE_BYTES {
                return Ok(true);
            }
        }
    }
    let parked = set_aside(&inbox, None, SEARCH_MAX as usize, &|_| true, state)?;
    Ok(parked.iter().any(is_it) || (parked.len() as u64) < inbox.header.set_aside)
}

/// Inboxes with their headers, and the row at which the scan continues.
pub(crate) type Page = (Vec<(Position, Header)>, Option<Bytes>);

/// The headers among at most `rows_max` work rows from `start` on.
pub fn headers(mut start: Bytes, end: &[u8], rows_max: usize, state: &dyn State) -> Result<Page, StateError> {
    let (mut found, mut rows, mut bytes) = (Vec::new(), 0, 0);
    loop {
        let mut next = None;
        state.scan_with_removed(&start, end, &mut |row, value| {
            rows += 1;
            let Some((entity, kind, _)) = split_row_key(row) else {
                return ControlFlow::Continue(());
            };
            if let Some(value) = value.filter(|_| kind == RowKind::Inbox as u8) {
                found.push((entity.clone(), row.clone(), value.clone()));
                bytes += row.len() + value.len();
            }
            // The header is an entity's first work row, and thousands of outgoing messages may follow it.
            if rows >= rows_max || bytes >= LIST_BYTES_MAX || kind >= RowKind::Outbox as u8 {
                rows += 8;
                next = Some(work_start(&entity.successor()));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        match next.filter(|next| &next[..] < end) {
            Some(next) if rows < rows_max && bytes < LIST_BYTES_MAX => start = next,
            next => {
                let found = found
                    .into_iter()
                    .map(|(entity, row, value)| Ok((entity, decode(&row, &value)?)));
                return Ok((found.collect::<Result<_, StateError>>()?, next));
            }
        }
    }
}

/// Whether a message of this sender is in the entity's inbox, parked or not.
pub(crate) fn has_message_from(entity: &Position, sender: &Position, state: &dyn State) -> Result<bool, StateError> {
    let is_senders = |queued: &Queued| matches!(&queued.message.origin, Origin::Message { from, .. } if from == sender);
    Ok(state.get(&super::backlog_row(entity, sender))?.is_some()
        || !set_aside(&Inbox::load(entity, state)?, None, 1, &is_senders, state)?.is_empty())
}
