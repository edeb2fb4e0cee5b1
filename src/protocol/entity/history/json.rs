//! The JSON of timelines and streams, which the gateway and `isxctl` share.
//!
//! It is assembled as text, so that the numbers in users' documents keep their spelling.
use serde_json::{Value, json};

use super::{Event, EventOutcome, EventSource, Excerpt, Revision, SentMessage, TimelineEntry, VersionChange, diff};
use crate::key::Position;
use crate::units::instant_text;

/// An object in one line.
#[derive(Debug)]
pub struct Object(String);

impl Object {
    /// Starts with the members of this object, which must have one.
    pub fn new(members: &Value) -> Self {
        let mut text = members.to_string();
        text.pop();
        Self(text)
    }

    /// Adds a member whose value is valid JSON.
    #[must_use]
    pub fn raw(mut self, name: &str, json: impl AsRef<[u8]>) -> Self {
        let json = String::from_utf8_lossy(json.as_ref()).replace(['\n', '\r'], " ");
        self.0 += &format!(",{}:{json}", json!(name));
        self
    }

    /// Adds the member if there is a value.
    #[must_use]
    pub fn optional(self, name: &str, json: Option<impl AsRef<[u8]>>) -> Self {
        json.into_iter().fold(self, |object, json| object.raw(name, json))
    }

    /// Adds data under its name if it is whole, and otherwise its start as a string under `NAMEExcerpt`.
    fn excerpt(self, name: &str, excerpt: Option<&Excerpt>) -> Self {
        match excerpt {
            None => self,
            Some(whole) if whole.is_complete() && crate::json::value(&whole.text).is_ok() => {
                self.raw(name, &whole.text)
            }
            Some(Excerpt { text, bytes }) => self.raw(
                &format!("{name}Excerpt"),
                json!({"text": text, "bytes": bytes}).to_string(),
            ),
        }
    }

    /// The object's text.
    pub fn finish(self) -> String {
        self.0 + "}"
    }
}

/// Joins JSON values to an array.
pub fn array(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(","))
}

/// `SERVICE/KEY`, without escapes.
pub fn name_of(entity: &Position) -> String {
    let (service, key) = entity.parts();
    format!("{service}/{}", key.unwrap_or_default())
}

/// The category of an event.
pub fn kind_of(event: &Event) -> &'static str {
    match event.source {
        _ if event.is_handler => "handler",
        EventSource::Request { .. } => "write",
        EventSource::Message { .. } => "message",
        EventSource::Timer { .. } => "timer",
        EventSource::Expiry => "expiry",
    }
}

/// The name of an outcome, and its reason or error.
pub fn outcome_of(event: &Event) -> (&'static str, Option<&str>) {
    match &event.outcome {
        EventOutcome::Applied => ("applied", None),
        EventOutcome::Refused(why) => ("refused", Some(why)),
        EventOutcome::Failed(why) => ("failed", Some(why)),
        EventOutcome::Parked(why) => ("parked", Some(why)),
    }
}

/// The document of a version that is known.
pub fn document_of(revision: &Option<Revision>) -> Option<&[u8]> {
    revision.as_ref()?.document.as_deref()
}

/// `with_documents` adds `old` and `document`, and `with_diff` adds `changes`. Both need an entry that was read with documents.
pub fn entry(entry: &TimelineEntry, with_documents: bool, with_diff: bool) -> String {
    let (event, (outcome, error)) = (&entry.event, outcome_of(&entry.event));
    let mut members = json!({
        "id": entry.id.to_string(), "time": instant_text(entry.time_ms), "version": entry.id.version,
        "previousVersion": entry.before.as_ref().map(|before| before.version),
        "deleted": entry.after.as_ref().is_some_and(|after| !after.exists),
        "kind": kind_of(event), "action": event.action, "outcome": outcome, "error": error,
        "user": event.user(), "request": null, "from": null, "message": null, "timer": null,
        "queuedAt": event.queued_ms.map(instant_text), "failures": event.failures, "lastError": event.last_error,
        "traceId": event.trace.map(|trace| format!("{trace:032x}")), "sentTotal": event.sent_total,
        "timers": Vec::from_iter(event.timers.iter().map(|timer| json!({"name": timer.name, "schedule": timer.schedule_text()}))),
        "expires": entry.after.as_ref().and_then(|after| after.expires_ms).map(instant_text),
    });
    match &event.source {
        EventSource::Request { id, .. } => members["request"] = id.to_string().into(),
        EventSource::Message { from, session, number } => {
            (members["from"], members["message"]) = (name_of(from).into(), format!("{session}.{number}").into());
        }
        EventSource::Timer { name, due_ms } => members["timer"] = json!({"name": name, "due": instant_text(*due_ms)}),
        EventSource::Expiry => {}
    }
    let mut object = Object::new(&members)
        .raw("sent", array(event.sent.iter().map(sent)))
        .excerpt("data", event.data.as_ref())
        .excerpt("reply", event.reply.as_ref());
    let (old, new) = (document_of(&entry.before), document_of(&entry.after));
    if with_documents {
        object = object.optional("old", old).optional("document", new);
    }
    let changes = (with_diff && entry.after.is_some()).then(|| {
        array(diff(old, new).into_iter().map(|change| {
            let object = Object::new(&json!({"path": change.path.to_string()}));
            object.optional("old", change.old).optional("new", change.new).finish()
        }))
    });
    object.optional("changes", changes).finish()
}

fn sent(sent: &SentMessage) -> String {
    let message = format!("{}.{}", sent.session, sent.number);
    let object = Object::new(&json!({"to": name_of(&sent.to), "message": message, "action": sent.action}));
    object.excerpt("data", sent.data.as_ref()).finish()
}

/// Adds what a stream of versions has beyond an ordinary change. `old` is null if the entity did not exist, and absent if it is unknown.
pub fn with_previous(object: Object, change: &VersionChange) -> Object {
    let previous = change.previous.as_ref();
    object
        .optional("user", change.user.as_ref().map(|user| json!(user).to_string()))
        .optional("previousVersion", previous.map(|old| old.version.to_string()))
        .optional("old", previous.map(|old| old.document.as_deref().unwrap_or(b"null")))
}
