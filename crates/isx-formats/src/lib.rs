//! Reads entities from JSON, CSV and xlsx as a stream, and writes them as CSV. `docs/build/import.md` states the rules.
//!
//! A value is read exactly or refused with its cause. Numbers stay text throughout, so nothing rounds them.
mod json;
mod options;
mod table;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::io;

pub use self::json::split::JsonRecords;
pub use self::options::{Format, Options};
pub use self::table::export::CsvWriter;
use self::window::Window;
use isx_protocol::schema::Schema;
use isx_text::{Encoding, Stream, UTF_8};

/// The longest record: the largest document, with room for white space and quoting.
const RECORD_BYTES_MAX: usize = 4 << 20;
/// Joins the parts of a key from several fields.
const KEY_SEPARATOR: &str = ":";

/// Why a record or a file cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The cause.
    pub text: String,
    /// Flags that are likely to resolve it.
    pub flags: Vec<String>,
    /// A flag must decide how to read the file. Among the first rows of a table, this refuses the whole file.
    needs_decision: bool,
    /// The operating system failed to read, so the content is not at fault.
    pub is_io: bool,
}

impl Problem {
    fn undecided(text: String) -> Self {
        Self {
            needs_decision: true,
            ..text.into()
        }
    }

    fn suggest(mut self, flag: &str, value: &str) -> Self {
        self.flags.push(format!("{flag}={value}"));
        self
    }

    fn at(mut self, place: impl std::fmt::Display) -> Self {
        self.text = format!("{place}: {}", self.text);
        self
    }
}

impl From<String> for Problem {
    fn from(text: String) -> Self {
        Self {
            text,
            flags: Vec::new(),
            needs_decision: false,
            is_io: false,
        }
    }
}

impl From<&str> for Problem {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        Self {
            is_io: error.raw_os_error().is_some(),
            ..error.to_string().into()
        }
    }
}

type Result<T> = std::result::Result<T, Problem>;

/// Where a record is in its input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Place {
    /// Its first line, or its row in a sheet, from 1.
    pub line: u64,
    /// Its first byte in the unpacked UTF-8 text, or its row in a sheet. Unlike the line, this identifies the record.
    pub offset: u64,
    /// Its length without the line end, or 1 in a sheet.
    pub bytes: u64,
}

/// An entity as a file holds it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entity {
    /// Not checked yet.
    pub key: String,
    /// JSON text whose limits are not checked yet.
    pub document: String,
    /// Milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// What was taken from each pool.
    pub confirmed: BTreeMap<String, i64>,
    /// Its version and timers, if an export wrote it.
    pub saved: Option<Box<isx_protocol::reinstate::Saved>>,
}

/// A JSON value or a row.
#[derive(Debug)]
#[non_exhaustive]
pub struct Record {
    /// Where it is.
    pub place: Place,
    /// `None` if it is too long or not text.
    pub text: Option<String>,
    /// What it means.
    pub entity: Result<Entity>,
}

/// How a file is read.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Detected {
    /// Whether it is CSV or a sheet.
    pub is_table: bool,

    /// Pairs such as `("separator", ";")`.
    pub facts: Vec<(&'static str, String)>,
    /// Assumptions that the user should see in every run.
    pub notes: Vec<String>,
}

/// Receives what [`read`] finds.
pub trait Sink {
    /// Called at most once, before the first entity.
    fn detected(&mut self, detected: Detected);
    /// An error stops the reading.
    fn record(&mut self, record: Record) -> Result<()>;
    /// Reports something that the user must see, such as a flag without effect.
    fn warn(&mut self, _warning: String) {}
}

