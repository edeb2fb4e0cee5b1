//! The columns of an index, and the entries that a document has in it.
//!
//! Encoded values sort as their JSON values do. No encoding of a column is a prefix of another, so columns can be concatenated.
//!
//! | index | value of an entry |
//! |---|---|
//! | `index = true` | the encoded field, or each distinct item of a list; a missing field has the lowest value |
//! | the same on a timestamp | two entries: the text as written, which level 1 clients look up, and the instant |
//! | `[index.NAME]` | each column, followed by `!,`; a missing field sorts below all values |
use std::collections::BTreeSet;
use std::fmt;

use super::document::{self, Document};
use super::index::{self, VALUE_BYTES_MAX};
use super::{Field, FieldType};
use crate::path::{Path, descend};
use crate::predicate;
use crate::released::ApplyLevel;

/// Most fields of an index or a sort order.
pub const COLUMNS_MAX: usize = 4;
/// Most items of an indexed list.
pub const INDEXED_ITEMS_MAX: usize = 1_000;
/// Texts are ordered by this many bytes of their encoding.
pub const SORTED_BYTES_MAX: usize = 512;
/// The only entry value of a document that predates the index and whose list is too long for it.
pub(crate) const OVERFLOW: &str = "~o";
/// Starts an instant. No encoded text starts with it.
pub(crate) const INSTANT: &str = "~t";

/// One field of an index or a sort order.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Column {
    /// Where the value is in a document.
    pub path: Path,
    /// Whether large values come first.
    pub descending: bool,
    /// The declared type at `path`.
    pub kind: FieldType,
    /// The entry holds this field in its document, and not in its key. [`Field::columns`] leaves it out.
    pub(crate) is_included: bool,
}

impl Column {
    /// Parses `PATH` or `-PATH`, and looks up its type.
    pub(crate) fn parse(text: &str, schema: &super::Schema) -> Result<Self, String> {
        let name = text.strip_prefix('-').unwrap_or(text);
        let path: Path = name.parse()?;
        let Some(kind) = schema.type_at(&path).cloned() else {
            return Err(format!("{} has no field `{name}`", schema.service));
        };
        Ok(Self {
            path,
            descending: name != text,
            kind,
            is_included: false,
        })
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self.kind, FieldType::List { .. })
    }

    pub(crate) fn value<'d>(&self, document: &'d Document<'_>) -> Option<&'d str> {
        let (name, rest) = self.path.root();
        descend(document.field(name)?, rest)
    }

    /// Encodes a value, or an item of a list, as part of a compound key.
    pub(crate) fn part(&self, json: Option<&str>) -> String {
        let kind = self.kind.item();
        let invert = |c: char| c.to_digit(16).and_then(|digit| char::from_digit(15 - digit, 16));
        let part = match (json.and_then(|json| encode(kind, json)), self.descending) {
            (None, false) => "!#".to_owned(),
            (None, true) => "~z".to_owned(),
            (Some(value), false) => value,
            (Some(value), true) => match kind {
                FieldType::Integer { .. } | FieldType::Number { .. } | FieldType::Timestamp => {
                    value.chars().map(|c| invert(c).unwrap_or(c)).collect()
                }
                // The final letter puts a text after those that it is a prefix of.
                _ => data_encoding::HEXLOWER.encode(&value.bytes().map(|byte| !byte).collect::<Vec<u8>>()) + "z",
            },
        };
        part + "!,"
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.descending { "-" } else { "" }, self.path)
    }
}

impl FieldType {
    /// The type of a list's items, or else this type.
    pub(crate) fn item(&self) -> &FieldType {
        match self {
            FieldType::List { items, .. } => items,
            other => other,
        }
    }

    /// Whether values of this type have an order.
    pub fn is_scalar(&self) -> bool {
        use FieldType::{Index, Json, List, Map, Object};
        !matches!(self, List { .. } | Map { .. } | Json | Object(_) | Index(_))
    }

