//! What a new version of a schema changes, and which of it documents or senders may break on.
use super::document::Raw;
use super::{Field, FieldType, Schema, number};

/// One difference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Where: `fields.age.min`.
    pub path: String,
    /// What is different now.
    pub text: String,
    /// Why entities that exist may be refused when they are next written, or what is lost; `None`: the change is harmless.
    pub breaking: Option<String>,
}

/// All differences, in the order of the new schema, then what is gone.
pub fn diff(old: &Schema, new: &Schema) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut say = |path: String, text: String, breaking: Option<&str>| {
        changes.push(Change {
            path,
            text,
            breaking: breaking.map(str::to_owned),
        });
    };
    if old.service != new.service {
        let text = format!("{} instead of {}", new.service, old.service);
        say("service".into(), text, Some("it is another service"));
    }
    if old.workflow().is_some() || new.workflow().is_some() {
        workflows(old, new, &mut say);
    }
    let [(old_indexes, old_fields), (new_indexes, new_fields)]: [(Vec<Field>, Vec<Field>); 2] =
        [old, new].map(|schema| {
            schema
                .fields
                .iter()
                .cloned()
                .partition(|field| matches!(field.kind, FieldType::Index(_)))
        });
    fields("", &old_fields, &new_fields, &mut say);
    let [old_indexes, new_indexes] = [old_indexes, new_indexes]
        .map(|all| Vec::from_iter(all.into_iter().map(|index| (index.name, index.kind.encoding()))));
    parts("index", &old_indexes, &new_indexes, |part| &part.0, &mut say);
    relations(old, new, &mut say);
    parts(
        "aggregate",
        &old.aggregates,
        &new.aggregates,
        |part| &part.name,
        &mut say,
    );
    parts("action", &old.actions, &new.actions, |part| &part.name, &mut say);
    let [old_handlers, new_handlers] =
        [old, new].map(|schema| Vec::from_iter(schema.handlers().filter(|_| schema.workflow().is_none())));
    parts("handler", &old_handlers, &new_handlers, |part| &part.name, &mut say);
    let [old_timers, new_timers] = [old, new].map(|schema| Vec::from_iter(schema.timers()));
    // An entity recognises a renamed timer by its message.
    let fires_again = |path: &str| {
        let new = new_timers
            .iter()
            .find(|rule| path.strip_prefix("timer.") == Some(&rule.timer.name) && rule.field.is_some());
        new.is_some_and(|new| {
            let is_gone = |name: &String| new_timers.iter().all(|rule| rule.timer.name != *name);
            let mut former = old_timers
                .iter()
                .filter(|old| old.field == new.field && is_gone(&old.timer.name))
                .peekable();
            former.peek().is_some()
                && former.all(|old| (&old.timer.action, &old.timer.data) != (&new.timer.action, &new.timer.data))
        })
    };
    let mut say_of_timer = |path: String, text: String, _: Option<&str>| {
        let why = (text == "new" && fires_again(&path)).then_some("it replaces a timer with another message, so it fires again where that one has fired; rename and change it in two steps");
        say(path, text, why)
    };
    parts(
        "timer",
        &old_timers,
        &new_timers,
        |part| &part.timer.name,
        &mut say_of_timer,
    );
    if old.allows_direct_writes() != new.allows_direct_writes() {
        let why = old
            .allows_direct_writes()
            .then_some("puts, patches, deletes and commits are refused");
        say("direct_writes".into(), new.allows_direct_writes().to_string(), why);
    }
    if old.drop_refused != new.drop_refused {
        say("drop_refused".into(), format!("{:?}", new.drop_refused), None);
    }
    if old.accepts != new.accepts {
        say("accept".into(), "other messages or conditions".into(), None);
    }
    for pool in old.pools.iter().filter(|pool| !new.pools.contains(pool)) {
        let why = "amounts reserved of it can't be settled any more";
        say(format!("pool.{}", pool.field), "gone".into(), Some(why));
    }
    for pool in new.pools.iter().filter(|pool| !old.pools.contains(pool)) {
        say(format!("pool.{}", pool.field), "new".into(), None);
    }
    let (before, after) = (old.limits.document_bytes, new.limits.document_bytes);
    if before != after {
        let breaking = after < before;
        let why = breaking.then_some("larger documents are refused when they are next written");
        say(
            "limits.document_bytes".into(),
            format!("{after} instead of {before}"),
            why,
        );
    }
    let (before, after) = (old.limits.children_per_update, new.limits.children_per_update);
    if before != after {
        say(
            "limits.children_per_update".into(),
            format!("{after} instead of {before}"),
            None,
        );
    }
    let [before, after] = [old, new].map(|schema| crate::units::span_text(schema.limits.retry_window_ms));
    if before != after {
        say(
            "limits.retry_window".into(),
            format!("{after} instead of {before}"),
            None,
        );
    }
    changes
}

