//! A schema's TOML text to a checked [`Schema`]; every problem with its path, several at once.
use std::fmt;

use super::coherent::check;
use super::source::{self, Table, Value};
use super::{
    Accept, Action, Aggregate, CHILDREN_PER_UPDATE, ChangeKind, ChildRelation, Does, FIELDS_MAX, FORMAT, Field,
    FieldType, Limits, OnDelete, PARTS_MAX, PROBLEMS_MAX, ParentRelation, Pool, Raw, SCHEMA_BYTES_MAX, Schema, Taken,
    When,
};
use crate::codec::DOCUMENT_BYTES_MAX;
use crate::released::ApplyLevel;
use crate::units::parse_size;

mod handlers;
mod indexes;
mod procedure;

/// Why a text is not a schema, or why schemas do not fit together: each problem begins with the place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaError {
    /// At least one, at most [`PROBLEMS_MAX`].
    pub problems: Vec<String>,
}

impl fmt::Display for SchemaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problems.join("\n"))
    }
}

impl std::error::Error for SchemaError {}

impl Schema {
    /// Reads and checks a schema's text.
    pub fn parse(text: &str) -> Result<Self, SchemaError> {
        Self::parse_at(text, ApplyLevel::CURRENT)
    }

    /// A setting in the text that the previous release does not know. Its nodes could not read the schema.
    pub fn new_setting(text: &str) -> Option<&'static str> {
        let table = source::read(text, ApplyLevel::CURRENT).ok()?;
        let (workflow, limits) = (table.get("workflow"), table.get("limits"));
        let signals = workflow.and_then(|workflow| workflow.get("signals"));
        let all = [
            (
                "limits.retry_window",
                limits.and_then(|limits| limits.get("retry_window")),
            ),
            (
                "workflow.early_signals",
                workflow.and_then(|workflow| workflow.get("early_signals")),
            ),
            (
                "a signal's type",
                signals.filter(|signals| matches!(signals, Value::Table(_))),
            ),
            ("a workflow's field", workflow.and(table.get("fields"))),
            ("a workflow's index", workflow.and(table.get("index"))),
        ];
        all.into_iter().find_map(|(name, value)| value.map(|_| name))
    }

    pub(super) fn parse_at(text: &str, level: ApplyLevel) -> Result<Self, SchemaError> {
        let fail = |problem: String| SchemaError {
            problems: vec![problem],
        };
        if text.len() > SCHEMA_BYTES_MAX {
            let long = format!(
                "the schema has {} bytes; at most {SCHEMA_BYTES_MAX} are allowed",
                text.len()
            );
            return Err(fail(long));
        }
        let table = source::read(text, level).map_err(|(at, problem)| {
            let before = &text.as_bytes()[..at.min(text.len())];
            let line = before.iter().filter(|&&byte| byte == b'\n').count() + 1;
            fail(format!("line {line}: {problem}"))
        })?;
        if let Some(Value::Integer(format)) = table.get("format")
            && *format > i64::from(FORMAT)
        {
            return Err(fail(format!(
                "format: {format} is newer than what this isx reads ({FORMAT}); upgrade it first"
            )));
        }
        let mut problems = Vec::new();
        let schema = read_schema(table, level, &mut problems);
        check(&schema, &mut problems);
        if problems.is_empty() {
            return Ok(schema);
        }
        problems.truncate(PROBLEMS_MAX);
        Err(SchemaError { problems })
    }
}

/// A table that is read key by key; what is left at the end is unknown.
struct Reader<'p> {
    path: String,
    table: Table,
    problems: &'p mut Vec<String>,
}

