//! The schema of a commit, as `Commit::from_json` reads it.
use serde_json::{Value, json};

use super::bodies::{any_object, entity_name, object, positive, ttl_seconds};
use super::reference;
use isx_protocol::commit::ITEMS_MAX;

/// A commit whose `put` and `patch` have these schemas.
pub(super) fn schema(document: &Value, patch: &Value) -> Value {
    let list = |name| json!({"type": "array", "items": reference(name), "maxItems": ITEMS_MAX});
    let boolean = json!({"type": "boolean"});
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "ifVersion": {"type": "integer", "minimum": 0}, "ifExists": boolean, "if": list("Predicate"),
            "initial": any_object(), "put": document, "patch": patch, "delete": boolean, "ops": list("Edit"),
            "ttlSeconds": {"anyOf": [ttl_seconds(), {"type": "null"}], "description": "Null removes the time to live"},
            "send": list("CommitMessage"), "reserve": list("CommitReservation"),
            "confirm": list("ReservationAmount"), "refund": list("ReservationAmount"),
            "cancel": list("ReservationNumber"), "forget": list("ReservationNumber"), "reset": list("PoolReset"),
            "timers": list("CommitTimer"), "cancelTimers": {"type": "array", "items": timer_name(), "maxItems": ITEMS_MAX},
            "return": {"type": "boolean", "description": "Whether the answer has the new document"},
        },
    })
}

/// The schemas that [`schema`] refers to.
pub(super) fn parts() -> [(&'static str, Value); 8] {
    let (name, entity) = (json!({"type": "string", "minLength": 1}), entity_name());
    let path = json!({"type": "string", "minLength": 1, "examples": ["budget", "lines[0].qty"]});
    let unary = |ops: &[&str]| object(&json!({"path": path, "op": {"enum": ops}}), &[]);
    let binary = |ops: &[&str]| object(&json!({"path": path, "op": {"enum": ops}, "value": {}}), &[]);
    let text = json!({"type": "string", "examples": ["budget>=0"]});
    let comparison = binary(&["=", "!=", "<", "<=", ">", ">=", "contains", "lacks"]);
    let edit = binary(&["set", "inc", "dec", "min", "max", "append", "add", "discard"]);
    let to = json!({"anyOf": [entity, {"type": "array", "items": entity, "minItems": 1}]});
    let message = json!({"to": to, "action": name, "data": any_object()});
    let reservation = json!({"holder": entity, "resource": name, "amount": positive(), "ttlSeconds": ttl_seconds()});
    let number = json!({"type": "integer", "minimum": 0});
    let amount = json!({"reservation": number, "amount": positive()});
    let reset = json!({"resource": {"type": "string"}, "confirmed": number});
    [
        (
            "Predicate",
            json!({"anyOf": [text, comparison, unary(&["exists", "missing"])]}),
        ),
        ("Edit", json!({"anyOf": [edit, unary(&["remove"])]})),
        ("CommitMessage", object(&message, &["data"])),
        ("CommitReservation", object(&reservation, &["ttlSeconds"])),
        ("ReservationAmount", object(&amount, &["amount"])),
        ("ReservationNumber", object(&json!({"reservation": number}), &[])),
        ("PoolReset", object(&reset, &["confirmed"])),
        ("CommitTimer", timer()),
    ]
}

fn timer_name() -> Value {
    json!({"type": "string", "minLength": 1, "maxLength": 64})
}

pub(super) fn missed() -> Value {
    json!({"enum": ["once", "all", "skip"]})
}

fn timer() -> Value {
    let text = json!({"type": "string"});
    let schedules = [
        json!({"afterSeconds": {"type": "number", "minimum": 0}}),
        json!({"at": {"type": "string", "format": "date-time"}}),
        json!({"cron": text, "zone": text, "missed": missed()}),
    ];
    let timers = schedules.map(|mut members| {
        (members["name"], members["action"], members["data"]) = (timer_name(), text.clone(), any_object());
        object(&members, &["action", "data", "zone", "missed"])
    });
    json!({"anyOf": timers})
}
