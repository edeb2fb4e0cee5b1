//! `http.txt`: the status, headers and JSON members of the answer to each line of `requests.txt`, and the operations that
//! the OpenAPI document describes.
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;

use super::node::Node;
use super::release::output;

pub fn admin_token(node: &Node) -> String {
    let created = output(&mut node.shell("isxctl token create --http --role admin --ttl 1h"));
    let created: Value = serde_json::from_slice(&created).expect("JSON");
    created["line"].as_str().expect("a token").to_owned()
}

pub fn facts(node: &Node, requests: &[String]) -> Vec<String> {
    let token = &admin_token(node);
    let mut facts = BTreeSet::new();
    for (request, number) in requests.iter().zip(1..) {
        let parts: Vec<&str> = request.split(" | ").collect();
        let (head, body) = send(node, token, &parts);
        let name = format!("{number:02} {}", parts[0]);
        facts.extend(status_and_headers(&name, &head));
        match body.parse::<Value>() {
            Ok(document) if parts[0].ends_with("/openapi.json") => operations(&document, &mut facts),
            Ok(value) if !parts[0].contains("/console") => members(&value, &format!("{name} body"), &mut facts),
            _ => {}
        }
    }
    facts.into_iter().collect()
}

pub fn status_and_headers(name: &str, head: &str) -> Vec<String> {
    let mut facts = vec![format!("{name} status {}", head.split(' ').nth(1).expect("a status"))];
    for (header, value) in head.lines().filter_map(|line| line.split_once(": ")) {
        match header {
            "date" | "connection" | "content-length" => {}
            "content-type" | "etag" => facts.push(format!("{name} header {header}: {value}")),
            _ => facts.push(format!("{name} header {header}")),
        }
    }
    facts
}

/// Returns the answer's head and body. With HTTP/1.0 the body is not chunked and ends with the connection.
pub fn send(node: &Node, token: &str, parts: &[&str]) -> (String, String) {
    let body = parts.iter().find(|part| part.starts_with('{')).unwrap_or(&"");
    let mut request = format!(
        "{} HTTP/1.0\r\nhost: isx.internal\r\nauthorization: Bearer {token}\r\n",
        parts[0]
    );
    request.extend(
        parts[1..]
            .iter()
            .filter(|part| *part != body)
            .flat_map(|header| [header, "\r\n"]),
    );
    request += &format!("content-length: {}\r\n\r\n{body}", body.len());
    let mut stream = UnixStream::connect(node.path("http.sock")).expect("the gateway listens");
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .expect("a timeout");
    stream.write_all(request.as_bytes()).expect("sent");
    let (mut answer, mut buffer) = (Vec::new(), [0; 1 << 14]);
    loop {
        let count = stream.read(&mut buffer).expect("an answer");
        answer.extend_from_slice(&buffer[..count]);
        match String::from_utf8_lossy(&answer).split_once("\r\n\r\n") {
            Some((head, body)) if count == 0 || head.contains("text/event-stream") => {
                return (head.to_owned(), body.to_owned());
            }
            _ => assert!(count > 0, "{} has no answer", parts[0]),
        }
    }
}

fn members(value: &Value, path: &str, facts: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(all) => {
            return all
                .iter()
                .for_each(|(name, member)| members(member, &format!("{path}/{name}"), facts));
        }
        Value::Array(items) => {
            items.iter().for_each(|item| members(item, &format!("{path}/*"), facts));
            "array"
        }
        Value::String(text) if path.ends_with("/code") || path.ends_with("/outcome") => text,
        Value::String(_) => "string",
        Value::Number(_) => "number",
        Value::Bool(_) => "boolean",
        Value::Null => "null",
    };
    facts.insert(format!("{path} {kind}"));
}

/// Services differ only in their handlers, so one with handlers and one without stand for all.
fn operations(document: &Value, facts: &mut BTreeSet<String>) {
    let paths = document["paths"].as_object().expect("paths");
    let is_pinned = |path: &str| {
        ["/v1/campaign", "/v1/order", "/v1/_"]
            .iter()
            .any(|start| path.starts_with(start))
    };
    for (path, methods) in paths.iter().filter(|(path, _)| is_pinned(path)) {
        for (method, operation) in methods.as_object().expect("methods") {
            let Some(responses) = operation["responses"].as_object() else {
                continue;
            };
            let name = format!("openapi {method} {path}");
            facts.insert(format!("{name} is {}", operation["operationId"]));
            facts.extend(responses.keys().map(|status| format!("{name} answers {status}")));
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let target = parameter["$ref"]
                    .as_str()
                    .and_then(|target| document.pointer(&target[1..]));
                let parameter = target.unwrap_or(parameter);
                facts.insert(format!("{name} takes {} in {}", parameter["name"], parameter["in"]));
            }
        }
    }
}