    /// Equal for two types exactly if they give every document the same index entries.
    pub fn encoding(&self) -> String {
        match self {
            FieldType::Enum(_) => "string".to_owned(),
            FieldType::List { items, .. } => format!("list of {}", items.encoding()),
            FieldType::Index(columns) => {
                let describe = |column: &Column| match column.is_included {
                    true => format!("{column} (included)"),
                    false => format!("{column} ({})", column.kind.encoding()),
                };
                columns.iter().map(describe).collect::<Vec<String>>().join(", ")
            }
            other => other.name().to_owned(),
        }
    }
}

impl Field {
    /// The columns of this field's index.
    pub fn columns(&self) -> Vec<Column> {
        if let FieldType::Index(columns) = &self.kind {
            return columns.iter().filter(|column| !column.is_included).cloned().collect();
        }
        vec![Column {
            path: Path::field(&self.name),
            descending: false,
            kind: self.kind.clone(),
            is_included: false,
        }]
    }

    /// The values of a document's entries in this field's index.
    pub fn entry_values(&self, document: &Document<'_>) -> BTreeSet<String> {
        self.entry_values_at(document, ApplyLevel::CURRENT)
    }

    /// The same by the rules of `level`.
    pub fn entry_values_at(&self, document: &Document<'_>, level: ApplyLevel) -> BTreeSet<String> {
        let values = match &self.kind {
            FieldType::Index(columns) => compound_values(columns, document),
            FieldType::List { items, .. } => list_items(document.field(&self.name))
                .map(|list| list.iter().filter_map(|item| encode(items, item)).collect()),
            kind => {
                let encoded = document.field(&self.name).and_then(|json| encode(kind, json));
                let other = match encoded {
                    None if level.indexes_missing_fields() => Some(missing(kind).to_owned()),
                    instant => instant.filter(|_| *kind == FieldType::Timestamp && level.indexes_instants()),
                };
                return self.indexed(document).into_iter().chain(other).collect();
            }
        };
        let values: Vec<String> = values.unwrap_or_else(|| vec![OVERFLOW.to_owned()]);
        values.iter().map(|value| stored(value).to_owned()).collect()
    }
}

/// The value of a missing field in the index over that field. An empty text shares it.
pub(crate) fn missing(kind: &FieldType) -> &'static str {
    if *kind == FieldType::Timestamp { INSTANT } else { "" }
}

fn compound_values(columns: &[Column], document: &Document<'_>) -> Option<Vec<String>> {
    let mut values = vec![String::new()];
    for column in columns.iter().filter(|column| !column.is_included) {
        let json = column.value(document);
        let parts: Vec<String> = if column.is_list() {
            let items = list_items(json)?.into_iter();
            items.map(|item| column.part(Some(item))).collect()
        } else {
            vec![column.part(json)]
        };
        values = values
            .iter()
            .flat_map(|value| parts.iter().map(move |part| format!("{value}{part}")))
            .collect();
    }
    Some(values)
}

/// Returns `None` if the list is too long for an index.
pub(super) fn list_items(json: Option<&str>) -> Option<Vec<&str>> {
    let items = json.and_then(|json| document::items(json).ok()).unwrap_or_default();
    (items.len() <= INDEXED_ITEMS_MAX).then_some(items)
}

/// Encodes a scalar. Returns `None` for a value of another type.
pub(crate) fn encode(kind: &FieldType, json: &str) -> Option<String> {
    match kind {
        FieldType::String { .. } | FieldType::Enum(_) => Some(index::escaped(&document::text(json)?, SORTED_BYTES_MAX)),
        FieldType::Timestamp => encode_instant(&document::text(json)?),
        _ => index::written(kind, json),
    }
}

fn encode_instant(text: &str) -> Option<String> {
    // The years 0 to 9999 are within 2^68 ns of 1970.
    Some(format!("{INSTANT}{:018x}", predicate::instant(text)? + (1 << 68)))
}

/// The part of an encoded value that fits the key of an entry. It never ends inside an escape.
pub(crate) fn stored(value: &str) -> &str {
    let value = &value[..value.floor_char_boundary(VALUE_BYTES_MAX)];
    value.strip_suffix(['!', '~']).unwrap_or(value)
}

/// The entry that accompanies this one, if this one holds a timestamp as written.
pub fn instant_entry_of(entry: &str) -> Option<String> {
    let (value, entity) = entry.split_once(' ')?;
    Some(index::entry_key(&encode_instant(&value.replace("!P", " "))?, entity))
}
