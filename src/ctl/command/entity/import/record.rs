//! What a line of an import says: an entity's key, its document, and when it ends.
use bytes::Bytes;

use isx_protocol::json;
use isx_protocol::schema::Document;
use isx_protocol::units::parse_instant;

/// An entity as a line has it. The document is spelt as in the line: nothing here rounds a number or reorders a field.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: String,
    pub(super) document: Bytes,
    /// Unit: ms since 1970.
    pub(super) expires_ms: Option<u64>,
    /// What was taken from each pool.
    pub(super) confirmed: std::collections::BTreeMap<String, i64>,
}

/// What a file is whose first line is no record, and the command that makes lines of it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) what: &'static str,
    pub(super) command: String,
    /// The field that may have the key of each line, where the command gives documents alone.
    pub(super) key_field: Option<String>,
}

/// Judges the first line that is not empty: JSON that is laid out otherwise, and what is no JSON, would be refused line by line.
pub(super) fn shape(line: &str) -> Option<Shape> {
    let line = line.trim();
    let (what, command) = match line {
        _ if line.starts_with('[') => ("a JSON array", "jq -c '.[]'"),
        "{" => ("JSON with an object over several lines", "jq -c ."),
        _ if line.contains('{') => return None,
        _ => match line.find([',', ';', '\t']) {
            Some(at) => return Some(columns(line, at)),
            None => ("no JSON", ""),
        },
    };
    Some(Shape {
        what,
        command: command.to_owned(),
        key_field: None,
    })
}

/// Text in columns, whose first name ends at a separator. The command gives each row as an object with the names of the first line.
fn columns(line: &str, at: usize) -> Shape {
    let separator = match &line[at..=at] {
        "," => "",
        "\t" => r#", delimiter="\t""#,
        _ => r#", delimiter=";""#,
    };
    let rows = format!("csv.DictReader(open(sys.argv[1]){separator})");
    Shape {
        what: "text in columns (CSV)",
        command: format!("python3 -c 'import csv,json,sys; [print(json.dumps(r)) for r in {rows}]'"),
        key_field: Some(line[..at].trim_matches('"').to_owned()),
    }
}

/// What a line may say of an entity.
const MEMBERS: [&str; 4] = ["key", "document", "expires", "confirmed"];

