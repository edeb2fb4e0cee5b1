//! `/openapi.json`: the cluster's services as they are now, each with the documents that its schema allows.
mod bodies;
mod commit;
mod handlers;
mod history;
mod jobs;
mod paths;
mod workflows;

use std::collections::BTreeMap;

use hyper::{Response as HttpResponse, StatusCode};
use serde_json::{Map, Value, json};

use super::Node;
use super::body::Body;
use super::call::{Call, json};
use super::problem::Problem;
use isx_protocol::ask;
use isx_protocol::schema::validate::check_value;
use isx_protocol::schema::{ChildRelation, FieldType, Raw, Schema, index};

type Services<'a> = BTreeMap<&'a str, Option<&'a Schema>>;

pub(super) async fn describe(call: &mut Call<'_, impl Node>) -> Result<HttpResponse<Body>, Problem> {
    let map = call.look(ask::map()).await?;
    let records = call.ask(ask::schemas(None)).await?;
    // A text that a later isx has accepted may be none for this one: its documents are then described as any.
    let read = records
        .iter()
        .filter_map(|record| Some((&*record.schema.service, record.schema.parse().ok()?)));
    let schemas: BTreeMap<&str, Schema> = read.collect();
    let services = map
        .services
        .iter()
        .map(|service| (&*service.name, schemas.get(&*service.name)));
    Ok(json(StatusCode::OK, document(services).to_string()))
}

/// The description of services with their schemas.
fn document<'a>(services: impl Iterator<Item = (&'a str, Option<&'a Schema>)>) -> Value {
    let (mut all, mut schemas) = (paths::of_cluster(), bodies::all());
    let services: Services<'_> = services.collect();
    // An index is read with `where`.
    for (&name, &schema) in services.iter().filter(|(name, _)| index::parts(name).is_none()) {
        let own = |kind| reference(&format!("{name}.{kind}"));
        let (mut document, mut patch) = (documents(schema), patches(schema));
        // `fields` may leave any out, and a document may be older than the schema.
        let mut stored = document.clone();
        (stored["required"], stored["additionalProperties"]) = (json!([]), json!(true));
        for relation in schema.iter().flat_map(|schema| &schema.children) {
            for body in [&mut document, &mut patch] {
                body["properties"][&relation.field] = children(name, relation, &services);
            }
        }
        for (kind, value) in [
            ("document", document),
            ("patch", patch),
            ("stored", stored),
            ("page", bodies::page(&own("stored"))),
            ("details", bodies::details(&own("stored"))),
            ("revision", history::revision(&own("stored"))),
            ("commit", commit::schema(&own("document"), &own("patch"))),
            ("committed", bodies::written(&own("stored"))),
        ] {
            schemas[format!("{name}.{kind}")] = value;
        }
        for handler in schema
            .into_iter()
            .flat_map(Schema::handlers)
            .filter(|handler| handler.clients)
        {
            schemas[format!("{name}.{}.params", handler.name)] = handlers::params(handler);
            schemas[format!("{name}.{}.replied", handler.name)] = handlers::replied(handler.reply.as_ref());
        }
        if let Some(workflow) = schema.and_then(Schema::workflow) {
            schemas[format!("{name}.input")] = workflow.input.as_ref().map_or(json!({}), handlers::typed);
        }
        all.extend(paths::of(name, schema));
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "isx", "version": env!("CARGO_PKG_VERSION"), "description": "Entities of this cluster."},
        "paths": all,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"certificate": {"type": "mutualTLS"}, "token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{"token": []}, {"certificate": []}],
    })
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// The children in a put or patch of their parent.
fn children(parent: &str, relation: &ChildRelation, services: &Services<'_>) -> Value {
    let schema = services.get(&*relation.service).copied().flatten();
    let mut child = documents(schema);
    child["properties"][&relation.key] =
        json!({"type": "string", "description": "The child's key; generated if absent"});
    if let Some(parent) = schema.and_then(|schema| schema.parent_field(parent)) {
        child["properties"][&parent.field] = json!({"description": "Set to the parent's key"});
    }
    json!({"type": "array", "items": child, "description": format!("Its children, entities of {}", relation.service)})
}

