//! Applies a worker's results. A result counts only for the version that it saw and for the message at the front, so a message
//! is committed once however often it runs.
use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use isx_protocol::activity::{Answer, Body};
use isx_protocol::change::How;
use isx_protocol::codec;
use isx_protocol::commit::{Commit, Part};
use isx_protocol::error::{Code, WireError};
use isx_protocol::history::{Event, EventOutcome, Excerpt, FAILURES_MAX};
use isx_protocol::inbox::{
    CallState, HandlerResult, LastError, Origin, Outcome, ResultsReceipt, invalid_result, reason_text,
};
use isx_protocol::key::Position;
use isx_protocol::schema::Document;
use isx_protocol::schema::handler::{Handler, Trigger};

use super::{CALL, Inbox, Kind, Queued, Run, arrival, cancel, row, workflow};
use crate::entity::document::subject::Subject;
use crate::entity::messages::message::{Letter, Outgoing, Parked};
use crate::entity::messages::{outbox, receive};
use crate::entity::timers::{messages, timer};
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Draft, Stop, outcome, refuse};
use crate::entity::write::effects::Rules;
use crate::entity::write::{machine, parts};
use crate::history::{events, recorder};
use crate::knobs;
use crate::marks::{Mark, reached};
use crate::rows::{State, StateError};

/// After so many conflicts, other writes wait for the handler.
const CONFLICTS_MAX: u32 = 2;
/// Messages without a worker that one write takes from the front.
const ADVANCE_MAX: usize = 256;

/// An entity whose inbox is being worked on.
pub(crate) struct Handling<'a> {
    pub(crate) subject: &'a mut Subject,
    pub(crate) context: Context,
    pub(crate) rules: &'a dyn Rules,
    pub(crate) state: &'a mut dyn State,
    pub(crate) delta: &'a mut Delta,
}

/// Commits results in order, until one does not fit the inbox or fails. Without results it only advances the inbox.
pub fn apply(
    entity: Position,
    (version, results): (u64, &[HandlerResult]),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<ResultsReceipt, StateError> {
    let mut subject = Subject::load(entity, rules, state)?;
    let mut inbox = Inbox::load(&subject.position, state)?;
    // The log is being applied again over newer rows.
    if inbox.header.place.max(subject.head.changed_at) > context.change_at {
        return Ok(ResultsReceipt::default());
    }
    let mut handling = Handling::new(&mut subject, context, rules, state, delta);
    let receipt = handling.commit_all(&mut inbox, version, results)?;
    handling.advance(inbox)?;
    subject.store(state, delta);
    Ok(receipt)
}

/// A handler that the schema no longer has keeps its messages, with the default settings.
pub fn settings<'r>(rules: &'r dyn Rules, name: &str) -> Cow<'r, Handler> {
    let declared = rules.schema().and_then(|schema| schema.handler(name));
    declared.map_or_else(|| Cow::Owned(Handler::new(name)), Cow::Borrowed)
}

/// Whether a worker has to handle this message, given whether its entity exists.
pub(super) fn needs_worker(queued: &Queued, exists: bool, rules: &dyn Rules) -> bool {
    queued
        .handler()
        .is_some_and(|name| exists || settings(rules, name).create)
}

/// Drafts the messages of a commit, and leaves the entity as it is.
fn draft_sends(commit: &Commit, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    for (at, part) in commit.parts().iter().enumerate() {
        match part {
            Part::Send { .. } => parts::add(part, rules, draft)?,
            // Workers add this for an entity that does not exist.
            Part::Put(json) if Document::parse(json).is_ok_and(|document| document.is_empty()) => {}
            _ => {
                let text = format!("{}: a stateless handler can only reply and send", commit.place(at));
                return refuse(Code::BadOperation, text);
            }
        }
    }
    let state = draft.state;
    outbox::check(rules, draft, state)
}

impl<'a> Handling<'a> {
    pub(crate) fn new(
        subject: &'a mut Subject,
        context: Context,
        rules: &'a dyn Rules,
        state: &'a mut dyn State,
        delta: &'a mut Delta,
    ) -> Self {
        Self {
            subject,
            context,
            rules,
            state,
            delta,
        }
    }

    fn is_full(&self) -> bool {
        self.state.is_spent() || self.state.made() > knobs::made_bytes_max() || self.delta.history.is_full(self.context)
    }

    /// The event of an attempt at this message, if history is on.
    fn attempt(&self, queued: &Queued, outcome: impl FnOnce() -> EventOutcome) -> Result<Option<Event>, StateError> {
        if !self.delta.history.is_on {
            return Ok(None);
        }
        let source = recorder::source_of(&self.subject.position, &queued.message.origin, self.state)?;
        let mut event = events::of_attempt(source, &queued.message);
        event.outcome = outcome();
        Ok(Some(event))
    }

