//! Turns a handler's changes of its state into parts of a commit.
//!
//! A Rust type can drop fields and round numbers. So the state is serialized before and after the handler, and only the differences are
//! applied to the stored text. A patch, unlike a put, also keeps the time to live.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use isx_protocol::commit::{Commit, Edit, EditOp};
use isx_protocol::path::Path;
use isx_protocol::schema::Document;
use isx_protocol::schema::document::{items, kind_of, same};

/// The commit, and the document after it.
type Changed = Result<(Commit, Option<Bytes>), String>;

/// An empty state creates the entity only if other parts of the commit need it.
pub(super) fn create(commit: Commit, state: &str) -> Changed {
    let state = Document::parse(if state == "null" { "{}" } else { state }.as_bytes())?;
    let mut document = Document::empty();
    for (name, value) in state.fields().filter(|(_, value)| *value != "null") {
        document.set(name, value);
    }
    if document.is_empty() && commit.parts().is_empty() {
        return Ok((commit, None));
    }
    let document = document.encode();
    Ok((commit.put(document.clone()), Some(document)))
}

pub(super) fn is_empty(state: &str) -> bool {
    create(Commit::new(), state).is_ok_and(|(_, document)| document.is_none())
}

/// The state of a new entity: that of the type's default, with the schema's defaults in it. `None` if the type cannot hold them.
pub(super) fn with_defaults<S: DeserializeOwned>(state: &str, defaults: &[u8]) -> Option<S> {
    let (mut state, defaults) = (
        Document::parse(state.as_bytes()).unwrap_or_else(|_| Document::empty()),
        Document::parse(defaults).ok()?,
    );
    for (name, value) in defaults.fields() {
        state.set(name, value);
    }
    serde_json::from_slice(&state.encode()).ok()
}

pub(super) fn update(mut commit: Commit, stored: Bytes, before: &str, after: &str) -> Changed {
    if before == after {
        return Ok((commit, Some(stored)));
    }
    let (mut document, mut patch) = (Document::parse(&stored)?, Document::empty());
    for (name, value) in changed_members(&document, before, after)? {
        match value.filter(|value| value != "null") {
            // A patch would merge it with the stored object, and drop its nulls.
            Some(object) if object.starts_with('{') => {
                commit = commit.edit(Edit::new(EditOp::Set, Path::field(&name), &object));
                document.set(&name, object);
            }
            Some(value) => {
                patch.set(&name, value.clone());
                document.set(&name, value);
            }
            None if document.remove(&name).is_some() => patch.set(&name, "null"),
            None => {}
        }
    }
    if !patch.is_empty() {
        commit = commit.patch(patch.encode());
    }
    Ok((commit, Some(document.encode())))
}

/// The members to set in `stored`, and those to remove. A member that serde has filled with a default is set too.
fn changed_members(stored: &Document, before: &str, after: &str) -> Result<Vec<(String, Option<String>)>, String> {
    let (before, after) = (Document::parse(before.as_bytes())?, Document::parse(after.as_bytes())?);
    let (stored, mut before) = (members(stored), members(&before));
    let mut changes = Vec::new();
    for (name, value) in after.fields() {
        let new = match (stored.get(name), before.remove(name)) {
            (Some(_), Some(old)) if old == value => continue,
            (None, Some("null")) if value == "null" => continue,
            (Some(stored), Some(old)) => merge(stored, old, value)?,
            _ => value.to_owned(),
        };
        changes.push((name.to_owned(), Some(new)));
    }
    changes.extend(before.into_keys().map(|name| (name.to_owned(), None)));
    Ok(changes)
}

/// `after`, with the stored text of each part that is the same as `before`.
fn merge(stored: &str, before: &str, after: &str) -> Result<String, String> {
    let all_start_with = |bracket| [stored, before, after].iter().all(|text| text.starts_with(bracket));
    if all_start_with('{') {
        let mut object = Document::parse(stored.as_bytes())?;
        for (name, value) in changed_members(&object, before, after)? {
            match value {
                Some(value) => object.set(&name, value),
                None => drop(object.remove(&name)),
            }
        }
        return Ok(String::from_utf8_lossy(&object.encode()).into_owned());
    }
    if all_start_with('[') && corresponds(stored, before) {
        return merge_items(&items(stored)?, &items(before)?, &items(after)?);
    }
    Ok(after.to_owned())
}

/// An unchanged item keeps its text wherever it moves. A changed item is merged only if the list has kept its length and the old item is gone.
fn merge_items(stored: &[&str], before: &[&str], after: &[&str]) -> Result<String, String> {
    let mut unused = BTreeMap::<&str, Vec<usize>>::new();
    for (at, item) in before.iter().enumerate().rev() {
        unused.entry(item).or_default().push(at);
    }
    let mut sources = Vec::from_iter(
        after
            .iter()
            .enumerate()
            .map(|(at, item)| (before.get(at) == Some(item)).then_some(at)),
    );
    for places in unused.values_mut() {
        places.retain(|&at| after.get(at) != Some(&before[at]));
    }
    for (source, item) in sources.iter_mut().zip(after) {
        *source = source.or_else(|| unused.get_mut(item)?.pop());
    }
    let is_gone = |at: usize| unused[before[at]].binary_search_by(|place| at.cmp(place)).is_ok();
    let mut merged = Vec::new();
    for (at, (source, item)) in sources.into_iter().zip(after).enumerate() {
        merged.push(match source {
            Some(source) => stored[source].to_owned(),
            None if before.len() == after.len() && is_gone(at) => merge(stored[at], before[at], item)?,
            None => (*item).to_owned(),
        });
    }
    Ok(format!("[{}]", merged.join(",")))
}

/// Whether `decoded` is `stored` with at most other precision and other fields. A set, for example, may have reordered a list.
fn corresponds(stored: &str, decoded: &str) -> bool {
    match (kind_of(stored), kind_of(decoded)) {
        _ if stored == decoded => true,
        ("a number", "a number") => stored.parse::<f64>() == decoded.parse::<f64>(),
        ("an array", "an array") => items(stored)
            .ok()
            .zip(items(decoded).ok())
            .is_some_and(|(stored, decoded)| {
                stored.len() == decoded.len() && stored.iter().zip(decoded).all(|(one, other)| corresponds(one, other))
            }),
        ("an object", "an object") => {
            let (Ok(stored), Ok(decoded)) = (Document::parse(stored.as_bytes()), Document::parse(decoded.as_bytes()))
            else {
                return false;
            };
            let stored = members(&stored);
            decoded
                .fields()
                .all(|(name, value)| stored.get(name).is_none_or(|stored| corresponds(stored, value)))
        }
        _ => same(stored, decoded),
    }
}

fn members<'d>(object: &'d Document) -> BTreeMap<&'d str, &'d str> {
    object.fields().collect()
}
