//! Documents and patches, from files or from the command line.
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;

use crate::error::CtlError;
use crate::exit;
use crate::files::read_text;
use isx_protocol::error::{Code, WireError};
use isx_protocol::grammar;
use isx_protocol::path::{Path as FieldPath, Segment};
use isx_protocol::request::DOCUMENT_BYTES_MAX;
use isx_protocol::schema;
use isx_protocol::syntax::check_document;

/// Where a document comes from.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = false)]
pub struct Document {
    /// Read the document from this file, or - for standard input
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Pass the document as inline JSON
    #[arg(long, value_name = "JSON")]
    pub data: Option<String>,
}

/// Where a patch comes from.
#[derive(Debug, Clone, Args)]
pub struct PatchSource {
    /// Read a JSON merge patch from this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub merge: Option<PathBuf>,
    /// Set a field, such as budget.total=100 or 'lines[0].name=tea'; null removes it (repeatable)
    #[allow(rustdoc::broken_intra_doc_links, reason = "this is also the help text")]
    #[arg(long, value_name = "PATH=VALUE")]
    pub set: Vec<String>,
}

fn read_file(path: &Path) -> Result<Bytes, CtlError> {
    if path.to_string_lossy().starts_with('{') && !path.exists() {
        return Err(CtlError::new(
            exit::USAGE,
            "this flag takes a file; pass JSON with --data or --set, or on standard input as -",
        ));
    }
    match read_text(path, DOCUMENT_BYTES_MAX)? {
        text if text.trim().is_empty() => {
            Err(WireError::new(Code::BadDocument, format!("the file `{}` is empty", path.display())).into())
        }
        text => Ok(text.into()),
    }
}

pub(crate) fn read_document(source: &Document) -> Result<Bytes, CtlError> {
    match (&source.file, &source.data) {
        (Some(file), _) => Ok(read_file(file)?),
        (None, Some(data)) => Ok(data.clone().into()),
        (None, None) => Err(CtlError::new(exit::USAGE, "no document: give --file or --data")),
    }
}

/// The path and the JSON value of each `--set`.
pub(super) fn read_sets(source: &PatchSource) -> Result<Vec<(FieldPath, String)>, CtlError> {
    let sets = source.set.iter().map(|text| grammar::assignment(text));
    let sets: Result<_, String> = sets.collect();
    sets.map_err(|why| CtlError::new(exit::USAGE, format!("--set: {why}")))
}

/// The patch as text: what a file says and what the command line sets keep their spelling. No path of `sets` has an index.
pub(super) fn read_patch(source: &PatchSource, sets: &[(FieldPath, String)]) -> Result<Bytes, CtlError> {
    let mut patch = match &source.merge {
        Some(file) => read_file(file)?,
        None => Bytes::from_static(b"{}"),
    };
    if !sets.is_empty() {
        check_document(&patch)?;
    }
    for (path, value) in sets {
        let twice = || CtlError::new(exit::USAGE, format!("`{path}` is set twice"));
        patch = with_field(&patch, path.segments(), value).ok_or_else(twice)?;
    }
    Ok(patch)
}

/// The object with a field that it does not set yet; `None` where it does, or sets something that the field would be in.
fn with_field(object: &[u8], path: &[Segment], value: &str) -> Option<Bytes> {
    let (mut fields, (Segment::Field(name), rest)) = (schema::Document::parse(object).ok()?, path.split_first()?)
    else {
        return None;
    };
    let value = match (rest, fields.field(name)) {
        ([], None) => value.to_owned(),
        ([], Some(_)) => return None,
        (_, known) => {
            let inner = with_field(known.unwrap_or("{}").as_bytes(), rest, value)?;
            String::from_utf8(inner.into()).ok()?
        }
    };
    fields.set(name, value);
    Some(fields.encode())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch(merge: Option<&str>, set: &[&str]) -> Result<String, CtlError> {
        let directory = tempfile::tempdir().expect("room");
        let file = directory.path().join("patch.json");
        let merge = merge.map(|text| std::fs::write(&file, text).map(|()| file.clone()).expect("room"));
        let set = set.iter().map(|&set| set.to_owned()).collect();
        let source = PatchSource { merge, set };
        let patch = read_patch(&source, &read_sets(&source)?)?;
        Ok(String::from_utf8(patch.to_vec()).expect("text"))
    }

    #[test]
    fn assignments_become_a_merge_patch() {
        for (merge, set, expected) in [
            (
                None,
                &["budget.total=100", "name=spring sale", "old=null", "budget.by.day=1.50"][..],
                r#"{"budget":{"total":100,"by":{"day":1.50}},"name":"spring sale","old":null}"#,
            ),
            (
                None,
                &[
                    "n=12345678901234567890123",
                    "e= 1E3 ",
                    "t=1 2",
                    "$serde_json::private::RawValue=1",
                ],
                r#"{"n":12345678901234567890123,"e":1E3,"t":"1 2","$serde_json::private::RawValue":1}"#,
            ),
            (Some(r#"{"a": 1.0 }"#), &[], r#"{"a": 1.0 }"#),
            (
                Some(r#"{"a": {"b":1.0} }"#),
                &["a.c=2", "d=3"],
                r#"{"a": {"b":1.0,"c":2},"d":3 }"#,
            ),
        ] {
            assert_eq!(patch(merge, set).as_deref(), Ok(expected));
        }
    }

    /// A shell takes the quotes of `tags=["a","b"]`. What is left would be stored as a text that only looks like a list.
    #[test]
    fn json_without_its_quotes_is_no_text() {
        for set in ["tags=[a,b]", "a={b:1}", "a=\"spring", "a= [1,2", "a={\"b\":1}}"] {
            let error = patch(None, &[set]).expect_err(set);
            assert_eq!(error.exit, exit::USAGE, "{set}: {}", error.message);
        }
        assert_eq!(patch(None, &["a=\"[a,b]\""]).as_deref(), Ok(r#"{"a":"[a,b]"}"#));
    }

    #[test]
    fn no_field_is_set_twice() {
        for (merge, set) in [
            (None, &["a=1", "a=2"][..]),
            (None, &["a=1", "a.b=2"]),
            (None, &["a.b=1", "a=2"]),
            (None, &["a.b=1", "a.b=1"]),
            (Some(r#"{"\u0061":1}"#), &["a=2"]),
        ] {
            let error = patch(merge, set).expect_err("twice");
            assert_eq!(error.exit, exit::USAGE, "{merge:?} {set:?}: {}", error.message);
        }
        let error = patch(Some(r#"{"a":1,"a":2}"#), &["b=1"]).expect_err("twice");
        assert_eq!((error.exit, error.code), (exit::INVALID, Some(Code::BadDocument)));
        // What is sent as it is, the cluster refuses.
        assert_eq!(patch(Some(r#"{"a":1,"a":2}"#), &[]).as_deref(), Ok(r#"{"a":1,"a":2}"#));
    }
}
