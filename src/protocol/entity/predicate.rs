//! Conditions on the fields of a document, shared by commits, schemas and queries.
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::path::Path;
use crate::schema::document::{self, kind_of};
use crate::schema::{Raw, number};
use crate::{grammar, json};

/// A condition such as `spend <= 95`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Predicate {
    /// The left side.
    pub path: Path,
    /// The comparison.
    pub op: Operator,
    /// The right side, as JSON. `exists` and `missing` ignore it.
    pub value: String,
}

/// A comparison. A missing field satisfies only `!=`, `lacks` and `missing`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Operator {
    /// `=`
    Eq,
    /// `!=`
    Ne,
    /// `<`
    Lt,
    /// `<=`
    Le,
    /// `>`
    Gt,
    /// `>=`
    Ge,
    /// The list has this item.
    Contains,
    /// The list does not have this item.
    Lacks,
    /// The field is present.
    Exists,
    /// The field is absent.
    Missing,
}

/// A spelling stands before its own prefixes.
pub(crate) const SPELLINGS: [(&str, Operator); 10] = [
    ("=", Operator::Eq),
    ("!=", Operator::Ne),
    ("<=", Operator::Le),
    ("<", Operator::Lt),
    (">=", Operator::Ge),
    (">", Operator::Gt),
    ("contains", Operator::Contains),
    ("lacks", Operator::Lacks),
    ("exists", Operator::Exists),
    ("missing", Operator::Missing),
];

pub(crate) fn choices() -> String {
    SPELLINGS.map(|(name, _)| name).join(" ")
}

impl Operator {
    /// Whether it has a right side.
    pub fn takes_value(self) -> bool {
        !matches!(self, Self::Exists | Self::Missing)
    }

    /// Whether its right side is an item of its left side.
    pub fn takes_item(self) -> bool {
        matches!(self, Self::Contains | Self::Lacks)
    }

    /// Compares two JSON values. Fails if their types do not allow this comparison.
    pub(crate) fn test(self, found: Option<&str>, value: &str, instants: bool) -> Result<bool, String> {
        let Some(found) = found else {
            return Ok(matches!(self, Self::Ne | Self::Lacks | Self::Missing));
        };
        Ok(match self {
            Self::Exists => true,
            Self::Missing => false,
            Self::Eq => equal(found, value, instants),
            Self::Ne => !equal(found, value, instants),
            Self::Lt => order(found, value, instants)?.is_lt(),
            Self::Le => order(found, value, instants)?.is_le(),
            Self::Gt => order(found, value, instants)?.is_gt(),
            Self::Ge => order(found, value, instants)?.is_ge(),
            Self::Contains | Self::Lacks => {
                list(found)?.iter().any(|item| equal(item, value, instants)) == (self == Self::Contains)
            }
        })
    }
}

impl Predicate {
    /// `value` is JSON.
    pub fn new(path: Path, op: Operator, value: impl Into<String>) -> Self {
        let value = value.into();
        Self { path, op, value }
    }

    /// Reads conditions that are joined with `and`, such as `status = 'open' and spend <= 95`.
    ///
    /// # Errors
    /// If the text is malformed or ambiguous. The error names the column and a spelling to use.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        let all = grammar::conditions(text, &|_, _| false)?;
        Ok(all.into_iter().map(|condition| condition.predicate).collect())
    }

    /// Whether the document satisfies it. With `instants`, texts are compared as timestamps.
    ///
    /// # Errors
    /// If the types do not allow the comparison.
    pub fn holds(&self, json: &str, instants: bool) -> Result<bool, String> {
        self.op.test(self.path.get(json), &self.value, instants)
    }
}

/// Splits `PATH OP VALUE`, and leaves the value as it was typed. Space around the value counts unless the operator follows a space.
pub fn split(text: &str) -> Result<(Path, Operator, &str), String> {
    let (path, rest) = Path::parse_prefix(text.trim_ascii_start())?;
    let found = SPELLINGS.iter().find_map(|&(name, op)| {
        let value = rest.trim_ascii_start().strip_prefix(name)?;
        let fits = match op {
            _ if op.takes_item() => value.starts_with(' '),
            _ => op.takes_value() || value.trim_ascii().is_empty(),
        };
        fits.then_some((op, value))
    });
    let (op, value) =
        found.ok_or_else(|| format!("`{text:.100}` is not PATH OP VALUE; the operators are {}", choices()))?;
    Ok((
        path,
        op,
        if rest.starts_with(' ') {
            value.trim_ascii()
        } else {
            value
        },
    ))
}

