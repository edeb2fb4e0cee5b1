//! Operations on paths. Values that an operation does not touch keep their spelling.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::decimal;
use crate::path::{Path, Segment};
use crate::predicate::{equal, list, order};
use crate::schema::Document;
use crate::schema::document::kind_of;

/// One operation on one path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Edit {
    /// The operation.
    pub op: EditOp,
    /// Its target. Missing objects on the way are created.
    pub path: Path,
    /// The operand, as JSON. `remove` ignores it.
    pub value: String,
}

/// What an [`Edit`] does. A missing number counts as 0, and a missing list as empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EditOp {
    /// Replaces the value.
    Set,
    /// Removes a member or a list item, if it is present.
    Remove,
    /// Adds a number.
    Inc,
    /// Subtracts a number.
    Dec,
    /// Keeps the smaller value. A missing field gets the operand.
    Min,
    /// Keeps the greater value. A missing field gets the operand.
    Max,
    /// Appends an item to a list.
    Append,
    /// Appends an item unless the list has it.
    Add,
    /// Removes all equal items from a list.
    Discard,
}

const NAMES: [(&str, EditOp); 9] = [
    ("set", EditOp::Set),
    ("remove", EditOp::Remove),
    ("inc", EditOp::Inc),
    ("dec", EditOp::Dec),
    ("min", EditOp::Min),
    ("max", EditOp::Max),
    ("append", EditOp::Append),
    ("add", EditOp::Add),
    ("discard", EditOp::Discard),
];

impl Edit {
    /// `value` is JSON.
    pub fn new(op: EditOp, path: Path, value: impl Into<String>) -> Self {
        let value = value.into();
        Self { op, path, value }
    }
}

impl EditOp {
    /// Whether its operand is an item of its target.
    pub fn takes_item(self) -> bool {
        matches!(self, Self::Append | Self::Add | Self::Discard)
    }

    /// Returns what replaces `found` after the operation on the value at `path` inside it. `None` is a missing value.
    pub(super) fn apply(
        self,
        found: Option<&str>,
        path: &[Segment],
        value: &str,
        instants: bool,
    ) -> Result<Option<String>, String> {
        let only_removes = matches!(self, Self::Remove | Self::Discard);
        match path.split_first() {
            _ if found.is_none() && only_removes => Ok(None),
            None => self.compute(found, value, instants),
            Some((Segment::Field(name), rest)) => {
                let found = found.unwrap_or("{}");
                let mut object =
                    Document::parse(found.as_bytes()).map_err(|_| format!("{found:.60} is not an object"))?;
                match self.apply(object.field(name), rest, value, instants)? {
                    Some(new) => object.set(name, new),
                    None => drop(object.remove(name)),
                }
                Ok(Some(String::from_utf8_lossy(&object.encode()).into_owned()))
            }
            Some((&Segment::Index(at), rest)) => {
                let mut items = list(found.unwrap_or("[]"))?;
                let new = match items.get(at) {
                    Some(item) => self.apply(Some(item), rest, value, instants)?,
                    None if only_removes => return Ok(found.map(str::to_owned)),
                    None => return Err(format!("the list has no item {at}; its length is {}", items.len())),
                };
                items.splice(at..=at, new.as_deref());
                Ok(Some(format!("[{}]", items.join(","))))
            }
        }
    }

    fn compute(self, found: Option<&str>, value: &str, instants: bool) -> Result<Option<String>, String> {
        Ok(Some(match self {
            Self::Remove => return Ok(None),
            Self::Set => value.to_owned(),
            Self::Inc | Self::Dec => {
                let found = found.unwrap_or("0");
                if let Some(other) = [found, value].into_iter().find(|text| kind_of(text) != "a number") {
                    return Err(format!("{other:.60} is not a number"));
                }
                decimal::add(found, value, if self == Self::Inc { 1 } else { -1 })?
            }
            Self::Min | Self::Max => {
                let found = found.unwrap_or(value);
                let order = order(found, value, instants)?;
                let replaces = if self == Self::Min {
                    order.is_gt()
                } else {
                    order.is_lt()
                };
                if replaces { value } else { found }.to_owned()
            }
            Self::Append | Self::Add | Self::Discard => {
                let mut items = list(found.unwrap_or("[]"))?;
                match self {
                    Self::Discard => items.retain(|item| !equal(item, value, instants)),
                    Self::Add if items.iter().any(|item| equal(item, value, instants)) => {}
                    _ => items.push(value),
                }
                format!("[{}]", items.join(","))
            }
        }))
    }
}

impl FromStr for EditOp {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = NAMES.iter().find(|(name, _)| *name == text).map(|&(_, op)| op);
        found.ok_or_else(|| {
            format!(
                "`{text:.40}` is not an operation; use one of {}",
                NAMES.map(|(name, _)| name).join(", ")
            )
        })
    }
}

impl fmt::Display for EditOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = NAMES.iter().find(|(_, op)| op == self);
        f.write_str(found.expect("every operation has a name").0)
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{} {}", self.op, self.path))
    }
}
