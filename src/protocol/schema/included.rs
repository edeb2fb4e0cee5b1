//! The document of an index entry, with the fields that its index includes: `{"version":7,"fields":{"name":"Spring"}}`.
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
    #[doc(hidden)]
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

/// `version` is the entity's.
pub fn encode_entry(version: u64, fields: Option<&[u8]>) -> Bytes {
    let (name, fields) = fields.map_or(("", &[][..]), |fields| (FIELDS, fields));
    let version = version.to_string();
    [VERSION.as_bytes(), version.as_bytes(), name.as_bytes(), fields, b"}"]
        .concat()
        .into()
}

/// The entity's version and fields, if the entry holds any.
pub fn decode_entry(entry: &[u8]) -> Option<(u64, &[u8])> {
    let rest = str::from_utf8(entry).ok()?.strip_prefix(VERSION)?.strip_suffix('}')?;
    let (version, rest) = rest.split_at(rest.find(',')?);
    Some((version.parse().ok()?, rest.strip_prefix(FIELDS)?.as_bytes()))
}

const VERSION: &str = r#"{"version":"#;
const FIELDS: &str = r#","fields":"#;