/// Converts a typed value to JSON: valid JSON stays as it is, and anything else is text.
///
/// # Errors
/// If it starts like a list, an object or a quoted text, but is not JSON.
pub fn literal(text: &str) -> Result<String, String> {
    match json::value(text) {
        Ok(value) => Ok(value.to_owned()),
        Err(why) if text.trim_ascii_start().starts_with(['[', '{', '"', '\'']) => {
            Err(format!("`{text:.100}` is not valid JSON: {why}"))
        }
        Err(_) => Ok(Raw::text(text).0.into()),
    }
}

/// Orders two JSON numbers, texts or booleans. Returns `None` for other or different types.
pub fn compare(left: &str, right: &str, instants: bool) -> Option<Ordering> {
    match (kind_of(left), kind_of(right)) {
        ("a number", "a number") => Some(number::compare(left, right)),
        ("a boolean", "a boolean") => Some(left.cmp(right)),
        _ if instants => Some(instant(&document::text(left)?)?.cmp(&instant(&document::text(right)?)?)),
        _ => Some(document::text(left)?.cmp(&document::text(right)?)),
    }
}

/// An RFC 3339 timestamp, without quotes, in nanoseconds since 1970.
pub fn instant(text: &str) -> Option<i128> {
    // Schemas accept a leap second in any minute. It counts as the last nanosecond of that minute.
    if text.get(16..19) == Some(":60") {
        let earlier = instant(&format!("{}:59{}", &text[..16], &text[19..]))?;
        return Some(earlier - earlier.rem_euclid(1_000_000_000) + 999_999_999);
    }
    Some(OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos())
}

pub(crate) fn order(left: &str, right: &str, instants: bool) -> Result<Ordering, String> {
    compare(left, right, instants).ok_or_else(|| format!("cannot compare {left:.60} with {right:.60}"))
}

pub(crate) fn equal(left: &str, right: &str, instants: bool) -> bool {
    document::same(left, right) || instants && compare(left, right, true) == Some(Ordering::Equal)
}

pub(crate) fn list(value: &str) -> Result<Vec<&str>, String> {
    document::items(value).map_err(|_| format!("{value:.60} is not a list"))
}

impl FromStr for Operator {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = SPELLINGS.iter().find(|(name, _)| *name == text);
        found
            .map(|&(_, op)| op)
            .ok_or_else(|| format!("`{text:.40}` is not an operator; use one of {}", choices()))
    }
}

impl FromStr for Predicate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match <[Self; 1]>::try_from(Self::parse_all(text)?) {
            Ok([only]) => Ok(only),
            Err(_) => Err(format!(
                "`{text:.100}` is several conditions; `Predicate::parse_all` reads those"
            )),
        }
    }
}

/// Reads a condition of a stored schema, in which everything after the operator is one value. This is part of the state's format.
pub fn stored(text: &str) -> Result<Predicate, String> {
    let (path, op, value) = split(text)?;
    let value = value.trim_ascii();
    // `==`, `=>` and `<>` would otherwise compare with a text that starts with their second character.
    if op.takes_value() && (value.is_empty() || value.starts_with(['=', '<', '>'])) {
        return Err(format!(
            "`{text:.100}` needs a value after `{op}`; the operators are {}",
            choices()
        ));
    }
    Ok(Predicate::new(
        path,
        op,
        literal(if op.takes_value() { value } else { "null" })?,
    ))
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = SPELLINGS.iter().find(|(_, op)| op == self);
        f.write_str(found.expect("every operator has a spelling").0)
    }
}

impl fmt::Display for Predicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.op.takes_value() {
            true => f.pad(&format!("{} {} {}", self.path, self.op, self.value)),
            false => f.pad(&format!("{} {}", self.path, self.op)),
        }
    }
}
