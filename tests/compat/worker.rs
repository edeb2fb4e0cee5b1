//! `worker.txt`: the answer to each line of `exchanges.txt`, in which a worker handles messages that the release has stored.
use std::time::{Duration, Instant};

use serde_json::Value;

use super::data::leaves;
use super::http::{admin_token, send, status_and_headers};
use super::node::Node;

/// Members whose text is a time, a new id or advice. Only its presence is pinned.
const UNSTABLE: [&str; 9] = [
    "id",
    "request",
    "requestId",
    "committed",
    "queuedAt",
    "due",
    "next",
    "detail",
    "title",
];

pub fn facts(node: &Node, exchanges: &[String]) -> Vec<String> {
    let (token, mut facts, mut task) = (admin_token(node), Vec::new(), Value::Null);
    for (line, number) in exchanges.iter().zip(1..) {
        let (awaits_task, line) = line
            .strip_prefix("await ")
            .map_or((false, &**line), |rest| (true, rest));
        let request = fill_in(line, &task);
        let parts: Vec<&str> = request.split(" | ").collect();
        let deadline = Instant::now() + Duration::from_secs(60);
        let (head, answer) = loop {
            let (head, body) = send(node, &token, &parts);
            let answer: Value = body.parse().expect(line);
            // The protocol lets a pull end early without tasks.
            if !awaits_task || answer["tasks"] != Value::Array(Vec::new()) {
                break (head, answer);
            }
            assert!(Instant::now() < deadline, "no task for {line}");
        };
        let name = format!("{number:02} {}", parts[0]);
        facts.extend(status_and_headers(&name, &head));
        leaves(&answer, &format!("{name} body"), &mut facts);
        if awaits_task {
            task = answer["tasks"][0].clone();
        }
    }
    facts.into_iter().map(without_unstable_value).collect()
}

/// Replaces `$entity`, `$version` and `$id` with those of the task, and `$0`, `$1` with the id and attempt of its messages.
fn fill_in(line: &str, task: &Value) -> String {
    let mut line = line.replace("$entity", &task["entity"].to_string());
    line = line.replace("$version", &task["version"].to_string());
    line = line.replace("$id", &task["messages"][0]["id"].to_string());
    for (at, message) in task["messages"].as_array().into_iter().flatten().enumerate() {
        let members = format!(r#""id":{},"attempt":{}"#, message["id"], message["attempt"]);
        line = line.replace(&format!("${at}"), &members);
    }
    line
}

fn without_unstable_value(fact: String) -> String {
    match fact.split_once(" = \"") {
        Some((path, _)) if UNSTABLE.iter().any(|member| path.ends_with(&format!("/{member}"))) => {
            format!("{path} is a string")
        }
        _ => fact,
    }
}