    fn record(&mut self, event: Option<Event>) {
        if let Some(event) = event {
            recorder::record(self.subject, event, self.context, self.state, self.delta);
        }
    }

    fn commit_all(
        &mut self,
        inbox: &mut Inbox,
        version: u64,
        results: &[HandlerResult],
    ) -> Result<ResultsReceipt, StateError> {
        let (mut receipt, mut next) = (ResultsReceipt::default(), inbox.get(0, self.state)?);
        let mut is_checked = false;
        for result in results {
            let is_its = |front: &Queued| {
                front.message.id == result.id && needs_worker(front, self.subject.head.exists, self.rules)
            };
            let Some(front) = next.take().filter(is_its) else {
                reached(Mark::ResultIsLate);
                break;
            };
            let handler = settings(self.rules, &front.message.handler);
            let (is_first, existed) = (receipt.committed == 0, self.subject.head.exists);
            let needs_version = !handler.is_stateless && !matches!(result.outcome, Outcome::Failed(_));
            if needs_version && !std::mem::replace(&mut is_checked, true) && version != self.subject.head.version {
                reached(Mark::ResultConflicts);
                inbox.header.conflicts = inbox.header.conflicts.saturating_add(1);
                if inbox.header.conflicts >= CONFLICTS_MAX {
                    inbox.header.exclusive_until_ms = self.context.shard_time_ms + handler.timeout_ms;
                }
                break;
            }
            if !is_first && self.is_full() {
                break;
            }
            self.delta.spans.begin_handler(&self.subject.position, &front.message);
            let (failure, may_park) = match &result.outcome {
                Outcome::Failed(why) => (Some(why.clone()), true),
                _ if workflow::is_workflow(self.rules) => (
                    Some("invalid result: a run takes turns, and no results".to_owned()),
                    true,
                ),
                Outcome::Refused(reason) => {
                    self.refuse(&front, Code::NotAccepted, reason)?;
                    (None, true)
                }
                Outcome::Done { commit, reply } => match outcome(self.commit(&front, &handler, commit, reply))? {
                    Ok(()) => (None, true),
                    // A slow receiver is no fault of this message.
                    Err(error) if error.code == Code::OutboxFull => (Some(error.text), false),
                    Err(error) => (Some(invalid_result(&error)), true),
                },
            };
            self.delta.spans.end(failure.is_none());
            if let Some(why) = failure {
                if front.message.failures == result.failures && !front.message.is_parked {
                    self.fail(inbox, front, &handler, &why, may_park)?;
                }
                receipt.error = Some(why);
                break;
            }
            next = inbox.pop(&front, self.state)?;
            receipt.committed += 1;
            if existed && !self.subject.head.exists && self.rules.level().has_lasting_timers() {
                cancel::timers(self.subject, inbox, self.state)?;
                self.end_callbacks(inbox)?;
                next = inbox.get(0, self.state)?;
            }
        }
        Ok(receipt)
    }

    fn commit(
        &mut self,
        front: &Queued,
        handler: &Handler,
        commit: &Commit,
        reply: &Option<Bytes>,
    ) -> Result<(), Stop> {
        let message = &front.message;
        handler
            .check_reply(reply.as_deref())
            .map_err(|why| WireError::new(Code::AgainstSchema, why))?;
        let mut event = self.attempt(front, || EventOutcome::Applied)?;
        if let Some(event) = &mut event {
            event.reply = reply.as_deref().map(Excerpt::of);
            events::add_side_effects(event, commit);
        }
        if commit.parts().is_empty() {
            self.record(event);
        } else {
            // A handler's commit starts a new chain of messages.
            let mut draft = self.subject.draft(self.context, 0, self.state);
            (draft.id, draft.is_handler) = (message.id, true);
            let only_sends = commit.parts().iter().all(|part| matches!(part, Part::Send { .. }));
            if handler.is_stateless
                || only_sends && draft.before.is_none() && self.rules.level().sends_without_document()
            {
                draft_sends(commit, self.rules, &mut draft)?;
            } else {
                machine::draft_commit(commit, self.rules, &mut draft, self.state)?;
            }
            let decided = draft.decided();
            let how = match &message.origin {
                Origin::Message { from, number, .. } => How::Message {
                    from: from.to_string(),
                    number: *number,
                },
                _ => How::Message {
                    from: format!("handler:{}", message.handler),
                    number: 0,
                },
            };
            if let Some(event) = event {
                self.delta.history.describe(event);
            }
            self.subject
                .commit(decided, how, None, self.context, self.state, self.delta)?;
        }
        match (&message.origin, &front.kind) {
            (
                &Origin::Message {
                    ref from,
                    session,
                    number,
                },
                Kind::Handled { returns: true },
            ) => {
                let reply = reply.clone().unwrap_or(Bytes::from_static(b"null"));
                let mut body = Body::Reply {
                    action: message.handler.clone(),
                    params: message.data.clone(),
                    reply,
                };
                if self.rules.level().keeps_lineage() {
                    body = Body::ReplyTo {
                        session,
                        number,
                        reply: Some(Box::new(body.into_returned())),
                    };
                }
                let body = Arc::new(body);
                let answer = Outgoing {
                    to: from.clone(),
                    body,
                    returns: false,
                };
                receive::answer(self.subject, answer, 0, self.context, self.state, self.delta)?;
            }
            (Origin::Message { from, .. }, Kind::Asked(token)) => {
                let reply = Answer::Replied(reply.clone().unwrap_or(Bytes::from_static(b"null")));
                let caller = (from.clone(), token.clone());
                workflow::send_answer(self.subject, caller, reply, self.context, self.state, self.delta)?;
            }
            _ => self.end_call(
                front,
                CallState::Replied {
                    version: self.subject.head.version,
                    reply: reply.clone(),
                },
            ),
        }
        self.delta.inboxes.runs.push((message.handler.clone(), Run::Handled));
        Ok(())
    }

