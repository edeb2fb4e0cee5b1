//! Finds the header of a table, and matches its names to the key and the schema.
use std::collections::BTreeSet;

use super::value::Style;
use super::{Row, export};
use crate::{Options, Problem, Result, likely_key, listed, normalize};
use isx_protocol::schema::{FieldType, Schema};

/// The header is among so many non-empty rows, unless `--header-row` names it.
pub(super) const HEADER_ROWS_MAX: usize = 100;

static TEXT: FieldType = FieldType::String {
    min_length: None,
    max_length: None,
};
static JSON: FieldType = FieldType::Json;
static TIMESTAMP: FieldType = FieldType::Timestamp;

pub(super) struct Column<'s> {
    /// A column without a header is named by its number.
    pub(super) name: String,
    pub(super) role: Role,
    /// `None` without a schema.
    pub(super) kind: Option<&'s FieldType>,
    pub(super) style: Style,
}

#[derive(PartialEq)]
pub(super) enum Role {
    /// A field, and the members below it.
    Field(Vec<String>),
    Ignored,
    /// It matches no field, which is harmless while its cells are empty.
    Unknown,
    Expires,
    Confirmed,
    Saved,
    OtherFields,
}

/// Everything that a document of this schema may contain.
pub(crate) fn declared(schema: &Schema) -> impl Iterator<Item = (&str, &FieldType)> {
    let parents = schema
        .parents
        .iter()
        .filter(|parent| schema.field(&parent.field).is_none())
        .map(|parent| (parent.field.as_str(), &TEXT));
    let children = schema.children.iter().map(|children| (children.field.as_str(), &JSON));
    schema
        .document_fields()
        .map(|field| (field.name.as_str(), &field.kind))
        .chain(parents)
        .chain(children)
}

/// The candidate with exactly this name, or else the only similar one.
fn choose<'a, T: Copy>(name: &str, candidates: impl IntoIterator<Item = (&'a str, T)>) -> Option<(&'a str, T)> {
    let wanted = normalize(name);
    let similar = Vec::from_iter(candidates.into_iter().filter(|(other, _)| normalize(other) == wanted));
    similar
        .iter()
        .find(|(other, _)| *other == name || (similar.len() == 1 && !wanted.is_empty()))
        .copied()
}

/// Also resolves a header such as `address.city`.
fn resolve<'s>(name: &str, fields: &[(&'s str, &'s FieldType)]) -> Option<(Vec<String>, &'s FieldType)> {
    if let Some((field, kind)) = choose(name, fields.iter().copied()) {
        return Some((vec![field.to_owned()], kind));
    }
    let (outer, inner) = name.split_once('.')?;
    let (field, kind) = choose(outer, fields.iter().copied())?;
    let (mut path, kind) = match kind {
        FieldType::Map { items, .. } => (vec![inner.to_owned()], &**items),
        FieldType::Object(members) => resolve(
            inner,
            &Vec::from_iter(members.iter().map(|member| (member.name.as_str(), &member.kind))),
        )?,
        _ => return None,
    };
    path.insert(0, field.to_owned());
    Some((path, kind))
}

/// The index of the header, and the number of its names that are known.
pub(super) fn find_header(rows: &[Row], options: &Options, schema: Option<&Schema>) -> Option<(usize, usize)> {
    let rows = &rows[..rows.len().min(HEADER_ROWS_MAX)];
    let flags = options
        .key_field
        .iter()
        .chain(options.rename.iter().map(|(name, _)| name))
        .map(String::as_str);
    let fields = schema.into_iter().flat_map(declared).map(|(name, _)| name);
    let names = BTreeSet::from_iter(flags.chain(fields).chain(["key", "id", export::KEY]).map(normalize));
    let known = |row: &Row| row.filled().filter(|text| names.contains(&normalize(text))).count();
    if !options.header.is_empty() {
        return Some((0, usize::from(rows.first()?.width() == options.header.len())));
    }
    if options.header_row.is_some() || rows.first()?.filled().any(|text| text == export::KEY) {
        return Some((0, known(rows.first()?)));
    }
    let widths = Vec::from_iter(rows.iter().map(|row| row.filled().count()));
    let mut sorted = widths.clone();
    sorted.sort_unstable();
    let usual = sorted[sorted.len() / 2];
    let first_of = |width: usize| widths.iter().position(|&other| other >= width);
    let keys = Vec::from_iter(
        options
            .key_field
            .iter()
            .map(String::as_str)
            .chain(["key", "id"])
            .map(normalize),
    );
    let has_key = |at: usize| {
        rows[at]
            .filled()
            .any(|text| !text.ends_with(':') && keys.contains(&normalize(text)))
    };
    // A narrow row such as `Name:,Spring` describes the table.
    let is_header = |&at: &usize| has_key(at) || known(&rows[at]) > usize::from(widths[at] <= 2 && widths[at] < usual);
    let at = match (0..rows.len()).find(is_header) {
        Some(at) if known(&rows[at]) > 1 && schema.is_some() => at,
        // A value can be `id` too. An earlier row that is as wide may be the header or data, so it must not pass for a title.
        Some(at) => first_of(widths[at])?,
        None => first_of(usual)?,
    };
    Some((at, known(&rows[at])))
}

