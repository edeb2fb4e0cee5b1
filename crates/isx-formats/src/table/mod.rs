//! Turns the rows of CSV files and sheets into entities. A sample from the start decides the header and the style of each column.
pub(crate) mod columns;
pub(crate) mod csv;
pub(crate) mod date;
pub(crate) mod export;
pub(crate) mod number;
mod styles;
mod value;
pub(crate) mod xlsx;

use self::columns::{Column, Role};
use self::styles::{is_numeric, is_timestamp};
use crate::{
    Detected, Entity, KEY_SEPARATOR, Options, Place, Problem, Record, Result, Sink, listed, normalize, object,
    parse_confirmed, quote,
};
use isx_protocol::schema::Schema;
use isx_protocol::syntax;
use isx_protocol::units::parse_instant;

const SAMPLE_ROWS: usize = 1_000;
const SAMPLE_BYTES: usize = 4 << 20;
/// As in Excel.
const COLUMNS_MAX: usize = 16_384;
const TOTALS: [&str; 13] = [
    "total",
    "totals",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "gesamtsumme",
    "ergebnis",
    "gesamtergebnis",
    "totale",
    "totaal",
    "итого",
    "合計",
];

#[derive(Debug, Clone, Default)]
struct Cell {
    text: String,
    kind: CellKind,
}

/// Every cell of a CSV file is text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum CellKind {
    #[default]
    Text,
    Number,
    Boolean,
    Error,
}

struct Row {
    place: Place,
    text: Option<String>,
    cells: Result<Vec<Cell>>,
}

impl Row {
    fn filled(&self) -> impl Iterator<Item = &str> {
        self.cells
            .iter()
            .flatten()
            .map(|cell| cell.text.trim())
            .filter(|text| !text.is_empty())
    }

    fn name(&self) -> String {
        match self.place.line {
            0 => "--header".to_owned(),
            line => format!("line {line}"),
        }
    }

    fn width(&self) -> usize {
        self.cells.as_ref().map_or(0, Vec::len)
    }
}

/// Leaves out empty rows, and those above `--header-row`.
fn relevant(mut next: impl FnMut() -> Result<Option<Row>>, options: &Options) -> impl Iterator<Item = Result<Row>> {
    let is_relevant =
        |row: &Row| (row.cells.is_err() || row.filled().next().is_some()) && Some(row.place.line) >= options.header_row;
    std::iter::from_fn(move || next().transpose())
        .fuse()
        .filter(move |row| row.as_ref().map_or(true, is_relevant))
}

/// `separator` is `None` for a sheet.
fn read(
    next: impl FnMut() -> Result<Option<Row>>,
    separator: Option<u8>,
    options: &Options,
    schema: Option<&Schema>,
    mut detected: Detected,
    sink: &mut dyn Sink,
) -> Result<()> {
    let (mut rows, mut sample, mut bytes) = (relevant(next, options), Vec::new(), 0);
    if !options.header.is_empty() {
        let cells = options.header.iter().map(|name| Cell {
            text: name.clone(),
            ..Cell::default()
        });
        sample.push(Row {
            place: Place::default(),
            text: None,
            cells: Ok(cells.collect()),
        });
    }
    while sample.len() < SAMPLE_ROWS
        && bytes < SAMPLE_BYTES
        && let Some(row) = rows.next().transpose()?
    {
        bytes += row.text.as_ref().map_or(0, String::len) + row.width() * size_of::<Cell>();
        sample.push(row);
    }
    let on_line = |row: &Row, problem: Problem| problem.at(row.name());
    let (at, _) = columns::find_header(&sample, options, schema).ok_or("it has no header row")?;
    // An unreadable row above the header may be the real header.
    sample[..at].iter().try_for_each(|row| {
        row.cells
            .as_ref()
            .map(drop)
            .map_err(|problem| on_line(row, problem.clone()))
    })?;
    let (body, header) = (sample.split_off(at + 1), &sample[at]);
    let (columns, keys) = columns::of_header(header, options, schema).map_err(|problem| on_line(header, problem))?;
    let is_export = header.filled().any(|name| name == export::KEY);

    let is_uniform = body.len() > 1 && body.iter().all(|row| row.width() == body[0].width());
    let named = header
        .cells
        .iter()
        .flatten()
        .rev()
        .skip_while(|cell| cell.text.trim().is_empty())
        .count();
    let widths = separator.map(|_| named..=header.width().max(if is_uniform { body[0].width() } else { 0 }));
    let mut table = Table {
        options,
        header,
        columns,
        keys,
        is_export,
        widths,
        first_row: body.first().and_then(|row| row.cells.clone().ok()).unwrap_or_default(),
    };
    let is_data = |row: &&Row| {
        !table.is_decoration(row)
            && row
                .cells
                .as_ref()
                .is_ok_and(|cells| table.check_shape(row, cells).is_ok())
    };
    let data = Vec::from_iter(body.iter().filter(is_data));
    detected
        .notes
        .extend(table.learn_styles(&data, separator == Some(b','))?);
    for row in body.iter().filter(|row| !table.is_decoration(row)) {
        table.check_same_table(row)?;
        if let Some(problem) = table.entity(row).err().filter(|problem| problem.needs_decision) {
            return Err(on_line(row, problem));
        }
    }
    detected.notes.extend((at > 0).then(|| {
        format!(
            "line {} is the header, and the lines above it are skipped",
            header.place.line
        )
    }));
    sink.detected(table.describe(&data, detected));
    table.report_unused(sink);
    for row in body.into_iter().map(Ok).chain(rows) {
        let row = row?;
        if !table.is_decoration(&row) {
            table.check_same_table(&row)?;
            let entity = table.entity(&row);
            if entity.is_ok() {
                table.settle_styles(&row);
            }
            sink.record(Record {
                entity,
                place: row.place,
                text: row.text,
            })?;
        }
    }
    Ok(())
}

