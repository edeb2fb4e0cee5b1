//! Reads the paths, values and conditions that users type. Flags, commits, queries and new schemas all use this module.
//!
//! ```text
//! conditions = condition { "and" condition }
//! condition  = path ( "exists" | "missing" | operator value )
//! assignment = path "=" value
//! value      = JSON | 'text as in SQL' | bare text
//! ```
//! Bare text is convenient, and would swallow whatever follows it. So it is refused where it could also be read as something else.
//! Stored schemas do not depend on this module: `isxctl` respells their conditions for [`crate::predicate::stored`].
mod ambiguity;
#[cfg(test)]
mod tests;

use self::ambiguity::Joiner;
use crate::json;
use crate::path::{Path, Segment};
use crate::predicate::{self, Operator, Predicate};
use crate::scan::Scanner;
use crate::schema::{Raw, document};

/// Most conditions in one text.
const JOINED_MAX: usize = 16;

/// One of the conditions in a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition<'t> {
    /// Its meaning.
    pub predicate: Predicate,
    /// Its value as it was typed, if that is a text without quotes.
    pub bare: Option<&'t str>,
}

/// What is wrong, and the rest of the input from there on.
struct Mistake<'t>(&'t str, String);

type Parsed<'t, T> = Result<(T, &'t str), Mistake<'t>>;

impl Mistake<'_> {
    fn within(self, text: &str) -> String {
        let column = text[..text.len() - self.0.len()].chars().count() + 1;
        format!("`{text:.100}`, column {column}: {}", self.1)
    }
}

/// Reads conditions that are joined with `and`. Where `is_text` says that a field holds text, `12` and `[a]` need no quotes.
pub fn conditions<'t>(text: &'t str, is_text: &dyn Fn(&Path, Operator) -> bool) -> Result<Vec<Condition<'t>>, String> {
    let (mut all, mut rest) = (Vec::new(), text);
    while all.len() < JOINED_MAX {
        let (condition, after) = condition(rest.trim_ascii_start(), is_text).map_err(|mistake| mistake.within(text))?;
        all.push(condition);
        rest = match after.trim_ascii_start() {
            "" => return Ok(all),
            after if let Some(next) = ambiguity::after_word(after, "and") => next,
            after => return Err(Mistake(after, ambiguity::not_and(after)).within(text)),
        };
    }
    Err(format!("`{text:.100}` joins more than {JOINED_MAX} conditions"))
}

/// Whether this text without quotes seems to end in a further condition.
pub fn has_second_condition(value: &str) -> bool {
    ambiguity::second_condition(value).is_some()
}

/// The text between the quotes, if all of `value` is quoted.
pub fn unquote(value: &str) -> Option<String> {
    match delimited(value)? {
        Ok((json, "")) => document::text(&json).map(String::from),
        _ => None,
    }
}

/// Reads a path.
pub fn path(text: &str) -> Result<Path, String> {
    match path_prefix(text).map_err(|mistake| mistake.within(text))? {
        (path, "") => Ok(path),
        _ => text.parse(),
    }
}

/// Reads a path whose names may also have spaces and punctuation, as in `Unit price.net`.
pub fn loose_path(text: &str) -> Result<Path, String> {
    path(text).or_else(|why| {
        let has_subscript = text.match_indices('[').any(|(at, _)| !text[..at].ends_with(' '));
        let is_odd = |name: &str| name.is_empty() || name.trim() != name || name.starts_with(['"', '\'', '`']);
        if has_subscript || text.starts_with("$.") || text.split('.').any(is_odd) {
            return Err(why);
        }
        let mut names = text.split('.');
        let first = Path::field(names.next().unwrap_or_default());
        Ok(names.fold(first, Path::member))
    })
}

/// Reads `PATH=VALUE`, and returns the value as JSON.
pub fn assignment(text: &str) -> Result<(Path, String), String> {
    let (path, value) = match (path_prefix(text), text.split_once('=')) {
        (Ok((path, rest)), _) if let Some(value) = rest.trim_ascii_start().strip_prefix('=') => (
            path,
            if rest.starts_with('=') {
                value
            } else {
                value.trim_ascii()
            },
        ),
        (_, Some((name, value))) => (loose_path(name)?, value),
        (_, None) => return Err(format!("`{text:.100}` is not PATH=VALUE, such as spend=5")),
    };
    let before = text.split('=').next().unwrap_or_default();
    if let Some(sign) = before.chars().next_back().filter(|c| "+-*/!<>:".contains(*c))
        && !before.contains("[\"")
    {
        return Err(format!(
            "`{text:.100}`: there is no `{sign}=`; write PATH=VALUE, and use --inc or --dec to add"
        ));
    }
    match delimited(value.trim_ascii()) {
        Some(Ok((json, ""))) => return Ok((path, json)),
        // An apostrophe can start a text.
        Some(_) if value.trim_ascii_start().starts_with('\'') => {}
        Some(_) => {
            let why = json::value(value).err().unwrap_or_default();
            return Err(format!(
                "`{value:.100}` is not valid JSON: {why}; quote all of it for the shell, such as '{path}=[\"a\",\"b\"]', \
                 or write a text as {:.100}",
                Raw::text(value).0
            ));
        }
        None => {}
    }
    let doubt = match value {
        _ if ambiguity::has_second_assignment(value) => Some("looks like several assignments; repeat the flag"),
        _ if ambiguity::is_miscased_literal(value) => {
            Some("would store a text; write true, false or null in lower case")
        }
        _ if ambiguity::is_arithmetic(&path, value) => Some("would store a text; use --inc or --dec"),
        _ => None,
    };
    if let Some(doubt) = doubt {
        let quoted = format!("{path}={:.100}", Raw::text(value).0).replace('\'', r"'\''");
        return Err(format!("`{text:.100}` {doubt}, or write the text as '{quoted}'"));
    }
    Ok((
        path,
        json::value(value).map_or_else(|_| Raw::text(value).0.into(), str::to_owned),
    ))
}

