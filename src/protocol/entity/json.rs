//! What a document must be, and how a merge patch changes it.
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;

use crate::released::{self, ApplyLevel};
use crate::scan::{self, Next, ObjectWriter, Scanner};

/// Deepest nesting of a document. Unit: levels.
pub const DEPTH_MAX: usize = 64;
/// Most members of one object. Unit: members. Bounds every search through the members of an object.
pub const MEMBERS_MAX: usize = 10_000;
/// Most values in one document, over all its levels. Unit: values. A document of 1 MiB could hold 500,000, and every reader
/// of it pays for each; with this bound checking the worst document takes about as long as syncing it.
pub const VALUES_MAX: usize = 100_000;

/// Checks that `document` is one JSON object: UTF-8, no field name twice, nested at most [`DEPTH_MAX`] deep, at most
/// [`MEMBERS_MAX`] members in an object and [`VALUES_MAX`] values in all. One pass; the error says where.
pub fn check_document(document: &[u8]) -> Result<(), String> {
    let mut input = Scanner::new(document)?;
    expect_object(&mut input, "a document")?;
    let mut check = Check { values: 0 };
    check.value(&mut input, 0)?;
    input.end()
}

/// The JSON value that a text consists of, without white space around it. Only its grammar is checked.
pub fn value(text: &str) -> Result<&str, String> {
    let mut input = Scanner::new(text.as_bytes())?;
    let value = input.value()?;
    input.end().map(|()| value)
}

/// The document that `patch` makes of `document` (RFC 7396), in one pass over each. What the patch does not name keeps its
/// bytes, white space included; what the patch brings keeps the spelling that it came with. The result is checked.
pub fn merge_patch(document: &[u8], patch: &[u8]) -> Result<Bytes, String> {
    let mut patch_text = Scanner::new(patch)?;
    expect_object(&mut patch_text, "a merge patch")?;
    let patch = Members::read(&mut patch_text, 0)?;
    patch_text.end()?;
    let mut target = Scanner::new(document)?;
    expect_object(&mut target, "a document")?;
    let mut out = Vec::with_capacity(document.len() + patch_text.at());
    let space = document.iter().take_while(|byte| byte.is_ascii_whitespace());
    out.extend(space);
    patch.merge(Some(&mut target), &mut out)?;
    let end = target.at();
    target.end()?;
    out.extend_from_slice(&document[end..]);
    check_document(&out)?;
    Ok(out.into())
}

/// [`merge_patch`] by the rules of `level`.
pub fn merge_patch_at(document: &[u8], patch: &[u8], level: ApplyLevel) -> Result<Bytes, String> {
    match level.keeps_spelling() {
        true => merge_patch(document, patch),
        false => released::merge_patch(document, patch).map_err(|error| error.to_string()),
    }
}

/// Fails unless an object is next.
fn expect_object(input: &mut Scanner<'_>, what: &str) -> Result<(), String> {
    if input.clone().opens_object() {
        return Ok(());
    }
    let kind = scan::kind_of(input.value()?);
    Err(format!("{what} is a JSON object, and this is {kind}"))
}

fn twice(input: &Scanner<'_>, name: &str, end: usize) -> String {
    input.failed(format_args!("field `{name}` occurs twice"), end)
}

/// What a patch wants of one value.
enum Patch<'p> {
    Remove,
    Set(&'p str),
    Merge(Members<'p>),
}

/// What a patch wants of an object's members.
struct Members<'p> {
    /// Names as they are written, in order.
    all: Vec<(&'p str, Patch<'p>)>,
    /// Where each name is in `all`.
    by_name: BTreeMap<Cow<'p, str>, usize>,
}

