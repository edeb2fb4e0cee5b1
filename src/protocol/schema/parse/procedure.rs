//! Reads `if`, `ops` and `[[compensation]]`.
use std::str::FromStr;

use super::Reader;
use crate::commit::{Edit, EditOp};
use crate::predicate::{self, Predicate};
use crate::schema::procedure::Procedure;
use crate::schema::{Accept, PARTS_MAX, Taken};

/// `None` if the `[[accept]]` has no conditions or operations.
pub(super) fn read_procedure(inner: &mut Reader) -> Option<Procedure> {
    if !["if", "ops", "reset"].iter().any(|key| inner.table.contains_key(*key)) {
        return None;
    }
    let mut conditions = Vec::new();
    for (at, text) in inner.texts("if").unwrap_or_default().iter().enumerate() {
        match read_condition(text) {
            Ok(condition) => conditions.push(condition),
            Err(why) => inner.problem(&format!("if[{at}]"), why),
        }
    }
    if conditions.len() > PARTS_MAX {
        inner.problem("if", format!("at most {PARTS_MAX} conditions are allowed"));
    }
    let edits = inner.listed("ops", read_edit).into_iter().flatten().collect();
    Some(Procedure {
        conditions,
        edits,
        resets: inner.texts("reset").unwrap_or_default(),
    })
}

pub(super) fn read_compensation(inner: &mut Reader) -> Accept {
    let edits = inner.listed("ops", read_edit);
    if edits.is_empty() {
        inner.problem("ops", "a compensation needs at least one operation");
    }
    let procedure = Procedure {
        conditions: Vec::new(),
        edits: edits.into_iter().flatten().collect(),
        resets: Vec::new(),
    };
    Accept {
        what: Taken::Compensation(inner.text_required("call")),
        procedure: Some(procedure),
        from: Some(inner.text_required("to")),
        refuse_when: None,
        reason: String::new(),
        set: Vec::new(),
        copy: Vec::new(),
    }
}

fn read_condition(text: &str) -> Result<(Predicate, Option<String>), String> {
    let name = predicate::split(text)?.2.trim_ascii().strip_prefix('$');
    if let Some(name) = name.filter(|name| !crate::schema::coherent::is_name(name)) {
        return Err(format!("`${name}` is not the name of a parameter"));
    }
    Ok((predicate::stored(text)?, name.map(str::to_owned)))
}

fn read_edit(inner: &mut Reader) -> Option<(Edit, Option<String>)> {
    let (op, path) = (parsed(inner, "op"), parsed(inner, "path"));
    let (value, name) = (inner.constant("value"), inner.text("param"));
    match (op?, u8::from(value.is_some()) + u8::from(name.is_some())) {
        (EditOp::Remove, 1..) => inner.problem("op", "`remove` takes no `value` or `param`"),
        (EditOp::Remove, _) | (_, 1) => {}
        _ => inner.problem("op", "give either `value` or `param`"),
    }
    Some((
        Edit::new(op?, path?, value.as_ref().map_or("null", |value| &value.0)),
        name,
    ))
}

fn parsed<T: FromStr<Err = String>>(inner: &mut Reader, key: &str) -> Option<T> {
    let text = inner.text_required(key);
    text.parse().map_err(|why| inner.problem(key, why)).ok()
}
