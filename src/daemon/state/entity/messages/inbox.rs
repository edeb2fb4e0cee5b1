//! The receiver's half: each message takes effect once, in the entry that also moves the mark.
use std::ops::Range;
use std::sync::Arc;

use super::broadcast;
use super::index_updates;
use super::message::*;
use super::outbox;
use super::refusals;
use super::tickets::{Tickets, screen};
use crate::entity::document::subject::Subject;
use crate::entity::handlers::arrival::{self, Arrival};
use crate::entity::handlers::results::Handling;
use crate::entity::handlers::workflow;
use crate::entity::pools::settlement;
use crate::entity::pools::tentative;
use crate::entity::schemas::schema;
use crate::entity::timers;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Draft, Lasts, Stop, outcome, refuse};
use crate::entity::write::effects::Rules;
use crate::history::{events, recorder};
use crate::knobs;
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::activity::{Answer, Body, REASON_BYTES_MAX, Rejection, Returned};
use isx_protocol::change::How;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::inbox::Origin;
use isx_protocol::key::Position;
use isx_protocol::legacy;
use isx_protocol::level;
use isx_protocol::outcome::NO_EFFECT;
use isx_protocol::parcel::{Content, Parcel, Receipt};
use isx_protocol::reclaim::Floors;
use isx_protocol::schema::accept::Verdict;
use isx_protocol::schema::{Accept, Document, Schema, index};
use isx_protocol::timer;

/// What a parcel's delivery led to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// For the sender.
    pub receipt: Receipt,
    /// Numbers of the messages that took effect now.
    pub applied: Range<u64>,
    /// Those of them that were refused.
    pub refused: Vec<u64>,
    /// How long each was on its way, by the two leaders' wall clocks. Unit: ms.
    pub lags_ms: Vec<u64>,
}

impl Delivered {
    pub(super) fn without_effect(receipt: Receipt) -> Self {
        Self {
            receipt,
            applied: 0..0,
            refused: Vec::new(),
            lags_ms: Vec::new(),
        }
    }
}

/// The receipt of a parcel that can't change anything, from the rows as they are: for a leader, who need not trouble the
/// log with it.
pub fn inspect(parcel: &Parcel, state: &dyn State) -> Result<Option<Receipt>, StateError> {
    inspect_with(parcel, Floors::default(), Tickets::Entity, state)
}

/// The same by the floors and tickets of a shard.
pub fn inspect_in(parcel: &Parcel, shard: &ShardState, state: &dyn State) -> Result<Option<Receipt>, StateError> {
    inspect_with(
        parcel,
        shard.floors(),
        Tickets::new(shard.ticket_floor(), shard.history),
        state,
    )
}

fn inspect_with(
    parcel: &Parcel,
    floors: Floors,
    tickets: Tickets,
    state: &dyn State,
) -> Result<Option<Receipt>, StateError> {
    if let Content::Update { .. } = parcel.content {
        // Only the log may answer: a deposed leader could find the same content in an outdated entry.
        return Ok(None);
    }
    let mark = read_row(&source_row(&parcel.to, &parcel.from), state)?;
    screen(parcel, mark, tickets, || {
        Ok(Subject::load_to_read(parcel.to.clone(), floors, state)?.head.closed)
    })
}

/// Whether a parcel has to wait while the disk is full. Cascades and their index updates do not, because they free space.
pub fn adds_data(parcel: &Parcel) -> bool {
    let Content::Letters { letters, .. } = &parcel.content else {
        return puts_entry(parcel);
    };
    let mut bodies = letters
        .iter()
        .map(|letter| codec::decode::<Letter>(split_trace(letter).1).map(|letter| letter.body));
    !bodies.any(|body| {
        matches!(
            body,
            Ok(Body::Delete | Body::Leave { .. } | Body::Detach { .. } | Body::Cancel { .. })
        )
    })
}