fn workflows(old: &Schema, new: &Schema, say: &mut Say) {
    let (old, new) = match (old.workflow(), new.workflow()) {
        (Some(old), Some(new)) => (old, new),
        (None, _) => return say("workflow".into(), "new".into(), Some("its entities are not runs")),
        (_, None) => return say("workflow".into(), "gone".into(), Some("open runs never continue")),
    };
    if old.keep_ms != new.keep_ms {
        say("workflow.keep".into(), crate::units::span_text(new.keep_ms), None);
    }
    if old.input != new.input {
        let why = narrows(old.input.as_ref(), new.input.as_ref()).then_some("open runs keep their old input");
        say("workflow.input".into(), "changed".into(), why);
    }
    if old.signals != new.signals {
        let is_gone = |name: &String| new.signals.as_ref().is_some_and(|names| !names.contains(name));
        let why = old
            .signals
            .iter()
            .flatten()
            .any(is_gone)
            .then_some("open runs may wait for a signal that is gone");
        say("workflow.signals".into(), "changed".into(), why);
    }
    let was_allowed = |name: &&String| old.signals.as_ref().is_none_or(|names| names.contains(name));
    for name in new.signals.iter().flatten().filter(was_allowed) {
        let (before, after) = (old.signal_type(name), new.signal_type(name));
        if before != after {
            let why = narrows(before, after).then_some("its senders may use the old type");
            say(format!("workflow.signals.{name}"), "changed".into(), why);
        }
    }
    if old.early_signals != new.early_signals {
        say("workflow.early_signals".into(), new.early_signals.to_string(), None);
    }
}

/// Whether data that fits a handler's `old` parameters may not fit the `new` ones. `None` allows any data.
pub fn narrows(old: Option<&FieldType>, new: Option<&FieldType>) -> bool {
    let (Some(old), Some(new)) = (old, new) else {
        return new.is_some();
    };
    let mut is_narrower = false;
    types("", old, new, &mut |_, _, breaking| is_narrower |= breaking.is_some());
    is_narrower
}

type Say<'s> = dyn FnMut(String, String, Option<&str>) + 's;

fn fields(prefix: &str, old: &[Field], new: &[Field], say: &mut Say) {
    for field in new {
        let path = format!("{prefix}fields.{}", field.name);
        let Some(known) = old.iter().find(|known| known.name == field.name) else {
            let breaking = field.required && field.default.is_none();
            say(
                path,
                "new".into(),
                breaking.then_some("it is required and has no default: documents lack it"),
            );
            continue;
        };
        if field.required && !known.required {
            let breaking = field.default.is_none();
            say(
                format!("{path}.required"),
                "required now".into(),
                breaking.then_some("documents without it are refused, and there is no default"),
            );
        } else if known.required && !field.required {
            say(format!("{path}.required"), "optional now".into(), None);
        }
        if field.default != known.default {
            let tell = |value: &Option<Raw>| value.as_ref().map_or("none".to_owned(), Raw::to_string);
            let text = format!("{} instead of {}", tell(&field.default), tell(&known.default));
            say(format!("{path}.default"), text, None);
        }
        if field.index != known.index {
            let text = if field.index {
                "an index is kept"
            } else {
                "no index any more"
            };
            say(format!("{path}.index"), text.into(), None);
        } else if field.index && field.kind.encoding() != known.kind.encoding() {
            say(format!("{path}.index"), "needs a rebuild".into(), None);
        }
        types(&path, &known.kind, &field.kind, say);
    }
    for field in old
        .iter()
        .filter(|field| new.iter().all(|kept| kept.name != field.name))
    {
        let why = "documents that have it are refused when they are next written";
        say(format!("{prefix}fields.{}", field.name), "gone".into(), Some(why));
    }
}