impl Reader<'_> {
    fn place(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    fn problem(&mut self, key: &str, text: impl fmt::Display) {
        let problem = format!("{}: {text}", self.place(key));
        self.problems.push(problem);
    }

    fn take<T>(&mut self, key: &str, what: &str, read: impl FnOnce(Value) -> Result<T, Value>) -> Option<T> {
        match read(self.table.remove(key)?) {
            Ok(value) => Some(value),
            Err(other) => {
                self.problem(key, format!("{other} is not {what}"));
                None
            }
        }
    }

    fn text(&mut self, key: &str) -> Option<String> {
        self.take(key, "a string", |value| match value {
            Value::String(text) => Ok(text),
            other => Err(other),
        })
    }

    fn text_required(&mut self, key: &str) -> String {
        let known = self.table.contains_key(key);
        self.text(key).unwrap_or_else(|| {
            if !known {
                self.problem(key, "is missing");
            }
            String::new()
        })
    }

    fn flag(&mut self, key: &str) -> bool {
        let flag = self.take(key, "true or false", |value| match value {
            Value::Boolean(flag) => Ok(flag),
            other => Err(other),
        });
        flag.unwrap_or(false)
    }

    fn count(&mut self, key: &str) -> Option<u64> {
        self.take(key, "a number of 0 or more", |value| match value {
            Value::Integer(n) if n >= 0 => Ok(n as u64),
            other => Err(other),
        })
    }

    /// A number of bytes, or text with a unit.
    fn size(&mut self, key: &str) -> Option<u64> {
        self.take(key, "a size such as 65536 or \"64KiB\"", |value| match &value {
            Value::Integer(n) if *n >= 0 => Ok(*n as u64),
            Value::String(text) => parse_size(text).map_err(|_| value),
            _ => Err(value),
        })
    }

    fn texts(&mut self, key: &str) -> Option<Vec<String>> {
        self.take(key, "a list of strings", |value| match &value {
            Value::Array(items) => {
                let texts: Option<Vec<String>> = items.iter().map(|item| item.as_str().map(str::to_owned)).collect();
                texts.ok_or(value)
            }
            _ => Err(value),
        })
    }

    fn constant(&mut self, key: &str) -> Option<Raw> {
        self.table.remove(key).map(|value| value.json())
    }

    fn constants(&mut self, key: &str) -> Vec<(String, Raw)> {
        let table = self.table(key).unwrap_or_default();
        table.iter().map(|(name, value)| (name.clone(), value.json())).collect()
    }

    fn names(&mut self, key: &str) -> Vec<(String, String)> {
        let mut names = Vec::new();
        for (name, value) in self.table(key).unwrap_or_default() {
            match value {
                Value::String(text) => names.push((name, text)),
                other => self.problem(&format!("{key}.{name}"), format!("{other} is not the name of a field")),
            }
        }
        names
    }

    fn table(&mut self, key: &str) -> Option<Table> {
        self.take(key, "a table", |value| match value {
            Value::Table(table) => Ok(table),
            other => Err(other),
        })
    }

    /// Reads a table of tables, or one table.
    fn inner<T>(&mut self, key: &str, table: Table, read: impl FnOnce(&mut Reader) -> T) -> T {
        let mut inner = Reader {
            path: self.place(key),
            table,
            problems: &mut *self.problems,
        };
        let value = read(&mut inner);
        inner.finish();
        value
    }

    fn one<T>(&mut self, key: &str, read: impl FnOnce(&mut Reader) -> T) -> Option<T> {
        let table = self.table(key)?;
        Some(self.inner(key, table, read))
    }

    fn named<T>(&mut self, key: &str, read: impl Fn(String, &mut Reader) -> T) -> Vec<T> {
        let mut all = Vec::new();
        for (name, value) in self.table(key).unwrap_or_default() {
            let place = format!("{key}.{name}");
            match value {
                Value::Table(table) => all.push(self.inner(&place, table, |inner| read(name, inner))),
                other => self.problem(&place, format!("{other} is not a table")),
            }
        }
        if all.len() > PARTS_MAX.max(if key == "fields" { FIELDS_MAX } else { 0 }) {
            self.problem(key, format!("{} are too many", all.len()));
        }
        all
    }

    fn listed<T>(&mut self, key: &str, read: impl Fn(&mut Reader) -> T) -> Vec<T> {
        let items = self.take(key, "a list of tables", |value| match value {
            Value::Array(items) => Ok(items),
            other => Err(other),
        });
        let mut all = Vec::new();
        for (at, item) in items.unwrap_or_default().into_iter().enumerate() {
            let place = match item.get("name").or_else(|| item.get("call")).and_then(Value::as_str) {
                Some(name) => format!("{key}[{at}] ({name})"),
                None => format!("{key}[{at}]"),
            };
            match item {
                Value::Table(table) => all.push(self.inner(&place, table, &read)),
                other => self.problem(&place, format!("{other} is not a table")),
            }
        }
        if all.len() > PARTS_MAX {
            self.problem(key, format!("{} are too many; at most {PARTS_MAX}", all.len()));
        }
        all
    }

    fn finish(self) {
        for key in self.table.keys() {
            let problem = format!("{}: there is no such setting", self.place(key));
            self.problems.push(problem);
        }
    }
}

