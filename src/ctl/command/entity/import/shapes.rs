//! Keeps the shapes of a service's entities in memory, so that one scan replaces many reads by key.
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroU64;
use std::sync::Arc;

use super::affected::has_default;
use isx_protocol::schema::{Document, Schema};

/// For all services together. With this many entries, the table takes 26 MB.
const ENTITIES_MAX: usize = 900_000;
/// For all services together. Entities that use their field names as data share no shapes.
const SHAPE_BYTES_MAX: usize = 8 << 20;
/// The memory that a shape takes besides its document.
const SHAPE_OVERHEAD: usize = 80;
/// Placeholders for values. They hold a Unicode noncharacter, so that no default equals them.
const TEXT: &str = r#""\uFDD0""#;
const NOT_TEXT: &str = r#"["\uFDD0"]"#;

/// What the warnings need to know of a stored entity.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Shape {
    /// The fields, with placeholders for all values but nulls, objects and defaults.
    pub(super) document: Vec<u8>,
    pub(super) expires: bool,
}

struct Entry {
    shape: Arc<Shape>,
    parent: Option<NonZeroU64>,
}

/// Keys are kept as hashes. A collision, at most once in 40 million imports, can only make a warning wrong.
pub(super) struct Shapes {
    hasher: RandomState,
    entries: HashMap<NonZeroU64, Entry>,
    distinct: HashSet<Arc<Shape>>,
    entities_max: usize,
    bytes_left: usize,
}

impl Shapes {
    /// Takes an equal share of the memory for `services` services.
    pub(super) fn new(services: usize) -> Self {
        Self {
            hasher: RandomState::new(),
            entries: HashMap::new(),
            distinct: HashSet::new(),
            entities_max: ENTITIES_MAX / services,
            bytes_left: SHAPE_BYTES_MAX / services,
        }
    }

    /// Returns false if there is no room for the entity.
    pub(super) fn insert(&mut self, key: &str, parent: Option<&str>, shape: Shape) -> bool {
        if self.entries.len() == self.entities_max {
            return false;
        }
        let shape = match self.distinct.get(&shape) {
            Some(known) => known.clone(),
            None => {
                let Some(left) = self.bytes_left.checked_sub(shape.document.capacity() + SHAPE_OVERHEAD) else {
                    return false;
                };
                let shape = Arc::new(shape);
                self.bytes_left = left;
                self.distinct.insert(shape.clone());
                shape
            }
        };
        let parent = parent.map(|parent| self.hash(parent));
        self.entries.insert(self.hash(key), Entry { shape, parent });
        true
    }

    /// The entity's shape, and whether it has a parent other than `parent`.
    pub(super) fn get(&self, key: &str, parent: &str) -> Option<(&Shape, bool)> {
        let entry = self.entries.get(&self.hash(key))?;
        Some((&entry.shape, entry.parent.is_some_and(|old| old != self.hash(parent))))
    }

    fn hash(&self, key: &str) -> NonZeroU64 {
        NonZeroU64::new(self.hasher.hash_one(key)).unwrap_or(NonZeroU64::MIN)
    }
}

impl Shape {
    pub(super) fn of(document: &Document<'_>, expires: bool, schema: &Schema) -> Self {
        let mut out = Vec::new();
        write_fields(document, Some(schema), &mut out);
        Self { document: out, expires }
    }
}

/// `schema` is `None` for a nested object, because only top-level fields have defaults.
fn write_fields(object: &Document<'_>, schema: Option<&Schema>, out: &mut Vec<u8>) {
    out.push(b'{');
    for (index, (name, value)) in object.fields().enumerate() {
        out.extend_from_slice(if index == 0 { b"" } else { b"," });
        // Writing a string to memory cannot fail.
        let _ = serde_json::to_writer(&mut *out, name);
        out.push(b':');
        if value == "null" || schema.is_some_and(|schema| has_default(schema, name, value)) {
            out.extend_from_slice(value.as_bytes());
        } else if let Some(Ok(inner)) = value.starts_with('{').then(|| Document::parse(value.as_bytes())) {
            write_fields(&inner, None, out);
        } else {
            out.extend_from_slice(if value.starts_with('"') { TEXT } else { NOT_TEXT }.as_bytes());
        }
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::super::affected::{removed, retyped};
    use super::*;

    fn schema() -> Schema {
        let text = "service = 's'\n[fields]\na = { type = 'string', default = '' }\nb = { type = 'json', default = {} }\nn = { type = 'number', default = 0.0 }";
        Schema::parse(text).unwrap()
    }

    fn shape(document: &str) -> Shape {
        Shape::of(&Document::parse(document.as_bytes()).unwrap(), false, &schema())
    }

    #[test]
    fn a_shape_gives_the_warnings_of_its_document() {
        let values = r#"null "" "x" 0 true [] {} {"c":null} {"c":1} {"c":"x","d\"":{"e":[1]}}"#;
        let mut documents = vec!["{}".to_owned()];
        for value in values.split(' ') {
            documents.extend(["a", "b", "n", "z"].map(|name| format!(r#"{{"{name}":{value}}}"#)));
            documents.push(format!(r#"{{"a":{value},"b":{value},"z":{value}}}"#));
        }
        let schema = schema();
        for old in &documents {
            let shape = shape(old);
            for new in &documents {
                let losses = |old| {
                    (
                        removed(old, new.as_bytes(), false, Some(&schema)),
                        retyped(old, new.as_bytes()),
                    )
                };
                assert_eq!(losses(&shape.document), losses(old.as_bytes()), "{old} to {new}");
            }
        }
    }

    #[test]
    fn entities_share_shapes_until_the_memory_is_used() {
        let mut alike = Shapes::new(1000);
        let count = (0..).take_while(|n| alike.insert(&format!("k{n}"), Some("p"), shape(&format!(r#"{{"z":{n}}}"#))));
        assert_eq!((count.count(), alike.distinct.len()), (900, 1));
        let has_other_parent = |key, parent| alike.get(key, parent).map(|(_, is_other)| is_other);
        assert_eq!(has_other_parent("k899", "p"), Some(false));
        assert_eq!(has_other_parent("k899", "q"), Some(true));
        assert_eq!(has_other_parent("k900", "p"), None);

        let mut unlike = Shapes::new(1000);
        let count = (0..).take_while(|n| unlike.insert(&format!("k{n}"), None, shape(&format!(r#"{{"z{n}":1}}"#))));
        assert!((1..=SHAPE_BYTES_MAX / 1000 / SHAPE_OVERHEAD).contains(&count.count()));
    }
}