    /// Returns a refusal to the sender or the caller.
    pub(super) fn refuse(&mut self, queued: &Queued, code: Code, reason: &str) -> Result<(), StateError> {
        self.end_with_refusal(queued, (code, reason), self.rules.level().parks_refusals())
    }

    /// The same for an operator, who has seen the message. So its sender parks it only if it has asked for that.
    pub(super) fn skip(&mut self, queued: &Queued, reason: &str) -> Result<(), StateError> {
        self.end_with_refusal(queued, (Code::NotAccepted, reason), false)
    }

    fn end_with_refusal(
        &mut self,
        queued: &Queued,
        (code, reason): (Code, &str),
        always_returns: bool,
    ) -> Result<(), StateError> {
        if queued.kind == Kind::Cancelled {
            return Ok(());
        }
        let message = &queued.message;
        self.delta
            .inboxes
            .runs
            .extend(queued.handler().map(|name| (name.to_owned(), Run::Refused)));
        let event = self.attempt(queued, || events::refusal(reason))?;
        self.record(event);
        self.end_call(queued, CallState::Refused(reason.to_owned()));
        if let (
            Origin::Message { from, .. },
            Kind::Asked(token)
            | Kind::Declarative(Letter {
                body: Body::Ask { token, .. },
                ..
            }),
        ) = (&message.origin, &queued.kind)
        {
            let (caller, refusal) = ((from.clone(), token.clone()), Answer::Refused(reason_text(reason)));
            return workflow::send_answer(self.subject, caller, refusal, self.context, self.state, self.delta);
        }
        let returned = match &queued.kind {
            Kind::Callback | Kind::CallWithDeadline | Kind::FirstCall | Kind::Cancelled | Kind::Asked(_) => {
                return Ok(());
            }
            Kind::Handled { returns } => {
                (*returns || always_returns).then(|| Body::named(&message.handler, message.data.clone()))
            }
            Kind::Declarative(letter) => letter.returns.then(|| letter.body.clone()),
        };
        let Origin::Message { from, session, number } = &message.origin else {
            if always_returns && self.subject.head.exists {
                let call = Body::Call {
                    action: message.handler.clone(),
                    params: message.data.clone(),
                };
                let Self {
                    subject,
                    context,
                    rules,
                    state,
                    delta,
                } = self;
                messages::park(
                    subject,
                    (&message.origin, &call),
                    (code, reason),
                    *context,
                    *rules,
                    *state,
                    delta,
                )?;
            }
            return Ok(());
        };
        let body = Arc::new(Body::Refused {
            session: *session,
            number: *number,
            action: message.handler.clone(),
            code,
            reason: reason_text(reason),
            returned: returned.map(|body| Box::new(body.into_returned())),
        });
        let answer = Outgoing {
            to: from.clone(),
            body,
            returns: false,
        };
        receive::answer(self.subject, answer, 0, self.context, self.state, self.delta)
    }

    /// Stores the outcome, if the message is a client's call.
    fn end_call(&mut self, queued: &Queued, outcome: CallState) {
        let Origin::Call(request) = queued.message.origin else {
            return;
        };
        let (entity, bucket) = (
            self.subject.position.clone(),
            self.context.shard_time_ms / machine::BUCKET_MS,
        );
        if queued.kind != Kind::FirstCall {
            self.state.put(row(&entity, CALL, &request.0.to_be_bytes()), None);
        }
        if queued.kind == Kind::CallWithDeadline {
            timer::set(&entity, timer::of_call(request), None, self.state, self.delta);
        }
        self.state.put(
            machine::reply_row(&entity, bucket, request),
            Some(codec::encode(&outcome)),
        );
        machine::widen(self.subject.head_mut(), bucket);
        self.delta.inboxes.replies.push((entity, request, outcome));
    }