fn read_schema(table: Table, level: ApplyLevel, problems: &mut Vec<String>) -> Schema {
    let mut top = Reader {
        path: String::new(),
        table,
        problems,
    };
    top.table.remove("format");
    let service = top.text_required("service");
    let workflow = handlers::read_workflow(&mut top);
    let mut fields = match workflow {
        Some(_) => handlers::read_run_fields(&mut top),
        None => top.named("fields", |name, inner| read_field(name, inner, 0)),
    };
    let children = top.named("child_relation", |field, inner| {
        let (mark, park) = read_refused(inner);
        ChildRelation {
            field,
            service: inner.text_required("service"),
            key: inner.text("key").unwrap_or_else(|| "key".to_owned()),
            on_delete: match inner.text("on_delete").as_deref() {
                Some("cascade") => OnDelete::Cascade,
                Some("refuse") => OnDelete::Refuse,
                Some("detach") | None => OnDelete::Detach,
                Some(other) => {
                    inner.problem("on_delete", format!("`{other}` is none of cascade, detach, refuse"));
                    OnDelete::Detach
                }
            },
            mark,
            park,
        }
    });
    let parents = top.named("parent_relation", |field, inner| {
        let service = inner.text_required("service");
        (ParentRelation { field, service }, inner.flag("index"))
    });
    for (relation, index) in &parents {
        // The field needs no declaration of its own: it holds a key.
        if let Some(field) = fields.iter_mut().find(|field| field.name == relation.field) {
            field.index |= index;
        } else {
            fields.push(Field {
                name: relation.field.clone(),
                kind: FieldType::String {
                    min_length: None,
                    max_length: None,
                },
                required: false,
                default: None,
                index: *index,
            });
        }
    }
    // `Schema::field` looks them up by name.
    if level.sorts_fields() {
        fields.sort_by(|one, other| one.name.cmp(&other.name));
    }
    let aggregates = top.named("aggregate", |name, inner| {
        let (sum, count) = (inner.text("sum"), inner.flag("count"));
        if sum.is_some() == count {
            inner.problem("count", "either `count = true` or `sum = \"FIELD\"` is wanted");
        }
        Aggregate {
            name,
            of: inner.text_required("of"),
            sum,
            when: inner.one("when", read_when),
        }
    });
    let actions = top.listed("action", read_action);
    let mut accepts = top.listed("accept", read_accept);
    accepts.extend(top.listed("compensation", procedure::read_compensation));
    let (handlers, direct_writes) = handlers::read(&mut top, workflow.is_some());
    let timers = top.named("timer", handlers::read_timer);
    let drop_refused = handlers::read_drop_refused(&mut top);
    let pools = top.named("pool", |field, _| Pool { field });
    let limits = top.one("limits", |inner| Limits {
        document_bytes: inner.size("document_bytes").unwrap_or(DOCUMENT_BYTES_MAX as u64) as usize,
        children_per_update: inner.count("children_per_update").unwrap_or(CHILDREN_PER_UPDATE as u64) as usize,
        retry_window_ms: handlers::span(inner, "retry_window", crate::units::ANY).unwrap_or(super::RETRY_WINDOW_MS),
    });
    let mut schema = Schema {
        level,
        service,
        fields,
        children,
        parents: parents.into_iter().map(|(relation, _)| relation).collect(),
        aggregates,
        actions,
        accepts,
        handlers,
        timers,
        workflow,
        direct_writes,
        drop_refused,
        pools,
        limits: limits.unwrap_or(Limits {
            document_bytes: DOCUMENT_BYTES_MAX,
            children_per_update: CHILDREN_PER_UPDATE,
            retry_window_ms: super::RETRY_WINDOW_MS,
        }),
    };
    indexes::read(&mut top, &mut schema);
    top.finish();
    schema
}

