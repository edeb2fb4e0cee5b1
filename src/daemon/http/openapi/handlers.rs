//! The schemas of calls, inboxes, timers and `/v1/_work`.
use serde_json::{Map, Value, json};

use super::bodies::{any_object, entity_name, object, scalars};
use super::{commit, reference, value};
use crate::http::batch::ITEMS_MAX;
use isx_protocol::inbox::PULL_HANDLERS_MAX;
use isx_protocol::schema::FieldType;
use isx_protocol::schema::handler::Handler;

/// The body of a call.
pub(super) fn params(handler: &Handler) -> Value {
    handler.params.as_ref().map_or_else(any_object, typed)
}

/// The answer to a call that is handled. Without a declared type, the reply is any value.
pub(super) fn replied(reply: Option<&FieldType>) -> Value {
    let [text, _, integer, ..] = scalars();
    let reply = match reply {
        // A handler may leave out a reply that has no required member.
        Some(kind @ FieldType::Object(fields)) if fields.iter().all(|field| !field.required) => {
            json!({"anyOf": [typed(kind), {"type": "null"}]})
        }
        Some(kind) => typed(kind),
        None => json!({}),
    };
    object(
        &json!({"request": text, "state": {"const": "replied"}, "version": integer, "reply": reply}),
        &[],
    )
}

pub(super) fn typed(kind: &FieldType) -> Value {
    let FieldType::Object(fields) = kind else {
        return value(kind);
    };
    let properties = Map::from_iter(fields.iter().map(|field| (field.name.clone(), typed(&field.kind))));
    let optional = Vec::from_iter(fields.iter().filter(|field| !field.required).map(|field| &*field.name));
    object(&properties.into(), &optional)
}

fn array(items: &Value) -> Value {
    json!({"type": "array", "items": items})
}

/// By name.
pub(super) fn all() -> Value {
    let [text, maybe, integer, boolean, time] = scalars();
    let (number, any) = (json!({"type": "number"}), any_object());
    let timer = object(&json!({"name": text, "due": time}), &[]);
    let mut message = json!({
        "id": text, "handler": text, "data": any, "attempt": integer, "queuedAt": time, "from": maybe,
        "timer": {"anyOf": [timer, {"type": "null"}]}, "traceparent": maybe,
    });
    let task = json!({
        "entity": text, "version": integer, "state": {"anyOf": [any, {"type": "null"}]},
        "leaseSeconds": number, "timeoutSeconds": number, "messages": array(&object(&message, &[])),
        "defaults": any, "alone": boolean, "earlyResults": boolean,
    });
    (message["parked"], message["error"]) = (boolean.clone(), maybe.clone());
    let timer = json!({
        "name": text, "action": text, "data": any, "next": maybe, "declared": boolean,
        "afterSeconds": number, "at": time, "cron": text, "zone": text, "missed": commit::missed(),
    });
    let receipt = json!({"anyOf": [
        object(&json!({"committed": integer, "error": maybe, "version": integer}), &["version"]),
        object(&json!({"problem": reference("Problem")}), &[]),
    ]});
    json!({
        "Replied": replied(None),
        "Queued": object(&json!({"request": text, "state": {"const": "queued"}, "cause": text, "parked": boolean}), &["cause", "parked"]),
        "Cancelled": {"anyOf": [object(&json!({"request": text, "state": {"const": "cancelled"}}), &[]), reference("Replied")]},
        "Inbox": object(&json!({
            "waiting": integer, "parked": integer, "bytes": integer, "messages": array(&object(&message, &[])),
        }), &[]),
        "Timers": object(&json!({"timers": array(&object(&timer, &["afterSeconds", "at", "cron", "zone", "missed"]))}), &[]),
        "Task": object(&task, &["defaults", "alone", "earlyResults"]),
        "Work": work(),
        "WorkAnswer": object(&json!({
            "receipts": array(&receipt), "extended": array(&boolean), "lost": array(&boolean), "tasks": array(&reference("Task")),
            "turns": array(&reference("TurnReceipt")),
        }), &["lost", "turns"]),
    })
}

fn work() -> Value {
    let [text, ..] = scalars();
    let (any, entity) = (any_object(), entity_name());
    let count = json!({"type": "integer", "minimum": 1, "maximum": u32::MAX});
    let seconds = json!({"type": "number", "minimum": 0});
    let bounded = |items| json!({"type": "array", "items": items, "maxItems": ITEMS_MAX});
    let done = json!({"id": text, "attempt": count, "commit": commit::schema(&any, &any), "reply": {}});
    let result = json!({"anyOf": [
        object(&done, &["commit", "reply"]),
        object(&json!({"id": text, "attempt": count, "refuse": text}), &[]),
        object(&json!({"id": text, "attempt": count, "error": text}), &[]),
    ]});
    let results = json!({
        "entity": entity, "version": {"type": "integer", "minimum": 0}, "messages": bounded(result),
        "keepLease": {"type": "boolean"},
    });
    let handler = json!({"type": "string", "pattern": "^[a-z][a-z0-9_-]*\\.[A-Za-z0-9_-]+$"});
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "results": bounded(object(&results, &["keepLease"])),
            "turns": bounded(reference("Turn")),
            "extend": bounded(object(&json!({"entity": entity, "id": text, "seconds": seconds}), &[])),
            "handlers": {"type": "array", "items": handler, "minItems": 1, "maxItems": PULL_HANDLERS_MAX},
            "maxTasks": count, "maxMessages": count, "leaseSeconds": seconds, "waitSeconds": seconds,
        },
    })
}