fn path_prefix(text: &str) -> Parsed<'_, Path> {
    let (path, rest) = Path::parse_prefix(text).map_err(|_| Mistake(text, ambiguity::not_a_path(text)))?;
    let typed = &text[..text.len() - rest.len()];
    let unquoted = typed.split('"').next().unwrap_or_default();
    if let Some((at, why)) = ambiguity::lookalike_in_path(unquoted) {
        return Err(Mistake(&text[at..], why));
    }
    if matches!(path.segments(), [Segment::Field(_), _, ..]) && typed.starts_with("$.") {
        return Err(Mistake(
            text,
            format!("a path does not start with `$.`; write {:.100}", &typed[2..]),
        ));
    }
    Ok((path, rest))
}

fn condition<'t>(text: &'t str, is_text: &dyn Fn(&Path, Operator) -> bool) -> Parsed<'t, Condition<'t>> {
    let (path, rest) = path_prefix(text)?;
    let rest = rest.trim_ascii_start();
    let (op, rest) = operator(rest).ok_or_else(|| Mistake(rest, ambiguity::not_an_operator(&path, rest)))?;
    let ((json, bare), rest) = match op.takes_value() {
        true => operand(rest.trim_ascii_start(), op, is_text(&path, op))?,
        false => (("null".to_owned(), None), rest),
    };
    let predicate = Predicate::new(path, op, json);
    Ok((Condition { predicate, bare }, rest))
}

fn operator(text: &str) -> Option<(Operator, &str)> {
    if ["==", "!==", "<>", "=>", "=<", "=~ "]
        .iter()
        .any(|foreign| text.starts_with(foreign))
    {
        return None;
    }
    predicate::SPELLINGS.iter().find_map(|&(name, op)| {
        let rest = text.strip_prefix(name)?;
        let is_word = name.starts_with(char::is_alphabetic);
        (!is_word || rest.is_empty() || rest.starts_with(|c: char| c.is_ascii_whitespace())).then_some((op, rest))
    })
}

/// A condition's value as JSON, and as it was typed if it is bare text.
fn operand(text: &str, op: Operator, is_text: bool) -> Parsed<'_, (String, Option<&str>)> {
    if !(is_text && text.starts_with(['[', '{']))
        && let Some(read) = delimited(text)
    {
        return read.map(|(json, rest)| ((json, None), rest));
    }
    let second = ambiguity::second_condition(text);
    let value = text[..second.map_or(text.len(), |(at, _)| at)].trim_ascii_end();
    let rest = &text[value.len()..];
    let quoted = |value: &str| format!("{:.100}", Raw::text(value.trim_ascii_end()).0);
    match second {
        Some((_, Joiner::And)) if !value.contains(' ') => {}
        Some((_, Joiner::And)) => {
            let why = format!(
                "it is unclear where this text ends; write {} or {}",
                quoted(value),
                quoted(text)
            );
            return Err(Mistake(text, why));
        }
        Some((_, Joiner::Other)) => {
            let rest = rest.trim_ascii_start();
            let why = format!(
                "{}; if all of it is one text, write {}",
                ambiguity::not_and(rest),
                quoted(text)
            );
            return Err(Mistake(rest, why));
        }
        None => {}
    }
    match json::value(value) {
        Ok(json) if !is_text => Ok(((json.to_owned(), None), rest)),
        _ => match ambiguity::in_bare_text(value, op, is_text) {
            Some(why) => Err(Mistake(text, why)),
            None => Ok(((Raw::text(value).0.into(), Some(value)), rest)),
        },
    }
}

/// Reads a list, an object or a quoted text as JSON. `None` if the text starts with none of them.
fn delimited(text: &str) -> Option<Parsed<'_, String>> {
    if let Some(mut rest) = text.strip_prefix('\'') {
        let mut content = String::new();
        while let Some((part, after)) = rest.split_once('\'') {
            content += part;
            let Some(after) = after.strip_prefix('\'') else {
                return Some(Ok((Raw::text(&content).0.into(), after)));
            };
            content.push('\'');
            rest = after;
        }
        return Some(Err(Mistake(
            text,
            "this quote is not closed; a quote inside a text is written ''".to_owned(),
        )));
    }
    let read = || {
        let mut input = Scanner::new(text.as_bytes())?;
        Ok((input.value()?.to_owned(), &text[input.at()..]))
    };
    let invalid = |why: String| Mistake(text, format!("the value is not valid JSON: {why}"));
    text.starts_with(['[', '{', '"']).then(|| read().map_err(invalid))
}