/// What a service's documents may be.
fn documents(schema: Option<&Schema>) -> Value {
    let Some(schema) = schema else {
        return bodies::any_object();
    };
    let required = schema
        .fields
        .iter()
        .filter(|field| field.required)
        .map(|field| field.name.clone());
    let required: Vec<String> = required.collect();
    let properties = properties(schema, |kind, default| {
        let mut value = value(kind);
        if let Some(default) = default {
            // Generators make a property with the keyword `default` required.
            value["description"] = json!(format!("Default: {default}"));
        }
        value
    });
    let mut told =
        json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false});
    let needed = schema.fields.iter().filter(|field| field.required);
    let example: Option<Map<_, _>> = needed
        .map(|field| Some((field.name.clone(), example(&field.kind)?)))
        .collect();
    if let Some(example) = example {
        told["examples"] = json!([example]);
    }
    told
}

/// A simple value that the type allows, if there is one among the usual ones.
fn example(kind: &FieldType) -> Option<Value> {
    let bounds = value(kind);
    let own = [&bounds["enum"][0], &bounds["minimum"], &bounds["maximum"]].map(Value::to_string);
    let usual = [
        r#""example""#,
        r#""a""#,
        r#""2026-01-01T00:00:00Z""#,
        "1",
        "true",
        "[]",
        "{}",
    ];
    let mut all = usual.into_iter().chain(own.iter().map(String::as_str));
    serde_json::from_str(all.find(|text| *text != "null" && check_value("", kind, text).is_empty())?).ok()
}

/// What a merge patch of them may be: any of the fields, and null takes one away.
fn patches(schema: Option<&Schema>) -> Value {
    let Some(schema) = schema else {
        return bodies::any_object();
    };
    object_patch(&properties(schema, |kind, _| patch(kind)))
}

/// Generators apply `additionalProperties` to declared properties too, so this uses the keyword that they ignore.
fn object_patch(properties: &Map<String, Value>) -> Value {
    json!({"type": "object", "properties": properties, "unevaluatedProperties": {"type": "null"}})
}

/// Objects are merged at every depth, so their limits apply only to the result.
fn patch(kind: &FieldType) -> Value {
    let value = match kind {
        FieldType::Json => return json!({}),
        FieldType::Map { items, .. } => json!({"type": "object", "additionalProperties": patch(items)}),
        FieldType::Object(fields) => object_patch(
            &fields
                .iter()
                .map(|field| (field.name.clone(), patch(&field.kind)))
                .collect(),
        ),
        kind => value(kind),
    };
    json!({"anyOf": [value, {"type": "null"}]})
}

fn properties(schema: &Schema, of: impl Fn(&FieldType, Option<&Raw>) -> Value) -> Map<String, Value> {
    let fields = schema
        .document_fields()
        .map(|field| (field.name.clone(), of(&field.kind, field.default.as_ref())));
    let parents = schema.parents.iter().map(|parent| {
        let says = format!("The key of its parent in {}", parent.service);
        (
            parent.field.clone(),
            json!({"type": ["string", "null"], "description": says}),
        )
    });
    parents.chain(fields).collect()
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
        FieldType::Object(_) => json!({"type": "object"}),
        FieldType::Json | FieldType::Index(_) => json!({}),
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
        assert_eq!(of["properties"]["status"]["description"], r#"Default: "on""#);
        assert_eq!(of["properties"]["budget"]["minimum"], 0);
        assert!(told["paths"]["/v1/plain/{key}"]["patch"].is_object());
        // Whatever is referred to is there.
        for reference in told.to_string().split("#/components/schemas/").skip(1) {
            let name = reference.split('"').next().expect("a name");
            assert!(told["components"]["schemas"][name].is_object(), "{name}");
        }
    }
}