fn read_field(name: String, inner: &mut Reader, depth: usize) -> Field {
    Field {
        name,
        kind: read_type(inner, depth),
        required: inner.flag("required"),
        default: inner.constant("default"),
        index: inner.flag("index"),
    }
}

fn read_type(inner: &mut Reader, depth: usize) -> FieldType {
    let kind = inner.text_required("type");
    match kind.as_str() {
        "string" => FieldType::String {
            min_length: inner.count("min_length"),
            max_length: inner.count("max_length"),
        },
        "integer" | "number" => {
            let (min, max) = (bound(inner, "min", &kind), bound(inner, "max", &kind));
            if kind == "integer" {
                FieldType::Integer { min, max }
            } else {
                FieldType::Number { min, max }
            }
        }
        "boolean" => FieldType::Boolean,
        "timestamp" => FieldType::Timestamp,
        "enum" => {
            let values = inner.texts("values").unwrap_or_default();
            if values.is_empty() {
                inner.problem("values", "an enum names its values");
            }
            FieldType::Enum(values)
        }
        "list" | "map" => {
            let deeper = |items: &mut Reader| {
                if depth < NESTING_MAX {
                    read_type(items, depth + 1)
                } else {
                    items.problem("type", format!("nested more than {NESTING_MAX} deep"));
                    FieldType::Json
                }
            };
            let items = Box::new(inner.one("items", deeper).unwrap_or(FieldType::Json));
            if kind == "list" {
                FieldType::List {
                    items,
                    min_length: inner.count("min_length"),
                    max_length: inner.count("max_length"),
                }
            } else {
                FieldType::Map {
                    items,
                    max_length: inner.count("max_length"),
                }
            }
        }
        "object" if depth < NESTING_MAX => {
            FieldType::Object(inner.named("fields", |name, member| read_field(name, member, depth + 1)))
        }
        "object" => {
            inner.problem("type", format!("nested more than {NESTING_MAX} deep"));
            inner.table.clear();
            FieldType::Json
        }
        "json" => FieldType::Json,
        "" => FieldType::Json,
        other => {
            inner.problem(
                "type",
                format!(
                    "`{other}` is none of string, integer, number, boolean, timestamp, enum, list, map, object, json"
                ),
            );
            inner.table.clear();
            FieldType::Json
        }
    }
}

const NESTING_MAX: usize = 8;

fn bound(inner: &mut Reader, key: &str, kind: &str) -> Option<Raw> {
    inner.take(key, &format!("a bound of {kind}"), |value| match value {
        Value::Integer(_) => Ok(value.json()),
        Value::Float(_) if kind == "number" => Ok(value.json()),
        other => Err(other),
    })
}

fn read_when(inner: &mut Reader) -> When {
    let when = When {
        field: inner.text_required("field"),
        changed: inner.flag("changed"),
        was: inner.constant("was"),
        equals: inner.constant("equals"),
        differs: inner.constant("differs"),
    };
    if !when.is_about_change() && when.equals.is_none() && when.differs.is_none() {
        inner.problem("field", "one of `changed`, `was`, `equals`, `differs` is wanted");
    }
    when
}

