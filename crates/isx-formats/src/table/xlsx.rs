//! The rows of a sheet. Cells are streamed; the workbook's shared strings and styles are held in memory.
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};

use calamine::{DataRef, Reader as _, SheetType, SheetVisible, Xlsx, XlsxError};

use super::columns::HEADER_ROWS_MAX;
use super::{COLUMNS_MAX, Cell, CellKind, Row, export};
use crate::{Detected, Options, Place, Problem, RECORD_BYTES_MAX, Result, Sink, listed, normalize};
use isx_protocol::schema::Schema;
use isx_text::Stream;

const FILE_BYTES_MAX: u64 = 128 << 20;
const SHEETS_BYTES_MAX: u64 = 1 << 30;
/// For the XML outside the sheets.
const SHARED_BYTES_MAX: u64 = 64 << 20;

type Workbook = Xlsx<BufReader<File>>;

fn damaged(error: impl std::fmt::Display) -> Problem {
    format!("the workbook is truncated or damaged ({error})").into()
}

impl From<XlsxError> for Problem {
    fn from(error: XlsxError) -> Self {
        damaged(error)
    }
}

fn too_large(what: &str, limit: u64) -> Problem {
    format!(
        "the workbook exceeds the limit of {} MiB for {what}; save the sheet as CSV",
        limit >> 20
    )
    .into()
}

pub(crate) fn read(
    input: Stream,
    options: &Options,
    schema: Option<&Schema>,
    mut detected: Detected,
    sink: &mut dyn Sink,
) -> Result<u64> {
    let mut file = tempfile::tempfile()?;
    if io::copy(&mut input.take(FILE_BYTES_MAX + 1), &mut file)? > FILE_BYTES_MAX {
        return Err(too_large("the file", FILE_BYTES_MAX));
    }
    align_headers(&file)?;
    let is_uncalculated = check_archive(&file)?;
    file.rewind()?;
    let mut workbook = Workbook::new(BufReader::new(file))?;
    let sheet = choose_sheet(&mut workbook, options, &mut detected)?;
    check_formulas(&mut workbook, &sheet, is_uncalculated)?;
    detected
        .facts
        .extend([("format", "xlsx".to_owned()), ("sheet", sheet.clone())]);
    let merged = workbook
        .merge_cells_by_sheet_name(&sheet)?
        .into_iter()
        .map(|range| (range.start, range.end.0))
        .collect();
    let mut cells = workbook.worksheet_cells_reader(&sheet)?;
    let next_cell = || {
        while let Some((cell, style)) = cells.next_cell_with_style_id()? {
            let format = cells.styles().get(style).and_then(|style| style.number_format.as_ref());
            let converted = convert(
                cell.get_value(),
                format.map_or("", |format| &format.format_code),
                options.verbatim,
            );
            if !converted.text.is_empty() {
                return Ok(Some((cell.get_position(), converted)));
            }
        }
        Ok(None)
    };
    let mut rows = Rows {
        next_cell,
        pending: None,
        merged,
        carried: Vec::new(),
        line: 0,
        has_ended: false,
    };
    super::read(|| rows.next(), None, options, schema, detected, sink)?;
    Ok(rows.line)
}

/// Copies each part's version, flags and time from the central directory into its local header. Some programs write these
/// differently, which the ZIP reader refuses. Sizes and checksums stay as they are.
fn align_headers(mut file: &File) -> Result<()> {
    let archive = zip::ZipArchive::new(BufReader::new(file)).map_err(damaged)?;
    for at in 0..archive.len() {
        let part = archive.by_index_data(at).map_err(damaged)?;
        let (mut central, mut local) = ([0; 16], [0; 14]);
        file.seek(SeekFrom::Start(part.central_header_start()))?;
        file.read_exact(&mut central).map_err(damaged)?;
        file.seek(SeekFrom::Start(part.header_start()))?;
        file.read_exact(&mut local).map_err(damaged)?;
        // Bit 3 of the flags says where the sizes are.
        let sizes_follow = local[6] & 8;
        local[4..8].copy_from_slice(&central[6..10]);
        local[6] = local[6] & !8 | sizes_follow;
        local[10..].copy_from_slice(&central[12..]);
        if local.starts_with(b"PK\x03\x04") {
            file.seek(SeekFrom::Start(part.header_start()))?;
            file.write_all(&local)?;
        }
    }
    Ok(())
}

