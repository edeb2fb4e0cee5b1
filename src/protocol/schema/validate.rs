//! Whether a document is what its schema says; every problem with path, value and rule.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use super::column::{INDEXED_ITEMS_MAX, list_items};
use super::document::{self, Document, Raw};
use super::{Field, FieldType, PROBLEMS_MAX, Schema, number};
use crate::released::ApplyLevel;

/// One thing that is wrong with a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Where: `profiles[3].age`.
    pub path: String,
    /// The value and the rule: `17 is below the minimum 18`.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.text)
    }
}

/// Several violations as one text.
pub fn tell(violations: &[Violation]) -> String {
    let lines: Vec<String> = violations.iter().map(Violation::to_string).collect();
    lines.join("; ")
}

impl Schema {
    /// Checks a document and fills in defaults. Fields and numbers stay as they are written.
    pub fn validate<'a>(&self, document: Document<'a>) -> Result<Document<'a>, Vec<Violation>> {
        self.validate_at("", document)
    }

    /// As [`Schema::validate`], for an object that lies inside another at `path`.
    pub fn validate_at<'a>(&self, path: &str, mut document: Document<'a>) -> Result<Document<'a>, Vec<Violation>> {
        let mut check = Check {
            level: self.level,
            ..Check::default()
        };
        let mut is_there = vec![false; self.fields.len()];
        for (name, value) in document.fields() {
            let place = Path::Member(&Path::Root(path), name);
            match self.field_place(name) {
                Some(at) => {
                    is_there[at] = true;
                    check.value(&place, &self.fields[at].kind, value);
                }
                None => check.say(&place, format!("{} has no such field{}", self.service, self.like(name))),
            }
            if check.found.len() >= PROBLEMS_MAX {
                // A document with thousands of fields that the schema does not know is not searched for those that it does.
                return Err(check.found);
            }
        }
        let mut found = check.found;
        for (field, _) in self.fields.iter().zip(is_there).filter(|(_, is_there)| !is_there) {
            match &field.default {
                Some(default) => document.push(&field.name, default.0.clone().into_string()),
                None if field.required => found.push(Violation {
                    path: join(path, &field.name),
                    text: "is missing".to_owned(),
                }),
                None => {}
            }
        }
        for column in self
            .indexes()
            .filter(|field| !field.kind.is_scalar())
            .flat_map(Field::columns)
        {
            if column.is_list() && list_items(column.value(&document)).is_none() {
                found.push(Violation {
                    path: join(path, &column.path.to_string()),
                    text: format!("an indexed list has at most {INDEXED_ITEMS_MAX} items"),
                });
            }
        }
        found.truncate(PROBLEMS_MAX);
        if found.is_empty() { Ok(document) } else { Err(found) }
    }

    /// Checks bytes that are a document already; what comes back is the same bytes where no default was filled in.
    pub fn validate_bytes(&self, bytes: &Bytes) -> Result<Bytes, Vec<Violation>> {
        let document = Document::parse(bytes).map_err(|error| {
            vec![Violation {
                path: "document".to_owned(),
                text: error,
            }]
        })?;
        let before = document.len();
        let document = self.validate(document)?;
        let after = if document.len() == before {
            bytes.clone()
        } else {
            document.encode()
        };
        if after.len() > self.limits.document_bytes {
            return Err(vec![Violation {
                path: "document".to_owned(),
                text: format!(
                    "{} bytes are more than the limit {}",
                    after.len(),
                    self.limits.document_bytes
                ),
            }]);
        }
        Ok(after)
    }

    /// The document with the defaults that it lacks. `None` if it lacks none.
    pub fn with_defaults(&self, json: &[u8]) -> Option<Bytes> {
        let mut document = Document::parse(json).ok()?;
        let before = document.len();
        for field in &self.fields {
            if let Some(default) = field.default.as_ref().filter(|_| document.field(&field.name).is_none()) {
                document.push(&field.name, default.0.clone().into_string());
            }
        }
        (document.len() > before).then(|| document.encode())
    }

    /// A field whose name is like this one, as a hint.
    fn like(&self, name: &str) -> String {
        let plain = |text: &str| text.to_lowercase().replace(['-', '_'], "");
        let near = |field: &&Field| {
            let (a, b) = (plain(&field.name), plain(name));
            a == b || (a.len() > 3 && b.len() > 3 && (a.starts_with(&b) || b.starts_with(&a) || one_edit(&a, &b)))
        };
        match self.document_fields().find(near) {
            Some(field) => format!("; is `{}` meant?", field.name),
            None => String::new(),
        }
    }
}