fn types(path: &str, old: &FieldType, new: &FieldType, say: &mut Say) {
    use FieldType::*;
    let narrower = "values outside are refused when the document is next written";
    match (old, new) {
        (
            String {
                min_length: a,
                max_length: b,
            },
            String {
                min_length: c,
                max_length: d,
            },
        ) => {
            let old = (a.unwrap_or(0), b.unwrap_or(u64::MAX));
            let new = (c.unwrap_or(0), d.unwrap_or(u64::MAX));
            lengths(path, old, new, say);
        }
        (Integer { min: a, max: b }, Integer { min: c, max: d })
        | (Number { min: a, max: b }, Number { min: c, max: d })
        | (Integer { min: a, max: b }, Number { min: c, max: d }) => {
            if std::mem::discriminant(old) != std::mem::discriminant(new) {
                say(format!("{path}.type"), "number instead of integer".into(), None);
            }
            bound(
                &format!("{path}.min"),
                a.as_ref(),
                c.as_ref(),
                std::cmp::Ordering::Greater,
                say,
            );
            bound(
                &format!("{path}.max"),
                b.as_ref(),
                d.as_ref(),
                std::cmp::Ordering::Less,
                say,
            );
        }
        (Enum(before), Enum(after)) => {
            for value in before.iter().filter(|value| !after.contains(value)) {
                say(
                    format!("{path}.values"),
                    format!("no `{value}` any more"),
                    Some(narrower),
                );
            }
            for value in after.iter().filter(|value| !before.contains(value)) {
                say(format!("{path}.values"), format!("`{value}` is new"), None);
            }
        }
        (
            Enum(_),
            String {
                min_length: None,
                max_length: None,
            },
        ) => {
            say(format!("{path}.type"), "string instead of enum".into(), None);
        }
        (
            List {
                items: a,
                min_length: b,
                max_length: c,
            },
            List {
                items: d,
                min_length: e,
                max_length: f,
            },
        ) => {
            types(&format!("{path}.items"), a, d, say);
            let old = (b.unwrap_or(0), c.unwrap_or(u64::MAX));
            let new = (e.unwrap_or(0), f.unwrap_or(u64::MAX));
            lengths(path, old, new, say);
        }
        (
            Map {
                items: a,
                max_length: b,
            },
            Map {
                items: c,
                max_length: d,
            },
        ) => {
            types(&format!("{path}.items"), a, c, say);
            lengths(path, (0, b.unwrap_or(u64::MAX)), (0, d.unwrap_or(u64::MAX)), say);
        }
        (Object(old), Object(new)) => fields(&format!("{path}."), old, new, say),
        (old, new) if old == new => {}
        (old, Json) => say(format!("{path}.type"), format!("json instead of {}", old.name()), None),
        (old, new) => say(
            format!("{path}.type"),
            format!("{} instead of {}", new.name(), old.name()),
            Some("values of the old type are refused when the document is next written"),
        ),
    }
}

fn lengths(path: &str, old: (u64, u64), new: (u64, u64), say: &mut Say) {
    let narrower = "values outside are refused when the document is next written";
    let tell = |n: u64| {
        if n == u64::MAX {
            "no limit".to_owned()
        } else {
            n.to_string()
        }
    };
    if old.0 != new.0 {
        let text = format!("{} instead of {}", new.0, old.0);
        say(format!("{path}.min_length"), text, (new.0 > old.0).then_some(narrower));
    }
    if old.1 != new.1 {
        let text = format!("{} instead of {}", tell(new.1), tell(old.1));
        say(format!("{path}.max_length"), text, (new.1 < old.1).then_some(narrower));
    }
}

fn bound(path: &str, old: Option<&Raw>, new: Option<&Raw>, narrower: std::cmp::Ordering, say: &mut Say) {
    if old == new {
        return;
    }
    let breaking = match (old, new) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(old), Some(new)) => number::compare(&new.0, &old.0) == narrower,
    };
    let tell = |value: Option<&Raw>| value.map_or("none".to_owned(), Raw::to_string);
    let why = "values outside are refused when the document is next written";
    say(
        path.to_owned(),
        format!("{} instead of {}", tell(new), tell(old)),
        breaking.then_some(why),
    );
}

