//! The types that a schema gives to paths and operands.
use super::document::{self, kind_of};
use super::{FieldType, Schema};
use crate::path::{Path, Segment};
use crate::predicate::instant;

impl Schema {
    /// The type of the value at a path, or `None` if no document of this schema can have one.
    pub fn type_at(&self, path: &Path) -> Option<&FieldType> {
        let (name, rest) = path.root();
        rest.iter()
            .try_fold(&self.field(name)?.kind, |kind, segment| match (kind, segment) {
                (FieldType::Object(members), Segment::Field(name)) => members
                    .iter()
                    .find(|member| member.name == *name)
                    .map(|member| &member.kind),
                (FieldType::Json, _) => Some(kind),
                (FieldType::List { items, .. }, Segment::Index(_))
                | (FieldType::Map { items, .. }, Segment::Field(_)) => Some(&**items),
                _ => None,
            })
    }

    /// The type of an operand that is compared with, or stored in, the value at `path` or one of its items.
    pub(crate) fn operand_type(&self, path: &Path, is_item: bool) -> Result<&FieldType, String> {
        match self.type_at(path) {
            None => Err(format!("the schema of {} has no such field", self.service)),
            Some(FieldType::List { items, .. }) if is_item => Ok(items),
            Some(kind) if !is_item || *kind == FieldType::Json => Ok(kind),
            Some(_) => Err("the field is not a list".to_owned()),
        }
    }
}

impl FieldType {
    /// Checks an operand's type. Bounds apply to the resulting document, not to operands.
    pub(crate) fn check_operand(&self, value: &str) -> Result<(), String> {
        let wanted = match self {
            Self::Integer { .. } | Self::Number { .. } => "a number",
            Self::String { .. } if kind_of(value) != "a string" => "a string; put it in double quotes",
            Self::Boolean => "a boolean",
            Self::List { .. } => "an array",
            Self::Timestamp if document::text(value).and_then(|text| instant(&text)).is_none() => {
                "a timestamp such as 2026-03-01T12:00:00Z"
            }
            Self::Enum(values)
                if document::text(value).is_none_or(|text| !values.iter().any(|known| *known == text)) =>
            {
                return Err(format!("{value:.60} is not one of {:.200}", values.join(", ")));
            }
            _ => return Ok(()),
        };
        match kind_of(value) == wanted {
            true => Ok(()),
            false => Err(format!("{value:.60} is not {wanted}")),
        }
    }
}
