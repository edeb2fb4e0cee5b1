//! The part of JSON Schema that docs/reference/schemas uses: checks values, and drafts a new schema from samples.
use serde_json::{Map, Value, json};

/// Objects whose names are data: names of nodes, labels, fields of documents.
pub const MAPS: [&str; 5] = ["counters", "fields", "labels", "missingBecause", "aggregates"];
/// Fields whose content is defined elsewhere and may have any form.
pub const ANY: [&str; 4] = ["document", "value", "goal", "reply"];

/// What is wrong with a value, each with its place.
pub fn faults(schema: &Value, value: &Value, at: &str, found: &mut Vec<String>) {
    let mut wrong = |why: String| found.push(format!("{at}: {why}"));
    for keyword in schema.as_object().into_iter().flat_map(Map::keys) {
        let known = [
            "type",
            "const",
            "format",
            "properties",
            "required",
            "additionalProperties",
            "items",
            "description",
        ];
        if !known.contains(&keyword.as_str()) {
            wrong(format!("`{keyword}` is not checked: add it here"));
        }
    }
    if schema.get("const").is_some_and(|wanted| wanted != value) {
        wrong(format!("{value} is not {}", schema["const"]));
    }
    let types = types(schema);
    let is_fitting = |of: &String| of == kind(value) || of == "number" && kind(value) == "integer";
    if !types.is_empty() && !types.iter().any(is_fitting) {
        wrong(format!("{value} is none of {types:?}"));
    }
    if schema["format"] == "date-time" && value.as_str().is_some_and(|text| !is_time(text)) {
        wrong(format!("{value} is no time of RFC 3339"));
    }
    if let (Some(fields), true) = (value.as_object(), schema.get("type").is_some()) {
        for name in schema["required"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            if !fields.contains_key(name) {
                wrong(format!("there is no `{name}`"));
            }
        }
        for (name, value) in fields {
            let at = format!("{at}/{name}");
            match (schema["properties"].get(name), &schema["additionalProperties"]) {
                (Some(schema), _) => faults(schema, value, &at, found),
                (None, Value::Bool(false)) => found.push(format!("{at}: the schema does not have it")),
                (None, Value::Null) => {}
                (None, schema) => faults(schema, value, &at, found),
            }
        }
    }
    for (n, value) in value.as_array().into_iter().flatten().enumerate() {
        faults(&schema["items"], value, &format!("{at}/{n}"), found);
    }
}

/// Whether a text is a time as RFC 3339 writes it, in UTC and to the second.
fn is_time(text: &str) -> bool {
    let form = text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    let is_form = |end| form.clone().eq(format!("0000-00-00T00:00:00{end}").bytes());
    ["Z", ".0Z", ".00Z", ".000Z"].into_iter().any(is_form)
}

fn types(schema: &Value) -> Vec<String> {
    let types = match &schema["type"] {
        Value::Array(types) => types.clone(),
        Value::Null => Vec::new(),
        one => vec![one.clone()],
    };
    types.iter().filter_map(|of| of.as_str().map(str::to_owned)).collect()
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// What is not known is null, whether or not that was seen: any field of a document may be. One that was never seen with a value may be
/// anything.
pub fn allow_unknown(schema: &mut Value) {
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        allow_unknown(field);
        let mut all = types(field);
        if name == "schema" || all.is_empty() {
            continue;
        }
        all.retain(|of| of != "null");
        if let Some(field) = field.as_object_mut().filter(|_| all.is_empty()) {
            field.remove("type");
            continue;
        }
        all.push("null".to_owned());
        field["type"] = json!(all);
    }
    for inner in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(inner).filter(|inner| inner.is_object()) {
            allow_unknown(inner);
        }
    }
}

/// Widens a schema until this value fits. `name` is the field that the value stands in. A new schema begins as null.
pub fn widen(schema: &mut Value, value: &Value, name: &str) {
    let is_new = schema.is_null();
    if is_new {
        *schema = json!({});
    }
    if ANY.contains(&name) || !is_new && schema.get("type").is_none() {
        return;
    }
    let mut all = types(schema);
    let own = kind(value).to_owned();
    let had_text = all.iter().any(|of| of == "string");
    if !all.contains(&own) {
        all.push(own);
    }
    if all.iter().any(|of| of == "number") {
        all.retain(|of| of != "integer");
    }
    all.sort_by_key(|of| of == "null");
    schema["type"] = if all.len() == 1 { json!(all[0]) } else { json!(all) };
    match value {
        Value::String(text) if name == "schema" => schema["const"] = json!(text),
        Value::String(text) => {
            if is_time(text) && !had_text {
                schema["format"] = json!("date-time");
            } else if let Some(fields) = schema.as_object_mut().filter(|_| !is_time(text)) {
                fields.remove("format");
            }
        }
        Value::Array(items) => {
            for item in items {
                widen(&mut schema["items"], item, "");
            }
        }
        Value::Object(fields) if MAPS.contains(&name) => {
            for value in fields.values() {
                widen(&mut schema["additionalProperties"], value, "");
            }
        }
        Value::Object(fields) => {
            let was = schema.get("required").and_then(Value::as_array).cloned();
            let required = match was {
                Some(was) => was
                    .into_iter()
                    .filter(|name| fields.contains_key(name.as_str().unwrap_or_default()))
                    .collect(),
                None => fields.keys().map(|name| json!(name)).collect::<Vec<_>>(),
            };
            schema["required"] = json!(required);
            schema["additionalProperties"] = json!(false);
            for (name, value) in fields {
                widen(&mut schema["properties"][name], value, name);
            }
        }
        _ => {}
    }
}
