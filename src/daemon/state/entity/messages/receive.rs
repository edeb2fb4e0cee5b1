//! Applies one message to its receiver, and reports a refusal or an answer to its sender.
use std::sync::Arc;

use isx_protocol::activity::{Answer, Body, REASON_BYTES_MAX, Rejection, Returned};
use isx_protocol::change::How;
use isx_protocol::error::{Code, WireError};
use isx_protocol::inbox::Origin;
use isx_protocol::key::Position;
use isx_protocol::outcome::NO_EFFECT;
use isx_protocol::parcel::{Content, Parcel};
use isx_protocol::schema::accept::Verdict;
use isx_protocol::schema::{Accept, Document, Schema, index};
use isx_protocol::timer;

use super::ending;
use super::message::{Letter, Outgoing, Parked};
use super::{broadcast, outbox, refusals};
use crate::entity::document::subject::Subject;
use crate::entity::handlers::arrival::{self, Arrival};
use crate::entity::handlers::cancel;
use crate::entity::handlers::results::Handling;
use crate::entity::handlers::workflow;
use crate::entity::pools::{settlement, tentative};
use crate::entity::schemas::schema;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Draft, Lasts, Stop, outcome};
use crate::entity::write::effects::Rules;
use crate::history::{events, recorder};
use crate::rows::{State, StateError};
use isx_protocol::schema::bundle::Ruleset;

pub(super) fn origin(parcel: &Parcel, number: u64) -> Origin {
    Origin::Message {
        from: parcel.from.clone(),
        session: parcel.session,
        number,
    }
}

