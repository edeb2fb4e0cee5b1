//! The rows of CSV and TSV. The `csv` crate's core is used field by field, because its record reader has no size limit and lets a stray
//! quote swallow the following rows.
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use super::columns::{HEADER_ROWS_MAX, find_header};
use super::{COLUMNS_MAX, Cell, Row, relevant};
use crate::window::{Window, is_line_end, text_of};
use crate::{Detected, Format, Options, RECORD_BYTES_MAX, Result, Sink};
use isx_protocol::schema::Schema;

const SNIFF_BYTES: usize = 256 << 10;
const STRAY_QUOTE: &str =
    "a quote is not closed, or a quote inside a quoted cell is not doubled; --no-quotes reads quotes as text";

pub(crate) fn read(
    mut window: Window,
    options: &Options,
    schema: Option<&Schema>,
    mut detected: Detected,
    sink: &mut dyn Sink,
) -> Result<u64> {
    if window
        .ahead(RECORD_BYTES_MAX + 1)?
        .iter()
        .take_while(|&&byte| !is_line_end(byte))
        .count()
        > RECORD_BYTES_MAX
    {
        return Err("its first line is longer than 4 MiB, and the limit of a document is 1 MiB".into());
    }
    let start = window.ahead(SNIFF_BYTES)?;
    let named = options
        .separator
        .or((options.format == Some(Format::Tsv)).then_some(b'\t'));
    let separator = named.unwrap_or_else(|| sniff(start, options, schema));
    let shown = if separator == b'\t' {
        "tab".to_owned()
    } else {
        char::from(separator).to_string()
    };
    detected
        .facts
        .extend([("format", "CSV".to_owned()), ("separator", shown)]);
    let mut rows = Rows::new(window, separator, options);
    super::read(|| rows.next(), Some(separator), options, schema, detected, sink)?;
    Ok(rows.window.lines())
}

/// Prefers the separator whose header has a known name, and then the one that gives most rows the width of that header.
fn sniff(start: &[u8], options: &Options, schema: Option<&Schema>) -> u8 {
    let score = |&separator: &u8| {
        let mut rows = Rows::new(Window::of(start), separator, options);
        let rows = Vec::from_iter(
            relevant(|| rows.next(), options)
                .map_while(Result::ok)
                .take(HEADER_ROWS_MAX),
        );
        let (at, known) = find_header(&rows, options, schema)?;
        let width = rows[at].width();
        let is_export = rows[0].filled().any(|name| name == super::export::KEY);
        Some((
            is_export,
            known,
            (width > 1).then(|| rows[at..].iter().filter(|row| row.width() == width).count()),
            width,
        ))
    };
    // The last one wins a tie.
    [b'|', b'\t', b';', b','].into_iter().max_by_key(score).unwrap_or(b',')
}

struct Rows {
    window: Window,
    reader: Reader,
    separator: u8,
    trims: bool,
    has_quotes: bool,
}

impl Rows {
    fn new(window: Window, separator: u8, options: &Options) -> Self {
        Self {
            window,
            reader: ReaderBuilder::new()
                .delimiter(separator)
                .quoting(!options.no_quotes)
                .build(),
            separator,
            has_quotes: !options.no_quotes,
            trims: !options.verbatim,
        }
    }

    fn next(&mut self) -> Result<Option<Row>> {
        self.window.skip(b"\r\n")?;
        self.window.skip_bom()?;
        if self.window.skip(b"\r\n")?.is_none() {
            return Ok(None);
        }
        let (start, mut bytes, parsed) = (self.window.place(), Vec::new(), self.parse()?);
        match &parsed {
            Ok((length, _)) => bytes.extend_from_slice(self.window.consume(*length)),
            Err(_) => drop(self.window.read_until(&mut bytes, RECORD_BYTES_MAX, is_line_end)?),
        }
        let text = text_of(bytes);
        let cells = text.as_ref().map_err(Clone::clone).and(parsed).map(|(_, cells)| cells);
        Ok(Some(Row {
            place: self.window.since(start),
            text: text.ok(),
            cells,
        }))
    }

    /// Looks at the next record, and returns its length and cells. After the inner error, reading continues on the next line.
    fn parse(&mut self) -> Result<Result<(usize, Vec<Cell>)>> {
        let (mut at, mut cells, mut chunk) = (0, Vec::new(), [0; 256]);
        self.reader.reset();
        while cells.len() < COLUMNS_MAX {
            let (first, byte) = self.window.after(at, if self.separator == b' ' { b"" } else { b" " })?;
            let (is_quoted, mut content) = (self.has_quotes && byte == Some(b'"'), Vec::new());
            at = if is_quoted { first } else { at };
            let (end, is_last) = loop {
                if at > RECORD_BYTES_MAX {
                    return self.oversize(at);
                }
                let input = &self.window.fill(at + 1)?[at..];
                let (result, read, written) = self.reader.read_field(input, &mut chunk);
                content.extend_from_slice(&chunk[..written]);
                at += read;
                match result {
                    ReadFieldResult::Field { record_end } => break (at - usize::from(read > 0), record_end),
                    ReadFieldResult::End => break (at, true),
                    _ => {}
                }
            };
            if is_quoted {
                let raw = self.window.ahead(end)?[first..].trim_ascii_end();
                content.truncate(content.len().saturating_sub(end - first - raw.len()));
                let quotes = content.iter().filter(|&&byte| byte == b'"').count();
                if !raw.ends_with(b"\"") || raw.len() != content.len() + quotes + 2 {
                    return Ok(Err(STRAY_QUOTE.into()));
                }
            }
            // The caller checks the encoding of the whole record.
            let text = String::from_utf8(content).unwrap_or_default();
            let text = if self.trims && !is_quoted && text.trim().len() < text.len() {
                text.trim().to_owned()
            } else {
                text
            };
            // Files that are meant for Excel protect leading zeros as ="007".
            let digits = text
                .strip_prefix("=\"")
                .and_then(|rest| rest.strip_suffix('"'))
                .filter(|inner| self.trims && super::number::is_digits(inner));
            let text = digits.map(str::to_owned).unwrap_or(text);
            cells.push(Cell {
                text,
                ..Cell::default()
            });
            if is_last {
                return Ok(Ok((end, cells)));
            }
        }
        Ok(Err(format!("the row has more than {COLUMNS_MAX} cells").into()))
    }

    /// If the record spans lines, those may be rows or the content of a cell, so it is not safe to go on.
    fn oversize<T>(&mut self, length: usize) -> Result<Result<T>> {
        if self.window.ahead(length)?.iter().copied().any(is_line_end) {
            return Err(format!("line {}: a quote is not closed within 4 MiB", self.window.place().line).into());
        }
        Ok(Err("the row is too long".into()))
    }
}
