//! Decides what enters an inbox: calls, messages, callbacks and timers.
use bytes::Bytes;
use isx_protocol::activity::{Body, Returned};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CallState, Origin, check_data_size};
use isx_protocol::key::Position;
use isx_protocol::outcome::NO_EFFECT;
use isx_protocol::request::{Change, Write};
use isx_protocol::reservation::Settlement;
use isx_protocol::schema::handler::{Handler, Trigger};
use isx_protocol::schema::{Raw, Schema};

use super::{Inbox, Kind, Queued, backlog_row, view};
use crate::entity::document::subject::Subject;
use crate::entity::messages::index_updates::PairRow;
use crate::entity::messages::message::{Letter, partner_row};
use crate::entity::pools::outcomes;
use crate::entity::timers::timer;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Draft, Stop, refuse};
use crate::entity::write::effects::Rules;
use crate::marks::{Mark, reached};
use crate::rows::{State, StateError};

/// An inbox takes so many times its bounds of the messages that it must not delay.
const OVERFLOW: u64 = 4;
/// When a client should retry a write that has to wait for the inbox. Unit: ms.
const RETRY_MS: u32 = 100;

/// What happens to a message that has arrived.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// It needs no handler and does not have to wait.
    Apply,
    Queued,
    Refused(WireError),
    /// The inbox is full, so the sender keeps it.
    Later,
}

/// The schema, if it has handlers. Writes to other services read no row of an inbox.
fn with_handlers(rules: &dyn Rules) -> Option<&Schema> {
    rules.schema().filter(|schema| schema.handlers().next().is_some())
}

/// Queues a message or a timer's message, if it is for a handler or must not overtake one.
pub(crate) fn arrive(
    subject: &Subject,
    (origin, letter): (Origin, &Letter),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Arrival, StateError> {
    // Messages stay queued after the schema's last handler is removed.
    let Some(schema) = rules.schema() else {
        return Ok(Arrival::Apply);
    };
    let sender = if let Origin::Message { from, .. } = &origin {
        Some(from)
    } else {
        None
    };
    let mut inbox = Inbox::load(&subject.position, state)?;
    let (data, kind) = match &letter.body {
        // A run takes its messages at once.
        _ if schema.workflow().is_some() => return Ok(Arrival::Apply),
        // It must overtake the call that it takes back.
        Body::Retract { .. } => return Ok(Arrival::Apply),
        Body::Call { action, params } | Body::Ask { action, params, .. }
            if let Some(handler) = schema.handler(action) =>
        {
            let service = sender.map(|from| from.parts().0);
            if let Some(service) = service.filter(|service| !handler.takes_from(service)) {
                let text = format!("{}.{action} takes no messages from {service}", schema.service);
                return Ok(Arrival::Refused(WireError::new(Code::NotAccepted, text)));
            }
            if let Err(error) = check(handler, params, subject, &inbox) {
                return Ok(Arrival::Refused(error));
            }
            let kind = match &letter.body {
                Body::Ask { token, .. } => Kind::Asked(token.clone()),
                _ => Kind::Handled {
                    returns: letter.returns,
                },
            };
            (params.clone(), kind)
        }
        // Its callback joins the end of the queue, which keeps the order.
        body if sender.is_some_and(|from| callback_for(from, body, schema).is_some()) => {
            return Ok(if inbox.header.is_full(OVERFLOW) {
                Arrival::Later
            } else {
                Arrival::Apply
            });
        }
        body if must_wait(&inbox, sender, body, context, state)? => {
            reached(Mark::DeclarativeQueued);
            (Bytes::from_static(b"{}"), Kind::Declarative(letter.clone()))
        }
        _ => return Ok(Arrival::Apply),
    };
    if inbox.header.is_full(1) && (inbox.header.is_full(OVERFLOW) || !is_waiting_for(&inbox.entity, sender, state)?) {
        reached(Mark::InboxFull);
        return Ok(Arrival::Later);
    }
    let mut queued = Queued::new(&inbox, context, letter.body.action(), data, origin, kind);
    queued.message.trace = delta.spans.current();
    inbox.push(&queued, rules.level(), state)?;
    inbox.store(context, state, delta);
    Ok(Arrival::Queued)
}

/// Whether a declarative message has to queue: behind its sender's earlier ones, or behind a handler that writes have starved.
fn must_wait(
    inbox: &Inbox,
    sender: Option<&Position>,
    body: &Body,
    context: Context,
    state: &dyn State,
) -> Result<bool, StateError> {
    if inbox.header.front.is_none() {
        return Ok(false);
    }
    let changes = matches!(
        body,
        Body::Put { .. }
            | Body::Merge { .. }
            | Body::Delete
            | Body::Detach { .. }
            | Body::Call { .. }
            | Body::Ask { .. }
    );
    if changes && inbox.header.exclusive_until_ms > context.shard_time_ms {
        return Ok(true);
    }
    sender.map_or(Ok(false), |from| {
        Ok(state.get(&backlog_row(&inbox.entity, from))?.is_some())
    })
}

/// Whether the entity has messages outstanding for the sender. If both then answered "later", neither could empty its outbox.
fn is_waiting_for(entity: &Position, sender: Option<&Position>, state: &dyn State) -> Result<bool, StateError> {
    let Some(sender) = sender else { return Ok(false) };
    Ok(PairRow::read(&partner_row(entity, sender), state)?.is_some_and(|pair| pair.partner.outstanding() > 0))
}

fn check(handler: &Handler, data: &[u8], subject: &Subject, inbox: &Inbox) -> Result<(), WireError> {
    check_data_size(data)?;
    handler
        .check_data(data)
        .map_err(|why| WireError::new(Code::AgainstSchema, why))?;
    // An earlier message may still create the entity.
    if !subject.head.exists && !handler.create && inbox.header.front.is_none() {
        return Err(absent(&subject.position));
    }
    Ok(())
}

pub(super) fn absent(entity: &Position) -> WireError {
    WireError::new(Code::NotFound, format!("there is no {entity}"))
}

/// The callback that takes this message, and the reservation that it is about.
fn callback_for<'s>(from: &Position, body: &Body, schema: &'s Schema) -> Option<(&'s Handler, Option<u64>)> {
    let service = || from.parts().0.to_owned();
    let (trigger, reservation) = match body {
        Body::Reply { action, .. } => (Trigger::Reply(service(), action.clone()), None),
        // Session 0 is a timer's, whose message no code has sent.
        Body::Refused {
            session: 1..,
            action,
            code,
            returned: Some(_),
            ..
        } if *code != NO_EFFECT => (Trigger::Refusal(service(), action.clone()), None),
        _ => (Trigger::Reservation, Some(answered_reservation(body)?)),
    };
    Some((schema.callback(&trigger)?, reservation))
}

