//! Recognises what users bring from SQL and other languages, so that it is not taken for text. Each check is linear in its input.
use crate::json;
use crate::path::Path;
use crate::predicate::{Operator, choices};
use crate::schema::Raw;

/// What stands between two conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Joiner {
    And,
    Other,
}

/// After a path, these start a condition that isx has or that SQL has.
const WORD_OPERATORS: [&str; 11] = [
    "contains ",
    "lacks ",
    "is null",
    "is not null",
    "in (",
    "in(",
    "in [",
    "not in",
    "like '",
    "like \"",
    "like %",
];

fn after_prefix<'t>(text: &'t str, prefix: &str) -> Option<&'t str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// The text after this word, in any case.
pub(super) fn after_word<'t>(text: &'t str, word: &str) -> Option<&'t str> {
    after_prefix(text, word).filter(|rest| rest.is_empty() || rest.starts_with(|c: char| c.is_whitespace() || c == '('))
}

/// Splits off what could be a path.
fn split_name(text: &str) -> (&str, &str) {
    let mut in_quotes = false;
    let end = text.char_indices().find(|&(at, c)| {
        in_quotes = text[..at].ends_with('[') && c == '"' || in_quotes && c != '"' && c != '[';
        !in_quotes && (c.is_whitespace() || "=!<>,;&|".contains(c))
    });
    text.split_at(end.map_or(text.len(), |(at, _)| at))
}

fn starts_with_symbol(text: &str) -> bool {
    text.starts_with(['=', '<', '>']) || text.starts_with("!=")
}

/// Whether what follows `and` or `or` is a condition, or the start of one.
fn is_condition(text: &str) -> bool {
    let text = text.trim_start_matches(|c: char| c.is_whitespace() || c == '(');
    let (_, rest) = split_name(after_word(text, "not").unwrap_or(text).trim_start());
    let rest = rest.trim_start();
    let ends = |rest: &str| {
        let rest = rest.trim_start();
        rest.is_empty() || after_word(rest, "and").or(after_word(rest, "or")).is_some()
    };
    starts_with_symbol(rest)
        || WORD_OPERATORS.iter().any(|word| after_prefix(rest, word).is_some())
        || ["exists", "missing"]
            .iter()
            .any(|word| after_word(rest, word).is_some_and(ends))
        || after_prefix(rest, "between ")
            .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit() || c == '\''))
}

/// Where bare text ends because another condition seems to follow.
pub(super) fn second_condition(text: &str) -> Option<(usize, Joiner)> {
    // A text with `=` in it, such as a URL, may well have more of them.
    let (mut has_equals, mut follows_space) = (false, false);
    for (at, c) in text.char_indices() {
        let rest = &text[at..];
        let is_word = std::mem::replace(&mut follows_space, c.is_whitespace()) && !c.is_whitespace();
        if is_word && after_word(rest, "and").is_some_and(|next| next.trim_start().is_empty() || is_condition(next)) {
            return Some((at, Joiner::And));
        }
        let is_other = match c {
            _ if is_word && after_word(rest, "or").is_some_and(is_condition) => true,
            '&' | '|' if rest[1..].starts_with(c) => is_condition(&rest[2..]),
            _ if has_equals => false,
            '&' | '|' | ',' | ';' => {
                let (name, next) = split_name(rest[1..].trim_start());
                !name.is_empty() && starts_with_symbol(next.trim_start())
            }
            _ if is_word => {
                let (name, next) = split_name(rest);
                !name.is_empty()
                    && [" = ", " != ", " < ", " <= ", " > ", " >= "]
                        .iter()
                        .any(|op| next.starts_with(op))
            }
            _ => false,
        };
        if is_other {
            return Some((at, Joiner::Other));
        }
        has_equals |= c == '=';
    }
    None
}

/// As in `a=x,b=2` and `a=1 b=2`.
pub(super) fn has_second_assignment(value: &str) -> bool {
    let Some((before, _)) = value.split_once('=') else {
        return false;
    };
    let is_path = |name: &str| name.trim_start().parse::<Path>().is_ok();
    let by_comma = |(value, name): (&str, &str)| !value.contains([' ', '/', '?']) && is_path(name);
    let by_space =
        |(value, rest): (&str, &str)| json::value(value).is_ok() && is_path(after_word(rest, "and").unwrap_or(rest));
    before.split_once(',').is_some_and(by_comma) || before.split_once(' ').is_some_and(by_space)
}

