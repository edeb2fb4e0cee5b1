//! The rules by which release be0e491 applied its log. Frozen: a converted log must always produce the same bytes.
//!
//! Replicas convert their files at different applied indexes. One replica has the result of an entry in its converted rows, while
//! another applies that entry after the conversion. Each rule that has changed since that release therefore checks [`is_active`].
//!
//! The mode is thread-local because the types and signatures on the way from an entry to a document are public and cannot change.
use std::cell::Cell;

use bytes::Bytes;
use serde_json::Value;

thread_local! {
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `body` with the legacy rules on or off. Restores the previous mode afterwards, also after a panic.
pub fn scope<T>(is_active: bool, body: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_ACTIVE.set(self.0);
        }
    }
    let _restore = Restore(IS_ACTIVE.replace(is_active));
    body()
}

/// Whether the legacy rules apply on this thread.
#[inline]
pub fn is_active() -> bool {
    IS_ACTIVE.get()
}

/// Whether `value` is above a limit that the legacy rules do not have.
#[inline]
pub fn exceeds<T: PartialOrd>(value: T, limit: T) -> bool {
    value > limit && !is_active()
}

/// A merge patch that removes white space and respells all numbers and strings.
pub(crate) fn merge_patch(document: &[u8], patch: &[u8]) -> serde_json::Result<Bytes> {
    let mut target = serde_json::from_slice(document)?;
    merge(&mut target, serde_json::from_slice(patch)?);
    serde_json::to_vec(&target).map(Bytes::from)
}

fn merge(target: &mut Value, patch: Value) {
    let Value::Object(changes) = patch else {
        *target = patch;
        return;
    };
    let mut members = match target.take() {
        Value::Object(members) => members,
        _ => serde_json::Map::new(),
    };
    for (name, value) in changes {
        if value.is_null() {
            members.shift_remove(&name);
        } else {
            merge(members.entry(name).or_insert(Value::Null), value);
        }
    }
    *target = Value::Object(members);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Schema;
    use crate::schema::bundle::SchemaText;

    #[test]
    fn a_panic_ends_the_legacy_rules() {
        assert!(std::panic::catch_unwind(|| scope(true, || assert!(!is_active()))).is_err());
        assert!(!is_active());
    }

    #[test]
    fn a_stored_schema_is_readable_although_a_new_one_is_refused() {
        let indexes = (0..65).map(|n| format!("fields.f{n} = {{ type = 'string', index = true }}"));
        let infinite = "fields.f0 = { type = 'number', default = inf }".to_owned();
        for fields in [Vec::from_iter(indexes).join("\n"), infinite] {
            let stored = SchemaText {
                service: "item".to_owned(),
                version: 1,
                revision: 1,
                text: format!("service = 'item'\nparent_relation.box.service = 'box'\n{fields}"),
            };
            assert!(Schema::parse(&stored.text).is_err());
            let schema = stored.parse().unwrap();
            assert!(schema.field("box").is_some() && schema.field("f0").is_some());
        }
    }
}
