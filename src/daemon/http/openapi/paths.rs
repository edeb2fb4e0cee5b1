//! The addresses of one service.
use serde_json::{Map, Value, json};

use super::bodies;
use crate::http::call::KEY_BYTES_MAX;
use isx_protocol::key::ENTITY_KEY_BYTES_MAX;
use isx_protocol::request::LIST_ITEMS_MAX;
use isx_protocol::schema::Schema;

const JSON: &str = "application/json";

/// Method, path below the service, name, summary, and the schema of a read's answer or of a write's body. A schema that begins with a dot is
/// the service's own.
#[rustfmt::skip]
const OPERATIONS: [[&str; 5]; 13] = [
    ["get", "", "list", "Lists entities, in key order unless the service is hashed; with `Accept: text/event-stream` it follows their changes", ".stored"],
    ["post", "", "post", "Creates an entity; the answer has its key", ".document"],
    ["get", "/{key}", "get", "Reads an entity; its ETag is its version", ".stored"],
    ["put", "/{key}", "put", "Replaces an entity, or creates it", ".document"],
    ["patch", "/{key}", "patch", "Changes fields of an entity", ".patch"],
    ["delete", "/{key}", "delete", "Deletes an entity", ""],
    ["get", "/{key}/history", "history", "Shows how its latest versions were made", "History"],
    ["get", "/{key}/messages", "messages", "Shows what it sends to others and has received", "Messages"],
    ["post", "/{key}/messages", "send", "Sends `put`, `merge`, `delete`, or an action of the receivers' schema", "Send"],
    ["get", "/{key}/reservations", "reservations", "Lists its open and latest reservations", "Reservations"],
    ["post", "/{key}/reservations", "reserve", "Asks a holder to set an amount aside", "Reserve"],
    ["post", "/{key}/reservations/{number}/confirm", "confirm", "Takes what was set aside", "Decision"],
    ["post", "/{key}/reservations/{number}/cancel", "cancel", "Gives it back", "Decision"],
];

pub(super) fn of(service: &str, schema: Option<&Schema>) -> Map<String, Value> {
    let mut paths = Map::new();
    for [method, path, name, summary, body] in OPERATIONS {
        let owner = if body.starts_with('.') { service } else { "" };
        let body = reference(&format!("{owner}{body}"));
        let mut operation = json!({
            "operationId": format!("{service}.{name}"), "summary": summary, "tags": [service],
            "parameters": parameters(method, path, name),
            "responses": responses(method, name, &body),
        });
        if !["get", "delete"].contains(&method) {
            let kind = if method == "patch" {
                "application/merge-patch+json"
            } else {
                JSON
            };
            operation["requestBody"] = json!({"required": true, "content": {kind: {"schema": body}}});
        }
        if ["put", "post"].contains(&name) {
            for [_, _, next, ..] in OPERATIONS
                .iter()
                .filter(|[_, path, ..]| !path.is_empty() && !path.contains("{number}"))
            {
                operation["responses"]["201"]["links"][next] = link(service, next, "key");
            }
        }
        for parent in schema
            .iter()
            .flat_map(|schema| &schema.parents)
            .filter(|_| name == "get")
        {
            operation["responses"]["200"]["links"][&parent.field] = link(&parent.service, "get", &parent.field);
        }
        paths.entry(format!("/v1/{service}{path}")).or_insert(json!({}))[method] = operation;
    }
    paths
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Leads to an operation on the entity whose key is in this field of the answer.
fn link(service: &str, name: &str, field: &str) -> Value {
    json!({"operationId": format!("{service}.{name}"), "parameters": {"key": format!("$response.body#/{field}")}})
}

fn responses(method: &str, name: &str, body: &Value) -> Value {
    let answer =
        |says: &str, kind: &str, schema: &Value| json!({"description": says, "content": {kind: {"schema": schema}}});
    let written = |says| answer(says, JSON, &reference("Written"));
    let mut all = match (method, name) {
        (_, "list") => json!({"200": answer("One page; `continue` is null on the last", JSON, &bodies::page(body))}),
        (_, "get") => json!({"200": answer("The document", JSON, body), "304": {"description": "It has not changed"}}),
        ("get", _) => json!({"200": answer("What the entity knows", JSON, body)}),
        (_, "post") => json!({"201": written("It was created")}),
        (_, "put") => json!({"200": written("It was replaced"), "201": written("It was created")}),
        _ => json!({"200": written("It was done")}),
    };
    for class in ["4XX", "5XX"] {
        all[class] = answer(
            "An error; `outcome` says what is known",
            "application/problem+json",
            &reference("Problem"),
        );
    }
    all
}

fn parameters(method: &str, path: &str, name: &str) -> Value {
    let (text, is_list, is_write) = (&json!({"type": "string"}), name == "list", method != "get");
    let key = &json!({"type": "string", "minLength": 1, "maxLength": ENTITY_KEY_BYTES_MAX, "examples": ["c-1"]});
    let limit = &json!({"type": "integer", "minimum": 1, "maximum": LIST_ITEMS_MAX, "default": 100});
    let own_key = &json!({"type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX});
    let etag = &json!({"type": "string", "pattern": r#"^("[0-9]+"|\*)$"#});
    #[rustfmt::skip]
    let all = [
        (!path.is_empty(), "path", "key", key, "Percent-encoded as one segment, whatever it holds"),
        (path.contains("{number}"), "path", "number", &json!({"type": "integer", "minimum": 1}), "Of the reservation"),
        (is_list, "query", "prefix", text, "Only keys that begin with this"),
        (is_list, "query", "from", text, "Only keys from this one on"),
        (is_list, "query", "to", text, "Only keys before this one"),
        (is_list, "query", "where", text, "FIELD=VALUE, for a field with an index"),
        (is_list, "query", "fields", text, "Only these fields of each document, separated by commas"),
        (is_list, "query", "limit", limit, "Entities in one answer at most"),
        (is_list || name == "messages", "query", "continue", text, "Where the answer before ended"),
        (is_write, "header", "Idempotency-Key", own_key, "Repeats with the same key take effect once"),
        (is_write, "header", "Prefer", text, "`wait=N`: wait up to N seconds for the messages of the write"),
        (is_write && !path.is_empty(), "header", "If-Match", etag, "The ETag that the entity must have"),
        (name == "put", "header", "If-None-Match", &json!({"type": "string", "enum": ["*"]}), "The entity must not exist"),
        (name == "get", "header", "If-None-Match", text, "An ETag that the caller has"),
    ];
    all.into_iter().filter(|&(applies, ..)| applies).map(|(_, place, name, schema, says)| {
json!({"name": name, "in": place, "required": place == "path", "schema": schema, "description": says})
}).collect()
}