impl<'p> Members<'p> {
    /// Reads the object that is next.
    fn read(input: &mut Scanner<'p>, depth: usize) -> Result<Self, String> {
        let mut members = Members {
            all: Vec::new(),
            by_name: BTreeMap::new(),
        };
        input.opens_object();
        while let Next::Member(member) = input.member(members.all.is_empty())? {
            if depth == DEPTH_MAX {
                return Err(too_deep(input));
            }
            match members.by_name.entry(scan::name(member.name)?) {
                Entry::Occupied(known) => return Err(twice(input, known.key(), member.name_end)),
                Entry::Vacant(place) => place.insert(members.all.len()),
            };
            let patch = if input.clone().opens_object() {
                Patch::Merge(Members::read(input, depth + 1)?)
            } else {
                match input.value()? {
                    "null" => Patch::Remove,
                    value => Patch::Set(value),
                }
            };
            members.all.push((member.name, patch));
        }
        Ok(members)
    }

    /// Writes the object that comes of `target`; where that is no object, of an empty one.
    fn merge(&self, target: Option<&mut Scanner<'_>>, out: &mut Vec<u8>) -> Result<(), String> {
        let mut is_done = vec![false; self.all.len()];
        let mut object = ObjectWriter::begin(out);
        let mut space = "";
        if let Some(target) = target {
            if target.opens_object() {
                space = self.merge_members(target, &mut object, &mut is_done)?;
            } else {
                target.value()?;
            }
        }
        for ((name, patch), _) in self.all.iter().zip(&is_done).filter(|(_, is_done)| !**is_done) {
            match patch {
                Patch::Remove => {}
                Patch::Set(value) => object.member(name).extend_from_slice(value.as_bytes()),
                Patch::Merge(members) => members.merge(None, object.member(name))?,
            }
        }
        object.end(space);
        Ok(())
    }

    /// Writes what becomes of the members of `target`, and notes which of the patch's were among them. What comes back is
    /// the white space before the object's end.
    fn merge_members<'t>(
        &self,
        target: &mut Scanner<'t>,
        object: &mut ObjectWriter<'_>,
        is_done: &mut [bool],
    ) -> Result<&'t str, String> {
        let mut is_first = true;
        loop {
            let member = match target.member(is_first)? {
                Next::Member(member) => member,
                Next::End(space) => return Ok(space),
            };
            is_first = false;
            let named = self.by_name.get(&scan::name(member.name)?);
            let patch = named.map(|&at| {
                is_done[at] = true;
                &self.all[at].1
            });
            if let Some(Patch::Merge(members)) = patch {
                members.merge(Some(target), object.kept(member.comma, member.lead))?;
                continue;
            }
            let before = target.value()?;
            let value = match patch {
                Some(Patch::Remove) => continue,
                Some(Patch::Set(value)) => value,
                _ => before,
            };
            object
                .kept(member.comma, member.lead)
                .extend_from_slice(value.as_bytes());
        }
    }
}

/// Walks a value without building it.
struct Check {
    /// Values seen so far, over all levels.
    values: usize,
}

impl Check {
    fn value(&mut self, input: &mut Scanner<'_>, depth: usize) -> Result<(), String> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(input.failed(format_args!("more than {VALUES_MAX} values in all"), input.at()));
        }
        if input.opens_object() {
            return self.members(input, depth);
        }
        if !input.opens_array() {
            let value = input.value()?;
            return match is_in_range(value) {
                true => Ok(()),
                false => Err(input.failed("number out of range", input.at())),
            };
        }
        let mut is_first = true;
        while input.item(is_first)? {
            is_first = false;
            if depth == DEPTH_MAX {
                return Err(too_deep(input));
            }
            self.value(input, depth + 1)?;
        }
        Ok(())
    }

    fn members(&mut self, input: &mut Scanner<'_>, depth: usize) -> Result<(), String> {
        let mut names = Vec::new();
        while let Next::Member(member) = input.member(names.is_empty())? {
            if depth == DEPTH_MAX {
                return Err(too_deep(input));
            }
            if names.len() == MEMBERS_MAX {
                let what = format!("an object with more than {MEMBERS_MAX} members");
                return Err(input.failed(what, input.at()));
            }
            names.push((scan::name(member.name)?, member.name_end));
            self.value(input, depth + 1)?;
        }
        names.sort_unstable();
        let again = names
            .windows(2)
            .filter(|pair| pair[0].0 == pair[1].0)
            .map(|pair| &pair[1]);
        match again.min_by_key(|(_, end)| end) {
            None => Ok(()),
            Some((name, end)) => Err(twice(input, name, *end)),
        }
    }
}

