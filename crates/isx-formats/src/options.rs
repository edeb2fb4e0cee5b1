//! The flags that decide how a file is read. They are here because the readers' messages name them.
use clap::{Args, ValueEnum};
use jiff::tz::TimeZone;

use crate::Sink;
use isx_text::Encoding;

/// How to read a file. Whatever is not set is detected.
#[derive(Debug, Clone, Default, Args)]
#[command(about = None, long_about = None)]
#[non_exhaustive]
pub struct Options {
    /// Take the key from this column, field or path such as user.id; several are joined with a colon (repeatable)
    #[arg(long, value_name = "FIELD")]
    pub key_field: Vec<String>,
    /// Change only the fields that the file has, instead of replacing entities
    #[arg(long)]
    pub merge: bool,
    /// Format of the input; detected by default
    #[arg(long, value_enum)]
    pub format: Option<Format>,
    /// Encoding of text that is not UTF-8 and has no byte order mark, such as windows-1252
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
    /// Leave out this column or top-level member (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) ignore: Vec<String>,
    /// Store a column or top-level member under another name (repeatable)
    #[arg(long, value_name = "NAME=FIELD", value_parser = rename)]
    pub(crate) rename: Vec<(String, String)>,
    /// JSON: path of the array that holds the records, such as data.items
    #[arg(long, value_name = "PATH")]
    pub(crate) records: Option<String>,
    /// Workbooks: sheet to read
    #[arg(long, value_name = "NAME")]
    pub(crate) sheet: Option<String>,
    /// CSV: character between cells, or tab
    #[arg(long, value_name = "CHAR", value_parser = separator)]
    pub(crate) separator: Option<u8>,
    /// Tables: line with the column names
    #[arg(long, value_name = "LINE")]
    pub(crate) header_row: Option<u64>,
    /// Tables: column names for a file that has none
    #[arg(long, value_name = "A,B", value_delimiter = ',', conflicts_with = "header_row")]
    pub(crate) header: Vec<String>,
    /// CSV: treat quotes as ordinary characters, as in the output of MySQL and psql
    #[arg(long)]
    pub(crate) no_quotes: bool,
    /// Tables: decimal mark of numbers
    #[arg(long, value_enum, value_name = "MARK")]
    pub(crate) decimal: Option<Decimal>,
    /// Tables: order of day, month and year in dates such as 01/02/2026
    #[arg(long, value_enum, value_name = "ORDER")]
    pub(crate) date_order: Option<DateOrder>,
    /// Tables: zone of times without an offset, such as Europe/Berlin; defaults to UTC
    #[arg(long, value_name = "ZONE", value_parser = time_zone)]
    pub(crate) time_zone: Option<TimeZone>,
    /// Tables: unit of timestamps that are numbers
    #[arg(long, value_enum, value_name = "UNIT")]
    pub(crate) epoch: Option<Epoch>,
    /// Tables: character between the items of a list in one cell
    #[arg(long, value_name = "CHAR")]
    pub(crate) list_separator: Option<char>,
    /// Tables: treat this text as an empty cell, such as NULL (repeatable)
    #[arg(long, value_name = "TEXT")]
    pub(crate) null: Vec<String>,
    /// Tables: keep spaces around text, and accept what looks like a total, a note, a header or a rounded id
    #[arg(long)]
    pub(crate) verbatim: bool,
}

impl Options {
    /// Reports the flags that are meant for another format than JSON, CSV or xlsx, whichever the file has.
    pub(crate) fn report_unused(&self, format: Format, sink: &mut dyn Sink) {
        use Format::{Csv, Json, Xlsx};
        let flags: [(&str, bool, &[Format]); 14] = [
            ("--encoding", self.encoding.is_some(), &[Json, Csv]),
            ("--records", self.records.is_some(), &[Json]),
            ("--sheet", self.sheet.is_some(), &[Xlsx]),
            ("--separator", self.separator.is_some(), &[Csv]),
            ("--no-quotes", self.no_quotes, &[Csv]),
            ("--header-row", self.header_row.is_some(), &[Csv, Xlsx]),
            ("--header", !self.header.is_empty(), &[Csv, Xlsx]),
            ("--decimal", self.decimal.is_some(), &[Csv, Xlsx]),
            ("--date-order", self.date_order.is_some(), &[Csv, Xlsx]),
            ("--time-zone", self.time_zone.is_some(), &[Csv, Xlsx]),
            ("--epoch", self.epoch.is_some(), &[Csv, Xlsx]),
            ("--list-separator", self.list_separator.is_some(), &[Csv, Xlsx]),
            ("--null", !self.null.is_empty(), &[Csv, Xlsx]),
            ("--verbatim", self.verbatim, &[Csv, Xlsx]),
        ];
        let name = match format {
            Json => "JSON",
            Xlsx => "a workbook",
            _ => "CSV",
        };
        for (flag, ..) in flags
            .iter()
            .filter(|(_, is_given, formats)| *is_given && !formats.contains(&format))
        {
            sink.warn(format!("{flag} has no effect, because the file is {name}"));
        }
    }
}

/// The format of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum Format {
    /// JSON in any layout
    #[value(aliases = ["jsonl", "ndjson"])]
    Json,
    /// Text with any separator
    Csv,
    /// Text with tabs
    Tsv,
    /// An Excel workbook
    Xlsx,
    /// MongoDB Extended JSON
    Mongodb,
    /// DynamoDB JSON
    Dynamodb,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DateOrder {
    Dmy,
    Mdy,
    Ymd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Epoch {
    Seconds,
    Milliseconds,
    Excel,
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    let find = |label: &str| Encoding::for_label_no_replacement(label.as_bytes());
    find(name)
        .or_else(|| find(&name.replace('-', "")))
        .ok_or("expected a name such as windows-1252, macintosh or shift_jis")
}

fn rename(text: &str) -> Result<(String, String), &'static str> {
    let (name, field) = text
        .rsplit_once('=')
        .filter(|(_, field)| !field.is_empty())
        .ok_or("expected NAME=FIELD")?;
    Ok((name.to_owned(), field.to_owned()))
}

fn separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected one ASCII character other than a quote, or tab"),
    }
}

fn time_zone(name: &str) -> Result<TimeZone, &'static str> {
    let fixed = crate::table::date::offset(&name.to_lowercase()).map(TimeZone::fixed);
    fixed
        .or_else(|| TimeZone::get(name).ok())
        .ok_or("expected a zone such as Europe/Berlin, or an offset such as +01:00")
}
