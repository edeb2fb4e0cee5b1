//! What must hold between the parts of one schema.
use std::collections::BTreeSet;

use super::{CHILDREN_PER_UPDATE_MAX, ChangeKind, Does, FieldType, PARTS_MAX, Schema, When, number, validate};
use crate::codec::DOCUMENT_BYTES_MAX;
use crate::key::check_service;

/// What must hold between the parts of one schema.
pub(super) fn check(schema: &Schema, problems: &mut Vec<String>) {
    let mut say = |place: String, text: String| problems.push(format!("{place}: {text}"));
    if let Err(error) = check_service(&schema.service)
        && !schema.service.is_empty()
    {
        say("service".into(), error.to_string());
    }
    for field in &schema.fields {
        let is_compound = matches!(field.kind, FieldType::Index(_));
        let place = format!("{}.{}", if is_compound { "index" } else { "fields" }, field.name);
        if !is_name(&field.name) {
            say(place.clone(), NAME_RULE.into());
        }
        if let Some(default) = &field.default {
            for violation in validate::check_value(&format!("{place}.default"), &field.kind, &default.0) {
                problems_push(&mut say, violation);
            }
        }
        if field.index && !is_compound && !field.kind.item().is_scalar() {
            say(
                format!("{place}.index"),
                format!("the type {} cannot be indexed", field.kind.encoding()),
            );
        }
        check_bounds(&place, &field.kind, &mut say);
    }
    let indexes = schema.indexes().count();
    if schema.level.exceeds(indexes, PARTS_MAX) {
        let text = format!(
            "{indexes} fields have `index = true`; at most {PARTS_MAX} may, each index is a service of its own"
        );
        say("fields".into(), text);
    }
    let field_of = |name: &str| schema.field(name);
    check_relations(schema, &mut say);
    let mut names = BTreeSet::new();
    for aggregate in &schema.aggregates {
        let place = format!("aggregate.{}", aggregate.name);
        if !is_name(&aggregate.name) || field_of(&aggregate.name).is_some() {
            say(place.clone(), "its name is not a name of its own".into());
        }
        if schema.child_relation(&aggregate.of).is_none() {
            say(
                format!("{place}.of"),
                format!("there is no child relation `{}`", aggregate.of),
            );
        }
    }
    for action in &schema.actions {
        let place = format!("action ({})", action.name);
        if !is_name(&action.name) || !names.insert(action.name.as_str()) {
            say(place.clone(), "its name is not a name of its own".into());
        }
        if let Some(when) = &action.when {
            check_when(schema, &format!("{place}.when"), when, &mut say);
        }
        let to_children = schema.child_relation(&action.to).is_some();
        if !to_children && !schema.parents.iter().any(|relation| relation.field == action.to) {
            say(
                format!("{place}.to"),
                format!(
                    "`{}` is neither a child relation nor a field that names a parent",
                    action.to
                ),
            );
        }
        if action.on.contains(&ChangeKind::Attach) && !to_children {
            say(format!("{place}.on"), "`attach` needs a child relation in `to`".into());
        }
        if action.does == Does::Detach && !to_children {
            say(format!("{place}.detach"), "only children can be detached".into());
        }
        if let Does::Set { copy, .. } | Does::Call { copy, .. } = &action.does {
            for (_, source) in copy.iter().filter(|(_, source)| field_of(source).is_none()) {
                say(
                    format!("{place}.copy"),
                    format!("{} has no field `{source}`", schema.service),
                );
            }
        }
        if let Some(mark) = &action.mark {
            check_mark(schema, &place, mark, &mut say);
        }
    }
    // A refusal names what was wanted and not the action that wanted it.
    for (at, action) in schema.actions.iter().enumerate() {
        let twin = schema.actions[..at].iter().find(|other| {
            let same_call = match (&action.does, &other.does) {
                (Does::Call { name, .. }, Does::Call { name: other, .. }) => name == other,
                (one, other) => std::mem::discriminant(one) == std::mem::discriminant(other),
            };
            other.to == action.to && same_call && (&other.mark, other.park) != (&action.mark, action.park)
        });
        if let Some(other) = twin {
            let text = format!(
                "a refusal can't be told from one of `{}`: both need the same `refused`",
                other.name
            );
            say(format!("action ({}).refused", action.name), text);
        }
    }
    check_accepts(schema, &mut say);
    schema.check_handlers(&mut say);
    for pool in &schema.pools {
        if !matches!(field_of(&pool.field).map(|f| &f.kind), Some(FieldType::Integer { .. })) {
            say(
                format!("pool.{}", pool.field),
                "a pool is an integer field of its service".into(),
            );
        }
    }
    let limits = &schema.limits;
    if limits.document_bytes == 0 || limits.document_bytes > DOCUMENT_BYTES_MAX {
        say(
            "limits.document_bytes".into(),
            format!("1 to {DOCUMENT_BYTES_MAX} are allowed"),
        );
    }
    if limits.retry_window_ms < super::RETRY_WINDOW_MS {
        say("limits.retry_window".into(), "must be at least 1d".into());
    }
    if limits.children_per_update > CHILDREN_PER_UPDATE_MAX {
        say(
            "limits.children_per_update".into(),
            format!("at most {CHILDREN_PER_UPDATE_MAX} are allowed"),
        );
    }
}

fn problems_push(say: &mut impl FnMut(String, String), violation: validate::Violation) {
    say(violation.path, violation.text);
}

