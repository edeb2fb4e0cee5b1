//! The schemas of runs, their journals, and a worker's turns.
use serde_json::{Value, json};

use super::bodies::{any_object, entity_name, object, scalars};
use super::reference;

/// By name.
pub(super) fn all() -> Value {
    let [text, maybe, integer, boolean, _] = scalars();
    let objects = json!({"type": "array", "items": any_object()});
    let flag = json!({"type": ["boolean", "null"]});
    let one_of = |words: &[&str]| json!({"type": "string", "enum": words});
    let turn = json!({
        "entity": entity_name(), "after": cursor(), "entries": objects, "waiting": text,
        "then": one_of(&["continue", "suspend", "complete", "fail", "cancelled", "restart", "park"]),
        "until": {"type": "integer", "minimum": 0}, "result": {}, "error": text, "input": {}, "signals": objects,
        "fields": any_object(), "untaken": {"type": "object", "additionalProperties": {"type": "integer", "minimum": 0}},
    });
    let receipt = json!({"state": one_of(&["stale", "leased", "suspended", "closed"]), "events": reference("Journal")});
    json!({
        "Signal": {},
        "Signalled": object(&json!({"started": boolean}), &["started"]),
        "CancelRun": object(&json!({"reason": maybe, "force": flag, "children": flag}), &["reason", "force", "children"]),
        "RetryRun": object(&json!({}), &[]),
        "RunRetried": object(&json!({"retried": boolean}), &["retried"]),
        "RunCancelled": object(&json!({"accepted": boolean, "repeated": boolean}), &["accepted", "repeated"]),
        "Journal": object(&json!({
            "from": integer, "after": cursor(), "cursor": cursor(), "more": boolean, "awake": boolean, "now": integer,
            "entries": objects,
        }), &[]),
        "Turn": object(&turn, &["entries", "waiting", "until", "result", "error", "input", "signals", "fields", "untaken"]),
        "TurnReceipt": {"anyOf": [object(&receipt, &["events"]), object(&json!({"problem": reference("Problem")}), &[])]},
        "SkipTime": object(&json!({"seconds": {"type": "number", "minimum": 0}}), &[]),
        "Skipped": object(&json!({"secondsLeft": {"type": "number"}, "busy": maybe}), &[]),
    })
}

/// Names the first entries of a journal.
pub(super) fn cursor() -> Value {
    json!({"type": "string", "pattern": r"^\+?[0-9]+\.\+?[0-9a-fA-F]+$"})
}