/// Unpacks everything once, so that damage and sizes are known before any of it is held or imported.
/// Returns whether the workbook requests a recalculation when it is opened.
fn check_archive(file: &File) -> Result<bool> {
    let mut is_uncalculated = false;
    let mut archive = zip::ZipArchive::new(BufReader::new(file)).map_err(damaged)?;
    let (mut sheets, mut shared, mut is_workbook, mut text) = (0_u64, 0, false, Vec::new());
    for at in 0..archive.len() {
        let part = archive.by_index(at).map_err(damaged)?;
        let (name, size) = (String::from_utf8_lossy(part.name_raw()).to_lowercase(), part.size());
        is_workbook |= name.ends_with("workbook.xml");
        let (total, limit, what) =
            match name.contains("worksheets") || name.contains("pivotcache") || name.contains("calcchain") {
                _ if !name.ends_with(".xml") && !name.ends_with(".rels") => continue,
                true => (&mut sheets, SHEETS_BYTES_MAX, "its unpacked sheets"),
                false => (&mut shared, SHARED_BYTES_MAX, "its distinct texts and styles"),
            };
        *total = total.saturating_add(size);
        if *total > limit {
            return Err(too_large(what, limit));
        }
        let mut part = BufReader::new(part).take(size + 1);
        while (&mut part)
            .take(RECORD_BYTES_MAX as u64)
            .read_until(b'<', &mut text)
            .map_err(damaged)?
            > 0
        {
            if text.len() == RECORD_BYTES_MAX {
                return Err(too_large("one cell", RECORD_BYTES_MAX as u64));
            }
            is_uncalculated |=
                text.starts_with(b"calcPr") && String::from_utf8_lossy(&text).contains("fullCalcOnLoad=\"1\"");
            text.clear();
        }
        if part.limit() == 0 {
            return Err(damaged("a part is larger than it declares"));
        }
    }
    is_workbook
        .then_some(is_uncalculated)
        .ok_or_else(|| "it is a ZIP archive but no xlsx workbook; unpack it, or save it as xlsx".into())
}

fn choose_sheet(workbook: &mut Workbook, options: &Options, detected: &mut Detected) -> Result<String> {
    let mut candidates = Vec::new();
    for sheet in workbook.sheets_metadata().to_vec() {
        let is_wanted = match &options.sheet {
            Some(wanted) if *wanted == sheet.name => return Ok(sheet.name),
            Some(wanted) => normalize(wanted) == normalize(&sheet.name),
            None => sheet.visible == SheetVisible::Visible,
        };
        if is_wanted
            && sheet.typ == SheetType::WorkSheet
            && workbook.worksheet_cells_reader(&sheet.name)?.next_cell()?.is_some()
        {
            candidates.push(sheet.name);
        }
    }
    if candidates.len() > 1
        && let [only] = Vec::from_iter(
            candidates
                .iter()
                .filter(|sheet| names_key(workbook, sheet, options).unwrap_or(true)),
        )[..]
    {
        detected.notes.push(format!(
            "only the sheet `{only}` has the key column, and the other sheets are skipped"
        ));
        return Ok(only.clone());
    }
    let cause = match (candidates.len(), &options.sheet) {
        (1, _) => return Ok(candidates.remove(0)),
        (_, Some(wanted)) => format!("it has no sheet `{wanted}`"),
        (0, None) => "no visible sheet has data".to_owned(),
        (_, None) => "several sheets have data".to_owned(),
    };
    Err(format!(
        "{cause}; --sheet chooses one of {}",
        listed(workbook.sheet_names().iter().map(String::as_str))
    )
    .into())
}