/// Checks one value.
pub fn check_value(path: &str, kind: &FieldType, value: &str) -> Vec<Violation> {
    let mut check = Check::default();
    check.value(&Path::Root(path), kind, value);
    check.found
}

/// Where a value is. Written out only for what is wrong: a list may have 100,000 items that are right.
enum Path<'p> {
    Root(&'p str),
    Member(&'p Path<'p>, &'p str),
    Item(&'p Path<'p>, usize),
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Path::Root(name) => f.write_str(name),
            Path::Member(Path::Root(""), name) => f.write_str(name),
            Path::Member(path, name) => write!(f, "{path}.{name}"),
            Path::Item(path, at) => write!(f, "{path}[{at}]"),
        }
    }
}

/// What was found wrong so far, at most [`PROBLEMS_MAX`].
#[derive(Default)]
struct Check<'s> {
    level: ApplyLevel,
    found: Vec<Violation>,
    /// The texts of each enumeration that was met, by its address: one that has thousands is searched for each item of a list.
    enums: BTreeMap<usize, BTreeSet<&'s str>>,
}

impl<'s> Check<'s> {
    fn say(&mut self, path: &Path<'_>, text: String) {
        if self.found.len() < PROBLEMS_MAX {
            let path = path.to_string();
            self.found.push(Violation { path, text });
        }
    }

    fn value(&mut self, path: &Path<'_>, kind: &'s FieldType, value: &str) {
        if self.found.len() >= PROBLEMS_MAX {
            return;
        }
        let is = document::kind_of(value);
        match kind {
            FieldType::Json | FieldType::Index(_) => {}
            FieldType::Object(members) => match Document::parse(value.as_bytes()) {
                Ok(object) => self.object(path, members, &object),
                Err(_) => self.say(path, wrong(value, is, "an object")),
            },
            FieldType::String { min_length, max_length } => match document::text(value) {
                None => self.say(path, wrong(value, is, "a string")),
                Some(text) => {
                    let length = text.chars().count() as u64;
                    if let Some(max) = max_length.filter(|&max| length > max) {
                        self.say(
                            path,
                            format!("{} has {length} characters, more than {max}", short(value)),
                        );
                    }
                    if let Some(min) = min_length.filter(|&min| length < min) {
                        self.say(
                            path,
                            format!("{} has {length} characters, fewer than {min}", short(value)),
                        );
                    }
                }
            },
            FieldType::Integer { min, max } => {
                if is != "a number" {
                    self.say(path, wrong(value, is, "an integer"));
                } else if number::integer(value).is_none() {
                    self.say(path, format!("{} is not a whole number of 64 bits", short(value)));
                } else {
                    self.bounds(path, value, min.as_ref(), max.as_ref());
                }
            }
            FieldType::Number { min, max } => {
                if is != "a number" {
                    self.say(path, wrong(value, is, "a number"));
                } else {
                    self.bounds(path, value, min.as_ref(), max.as_ref());
                }
            }
            FieldType::Boolean => {
                if is != "a boolean" {
                    self.say(path, wrong(value, is, "true or false"));
                }
            }
            FieldType::Timestamp => match document::text(value) {
                None => self.say(path, wrong(value, is, "a time")),
                Some(text) if !is_rfc3339(&text) => {
                    let text = format!("{} is not a time such as 2026-03-01T12:00:00Z", short(value));
                    self.say(path, text);
                }
                Some(_) => {}
            },
            FieldType::Enum(values) => match document::text(value) {
                Some(text) if self.is_one_of(values, &text) => {}
                _ => self.say(path, format!("{} is none of {}", short(value), values.join(", "))),
            },
            FieldType::List {
                items,
                min_length,
                max_length,
            } => match (is, document::items(value)) {
                ("an array", Ok(list)) => {
                    let length = list.len() as u64;
                    if let Some(max) = max_length.filter(|&max| length > max) {
                        self.say(path, format!("{length} items are more than {max}"));
                    }
                    if let Some(min) = min_length.filter(|&min| length < min) {
                        self.say(path, format!("{length} items are fewer than {min}"));
                    }
                    for (at, item) in list.iter().enumerate() {
                        self.value(&Path::Item(path, at), items, item);
                    }
                }
                _ => self.say(path, wrong(value, is, "a list")),
            },
            FieldType::Map { items, max_length } => match (is, Document::parse(value.as_bytes())) {
                ("an object", Ok(map)) => {
                    let length = map.len() as u64;
                    if let Some(max) = max_length.filter(|&max| length > max) {
                        self.say(path, format!("{length} entries are more than {max}"));
                    }
                    for (name, item) in map.fields() {
                        self.value(&Path::Member(path, name), items, item);
                    }
                }
                _ => self.say(path, wrong(value, is, "a map")),
            },
        }
    }

