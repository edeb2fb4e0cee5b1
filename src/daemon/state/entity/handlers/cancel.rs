//! Ends a message before its handler has a result: a call at the caller's request or at its deadline, and a timer's with its entity.
use std::ops::Range;

use bytes::Bytes;
use isx_protocol::activity::Body;
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::Origin;
use isx_protocol::key::Position;

use super::results::Handling;
use super::{Header, Inbox, Kind, Queued, backlog_row, view};
use crate::entity::document::subject::Subject;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::effects::Rules;
use crate::rows::{State, StateError};
use isx_protocol::inbox::InboxMessage;

/// What a listing shows as the handler of a cancelled call. No handler can have this name.
const PLACEHOLDER: &str = "(cancelled)";

/// Refuses the call with this reason. It does nothing if the call is not in the inbox.
pub(crate) fn apply(
    subject: &mut Subject,
    (request, reason): (RequestId, &str),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let mut inbox = Inbox::load(&subject.position, state)?;
    let mark = inbox.mark(request, state)?;
    // With a later place, the log is being applied again over newer rows.
    let Some(mark) = mark.filter(|_| inbox.header.place <= context.change_at) else {
        return Ok(());
    };
    // A call that was queued below level 3 has no number, so the queue is searched.
    let Header { first, next, .. } = inbox.header;
    let number = mark[..].try_into().ok().map(u64::from_be_bytes);
    let numbers = number.map_or(first..next, |number| number.max(first)..number + 1);
    let is_it = |queued: &Queued| queued.message.origin == Origin::Call(request) && queued.kind != Kind::Cancelled;
    let Some(call) = remove(&mut inbox, &is_it, numbers, state)? else {
        return Ok(());
    };
    let mut handling = Handling::new(subject, context, rules, state, delta);
    handling.refuse(&call, Code::NotAccepted, reason)?;
    handling.advance(inbox)
}

/// Takes a call out of the inbox. It has one of these numbers, or is set aside.
fn remove(
    inbox: &mut Inbox,
    is_it: &dyn Fn(&Queued) -> bool,
    numbers: Range<u64>,
    state: &mut dyn State,
) -> Result<Option<Queued>, StateError> {
    for number in numbers {
        state.charge(crate::work::READ);
        let index = number - inbox.header.first;
        let Some(call) = inbox.get(index, state)? else { break };
        if !is_it(&call) {
            continue;
        }
        if index == 0 {
            inbox.pop(&call, state)?;
            return Ok(Some(call));
        }
        leave_placeholder(inbox, number, &call, state);
        return Ok(Some(call));
    }
    let parked = view::set_aside(inbox, None, 1, is_it, state)?.pop();
    parked.iter().for_each(|call| inbox.set_aside(call, -1, state));
    Ok(parked)
}

fn leave_placeholder(inbox: &mut Inbox, number: u64, queued: &Queued, state: &mut dyn State) {
    let mut place = queued.clone();
    (place.kind, place.message.handler, place.message.data) =
        (Kind::Cancelled, PLACEHOLDER.to_owned(), Bytes::from_static(b"{}"));
    inbox.header.count(queued, -1);
    inbox.header.count(&place, 1);
    state.put(inbox.message_row(number), Some(codec::encode(&place)));
}

/// Removes the messages of timers from the inbox of an entity that was deleted. They must not reach a new entity of its key.
/// The search is bounded; messages beyond it are refused in their turn, like all others.
pub(super) fn timers(subject: &mut Subject, inbox: &mut Inbox, state: &mut dyn State) -> Result<(), StateError> {
    // The earliest tick of a schedule is noted last, and so stays.
    for queued in remove_all(inbox, is_from_timer, state)?.into_iter().rev() {
        if let Origin::Timer { name, due_ms } = &queued.message.origin
            && subject.level.keeps_lineage()
            && subject.head.lineage.last_tick(name).is_some()
        {
            subject.head_mut().lineage.note_tick(name, *due_ms, true);
        }
    }
    Ok(())
}

fn is_from_timer(queued: &Queued) -> bool {
    matches!(queued.message.origin, Origin::Timer { .. }) && queued.kind != Kind::Cancelled
}

/// The messages that [`timers`] would remove.
pub(crate) fn timer_messages(entity: &Position, state: &dyn State) -> Result<Vec<InboxMessage>, StateError> {
    let (inbox, mut bytes, mut all) = (Inbox::load(entity, state)?, 0, Vec::new());
    for index in 0..view::SEARCH_MAX {
        let Some(queued) = inbox.get(index, state)? else { break };
        bytes += queued.size();
        all.push(queued);
        if bytes >= view::SET_ASIDE_BYTES {
            break;
        }
    }
    all.extend(view::set_aside(
        &inbox,
        None,
        view::SEARCH_MAX as usize,
        &|_| true,
        state,
    )?);
    Ok(Vec::from_iter(
        all.into_iter().filter(is_from_timer).map(|queued| queued.message),
    ))
}