fn too_deep(input: &Scanner<'_>) -> String {
    input.failed(format_args!("nested more than {DEPTH_MAX} deep"), input.at())
}

/// Whether readers that hold numbers as doubles can read a value. Only long numbers and those with an exponent may be too great.
fn is_in_range(value: &str) -> bool {
    const DIGITS: usize = f64::MAX_10_EXP as usize;
    if !value.starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
        return true;
    }
    (value.len() <= DIGITS && !value.contains(['e', 'E'])) || value.parse().is_ok_and(f64::is_finite)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn only_objects_are_documents() {
        for good in [
            r#"{}"#,
            r#" {"a":[1,2.5e300,{"b":null}],"c":"ü"} "#,
            r#"{"n":123456789012345678901234567890}"#,
        ] {
            assert_eq!(check_document(good.as_bytes()), Ok(()), "{good}");
        }
        for (bad, says) in [
            ("[1]", "an array"),
            ("7", "a number"),
            (r#"{"a":1e999}"#, "out of range"),
            ("null", "null"),
            (r#""x""#, "a string"),
            ("", "end of the text"),
            ("{} {}", "trailing"),
            (r#"{"a":1,"a":2}"#, "`a` occurs twice"),
            (r#"{"b":{"a":1,"c":0,"a":2}}"#, "`a` occurs twice"),
            ("{\"a\":\"\u{1}\"}", "control character"),
        ] {
            let error = check_document(bad.as_bytes()).expect_err(bad);
            assert!(error.contains(says), "{bad}: {error}");
        }
        assert!(check_document(b"{\"a\":\"\xff\"}").is_err());
        let deep = format!("{}1{}", r#"{"a":"#.repeat(100_000), "}".repeat(100_000));
        assert!(check_document(deep.as_bytes()).expect_err("deep").contains("deep"));
    }

    /// The examples of RFC 7396, appendix A, whose target is an object.
    #[test]
    fn merges_like_the_rfc() {
        for (target, patch, result) in [
            (r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"a":null}"#, r#"{}"#),
            (r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#),
            (r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#),
            (
                r#"{"a":{"b":"c"}}"#,
                r#"{"a":{"b":"d","c":null}}"#,
                r#"{"a":{"b":"d"}}"#,
            ),
            (r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#),
            (r#"{"e":null}"#, r#"{"a":1}"#, r#"{"e":null,"a":1}"#),
            (r#"{}"#, r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#),
        ] {
            let merged = merge_patch(target.as_bytes(), patch.as_bytes()).expect("objects");
            assert_eq!(merged, result, "{target} + {patch}");
        }
        let exact = merge_patch(br#"{"n":18446744073709551615,"x":0.1}"#, br#"{"a":1}"#).expect("objects");
        assert_eq!(exact, &br#"{"n":18446744073709551615,"x":0.1,"a":1}"#[..]);
    }

    fn object(members: usize) -> String {
        let members: Vec<String> = (0..members).map(|nth| format!(r#""k{nth}":{nth}"#)).collect();
        format!("{{{}}}", members.join(","))
    }

    #[test]
    fn members_and_values_are_bounded() {
        assert_eq!(check_document(object(MEMBERS_MAX).as_bytes()), Ok(()));
        let error = check_document(object(MEMBERS_MAX + 1).as_bytes()).expect_err("too many members");
        assert!(error.contains("10000 members"), "{error}");
        let list = |items: usize| format!(r#"{{"a":[{}]}}"#, vec!["1"; items].join(","));
        // The document and the list are values too.
        assert_eq!(check_document(list(VALUES_MAX - 2).as_bytes()), Ok(()));
        let error = check_document(list(VALUES_MAX - 1).as_bytes()).expect_err("too many values");
        assert!(error.contains("100000 values"), "{error}");
    }

    /// What a patch does not name keeps its bytes, and what it brings its spelling, whatever members are called.
    #[test]
    fn a_patch_changes_what_it_names_and_nothing_else() {
        let document = r#" {"n": 123456789012345678901234567890 ,"$serde_json::private::RawValue":"x","e\u006e":[ 1 , 2 ],"d":{"x" : 1.50,"y":0}} "#;
        let patch = r#"{"en":null,"d":{"y":1e2,"z":{"gone":null,"new":-0.0}},"t":[ null ]}"#;
        let merged = merge_patch(document.as_bytes(), patch.as_bytes()).expect("objects");
        let expected = r#" {"n": 123456789012345678901234567890 ,"$serde_json::private::RawValue":"x","d":{"x" : 1.50,"y":1e2,"z":{"new":-0.0}},"t":[ null ]} "#;
        assert_eq!(merged, expected);
    }

    /// Against the merge of the RFC over parsed values, for random documents and patches.
    #[test]
    fn merges_like_the_rfc_whatever_is_merged() {
        fn value(rng: &mut fastrand::Rng, depth: usize) -> Value {
            match rng.u32(0..if depth == 0 { 4 } else { 7 }) {
                0 => Value::Null,
                1 => Value::Bool(rng.bool()),
                2 => Value::from(rng.i32(-9..9)),
                3 => Value::from(["", "\"}", "\\", "\u{fc}\n", "]"][rng.usize(0..5)]),
                4 => (0..rng.usize(0..4)).map(|_| value(rng, depth - 1)).collect(),
                _ => object(rng, depth - 1),
            }
        }
        fn object(rng: &mut fastrand::Rng, depth: usize) -> Value {
            let names = ["a", "b", "c d", "\"", "\\", "\u{fc}"];
            let mut members = serde_json::Map::new();
            for _ in 0..rng.usize(0..5) {
                let name = names[rng.usize(0..names.len())].to_owned();
                members.insert(name, value(rng, depth));
            }
            Value::Object(members)
        }
        fn merge(target: &mut Value, patch: Value) {
            let Value::Object(members) = patch else {
                *target = patch;
                return;
            };
            if !target.is_object() {
                *target = Value::Object(serde_json::Map::new());
            }
            let object = target.as_object_mut().expect("made one above");
            for (name, value) in members {
                if value.is_null() {
                    object.shift_remove(&name);
                } else {
                    merge(object.entry(name).or_insert(Value::Null), value);
                }
            }
        }
        let mut rng = fastrand::Rng::with_seed(14);
        let spell = |value: &Value, pretty: bool| match pretty {
            true => serde_json::to_vec_pretty(value).expect("a value"),
            false => serde_json::to_vec(value).expect("a value"),
        };
        for _ in 0..5_000 {
            let (mut target, patch) = (object(&mut rng, 4), object(&mut rng, 4));
            let merged = merge_patch(&spell(&target, rng.bool()), &spell(&patch, rng.bool())).expect("objects");
            merge(&mut target, patch);
            let merged: Value = serde_json::from_slice(&merged).expect("an object");
            // In the same order too.
            assert_eq!(merged.to_string(), target.to_string());
        }
    }

    #[test]
    fn what_is_no_json_is_not_merged() {
        for (document, patch) in [("{", "{}"), ("{}", "{"), ("{}", "{} {}"), ("", "{}"), ("{}", "")] {
            assert!(
                merge_patch(document.as_bytes(), patch.as_bytes()).is_err(),
                "{document} + {patch}"
            );
        }
        let deep = format!("{}1{}", r#"{"a":"#.repeat(100_000), "}".repeat(100_000));
        assert!(merge_patch(b"{}", deep.as_bytes()).is_err());
    }
    /// Whichever crate of a build switches such a feature of serde_json on, it holds for all: output and typed documents
    /// would lose these members.
    #[test]
    fn no_name_means_anything_to_a_library() {
        for feature in ["RawValue", "Number"] {
            let text = format!(r#"{{"$serde_json::private::{feature}":"1"}}"#);
            let read: Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(read.to_string(), text);
        }
    }
}
