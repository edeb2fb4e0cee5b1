//! Writes entities as CSV that imports to the same documents, and in which no text is a formula.
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};

use super::columns::declared;
use super::value::{self, Style};
use super::{Cell, number};
use crate::options::Decimal;
use crate::{Options, object};
use isx_protocol::schema::{Document, FieldType, Schema, document};
use isx_text::BOM;

/// This column also tells an import that the cells are escaped.
pub(crate) const KEY: &str = "isx.key";
pub(super) const EXPIRES: &str = "isx.expires";
pub(super) const CONFIRMED: &str = "isx.confirmed";
pub(super) const SAVED: &str = "isx.saved";
/// A JSON object of the fields that have no column, or do not fit its type.
pub(super) const OTHER: &str = "isx.other";

const FIELD_COLUMNS_MAX: usize = 1_000;
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// A spreadsheet that expects another separator ignores the quotes, and starts a cell after each of these.
const CELL_BREAKS: [char; 4] = [';', '\t', '\r', '\n'];

/// The header depends on all documents, so the rows wait in a temporary file.
pub struct CsvWriter {
    /// `None` without a schema.
    kinds: Option<BTreeMap<String, FieldType>>,
    /// The index of each column.
    columns: BTreeMap<String, usize>,
    spool: BufWriter<File>,
}

impl CsvWriter {
    /// An import gives the same documents in a service with this schema.
    pub fn new(schema: Option<&Schema>) -> io::Result<Self> {
        let kinds = schema.map(|schema| {
            declared(schema)
                .map(|(name, kind)| (name.to_owned(), kind.clone()))
                .collect()
        });
        let fields = schema
            .into_iter()
            .flat_map(Schema::document_fields)
            .map(|field| field.name.as_str());
        let columns = [KEY].into_iter().chain(fields).map(str::to_owned).zip(0..).collect();
        Ok(Self {
            kinds,
            columns,
            spool: BufWriter::new(tempfile::tempfile()?),
        })
    }

    /// Adds an entity, given as a line of a JSON export.
    pub fn add(&mut self, json_line: &[u8]) -> io::Result<()> {
        let entity = Document::parse(json_line).map_err(io::Error::other)?;
        let document =
            Document::parse(entity.field("document").unwrap_or("{}").as_bytes()).map_err(io::Error::other)?;
        let (mut cells, mut other) = (Vec::new(), Vec::new());
        self.set(
            &mut cells,
            KEY,
            escape_text(&entity.text("key").unwrap_or_default(), false),
        );
        for (name, json) in document.fields() {
            match self.cell(name, json) {
                Some(cell) => self.set(&mut cells, name, cell),
                None => other.push((name, json)),
            }
        }
        let other = (!other.is_empty()).then(|| object(other));
        for (name, text) in [
            (EXPIRES, entity.text("expires").as_deref()),
            (CONFIRMED, entity.field("confirmed")),
            (SAVED, entity.field("saved")),
            (OTHER, other.as_deref()),
        ] {
            if let Some(text) = text {
                self.set(&mut cells, name, escape(text));
            }
        }
        serde_json::to_writer(&mut self.spool, &cells)?;
        self.spool.write_all(b"\n")
    }

    fn set(&mut self, cells: &mut Vec<String>, name: &str, text: String) {
        let next = self.columns.len();
        let at = *self.columns.entry(name.to_owned()).or_insert(next);
        cells.resize(cells.len().max(at + 1), String::new());
        cells[at] = text;
    }

    /// `None` if the field belongs in [`OTHER`].
    fn cell(&self, name: &str, json: &str) -> Option<String> {
        let is_header = || name.len() <= 200 && !name.starts_with("isx.") && escape_text(name, false) == name;
        let has_room = self.columns.len() <= FIELD_COLUMNS_MAX || self.columns.contains_key(name);
        let kind = self
            .kinds
            .as_ref()
            .map_or(Some(&FieldType::Json), |kinds| kinds.get(name))
            .filter(|_| has_room && is_header())?;
        let text = document::text(json);
        let cell = Cell {
            text: text.as_deref().unwrap_or(json).to_owned(),
            ..Cell::default()
        };
        let read_back = value::convert(
            &cell,
            kind,
            Style {
                decimal: Some(Decimal::Point),
                ..Style::default()
            },
            &Options::default(),
        );
        match text {
            Some(text) => Some(escape_text(
                &text,
                !read_back.is_ok_and(|back| document::same(&back, json)),
            )),
            None if read_back.as_deref() != Ok(json) => None,
            // A negative number is no formula.
            None if json.starts_with('-') => Some(cell.text),
            None => Some(escape(json)),
        }
    }

    /// Writes the header and the rows. The byte order mark makes Excel read UTF-8.
    pub fn finish(self, mut write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let names = BTreeSet::from_iter(self.columns.iter().map(|(name, at)| (at, name)));
        write(format!("{BOM}{}\n", line(names.iter().map(|(_, name)| name))).as_bytes())?;
        let mut spool = self.spool.into_inner()?;
        spool.rewind()?;
        for row in BufReader::new(spool).lines() {
            let mut cells: Vec<String> = serde_json::from_str(&row?)?;
            cells.resize(names.len(), String::new());
            write((line(cells) + "\n").as_bytes())?;
        }
        Ok(())
    }
}

pub(super) fn line(cells: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted = cells.into_iter().map(|cell| match cell.as_ref() {
        text if text.contains([',', '"']) || text.contains(CELL_BREAKS) || text.trim() != text => {
            format!("\"{}\"", text.replace('"', "\"\""))
        }
        text => text.to_owned(),
    });
    Vec::from_iter(quoted).join(",")
}

/// Puts an apostrophe wherever a formula could start, and before an apostrophe in such a place.
fn escape(text: &str) -> String {
    let is_risky = |part: &str| {
        part.starts_with('\'')
            || part
                .trim_start_matches(|c: char| c.is_whitespace() || c.is_control() || c == '"')
                .starts_with(FORMULA_STARTS)
    };
    text.split_inclusive(CELL_BREAKS)
        .flat_map(|part| [if is_risky(part) { "'" } else { "" }, part])
        .collect()
}

/// A leading apostrophe also marks text that an import would read as something else.
fn escape_text(text: &str, is_misread: bool) -> String {
    let escaped = escape(text);
    let needs_mark = is_misread
        || ["", KEY].contains(&text)
        || text.trim() != text
        || text.starts_with(BOM)
        || number::is_rounded_id(text);
    if needs_mark && !escaped.starts_with('\'') {
        format!("'{escaped}")
    } else {
        escaped
    }
}

pub(super) fn unescape(text: &str) -> String {
    text.split_inclusive(CELL_BREAKS)
        .map(|part| part.strip_prefix('\'').unwrap_or(part))
        .collect()
}
