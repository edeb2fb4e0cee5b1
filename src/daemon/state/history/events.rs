//! Describes writes and messages as events. These texts are stored, so they are part of the format.
use serde_json::{Value, json};

use crate::entity::messages::message::Letter;
use isx_protocol::activity::{ActivityAction, Answer, Body, REASON_BYTES_MAX};
use isx_protocol::commit::{Commit, Part};
use isx_protocol::history::{Event, EventOutcome, EventSource, Excerpt, SENT_MAX, TimerChange};
use isx_protocol::inbox::{InboxMessage, Origin};
use isx_protocol::request::Change;
use isx_protocol::reservation::Settlement;
use isx_protocol::tentative::Tentative;

pub(crate) fn event(source: EventSource, action: &str, data: Option<Excerpt>) -> Event {
    let mut event = Event::default();
    (event.source, event.action, event.data) = (source, action.to_owned(), data);
    event
}

pub(crate) fn excerpt(value: &Value) -> Option<Excerpt> {
    Some(Excerpt::of(value.to_string().as_bytes()))
}

pub(crate) fn refusal(reason: &str) -> EventOutcome {
    EventOutcome::Refused(reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned())
}

/// `None` for a write that is no part of its entity's story, or that its inbox records.
pub(crate) fn of_write(change: &Change, source: EventSource) -> Option<Event> {
    let (action, data) = match change {
        Change::Put(_) | Change::PutFor { .. } | Change::PutUntil { .. } => ("put", None),
        Change::Post(_) => ("post", None),
        Change::Reinstate(_) => ("restore", None),
        Change::Patch(patch) => ("patch", Some(Excerpt::of(patch))),
        Change::Delete => ("delete", None),
        Change::Send { .. } => ("send", None),
        Change::Tentative(Tentative::Reserve { .. }) => ("reserve", None),
        Change::Tentative(Tentative::Confirm { .. }) => ("confirm", None),
        Change::Tentative(Tentative::Cancel { .. }) => ("cancel", None),
        Change::Commit(commit) => (if commit.deletes() { "delete" } else { "commit" }, None),
        Change::Activity {
            with, action, because, ..
        } => {
            let mut data = json!({"with": with.to_string(), "because": because});
            if let ActivityAction::Drop { session, number } | ActivityAction::SendAgain { session, number } = action {
                data["message"] = format!("{session}.{number}").into();
            } else if let ActivityAction::Cancel { number } = action {
                data["number"] = (*number).into();
            }
            (activity_name(*action), excerpt(&data))
        }
        Change::Reindex { .. } | Change::Inbox(_) => return None,
    };
    let mut event = event(source, action, data);
    match change {
        Change::Send { .. } => event.side_effects.messages = true,
        Change::Tentative(_) => event.side_effects.reservations = true,
        Change::Commit(commit) => add_side_effects(&mut event, commit),
        _ => {}
    }
    Some(event)
}

fn activity_name(action: ActivityAction) -> &'static str {
    match action {
        ActivityAction::Retry | ActivityAction::SendAgain { .. } => "retry message",
        ActivityAction::Park => "park messages",
        ActivityAction::Unpark => "unpark messages",
        ActivityAction::Cancel { .. } => "cancel message",
        ActivityAction::SkipApplied { .. } | ActivityAction::Skip => "skip message",
        ActivityAction::Drop { .. } => "drop message",
    }
}

pub(crate) fn add_side_effects(event: &mut Event, commit: &Commit) {
    let (effects, timers) = (&mut event.side_effects, &mut event.timers);
    for part in commit.parts() {
        match part {
            Part::Send { .. } => effects.messages = true,
            Part::Reserve { .. }
            | Part::Confirm { .. }
            | Part::Cancel { .. }
            | Part::Refund { .. }
            | Part::Forget { .. } => effects.reservations = true,
            // It only keeps a timer of the schema from firing again.
            Part::RestoreTimer { has_fired: true, .. } => {}
            Part::SetTimer(timer) | Part::RestoreTimer { timer, .. } => {
                timers.push(TimerChange::new(&timer.name, Some(timer.schedule.clone())));
            }
            Part::CancelTimer(name) => timers.push(TimerChange::new(name, None)),
            Part::Reset { .. } => effects.pools = true,
            _ => {}
        }
    }
    timers.truncate(SENT_MAX);
}

/// A call's source lacks its user; see [`super::recorder::source_of`].
pub(crate) fn source_of(origin: &Origin) -> EventSource {
    match origin.clone() {
        Origin::Call(id) => EventSource::Request { id, user: None },
        Origin::Message { from, session, number } => EventSource::Message { from, session, number },
        Origin::Timer { name, due_ms } => EventSource::Timer { name, due_ms },
    }
}

/// A message that takes effect, or is refused, without a handler.
pub(crate) fn of_letter(origin: &Origin, letter: &Letter) -> Event {
    let mut event = event(source_of(origin), letter.body.action(), data_of(&letter.body));
    event.queued_ms = Some(letter.wall_ms);
    event
}

pub(crate) fn of_attempt(source: EventSource, message: &InboxMessage) -> Event {
    let mut event = event(source, &message.handler, Some(Excerpt::of(&message.data)));
    (event.is_handler, event.queued_ms) = (true, Some(message.queued_ms));
    (event.failures, event.last_error) = (message.failures, message.error.clone());
    event.trace = message.trace.map(|parent| parent.trace);
    event
}

pub(crate) fn data_of(body: &Body) -> Option<Excerpt> {
    let data = match body {
        Body::Put { document: json }
        | Body::Merge { patch: json }
        | Body::Call { params: json, .. }
        | Body::Timer { params: json, .. }
        | Body::Ask { params: json, .. }
        | Body::Answer {
            outcome: Answer::Replied(json),
            ..
        }
        | Body::Reply { reply: json, .. } => return Some(Excerpt::of(json)),
        Body::Answer {
            outcome: Answer::Refused(reason),
            ..
        } => json!({"reason": reason}),
        Body::Delete | Body::Attach { .. } | Body::Leave { .. } => return None,
        Body::Detach { field } => json!({"field": field}),
        Body::Reserve {
            operation,
            resource,
            amount,
            ..
        } => json!({"reservation": operation, "resource": resource, "amount": amount}),
        Body::Confirm { operation } | Body::Cancel { operation } => json!({"reservation": operation}),
        Body::Decided {
            operation,
            state,
            reason,
            ..
        } => match reason.is_empty() {
            true => json!({"reservation": operation, "state": state}),
            false => json!({"reservation": operation, "state": state, "reason": reason}),
        },
        Body::Settlement(message) => {
            let (_, operation, amount) = message.summary();
            let mut data = json!({"reservation": operation, "amount": amount});
            match message {
                Settlement::Confirmed { .. } => data["state"] = "confirmed".into(),
                Settlement::Refunded { is_accepted: true, .. } => data["state"] = "refunded".into(),
                Settlement::Refunded { .. } => data["state"] = "not refunded".into(),
                _ => {}
            }
            data
        }
        Body::Refused { action, reason, .. } => json!({"action": action, "reason": reason}),
        Body::Retract { reason, .. } => json!({"reason": reason}),
        Body::Cancelled { by } | Body::Withdrawn { by, .. } => json!({"by": by}),
        Body::ReplyTo { reply, .. } => return data_of(&Body::sent_again(reply.as_deref()?.clone())),
    };
    excerpt(&data)
}
