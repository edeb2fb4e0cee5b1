//! A query's conditions, checked against the schema.
use crate::grammar;
use crate::path::Path;
use crate::predicate::{self, Operator, Predicate};
use crate::schema::column::encode;
use crate::schema::validate::{check_value, tell};
use crate::schema::{FieldType, Raw, Schema, document};

pub(super) struct Filter {
    pub(super) predicate: Predicate,
    /// The declared type at the predicate's path.
    kind: FieldType,
}

impl Filter {
    /// Reads conditions that are joined with `and`.
    pub(super) fn parse(text: &str, schema: &Schema) -> Result<Vec<Self>, String> {
        if let Some((name, value)) = verbatim(text, schema) {
            let predicate = Predicate::new(Path::field(name), Operator::Eq, Raw::text(value).0);
            return Ok(vec![Self::check(predicate, schema)?]);
        }
        let is_text = |path: &Path, op: Operator| {
            let kind = schema
                .type_at(path)
                .map(|kind| if op.takes_item() { kind.item() } else { kind });
            matches!(
                kind,
                Some(FieldType::String { .. } | FieldType::Enum(_) | FieldType::Timestamp)
            )
        };
        let all = grammar::conditions(text, &is_text)?.into_iter();
        all.map(|condition| Self::check(condition.predicate, schema)).collect()
    }

    fn check(predicate: Predicate, schema: &Schema) -> Result<Self, String> {
        let Predicate { path, op, value, .. } = &predicate;
        let Some(kind) = schema.type_at(path).cloned() else {
            return Err(format!("{} has no field `{path}`", schema.service));
        };
        let is_json = kind == FieldType::Json;
        match op {
            Operator::Exists | Operator::Missing => {}
            Operator::Eq | Operator::Ne => check_operand(path, &kind, value, true)?,
            Operator::Contains | Operator::Lacks if is_json || matches!(kind, FieldType::List { .. }) => {
                check_operand(path, kind.item(), value, true)?;
            }
            Operator::Contains | Operator::Lacks => return Err(format!("`{predicate:.100}`: `{path}` is not a list")),
            _ if is_json || kind.is_scalar() => check_operand(path, &kind, value, false)?,
            _ => return Err(format!("`{predicate:.100}`: the type {} has no ranges", kind.name())),
        }
        Ok(Self { predicate, kind })
    }

    /// A value that a breaking schema change has left with another type has no index entry. So that the result does not depend
    /// on the plan, it is neither equal to anything nor in any range.
    pub(super) fn holds(&self, json: &str) -> bool {
        let Predicate { path, op, value, .. } = &self.predicate;
        let kind = self.kind.item();
        let instants = *kind == FieldType::Timestamp;
        let is_typed = |found: &str| encode(kind, found).is_some();
        match op {
            Operator::Contains if kind.is_scalar() => {
                let items = path.get(json).and_then(|list| document::items(list).ok());
                items
                    .into_iter()
                    .flatten()
                    .any(|item| is_typed(item) && predicate::equal(item, value, instants))
            }
            _ if self.needs_value() && self.kind.is_scalar() && !path.get(json).is_some_and(is_typed) => false,
            _ => self.predicate.holds(json, instants).unwrap_or(false),
        }
    }

    /// Whether it fails for every document that lacks the field.
    pub(super) fn needs_value(&self) -> bool {
        !matches!(self.predicate.op, Operator::Ne | Operator::Lacks | Operator::Missing)
    }
}

/// `FIELD=TEXT` takes a string as it is, with its quotes and spaces.
fn verbatim<'t>(text: &'t str, schema: &Schema) -> Option<(&'t str, &'t str)> {
    text.split_once('=')
        .filter(|(name, value)| match schema.field(name).map(|field| &field.kind) {
            Some(FieldType::String { .. }) => !grammar::has_second_condition(value),
            Some(FieldType::Enum(values)) => values.iter().any(|known| known == value),
            _ => false,
        })
}

/// For a condition that takes its text as it is: its spelling with that meaning, and with the meaning that it has elsewhere, if
/// these differ.
pub(super) fn two_readings(text: &str, schema: &Schema) -> Option<[String; 2]> {
    let (name, value) = verbatim(text, schema)?;
    let literal = format!("{name} = {}", Raw::text(value));
    let usual = Filter::parse(&format!("{name} = {}", value.trim_start_matches('=')), schema).ok()?;
    Some([literal, usual.first()?.predicate.to_string()]).filter(|[literal, usual]| literal != usual)
}

/// The end of a range need not be within the field's bounds.
fn check_operand(path: &Path, kind: &FieldType, value: &str, checks_bounds: bool) -> Result<(), String> {
    let violations = check_value(&path.to_string(), kind, value);
    match violations.is_empty() || !checks_bounds && encode(kind, value).is_some() {
        true => Ok(()),
        false => Err(tell(&violations)),
    }
}

/// Reads the conditions of a job. With a schema they mean what they do in a query.
pub(crate) fn parse_matches(text: &str, schema: Option<&Schema>) -> Result<Vec<crate::job::Match>, String> {
    let of = |predicate, instants| crate::job::Match { predicate, instants };
    Ok(match schema {
        None => Vec::from_iter(
            Predicate::parse_all(text)?
                .into_iter()
                .map(|predicate| of(predicate, false)),
        ),
        Some(schema) => {
            let filters = Filter::parse(text, schema)?.into_iter();
            Vec::from_iter(filters.map(|filter| of(filter.predicate, *filter.kind.item() == FieldType::Timestamp)))
        }
    })
}
