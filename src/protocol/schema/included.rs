//! The document of an index entry, with the fields that its index includes: `{"version":7,"updatedMs":9,"fields":{"name":"Spring"}}`.
#![allow(missing_docs, reason = "many items are public only for isx's other crates")]
use bytes::Bytes;

use super::{Document, Field, FieldType};

/// An entry holds no fields if they are larger than this, and a query then reads its entity. Unit: bytes.
pub const INCLUDED_BYTES_MAX: usize = 1_024;

impl Field {
    /// The top-level fields that this index's entries hold, sorted. It is empty for an index without `include`.
    pub fn included(&self) -> impl Iterator<Item = &str> {
        let columns = match &self.kind {
            FieldType::Index(columns) => &columns[..],
            _ => &[],
        };
        columns
            .iter()
            .filter(|column| column.is_included)
            .map(|column| column.path.root().0)
    }

    /// The document's fields as its entries in this index hold them.
    pub fn entry_fields(&self, document: &Document<'_>) -> Option<Bytes> {
        self.included().next()?;
        let part = project(self.included(), document);
        (part.encoded_len() <= INCLUDED_BYTES_MAX).then(|| part.encode())
    }
}

pub(crate) fn project<'n, 'd>(names: impl Iterator<Item = &'n str>, document: &'d Document<'_>) -> Document<'d> {
    let mut part = Document::empty();
    for name in names {
        if let Some(value) = document.field(name) {
            part.set(name, value);
        }
    }
    part
}

/// What an entry holds of its entity.
pub struct Included<'e> {
    pub version: u64,
    pub updated_ms: u64,
    pub fields: &'e [u8],
}

/// The version and the time are the entity's. An entry without fields holds only the version.
pub fn encode_entry((version, updated_ms): (u64, u64), fields: Option<&[u8]>) -> Bytes {
    match fields {
        None => format!("{VERSION}{version}}}").into(),
        Some(fields) => {
            let start = format!("{VERSION}{version}{UPDATED}{updated_ms}{FIELDS}");
            [start.as_bytes(), fields, b"}"].concat().into()
        }
    }
}

/// Returns `None` if the entry holds no fields.
pub fn decode_entry(entry: &[u8]) -> Option<Included<'_>> {
    let rest = str::from_utf8(entry).ok()?.strip_suffix('}')?;
    let (version, rest) = split_number(rest.strip_prefix(VERSION)?)?;
    let (updated_ms, rest) = split_number(rest.strip_prefix(UPDATED)?)?;
    let fields = rest.strip_prefix(FIELDS)?.as_bytes();
    Some(Included {
        version,
        updated_ms,
        fields,
    })
}

fn split_number(text: &str) -> Option<(u64, &str)> {
    let (number, rest) = text.split_at(text.find(',')?);
    Some((number.parse().ok()?, rest))
}

const VERSION: &str = r#"{"version":"#;
const UPDATED: &str = r#","updatedMs":"#;
const FIELDS: &str = r#","fields":"#;