/// Whether a parcel has to wait while its receiver's service is over its quota. Answers, sums and settlements do not: they finish
/// work that was admitted.
pub fn adds_work(parcel: &Parcel) -> bool {
    let Content::Letters { letters, .. } = &parcel.content else {
        return puts_entry(parcel);
    };
    let is_new_work = |letter: Letter| {
        matches!(
            letter.body,
            Body::Put { .. } | Body::Merge { .. } | Body::Call { .. } | Body::Ask { .. }
        )
    };
    let mut letters = letters
        .iter()
        .flat_map(|letter| codec::decode::<Letter>(split_trace(letter).1));
    letters.any(is_new_work)
}

fn puts_entry(parcel: &Parcel) -> bool {
    matches!(&parcel.content, Content::Update { update, .. } if update.document.is_some())
}

/// Applies a parcel.
pub fn deliver(
    parcel: &Parcel,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Delivered, StateError> {
    if let Content::Update { number, update } = &parcel.content {
        return index_updates::deliver(parcel, (*number, update), context, rules, state, delta);
    }
    let nothing = Delivered::without_effect;
    let row = source_row(&parcel.to, &parcel.from);
    let known: Option<Source> = read_row(&row, state)?;
    let tickets = Tickets::new(rules.ticket_floor(), context.change_at.saturating_sub(1));
    let load = |state: &dyn State| Subject::load(parcel.to.clone(), rules, state);
    let mut loaded = None;
    if let Some(receipt) = screen(parcel, known, tickets, || Ok(loaded.insert(load(state)?).head.closed))? {
        return Ok(nothing(receipt));
    }
    let Content::Letters { first, letters, .. } = &parcel.content else {
        if tickets == Tickets::Entity {
            let mut subject = load(state)?;
            subject.head_mut().closed += 1;
            subject.store(state, delta);
        }
        state.put(row, None);
        delta.residue.sources -= 1;
        return Ok(nothing(Receipt::Closed));
    };
    let mut subject = loaded.map_or_else(|| load(state), Ok)?;
    let last = known
        .filter(|known| known.session == parcel.session)
        .map_or(0, |known| known.last);
    // Messages take effect once and in order, in one session after the other.
    assert!(
        *first <= last + 1 && known.is_none_or(|known| known.session <= parcel.session),
        "messages of session {} from {first} on come to {} from {}, which was at {known:?}",
        parcel.session,
        parcel.to,
        parcel.from
    );
    let skip = (last + 1 - first) as usize;
    let (mut number, mut refused, mut lags_ms) = (last, Vec::new(), Vec::new());
    for letter in &letters[skip..] {
        let (trace, letter) = split_trace(letter);
        let mut letter: Option<Letter> = codec::decode(letter).ok();
        let sender = letter
            .as_mut()
            .and_then(timers::messages::unwrap)
            .unwrap_or_else(|| origin(parcel, number + 1));
        // The rest stays with its sender: one entry writes only so much, and an entity whose own messages get nowhere takes
        // nothing that may cause more of them.
        if legacy::exceeds(state.made(), knobs::made_bytes_max())
            || delta.history.is_full(context)
            || letter.as_ref().is_some_and(may_cause) && outbox::is_choked(&parcel.to, rules.level(), state)?
        {
            break;
        }
        delta.spans.begin_message(trace, parcel, number + 1, letter.as_ref());
        let arrival = match &letter {
            Some(letter) => arrival::arrive(&subject, (sender.clone(), letter), context, rules, state, delta)?,
            None => Arrival::Apply,
        };
        if matches!(arrival, Arrival::Later) {
            delta.spans.abandon();
            break;
        }
        number += 1;
        lags_ms.extend(
            letter
                .as_ref()
                .map(|letter| context.wall_ms.saturating_sub(letter.wall_ms)),
        );
        if let (Arrival::Refused(error), Some(letter)) = (&arrival, &letter)
            && timers::messages::park(
                &mut subject,
                (&sender, &letter.body),
                (error.code, &error.text),
                context,
                rules,
                state,
                delta,
            )?
        {
            recorder::record_refusal(&subject, (&sender, letter), &error.text, context, state, delta);
            delta.spans.end(false);
            continue;
        }
        let is_taken = take(
            &mut subject,
            parcel,
            number,
            (&sender, letter, arrival),
            context,
            rules,
            state,
            delta,
        )?;
        delta.spans.end(is_taken);
        if !is_taken {
            refused.push(number);
        }
    }
    if number == last {
        return Ok(nothing(Receipt::Later));
    }
    let source = Source {
        session: parcel.session,
        last: number,
        version: subject.head.version,
    };
    subject.store(state, delta);
    state.put(row, Some(codec::encode(&source)));
    delta.residue.sources += i64::from(known.is_none());
    Ok(Delivered {
        receipt: Receipt::Applied { last: number },
        applied: last + 1..number + 1,
        refused,
        lags_ms,
    })
}

/// Whether a message may lead to others. What only tells an entity what became of its own is always taken: or two entities that
/// are full of messages for each other would wait for ever.
fn may_cause(letter: &Letter) -> bool {
    match letter.body {
        Body::Put { .. }
        | Body::Merge { .. }
        | Body::Delete
        | Body::Detach { .. }
        | Body::Call { .. }
        | Body::Timer { .. }
        | Body::Ask { .. }
        | Body::Attach { .. }
        | Body::Reserve { .. } => true,
        Body::Leave { .. }
        | Body::Confirm { .. }
        | Body::Cancel { .. }
        | Body::Decided { .. }
        | Body::Reply { .. }
        | Body::Answer { .. }
        | Body::Settlement(_)
        | Body::Refused { .. }
        | Body::Cancelled { .. } => false,
    }
}

fn origin(parcel: &Parcel, number: u64) -> Origin {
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
fn take(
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
    if is_run {
        let mut handling = Handling {
            subject,
            context,
            rules,
            state,
            delta,
        };
        match handling.deliver_to_run((sender, &letter), caller.as_ref())? {
            Some(Ok(())) => return Ok(true),
            Some(Err(error)) => arrival = Arrival::Refused(error),
            None => {}
        }
    }
    let expires = subject.head.expires.is_some();
    let mut draft = subject.draft(context, letter.depth, state);
    // These are never refused: what became of the operation is the answer.
    if tentative::receive(&parcel.from, &letter.body, rules, &mut draft)? {
        let decided = draft.decided();
        let from = parcel.from.to_string();
        let how = How::Message { from, number };
        if delta.history.is_on {
            delta.history.describe(events::of_letter(sender, &letter));
        }
        subject.commit(decided, how, None, context, state, delta)?;
        call_back(parcel, number, &mut letter.body, context, rules, state, delta)?;
        if is_run {
            let mut handling = Handling {
                subject,
                context,
                rules,
                state,
                delta,
            };
            handling.report_reservation((sender, &letter))?;
        }
        return Ok(true);
    }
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
    call_back(parcel, number, &mut letter.body, context, rules, state, delta)?;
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
        Err(error) if matches!(letter.body, Body::Refused { .. } | Body::Cancelled { .. }) => {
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
            if let (Origin::Timer { name, due_ms }, 0, level::PARKED_REFUSALS..) =
                (sender, parcel.session, rules.level())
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
    is_request && rules.level() >= level::PARKED_REFUSALS && index::parts(parcel.to.parts().0).is_none()
}

/// Whether a sender drops a message that has come back: its schema says so, or has marked the refusal in the document.
fn is_dropped(body: &Body, (sender, receiver): (&Subject, &Position), rules: &dyn Rules) -> bool {
    let (service, action) = (receiver.parts().0, body.action());
    let Some(schema) = rules.schema().filter(|_| rules.level() >= level::PARKED_REFUSALS) else {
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
        _ if rules.level() < level::KEPT_OUTCOMES || draft.document.is_some() => None,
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
            return refuse(Code::NotFound, format!("{} does not exist", draft.position));
        };
        match schema.call(compensation, params, &schema::parse(draft.position, &before)?) {
            Verdict::Write(document) => draft.document = Some(Some(document)),
            Verdict::Refused(why) => return refuse(Code::NotAccepted, why),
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
        if expires && draft.document.is_none() && rules.level() >= level::PUTS_END_EXPIRY {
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
        return refuse(Code::TooLarge, text);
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
    outbox::park(
        subject,
        &parcel.from,
        (session, number),
        parked,
        rules.level(),
        state,
        delta,
    )
}
