//! The routes of each service, and those of the cluster.
use serde_json::{Map, Value, json};

use super::{bodies, reference};
use crate::http::call::{KEY_BYTES_MAX, LIMIT_S_MAX};
use crate::http::events::EVENTS;
use crate::http::{history, inbox};
use isx_protocol::history::ENTRIES_MAX;
use isx_protocol::inbox::LIST_MAX;
use isx_protocol::key::ENTITY_KEY_BYTES_MAX;
use isx_protocol::request::LIST_ITEMS_MAX;
use isx_protocol::schema::Schema;
use isx_protocol::schema::handler::Handler;

const JSON: &str = "application/json";
/// The name of a call's operation is this and its handler's name.
const CALL: &str = "call.";

/// Method, path, name, summary, and the schemas of the body and the answer. A schema that begins with a dot is the service's own.
type Route<'a> = [&'a str; 6];

#[rustfmt::skip]
const OF_SERVICE: [Route<'static>; 22] = [
    ["get", "", "list", "Lists or queries entities; with `Accept: text/event-stream` it follows their changes", "", ".page"],
    ["post", "", "post", "Creates an entity; the answer has its key", ".document", "Written"],
    ["get", "/{key}", "get", "Reads an entity; its ETag is its version", "", ".stored"],
    ["put", "/{key}", "put", "Replaces an entity, or creates it", ".document", "Written"],
    ["patch", "/{key}", "patch", "Changes fields of an entity", ".patch", "Written"],
    ["delete", "/{key}", "delete", "Deletes an entity", "", "Written"],
    ["post", "/{key}/commit", "commit", "Checks conditions, changes an entity and sends messages, atomically", ".commit", ".committed"],
    ["get", "/{key}/details", "details", "Reads an entity with its aggregates and pools", "", ".details"],
    ["get", "/{key}/children/{relation}", "children", "Lists its children", "", "Children"],
    ["get", "/{key}/ledger", "ledger", "Lists the open reservations of its pools", "", "Ledger"],
    ["get", "/{key}/requests/{id}", "request", "Shows the outcome of a write", "", "Written"],
    ["get", "/{key}/history", "history", "Shows how its latest versions were made", "", "History"],
    ["delete", "/{key}/history", "eraseHistory", "Removes its retained versions and its timeline for good", "", "Erased"],
    ["get", "/{key}/timeline", "timeline", "Lists its retained writes, messages and timers, newest first", "", "Timeline"],
    ["get", "/{key}/at/{time}", "getAt", "Reads the retained version that was current at a time", "", ".revision"],
    ["get", "/{key}/versions/{version}", "getVersion", "Reads a retained version", "", ".revision"],
    ["get", "/{key}/messages", "messages", "Shows what it sends to others and has received", "", "Messages"],
    ["post", "/{key}/messages", "send", "Sends `put`, `merge`, `delete`, or an action of the receivers' schema", "Send", "Written"],
    ["get", "/{key}/reservations", "reservations", "Lists the reservations that it has requested", "", "Reservations"],
    ["post", "/{key}/reservations", "reserve", "Asks a holder to set an amount aside", "Reserve", "Written"],
    ["post", "/{key}/reservations/{number}/confirm", "confirm", "Takes what was set aside", "Decision", "Written"],
    ["post", "/{key}/reservations/{number}/cancel", "cancel", "Gives it back", "Decision", "Written"],
];

#[rustfmt::skip]
const OF_HANDLERS: [Route<'static>; 4] = [
    ["get", "/{key}/calls/{id}", "reply", "Shows the outcome of a call", "", "Replied"],
    ["delete", "/{key}/calls/{id}", "cancelCall", "Cancels a call, unless it has an outcome", "", "Cancelled"],
    ["get", "/{key}/inbox", "inbox", "Lists the messages that wait for its handlers", "", "Inbox"],
    ["get", "/{key}/timers", "timers", "Lists its timers", "", "Timers"],
];

#[rustfmt::skip]
const OF_WORKFLOW: [Route<'static>; 6] = [
    ["post", "/{key}/run", "startRun", "Starts a run, unless the key has one", ".input", ".stored"],
    ["get", "/{key}/run", "run", "Reads a run, or waits for its end", "", ".stored"],
    ["post", "/{key}/run/signals/{name}", "signalRun", "Sends a signal to a run", "Signal", "Signalled"],
    ["post", "/{key}/run/cancel", "cancelRun", "Cancels a run, unless it has ended", "CancelRun", "RunCancelled"],
    ["post", "/{key}/run/retry", "retryRun", "Continues a failed or a parked run", "RetryRun", "RunRetried"],
    ["get", "/{key}/run/journal", "journal", "Reads a page of a run's journal", "", "Journal"],
];