/// Removes the chosen messages without an answer to their senders.
pub(super) fn remove_all(
    inbox: &mut Inbox,
    is_it: impl Fn(&Queued) -> bool,
    state: &mut dyn State,
) -> Result<Vec<Queued>, StateError> {
    let (mut bytes, mut removed) = (0, Vec::new());
    for number in (inbox.header.first..inbox.header.next).take(view::SEARCH_MAX as usize) {
        let Some(queued) = inbox.get(number - inbox.header.first, state)? else {
            break;
        };
        match is_it(&queued) {
            true if number == inbox.header.first => drop(inbox.pop(&queued, state)?),
            true => leave_placeholder(inbox, number, &queued, state),
            false => {}
        }
        bytes += queued.size();
        removed.extend(is_it(&queued).then_some(queued));
        if bytes >= view::SET_ASIDE_BYTES {
            break;
        }
    }
    let parked = view::set_aside(inbox, None, view::SEARCH_MAX as usize, &|_| true, state)?;
    for queued in parked.into_iter().filter(|queued| is_it(queued)) {
        inbox.set_aside(&queued, -1, state);
        removed.insert(0, queued);
    }
    Ok(removed)
}

/// The same where no inbox is loaded, which is everywhere but in a handler's commit.
pub(crate) fn timers_of(
    subject: &mut Subject,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let mut inbox = Inbox::load(&subject.position, state)?;
    // With a later place, the log is being applied again over newer rows.
    if inbox.header.place <= context.change_at {
        timers(subject, &mut inbox, state)?;
        inbox.store(context, state, delta);
    }
    Ok(())
}

impl Handling<'_> {
    /// Refuses a run's call, unless it has left the inbox.
    pub(crate) fn retract(&mut self, run: &Position, token: &str, reason: &str) -> Result<(), StateError> {
        let mut inbox = Inbox::load(&self.subject.position, self.state)?;
        let is_it = |queued: &Queued| {
            (match &queued.kind {
                Kind::Asked(its) => its == token,
                Kind::Declarative(letter) => matches!(&letter.body, Body::Ask { token: its, .. } if its == token),
                _ => false,
            }) && matches!(&queued.message.origin, Origin::Message { from, .. } if from == run)
        };
        let is_queued = self.state.get(&backlog_row(&inbox.entity, run))?.is_some();
        let numbers = if is_queued {
            inbox.header.first..inbox.header.next
        } else {
            0..0
        };
        // With a later place, the log is being applied again over newer rows.
        if inbox.header.place <= self.context.change_at
            && let Some(call) = remove(&mut inbox, &is_it, numbers, self.state)?
        {
            self.refuse(&call, Code::NotAccepted, reason)?;
            self.advance(inbox)?;
        }
        Ok(())
    }
    /// Ends the callbacks that wait for an entity which has just been deleted. A refusal that one of them was for is parked.
    pub(super) fn end_callbacks(&mut self, inbox: &mut Inbox) -> Result<(), StateError> {
        let rules = self.rules;
        let is_it =
            |queued: &Queued| queued.kind == Kind::Callback && !super::results::needs_worker(queued, false, rules);
        if rules.level().keeps_lineage() {
            for callback in remove_all(inbox, is_it, self.state)? {
                self.park_unhandled_refusal(&callback)?;
                self.refuse(&callback, Code::NotFound, "its entity was deleted")?;
            }
        }
        Ok(())
    }
}

/// The same after any commit but a handler's. It does nothing unless that commit has deleted the entity.
pub(crate) fn callbacks_of(
    subject: &mut Subject,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let has_callbacks = || {
        rules
            .schema()
            .is_some_and(|schema| schema.handlers().any(|handler| handler.trigger.is_some()))
    };
    if subject.head.exists
        || subject.head.changed_at != context.change_at
        || !rules.level().keeps_lineage()
        || !has_callbacks()
    {
        return Ok(());
    }
    let mut inbox = Inbox::load(&subject.position, state)?;
    if inbox.header.place <= context.change_at {
        Handling::new(subject, context, rules, state, delta).end_callbacks(&mut inbox)?;
        inbox.store(context, state, delta);
    }
    Ok(())
}