fn names_key(workbook: &mut Workbook, sheet: &str, options: &Options) -> Result<bool> {
    let names = options
        .key_field
        .first()
        .map_or(vec!["key", "id", export::KEY], |name| vec![name]);
    let mut cells = workbook.worksheet_cells_reader(sheet)?;
    while let Some(cell) = cells
        .next_cell()?
        .filter(|cell| (cell.get_position().0 as usize) < HEADER_ROWS_MAX)
    {
        let text = normalize(&convert(cell.get_value(), "", false).text);
        if names.iter().any(|name| normalize(name) == text) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Libraries write formulas without their results, which would pass for empty cells or zeros.
fn check_formulas(workbook: &mut Workbook, sheet: &str, is_uncalculated: bool) -> Result<()> {
    let mut cells = workbook.worksheet_cells_reader(sheet)?;
    while let Some(cell) = cells.next_cell_with_formula()? {
        if cell.formula.is_some()
            && (cell.value == DataRef::Empty || (is_uncalculated && cell.value == DataRef::Float(0.0)))
        {
            let [line, column] = [cell.pos.0, cell.pos.1].map(|at| u64::from(at) + 1);
            return Err(format!(
                "line {line}: the formula in column {column} has no saved result; open the workbook and save it"
            )
            .into());
        }
    }
    Ok(())
}

fn convert(value: &DataRef<'_>, format: &str, is_verbatim: bool) -> Cell {
    // A postal code keeps the zeros that a format such as 00000 shows.
    let width = if format.bytes().all(|byte| b"0-\\ ".contains(&byte)) {
        format.matches('0').count().min(32)
    } else {
        0
    };
    // Such a column is text in every row, also where a code has no zero in front.
    let number_kind = if width > 1 { CellKind::Text } else { CellKind::Number };
    let text = |text: &str| {
        (
            if is_verbatim || text.starts_with('\'') {
                text
            } else {
                text.trim()
            }
            .to_owned(),
            CellKind::Text,
        )
    };
    let (text, kind) = match value {
        DataRef::Empty => text(""),
        DataRef::SharedString(shared) => text(shared),
        DataRef::String(own) | DataRef::DateTimeIso(own) | DataRef::DurationIso(own) => text(own),
        DataRef::Int(number) => (format!("{number:0width$}"), number_kind),
        DataRef::Float(number) if number.fract() == 0.0 => (format!("{number:0width$}"), number_kind),
        DataRef::Float(number) => (format!("{:0width$}", as_shown(*number)), CellKind::Number),
        DataRef::Bool(value) => (value.to_string(), CellKind::Boolean),
        DataRef::Error(error) => (error.to_string(), CellKind::Error),
        DataRef::DateTime(time) if !(0.0..LAST_DAY + 1.0).contains(&time.as_f64()) => {
            ("#####".to_owned(), CellKind::Error)
        }
        DataRef::DateTime(time) if time.is_duration() || time.as_f64() < 1.0 => {
            let seconds = (time.as_f64() * 86_400.0).round() as u64;
            text(&format!(
                "{:02}:{:02}:{:02}",
                seconds / 3_600,
                seconds / 60 % 60,
                seconds % 60
            ))
        }
        DataRef::DateTime(time) => {
            let (year, month, day, hour, minute, second, ms) = time.to_ymd_hms_milli();
            let full = format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}");
            text(full.trim_end_matches(".000").trim_end_matches("T00:00:00"))
        }
    };
    Cell { text, kind }
}

/// Excel stores 17 digits and shows 15, so `=1.1*100` is 110 to its user.
fn as_shown(number: f64) -> f64 {
    match number.fract() {
        0.0 => number,
        _ => format!("{number:.14e}").parse().unwrap_or(number),
    }
}

/// 9999-12-31, the last date of Excel.
const LAST_DAY: f64 = 2_958_465.0;

/// A row and a column, from 0.
type Position = (u32, u32);

struct Rows<F> {
    next_cell: F,
    /// The first cell of the next row.
    pending: Option<(Position, Cell)>,
    /// The last row of each merged range, by its first cell.
    merged: BTreeMap<Position, u32>,
    /// Cells that also belong to the rows below them, each with its last row and its column.
    carried: Vec<(Position, Cell)>,
    line: u64,
    has_ended: bool,
}

impl<F: FnMut() -> Result<Option<(Position, Cell)>>> Rows<F> {
    fn peek_row(&mut self) -> Result<Option<u32>> {
        if self.pending.is_none() && !self.has_ended {
            self.pending = (self.next_cell)()?;
            self.has_ended = self.pending.is_none();
        }
        Ok(self.pending.as_ref().map(|((row, _), _)| *row))
    }

    fn next(&mut self) -> Result<Option<Row>> {
        let Some(row) = self.peek_row()? else { return Ok(None) };
        if u64::from(row) < self.line {
            return Err(damaged("its rows are out of order"));
        }
        self.line = u64::from(row) + 1;
        self.carried.retain(|((last, _), _)| row <= *last);
        let mut found = self.carried.clone();
        let mut bytes: usize = found.iter().map(|(_, cell)| cell.text.len()).sum();
        while self.peek_row()? == Some(row)
            && let Some((position, cell)) = self.pending.take()
        {
            bytes += cell.text.len();
            if bytes > RECORD_BYTES_MAX || found.len().max(position.1 as usize) >= COLUMNS_MAX {
                return Err(too_large("one row", RECORD_BYTES_MAX as u64).at(format_args!("line {}", self.line)));
            }
            self.carried.extend(
                self.merged
                    .get(&position)
                    .map(|&last| ((last, position.1), cell.clone())),
            );
            found.push((position, cell));
        }
        let mut cells = Vec::new();
        for ((_, column), cell) in found {
            cells.resize(cells.len().max(column as usize + 1), Cell::default());
            cells[column as usize] = cell;
        }
        let text = export::line(cells.iter().map(|cell| &cell.text));
        Ok(Some(Row {
            place: Place {
                line: self.line,
                offset: self.line,
                bytes: 1,
            },
            text: Some(text),
            cells: Ok(cells),
        }))
    }
}
