//! A document as its fields, each with the bytes it was written in.
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::number;
use crate::json::DEPTH_MAX;
use crate::released::ApplyLevel;
pub use crate::scan::kind_of;
use crate::scan::{self, Next, ObjectWriter, Scanner, Tree};

/// A JSON value as text, compared by what it means.
#[derive(Debug, Clone)]
pub struct Raw(pub Box<str>);

impl PartialEq for Raw {
    fn eq(&self, other: &Self) -> bool {
        same(&self.0, &other.0)
    }
}

impl fmt::Display for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Raw {
    /// A text as a JSON string.
    pub fn text(text: &str) -> Self {
        Self(serde_json::to_string(text).expect("strings can be written").into())
    }
}

/// The text of a JSON string; `None` for another value.
pub fn text(raw: &str) -> Option<Cow<'_, str>> {
    let inner = raw.strip_prefix('"')?;
    if !inner.contains('\\') {
        return inner.strip_suffix('"').map(Cow::Borrowed);
    }
    serde_json::from_str::<String>(raw).ok().map(Cow::Owned)
}

/// Whether two JSON values mean the same: numbers by value, objects in any order.
pub fn same(left: &str, right: &str) -> bool {
    if left == right {
        return true;
    }
    let kind = kind_of(left);
    if kind != kind_of(right) {
        return false;
    }
    match kind {
        "an array" | "an object" => {
            // Each is read once, however deep: to read every level by itself would multiply the length by the depth.
            match (tree_of(left), tree_of(right)) {
                (Ok(left), Ok(right)) => same_trees(&left, &right),
                _ => false,
            }
        }
        _ => same_leaves(kind, left, right),
    }
}

fn tree_of(text: &str) -> Result<Tree<'_>, String> {
    Tree::read(&mut Scanner::new(text.as_bytes())?, 2 * DEPTH_MAX)
}

fn same_trees(left: &Tree<'_>, right: &Tree<'_>) -> bool {
    match (left, right) {
        (Tree::Leaf(left), Tree::Leaf(right)) => {
            let kind = kind_of(left);
            left == right || kind == kind_of(right) && same_leaves(kind, left, right)
        }
        (Tree::Array(left), Tree::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| same_trees(left, right))
        }
        (Tree::Object(left), Tree::Object(right)) => {
            let same_member = |((name, left), (other, right)): (_, _)| name == other && same_trees(left, right);
            left.len() == right.len() && left.iter().zip(right).all(same_member)
        }
        _ => false,
    }
}

fn same_leaves(kind: &str, left: &str, right: &str) -> bool {
    match kind {
        "a number" => number::compare(left, right).is_eq(),
        "a string" => text(left) == text(right),
        _ => false,
    }
}

/// The items of an array.
pub fn items(raw: &str) -> Result<Vec<&str>, String> {
    let mut input = Scanner::new(raw.as_bytes())?;
    if !input.opens_array() {
        return Err(format!("{} is no array", kind_of(raw)));
    }
    let mut items = Vec::new();
    while input.item(items.is_empty())? {
        items.push(input.value()?);
    }
    input.end().map(|()| items)
}

/// An object's fields, in order, with their values as they are written. What is not changed is written again as it was
/// read, white space included.
#[derive(Debug, Clone)]
pub struct Document<'a> {
    fields: Vec<Member<'a>>,
    /// White space before the object's end.
    space: &'a str,
}

#[derive(Debug, Clone)]
struct Member<'a> {
    name: Cow<'a, str>,
    value: Cow<'a, str>,
    /// What was written before the value: comma and name. Both are empty for a field that was added.
    before: (&'a str, &'a str),
}

