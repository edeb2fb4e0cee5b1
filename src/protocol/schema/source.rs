//! A schema's TOML as values whose numbers are as they are written: what a schema sets reaches documents in its author's
//! spelling.
use std::collections::BTreeMap;
use std::fmt;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Raw;
use crate::json;
use crate::released::ApplyLevel;

/// A TOML table.
pub(super) type Table = BTreeMap<String, Value>;

/// A TOML value.
#[derive(Debug, Clone)]
pub(super) enum Value {
    String(String),
    Integer(i64),
    /// As it is written, which is as JSON writes it.
    Float(String),
    Boolean(bool),
    Datetime(String),
    Array(Vec<Value>),
    Table(Table),
}

/// Why a text can't be read: the byte and the problem.
pub(super) type Unread = (usize, String);

/// Reads a text.
pub(super) fn read(text: &str, level: ApplyLevel) -> Result<Table, Unread> {
    match DeTable::parse(text) {
        Ok(table) => read_table(table.into_inner(), level),
        Err(error) => {
            let at = error.span().map_or(0, |span| span.start);
            Err((at, error.message().to_owned()))
        }
    }
}

fn read_table(table: DeTable<'_>, level: ApplyLevel) -> Result<Table, Unread> {
    let member = |(name, value): (Spanned<_>, _)| Ok((String::from(name.into_inner()), read_value(value, level)?));
    table.into_iter().map(member).collect()
}

fn read_value(value: Spanned<DeValue<'_>>, level: ApplyLevel) -> Result<Value, Unread> {
    let at = value.span().start;
    Ok(match value.into_inner() {
        DeValue::String(text) => Value::String(text.into_owned()),
        DeValue::Integer(number) => {
            let read = i64::from_str_radix(number.as_str(), number.radix());
            Value::Integer(read.map_err(|_| (at, format!("{number} is no integer of 64 bits")))?)
        }
        DeValue::Float(number) => {
            let text = number.as_str();
            let written = text.strip_prefix('+').unwrap_or(text);
            // TOML has infinity and NaN, documents have not.
            match json::value(written) {
                _ if !level.keeps_spelling()
                    && let Ok(number) = written.parse::<f64>() =>
                {
                    Value::Float(format!("{number:?}"))
                }
                Ok(_) if written.parse().is_ok_and(f64::is_finite) => Value::Float(written.to_owned()),
                _ => return Err((at, format!("{text} is no number that a document may hold"))),
            }
        }
        DeValue::Boolean(flag) => Value::Boolean(flag),
        DeValue::Datetime(time) => Value::Datetime(time.to_string()),
        DeValue::Array(items) => Value::Array(
            items
                .into_iter()
                .map(|item| read_value(item, level))
                .collect::<Result<_, _>>()?,
        ),
        DeValue::Table(table) => Value::Table(read_table(table, level)?),
    })
}

impl Value {
    /// The text, where it is one.
    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// A value in it, where it is a table.
    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        match self {
            Value::Table(table) => table.get(key),
            _ => None,
        }
    }

    /// As JSON.
    pub(super) fn json(&self) -> Raw {
        let text = match self {
            Value::String(text) | Value::Datetime(text) => return Raw::text(text),
            Value::Integer(number) => number.to_string(),
            Value::Float(number) => number.clone(),
            Value::Boolean(flag) => flag.to_string(),
            Value::Array(items) => {
                let items: Vec<String> = items.iter().map(Value::to_string).collect();
                format!("[{}]", items.join(","))
            }
            Value::Table(table) => {
                let member = |(name, value): (&String, &Value)| format!("{}:{value}", Raw::text(name));
                let members: Vec<String> = table.iter().map(member).collect();
                format!("{{{}}}", members.join(","))
            }
        };
        Raw(text.into())
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.json().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_spelling() {
        for (toml, json) in [
            ("0.1000", "0.1000"),
            ("+1.0", "1.0"),
            ("1e3", "1e3"),
            ("-1_000.5E-07", "-1000.5E-07"),
            ("-0.0", "-0.0"),
            ("0x1f", "31"),
            ("1_000", "1000"),
            (
                "{ b = [1.50, 'x'], a = 2020-01-01 }",
                r#"{"a":"2020-01-01","b":[1.50,"x"]}"#,
            ),
        ] {
            let read =
                read(&format!("x = {toml}"), ApplyLevel::CURRENT).unwrap_or_else(|error| panic!("{toml}: {error:?}"));
            assert_eq!(read["x"].to_string(), json);
        }
        for no_json in ["inf", "-inf", "nan", "1e999", "9223372036854775808"] {
            let error = read(&format!("a = 1\nx = {no_json}"), ApplyLevel::CURRENT).expect_err(no_json);
            assert_eq!(error.0, 10, "{error:?}");
        }
    }
}