/// Applies a message that comes from the entity's inbox or from a timer. A timer sends as the entity itself, without a session.
pub(crate) fn take_from(
    subject: &mut Subject,
    (origin, letter, arrival): (Origin, Letter, Arrival),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<bool, StateError> {
    let (from, session, number) = match origin.clone() {
        Origin::Message { from, session, number } => (from, session, number),
        Origin::Call(_) | Origin::Timer { .. } => (subject.position.name(), 0, 0),
    };
    let parcel = Parcel {
        slot: 0,
        from,
        to: subject.position.clone(),
        session,
        content: Content::Finish,
    };
    take(
        subject,
        &parcel,
        number,
        (&origin, Some(letter), arrival),
        context,
        rules,
        state,
        delta,
    )
}

/// One message takes effect, or is refused (`false`), which its sender is told in the same entry.
#[expect(clippy::too_many_arguments, reason = "what applying hands through")]
pub(super) fn take(
    subject: &mut Subject,
    parcel: &Parcel,
    number: u64,
    (sender, letter, mut arrival): (&Origin, Option<Letter>, Arrival),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<bool, StateError> {
    let Some(mut letter) = letter else {
        let error = WireError::new(Code::Internal, "the message can't be read");
        tell(
            subject,
            parcel,
            number,
            "unreadable",
            None,
            error,
            0,
            context,
            state,
            delta,
        )?;
        return Ok(false);
    };
    if matches!(arrival, Arrival::Queued) {
        return Ok(true);
    }
    let (caller, is_run) = (take_token(&mut letter.body), workflow::is_workflow(rules));
    let caller = caller.map(|token| (parcel.from.clone(), token));
    let is_inherited = ending::is_inherited(&letter.body, &subject.head.lineage);
    if is_inherited && let Body::Refused { reason, .. } = &mut letter.body {
        *reason = isx_protocol::inbox::reason_text(&format!("{}: {reason}", ending::INHERITED));
        recorder::record_refusal(subject, (sender, &letter), ending::INHERITED, context, state, delta);
        return remember(subject, parcel, letter.body, rules, context, state, delta).map(|()| false);
    }
    if is_run && !matches!(arrival, Arrival::Refused(_)) {
        match Handling::new(subject, context, rules, state, delta).deliver_to_run((sender, &letter), caller.as_ref())? {
            Some(Ok(())) => return Ok(true),
            Some(Err(error)) => arrival = Arrival::Refused(error),
            None => {}
        }
    }
    if let Body::Retract { token, reason, .. } = &letter.body {
        Handling::new(subject, context, rules, state, delta).retract(&parcel.from, token, reason)?;
        return Ok(true);
    }
    let expires = subject.head.expires.is_some();
    let mut draft = subject.draft(context, letter.depth, state);
    // These are never refused: what became of the operation is the answer.
    let is_settled = match &arrival {
        Arrival::Refused(error) => tentative::decline(&parcel.from, &letter.body, &error.text, &mut draft),
        _ => tentative::receive(&parcel.from, &letter.body, rules, &mut draft)?,
    };
    if is_settled {
        let decided = draft.decided();
        let from = parcel.from.to_string();
        let how = How::Message { from, number };
        if delta.history.is_on {
            delta.history.describe(events::of_letter(sender, &letter));
        }
        subject.commit(decided, how, None, context, state, delta)?;
        if is_inherited {
            return Ok(true);
        }
        call_back(parcel, number, &mut letter.body, context, rules, state, delta)?;
        if is_run {
            Handling::new(subject, context, rules, state, delta).report_reservation((sender, &letter))?;
        }
        return Ok(true);
    }
    let is_family = |rules: &Ruleset| {
        matches!(sender, Origin::Message { .. }) && rules.comes_from_family(parcel.from.parts().0, &letter.body)
    };
    draft.has_effect = !rules.ruleset().is_some_and(is_family);
    let is_void = matches!((&arrival, &letter.body), (Arrival::Refused(_), Body::Reply { .. }));
    let decided = match arrival {
        Arrival::Refused(error) => Err(error.into()),
        _ => decide(&letter.body, parcel, expires, rules, &mut draft, state),
    };
    let ignored = decided
        .is_ok()
        .then(|| why_ignored(&letter.body, parcel, rules, &draft))
        .flatten();
    if compensation(&letter.body, parcel, rules).is_some()
        && let Body::Refused { reason, returned, .. } = &mut letter.body
    {
        // Only a call whose compensation fails is parked.
        match &decided {
            Err(Stop::Refused(error)) => {
                *reason = format!("{reason}; the compensation failed: {}", error.text);
                reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            }
            _ => *returned = None,
        }
    }
    // A parent hears from its children with each of their changes, which would bury its own story.
    let is_routine = matches!(letter.body, Body::Attach { .. } | Body::Leave { .. })
        && draft.document.is_none()
        && draft.sends.is_empty();
    let decided = decided.map(|()| draft.decided());
    if !is_void {
        call_back(parcel, number, &mut letter.body, context, rules, state, delta)?;
    }
    match outcome(decided)? {
        Ok(decided) => {
            let from = match parcel.session {
                0 => format!("timer:{}", letter.body.action()),
                _ => parcel.from.to_string(),
            };
            let how = How::Message { from, number };
            if delta.history.is_on && !is_routine {
                delta.history.describe(events::of_letter(sender, &letter));
            }
            subject.commit(decided, how, None, context, state, delta)?;
            cancel::callbacks_of(subject, context, rules, state, delta)?;
            if let Some(why) = ignored {
                let (action, error) = (letter.body.action(), WireError::new(NO_EFFECT, why));
                tell(
                    subject,
                    parcel,
                    number,
                    action,
                    None,
                    error,
                    letter.depth,
                    context,
                    state,
                    delta,
                )?;
            }
            if let Some(caller) = caller {
                workflow::send_answer(subject, caller, Answer::Replied("null".into()), context, state, delta)?;
            }
            remember(subject, parcel, letter.body, rules, context, state, delta)?;
            Ok(true)
        }
        // Of what it is told itself an entity does not complain: there is no end to that. That it was told is remembered.
        Err(error) if is_void || matches!(letter.body, Body::Refused { .. } | Body::Cancelled { .. }) => {
            recorder::record_refusal(subject, (sender, &letter), &error.text, context, state, delta);
            remember(subject, parcel, letter.body, rules, context, state, delta)?;
            Ok(false)
        }
        Err(mut error) => {
            recorder::record_refusal(subject, (sender, &letter), &error.text, context, state, delta);
            if let Some(caller) = caller {
                let refusal = Answer::Refused(isx_protocol::inbox::reason_text(&error.text));
                return workflow::send_answer(subject, caller, refusal, context, state, delta).map(|()| false);
            }
            // A timer's message that was retried comes in a session, and its reason has no prefix.
            if let (Origin::Timer { name, due_ms }, 0, true) = (sender, parcel.session, rules.level().parks_refusals())
            {
                error.text.insert_str(0, &timer::reason_prefix(name, *due_ms));
            }
            let (action, depth) = (letter.body.action().to_owned(), letter.depth);
            let returns = letter.returns || is_always_returned(&letter.body, parcel, rules);
            let returned = returns.then(|| letter.body.into_returned());
            tell(
                subject, parcel, number, &action, returned, error, depth, context, state, delta,
            )?;
            Ok(false)
        }
    }
}

/// Turns a run's call into a plain one, and returns the token for its answer.
fn take_token(body: &mut Body) -> Option<String> {
    let Body::Ask { token, action, params } = body else {
        return None;
    };
    let (token, action, params) = (std::mem::take(token), std::mem::take(action), params.clone());
    *body = Body::Call { action, params };
    Some(token)
}

/// Whether a refusal carries this message back although its sender has not asked for that. The sender then decides to park it.
fn is_always_returned(body: &Body, parcel: &Parcel, rules: &dyn Rules) -> bool {
    let is_request = matches!(
        body,
        Body::Put { .. } | Body::Merge { .. } | Body::Delete | Body::Detach { .. } | Body::Call { .. }
    );
    is_request && rules.level().parks_refusals() && index::parts(parcel.to.parts().0).is_none()
}

/// Whether a sender drops a message that has come back: its schema says so, or has marked the refusal in the document.
fn is_dropped(body: &Body, (sender, receiver): (&Subject, &Position), rules: &dyn Rules) -> bool {
    let (service, action) = (receiver.parts().0, body.action());
    let Some(schema) = rules.schema().filter(|_| rules.level().parks_refusals()) else {
        return false;
    };
    let is_marked = sender.head.exists && schema.refusal_of(service, action).0.is_some();
    (is_marked || schema.drops_refused(service, action)) && !rules.parks(receiver, body)
}

/// Queues the callback for this message, if the schema has one. A refusal that a callback takes is not parked.
fn call_back(
    parcel: &Parcel,
    number: u64,
    body: &mut Body,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    if arrival::call_back(&parcel.to, (origin(parcel, number), body), context, rules, state, delta)?
        && let Body::Refused { returned, .. } = body
    {
        *returned = None;
    }
    Ok(())
}

/// The compensation that a refusal triggers, and the parameters of the refused call.
fn compensation<'a>(
    body: &'a Body,
    parcel: &Parcel,
    rules: &'a dyn Rules,
) -> Option<(&'a Schema, &'a Accept, &'a [u8])> {
    let Body::Refused {
        session: 1..,
        returned: Some(returned),
        ..
    } = body
    else {
        return None;
    };
    let Returned::Call { action, params } = &**returned else {
        return None;
    };
    let schema = rules.schema()?;
    Some((schema, schema.compensation(parcel.from.parts().0, action)?, params))
}

/// Why a message that was not refused had no effect. Without this report, its sender would show it as applied.
fn why_ignored(body: &Body, parcel: &Parcel, rules: &dyn Rules, draft: &Draft<'_>) -> Option<String> {
    match body {
        _ if !rules.level().keeps_outcomes() || draft.document.is_some() => None,
        Body::Cancelled { by } => Some(format!("cancelled by {by}")),
        Body::Merge { .. } | Body::Delete => {
            let (schema, (service, key)) = (rules.schema()?, parcel.from.parts());
            let before = draft.before.and_then(|bytes| Document::parse(bytes).ok());
            schema.ignores(service, key?, body, before.as_ref())
        }
        _ => None,
    }
}

/// `expires`: the receiver has a time to live.
fn decide(
    body: &Body,
    parcel: &Parcel,
    expires: bool,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
    state: &dyn State,
) -> Result<(), Stop> {
    if let Body::Cancelled { .. } | Body::Refused { code: NO_EFFECT, .. } = body {
        return Ok(());
    }
    rules.receive(&parcel.from, body, draft)?;
    if let Some((schema, compensation, params)) = compensation(body, parcel, rules) {
        let Some(before) = draft.after().cloned() else {
            return draft.refuse(Code::NotFound, format!("{} does not exist", draft.position));
        };
        match schema.call(compensation, params, &schema::parse(draft.position, &before)?) {
            Verdict::Write(document) => draft.document = Some(Some(document)),
            Verdict::Refused(why) => return draft.refuse(Code::NotAccepted, why),
            Verdict::Nothing | Verdict::Delete => {}
        }
    }
    if let (Body::Call { action, .. }, Some(schema)) = (body, rules.schema()) {
        for pool in schema.resets(parcel.from.parts().0, action) {
            settlement::reset(pool, 0, rules, draft)?;
        }
    }
    if let Body::Put { .. } = body {
        draft.lasts = Lasts::ForEver;
        // A schema skips the write of an unchanged document, which would keep the time to live.
        if expires && draft.document.is_none() && rules.level().puts_end_expiry() {
            draft.document = Some(draft.before.cloned());
        }
    }
    if draft.document.is_some() {
        rules.follow(draft)?;
        tentative::follow(rules, draft)?;
    }
    if let Some(Some(document)) = &draft.document
        && document.len() > isx_protocol::request::DOCUMENT_BYTES_MAX
    {
        let text = format!("{} would have {} bytes", draft.position, document.len());
        return draft.refuse(Code::TooLarge, text);
    }
    outbox::check(rules, draft, state)
}

#[expect(clippy::too_many_arguments, reason = "what applying hands through")]
fn tell(
    subject: &mut Subject,
    parcel: &Parcel,
    number: u64,
    action: &str,
    returned: Option<Returned>,
    error: WireError,
    depth: u8,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let mut reason = error.text;
    let cut = (0..=REASON_BYTES_MAX.min(reason.len()))
        .rev()
        .find(|&at| reason.is_char_boundary(at));
    reason.truncate(cut.unwrap_or(0));
    let body = Body::Refused {
        session: parcel.session,
        number,
        action: action.to_owned(),
        code: error.code,
        reason,
        returned: returned.map(Box::new),
    };
    let told = Outgoing {
        to: parcel.from.clone(),
        body: Arc::new(body),
        returns: false,
    };
    answer(subject, told, depth, context, state, delta)
}

/// Records a refusal or a reply, however full the outbox is.
pub(crate) fn answer(
    subject: &mut Subject,
    told: Outgoing,
    depth: u8,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let owed = broadcast::catch_up(&subject.position, &[], std::slice::from_ref(&told), state)?;
    broadcast::send_owed(subject, owed, context, state, delta)?;
    outbox::send(subject, vec![told], depth, context, state, delta).map(|_| ())
}

/// What a sender keeps of a refusal: that there was one, and the message itself if it is to be parked.
fn remember(
    subject: &mut Subject,
    parcel: &Parcel,
    body: Body,
    rules: &dyn Rules,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let Body::Refused {
        session,
        number,
        action,
        code,
        reason,
        returned,
    } = body
    else {
        return Ok(());
    };
    let refusal = Rejection {
        by: parcel.from.clone(),
        session,
        number,
        action,
        code,
        reason: reason.clone(),
        wall_ms: context.wall_ms,
    };
    refusals::record(&parcel.to, subject.head.version, refusal, rules.level(), state)?;
    let returned = returned.map(|body| Body::sent_again(*body));
    let Some(body) = returned.filter(|body| !is_dropped(body, (subject, &parcel.from), rules)) else {
        return Ok(());
    };
    let parked = Parked {
        code,
        reason,
        wall_ms: context.wall_ms,
        body,
    };
    outbox::park(subject, &parcel.from, (session, number), parked, state, delta)
}
