//! Finds the fields of existing entities that an import removes, or turns into text.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};

use isx_protocol::path::Path;
use isx_protocol::schema::{Document, Schema, document};

/// Most paths that are collected from one entity, and that a warning names.
const PATHS_MAX: usize = 50;
/// Most paths that are counted.
const COUNTED_MAX: usize = 1000;
/// Longer paths are counted by their start.
const PATH_BYTES_MAX: usize = 1024;
/// With this many losses, their table takes 10 MB.
const SEEN_MAX: usize = 900_000;
/// Stands for the time to live, like the column of that name in an export.
const TIME_TO_LIVE: &str = "isx.expires";

/// What an import does to the fields of one entity and of its children.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) removed: Vec<String>,
    pub(super) retyped: Vec<String>,
    /// The fields that carry a child of another parent.
    pub(super) moved: Vec<String>,
}

impl Losses {
    pub(super) fn append(&mut self, other: Self) {
        self.removed.extend(other.removed);
        self.retyped.extend(other.retyped);
        self.moved.extend(other.moved);
    }
}

/// Hashes of the losses so far, so that records with one key count once. Once it is full, they can count twice.
#[derive(Default)]
pub(super) struct SeenLosses {
    hasher: RandomState,
    hashes: HashSet<u64>,
}

impl SeenLosses {
    /// Returns the losses that no earlier record with this key had.
    pub(super) fn unseen(&mut self, key: &str, mut losses: Losses) -> Losses {
        for (kind, paths) in [&mut losses.removed, &mut losses.retyped, &mut losses.moved]
            .into_iter()
            .enumerate()
        {
            let hash = |path: &String| self.hasher.hash_one((key, kind, path));
            paths.retain(|path| !self.hashes.contains(&hash(path)));
            let room = SEEN_MAX - self.hashes.len();
            paths
                .iter()
                .take(room)
                .for_each(|path| _ = self.hashes.insert(hash(path)));
        }
        losses
    }
}

/// The number of entities in which each path is affected.
#[derive(Debug, Default)]
pub(super) struct Affected {
    counts: BTreeMap<String, u64>,
    /// A path with the greatest `depth`, once `counts` is full.
    deepest: Option<String>,
}

/// Ranks the time to live first, and then fields by their nesting within the entity or child.
fn depth(path: &str) -> usize {
    match path.split_once("[].").map_or(path, |(_, in_child)| in_child) {
        TIME_TO_LIVE => 0,
        path => 1 + path.matches('.').count(),
    }
}

