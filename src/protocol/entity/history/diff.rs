//! Compares two documents field by field.
use std::collections::BTreeMap;

use crate::path::Path;
use crate::schema::document::{Document, same};

/// A field whose value differs between two documents. The values are JSON, spelt as they were written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldChange {
    /// The field, or a member of a nested object.
    pub path: Path,
    /// `None` if it was added.
    pub old: Option<String>,
    /// `None` if it was removed.
    pub new: Option<String>,
}

/// The differences between two documents. A missing document counts as empty, and a list as one value.
pub fn diff(old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<FieldChange> {
    let [old, new] = [old, new].map(|json| json.and_then(|json| Document::parse(json).ok()));
    let [old, new] = [old, new].map(|document| document.unwrap_or_else(Document::empty));
    let mut changes = Vec::new();
    compare(None, &old, &new, &mut changes);
    changes
}

fn compare(parent: Option<&Path>, old: &Document<'_>, new: &Document<'_>, changes: &mut Vec<FieldChange>) {
    // `Document::field` searches linearly, and an object can have many thousands of members.
    let [old_values, new_values] = [old, new].map(|document| BTreeMap::from_iter(document.fields()));
    let removed = old.fields().filter(|(name, _)| !new_values.contains_key(name));
    for (name, _) in new.fields().chain(removed) {
        let values = [&old_values, &new_values].map(|values| values.get(name).copied());
        if matches!(values, [Some(old), Some(new)] if same(old, new)) {
            continue;
        }
        let path = parent.map_or_else(|| Path::field(name), |parent| parent.clone().member(name));
        let objects = values.map(|value| Document::parse(value.filter(|json| json.starts_with('{'))?.as_bytes()).ok());
        if let [Some(old), Some(new)] = objects {
            compare(Some(&path), &old, &new, changes);
        } else {
            let [old, new] = values.map(|value| value.map(str::to_owned));
            changes.push(FieldChange { path, old, new });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_members_are_compared_and_numbers_keep_their_spelling() {
        let old = br#"{"a": 1.10, "same": [1], "o": {"x": 1, "y.z": 2}, "gone": null}"#;
        let new = br#"{"a": 12345678901234567890, "same": [ 1 ], "o": {"y.z": 3, "x": 1}, "added": {}}"#;
        let line = |change: FieldChange| format!("{} {:?} {:?}", change.path, change.old, change.new);
        let lines = Vec::from_iter(diff(Some(old), Some(new)).into_iter().map(line));
        let expected = [
            r#"a Some("1.10") Some("12345678901234567890")"#,
            r#"o["y.z"] Some("2") Some("3")"#,
            r#"added None Some("{}")"#,
            r#"gone Some("null") None"#,
        ];
        assert_eq!(lines, expected);
        assert_eq!(diff(None, Some(new)).len(), 4);
    }
}
