//! `/openapi.json`: the cluster's services as they are now, each with the documents that its schema allows.
use std::collections::BTreeMap;

use hyper::{Response as HttpResponse, StatusCode};
use serde_json::{Map, Value, json};

use super::Node;
use super::body::Body;
use super::call::{Call, json};
use super::entity::unexpected;
use super::problem::Problem;
use isx_protocol::request::{LIST_ITEMS_MAX, Request, Response};
use isx_protocol::schema::{FieldType, Raw, Schema};

pub(super) async fn describe(call: &mut Call<'_, impl Node>) -> Result<HttpResponse<Body>, Problem> {
    let map = match call.look(Request::Map).await? {
        Response::Map(map) => map,
        other => return Err(unexpected(&other)),
    };
    let records = match call.ask(Request::ShowSchemas { service: None }).await? {
        Response::Schemas(records) => records,
        other => return Err(unexpected(&other)),
    };
    // A text that a later isx has accepted may be none for this one: its documents are then described as any.
    let read = records
        .iter()
        .filter_map(|record| Some((&*record.schema.service, Schema::parse(&record.schema.text).ok()?)));
    let schemas: BTreeMap<&str, Schema> = read.collect();
    let services = map
        .services
        .iter()
        .map(|service| (&*service.name, schemas.get(&*service.name)));
    Ok(json(StatusCode::OK, document(services).to_string()))
}

/// The description of services with their schemas.
fn document<'a>(services: impl Iterator<Item = (&'a str, Option<&'a Schema>)>) -> Value {
    let mut paths = Map::new();
    let mut schemas = Map::new();
    schemas.insert("Problem".to_owned(), problem());
    schemas.insert("Written".to_owned(), written());
    for (name, schema) in services {
        let (whole, patch) = (format!("{name}.document"), format!("{name}.patch"));
        schemas.insert(whole.clone(), documents(schema));
        schemas.insert(patch.clone(), patches(schema));
        let (whole, patch) = (reference(&whole), reference(&patch));
        let write = |verb: &str, says: &str, kind: &str, body: &Value| {
            let mut operation = operation(name, verb, says, &[written_answer("200"), written_answer("201")]);
            operation["requestBody"] = json!({"required": true, "content": {kind: {"schema": body}}});
            operation
        };
        let mut listing = operation(
            name,
            "list",
            "Lists entities in the order of their keys",
            &[list_answer(&whole)],
        );
        listing["parameters"] = list_parameters();
        paths.insert(
            format!("/v1/{name}"),
            json!({"get": listing, "post": write("post", "Creates an entity; the answer has its key", "application/json", &whole)}),
        );
        let one = ("200".to_owned(), answer("The document", "application/json", &whole));
        let gone = [written_answer("200")];
        paths.insert(
            format!("/v1/{name}/{{key}}"),
            json!({
                "parameters": [{"name": "key", "in": "path", "required": true, "schema": {"type": "string", "minLength": 1},
                                "description": "Percent-encoded as one segment, whatever it holds"}],
                "get": operation(name, "get", "Reads an entity; its ETag is its version", &[one]),
                "put": write("put", "Replaces an entity, or creates it", "application/json", &whole),
                "patch": write("patch", "Changes fields of an entity", "application/merge-patch+json", &patch),
                "delete": operation(name, "delete", "Deletes an entity", &gone),
            }),
        );
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "isx", "version": env!("CARGO_PKG_VERSION"),
                 "description": "Entities of this cluster. Callers prove themselves by a client certificate."},
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"certificate": {"type": "mutualTLS"}}},
        "security": [{"certificate": []}],
    })
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn answer(says: &str, kind: &str, schema: &Value) -> Value {
    json!({"description": says, "content": {kind: {"schema": schema}}})
}

fn written_answer(status: &str) -> (String, Value) {
    let says = if status == "201" {
        "It was created"
    } else {
        "It was done"
    };
    (
        status.to_owned(),
        answer(says, "application/json", &reference("Written")),
    )
}

fn operation(service: &str, verb: &str, says: &str, answers: &[(String, Value)]) -> Value {
    let mut responses: Map<String, Value> = answers.iter().cloned().collect();
    responses.insert(
        "default".to_owned(),
        answer(
            "An error; `outcome` says what is known",
            "application/problem+json",
            &reference("Problem"),
        ),
    );
    json!({"operationId": format!("{service}.{verb}"), "summary": says, "tags": [service], "responses": responses})
}

fn list_parameters() -> Value {
    let texts = [
        ("prefix", "Only keys that begin with this"),
        ("from", "Only keys from this one on"),
        ("to", "Only keys before this one"),
        ("continue", "Where the answer before ended"),
    ];
    let texts = texts
        .map(|(name, says)| json!({"name": name, "in": "query", "schema": {"type": "string"}, "description": says}));
    let limit = json!({"name": "limit", "in": "query", "description": "Entities in one answer at most",
                       "schema": {"type": "integer", "minimum": 1, "maximum": LIST_ITEMS_MAX, "default": 100}});
    texts.into_iter().chain([limit]).collect()
}

fn list_answer(document: &Value) -> (String, Value) {
    let item = json!({
        "type": "object",
        "required": ["key", "version", "updated", "document"],
        "properties": {"key": {"type": "string"}, "version": {"type": "integer"},
                       "updated": {"type": "string", "format": "date-time"}, "document": document},
    });
    let page = json!({
        "type": "object",
        "required": ["service", "items", "continue"],
        "properties": {"service": {"type": "string"}, "items": {"type": "array", "items": item},
                       "continue": {"type": ["string", "null"], "description": "For the parameter `continue`; null at the end"}},
    });
    ("200".to_owned(), answer("One page", "application/json", &page))
}