#[rustfmt::skip]
const OF_CLUSTER: [Route<'static>; 13] = [
    ["post", "/v1/_time", "skipTime", "Skips time on a development cluster, and waits until it is quiet", "SkipTime", "Skipped"],
    ["post", "/v1/_work", "work", "Commits a worker's results, renews its leases, and pulls tasks", "Work", "WorkAnswer"],
    ["post", "/v1/_get", "getMany", "Reads many entities, each with its own outcome", "Keys", "Entities"],
    ["post", "/v1/_count", "count", "Counts the entities that match; it needs no index", "Selection", "Counted"],
    ["post", "/v1/_jobs", "startJob", "Starts a job that changes each matching entity once, or that undoes a job", "NewJob", "Job"],
    ["get", "/v1/_jobs", "jobs", "Lists the open jobs and the last ended ones", "", "Jobs"],
    ["get", "/v1/_jobs/{job}", "job", "Shows how far a job is", "", "Job"],
    ["get", "/v1/_jobs/{job}/skipped", "skippedByJob", "Lists the entities that a job has skipped", "", "SkippedByJob"],
    ["post", "/v1/_jobs/{job}/pause", "pauseJob", "Pauses a job after its current page", "JobAction", "Job"],
    ["post", "/v1/_jobs/{job}/resume", "resumeJob", "Resumes a job", "JobAction", "Job"],
    ["post", "/v1/_jobs/{job}/cancel", "cancelJob", "Ends a job after its current page; its changes stay", "JobAction", "Job"],
    ["post", "/v1/_batch", "batch", "Runs many commits, each with its own outcome; it is not atomic", "Batch", "Outcomes"],
    ["get", "/v1/_cluster", "cluster", "Lists the gateways, and the leader of each key range", "", "Cluster"],
];

const LIST: &str = "One page; `continue` is null on the last. With `Accept: text/event-stream`, server-sent events instead. \
                    The data of `change` is a ChangeEvent. The data of `stalled` and `error` is a StreamProblem. \
                    `resumed` ends a stall, and `error` ends the stream.";

pub(super) fn of_cluster() -> Map<String, Value> {
    let mut paths = Map::new();
    for route @ [method, path, ..] in OF_CLUSTER {
        paths.entry(path).or_insert(json!({}))[method] = operation("_cluster", route);
    }
    paths
}