impl<'a> Document<'a> {
    /// Reads an object. The node that accepted the document has checked it (`protocol::json`); this one only finds its fields.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, String> {
        let mut input = Scanner::new(bytes)?;
        if !input.opens_object() {
            return Err(format!("a JSON object is wanted; this is {}", kind_of(input.value()?)));
        }
        let mut fields = Vec::new();
        let space = loop {
            match input.member(fields.is_empty())? {
                Next::End(space) => break space,
                Next::Member(member) => fields.push(Member {
                    name: scan::name(member.name)?,
                    value: Cow::Borrowed(input.value()?),
                    before: (member.comma, member.lead),
                }),
            }
        };
        input.end().map(|()| Self { fields, space })
    }

    /// An object without fields.
    pub fn empty() -> Self {
        Self {
            fields: Vec::new(),
            space: "",
        }
    }

    /// How many fields there are.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Names and values in order.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields
            .iter()
            .map(|field| (field.name.as_ref(), field.value.as_ref()))
    }

    /// The value of a field, as it is written.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.place(name).map(|at| self.fields[at].value.as_ref())
    }

    /// Where a field is.
    fn place(&self, name: &str) -> Option<usize> {
        let at = self.fields.iter().position(|field| field.name == name);
        steps::count(at.unwrap_or(self.fields.len()));
        at
    }

    /// Whether both hold the same fields with the same bytes, in any order.
    pub fn is_same(&self, other: &Document) -> bool {
        if self.len() != other.len() {
            return false;
        }
        // Mostly they are in the same order.
        let differing = self
            .fields()
            .zip(other.fields())
            .position(|(one, another)| one != another);
        let Some(first) = differing else { return true };
        let rest: BTreeMap<&str, &str> = other.fields().skip(first).collect();
        steps::count(self.len());
        self.fields()
            .skip(first)
            .all(|(name, value)| rest.get(name) == Some(&value))
    }

    /// The text in a field that holds a string.
    pub fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        self.field(name).and_then(text)
    }

    /// Sets a field: in its place where it is there, at the end where it is not.
    pub fn set(&mut self, name: &str, value: impl Into<Cow<'a, str>>) {
        match self.place(name) {
            Some(at) => self.fields[at].value = value.into(),
            None => self.push(name, value),
        }
    }

    /// Adds a field that is not there.
    pub(super) fn push(&mut self, name: &str, value: impl Into<Cow<'a, str>>) {
        self.fields.push(Member {
            name: Cow::Owned(name.to_owned()),
            value: value.into(),
            before: ("", ""),
        });
    }

    /// Takes a field out.
    pub fn remove(&mut self, name: &str) -> Option<Cow<'a, str>> {
        let at = self.place(name)?;
        Some(self.fields.remove(at).value)
    }

    /// About how long it is as text: exact but for a comma, and for escapes in added names. Unit: bytes.
    pub fn encoded_len(&self) -> usize {
        let length = |field: &Member<'_>| {
            let before = match field.before {
                (_, "") => field.name.len() + 4,
                (comma, lead) => comma.len().max(1) + lead.len(),
            };
            before + field.value.len()
        };
        self.fields.iter().map(length).sum::<usize>() + self.space.len() + 2
    }

    /// As text again.
    pub fn encode(&self) -> Bytes {
        self.encode_at(ApplyLevel::CURRENT)
    }

    /// The same by the rules of `level`.
    pub fn encode_at(&self, level: ApplyLevel) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_len());
        let mut object = ObjectWriter::begin(&mut out);
        let keeps_spelling = level.keeps_spelling();
        for field in &self.fields {
            let value = match field.before {
                (comma, lead) if !lead.is_empty() && keeps_spelling => object.kept(comma, lead),
                _ => object.member(&Raw::text(&field.name).0),
            };
            value.extend_from_slice(field.value.as_bytes());
        }
        object.end(if keeps_spelling { self.space } else { "" });
        out.into()
    }
}

/// Counts the names that are compared, for a test of what the worst document costs.
pub(super) mod steps {
    #[cfg(test)]
    thread_local! {
        static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    }

    #[cfg(test)]
    pub fn count(more: usize) {
        STEPS.with(|steps| steps.set(steps.get() + more));
    }

    #[cfg(not(test))]
    pub fn count(_: usize) {}

    /// The names compared since it was last asked.
    #[cfg(test)]
    pub fn take() -> usize {
        STEPS.with(std::cell::Cell::take)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_bytes() {
        let text = r#"{"b": 1.50e2 ,"a":{"x" : [1, 2]},"ü\n":"\u00fc"}"#;
        let mut document = Document::parse(text.as_bytes()).expect("an object");
        assert_eq!(document.field("b"), Some("1.50e2"));
        assert_eq!(document.text("ü\n").as_deref(), Some("ü"));
        document.set("c", "true");
        document.set("b", "2");
        document.remove("a");
        assert_eq!(document.encode(), r#"{"b": 2,"ü\n":"\u00fc","c":true}"#);
    }

    #[test]
    fn values_are_the_same_by_meaning() {
        for (left, right, equal) in [
            ("1.0", "1", true),
            (r#""a""#, r#""\u0061""#, true),
            (r#"{"a":1,"b":[2]}"#, r#"{ "b":[2.0], "a":1 }"#, true),
            (r#"{"a":1}"#, r#"{"a":1,"b":null}"#, false),
            ("[1,2]", "[2,1]", false),
            ("null", "false", false),
            ("true", "false", false),
        ] {
            assert_eq!(same(left, right), equal, "{left} {right}");
            assert_eq!(same(right, left), equal, "{right} {left}");
        }
    }
}