impl Affected {
    /// A path displaces a deeper one if there is no room. A path that was left out never comes back, so the counts are exact.
    pub(super) fn add(&mut self, paths: Vec<String>) {
        for mut path in paths {
            path.truncate(path.floor_char_boundary(PATH_BYTES_MAX));
            path.shrink_to_fit();
            if let Some(count) = self.counts.get_mut(&path) {
                *count += 1;
                continue;
            }
            match &self.deepest {
                Some(deepest) if depth(deepest) <= depth(&path) => continue,
                Some(deepest) => _ = self.counts.remove(deepest),
                None => {}
            }
            self.counts.insert(path, 1);
            if self.counts.len() == COUNTED_MAX {
                self.deepest = self.counts.keys().max_by_key(|path| depth(path)).cloned();
            }
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.counts.len() >= PATHS_MAX
    }

    /// The least nested paths, and among those the most frequent, in alphabetical order.
    pub(super) fn named(&self) -> Vec<(&str, u64)> {
        let mut paths = Vec::from_iter(self.counts.iter().map(|(path, &count)| (path.as_str(), count)));
        paths.sort_by_key(|&(path, count)| (depth(path), Reverse(count)));
        paths.truncate(PATHS_MAX);
        paths.sort_unstable();
        paths
    }

    /// Such as "`name` (2 entities), `status` (1 entity)". `None` if there is no path.
    pub(super) fn text(&self) -> Option<String> {
        let entities = |count: u64| format!("{count} {}", if count == 1 { "entity" } else { "entities" });
        let all = self
            .named()
            .into_iter()
            .map(|(path, count)| format!("`{path:.60}` ({})", entities(count)));
        let more = if self.is_full() { ", and perhaps more" } else { "" };
        (!self.counts.is_empty()).then(|| Vec::from_iter(all).join(", ") + more)
    }
}

/// The spelling does not matter, so `[ 1 ]` equals a default of `[1.0]`.
pub(super) fn has_default(schema: &Schema, field: &str, value: &str) -> bool {
    let default = schema.field(field).and_then(|field| field.default.as_ref());
    default.is_some_and(|default| document::same(&default.0, value))
}

/// The paths of `old` that `new` lacks. A field that has its default loses nothing, because it gets that again.
pub(super) fn removed(old: &[u8], new: &[u8], loses_ttl: bool, schema: Option<&Schema>) -> Vec<String> {
    let is_default = |path: &Path, value: &str| {
        path.segments().len() == 1 && schema.is_some_and(|schema| has_default(schema, path.root().0, value))
    };
    let is_removed =
        |path: &Path, old: &str, new: Option<&str>| new.is_none_or(|new| new == "null") && !is_default(path, old);
    let mut found = Vec::from_iter(loses_ttl.then(|| TIME_TO_LIVE.to_owned()));
    collect(None, old, new, &is_removed, &mut found);
    found
}

/// The paths at which `new` has a text and `old` has not, as after reading CSV without a schema.
pub(super) fn retyped(old: &[u8], new: &[u8]) -> Vec<String> {
    let is_retyped =
        |_: &Path, old: &str, new: Option<&str>| !old.starts_with('"') && new.is_some_and(|new| new.starts_with('"'));
    let mut found = Vec::new();
    collect(None, old, new, &is_retyped, &mut found);
    found
}

/// Tells from a path, its old value and its new one whether it is affected.
type Test<'a> = &'a dyn Fn(&Path, &str, Option<&str>) -> bool;

fn collect(outer: Option<&Path>, old: &[u8], new: &[u8], is_affected: Test<'_>, found: &mut Vec<String>) {
    let (true, Ok(old), Ok(new)) = (old != new, Document::parse(old), Document::parse(new)) else {
        return;
    };
    // Nested objects come last, so that their members do not take the room of this object's fields.
    let mut nested = Vec::new();
    for (name, value) in old.fields().filter(|(_, value)| *value != "null") {
        let path = outer.map_or_else(|| Path::field(name), |outer| outer.clone().member(name));
        match new.field(name) {
            _ if found.len() == PATHS_MAX => return,
            other if is_affected(&path, value, other) => found.push(path.to_string()),
            // Text in place of an object is reported by `retyped`. Any other value lacks all of the object's members.
            Some(other) if value.starts_with('{') && other != "null" && !other.starts_with('"') => {
                nested.push((path, value, if other.starts_with('{') { other } else { "{}" }));
            }
            _ => {}
        }
    }
    for (path, old, new) in nested {
        collect(Some(&path), old.as_bytes(), new.as_bytes(), is_affected, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_loses_its_members_to_any_value_but_text() {
        let lost = |new: &str| {
            removed(
                br#"{"o":{"x":1,"y":{"z":2}}}"#,
                format!(r#"{{"o":{new}}}"#).as_bytes(),
                false,
                None,
            )
        };
        for new in ["5", "true", "[1]", "{}"] {
            assert_eq!(lost(new), ["o.x", "o.y"], "{new}");
        }
        assert_eq!(lost(r#"{"x":1,"y":0}"#), ["o.y.z"]);
        assert_eq!(lost("null"), ["o"]);
        assert!(lost(r#""text""#).is_empty());
    }

    #[test]
    fn a_full_table_displaces_its_deepest_path_and_bounds_each_one() {
        let mut affected = Affected::default();
        affected.add(Vec::from_iter((0..COUNTED_MAX).map(|n| format!("o.k{n}"))));
        let long = "é".repeat(PATH_BYTES_MAX);
        for _ in 0..2 {
            affected.add(vec!["o.late".to_owned(), "top".to_owned(), long.clone()]);
        }
        assert_eq!(affected.counts.len(), COUNTED_MAX);
        let count = |path: &str| affected.counts.get(path).copied();
        assert_eq!(
            ["o.late", "top", &long[..PATH_BYTES_MAX]].map(count),
            [None, Some(2), Some(2)]
        );
    }
}