/// The reservation that this message of a holder is about.
pub(crate) fn answered_reservation(body: &Body) -> Option<u64> {
    match body {
        Body::Decided { operation, .. }
        | Body::Settlement(Settlement::Confirmed { operation, .. } | Settlement::Refunded { operation, .. }) => {
            Some(*operation)
        }
        _ => None,
    }
}

/// Queues the callback for a reply, a refusal or a holder's decision that has just been applied. Returns whether there is one.
pub(crate) fn call_back(
    entity: &Position,
    (origin, body): (Origin, &Body),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<bool, StateError> {
    let Origin::Message { from, .. } = &origin else {
        return Ok(false);
    };
    let Some((handler, reservation)) = with_handlers(rules).and_then(|schema| callback_for(from, body, schema)) else {
        return Ok(false);
    };
    let answer = |sent: &[u8], name: &str, value: &[u8]| {
        [br#"{"data":"#, sent, b",\"", name.as_bytes(), b"\":", value, b"}"].concat()
    };
    let data = match (body, reservation) {
        (Body::Reply { params, reply, .. }, _) => answer(params, "reply", reply),
        (
            Body::Refused {
                reason,
                returned: Some(returned),
                ..
            },
            _,
        ) => {
            let sent = match &**returned {
                Returned::Call { params: sent, .. }
                | Returned::Put { document: sent }
                | Returned::Merge { patch: sent } => &sent[..],
                _ => b"{}",
            };
            answer(sent, "reason", Raw::text(reason).0.as_bytes())
        }
        (_, Some(number)) if let Some(known) = outcomes::find(number, &Draft::to_read(entity, state))? => {
            known.to_json().to_string().into_bytes()
        }
        _ => return Ok(false),
    };
    let mut inbox = Inbox::load(entity, state)?;
    let mut queued = Queued::new(&inbox, context, &handler.name, data.into(), origin, Kind::Callback);
    queued.message.trace = delta.spans.current();
    inbox.push(&queued, rules.level(), state)?;
    inbox.store(context, state, delta);
    Ok(true)
}

/// Why a write has to be retried later. The entity does not remember this answer.
pub(crate) fn delay(
    write: &Write,
    entity: &Position,
    context: Context,
    rules: &dyn Rules,
    state: &dyn State,
) -> Result<Option<WireError>, StateError> {
    if with_handlers(rules).is_none() {
        return Ok(None);
    }
    let header = Inbox::load(entity, state)?.header;
    let text = match &write.change {
        // The log is being applied again over newer rows.
        _ if header.place > context.change_at => format!("the inbox of {entity} is newer than this write"),
        Change::Inbox(call)
            if call.as_call().is_some()
                && header.is_full(1)
                && view::call(entity, write.id, context.shard_time_ms, state)? == CallState::Unknown =>
        {
            reached(Mark::InboxFull);
            format!(
                "the inbox of {entity} is full, with {} messages of {} bytes",
                header.len(),
                header.bytes
            )
        }
        change if is_direct(change) && header.exclusive_until_ms > context.shard_time_ms => {
            reached(Mark::WriteYieldsToHandler);
            format!("a handler of {entity} has lost to other writes twice, and now goes first")
        }
        _ => return Ok(None),
    };
    let mut error = WireError::new(Code::Busy, text);
    error.retry_after_ms = RETRY_MS;
    Ok(Some(error))
}

/// Whether it makes a version without a handler.
fn is_direct(change: &Change) -> bool {
    !matches!(
        change,
        Change::Inbox(_) | Change::Activity { .. } | Change::Reindex { .. }
    )
}

/// Refuses a direct write where the schema forbids those.
pub(crate) fn check_direct(change: &Change, rules: &dyn Rules) -> Result<(), Stop> {
    match rules
        .schema()
        .filter(|schema| is_direct(change) && !schema.allows_direct_writes())
    {
        Some(schema) if schema.workflow().is_some() && change.deletes() => Ok(()),
        Some(schema) if schema.workflow().is_some() => refuse(
            Code::NotAccepted,
            format!(
                "{} is a workflow; start, signal, cancel or delete its runs",
                schema.service
            ),
        ),
        Some(schema) => refuse(
            Code::NotAccepted,
            format!(
                "{} has `direct_writes = false`; call one of its handlers",
                schema.service
            ),
        ),
        None => Ok(()),
    }
}

/// Queues a client's call.
pub(super) fn call(
    subject: &Subject,
    (request, name, data, deadline_ms): (RequestId, &str, &Bytes, Option<u64>),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), Stop> {
    let mut inbox = Inbox::load(&subject.position, state)?;
    // A call can wait for longer than the entity remembers its request.
    if inbox.mark(request, state)?.is_some()
        || view::outcome(subject, request, context.shard_time_ms, state)? != CallState::Unknown
    {
        return Ok(());
    }
    let service = subject.position.parts().0;
    let handler = match rules.schema().and_then(|schema| schema.handler(name)) {
        Some(handler) if handler.clients => handler,
        Some(_) => {
            return refuse(
                Code::NotAccepted,
                format!("{service}.{name} takes no calls from clients"),
            );
        }
        None => {
            return refuse(
                Code::NotAccepted,
                format!("the schema of {service} has no handler `{name}`"),
            );
        }
    };
    check(handler, data, subject, &inbox)?;
    let kind = match deadline_ms {
        Some(_) => Kind::CallWithDeadline,
        None if inbox.header.next == 0 && rules.level().omits_first_call_mark() => Kind::FirstCall,
        None => Kind::Handled { returns: true },
    };
    if let Some(deadline_ms) = deadline_ms {
        let due_ms = context.shard_time_ms.saturating_add(deadline_ms);
        timer::set(&subject.position, timer::of_call(request), Some(due_ms), state, delta);
    }
    delta.history.note_call(&subject.position, request, context, state);
    let mut queued = Queued::new(&inbox, context, name, data.clone(), Origin::Call(request), kind);
    queued.message.trace = delta.spans.current();
    inbox.push(&queued, rules.level(), state)?;
    inbox.store(context, state, delta);
    Ok(())
}