fn problem() -> Value {
    json!({
        "type": "object",
        "required": ["type", "title", "status", "detail", "code", "outcome"],
        "properties": {
            "type": {"type": "string", "format": "uri"}, "title": {"type": "string"}, "status": {"type": "integer"},
            "detail": {"type": "string"}, "code": {"type": "string", "pattern": "^ISX-[0-9]{4}$"},
            "requestId": {"type": "string"}, "version": {"type": "integer", "description": "The entity's current one"},
            "outcome": {"enum": ["not-applied", "unknown"],
                        "description": "`unknown`: repeat the request with its id in Idempotency-Key"},
        },
    })
}

fn written() -> Value {
    json!({
        "type": "object",
        "required": ["service", "key", "version", "committed", "repeated", "messages"],
        "properties": {
            "service": {"type": "string"}, "key": {"type": "string"}, "version": {"type": "integer"},
            "committed": {"type": "string", "format": "date-time"}, "messages": {"type": "integer"},
            "repeated": {"type": "boolean", "description": "The answer to an earlier request with the same id"},
        },
    })
}

/// What a service's documents may be.
fn documents(schema: Option<&Schema>) -> Value {
    let Some(schema) = schema else {
        return json!({"type": "object"});
    };
    let required = schema
        .fields
        .iter()
        .filter(|field| field.required)
        .map(|field| field.name.clone());
    let required: Vec<String> = required.collect();
    let properties = properties(schema, |kind, default| {
        let mut value = value(kind);
        if let Some(default) = default.and_then(number) {
            value["default"] = default;
        }
        value
    });
    json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
}

/// What a merge patch of them may be: any of the fields, and null takes one away.
fn patches(schema: Option<&Schema>) -> Value {
    let Some(schema) = schema else {
        return json!({"type": "object"});
    };
    let properties = properties(schema, |kind, _| match kind {
        // Null is among anything.
        FieldType::Json => json!({}),
        kind => json!({"anyOf": [value(kind), {"type": "null"}]}),
    });
    json!({"type": "object", "properties": properties, "additionalProperties": false})
}

fn properties(schema: &Schema, of: impl Fn(&FieldType, Option<&Raw>) -> Value) -> Map<String, Value> {
    let fields = schema
        .fields
        .iter()
        .map(|field| (field.name.clone(), of(&field.kind, field.default.as_ref())));
    let parents = schema.parents.iter().map(|parent| {
        let says = format!("The key of its parent in {}", parent.service);
        (
            parent.field.clone(),
            json!({"type": ["string", "null"], "description": says}),
        )
    });
    let children = schema.children.iter().map(|child| {
        let says = format!(
            "Its children, entities of {}; `{}` is the key of each",
            child.service, child.key
        );
        (
            child.field.clone(),
            json!({"type": "array", "items": {"type": "object"}, "description": says}),
        )
    });
    parents.chain(children).chain(fields).collect()
}

fn value(kind: &FieldType) -> Value {
    let bound = |mut value: Value, bounds: [(&str, Option<Value>); 2]| {
        for (name, bound) in bounds {
            if let Some(bound) = bound {
                value[name] = bound;
            }
        }
        value
    };
    match kind {
        FieldType::String { min_length, max_length } => bound(
            json!({"type": "string"}),
            [
                ("minLength", min_length.map(Into::into)),
                ("maxLength", max_length.map(Into::into)),
            ],
        ),
        FieldType::Integer { min, max } => bound(
            json!({"type": "integer", "format": "int64"}),
            [
                ("minimum", min.as_ref().and_then(number)),
                ("maximum", max.as_ref().and_then(number)),
            ],
        ),
        FieldType::Number { min, max } => bound(
            json!({"type": "number"}),
            [
                ("minimum", min.as_ref().and_then(number)),
                ("maximum", max.as_ref().and_then(number)),
            ],
        ),
        FieldType::Boolean => json!({"type": "boolean"}),
        FieldType::Timestamp => json!({"type": "string", "format": "date-time"}),
        FieldType::Enum(values) => json!({"type": "string", "enum": values}),
        FieldType::List {
            items,
            min_length,
            max_length,
        } => bound(
            json!({"type": "array", "items": value(items)}),
            [
                ("minItems", min_length.map(Into::into)),
                ("maxItems", max_length.map(Into::into)),
            ],
        ),
        FieldType::Map { items, max_length } => bound(
            json!({"type": "object", "additionalProperties": value(items)}),
            [("maxProperties", max_length.map(Into::into)), ("minProperties", None)],
        ),
        FieldType::Json => json!({}),
    }
}

/// A value as it stands in a schema.
fn number(raw: &Raw) -> Option<Value> {
    serde_json::from_str(&raw.0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_is_told_field_by_field() {
        let text = "service = \"campaign\"\n[fields]\nname = { type = \"string\", required = true, max_length = 9 }\n\
                    status = { type = \"enum\", values = [\"on\", \"off\"], default = \"on\" }\n\
                    budget = { type = \"integer\", min = 0 }\n";
        let schema = Schema::parse(text).expect("a schema");
        let told = document([("campaign", Some(&schema)), ("plain", None)].into_iter());
        let of = &told["components"]["schemas"]["campaign.document"];
        assert_eq!(of["required"], json!(["name"]));
        assert_eq!(of["properties"]["name"], json!({"type": "string", "maxLength": 9}));
        assert_eq!(of["properties"]["status"]["default"], "on");
        assert_eq!(of["properties"]["budget"]["minimum"], 0);
        assert!(told["paths"]["/v1/plain/{key}"]["patch"].is_object());
        // Whatever is referred to is there.
        for reference in told.to_string().split("#/components/schemas/").skip(1) {
            let name = reference.split('"').next().expect("a name");
            assert!(told["components"]["schemas"][name].is_object(), "{name}");
        }
    }
}
