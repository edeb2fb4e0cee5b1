//! The schemas of earlier versions and timelines.
use serde_json::{Value, json};

use super::bodies::{any_object, object, scalars};

/// An earlier version of an entity whose documents have this schema.
pub(super) fn revision(document: &Value) -> Value {
    let [text, maybe, integer, _, time] = scalars();
    let members = json!({
        "service": text, "key": text, "version": integer, "updated": time, "expires": maybe, "document": document,
    });
    object(&members, &[])
}

/// By name.
pub(super) fn all() -> Value {
    let [text, maybe, integer, boolean, time] = scalars();
    let array = |items: Value| json!({"type": "array", "items": items});
    let one_of = |words: &[&str]| json!({"type": "string", "enum": words});
    let (any, excerpt) = (json!({}), object(&json!({"text": text, "bytes": integer}), &[]));
    let sent = json!({"to": text, "message": text, "action": text, "data": any, "dataExcerpt": excerpt});
    let entry = json!({
        "id": text, "time": time, "version": integer, "previousVersion": {"type": ["integer", "null"]}, "deleted": boolean,
        "kind": one_of(&["write", "handler", "message", "timer", "expiry"]), "action": text,
        "outcome": one_of(&["applied", "refused", "failed", "parked"]), "error": maybe,
        "user": maybe, "request": maybe, "from": maybe, "message": maybe,
        "timer": {"anyOf": [object(&json!({"name": text, "due": time}), &[]), {"type": "null"}]},
        "queuedAt": maybe, "failures": integer, "lastError": maybe, "traceId": maybe,
        "sentTotal": integer, "sent": array(object(&sent, &["data", "dataExcerpt"])),
        "timers": array(object(&json!({"name": text, "schedule": maybe}), &[])), "expires": maybe,
        "data": any, "dataExcerpt": excerpt, "reply": any, "replyExcerpt": excerpt,
        "old": any_object(), "document": any_object(),
        "changes": array(object(&json!({"path": text, "old": any, "new": any}), &["old", "new"])),
    });
    let optional = [
        "data",
        "dataExcerpt",
        "reply",
        "replyExcerpt",
        "old",
        "document",
        "changes",
    ];
    json!({
        "Timeline": object(&json!({
            "service": text, "key": text, "version": integer, "reachesBackTo": time, "continue": maybe,
            "items": array(object(&entry, &optional)),
        }), &[]),
        "Erased": object(&json!({"service": text, "key": text, "erased": integer}), &[]),
    })
}