    fn object(&mut self, path: &Path<'_>, members: &'s [Field], object: &Document<'_>) {
        let mut is_there = vec![false; members.len()];
        for (name, value) in object.fields() {
            let place = Path::Member(path, name);
            match members.binary_search_by(|member| member.name.as_str().cmp(name)) {
                Ok(at) => {
                    is_there[at] = true;
                    self.value(&place, &members[at].kind, value);
                }
                Err(_) => self.say(&place, "the object has no such field".to_owned()),
            }
        }
        for (member, is_there) in members.iter().zip(is_there) {
            if member.required && !is_there {
                self.say(&Path::Member(path, &member.name), "is missing".to_owned());
            }
        }
    }

    fn is_one_of(&mut self, values: &'s [String], text: &str) -> bool {
        if values.len() <= FEW_VALUES {
            document::steps::count(values.len());
            return values.iter().any(|known| known == text);
        }
        let texts = self.enums.entry(values.as_ptr().addr()).or_insert_with(|| {
            document::steps::count(values.len());
            values.iter().map(String::as_str).collect()
        });
        document::steps::count(1);
        texts.contains(text)
    }

    fn bounds(&mut self, path: &Path<'_>, value: &str, min: Option<&Raw>, max: Option<&Raw>) {
        let is_trimmed = self.level.trims_refusals();
        let shown = || match is_trimmed {
            true => short(value),
            false => value.to_owned(),
        };
        if let Some(min) = min.filter(|min| number::compare(value, &min.0).is_lt()) {
            self.say(path, format!("{} is below the minimum {min}", shown()));
        }
        if let Some(max) = max.filter(|max| number::compare(value, &max.0).is_gt()) {
            self.say(path, format!("{} is above the maximum {max}", shown()));
        }
    }
}

/// Enumerations up to this long are searched one by one.
const FEW_VALUES: usize = 16;

fn wrong(value: &str, is: &str, wanted: &str) -> String {
    if is == "null" {
        return format!("null is not {wanted}; leave the field out instead");
    }
    format!("{} is {is}, not {wanted}", short(value))
}