/// Reads a line; `None` for an empty one. With `key_field`, the whole line is the document.
pub(super) fn parse(line: &str, key_field: Option<&str>) -> Result<Option<Record>, String> {
    let line = line.trim();
    if line.is_empty() {
        return Ok(None);
    }
    if line.starts_with('\u{feff}') {
        let why = "a byte order mark (U+FEFF) before the object; one may stand only at the very beginning of a file";
        return Err(why.to_owned());
    }
    let no_object = |why: String| format!("not a JSON object: {why}");
    if key_field.is_some() {
        json::check_document(line.as_bytes()).map_err(no_object)?;
    }
    let fields = Document::parse(line.as_bytes()).map_err(no_object)?;
    let text = |name: &str| fields.text(name).ok_or_else(|| format!("no text field `{name}`"));
    if let Some(field) = key_field {
        return Ok(Some(Record {
            key: text(field)?.into_owned(),
            document: Bytes::copy_from_slice(line.as_bytes()),
            expires_ms: None,
            confirmed: Default::default(),
        }));
    }
    let mut known = MEMBERS.to_vec();
    for (name, _) in fields.fields() {
        match known.iter().position(|known| *known == name) {
            Some(at) => known.swap_remove(at),
            None if MEMBERS.contains(&name) => return Err(no_object(format!("field `{name}` occurs twice"))),
            None => {
                return Err(format!(
                    "unknown member `{name}`; an import takes `key`, `document`, `expires` and `confirmed`"
                ));
            }
        };
    }
    let expires_ms = match fields.field("expires") {
        None => None,
        Some(_) => {
            let expires = text("expires")?;
            Some(parse_instant(&expires).map_err(|why| format!("`expires` is `{expires}`: {why}"))?)
        }
    };
    let confirmed = serde_json::from_str(fields.field("confirmed").unwrap_or("{}"));
    let document = fields.field("document").ok_or("no field `document`")?;
    // The bounds of a document are those of this value alone: what is around it in the line does not count.
    json::check_document(document.as_bytes()).map_err(|why| format!("`document` is refused: {why} of it"))?;
    Ok(Some(Record {
        key: text("key")?.into_owned(),
        document: Bytes::copy_from_slice(document.as_bytes()),
        expires_ms,
        confirmed: confirmed.map_err(|_| "`confirmed` must map the names of pools to integers")?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::export::{compact, export_line};

    fn record(line: &str) -> Result<(String, String), String> {
        let record = parse(line, None)?.expect("not empty");
        let document = String::from_utf8(record.document.to_vec()).expect("text");
        Ok((record.key, document))
    }

    #[test]
    fn lines_become_keys_and_documents_as_they_are_spelt() {
        let spelt = r#"{"b":1.0,"a":[2.50, 1E3]}"#;
        let found = record(&format!(r#"{{"key":"c\u002d1","document":{spelt}}}"#));
        assert_eq!(found, Ok(("c-1".to_owned(), spelt.to_owned())));
        let found = parse(" {\"id\":\"x\", \"n\": 1}\r", Some("id"))
            .expect("valid")
            .expect("one");
        assert_eq!(
            (found.key.as_str(), &found.document[..]),
            ("x", &br#"{"id":"x", "n": 1}"#[..])
        );
        assert_eq!(parse(" \r", None), Ok(None));
        for wrong in [
            r#"{"key":"a","key":"b","document":{}}"#,
            r#"{"key":1,"document":{}}"#,
            r#"{"key":"a"}"#,
            r#"{"document":{}}"#,
            r#"{"key":"a","document":{},"expires":"soon"}"#,
            r#"{"key":"a","document":{},"expires":null}"#,
        ] {
            assert!(record(wrong).is_err(), "{wrong}");
        }
    }

    /// What an import would leave out of an entity is named, never skipped.
    #[test]
    fn a_member_that_is_not_known_is_named() {
        for name in [
            "ttl",
            "version",
            "deleted",
            "Key",
            "x y",
            "$serde_json::private::RawValue",
        ] {
            let line = format!(r#"{{"key":"a","document":{{}},"{name}":1}}"#);
            let why = record(&line).expect_err("unknown");
            assert!(why.contains(&format!("`{name}`")), "{why}");
        }
        let why = record("\u{feff}{\"key\":\"a\",\"document\":{}}").expect_err("a mark");
        assert!(why.contains("byte order mark"), "{why}");
    }

    #[test]
    fn what_is_exported_imports_as_the_same() {
        let documents = [
            (r#"{"n":2.50,"t":"a b\n"}"#, true),
            ("{\n  \"n\": 2.50,\r\n  \"t\": \"a \\\" b\"\n}", false),
        ];
        for (document, is_same) in documents {
            for expires_ms in [None, Some(1), Some(1_795_420_800_000), Some(1_795_420_800_123)] {
                let line = export_line("k\"1", expires_ms, document.as_bytes());
                assert_eq!(line.iter().filter(|&&byte| byte == b'\n').count(), 1);
                let line = String::from_utf8(line).expect("text");
                let back = parse(&line, None).expect("an import line").expect("not empty");
                assert_eq!((back.key.as_str(), back.expires_ms), ("k\"1", expires_ms));
                assert_eq!(back.document == document.as_bytes(), is_same, "{line}");
                assert_eq!(compact(&back.document), compact(document.as_bytes()));
            }
        }
    }

    /// A document at each of its bounds can be exported, so it can be imported; one beyond a bound can't.
    #[test]
    fn the_greatest_documents_import_as_they_were_exported() {
        let deep = |levels: usize| format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
        let wide = |members: usize| {
            let members: Vec<String> = (0..members).map(|n| format!(r#""m{n}":0"#)).collect();
            format!("{{{}}}", members.join(","))
        };
        let long = |values: usize| format!(r#"{{"a":[0{}]}}"#, ",0".repeat(values - 3));
        let bounds: [(usize, &dyn Fn(usize) -> String); 3] = [
            (json::DEPTH_MAX, &deep),
            (json::MEMBERS_MAX, &wide),
            (json::VALUES_MAX, &long),
        ];
        for (bound, document) in bounds {
            for (document, is_taken) in [(document(bound), true), (document(bound + 1), false)] {
                assert_eq!(json::check_document(document.as_bytes()).is_ok(), is_taken, "{bound}");
                let line = export_line("k", Some(1), document.as_bytes());
                let found = record(&String::from_utf8(line).expect("text"));
                assert_eq!(found.is_ok(), is_taken, "{bound}: {:?}", found.err());
            }
        }
    }

    #[test]
    fn other_layouts_are_told_by_their_first_line() {
        let what = |line| shape(line).map(|shape| shape.what);
        assert_eq!(what(r#"{"key":"a","document":{}}"#), None);
        assert_eq!(what(r#"{"key":"a","#), None, "one damaged line is a reject");
        assert_eq!(what("["), Some("a JSON array"));
        assert_eq!(what(r#"[{"key":"a","document":{}}]"#), Some("a JSON array"));
        assert_eq!(what("{ \r"), Some("JSON with an object over several lines"));
        assert_eq!(what("key;name"), Some("text in columns (CSV)"));
        assert_eq!(what("hello"), Some("no JSON"));
        let columns = shape("\"key\";name").expect("columns");
        assert_eq!(columns.key_field.as_deref(), Some("key"));
        assert!(columns.command.contains(r#"delimiter=";""#), "{}", columns.command);
    }
}
