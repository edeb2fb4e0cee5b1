//! Reads `[index.NAME]`.
use std::collections::BTreeSet;

use super::Reader;
use crate::level;
use crate::path::Path;
use crate::schema::bundle::SchemaText;
use crate::schema::column::{COLUMNS_MAX, Column};
use crate::schema::source::{self, Value};
use crate::schema::{Field, FieldType, Schema};

pub(super) fn read(top: &mut Reader, schema: &mut Schema) {
    let indexes = top.named("index", |name, inner| {
        let columns = read_columns(&inner.texts("fields").unwrap_or_default(), schema);
        let mut columns = columns
            .inspect_err(|why| inner.problem("fields", why))
            .unwrap_or_default();
        if let Some(names) = inner.texts("include") {
            let included = read_included(&names, &columns, schema);
            columns.extend(
                included
                    .inspect_err(|why| inner.problem("include", why))
                    .unwrap_or_default(),
            );
        }
        Field {
            name,
            kind: FieldType::Index(columns),
            required: false,
            default: None,
            index: true,
        }
    });
    for index in indexes {
        match schema.fields.binary_search_by(|field| field.name.cmp(&index.name)) {
            Ok(_) => top.problem(
                &format!("index.{}", index.name),
                "a field has this name; choose another",
            ),
            Err(at) => schema.fields.insert(at, index),
        }
    }
}

fn read_columns(names: &[String], schema: &Schema) -> Result<Vec<Column>, String> {
    if !(1..=COLUMNS_MAX).contains(&names.len()) {
        return Err(format!("an index has 1 to {COLUMNS_MAX} fields"));
    }
    let mut columns: Vec<Column> = Vec::new();
    for name in names {
        let column = Column::parse(name, schema)?;
        if !column.kind.item().is_scalar() {
            return Err(format!(
                "`{name}` has the type {}, which cannot be indexed",
                column.kind.encoding()
            ));
        }
        if columns.iter().any(|other| other.path == column.path) {
            return Err(format!("`{}` is listed twice", column.path));
        }
        if column.is_list() && columns.iter().any(Column::is_list) {
            return Err(format!("`{name}` is a second list; an index can have one"));
        }
        columns.push(column);
    }
    Ok(columns)
}

/// The fields of the key are always included, because a key cannot be decoded.
fn read_included(names: &[String], key: &[Column], schema: &Schema) -> Result<Vec<Column>, String> {
    let roots = key.iter().map(|column| column.path.root().0);
    let column = |name: &str| {
        let missing = || format!("{} has no top-level field `{name}`", schema.service);
        Ok(Column {
            path: Path::field(name),
            descending: false,
            kind: schema.field(name).ok_or_else(missing)?.kind.clone(),
            is_included: true,
        })
    };
    BTreeSet::from_iter(names.iter().map(String::as_str).chain(roots))
        .into_iter()
        .map(column)
        .collect()
}

impl SchemaText {
    /// The feature level that a cluster needs for this text. It also covers syntax that leaves no trace in a [`Schema`].
    pub fn level(&self) -> u32 {
        let table = source::read(&self.text).unwrap_or_default();
        let indexes_parent = match table.get("parent_relation") {
            Some(Value::Table(relations)) => relations.values().any(|relation| relation.get("index").is_some()),
            _ => false,
        };
        // Below level 3 nothing is parked by default, but an older node could not read the setting.
        let syntax = if table.contains_key("drop_refused") {
            level::PARKED_REFUSALS
        } else if indexes_parent || table.contains_key("index") {
            level::QUERIES
        } else {
            level::BASE
        };
        self.parse().map_or(syntax, |schema| schema.level().max(syntax))
    }
}

impl Field {
    /// The feature level that a cluster needs for this field.
    pub(crate) fn level(&self) -> u32 {
        if self.included().next().is_some() {
            return level::INCLUDED_FIELDS;
        }
        let mut kind = &self.kind;
        while let FieldType::List { items, .. } | FieldType::Map { items, .. } = kind {
            kind = items;
        }
        let is_new = matches!(kind, FieldType::Object(_)) || self.index && !self.kind.is_scalar();
        if is_new { level::QUERIES } else { level::BASE }
    }
}
