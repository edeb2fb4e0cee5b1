//! A query's conditions, checked against the schema.
use crate::json;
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
    pub(super) fn parse(text: &str, schema: &Schema) -> Result<Self, String> {
        // `FIELD=TEXT` takes a string verbatim, with its quotes and spaces.
        let is_string =
            |name: &str| matches!(schema.field(name), Some(field) if matches!(field.kind, FieldType::String { .. }));
        let is_member = |name: &str, value: &str| match schema.field(name).map(|field| &field.kind) {
            Some(FieldType::Enum(values)) => values.iter().any(|known| known == value),
            _ => false,
        };
        if let Some((name, value)) = text.split_once('=')
            && (is_string(name) || is_member(name, value))
        {
            return Self::parse(&format!("{name} = {}", Raw::text(value)), schema);
        }
        let (path, op, value) = predicate::split(text)?;
        let Some(kind) = schema.type_at(&path).cloned() else {
            return Err(format!("{} has no field `{path}`", schema.service));
        };
        if value.starts_with(['=', '<', '>']) {
            // Reports a mistyped operator, such as `==`.
            text.parse::<Predicate>()?;
        }
        let is_json = kind == FieldType::Json;
        let value = match op {
            Operator::Exists | Operator::Missing => "null".to_owned(),
            Operator::Eq | Operator::Ne => operand(&path.to_string(), &kind, value, true)?,
            Operator::Contains | Operator::Lacks if is_json || matches!(kind, FieldType::List { .. }) => {
                operand(&path.to_string(), kind.item(), value, true)?
            }
            Operator::Contains | Operator::Lacks => return Err(format!("`{text}`: `{path}` is not a list")),
            _ if is_json || kind.is_scalar() => operand(&path.to_string(), &kind, value, false)?,
            _ => return Err(format!("`{text}`: the type {} has no ranges", kind.name())),
        };
        let predicate = Predicate::new(path, op, value);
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

/// Turns a value as typed into JSON of the field's type. The end of a range need not be within the field's bounds.
fn operand(name: &str, kind: &FieldType, text: &str, checks_bounds: bool) -> Result<String, String> {
    let is_json = json::value(text).is_ok();
    let is_bare = match kind {
        FieldType::String { .. } | FieldType::Enum(_) | FieldType::Timestamp => !is_json || !text.starts_with('"'),
        FieldType::Json => !is_json,
        _ if is_json => false,
        _ => return Err(format!("`{text}` is no value of `{name}`")),
    };
    let value = if is_bare {
        Raw::text(text).to_string()
    } else {
        text.trim_ascii().to_owned()
    };
    let violations = check_value(name, kind, &value);
    if violations.is_empty() || !checks_bounds && encode(kind, &value).is_some() {
        Ok(value)
    } else {
        Err(tell(&violations))
    }
}