/// A value, cut where it is long.
fn short(value: &str) -> String {
    const MAX: usize = 60;
    if value.len() <= MAX {
        return value.to_owned();
    }
    let cut = (0..=MAX).rev().find(|&at| value.is_char_boundary(at)).unwrap_or(0);
    format!("{}...", &value[..cut])
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

/// Whether one text becomes the other by adding, leaving out or changing one byte.
fn one_edit(a: &str, b: &str) -> bool {
    let (a, b) = if a.len() <= b.len() {
        (a.as_bytes(), b.as_bytes())
    } else {
        (b.as_bytes(), a.as_bytes())
    };
    if b.len() - a.len() > 1 {
        return false;
    }
    let front = a.iter().zip(b).take_while(|(x, y)| x == y).count();
    let skip = usize::from(a.len() == b.len());
    a.get(front + skip..).unwrap_or_default() == b.get(front + 1..).unwrap_or_default()
}

/// Date and time with offset, as RFC 3339, section 5.6, writes them.
fn is_rfc3339(text: &str) -> bool {
    let bytes = text.as_bytes();
    let number = |at: usize, length: usize| -> Option<u32> {
        let part = bytes.get(at..at + length)?;
        part.iter()
            .all(u8::is_ascii_digit)
            .then(|| part.iter().fold(0, |n, &d| n * 10 + u32::from(d - b'0')))
    };
    let is = |at: usize, any: &[u8]| bytes.get(at).is_some_and(|b| any.contains(b));
    let (Some(year), Some(month), Some(day)) = (number(0, 4), number(5, 2), number(8, 2)) else {
        return false;
    };
    let (Some(hour), Some(minute), Some(second)) = (number(11, 2), number(14, 2), number(17, 2)) else {
        return false;
    };
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 => 28 + u32::from(leap),
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => 0,
    };
    if !(is(4, b"-") && is(7, b"-") && is(10, b"Tt ") && is(13, b":") && is(16, b":")) {
        return false;
    }
    if !(1..=days).contains(&day) || hour > 23 || minute > 59 || second > 60 {
        return false;
    }
    let mut at = 19;
    if is(at, b".") {
        let digits = bytes[at + 1..].iter().take_while(|b| b.is_ascii_digit()).count();
        if digits == 0 {
            return false;
        }
        at += 1 + digits;
    }
    if is(at, b"Zz") {
        return bytes.len() == at + 1;
    }
    let offset = (number(at + 1, 2), number(at + 4, 2));
    is(at, b"+-") && is(at + 3, b":") && bytes.len() == at + 6 && matches!(offset, (Some(0..=23), Some(0..=59)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rfc_3339() {
        for good in [
            "2026-03-01T12:00:00Z",
            "2024-02-29t23:59:60.123456z",
            "2026-03-01 12:00:00+05:30",
        ] {
            assert!(is_rfc3339(good), "{good}");
        }
        for bad in [
            "2026-02-29T12:00:00Z",
            "2026-03-01T12:00:00",
            "2026-03-01",
            "2026-13-01T12:00:00Z",
            "2026-03-01T12:00:00.Z",
            "2026-03-01T12:00:00Zx",
            "2026-03-01T12:00:00+5:30",
            "",
            "ü",
        ] {
            assert!(!is_rfc3339(bad), "{bad}");
        }
    }

    #[test]
    fn problems_name_path_value_and_rule() {
        let schema = Schema::parse(
            r#"
            service = "profile"
            fields.age = { type = "integer", min = 18, max = 120 }
            fields.name = { type = "string", required = true, max_length = 5 }
            fields.share = { type = "number", max = 0.1 }
            fields.status = { type = "enum", values = ["active", "paused"], default = "active" }
            fields.tags = { type = "list", items = { type = "string" }, max_length = 2 }
            fields.weights = { type = "map", items = { type = "integer", min = 0 } }
            fields.since = { type = "timestamp" }
            "#,
        )
        .expect("a schema");
        let check = |text: &str| {
            schema
                .validate_bytes(&Bytes::copy_from_slice(text.as_bytes()))
                .map_err(|found| tell(&found))
        };
        let good = check(r#"{"name":"a\u00fc","age": 18,"share":1e-1}"#).expect("good");
        assert_eq!(good, r#"{"name":"a\u00fc","age": 18,"share":1e-1,"status":"active"}"#);
        let whole = r#"{ "name": "a", "status": "paused" , "share": 0.10}"#;
        assert_eq!(check(whole).expect("good"), whole);
        for (text, says) in [
            (r#"{"name":"a","age":17}"#, "age: 17 is below the minimum 18"),
            (
                r#"{"name":"a","age":18.0}"#,
                "age: 18.0 is not a whole number of 64 bits",
            ),
            (r#"{"name":"a","age":"18"}"#, "age: \"18\" is a string, not an integer"),
            (
                r#"{"name":"a","share":0.10000000000000000001}"#,
                "share: 0.10000000000000000001 is above the maximum 0.1",
            ),
            (r#"{"name":"abcdef"}"#, "name: \"abcdef\" has 6 characters, more than 5"),
            (
                r#"{"name":null}"#,
                "name: null is not a string; leave the field out instead",
            ),
            ("{}", "name: is missing"),
            (r#"{"name":"a","statsu":"x"}"#, "statsu: profile has no such field"),
            (r#"{"name":"a","stauts":"x"}"#, "stauts: profile has no such field"),
            (r#"{"name":"a","statu":"x"}"#, "is `status` meant?"),
            (
                r#"{"name":"a","status":"off"}"#,
                "status: \"off\" is none of active, paused",
            ),
            (r#"{"name":"a","tags":["x",7]}"#, "tags[1]: 7 is a number, not a string"),
            (r#"{"name":"a","tags":["x","y","z"]}"#, "tags: 3 items are more than 2"),
            (
                r#"{"name":"a","weights":{"k":-1}}"#,
                "weights.k: -1 is below the minimum 0",
            ),
            (r#"{"name":"a","since":"now"}"#, "since: \"now\" is not a time such as"),
            (
                r#"{"age":17,"tags":1}"#,
                "age: 17 is below the minimum 18; tags: 1 is a number, not a list; name: is missing",
            ),
        ] {
            let error = check(text).expect_err(text);
            assert!(error.contains(says), "{text}: {error}");
        }
    }
}