fn relations(old: &Schema, new: &Schema, say: &mut Say) {
    for relation in &new.children {
        let path = format!("child_relation.{}", relation.field);
        match old.child_relation(&relation.field) {
            None => say(path, "new".into(), None),
            Some(known) => {
                if known.service != relation.service {
                    let text = format!("{} instead of {}", relation.service, known.service);
                    say(
                        format!("{path}.service"),
                        text,
                        Some("the children that there are belong to no relation any more"),
                    );
                }
                if known.key != relation.key {
                    let text = format!("`{}` instead of `{}`", relation.key, known.key);
                    say(
                        format!("{path}.key"),
                        text,
                        Some("combined objects written for the old name get new children"),
                    );
                }
                if known.on_delete != relation.on_delete {
                    let text = format!("{:?} instead of {:?}", relation.on_delete, known.on_delete).to_lowercase();
                    say(format!("{path}.on_delete"), text, None);
                }
            }
        }
    }
    for relation in old.children.iter().filter(|r| new.child_relation(&r.field).is_none()) {
        let why = "the children that there are belong to no relation any more";
        say(format!("child_relation.{}", relation.field), "gone".into(), Some(why));
    }
    for relation in &new.parents {
        let path = format!("parent_relation.{}", relation.field);
        match old.parents.iter().find(|known| known.field == relation.field) {
            None => say(path, "new".into(), None),
            Some(known) if known.service != relation.service => {
                let text = format!("{} instead of {}", relation.service, known.service);
                say(
                    format!("{path}.service"),
                    text,
                    Some("the field names another kind of parent now"),
                );
            }
            Some(_) => {}
        }
    }
    for relation in old.parents.iter().filter(|r| !new.parents.contains(r)) {
        if !new.parents.iter().any(|known| known.field == relation.field) {
            let why = "these children lose their parents";
            say(format!("parent_relation.{}", relation.field), "gone".into(), Some(why));
        }
    }
}

fn parts<T: PartialEq>(what: &str, old: &[T], new: &[T], name: impl Fn(&T) -> &str, say: &mut Say) {
    for part in new {
        let path = format!("{what}.{}", name(part));
        match old.iter().find(|known| name(known) == name(part)) {
            None => say(path, "new".into(), None),
            Some(known) if known != part => say(path, "changed".into(), None),
            Some(_) => {}
        }
    }
    for part in old
        .iter()
        .filter(|part| !new.iter().any(|known| name(known) == name(part)))
    {
        say(format!("{what}.{}", name(part)), "gone".into(), None);
    }
}

impl FieldType {
    /// The word for it in a schema.
    pub fn name(&self) -> &'static str {
        match self {
            FieldType::String { .. } => "string",
            FieldType::Integer { .. } => "integer",
            FieldType::Number { .. } => "number",
            FieldType::Boolean => "boolean",
            FieldType::Timestamp => "timestamp",
            FieldType::Enum(_) => "enum",
            FieldType::List { .. } => "list",
            FieldType::Map { .. } => "map",
            FieldType::Json => "json",
            FieldType::Object(_) => "object",
            FieldType::Index(_) => "index",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = r#"
        service = "profile"
        fields.age = { type = "integer", min = 18, max = 120 }
        fields.name = { type = "string", max_length = 10 }
        fields.status = { type = "enum", values = ["active", "paused"] }
    "#;

    #[test]
    fn tells_what_breaks_and_what_does_not() {
        let old = Schema::parse(OLD).expect("a schema");
        assert_eq!(diff(&old, &old), []);
        for (from, to, says, breaks) in [
            ("min = 18", "min = 21", "fields.age.min: 21 instead of 18", true),
            ("min = 18", "min = 16", "fields.age.min: 16 instead of 18", false),
            ("min = 18,", "", "fields.age.min: none instead of 18", false),
            ("max = 120", "max = 100", "fields.age.max", true),
            ("\"integer\"", "\"number\"", "number instead of integer", false),
            ("max_length = 10", "max_length = 9", "max_length: 9 instead of 10", true),
            (
                "max_length = 10",
                "max_length = 11",
                "max_length: 11 instead of 10",
                false,
            ),
            (
                "max_length = 10",
                "required = true, max_length = 10",
                "required now",
                true,
            ),
            (
                "max_length = 10",
                "required = true, default = \"x\", max_length = 10",
                "required now",
                false,
            ),
            (", \"paused\"", "", "no `paused` any more", true),
            ("\"paused\"", "\"paused\", \"ended\"", "`ended` is new", false),
            ("fields.name", "fields.title", "fields.name: gone", true),
            ("fields.name", "fields.title", "fields.title: new", false),
        ] {
            let new = Schema::parse(&OLD.replace(from, to)).expect("a schema");
            let changes = diff(&old, &new);
            let found = changes
                .iter()
                .find(|change| format!("{}: {}", change.path, change.text).contains(says));
            let found = found.unwrap_or_else(|| panic!("{from} -> {to}: {changes:?}"));
            assert_eq!(found.breaking.is_some(), breaks, "{from} -> {to}: {found:?}");
        }
    }
}