/// Why bare text cannot be taken as it is.
pub(super) fn in_bare_text(value: &str, op: Operator, is_text: bool) -> Option<String> {
    let quoted = format!("{:.100}", Raw::text(value).0);
    let has_word = |wanted: &str| value.contains(' ') && value.split(' ').any(|word| word.eq_ignore_ascii_case(wanted));
    let edges = [value.chars().next(), value.chars().next_back()];
    let why = match value {
        "" => return Some(format!("`{op}` needs a value; an empty text is written \"\"")),
        _ if value.starts_with(['=', '<', '>']) => format!("the operators are {}", choices()),
        "null" | "NULL" if is_text => "a field without a value is tested with `missing` or `exists`".to_owned(),
        "None" | "undefined" if op == Operator::Ne => "a field with a value is tested with `exists`".to_owned(),
        _ if !is_text && is_miscased_literal(value) => format!("write {}", value.to_lowercase()),
        _ if value.starts_with(['[', '{']) && json::value(value).is_ok() => "the field holds a text".to_owned(),
        _ if value.ends_with("()") => "there are no functions".to_owned(),
        _ if value.starts_with('(') && value.ends_with(')') => "a value takes no parentheses".to_owned(),
        _ if value.starts_with("\\\"") || value.starts_with("\\'") => "a quote needs no backslash here".to_owned(),
        _ if value.ends_with(';') => "a condition does not end with `;`".to_owned(),
        _ if edges.iter().flatten().all(|&c| is_other_quote(c)) => "quotes are written ' or \"".to_owned(),
        _ if let Some(c) = edges.into_iter().flatten().find(|&c| is_unseen(c)) => unseen(c),
        // Misread, such a condition would always hold.
        _ if matches!(op, Operator::Ne | Operator::Lacks) && (has_word("and") || has_word("or")) => {
            "`and` needs a whole condition on each side, and there is no `or`".to_owned()
        }
        _ => return None,
    };
    Some(format!("{why}; if this text is meant, write {quoted}"))
}

pub(super) fn is_miscased_literal(value: &str) -> bool {
    ["True", "TRUE", "False", "FALSE", "NULL"].contains(&value)
}

/// As in `n=n+1`.
pub(super) fn is_arithmetic(path: &Path, value: &str) -> bool {
    let rest = value.strip_prefix(&path.to_string()).map(str::trim_start);
    let operand = rest.and_then(|rest| rest.strip_prefix('+').or(rest.strip_prefix("- ")));
    operand.is_some_and(|operand| operand.trim().parse::<f64>().is_ok())
}

fn is_other_quote(c: char) -> bool {
    matches!(c, '\u{2018}'..='\u{201f}' | '`' | '«' | '»')
}

fn is_unseen(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

fn unseen(c: char) -> String {
    format!("there is an unusual space (U+{:04X})", u32::from(c))
}

/// A character that would become part of a name without being meant to, and its place.
pub(super) fn lookalike_in_path(typed: &str) -> Option<(usize, String)> {
    typed.char_indices().find_map(|(at, c)| {
        let why = match c {
            _ if is_unseen(c) && !c.is_ascii() => unseen(c),
            _ if at == 0 && is_other_quote(c) => "a path has no quotes around it".to_owned(),
            _ => return None,
        };
        Some((at, format!("{why}; other names are written like [\"a b\"]")))
    })
}

pub(super) fn not_a_path(text: &str) -> String {
    match text.chars().next() {
        None => "a condition is missing".to_owned(),
        Some('(') => "conditions take no parentheses; join them with `and`".to_owned(),
        _ => Path::parse_prefix(text).err().unwrap_or_default(),
    }
}

pub(super) fn not_an_operator(path: &Path, rest: &str) -> String {
    let spellings = [
        ("==", "="),
        ("!==", "!="),
        ("<>", "!="),
        ("=>", ">="),
        ("=<", "<="),
        ("is null", "missing"),
        ("is not null", "exists"),
    ];
    match spellings
        .iter()
        .find(|(foreign, _)| after_prefix(rest, foreign).is_some())
    {
        Some((foreign, own)) => format!("`{foreign}` is written `{own}`"),
        None => format!(
            "an operator must follow the path `{path:.60}`; the operators are {}",
            choices()
        ),
    }
}

/// Why this cannot follow a condition.
pub(super) fn not_and(rest: &str) -> String {
    match after_word(rest, "or").is_some() || rest.starts_with('|') {
        true => "there is no `or`, because all conditions must hold".to_owned(),
        false => "join conditions with `and`, or give each one separately".to_owned(),
    }
}
