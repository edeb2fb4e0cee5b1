//! Paths into a document: `budget.total`, `lines[0].quantity`, `visits["example.org"]`.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::scan::{self, Next, Scanner};
use crate::schema::Raw;

/// Most segments of a path.
pub const SEGMENTS_MAX: usize = 16;
/// Longest name in a path, in bytes.
pub const SEGMENT_BYTES_MAX: usize = 1_024;

/// The location of a value in a document. It starts with a field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path(Vec<Segment>);

/// One step of a [`Path`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Segment {
    /// A member of an object.
    Field(String),
    /// An item of a list, counted from 0.
    Index(usize),
}

impl Path {
    /// A top-level field. The name is taken literally.
    pub fn field(name: &str) -> Self {
        Self(vec![Segment::Field(name.to_owned())])
    }

    /// A member of the object at this path. The name is taken literally, so it may come from a user.
    pub fn member(mut self, name: &str) -> Self {
        self.0.push(Segment::Field(name.to_owned()));
        self
    }

    /// The segments, outermost first.
    pub fn segments(&self) -> &[Segment] {
        &self.0
    }

    /// The top-level field, and the path inside it.
    pub fn root(&self) -> (&str, &[Segment]) {
        match self.0.split_first() {
            Some((Segment::Field(name), rest)) => (name, rest),
            _ => ("", &[]),
        }
    }

    /// The value at this path, as the document spells it.
    pub fn get<'a>(&self, json: &'a str) -> Option<&'a str> {
        descend(json, &self.0)
    }

    /// Explains why the path cannot exist in this document: it names a member of a value that is not an object.
    pub fn obstacle(&self, json: &str) -> Option<String> {
        self.obstacle_in(child(json, self.0.first()?)?, |found| found != "null")
    }

    /// The same, given the value of the top-level field, and only for the values that `counts`.
    pub(crate) fn obstacle_in<'a>(&self, mut found: &'a str, counts: fn(&str) -> bool) -> Option<String> {
        for (at, segment) in self.0.iter().enumerate().skip(1) {
            if let Segment::Field(name) = segment
                && !found.starts_with('{')
                && counts(found)
            {
                let outer = Self(self.0[..at].to_vec());
                if !found.starts_with('[') {
                    return Some(format!("`{outer:.100}` is {found:.60}, not an object"));
                }
                if name == "length" {
                    return Some(format!(
                        "`{outer:.100}` is a list, which has no `length`; `{outer:.100}[0] exists` holds unless it is empty"
                    ));
                }
                let (mut meant, index) = (self.clone(), name.parse().ok());
                meant.0.splice(
                    at..at + usize::from(index.is_some()),
                    [Segment::Index(index.unwrap_or(0))],
                );
                return Some(format!("`{outer:.100}` is a list, not an object; write {meant:.200}"));
            }
            found = child(found, segment)?;
        }
        None
    }

    /// Reads the path at the start of `text`, and returns the text after it.
    pub fn parse_prefix(text: &str) -> Result<(Self, &str), String> {
        let invalid = || format!("`{text:.100}` has no valid path; write it like a.b, list[0] or map[\"a.b\"]");
        let (mut segments, mut rest) = (Vec::new(), text);
        while segments.len() <= SEGMENTS_MAX {
            let next = match (rest.strip_prefix('['), rest.strip_prefix('.')) {
                (Some(inner), _) => bracketed(inner),
                _ if segments.is_empty() => bare(rest),
                (_, Some(inner)) => bare(inner),
                _ => break,
            };
            let (segment, after) = next.ok_or_else(invalid)?;
            segments.push(segment);
            rest = after;
        }
        let path = Self(segments);
        path.check().map(|()| (path, rest))
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let is_long = |segment: &Segment| matches!(segment, Segment::Field(name) if name.len() > SEGMENT_BYTES_MAX);
        if !matches!(self.0.first(), Some(Segment::Field(_))) {
            Err("a path must start with a field".to_owned())
        } else if self.0.len() > SEGMENTS_MAX {
            Err(format!("a path can have at most {SEGMENTS_MAX} segments"))
        } else if self.0.iter().any(is_long) {
            Err(format!("a name in a path can have at most {SEGMENT_BYTES_MAX} bytes"))
        } else {
            Ok(())
        }
    }
}

fn is_bare(c: char) -> bool {
    c.is_alphanumeric() || "_-$@".contains(c)
}

fn bare(text: &str) -> Option<(Segment, &str)> {
    // Replicas parse the paths of schemas, so the result must not depend on the compiler's Unicode tables.
    let (name, rest) = text.split_at(text.find(|c: char| c.is_ascii() && !is_bare(c)).unwrap_or(text.len()));
    (!name.is_empty()).then(|| (Segment::Field(name.to_owned()), rest))
}

fn bracketed(text: &str) -> Option<(Segment, &str)> {
    let mut input = Scanner::new(text.as_bytes()).ok()?;
    let value = input.value().ok()?;
    let segment = match value.starts_with('"') {
        true => Segment::Field(scan::name(value).ok()?.into_owned()),
        false => Segment::Index(value.parse::<u32>().ok()? as usize),
    };
    Some((segment, text[input.at()..].strip_prefix(']')?))
}

pub(crate) fn descend<'a>(json: &'a str, segments: &[Segment]) -> Option<&'a str> {
    segments.iter().try_fold(json, child)
}

fn child<'a>(json: &'a str, segment: &Segment) -> Option<&'a str> {
    let mut input = Scanner::new(json.as_bytes()).ok()?;
    let is_open = match segment {
        Segment::Field(_) => input.opens_object(),
        Segment::Index(_) => input.opens_array(),
    };
    for at in (0..).take_while(|_| is_open) {
        let is_wanted = match segment {
            Segment::Field(name) => match input.member(at == 0).ok()? {
                Next::Member(member) => scan::name(member.name).ok()? == *name,
                Next::End(_) => return None,
            },
            Segment::Index(index) => input.item(at == 0).ok()?.then_some(at == *index)?,
        };
        let value = input.value().ok()?;
        if is_wanted {
            return Some(value);
        }
    }
    None
}

impl FromStr for Path {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Self::parse_prefix(text)? {
            (path, "") => Ok(path),
            (_, rest) => Err(format!(
                "unexpected `{rest:.20}` in the path `{text:.100}`; write other names like map[\"a b\"]"
            )),
        }
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(at, segment)| match segment {
            Segment::Index(index) => write!(f, "[{index}]"),
            Segment::Field(name) if !matches!(bare(name), Some((_, ""))) => write!(f, "[{}]", Raw::text(name)),
            Segment::Field(name) if at == 0 => f.write_str(name),
            Segment::Field(name) => write!(f, ".{name}"),
        })
    }
}
