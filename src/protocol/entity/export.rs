//! The lines of an export, which an import reads: `{"key": ..., "expires": "...", "document": {...}}`.
use serde_json::Value;

use crate::reinstate::{Extras, Saved, SavedTimer, Stage};
use crate::timer::{Schedule, Timer};
use crate::units::instant_text;
use crate::units::parse_instant;
use serde::{Deserialize, Serialize};

/// The key, the time at which the entity ends by itself (only if it does; ms since 1970), and the document as it was put, without
/// line breaks between its parts.
pub fn export_line(key: &str, expires_ms: Option<u64>, document: &[u8]) -> Vec<u8> {
    let key = Value::from(key).to_string();
    let expires = expires_ms.map_or_else(String::new, |ms| format!(r#","expires":"{}""#, instant_text(ms)));
    let document = if document.contains(&b'\n') || document.contains(&b'\r') {
        compact(document)
    } else {
        document.to_vec()
    };
    [
        br#"{"key":"#.as_slice(),
        key.as_bytes(),
        expires.as_bytes(),
        br#","document":"#,
        &document,
        b"}\n",
    ]
    .concat()
}

/// The member `saved` of a line. An import puts such an entity back, and runs no action for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Origin {
    version: u64,
    updated: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    timers: Vec<ExportedTimer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportedTimer {
    name: String,
    schedule: Schedule,
    action: String,
    /// JSON text, so that its numbers stay exact.
    data: String,
    stage: Stage,
    declared: bool,
}

/// The state that a member `saved` describes, without the parts that other members have.
pub fn parse_origin(json: &str) -> Result<Saved, String> {
    let invalid = |why| {
        format!("`saved` is not as an export wrote it: {why}; pass --ignore saved to import the record as a new fact")
    };
    let origin: Origin = serde_json::from_str(json).map_err(|error| invalid(error.to_string()))?;
    let timers = origin.timers.into_iter().map(|timer| SavedTimer {
        timer: Timer::new(&timer.name, timer.schedule).sending(&timer.action, timer.data),
        stage: timer.stage,
        is_declared: timer.declared,
    });
    let (updated_ms, extras) = (
        parse_instant(&origin.updated).map_err(invalid)?,
        Extras {
            timers: timers.collect(),
            confirmed: Vec::new(),
        },
    );
    Ok(Saved {
        version: origin.version,
        updated_ms,
        extras,
        ..Saved::default()
    })
}

/// Adds the members `confirmed` and `saved` to the line of this version.
pub fn add_extras(line: &mut Vec<u8>, (version, updated_ms): (u64, u64), extras: &Extras) {
    line.truncate(line.len() - b"}\n".len());
    if !extras.confirmed.is_empty() {
        line.extend(format!(r#","confirmed":{}"#, Value::from_iter(extras.confirmed.iter().cloned())).bytes());
    }
    let timers = extras.timers.iter().map(
        |SavedTimer {
             timer,
             stage,
             is_declared,
         }| ExportedTimer {
            name: timer.name.clone(),
            schedule: timer.schedule.clone(),
            action: timer.action.clone(),
            data: String::from_utf8_lossy(&timer.data).into_owned(),
            stage: *stage,
            declared: *is_declared,
        },
    );
    let origin = Origin {
        version,
        updated: instant_text(updated_ms),
        timers: timers.collect(),
    };
    line.extend(format!(",\"saved\":{}}}\n", serde_json::json!(origin)).bytes());
}

/// JSON text without any white space between its parts; every string and number stays spelt as it was.
pub fn compact(json: &[u8]) -> Vec<u8> {
    let (mut in_string, mut escaped) = (false, false);
    let mut out = Vec::with_capacity(json.len());
    for &byte in json {
        if in_string {
            in_string = escaped || byte != b'"';
            escaped = !escaped && byte == b'\\';
        } else if byte.is_ascii_whitespace() {
            continue;
        } else {
            in_string = byte == b'"';
        }
        out.push(byte);
    }
    out
}
