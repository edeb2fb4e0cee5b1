//! `http.txt`: the status, headers and JSON members of the answer to each line of `requests.txt`, and the operations that
//! the OpenAPI document describes.
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;

use super::node::Node;
use super::release::output;

pub fn facts(node: &Node, requests: &[String]) -> Vec<String> {
    let created = output(&mut node.shell("isxctl token create --http --role admin --ttl 1h"));
    let created: Value = serde_json::from_slice(&created).expect("JSON");
    let token = created["line"].as_str().expect("a token");
    let mut facts = BTreeSet::new();
    for (request, number) in requests.iter().zip(1..) {
        let parts: Vec<&str> = request.split(" | ").collect();
        let (head, body) = send(node, token, &parts);
        let name = format!("{number:02} {}", parts[0]);
        facts.insert(format!("{name} status {}", head.split(' ').nth(1).expect("a status")));
        for (header, value) in head.lines().filter_map(|line| line.split_once(": ")) {
            match header {
                "date" | "connection" | "content-length" => false,
                "content-type" | "etag" => facts.insert(format!("{name} header {header}: {value}")),
                _ => facts.insert(format!("{name} header {header}")),
            };
        }
        match body.parse::<Value>() {
            Ok(document) if parts[0].ends_with("/openapi.json") => operations(&document, &mut facts),
            Ok(value) if !parts[0].contains("/console") => members(&value, &format!("{name} body"), &mut facts),
            _ => {}
        }
    }
    facts.into_iter().collect()
}

/// Returns the answer's head and body. With HTTP/1.0 the body is not chunked and ends with the connection.
fn send(node: &Node, token: &str, parts: &[&str]) -> (String, String) {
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

/// All services have the same operations, so one stands for all.
fn operations(document: &Value, facts: &mut BTreeSet<String>) {
    let paths = document["paths"].as_object().expect("paths");
    for (path, methods) in paths.iter().filter(|(path, _)| path.starts_with("/v1/campaign")) {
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
