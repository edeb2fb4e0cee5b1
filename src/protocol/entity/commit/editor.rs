//! Evaluates conditions and operations on one document, with the types of its schema and a bound on the work.
use bytes::Bytes;

use super::{Edit, EditOp};
use crate::codec::DOCUMENT_BYTES_MAX;
use crate::json;
use crate::path::{Path, descend};
use crate::predicate::Predicate;
use crate::schema::{Document, FieldType, Schema};

/// Bytes that the conditions, or the operations, of one change may read. Each reads its top-level field once per path segment.
pub const WORK_BYTES_MAX: usize = 16 << 20;

/// A document that is being tested or changed.
#[derive(Debug)]
pub struct Editor<'a> {
    document: Document<'a>,
    schema: Option<&'a Schema>,
    work: usize,
    /// Whether the document may have gained values, and so may exceed the limits on its structure.
    has_grown: bool,
}

impl<'a> Editor<'a> {
    /// Starts from a document that is within the limits.
    pub fn new(document: Document<'a>, schema: Option<&'a Schema>) -> Self {
        Self {
            document,
            schema,
            work: 0,
            has_grown: false,
        }
    }

    /// Returns `None` if the condition holds, or else a text that names the value found.
    ///
    /// # Errors
    /// If the path or the types do not allow the comparison.
    pub fn test(&mut self, predicate: &Predicate) -> Result<Option<String>, String> {
        let Predicate { path, op, value } = predicate;
        let kind = self.operand_type(path, op.takes_item())?;
        if op.takes_value() {
            kind.check_operand(value)?;
        }
        self.charge(path, value, op.takes_item())?;
        let found = self.field(path).and_then(|field| descend(field, path.root().1));
        let holds = op.test(found, value, *kind == FieldType::Timestamp)?;
        Ok((!holds).then(|| format!("the value is {:.60}", found.unwrap_or("missing"))))
    }

    /// Fails for a path such as `lines.0` into a list, which [`Editor::test`] takes for a missing field.
    pub fn check_path(&self, path: &Path) -> Result<(), String> {
        let obstacle = |field| path.obstacle_in(field, |found| found.starts_with('['));
        self.field(path).and_then(obstacle).map_or(Ok(()), Err)
    }

    /// Applies one operation.
    pub fn apply(&mut self, edit: &Edit) -> Result<(), String> {
        let Edit { op, path, value } = edit;
        let (name, rest) = path.root();
        // A field that the schema no longer declares can still be removed.
        let is_removable =
            *op == EditOp::Remove && self.field(path).is_some_and(|field| descend(field, rest).is_some());
        let kind = if is_removable {
            &FieldType::Json
        } else {
            self.operand_type(path, op.takes_item())?
        };
        if *op != EditOp::Remove {
            kind.check_operand(value)?;
        }
        self.charge(path, value, matches!(op, EditOp::Add | EditOp::Discard))?;
        match op.apply(self.field(path), rest, value, *kind == FieldType::Timestamp)? {
            Some(new) => {
                self.has_grown |= new.starts_with(['{', '[']) || self.document.field(name).is_none();
                self.document.set(name, new);
            }
            None => drop(self.document.remove(name)),
        }
        Ok(())
    }

    /// Returns the changed document, if it is within the limits of any document. The caller validates it against the schema.
    pub fn finish(self) -> Result<Bytes, String> {
        let bytes = self.document.encode();
        if bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(format!(
                "the document would have {} bytes; the limit is {DOCUMENT_BYTES_MAX}",
                bytes.len()
            ));
        }
        if self.has_grown {
            json::check_document(&bytes)?;
        }
        Ok(bytes)
    }

    fn operand_type(&self, path: &Path, is_item: bool) -> Result<&'a FieldType, String> {
        self.schema
            .map_or(Ok(&FieldType::Json), |schema| schema.operand_type(path, is_item))
    }

    /// The top-level field of a path. A document that is older than the field reads as if it had the default.
    fn field(&self, path: &Path) -> Option<&str> {
        let name = path.root().0;
        let default = || Some(&*self.schema?.field(name)?.default.as_ref()?.0);
        self.document.field(name).or_else(default)
    }

    fn charge(&mut self, path: &Path, value: &str, searches: bool) -> Result<(), String> {
        let field = self.field(path).unwrap_or("");
        // A search reads the operand once per item.
        let items = if searches { field.matches(',').count() } else { 0 };
        let work = (field.len() + value.len()) * path.segments().len() + self.document.len();
        self.work = (self.work + work).saturating_add(items.saturating_mul(value.len()));
        match self.work <= WORK_BYTES_MAX {
            true => Ok(()),
            false => Err(format!(
                "the change would read more than {} MiB; split it",
                WORK_BYTES_MAX >> 20
            )),
        }
    }
}
