//! Schemas of the bodies that are the same for every service.
use serde_json::{Value, json};

use crate::http::activity::RESERVED_S;

/// An object with these properties, all required but the `optional` ones.
fn object(properties: &Value, optional: &[&str]) -> Value {
    let names = properties.as_object().into_iter().flat_map(|all| all.keys());
    let required: Vec<&String> = names.filter(|name| !optional.contains(&name.as_str())).collect();
    json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
}

fn list(properties: &Value) -> Value {
    json!({"type": "array", "items": object(properties, &[])})
}

/// A text, a text or null, an integer, a boolean and a time.
fn scalars() -> [Value; 5] {
    [
        json!({"type": "string"}),
        json!({"type": ["string", "null"]}),
        json!({"type": "integer"}),
        json!({"type": "boolean"}),
        json!({"type": "string", "format": "date-time"}),
    ]
}

/// One answer to a listing.
pub(super) fn page(document: &Value) -> Value {
    let [text, maybe, integer, _, time] = scalars();
    let items = list(&json!({"key": text, "version": integer, "updated": time, "document": document}));
    object(&json!({"service": text, "items": items, "continue": maybe}), &[])
}

/// By name.
pub(super) fn all() -> Value {
    let [text, maybe, integer, boolean, time] = scalars();
    let entity =
        json!({"type": "string", "pattern": "^[a-z][a-z0-9_-]*/[^\\x00-\\x1f]+$", "examples": ["campaign/c-1"]});
    let name = json!({"type": "string", "minLength": 1});
    json!({
        "Problem": object(&json!({
            "type": {"type": "string", "format": "uri"}, "title": text, "status": integer, "detail": text,
            "code": {"type": "string", "pattern": "^ISX-[0-9]{4}$"}, "requestId": text,
            "version": {"type": "integer", "description": "The entity's current one"},
            "outcome": {"enum": ["not-applied", "unknown"], "description": "`unknown`: repeat it with the same Idempotency-Key"},
        }), &["requestId", "version"]),
        "Written": object(&json!({
            "service": text, "key": text, "version": integer, "committed": time, "messages": integer, "reservation": integer,
            "repeated": {"type": "boolean", "description": "The answer to an earlier request with the same id"},
            "deliveries": list(&json!({"to": text, "action": text, "state": text, "reason": maybe})),
        }), &["reservation", "deliveries"]),
        "History": object(&json!({
            "service": text, "key": text, "more": boolean,
            "versions": list(&json!({"version": integer, "updated": time, "how": text, "bytes": integer, "cause": maybe})),
            "messages": list(&json!({
                "sent": boolean, "with": text, "action": maybe, "state": text, "version": {"type": ["integer", "null"]}, "updated": maybe,
            })),
        }), &[]),
        "Messages": object(&json!({
            "pending": integer, "continue": maybe,
            "partners": list(&json!({
                "with": text, "sent": integer, "pending": integer, "parked": integer, "cause": maybe, "received": integer,
            })),
            "rejections": list(&json!({"by": text, "action": text, "code": text, "reason": text, "updated": time})),
        }), &[]),
        "Reservations": object(&json!({
            "items": list(&json!({
                "reservation": integer, "holder": text, "resource": text, "amount": integer, "state": text, "until": maybe, "reason": text,
            })),
        }), &[]),
        "Send": object(&json!({
            "to": {"type": "array", "items": entity, "minItems": 1}, "action": name, "data": {"type": "object"},
        }), &["data"]),
        "Reserve": object(&json!({
            "holder": entity, "resource": name, "amount": {"type": "integer", "format": "int64", "minimum": 1},
            "ttlSeconds": {"type": ["integer", "null"], "minimum": 1, "default": RESERVED_S},
        }), &["ttlSeconds"]),
        "Decision": object(&json!({"holder": entity}), &[]),
    })
}