fn check_relations(schema: &Schema, say: &mut impl FnMut(String, String)) {
    let mut services = BTreeSet::new();
    for relation in &schema.children {
        let place = format!("child_relation.{}", relation.field);
        if schema.field(&relation.field).is_some() {
            say(
                place.clone(),
                "there is a field of this name; children are not part of the document".into(),
            );
        }
        if !is_name(&relation.field) || !is_name(&relation.key) {
            say(place.clone(), "it and its key need names".into());
        }
        if relation.service == schema.service {
            say(
                format!("{place}.service"),
                "an entity is not its own service's child".into(),
            );
        }
        if !services.insert(("child", relation.service.as_str())) {
            say(
                format!("{place}.service"),
                format!("{} has a relation already", relation.service),
            );
        }
    }
    for relation in &schema.parents {
        let place = format!("parent_relation.{}", relation.field);
        if !matches!(
            schema.field(&relation.field).map(|f| &f.kind),
            Some(FieldType::String { .. })
        ) {
            say(place.clone(), "the field holds a key: a string".into());
        }
        if relation.service == schema.service {
            say(
                format!("{place}.service"),
                "an entity is not its own service's parent".into(),
            );
        }
        if !services.insert(("parent", relation.service.as_str())) {
            say(
                format!("{place}.service"),
                format!("{} has a relation already", relation.service),
            );
        }
    }
}

fn check_mark(schema: &Schema, place: &str, mark: &str, say: &mut impl FnMut(String, String)) {
    if !matches!(
        schema.field(mark).map(|field| &field.kind),
        Some(FieldType::String { .. })
    ) {
        say(
            format!("{place}.refused.mark"),
            format!("`{mark}` is no field that holds a string"),
        );
    }
}

fn check_accepts(schema: &Schema, say: &mut impl FnMut(String, String)) {
    let mut calls = BTreeSet::new();
    for (at, accept) in schema.accepts.iter().enumerate() {
        let place = match (accept.call_name(), accept.compensated()) {
            (Some(name), _) => format!("accept ({name})"),
            (_, Some(name)) => format!("compensation ({name})"),
            _ => format!("accept[{at}]"),
        };
        schema.check_procedure(accept, &place, say);
        if !calls.insert((place.clone(), accept.from.as_deref())) {
            say(place.clone(), "it is accepted twice".into());
        }
        if let Some(when) = &accept.refuse_when {
            if when.is_about_change() {
                say(
                    format!("{place}.refuse_when"),
                    "`changed` and `was` have no meaning before the change".into(),
                );
            }
            check_when(schema, &format!("{place}.refuse_when"), when, say);
        }
        for (name, value) in &accept.set {
            match schema.field(name) {
                None => say(
                    format!("{place}.set"),
                    format!("{} has no field `{name}`", schema.service),
                ),
                Some(field) => {
                    for violation in validate::check_value(&format!("{place}.set.{name}"), &field.kind, &value.0) {
                        problems_push(say, violation);
                    }
                }
            }
        }
        for (name, _) in accept.copy.iter().filter(|(name, _)| schema.field(name).is_none()) {
            say(
                format!("{place}.copy"),
                format!("{} has no field `{name}`", schema.service),
            );
        }
        for (name, _) in accept
            .set
            .iter()
            .filter(|(name, _)| accept.copy.iter().any(|(other, _)| other == name))
        {
            say(format!("{place}.set"), format!("`{name}` is set twice"));
        }
    }
}

fn check_when(schema: &Schema, place: &str, when: &When, say: &mut impl FnMut(String, String)) {
    let Some(field) = schema.field(&when.field) else {
        if !when.field.is_empty() {
            say(
                place.to_owned(),
                format!("{} has no field `{}`", schema.service, when.field),
            );
        }
        return;
    };
    for value in [&when.was, &when.equals, &when.differs].into_iter().flatten() {
        // A value that the field can't have would never be met.
        for violation in validate::check_value(place, &field.kind, &value.0) {
            problems_push(say, violation);
        }
    }
}

pub(super) fn check_bounds(place: &str, kind: &FieldType, say: &mut impl FnMut(String, String)) {
    match kind {
        FieldType::Integer { min, max } | FieldType::Number { min, max } => {
            if let (Some(min), Some(max)) = (min, max)
                && number::compare(&min.0, &max.0).is_gt()
            {
                say(
                    place.to_owned(),
                    format!("the minimum {min} is above the maximum {max}"),
                );
            }
        }
        FieldType::Object(members) => {
            for member in members {
                let place = format!("{place}.fields.{}", member.name);
                if !is_name(&member.name) {
                    say(place.clone(), NAME_RULE.into());
                }
                if member.default.is_some() {
                    say(format!("{place}.default"), "only top-level fields have defaults".into());
                }
                if member.index {
                    say(
                        format!("{place}.index"),
                        "list a nested field's path in an [index.NAME]".into(),
                    );
                }
                check_bounds(&place, &member.kind, say);
            }
        }
        FieldType::Enum(values) => {
            let mut seen = BTreeSet::new();
            for value in values.iter().filter(|value| !seen.insert(value.as_str())) {
                say(place.to_owned(), format!("`{value}` is named twice"));
            }
        }
        FieldType::String { min_length, max_length }
            if max_length.is_some_and(|max| min_length.is_some_and(|min| min > max)) =>
        {
            say(place.to_owned(), "min_length is above max_length".into());
        }
        FieldType::List { items, .. } | FieldType::Map { items, .. } => {
            check_bounds(&format!("{place}.items"), items, say)
        }
        _ => {}
    }
}

const NAME_RULE: &str = "a field's name has 1 to 64 of a to z, A to Z, 0 to 9, `_` and `-`";

pub(crate) fn is_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    (1..=64).contains(&name.len()) && name.bytes().all(allowed)
}
