//! What an operator does to a run beyond a signal: a retry, and a forced end that reaches its children.
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use isx_protocol::activity::Body;
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::schema::Document;
use isx_protocol::workflow::{CANCEL, JournalCursor, RETRY, message_data};

use super::{Cause, End, Running, Stage, quoted};
use crate::entity::messages::message::Outgoing;
use crate::entity::messages::receive;
use crate::entity::write::draft::{Stop, refuse};
use crate::rows::StateError;

/// The kinds of a worker's entries that begin no operation.
const OUTCOMES: [&str; 5] = ["step", "retry", "time", "patch", "withdraw"];
/// A run's error is cut, so it may have only this much of an operation's.
const QUOTED_CHARS: usize = 100;

/// Whether a run's error quotes the failure of this entry's operation.
fn has_caused(json: &[u8], error: &str) -> bool {
    let Ok(entry) = Document::parse(json) else {
        return false;
    };
    let text = |member| entry.text(member).unwrap_or_default();
    let quote = match &*text("kind") {
        "step" | "reply" => text("error").chars().take(QUOTED_CHARS).collect(),
        "wait" => format!("the signal {} did not arrive in time", text("name")),
        _ => String::new(),
    };
    !quote.is_empty() && error.contains(&quote)
}

impl Running<'_, '_> {
    /// Continues a parked or a failed run. Returns the reply.
    pub(super) fn retry(mut self, cause: Cause) -> Result<Option<Bytes>, Stop> {
        let name = self.handling.subject.position.name();
        match self.run.stage {
            Stage::Pending | Stage::Suspended | Stage::Awake => return Ok(Some(r#"{"retried":false}"#.into())),
            Stage::Parked(_) => {
                self.run.stage = Stage::Awake;
                self.change_inbox(|inbox, front, handling| {
                    if let Some(mut front) = front {
                        inbox.edit(&mut front, handling.state, |message| {
                            (message.failures, message.is_parked) = (0, false);
                        });
                    }
                    Ok(())
                })?;
            }
            Stage::Ended => {
                let head = self.handling.subject.head.document.clone();
                let run = Document::parse(&head).unwrap_or_else(|_| Document::empty());
                if let Some(state) = run.text("state").filter(|state| state != "failed") {
                    return refuse(
                        Code::NotAccepted,
                        format!("{name} is {state}; only a failed or a parked run can be retried"),
                    );
                }
                self.reopen_last_operations(&run.text("error").unwrap_or_default())?;
                (self.run.stage, self.run.is_cancelling) = (Stage::Suspended, false);
                (self.run.seen, self.run.last_turn) = Default::default();
            }
        }
        self.wake_and_commit(RETRY, cause)?;
        Ok(Some(r#"{"retried":true}"#.into()))
    }

    /// Marks all that has happened since the last operation began. A worker repeats an operation whose failure is marked.
    fn reopen_last_operations(&mut self, error: &str) -> Result<(), Stop> {
        let (position, state) = (&self.handling.subject.position, &mut *self.handling.state);
        let cannot = |why: &str| {
            refuse(
                Code::NotAccepted,
                format!("{} cannot be retried, because {why}", position.name()),
            )
        };
        let is_outcome = |json: &[u8]| {
            Document::parse(json).is_ok_and(|entry| entry.text("kind").is_some_and(|kind| OUTCOMES.contains(&&*kind)))
        };
        let Some((first, before)) = self.journal.tail(position, is_outcome, state)? else {
            return cannot("too much has happened since its last operation began");
        };
        let last = Document::parse(&before).unwrap_or_else(|_| Document::empty());
        match last.text("id") {
            Some(id) if id.starts_with('c') => return cannot("it has run compensations"),
            Some(id) if id.starts_with('r') => return cannot("it has released its reservations"),
            Some(id) if id.ends_with(".c") => return cannot("it has cancelled a child"),
            _ => {}
        }
        // Such an operation may have undone earlier work.
        let cause = self
            .journal
            .last_index(position, |json| has_caused(json, error), state)?;
        if cause.is_some_and(|index| index + 1 < first) {
            return cannot("it has begun other operations since the failure");
        }
        let mark = |json: Bytes| match Document::parse(&json) {
            Ok(mut entry) => {
                entry.set("retried", "true");
                entry.encode()
            }
            Err(_) => json.clone(),
        };
        Ok(self.journal.rewrite(position, first, mark, state)?)
    }

    /// Ends the run without its function.
    pub(super) fn force_end(mut self, reason: &str, with_children: bool, cause: Cause) -> Result<(), StateError> {
        self.run.is_cancelling = true;
        self.append_event(CANCEL, &[("reason", &quoted(reason)), ("force", "true")]);
        if with_children {
            self.end_children(JournalCursor::default(), reason)?;
        }
        self.commit(cause, Some(End::Cancelled(reason)), None)
    }

    /// Tells the children of one page of the journal, and sends itself a message for the next page. A child ends only if it is
    /// still awaited under that token, so a later run of its key is safe.
    pub(super) fn end_children(&mut self, after: JournalCursor, reason: &str) -> Result<(), StateError> {
        let handling = &mut *self.handling;
        let page = self
            .journal
            .page(&handling.subject.position, after, false, handling.state)?;
        let (mut answered, mut messages) = (BTreeSet::new(), Vec::new());
        for entry in page.entries.iter().rev().flat_map(|json| Document::parse(json)) {
            let text = |member| entry.text(member).unwrap_or_default().into_owned();
            match (&*text("kind"), text("to").split_once('/')) {
                ("reply", _) => drop(answered.insert(text("id"))),
                ("child", Some((service, key))) if !answered.contains(&text("id")) => {
                    let body = Body::Retract {
                        token: self.run.token(&text("id")),
                        reason: reason.to_owned(),
                        ends_run: true,
                    };
                    messages.push((Position::new(service, key), body));
                }
                _ => {}
            }
        }
        if page.has_more {
            let params = message_data(&[("reason", &quoted(reason)), ("after", &quoted(&page.end.to_string()))]);
            let action = CANCEL.to_owned();
            messages.push((handling.subject.position.name(), Body::Call { action, params }));
        }
        messages.into_iter().try_for_each(|(to, body)| {
            let message = Outgoing {
                to,
                body: Arc::new(body),
                returns: false,
            };
            receive::answer(
                handling.subject,
                message,
                0,
                handling.context,
                handling.state,
                handling.delta,
            )
        })
    }
}