/// Reads all records in order, and returns the number of lines. An error means that the rest of the input is unreadable.
pub fn read(input: Stream, options: &Options, schema: Option<&Schema>, sink: &mut dyn Sink) -> Result<u64> {
    let (decoded, mut detected) = (isx_text::decode(input, options.encoding)?, Detected::default());
    detected
        .facts
        .extend(decoded.is_gzip.then(|| ("compression", "gzip".to_owned())));
    let Some(encoding) = decoded.encoding else {
        options.report_unused(Format::Xlsx, sink);
        return table::xlsx::read(decoded.stream, options, schema, detected, sink);
    };
    detected.facts.push(("encoding", encoding.name().to_owned()));
    let sink: &mut dyn Sink = if encoding == UTF_8 {
        sink
    } else {
        &mut Transcoded { encoding, sink }
    };
    let mut window = Window::new(decoded.stream)?;
    let is_json = match options.format {
        None => json::split::looks_like_json(&mut window)?,
        Some(Format::Xlsx) => return Err("it is not an xlsx workbook".into()),
        Some(format) => !matches!(format, Format::Csv | Format::Tsv),
    };
    options.report_unused(if is_json { Format::Json } else { Format::Csv }, sink);
    match is_json {
        true => json::read(window, options, schema, detected, sink),
        false => table::csv::read(window, options, schema, detected, sink),
    }
}

/// Rejects the records in which the decoder had to replace a character.
struct Transcoded<'a> {
    encoding: &'static Encoding,
    sink: &'a mut dyn Sink,
}

impl Sink for Transcoded<'_> {
    fn detected(&mut self, detected: Detected) {
        self.sink.detected(detected);
    }

    fn warn(&mut self, warning: String) {
        self.sink.warn(warning);
    }

    fn record(&mut self, mut record: Record) -> Result<()> {
        if record
            .text
            .as_ref()
            .is_some_and(|text| text.contains(char::REPLACEMENT_CHARACTER))
        {
            record.entity = Err(format!("this record is not valid {}; check --encoding", self.encoding.name()).into());
        }
        self.sink.record(record)
    }
}

/// The JSON string of a text.
fn quote(text: &str) -> String {
    isx_protocol::schema::Raw::text(text).0.into()
}

/// The JSON object of names and JSON values.
fn object(members: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> String {
    let mut text = String::from("{");
    for (name, value) in members {
        text.extend([
            if text.len() > 1 { "," } else { "" },
            &quote(name.as_ref()),
            ":",
            value.as_ref(),
        ]);
    }
    text + "}"
}

/// The first few names, for a message.
fn listed<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let first = Vec::from_iter(names.by_ref().take(20).map(|name| format!("`{name:.40}`")));
    first.join(", ") + names.next().map_or("", |_| " and more")
}

/// A name without case, spaces and punctuation.
fn normalize(name: &str) -> String {
    name.chars()
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}

/// The name that most looks like that of a key. It is only ever suggested.
fn likely_key<'a>(names: &[&'a str]) -> Option<&'a str> {
    let named = |usual: &str| names.iter().find(|name| normalize(name) == usual);
    let with_suffix = || {
        names
            .iter()
            .find(|name| ["_id", " id", "Id", "ID"].iter().any(|suffix| name.ends_with(suffix)))
    };
    ["key", "pk", "id", "uuid", "sku"]
        .into_iter()
        .find_map(named)
        .or_else(with_suffix)
        .copied()
}

/// A pool has the name of its field, so it is renamed or ignored with it. `new_name` returns `None` for an ignored one.
fn parse_confirmed(json: &str, new_name: impl Fn(&str) -> Option<String>) -> Result<BTreeMap<String, i64>> {
    let amounts: BTreeMap<String, i64> =
        serde_json::from_str(json).map_err(|_| "`confirmed` must map the names of pools to integers")?;
    let mut renamed = BTreeMap::new();
    for (pool, amount) in amounts {
        if let Some(name) = new_name(&pool)
            && renamed.insert(name.clone(), amount).is_some()
        {
            return Err(format!(
                "two confirmed amounts would go to the pool `{name:.100}`; pass --ignore for one of them"
            )
            .into());
        }
    }
    Ok(renamed)
}
