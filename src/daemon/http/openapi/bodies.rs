//! Schemas of the bodies that are the same for every service.
use serde_json::{Value, json};

use super::{commit, handlers, history, reference};
use crate::http::batch::ITEMS_MAX;
use isx_protocol::commit::RESERVATION_TTL_S;
use isx_protocol::units::ENTITY_TTL;

/// An object with these properties, all required but the `optional` ones.
pub(super) fn object(properties: &Value, optional: &[&str]) -> Value {
    let names = properties.as_object().into_iter().flat_map(|all| all.keys());
    let required: Vec<&String> = names.filter(|name| !optional.contains(&name.as_str())).collect();
    json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
}

/// Generators read a bare `object` as one without members.
pub(super) fn any_object() -> Value {
    json!({"type": "object", "additionalProperties": true})
}

pub(super) fn entity_name() -> Value {
    json!({"type": "string", "pattern": "^[a-z][a-z0-9_-]*/[^\\x00-\\x1f]+$", "examples": ["campaign/c-1"]})
}

pub(super) fn positive() -> Value {
    json!({"type": "integer", "format": "int64", "minimum": 1})
}

pub(super) fn ttl_seconds() -> Value {
    json!({"type": "integer", "minimum": 1, "maximum": ENTITY_TTL.most_ms / 1_000})
}

fn map(values: &Value) -> Value {
    json!({"type": "object", "additionalProperties": values})
}

/// An object's schema with more required properties.
fn extended(mut schema: Value, more: &Value) -> Value {
    for (name, property) in more.as_object().expect("properties") {
        schema["properties"][name] = property.clone();
        schema["required"].as_array_mut().expect("a list").push(json!(name));
    }
    schema
}

fn list(properties: &Value) -> Value {
    json!({"type": "array", "items": object(properties, &[])})
}

/// A text, a text or null, an integer, a boolean and a time.
pub(super) fn scalars() -> [Value; 5] {
    [
        json!({"type": "string"}),
        json!({"type": ["string", "null"]}),
        json!({"type": "integer"}),
        json!({"type": "boolean"}),
        json!({"type": "string", "format": "date-time"}),
    ]
}

fn item(document: &Value) -> Value {
    let [text, maybe, integer, _, time] = scalars();
    object(
        &json!({"key": text, "version": integer, "updated": time, "expires": maybe, "document": document}),
        &[],
    )
}

/// One answer to a listing.
pub(super) fn page(document: &Value) -> Value {
    let [text, maybe, ..] = scalars();
    let items = json!({"type": "array", "items": item(document)});
    object(&json!({"service": text, "items": items, "continue": maybe}), &[])
}

pub(super) fn details(document: &Value) -> Value {
    let [text, _, integer, boolean, _] = scalars();
    let more = json!({
        "service": text, "schemaVersion": integer, "aggregates": map(&integer), "rebuilding": boolean, "pools": map(&reference("Pool")),
    });
    extended(item(document), &more)
}

/// The answer to a write.
pub(super) fn written(document: &Value) -> Value {
    let [text, maybe, integer, boolean, time] = scalars();
    let unread = object(&json!({"reservation": integer, "state": {"const": "unknown"}}), &[]);
    let state = json!({"enum": ["applied", "rejected", "cancelled", "pending", "delivered"]});
    let properties = json!({
        "service": text, "key": text, "version": integer, "committed": time, "messages": integer, "reservation": integer,
        "repeated": {"type": "boolean", "description": "The answer to an earlier request with the same id"},
        "deliveries": list(&json!({"to": text, "action": text, "state": state, "reason": maybe})),
        "reservations": {"type": "array", "items": {"anyOf": [reference("Reservation"), unread]}},
        "document": {"anyOf": [document, {"type": "null"}]},
        "dryRun": boolean, "wouldSend": list(&json!({"to": text, "action": text})),
    });
    object(
        &properties,
        &[
            "reservation",
            "deliveries",
            "reservations",
            "document",
            "dryRun",
            "wouldSend",
        ],
    )
}

/// By name.
pub(super) fn all() -> Value {
    let groups = [
        of_entities(),
        of_state(),
        of_cluster(),
        handlers::all(),
        history::all(),
        super::jobs::all(),
        super::workflows::all(),
        Value::from_iter(commit::parts()),
    ];
    groups
        .iter()
        .filter_map(Value::as_object)
        .flat_map(Clone::clone)
        .collect()
}

