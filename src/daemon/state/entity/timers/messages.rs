//! What becomes of a timer's message for a handler when it is refused, from feature level 3 on.
use isx_protocol::activity::{Body, Rejection};
use isx_protocol::error::Code;
use isx_protocol::inbox::{Origin, reason_text};
use isx_protocol::timer::reason_prefix;

use crate::entity::document::subject::Subject;
use crate::entity::messages::message::{Letter, Parked};
use crate::entity::messages::{outbox, refusals};
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::effects::Rules;
use crate::rows::{State, StateError};

/// Parks the message with its timer's name and time, so that a retry is the same message. Returns whether it was one of a timer.
pub(crate) fn park(
    subject: &mut Subject,
    (origin, call): (&Origin, &Body),
    (code, reason): (Code, &str),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<bool, StateError> {
    let (Origin::Timer { name, due_ms }, Body::Call { action, params }, true) =
        (origin, call, rules.level().parks_refusals())
    else {
        return Ok(false);
    };
    let (own, wall_ms) = (subject.position.name(), context.wall_ms);
    let reason = reason_text(&(reason_prefix(name, *due_ms) + reason));
    let refusal = Rejection {
        by: own.clone(),
        session: 0,
        number: 0,
        action: action.clone(),
        code,
        reason: reason.clone(),
        wall_ms,
    };
    refusals::record(&subject.position, subject.head.version, refusal, rules.level(), state)?;
    if rules
        .schema()
        .is_some_and(|schema| schema.drops_refused(&schema.service, action))
    {
        return Ok(true);
    }
    let body = Body::Timer {
        name: name.clone(),
        due_ms: *due_ms,
        action: action.clone(),
        params: params.clone(),
    };
    let parked = Parked {
        code,
        reason,
        wall_ms,
        body,
    };
    outbox::park(subject, &own, (0, 0), parked, state, delta).map(|()| true)
}

/// Turns a retried message back into the call that it was, and returns its timer.
pub(crate) fn unwrap(letter: &mut Letter) -> Option<Origin> {
    let Body::Timer {
        name,
        due_ms,
        action,
        params,
    } = &letter.body
    else {
        return None;
    };
    let origin = Origin::Timer {
        name: name.clone(),
        due_ms: *due_ms,
    };
    letter.body = Body::Call {
        action: action.clone(),
        params: params.clone(),
    };
    Some(origin)
}
