//! Reads `[index.NAME]`.
use std::collections::BTreeSet;

use super::Reader;
use crate::path::Path;
use crate::schema::column::{COLUMNS_MAX, Column};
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