    fn fail(
        &mut self,
        inbox: &mut Inbox,
        mut front: Queued,
        handler: &Handler,
        why: &str,
        may_park: bool,
    ) -> Result<(), StateError> {
        let (wall_ms, text) = (self.context.wall_ms, reason_text(why));
        inbox.header.last_error = Some(LastError {
            handler: handler.name.clone(),
            wall_ms,
            text: text.clone(),
        });
        self.delta.inboxes.runs.push((handler.name.clone(), Run::Failed));
        let failures = front.message.failures.saturating_add(1);
        let is_parked = may_park && failures >= handler.attempts;
        if is_parked && !handler.refuses_after_attempts {
            let event = self.attempt(&front, || EventOutcome::Parked(text.clone()))?;
            self.record(event);
        } else if failures <= FAILURES_MAX {
            let event = self.attempt(&front, || EventOutcome::Failed(text.clone()))?;
            self.record(event);
        }
        inbox.edit(&mut front, self.state, |message| {
            (message.failures, message.error, message.is_parked) = (failures, Some(text), is_parked);
        });
        if front.message.is_parked && handler.refuses_after_attempts {
            inbox.pop(&front, self.state)?;
            let reason = reason_text(&format!(
                "attempt {} was the last, and failed: {why}",
                front.message.failures
            ));
            self.park_unhandled_refusal(&front)?;
            self.refuse(&front, Code::NotAccepted, &reason)?;
        } else if front.message.is_parked && handler.pass_parked {
            inbox.pop(&front, self.state)?;
            inbox.add_mark(&mut front, self.state);
            inbox.set_aside(&front, 1, self.state);
        } else if let Some(summary) = inbox.header.front.as_mut().filter(|summary| !summary.is_parked) {
            summary.backoff = Some((wall_ms, handler.backoff_after(summary.failures)));
        }
        Ok(())
    }

    /// If this is a callback for a refusal and it will never run, parks the message that was refused.
    pub(super) fn park_unhandled_refusal(&mut self, callback: &Queued) -> Result<(), StateError> {
        let message = &callback.message;
        let trigger = settings(self.rules, &message.handler).trigger.clone();
        let (Some(Trigger::Refusal(service, action)), Origin::Message { from, .. }, Ok(data)) =
            (trigger, &message.origin, Document::parse(&message.data))
        else {
            return Ok(());
        };
        let is_dropped = self
            .rules
            .schema()
            .is_some_and(|schema| schema.drops_refused(&service, &action));
        if !self.rules.level().parks_refusals() || callback.kind != Kind::Callback || is_dropped {
            return Ok(());
        }
        let parked = Parked {
            code: Code::NotAccepted,
            reason: data.text("reason").unwrap_or_default().into_owned(),
            wall_ms: self.context.wall_ms,
            body: Body::named(&action, data.field("data").unwrap_or("{}").to_owned().into()),
        };
        outbox::park(self.subject, from, (0, 0), parked, self.state, self.delta)
    }

    /// Applies declarative messages at the front, refuses those whose entity does not exist, and stores the inbox.
    pub(super) fn advance(&mut self, mut inbox: Inbox) -> Result<(), StateError> {
        for taken in 0..ADVANCE_MAX {
            let exists = self.subject.head.exists;
            let is_for_worker = inbox
                .header
                .front
                .as_ref()
                .is_none_or(|front| exists && !front.handler.is_empty());
            if is_for_worker || taken > 0 && self.is_full() {
                break;
            }
            let Some(front) = inbox
                .get(0, self.state)?
                .filter(|front| !needs_worker(front, exists, self.rules))
            else {
                break;
            };
            if outbox::is_choked(&self.subject.position, self.rules.level(), self.state)? {
                break;
            }
            inbox.pop(&front, self.state)?;
            let Kind::Declarative(letter) = front.kind else {
                let error = arrival::absent(&self.subject.position);
                self.park_unhandled_refusal(&front)?;
                self.refuse(&front, error.code, &error.text)?;
                continue;
            };
            // Applying it can queue a callback.
            inbox.store(self.context, self.state, self.delta);
            self.delta.spans.begin_handler(&self.subject.position, &front.message);
            let is_taken = receive::take_from(
                self.subject,
                (front.message.origin, letter, arrival::Arrival::Apply),
                self.context,
                self.rules,
                self.state,
                self.delta,
            )?;
            self.delta.spans.end(is_taken);
            inbox = Inbox::load(&self.subject.position, self.state)?;
        }
        inbox.store(self.context, self.state, self.delta);
        match workflow::is_workflow(self.rules) {
            true => self.follow_inbox(),
            false => Ok(()),
        }
    }
}
