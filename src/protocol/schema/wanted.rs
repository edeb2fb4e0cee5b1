//! A value that is looked for in an index.
use super::document::{Document, Raw, same};
use super::validate::{check_value, tell};
use super::{Field, FieldType};
use crate::json;

/// A field and one of its values.
#[derive(Debug)]
pub struct Wanted {
    field: String,
    value: Raw,
    /// As the keys of the index have it.
    pub written: String,
}

impl Wanted {
    /// From a value as a person writes it: texts as they are, everything else as JSON.
    ///
    /// # Errors
    /// Why the field can't have this value.
    pub fn new(field: &Field, text: &str) -> Result<Self, String> {
        let value = match field.kind {
            FieldType::String { .. } | FieldType::Enum(_) | FieldType::Timestamp => Raw::text(text),
            _ => Raw(text.into()),
        };
        let no_value = || format!("`{text}` is no value of `{}`", field.name);
        json::value(&value.0).map_err(|_| no_value())?;
        let found = check_value(&field.name, &field.kind, &value.0);
        if !found.is_empty() {
            return Err(tell(&found));
        }
        Ok(Self {
            written: field.written(&value.0).ok_or_else(no_value)?,
            field: field.name.clone(),
            value,
        })
    }

    /// Whether a document has the value. An entry of the index may be older than its entity.
    pub fn is_in(&self, document: &[u8]) -> bool {
        Document::parse(document).is_ok_and(|document| {
            document
                .field(&self.field)
                .is_some_and(|value| same(value, &self.value.0))
        })
    }
}
