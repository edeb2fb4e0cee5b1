//! Traced writes and messages, while an entry is applied. Messages that they cause carry the trace on.
use crate::entity::messages::message::Letter;
use isx_protocol::inbox::InboxMessage;
use isx_protocol::key::Position;
use isx_protocol::parcel::Parcel;
use isx_protocol::request::Write;
use isx_protocol::trace::{TraceParent, TraceSpan};

/// The spans of one command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Spans {
    open: Option<TraceSpan>,
    ended: Vec<TraceSpan>,
}

impl Spans {
    /// A write is applied that was proposed at `wall_ms`.
    pub fn begin_write(&mut self, trace: Option<TraceParent>, write: &Write, wall_ms: u64) {
        self.open = trace.map(|parent| TraceSpan {
            parent,
            id: parent.child(&(write.id, wall_ms)).span,
            name: format!("write {}", write.service),
            began_ms: wall_ms,
            attributes: vec![("isx.key", write.key.clone()), ("isx.request", write.id.to_string())],
            is_error: false,
        });
    }

    /// A message is applied. Its span includes the time in the outbox.
    pub(crate) fn begin_message(
        &mut self,
        trace: Option<TraceParent>,
        parcel: &Parcel,
        number: u64,
        letter: Option<&Letter>,
    ) {
        self.open = trace.zip(letter).map(|(parent, letter)| {
            let (service, key) = parcel.to.parts();
            TraceSpan {
                parent,
                id: parent.child(&(parcel.to.name(), parcel.session, number)).span,
                name: format!("deliver {} to {service}", letter.body.action()),
                began_ms: letter.wall_ms,
                attributes: vec![
                    ("isx.key", key.unwrap_or_default().to_owned()),
                    ("isx.message", format!("{}.{number}", parcel.session)),
                ],
                is_error: false,
            }
        });
    }

    /// A message leaves an inbox, or fails. Its span includes the time in the inbox and at the worker.
    pub(crate) fn begin_handler(&mut self, entity: &Position, message: &InboxMessage) {
        self.open = message.trace.map(|parent| {
            let (service, key) = entity.parts();
            TraceSpan {
                parent,
                id: parent.child(&(message.id, message.failures)).span,
                name: format!("handle {service}.{}", message.handler),
                began_ms: message.queued_ms,
                attributes: vec![
                    ("isx.key", key.unwrap_or_default().to_owned()),
                    ("isx.message", message.id.to_string()),
                    ("isx.attempt", (u64::from(message.failures) + 1).to_string()),
                ],
                is_error: false,
            }
        });
    }

    /// The step does not happen now.
    pub(crate) fn abandon(&mut self) {
        self.open = None;
    }

    /// What a message carries that is recorded now.
    pub fn current(&self) -> Option<TraceParent> {
        self.open.as_ref().map(|open| TraceParent {
            span: open.id,
            ..open.parent
        })
    }

    pub fn end(&mut self, is_accepted: bool) {
        if let Some(open) = self.open.take() {
            self.ended.push(TraceSpan {
                is_error: !is_accepted,
                ..open
            });
        }
    }

    pub fn take(&mut self) -> impl Iterator<Item = TraceSpan> {
        self.ended.drain(..)
    }
}
