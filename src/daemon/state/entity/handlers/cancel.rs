//! Ends a call before its handler has a result: at the caller's request, or at its deadline.
use bytes::Bytes;
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::Origin;

use super::results::Handling;
use super::{CALL, Header, Inbox, Kind, Queued, row, view};
use crate::entity::document::subject::Subject;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::effects::Rules;
use crate::rows::{State, StateError};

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
    let mark = state.get(&row(&inbox.entity, CALL, &request.0.to_be_bytes()))?;
    // With a later place, the log is being applied again over newer rows.
    let Some(mark) = mark.filter(|_| inbox.header.place <= context.change_at) else {
        return Ok(());
    };
    let number = mark[..].try_into().ok().map(u64::from_be_bytes);
    let Some(call) = remove(&mut inbox, request, number, state)? else {
        return Ok(());
    };
    let mut handling = Handling {
        subject,
        context,
        rules,
        state,
        delta,
    };
    handling.refuse(&call, Code::NotAccepted, reason)?;
    handling.advance(inbox)
}

/// Takes a call out of the inbox. A call that was queued below level 3 has no `number`, so the queue is searched.
fn remove(
    inbox: &mut Inbox,
    request: RequestId,
    number: Option<u64>,
    state: &mut dyn State,
) -> Result<Option<Queued>, StateError> {
    let is_it = |queued: &Queued| queued.message.origin == Origin::Call(request) && queued.kind != Kind::Cancelled;
    let Header { first, next, .. } = inbox.header;
    for number in number.map_or(first..next, |number| number.max(first)..number + 1) {
        let index = number - first;
        let Some(call) = inbox.get(index, state)? else { break };
        if !is_it(&call) {
            continue;
        }
        if index == 0 {
            inbox.pop(&call, state)?;
            return Ok(Some(call));
        }
        let mut place = call.clone();
        (place.kind, place.message.handler, place.message.data) =
            (Kind::Cancelled, PLACEHOLDER.to_owned(), Bytes::from_static(b"{}"));
        inbox.header.count(&call, -1);
        inbox.header.count(&place, 1);
        state.put(inbox.message_row(number), Some(codec::encode(&place)));
        return Ok(Some(call));
    }
    let parked = view::set_aside(inbox, None, 1, &is_it, state)?.pop();
    parked.iter().for_each(|call| inbox.set_aside(call, -1, state));
    Ok(parked)
}