pub(super) fn of(service: &str, schema: Option<&Schema>) -> Map<String, Value> {
    let mut paths = Map::new();
    let relations: Vec<_> = schema
        .iter()
        .flat_map(|schema| &schema.children)
        .map(|child| &child.field)
        .collect();
    for route @ [method, path, name, ..] in OF_SERVICE {
        let mut operation = operation(service, route);
        if name == "children" {
            if relations.is_empty() {
                continue;
            }
            let relation = parameter(
                "path",
                "relation",
                &json!({"type": "string", "enum": relations}),
                "A child relation",
            );
            operation["parameters"].as_array_mut().expect("a list").push(relation);
        }
        if ["put", "post"].contains(&name) {
            for [_, _, next, ..] in OF_SERVICE.iter().filter(|[_, path, ..]| path.matches('{').count() == 1) {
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
    let mut add = |route @ [method, path, ..]: Route<'_>| {
        paths.entry(format!("/v1/{service}{path}")).or_insert(json!({}))[method] = operation(service, route);
    };
    // Only a schema can accept calls and timers.
    if let Some(schema) = schema {
        OF_HANDLERS.into_iter().for_each(&mut add);
        if schema.workflow().is_some() {
            OF_WORKFLOW.into_iter().for_each(&mut add);
        }
        for Handler { name, .. } in schema.handlers().filter(|handler| handler.clients) {
            add([
                "post",
                &format!("/{{key}}/call/{name}"),
                &format!("{CALL}{name}"),
                "Calls a handler, and waits for its reply",
                &format!(".{name}.params"),
                &format!(".{name}.replied"),
            ]);
        }
    }
    paths
}

fn operation(service: &str, [method, path, name, summary, body, answer]: Route<'_>) -> Value {
    let content = |schema: &str| {
        let owner = if schema.starts_with('.') { service } else { "" };
        json!({"schema": reference(&format!("{owner}{schema}"))})
    };
    let mut operation = json!({
        "operationId": format!("{service}.{name}"), "summary": summary, "tags": [service],
        "parameters": parameters(method, path, name),
        "responses": responses(name, &content(answer)),
    });
    if name == "patch" {
        operation["requestBody"]["content"]["application/merge-patch+json"] = content(body);
    }
    if !body.is_empty() {
        operation["requestBody"]["content"][JSON] = content(body);
        operation["requestBody"]["required"] = json!(true);
    }
    operation
}

/// Leads to an operation on the entity whose key is in this field of the answer.
fn link(service: &str, name: &str, field: &str) -> Value {
    json!({"operationId": format!("{service}.{name}"), "parameters": {"key": format!("$response.body#/{field}")}})
}

fn responses(name: &str, content: &Value) -> Value {
    let answer = |description| json!({"description": description, "content": {JSON: content}});
    let mut all = match name {
        "get" => json!({"200": answer("The document"), "304": {"description": "It has not changed"}}),
        "post" => json!({"200": answer("A dry run"), "201": answer("It was created")}),
        "put" => json!({"200": answer("It was replaced"), "201": answer("It was created")}),
        "startRun" => json!({"200": answer("The key has a run already"), "201": answer("It was started")}),
        "startJob" => {
            json!({"200": {"description": "A dry run", "content": {JSON: {"schema": reference("JobPlan")}}}, "202": answer("It was started")})
        }
        _ => json!({"200": answer("Success")}),
    };
    match name {
        "list" => {
            // As a second media type under `content`, it would make generated clients type each page as "page or string".
            all["200"]["x-stream"][EVENTS] = json!({"schema": {"type": "string"}});
            all["200"]["description"] = json!(LIST);
        }
        "get" => {
            let time = json!({"schema": {"type": "string", "format": "date-time"}});
            let version = json!({"required": true, "schema": {"type": "integer"}});
            all["200"]["headers"] = json!({"isx-version": version, "isx-updated": time, "isx-expires": time});
        }
        _ if name == "reply" || name.starts_with(CALL) => {
            let content = json!({JSON: {"schema": reference("Queued")}});
            all["202"] = json!({"description": "The call is still queued", "content": content});
        }
        _ => {}
    }
    for class in ["4XX", "5XX"] {
        let content = json!({"application/problem+json": {"schema": reference("Problem")}});
        all[class] = json!({"description": "An error; `outcome` says what is known", "content": content});
    }
    all
}

fn parameters(method: &str, path: &str, name: &str) -> Value {
    let is_call = name.starts_with(CALL);
    let is_to_run = ["startRun", "signalRun", "cancelRun"].contains(&name);
    let is_other = ["getMany", "work", "cancelCall", "eraseHistory", "skipTime", "count"].contains(&name)
        || path.starts_with("/v1/_jobs");
    let (is_list, is_write, has_key) = (
        name == "list",
        method != "get" && !is_call && !is_to_run && !is_other,
        path.contains("{key}"),
    );
    let has_pages = ["list", "messages", "children", "ledger", "timeline"].contains(&name);
    let (text, one_of) = (
        &json!({"type": "string"}),
        |words: &[&str]| json!({"type": "string", "enum": words}),
    );
    let key = &json!({"type": "string", "minLength": 1, "maxLength": ENTITY_KEY_BYTES_MAX, "examples": ["c-1"]});
    let limit = &json!({"type": "integer", "minimum": 1, "maximum": LIST_ITEMS_MAX, "default": 100});
    let messages = &json!({"type": "integer", "minimum": 1, "maximum": LIST_MAX, "default": inbox::LIMIT});
    let entries = &json!({"type": "integer", "minimum": 1, "maximum": ENTRIES_MAX, "default": history::LIMIT});
    let own_key = &json!({"type": "string", "minLength": 1, "maxLength": KEY_BYTES_MAX});
    let etag = &json!({"type": "string", "pattern": r#"^((W/)?"[^,]*"(\s*,\s*(W/)?"[^,]*")*|\*)$"#});
    let conditions = &json!({"anyOf": [{"type": "array", "items": text}, text]});
    let timeout = &json!({"type": "integer", "minimum": 1, "maximum": LIMIT_S_MAX * 1_000});
    let deadline = &json!({"type": "number", "minimum": 0.001, "maximum": 3_650 * 86_400});
    #[rustfmt::skip]
    let all = [
        (has_key, "path", "key", key, "Percent-encoded as one segment, whatever it holds"),
        (path.contains("{number}"), "path", "number", &json!({"type": "integer", "minimum": 1}), "Of the reservation"),
        (name == "getVersion", "path", "version", &json!({"type": "integer", "minimum": 1}), "The version's number"),
        (name == "getAt", "path", "time", &json!({"type": "string", "examples": ["2h"]}), "An RFC 3339 instant, or a duration that counts back from now"),
        (["request", "reply", "cancelCall"].contains(&name), "path", "id", own_key, "The request id or Idempotency-Key of the write"),
        (name == "signalRun", "path", "name", &json!({"type": "string", "examples": ["approve"]}), "The signal's name"),
        (name == "signalRun", "query", "early", &json!({"type": "boolean"}), "Keep the signal if the run has not been started"),
        (path.contains("{job}"), "path", "job", &json!({"type": "string", "pattern": "^op-[0-9]+$", "examples": ["op-1"]}), "The job's id"),
        (name == "skippedByJob", "query", "skip", &json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}), "The `skip` of the page before"),
        (name == "journal", "query", "after", &super::workflows::cursor(), "The `cursor` of the page before"),
        (is_list, "query", "prefix", text, "Only keys that begin with this"),
        (is_list, "query", "from", text, "Only keys from this one on"),
        (is_list, "query", "to", text, "Only keys before this one"),
        (is_list, "query", "where", conditions, "PATH OP VALUE, such as `spend >= 5`; one condition or the sort needs an index"),
        (is_list, "query", "sort", text, "Fields separated by commas; a leading `-` sorts in descending order"),
        (is_list || name == "get", "query", "fields", text, "Only these fields of each document, separated by commas"),
        (is_list, "query", "indexOnly", &json!({"type": "boolean"}), "Answer from the fields that an index includes, which may lag"),
        (is_list, "query", "limit", limit, "Entities in one answer at most"),
        (name == "inbox", "query", "limit", messages, "Messages in the answer at most"),
        (name == "timeline", "query", "limit", entries, "Entries in the answer at most"),
        (name == "timeline", "query", "documents", &json!({"type": "boolean"}), "Add the old and the new document of each version"),
        (name == "timeline", "query", "diff", &json!({"type": "boolean"}), "Add the fields that each version has changed"),
        (has_pages, "query", "continue", text, "Where the answer before ended"),
        (is_list, "query", "key", text, "Streams only: follow this entity"),
        (is_list, "query", "begin", &one_of(&["now", "start"]), "Streams only: `start` begins with the latest change of every entity"),
        (is_list, "query", "document", &one_of(&["latest", "both"]), "Streams only: `latest` leaves out superseded changes; `both` brings every retained version, with `old`"),
        (is_list, "header", "Last-Event-ID", text, "Streams only: resume after this event"),
        (name == "cluster", "query", "service", text, "Only the shards of this service"),
        (is_write, "query", "dryRun", &json!({"type": "boolean"}), "Answer as the write would, and change nothing"),
        (is_write && has_key, "query", "ifVersion", &json!({"type": "integer", "minimum": 0}), "The version that the entity must have"),
        (["put", "post", "patch"].contains(&name), "query", "ttlSeconds", &bodies::ttl_seconds(), "The time to live; a PUT without it removes it"),
        (is_call, "query", "deadlineSeconds", deadline, "The call is refused if it has no outcome after this time"),
        (name == "work", "header", "Prefer", text, "`isolation`: the worker runs a task with `alone` while it runs no other"),
        (is_write || is_call || is_to_run || name == "startJob", "header", "Idempotency-Key", own_key, "Repeats with the same key take effect once"),
        (is_write, "header", "Prefer", text, "`wait=N`: wait up to N seconds for the messages of the write"),
        (is_call || name == "reply", "header", "Prefer", text, "`wait=N`: wait up to N seconds for the reply"),
        (["startRun", "run"].contains(&name), "header", "Prefer", text, "`wait=N`: wait up to N seconds for the run's end"),
        (name == "skipTime", "header", "Prefer", text, "`wait=N`: wait up to N seconds for the cluster to be quiet"),
        (is_write && has_key || name == "get", "header", "If-Match", etag, "The ETag that the entity must have"),
        (["put", "commit"].contains(&name), "header", "If-None-Match", &one_of(&["*"]), "The entity must not exist"),
        (name == "get", "header", "If-None-Match", text, "An ETag that the caller has"),
        (name != "cluster", "header", "isx-timeout-ms", timeout, "The time limit of the request"),
    ];
    let applicable = all.into_iter().filter(|&(applies, ..)| applies);
    applicable
        .map(|(_, place, name, schema, description)| parameter(place, name, schema, description))
        .collect()
}

fn parameter(place: &str, name: &str, schema: &Value, description: &str) -> Value {
    json!({"name": name, "in": place, "required": place == "path", "schema": schema, "description": description})
}