fn read_action(inner: &mut Reader) -> Action {
    let name = inner.text_required("name");
    let mut on = Vec::new();
    for kind in inner.texts("on").unwrap_or_default() {
        match kind.as_str() {
            "put" => on.push(ChangeKind::Put),
            "patch" => on.push(ChangeKind::Patch),
            "delete" => on.push(ChangeKind::Delete),
            "attach" => on.push(ChangeKind::Attach),
            other => inner.problem("on", format!("`{other}` is none of put, patch, delete, attach")),
        }
    }
    if on.is_empty() {
        inner.problem("on", "at least one of put, patch, delete is wanted");
    }
    let when = inner.one("when", read_when);
    let to = inner.text_required("to");
    let (set, copy) = (inner.constants("set"), inner.names("copy"));
    let (delete, detach, call) = (inner.flag("delete"), inner.flag("detach"), inner.text("call"));
    let params = inner.constants("params");
    let sets = call.is_none() && !(set.is_empty() && copy.is_empty());
    if u8::from(sets) + u8::from(delete) + u8::from(detach) + u8::from(call.is_some()) != 1 {
        inner.problem(
            "to",
            "exactly one of `set`/`copy`, `delete`, `detach`, `call` is wanted",
        );
    }
    if call.is_none() && !params.is_empty() {
        inner.problem("params", "only a `call` has parameters");
    }
    if call.is_some() && !set.is_empty() {
        inner.problem("set", "a `call` has `params`; what they set is the receiver's business");
    }
    let does = match call {
        Some(name) => Does::Call { name, params, copy },
        None if delete => Does::Delete,
        None if detach => Does::Detach,
        None => Does::Set { set, copy },
    };
    let (mark, park) = read_refused(inner);
    Action {
        name,
        on,
        when,
        to,
        does,
        mark,
        park,
    }
}

/// `refused = { mark = "FIELD", park = true }`, either or both.
fn read_refused(inner: &mut Reader) -> (Option<String>, bool) {
    let read = inner.one("refused", |inner| {
        let is_marked = inner.table.contains_key("mark");
        let (mark, park) = (inner.text("mark"), inner.flag("park"));
        if !is_marked && !park {
            inner.problem("mark", "`mark = \"FIELD\"`, `park = true` or both are wanted");
        }
        (mark, park)
    });
    read.unwrap_or((None, false))
}

fn read_accept(inner: &mut Reader) -> Accept {
    let (call, on) = (inner.text("call"), inner.text("on"));
    let what = match (call, on.as_deref()) {
        (Some(name), None) => Taken::Call(name),
        (None, Some("put")) => Taken::Put,
        (None, Some("set")) => Taken::Set,
        (None, Some("delete")) => Taken::Delete,
        (None, Some("detach")) => Taken::Detach,
        _ => {
            inner.problem(
                "call",
                "either `call = \"NAME\"` or `on` with one of put, set, delete, detach is wanted",
            );
            Taken::Put
        }
    };
    let refuse_when = inner.one("refuse_when", read_when);
    let reason = inner.text("reason").unwrap_or_default();
    if refuse_when.is_some() == reason.is_empty() && (reason.is_empty() || !inner.table.contains_key("if")) {
        inner.problem("reason", "`refuse_when` and `reason` go together");
    }
    let (set, copy) = (inner.constants("set"), inner.names("copy"));
    let sets_something = !set.is_empty() || !copy.is_empty();
    if sets_something && !matches!(what, Taken::Call(_)) {
        inner.problem("set", "only a `call` says what it sets; the others bring it along");
    }
    Accept {
        what,
        procedure: procedure::read_procedure(inner),
        from: inner.text("from"),
        refuse_when,
        reason,
        set,
        copy,
    }
}
