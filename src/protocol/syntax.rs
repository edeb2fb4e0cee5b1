//! Names the typing mistake behind a JSON or TOML syntax error. The parsers' own texts cannot change, because replicas store them.
use serde::de::IgnoredAny;

use crate::activity;
use crate::error::{Code, WireError};
use crate::schema::Document;

/// Checks a document as [`activity::check_document`] does, and explains a syntax error.
pub fn check_document(document: &[u8]) -> Result<(), WireError> {
    activity::check_document(document).map_err(|error| {
        let text = str::from_utf8(document).ok().filter(|_| error.code != Code::TooLarge);
        match text.and_then(json_mistake) {
            Some(mistake) => WireError::new(error.code, format!("{mistake}; nothing was changed")),
            None if text.is_some_and(|text| serde_json::from_str::<IgnoredAny>(text).is_err()) => {
                WireError::new(error.code, format!("the document is not valid JSON: {}", error.text))
            }
            None => error,
        }
    })
}

/// The members of a record in a file, none of which may occur twice.
pub fn parse_object(text: &str) -> Result<Document<'_>, String> {
    let members = Document::parse(text.as_bytes())
        .map_err(|why| format!("not a JSON object: {}", json_mistake(text).unwrap_or(why)))?;
    let mut names = Vec::from_iter(members.fields().map(|(name, _)| name));
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(format!("field `{:.100}` occurs twice", pair[0])),
        None => Ok(members),
    }
}

fn json_mistake(text: &str) -> Option<String> {
    if text.trim_ascii().is_empty() {
        return Some("the document is empty".to_owned());
    }
    let (mut in_string, mut is_escaped) = (false, false);
    for (at, c) in text.char_indices() {
        let rest = &text[at..];
        let what = match c {
            _ if std::mem::take(&mut is_escaped) => continue,
            '"' => {
                in_string = !in_string;
                continue;
            }
            _ if in_string => {
                is_escaped = c == '\\';
                continue;
            }
            ',' if let Some(end @ ('}' | ']')) = rest[1..].trim_ascii_start().chars().next() => {
                format!("a comma before `{end}`")
            }
            '\'' => "a single quote in place of a double quote".to_owned(),
            _ if ["//", "/*", "#"].iter().any(|start| rest.starts_with(start)) => {
                "a comment, which JSON does not have,".to_owned()
            }
            'A'..='Z' if let Some(word) = FOREIGN_WORDS.iter().find(|word| rest.starts_with(**word)) => {
                format!("`{word}`, which JSON does not have,")
            }
            _ if let Some(name) = lookalike(c) => name,
            _ => continue,
        };
        return Some(located(&what, &text[..at]));
    }
    None
}

const FOREIGN_WORDS: [&str; 7] = ["NaN", "Infinity", "None", "True", "False", "ObjectId", "ISODate"];

/// If the text is not TOML because of a character that looks like another, says which and where.
pub fn toml_mistake(text: &str) -> Option<String> {
    let span = toml::de::DeTable::parse(text).err()?.span()?;
    // The parser stops at the word that contains the character, or just after it.
    let start = text
        .get(..span.start)?
        .trim_ascii_end()
        .trim_end_matches(|c: char| !c.is_ascii())
        .len();
    let mut near = text[start..]
        .char_indices()
        .take_while(|(at, _)| start + at <= span.end);
    near.find_map(|(at, c)| Some(located(&lookalike(c)?, &text[..start + at])))
}

fn lookalike(c: char) -> Option<String> {
    let name = match c {
        '\u{a0}' | '\u{202f}' => "a no-break space",
        '\u{feff}' => "a byte order mark",
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{ad}' => "an invisible character",
        '\u{2018}'..='\u{201f}' => "a typographic quote",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
        '\u{ff01}'..='\u{ff5e}' => "a full-width character",
        _ if c.is_whitespace() && !c.is_ascii() => "an unusual space",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", u32::from(c)))
}

fn located(what: &str, before: &str) -> String {
    let column = before.chars().rev().take_while(|&c| c != '\n').count() + 1;
    format!("{what} at line {} column {column}", before.split('\n').count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mistake_is_named_with_its_place() {
        for (text, cause) in [
            (
                "{\"a\":\",}\\\"'\",\n\"b\":[1, ]}",
                "a comma before `]` at line 2 column 7",
            ),
            (" \n", "is empty"),
            ("{'a':1}", "single quote"),
            ("{“a”:1}", "typographic quote (U+201C)"),
            ("{\"a\":NaN}", "`NaN`"),
            ("{\"a\":1,\"a\":\"\u{a0}\"}", "occurs twice"),
        ] {
            for found in [
                check_document(text.as_bytes()).unwrap_err().text,
                parse_object(text).unwrap_err(),
            ] {
                assert!(found.contains(cause), "{found}");
            }
        }
        assert_eq!(
            toml_mistake("# “a”\nservice\u{a0}= 1").unwrap(),
            "a no-break space (U+00A0) at line 2 column 8"
        );
        assert!(toml_mistake("a = “b”").unwrap().contains("quote"));
        assert_eq!(toml_mistake("a = \"“\"\nb ="), None);
    }
}
