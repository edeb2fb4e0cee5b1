//! The writes to an inbox that the entity remembers: calls, and an operator's retries and skips.
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{CANCELLED, InboxMessage, InboxWrite, LIST_MAX, Selection};

use super::results::Handling;
use super::{Inbox, Queued, arrival, cancel, view, workflow};
use crate::entity::document::subject::Subject;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Stop, refuse};
use crate::entity::write::effects::Rules;
use crate::history::{events, recorder};
use crate::rows::State;

pub(crate) fn apply(
    subject: &mut Subject,
    (request, write): (RequestId, &InboxWrite),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), Stop> {
    let (selection, skipped_by) = match write {
        _ if let Some((action, data)) = write.as_call().filter(|_| workflow::is_workflow(rules)) => {
            return Handling::new(subject, context, rules, state, delta).call_run(request, action, data);
        }
        InboxWrite::Call { handler, data, .. } => {
            return arrival::call(subject, (request, handler, data, None), context, rules, state, delta);
        }
        InboxWrite::CallWithDeadline {
            handler,
            data,
            deadline_ms,
            ..
        } => {
            let call = (request, handler.as_str(), data, Some(*deadline_ms));
            return arrival::call(subject, call, context, rules, state, delta);
        }
        InboxWrite::ToRun { .. } => {
            return refuse(
                Code::NotAccepted,
                format!("{} is not a workflow", subject.position.parts().0),
            );
        }
        InboxWrite::Cancel { request } => {
            return Ok(cancel::apply(
                subject,
                (*request, CANCELLED),
                context,
                rules,
                state,
                delta,
            )?);
        }
        InboxWrite::Results { .. }
        | InboxWrite::EarlyResults { .. }
        | InboxWrite::Turn(_)
        | InboxWrite::ReportingTurn(..) => {
            return refuse(Code::BadRequest, "results have no dry run");
        }
        InboxWrite::Retry(selection) => (selection, None),
        InboxWrite::Skip { selection, by } => (selection, Some(by)),
        InboxWrite::Clear { by } => (&Selection::default(), Some(by)),
    };
    let is_clear = matches!(write, InboxWrite::Clear { .. });
    let mut inbox = Inbox::load(&subject.position, state)?;
    let is_selected = |queued: &Queued| matches(selection, &queued.message);
    let is_stuck = |front: &Queued| {
        is_clear && front.handler().is_some()
            || front.message.is_parked
            || selection.id.is_some()
            || skipped_by.is_none() && front.message.failures > 0
    };
    let front = inbox
        .get(0, state)?
        .filter(|front| is_selected(front) && is_stuck(front));
    let set_aside = view::set_aside(&inbox, selection.id, LIST_MAX as usize, &is_selected, state)?;
    if front.is_none() && set_aside.is_empty() {
        return refuse(
            Code::NoSuchMessage,
            format!("{} has no such parked message", subject.position),
        );
    }
    if delta.history.is_on && skipped_by.is_none() {
        let event = events::event(delta.history.request(request), "retry inbox", None);
        recorder::record(subject, event, context, state, delta);
    }
    let mut handling = Handling::new(subject, context, rules, state, delta);
    let reason = skipped_by.map(|by| format!("skipped by {by}"));
    let reset = |message: &mut InboxMessage| (message.failures, message.is_parked) = (0, false);
    if let Some(mut front) = front {
        match &reason {
            Some(reason) => {
                let mut bytes = 0;
                for _ in 0..if is_clear { LIST_MAX } else { 1 } {
                    let next = inbox.pop(&front, handling.state)?;
                    handling.skip(&front, reason)?;
                    bytes += front.size();
                    // A declarative message is applied in its turn.
                    match next.filter(|next| next.handler().is_some() && bytes < view::SET_ASIDE_BYTES) {
                        Some(next) => front = next,
                        None => break,
                    }
                }
            }
            None => inbox.edit(&mut front, handling.state, reset),
        }
    }
    for mut parked in set_aside {
        inbox.set_aside(&parked, -1, handling.state);
        match &reason {
            Some(reason) => handling.skip(&parked, reason)?,
            None => {
                reset(&mut parked.message);
                inbox.push(&parked, rules.level(), handling.state)?;
            }
        }
    }
    Ok(handling.advance(inbox)?)
}

fn matches(selection: &Selection, message: &InboxMessage) -> bool {
    selection.id.is_none_or(|id| id == message.id)
        && selection.handler.as_ref().is_none_or(|name| *name == message.handler)
}