fn of_cluster() -> Value {
    let [text, maybe, ..] = scalars();
    let (any, ok) = (any_object(), json!({"const": 200}));
    let bounded = |items| json!({"type": "array", "items": items, "maxItems": ITEMS_MAX});
    let outcomes = |good| {
        object(
            &json!({"items": bounded(json!({"anyOf": [good, reference("Problem")]}))}),
            &[],
        )
    };
    let write = object(
        &json!({"entity": entity_name(), "commit": commit::schema(&any, &any)}),
        &[],
    );
    let service =
        json!({"order": {"enum": ["ordered", "hashed"]}, "shards": list(&json!({"from": text, "leader": maybe}))});
    json!({
        "Keys": object(&json!({"keys": bounded(entity_name()), "fields": {"type": "array", "items": text}}), &["fields"]),
        "Entities": outcomes(extended(item(&any), &json!({"status": ok, "service": text}))),
        "Batch": object(&json!({"items": bounded(write)}), &[]),
        "Outcomes": outcomes(extended(written(&any), &json!({"status": ok, "requestId": text}))),
        "Cluster": object(&json!({
            "cluster": text, "node": text, "services": map(&object(&service, &[])),
            "nodes": list(&json!({"id": text, "name": text, "zone": text, "url": maybe})),
        }), &[]),
    })
}

fn of_state() -> Value {
    let [text, maybe, integer, boolean, time] = scalars();
    let declared =
        json!({"type": ["integer", "null"], "description": "Null if the schema no longer declares the pool"});
    json!({
        "Pool": object(&json!({"total": declared, "reserved": integer, "confirmed": integer, "available": declared, "open": integer}), &[]),
        "Children": object(&json!({
            "service": text, "items": list(&json!({"key": text, "attached": boolean})), "rebuilding": boolean, "continue": maybe,
        }), &[]),
        "Ledger": object(&json!({
            "items": list(&json!({"requester": text, "reservation": integer, "resource": text, "amount": integer, "since": time, "until": time})),
            "continue": maybe,
        }), &[]),
        "Reservation": object(&json!({
            "reservation": integer, "holder": text, "resource": text, "amount": integer, "state": text, "until": maybe, "reason": text,
            "confirmed": integer, "refunded": integer,
        }), &[]),
        "ChangeEvent": object(&json!({
            "key": text, "version": integer, "deleted": boolean, "updated": time, "afterGap": boolean, "cause": maybe,
            "document": any_object(), "user": text, "previousVersion": integer, "old": {"anyOf": [any_object(), {"type": "null"}]},
        }), &["document", "user", "previousVersion", "old"]),
        "StreamProblem": object(&json!({"code": text, "detail": text}), &[]),
    })
}

fn of_entities() -> Value {
    let [text, maybe, integer, boolean, time] = scalars();
    let (entity, name) = (entity_name(), json!({"type": "string", "minLength": 1}));
    json!({
        "Problem": object(&json!({
            "type": {"type": "string", "format": "uri"}, "title": text, "status": integer, "detail": text,
            "code": {"type": "string", "pattern": "^ISX-[0-9]{4}$"}, "requestId": text,
            "version": {"type": "integer", "description": "The entity's current one"},
            "outcome": {"enum": ["not-applied", "unknown"], "description": "`unknown`: repeat it with the same Idempotency-Key"},
            "state": {"const": "refused"}, "reason": {"type": "string", "description": "Why a handler refused the call"},
        }), &["requestId", "version", "state", "reason"]),
        "Written": written(&any_object()),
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
            "items": {"type": "array", "items": reference("Reservation")}, "forgotten": integer,
        }), &[]),
        "Send": object(&json!({
            "to": {"type": "array", "items": entity, "minItems": 1}, "action": name, "data": any_object(),
        }), &["data"]),
        "Reserve": object(&json!({
            "holder": entity, "resource": name, "amount": positive(),
            "ttlSeconds": {"type": ["integer", "null"], "minimum": 1, "description": format!("Default: {RESERVATION_TTL_S}")},
        }), &["ttlSeconds"]),
        "Decision": object(&json!({"holder": entity}), &[]),
    })
}
