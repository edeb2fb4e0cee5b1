//! A timer whose time has come: an entity ends, or what was set aside for an operation is given back.
use super::timer::{Timer, of_broadcast, operation, set, timer_row};
use crate::entity::document::subject::Subject;
use crate::entity::handlers::{cancel, workflow};
use crate::entity::messages::broadcast;
use crate::entity::messages::message::read_row;
use crate::entity::pools::tentative;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft;
use crate::entity::write::effects::Rules;
use crate::entity::write::keys;
use crate::entity::write::machine;
use crate::history::events;
use crate::rows::{State, StateError};
use isx_protocol::change::How;
use isx_protocol::history::{Event, EventSource};
use isx_protocol::inbox::DEADLINE_PASSED;

/// Does what a timer is for, if it is still set for that time and the time has come.
pub fn fire(
    timer: &Timer,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    if super::timer::name(&timer.what).is_some() {
        return super::schedule::fire((timer, None), context, rules, state, delta);
    }
    let set_for: Option<u64> = read_row(&timer_row(&timer.entity, &timer.what), state)?;
    if set_for != Some(timer.due_ms) || timer.due_ms > context.shard_time_ms {
        return Ok(());
    }
    if timer.what == super::timer::of_journal() {
        return workflow::sweep(&timer.entity, context, state, delta);
    }
    let mut subject = Subject::load(timer.entity.clone(), rules, state)?;
    if timer.what == super::timer::of_requests() {
        keys::sweep(&mut subject, context, rules, state, delta)?;
        subject.store(state, delta);
        return Ok(());
    }
    if timer.what == of_broadcast() {
        broadcast::advance(&mut subject, context, state, delta)?;
        subject.store(state, delta);
        return Ok(());
    }
    if let Some(request) = super::timer::call(&timer.what) {
        set(&timer.entity, timer.what.clone(), None, state, delta);
        cancel::apply(&mut subject, (request, DEADLINE_PASSED), context, rules, state, delta)?;
        subject.store(state, delta);
        return Ok(());
    }
    let mut draft = subject.draft(context, 0, state);
    let decided = match operation(&timer.what) {
        Some((requester, operation)) => {
            tentative::expire(&requester, operation, &mut draft)?;
            Ok(())
        }
        None => machine::end(&mut draft, rules, state),
    };
    let decided = decided.map(|()| draft.decided());
    match draft::outcome(decided)? {
        Ok(decided) => {
            set(&timer.entity, timer.what.clone(), None, state, delta);
            if delta.history.is_on {
                delta.history.describe(expiry_event(timer));
            }
            subject.commit(decided, How::Delete, None, context, state, delta)?;
            cancel::callbacks_of(&mut subject, context, rules, state, delta)?;
        }
        // Something is in the way: its outbox is full, or others have reserved of it.
        Err(_) => {
            let again = Some(context.shard_time_ms + TRY_AGAIN_AFTER_MS);
            set(&timer.entity, timer.what.clone(), again, state, delta);
        }
    }
    subject.store(state, delta);
    Ok(())
}

fn expiry_event(timer: &Timer) -> Event {
    let Some((requester, number)) = operation(&timer.what) else {
        return events::event(EventSource::Expiry, "expire", None);
    };
    let data = serde_json::json!({"requester": requester.to_string(), "reservation": number});
    events::event(EventSource::Expiry, "expire reservation", events::excerpt(&data))
}

/// An entity that can't end when its time has come is tried again after this. Unit: ms of the shard's clock.
const TRY_AGAIN_AFTER_MS: u64 = 60_000;