/// The columns, and the indexes of those that make the key.
pub(super) fn of_header<'s>(
    header: &Row,
    options: &Options,
    schema: Option<&'s Schema>,
) -> Result<(Vec<Column<'s>>, Vec<usize>)> {
    let headers = Vec::from_iter(
        header
            .cells
            .as_ref()
            .map_err(Clone::clone)?
            .iter()
            .map(|cell| cell.text.trim()),
    );
    let names = Vec::from_iter(headers.iter().zip(1..).map(|(name, number)| {
        if name.is_empty() {
            format!("{number}")
        } else {
            (*name).to_owned()
        }
    }));
    let index_of = |name: &str| choose(name, names.iter().map(String::as_str).zip(0_usize..)).map(|(_, at)| at);
    let all = || {
        format!(
            "the columns are {}; --header-row chooses another line, and --header names the columns of a file without a header",
            listed(header.filled())
        )
    };
    let missing = |name: &String| Problem::from(format!("no column `{name}`: {}", all()));
    let require = |name: &String| {
        let by_number = || {
            name.parse::<usize>()
                .ok()?
                .checked_sub(1)
                .filter(|&at| at < names.len())
        };
        index_of(name).or_else(by_number).ok_or_else(|| missing(name))
    };
    let is_export = headers.contains(&export::KEY);
    // A key by number suggests a file without a header, whose first row would be lost.
    let key = |name: &String| {
        index_of(name)
            .filter(|&at| !super::number::is_digits(headers[at]))
            .ok_or_else(|| missing(name))
    };
    let mut keys = options.key_field.iter().map(key).collect::<Result<Vec<_>>>()?;
    if keys.is_empty() {
        let first = headers
            .iter()
            .position(|name| !name.is_empty())
            .filter(|&at| normalize(headers[at]) == "id");
        keys.push(index_of(export::KEY).or(index_of("key")).or(first).ok_or_else(|| {
            let problem = Problem::from(format!("name the key column with --key-field: {}", all()));
            likely_key(&headers)
                .into_iter()
                .fold(problem, |problem, name| problem.suggest("--key-field", name))
        })?);
    }
    let ignored = options.ignore.iter().map(require).collect::<Result<Vec<_>>>()?;
    let renamed = options
        .rename
        .iter()
        .map(|(name, field)| Ok((require(name)?, field.as_str())))
        .collect::<Result<Vec<_>>>()?;
    let fields = schema.map(|schema| Vec::from_iter(declared(schema)));
    let column = |(at, name): (usize, &String)| {
        let field = renamed
            .iter()
            .find(|(other, _)| *other == at)
            .map_or(headers[at], |(_, field)| field);
        let (role, kind) = match (field, &fields) {
            _ if ignored.contains(&at) || field == export::KEY => (Role::Ignored, None),
            (export::EXPIRES, _) => (Role::Expires, Some(&TIMESTAMP)),
            (export::CONFIRMED, _) => (Role::Confirmed, Some(&JSON)),
            (export::SAVED, _) => (Role::Saved, Some(&JSON)),
            (export::OTHER, _) => (Role::OtherFields, Some(&JSON)),
            (_, None) if !field.is_empty() => (Role::Field(vec![field.to_owned()]), is_export.then_some(&JSON)),
            (_, Some(fields)) if let Some((path, kind)) = resolve(field, fields) => (Role::Field(path), Some(kind)),
            _ if keys.contains(&at) => (Role::Ignored, None),
            _ => (Role::Unknown, None),
        };
        Column {
            name: name.clone(),
            role,
            kind,
            style: Style::default(),
        }
    };
    let columns = Vec::from_iter(names.iter().enumerate().map(column));
    check_fields(&columns, schema.filter(|_| !is_export && !options.merge))?;
    Ok((columns, keys))
}

fn check_fields(columns: &[Column<'_>], schema: Option<&Schema>) -> Result<()> {
    let paths = columns.iter().zip(1..).filter_map(|(column, number)| {
        if let Role::Field(path) = &column.role {
            Some((path, number))
        } else {
            None
        }
    });
    let mut paths = Vec::from_iter(paths);
    paths.sort();
    if let Some([(path, one), (_, other)]) = paths.windows(2).find(|pair| pair[1].0.starts_with(pair[0].0)) {
        return Err(format!(
            "columns {one} and {other} are both the field `{:.60}`; pass --ignore {other} or --rename {other}=FIELD",
            path.join(".")
        )
        .into());
    }
    let mut required = schema
        .into_iter()
        .flat_map(Schema::document_fields)
        .filter(|field| field.required && field.default.is_none());
    match required.find(|field| paths.iter().all(|(path, _)| path[0] != field.name)) {
        Some(field) => Err(format!(
            "no column is the required field `{0}`; pass --rename COLUMN={0}, or --merge to change existing entities",
            field.name
        )
        .into()),
        None => Ok(()),
    }
}