struct Table<'a> {
    options: &'a Options,
    header: &'a Row,
    columns: Vec<Column<'a>>,
    keys: Vec<usize>,
    /// Whether `export` wrote the file, so that its cells are escaped.
    is_export: bool,
    /// How many cells a line of CSV may have. Any other number means a cut line, or a separator inside a value.
    widths: Option<std::ops::RangeInclusive<usize>>,
    first_row: Vec<Cell>,
}

impl Table<'_> {
    fn describe(&self, rows: &[&Row], mut detected: Detected) -> Detected {
        detected.is_table = true;
        let key = Vec::from_iter(self.keys.iter().map(|&at| self.columns[at].name.as_str())).join(KEY_SEPARATOR);
        detected.facts.extend([("header", self.header.name()), ("key", key)]);
        for Column {
            name,
            role,
            kind,
            style,
        } in &self.columns
        {
            let Role::Field(path) = role else { continue };
            let decimal = style
                .decimal
                .filter(|_| kind.is_some_and(is_numeric))
                .map(|mark| format!(", decimal {mark:?}"));
            let order = style
                .order
                .filter(|_| kind.is_some_and(is_timestamp))
                .map(|order| format!(", {order:?}"));
            detected.facts.push((
                "column",
                format!(
                    "{name} -> {}{}",
                    path.join("."),
                    decimal.or(order).unwrap_or_default().to_lowercase()
                ),
            ));
        }
        if self.widths.is_some()
            && self
                .columns
                .iter()
                .any(|column| matches!(column.role, Role::Field(_)) && column.kind.is_none())
        {
            detected
                .notes
                .push("the service has no schema, so every cell is stored as text".to_owned());
        }
        if self.options.time_zone.is_none()
            && self
                .samples(rows, is_timestamp)
                .concat()
                .into_iter()
                .any(value::lacks_zone)
        {
            detected
                .notes
                .push("times without an offset are read as UTC; --time-zone changes that".to_owned());
        }
        detected
    }

    /// A repeated header, or a rule such as `---`.
    fn is_decoration(&self, row: &Row) -> bool {
        let is_rule = |text: &str| text.len() >= 2 && text.bytes().all(|byte| b"-=+:".contains(&byte));
        row.cells.is_ok()
            && (row.filled().eq(self.header.filled()) || (self.is_suspicious() && row.filled().all(is_rule)))
    }

    /// After another header, the cells would go into the wrong fields.
    fn check_same_table(&self, row: &Row) -> Result<()> {
        let is_name = |text: &str, column: &Column<'_>| {
            text.trim().eq_ignore_ascii_case(&column.name) && !number::is_digits(&column.name)
        };
        let key = &self.columns[self.keys[0]];
        let is_header = row
            .cells
            .iter()
            .flatten()
            .position(|cell| is_name(&cell.text, key))
            .is_some_and(|at| {
                at == self.keys[0]
                    || row
                        .filled()
                        .filter(|text| self.columns.iter().any(|column| is_name(text, column)))
                        .count()
                        > 1
            });
        if is_header && self.is_suspicious() {
            let advice = "import each table from its own file, choose the last with --header-row, or pass --verbatim if this is data";
            return Err(format!("{} looks like the header of another table; {advice}", row.name()).into());
        }
        Ok(())
    }

    /// Whether rows may be something other than entities.
    fn is_suspicious(&self) -> bool {
        !self.options.verbatim && !self.is_export
    }

    fn check_shape(&self, row: &Row, cells: &[Cell]) -> Result<()> {
        let has_surplus = cells
            .iter()
            .skip(self.columns.len())
            .any(|cell| !cell.text.trim().is_empty());
        if has_surplus
            || self
                .widths
                .as_ref()
                .is_some_and(|widths| !widths.contains(&cells.len()))
        {
            let hint = if self.widths.is_some() && cells.len() > self.columns.len() {
                "; a value with the separator needs quotes"
            } else {
                ""
            };
            return Err(format!(
                "the header has {} columns, and this row has {}{hint}",
                self.columns.len(),
                cells.len()
            )
            .into());
        }
        let lines = row.text.as_deref().unwrap_or_default().lines();
        let is_whole_row = |line: &str| line.split('\t').count() == cells.len().max(2);
        if self.is_suspicious() && lines.clone().nth(1).is_some() && lines.clone().all(is_whole_row) {
            return Err(Problem::undecided(
                "a quoted cell holds whole rows; --no-quotes reads them as rows, and --verbatim as text".to_owned(),
            ));
        }
        let (first, mut rest) = (row.filled().next().unwrap_or_default(), row.filled().skip(1).peekable());
        let is_note =
            rest.peek().is_none() && (self.columns.len() > 2 || first.starts_with('(')) && first.contains(' ');
        let is_total = first.split(' ').nth(2).is_none()
            && first.split(' ').any(|word| TOTALS.contains(&normalize(word).as_str()))
            && rest.all(|text| !text.contains(char::is_alphabetic))
            || self.is_labelled_total(first, cells);
        match (is_note || is_total) && self.is_suspicious() {
            true => Err(format!("`{first:.60}` looks like a total or a note; --verbatim imports such rows").into()),
            false => Ok(()),
        }
    }

    /// A row such as `Total: Account,--,1000,EUR`. Its other cells are amounts, or units that the first row has too.
    fn is_labelled_total(&self, label: &str, cells: &[Cell]) -> bool {
        let label = label.strip_prefix("Grand ").unwrap_or(label);
        let (word, rest) = label.split_at(label.find([' ', ':']).unwrap_or(label.len()));
        let is_qualified = rest.is_empty()
            || [":", " :", " (", " -", " for ", " of ", " all"]
                .iter()
                .any(|start| rest.starts_with(start));
        if !is_qualified || word.len() > 16 || !TOTALS.contains(&word.to_lowercase().as_str()) {
            return false;
        }
        let is_name = |(at, cell): (usize, &Cell)| {
            let text = cell.text.trim();
            let is_unit = self.first_row.get(at).is_some_and(|first| first.text == cell.text) && text.len() <= 3;
            text.contains(char::is_alphabetic)
                && !text.contains(|c: char| c.is_ascii_digit())
                && !is_unit
                && !value::looks_empty(text)
        };
        let mut others = cells
            .iter()
            .enumerate()
            .filter(|(_, cell)| !cell.text.trim().is_empty())
            .skip(1);
        !others.any(is_name)
    }

    fn is_empty(&self, cell: &Cell) -> bool {
        let text = if self.options.verbatim {
            &cell.text
        } else {
            cell.text.trim()
        };
        text.is_empty() || self.options.null.iter().any(|null| null == text)
    }

    fn key_part(&self, cell: Option<&Cell>) -> Result<String> {
        let text = value::text(
            cell.filter(|cell| !self.is_empty(cell)).ok_or("the key is empty")?,
            self.options.verbatim,
        )?;
        Ok(match (self.is_export, self.options.verbatim) {
            (true, _) => export::unescape(text),
            (_, true) => text.to_owned(),
            _ => text.trim().to_owned(),
        })
    }

    fn json(&self, cell: &Cell, column: &Column<'_>) -> Result<String> {
        match column.kind {
            _ if cell.text == "\\N" && self.is_suspicious() => {
                Err(Problem::undecided("`\\N` is how databases write null".to_owned()).suggest("--null", "\\N"))
            }
            None => value::untyped(cell, column.style, self.options.verbatim),
            Some(_) if self.is_export && cell.text.starts_with('\'') => Ok(quote(&export::unescape(&cell.text))),
            Some(kind) if self.is_export => {
                let text = export::unescape(&cell.text);
                value::convert(&Cell { text, kind: cell.kind }, kind, column.style, self.options)
            }
            Some(kind) => value::convert(cell, kind, column.style, self.options),
        }
    }

    /// The role of the column that an export has for a field. Names that start with `isx.` have no such column.
    fn role_of(&self, field: &str) -> Option<&Role> {
        let column = self.columns.iter().find(|column| column.name == field);
        column.filter(|_| !field.starts_with("isx.")).map(|column| &column.role)
    }

    /// The field that the column with this name fills, or else the name itself. `None` if the column is ignored.
    fn field_of(&self, name: &str) -> Option<String> {
        match self.role_of(name) {
            Some(Role::Field(path)) => Some(path.join(".")),
            Some(Role::Ignored) => None,
            _ => Some(name.to_owned()),
        }
    }

    fn unknown_columns(&self) -> Problem {
        let names = || {
            self.columns
                .iter()
                .filter(|column| column.role == Role::Unknown)
                .map(|column| column.name.as_str())
        };
        let text = format!(
            "these columns have no name or match no field: {}; pass --rename COLUMN=FIELD or --ignore COLUMN",
            listed(names())
        );
        names().take(20).fold(Problem::undecided(text), |problem, name| {
            problem.suggest("--ignore", name)
        })
    }

    fn entity(&self, row: &Row) -> Result<Entity> {
        let cells = row.cells.as_ref().map_err(Clone::clone)?;
        self.check_shape(row, cells)?;
        let in_column =
            |at: usize| move |problem: Problem| problem.at(format_args!("column `{:.60}`", self.columns[at].name));
        let key = self
            .keys
            .iter()
            .map(|&at| self.key_part(cells.get(at)).map_err(in_column(at)))
            .collect::<Result<Vec<_>>>()?;
        let (mut entity, mut fields, mut other) = (
            Entity {
                key: key.join(KEY_SEPARATOR),
                ..Entity::default()
            },
            Vec::new(),
            None,
        );
        for (at, (cell, column)) in cells
            .iter()
            .zip(&self.columns)
            .enumerate()
            .filter(|(_, (cell, _))| !self.is_empty(cell))
        {
            let json = || self.json(cell, column).map_err(in_column(at));
            match &column.role {
                Role::Ignored => {}
                Role::Unknown => return Err(self.unknown_columns()),
                Role::Field(path) => fields.push((&path[..], json()?)),
                Role::Expires => entity.expires_ms = Some(parse_instant(json()?.trim_matches('"'))?),
                Role::Saved => entity.saved = Some(Box::new(isx_protocol::export::parse_origin(&json()?)?)),
                Role::Confirmed => entity.confirmed = parse_confirmed(&json()?, |pool| self.field_of(pool))?,
                Role::OtherFields => other = Some(export::unescape(&cell.text)),
            }
        }
        let other = other.as_deref().map(syntax::parse_object).transpose()?;
        let mut without_column = Vec::new();
        // A value that did not fit its column is renamed or ignored with that column.
        for (name, json) in other.iter().flat_map(|other| other.fields()) {
            match self.role_of(name) {
                Some(Role::Ignored) => {}
                Some(Role::Field(path)) => fields.push((&path[..], json.to_owned())),
                _ => without_column.push((name, json.to_owned())),
            }
        }
        entity.document = object(nest(fields).into_iter().chain(without_column));
        Ok(entity)
    }
}

/// Gathers paths with a common start into one object. No path is the start of another.
fn nest(fields: Vec<(&[String], String)>) -> Vec<(&str, String)> {
    let (plain, mut nested): (Vec<_>, Vec<_>) = fields.into_iter().partition(|(path, _)| path.len() == 1);
    let mut members = Vec::from_iter(plain.into_iter().map(|(path, json)| (path[0].as_str(), json)));
    while let Some(&([name, ..], _)) = nested.first() {
        let inner = nested
            .extract_if(.., |(path, _)| path[0] == *name)
            .map(|(path, json)| (&path[1..], json));
        members.push((name, object(nest(inner.collect()))));
    }
    members
}
