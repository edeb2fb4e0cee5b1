//! Schemas of the bodies of jobs and counts.
use serde_json::{Value, json};

use super::bodies::{any_object, object, scalars};
use super::{commit, reference};

pub(super) fn all() -> Value {
    let [text, maybe, integer, boolean, time] = scalars();
    let list = |items: &Value| json!({"type": "array", "items": items});
    let described = |kind: &str, description: &str| json!({"type": kind, "description": description});
    let conditions = json!({"type": "array", "items": text, "description": "Such as `status = paused`; all must hold"});
    let skipped = list(&object(&json!({"entity": text, "state": text, "detail": text}), &[]));
    let counts =
        json!({"type": "object", "additionalProperties": integer, "description": "The matching entities by outcome"});
    let new = json!({
        "service": text, "prefix": text, "where": conditions,
        "all": described("boolean", "Selects every entity of the service"),
        "commit": commit::schema(&any_object(), &any_object()),
        "undo": described("string", "The id of the job to undo, in place of a selection and a commit"),
        "rate": {"type": "integer", "minimum": 1, "maximum": u32::MAX, "description": "Entities per second"},
        "dryRun": boolean,
    });
    json!({
        "Selection": object(&json!({"service": text, "prefix": text, "where": conditions}), &["prefix", "where"]),
        "Counted": object(&json!({"count": integer, "scanned": integer}), &[]),
        "NewJob": object(&new, &["service", "prefix", "where", "all", "commit", "undo", "rate", "dryRun"]),
        "JobPlan": object(&json!({
            "scanned": integer, "matched": integer, "changed": integer, "skipped": integer, "counts": counts, "items": skipped,
        }), &[]),
        "Job": object(&json!({
            "id": text, "kind": text, "object": text, "state": text, "by": text, "started": time, "ended": maybe,
            "rate": integer, "detail": text,
            "scanned": integer, "matched": integer, "changed": integer, "skipped": integer, "counts": counts,
        }), &[]),
        "Jobs": object(&json!({"items": list(&reference("Job"))}), &[]),
        "SkippedByJob": object(&json!({"items": skipped, "skip": {"type": ["integer", "null"]}}), &[]),
        "JobAction": object(&json!({}), &[]),
    })
}
