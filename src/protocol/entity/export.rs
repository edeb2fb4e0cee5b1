//! The lines of an export, which an import reads: `{"key": ..., "expires": "...", "document": {...}}`.
use serde_json::Value;

use crate::units::instant_text;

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
