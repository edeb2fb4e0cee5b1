//! Lists: rows under headings, and the same rows as JSON.
use std::borrow::Borrow;
use std::ops::{Deref, DerefMut};
use std::str::FromStr;

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use serde_json::{Map, Value, json};

use super::order::{Paging, SortKey};
use crate::render::json::indent;
use crate::render::shell::Typed;
use crate::render::text::dash;
use crate::render::visible::{cell, plain, plain_cell};
use isx_protocol::grammar;
use isx_protocol::schema::document::{kind_of, text};

/// How data is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Format {
    /// Aligned table
    #[default]
    Table,
    /// Table with all columns
    Wide,
    /// One JSON document
    Json,
    /// One line of JSON per item
    Jsonl,
    /// The JSON document as YAML
    Yaml,
    /// Tab-separated values with raw numbers and no header
    Plain,
    /// Names only, one per line
    Name,
}

impl Format {
    /// Whether a program reads it as JSON.
    pub fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Jsonl | Self::Yaml)
    }

    /// Whether people read it.
    pub fn is_table(self) -> bool {
        matches!(self, Self::Table | Self::Wide)
    }
}

/// What an item says in one field: to people, and to programs.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Cell {
    text: String,
    value: Value,
    /// There is nothing to say: people see a dash or nothing.
    is_absent: bool,
}

impl Cell {
    /// A text that may be empty: people see a dash.
    pub(crate) fn or_dash(text: &str) -> Self {
        (dash(text), text).into()
    }

    /// A document's field, from its JSON text.
    fn of_document(json: Option<String>) -> Self {
        let json = json.unwrap_or_else(|| "null".to_owned());
        let text = match json.as_str() {
            "null" => "-".to_owned(),
            json => text(json).map_or_else(|| json.to_owned(), Into::into),
        };
        (text, json).into()
    }
}

/// One thing in two forms: as people read it, and as programs do.
impl<V: Into<Value>> From<(String, V)> for Cell {
    fn from((text, value): (String, V)) -> Self {
        let value = value.into();
        let may_be_absent = match &value {
            Value::Number(_) => false,
            Value::String(text) => text.is_empty(),
            _ => true,
        };
        Self {
            is_absent: may_be_absent && matches!(text.as_str(), "" | "-"),
            text,
            value,
        }
    }
}

/// What is not there is a dash, and null.
impl<C: Into<Cell>> From<Option<C>> for Cell {
    fn from(cell: Option<C>) -> Self {
        cell.map_or_else(|| ("-".to_owned(), Value::Null).into(), Into::into)
    }
}

/// A word of this program, which says `-` where there is nothing to say. What others may have written is an [`Cell::or_dash`].
impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self {
            is_absent: matches!(text.as_str(), "" | "-"),
            value: text.as_str().into(),
            text,
        }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl From<$number> for Cell {
            fn from(number: $number) -> Self {
                (number.to_string(), number).into()
            }
        }
    )*};
}
numbers!(u32, u64, usize, i64);

/// A field of the items of a list.
struct Field {
    /// In capitals; empty: there is no column, only programs are told.
    heading: String,
    /// Its name in JSON; empty: there is none.
    name: String,
    /// Shown by `-o wide` and `--columns` only.
    is_wide: bool,
    /// Whether a document has it: the value is the JSON text, as the document spells it.
    is_of_document: bool,
}

/// Computes one cell of an item's row.
type ToCell<'a, T> = Box<dyn Fn(&T) -> Cell + 'a>;

/// Says of an item as JSON what there is to say.
type ToJson<'a, T> = Box<dyn Fn(&T) -> Value + 'a>;

/// A list. Each field of its items is named once, with what it says of an item: it is a column for people and a field of JSON for
/// programs. The first column is the name.
pub(crate) struct Listing<'a, T> {
    sheet: Sheet,
    /// One function per field of the sheet.
    cells: Vec<ToCell<'a, T>>,
    whole: Option<ToJson<'a, T>>,
}

/// The rows of a [`Listing`] as cells. It is not generic, so filtering, sorting and rendering are compiled once for all types of items.
#[derive(Default)]
pub(crate) struct Sheet {
    /// `isx.node.list/1` and the like.
    schema: &'static str,
    fields: Vec<Field>,
    json_order: &'static [&'static str],
    kept: &'static [&'static str],
    /// One cell per field.
    rows: Vec<Vec<Cell>>,
    /// The same as JSON.
    items: Vec<Value>,
    /// For each item the object of its document's fields, as JSON text; empty without such fields.
    documents: Vec<String>,
    /// More for the JSON envelope, before the items.
    pub(crate) about: Vec<(&'static str, Value)>,
    /// Commands that could come next.
    pub(crate) next: Vec<String>,
    /// The rows already have the order of `--sort`.
    pub(crate) is_sorted: bool,
    pub(crate) paging: Paging,
}

/// How many rows of a list, from which end.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rows {
    First(u32),
    Last(u32),
}

/// What the operator wants to see of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shape {
    /// Headings, in this order; empty: the usual ones.
    pub columns: Vec<String>,
    /// Heading to sort by; a `-` before it: largest first.
    pub sort: Option<String>,
    /// All must hold.
    pub filters: Vec<Filter>,
    /// Whether tables have headings.
    pub headers: bool,
    /// The command line: printed commands go to the cluster that it named.
    pub typed: Typed,
}

/// `COLUMN=VALUE`, `COLUMN!=VALUE` or `COLUMN~PART`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    column: String,
    is: Comparison,
    value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    Different,
    Contains,
}

impl FromStr for Filter {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let at = text
            .find(['=', '~', '!'])
            .ok_or("COLUMN=VALUE, COLUMN!=VALUE or COLUMN~PART")?;
        let (column, rest) = text.split_at(at);
        let (is, value) = if let Some(value) = rest.strip_prefix("!=") {
            (Comparison::Different, value)
        } else if let Some(value) = rest.strip_prefix('=') {
            (Comparison::Equal, value)
        } else if let Some(value) = rest.strip_prefix('~') {
            (Comparison::Contains, value)
        } else {
            return Err("after the column comes =, != or ~".to_owned());
        };
        if column.is_empty() {
            return Err("a column comes first".to_owned());
        }
        if column.ends_with(['<', '>']) {
            return Err("it takes =, != or ~; `list --where` compares ranges".to_owned());
        }
        if is == Comparison::Equal && value.starts_with('=') {
            return Err("`==` is written `=`; put a text that starts with = in quotes".to_owned());
        }
        if grammar::has_second_condition(value) && grammar::unquote(value).is_none() {
            return Err("it takes one condition; repeat --filter, or put the text in quotes".to_owned());
        }
        let value = if column.ends_with(' ') { value.trim() } else { value };
        Ok(Self {
            column: column.trim_end().to_owned(),
            is,
            value: value.to_owned(),
        })
    }
}

impl<'a, T> Listing<'a, T> {
    /// An empty list without fields.
    pub(crate) fn new(schema: &'static str) -> Self {
        Self {
            sheet: Sheet::new(schema),
            cells: Vec::new(),
            whole: None,
        }
    }

    fn field<C: Into<Cell>>(
        mut self,
        heading: impl Into<String>,
        name: impl Into<String>,
        is_wide: bool,
        of: impl Fn(&T) -> C + 'a,
    ) -> Self {
        self.sheet.add_field(heading.into(), name.into(), is_wide);
        self.cells.push(Box::new(move |item| of(item).into()));
        self
    }

    /// Columns for fields of the items' documents, by their paths; in JSON they are apart, in `fields`. `of` gives a field's JSON text.
    /// They come after all other columns. One whose name is taken is called `.version`, and each can be asked for that way.
    pub(crate) fn documents(
        mut self,
        paths: &'a [String],
        of: impl Fn(&T, &str) -> Option<String> + Clone + 'a,
    ) -> Self {
        for path in paths {
            if let Some(path) = self.sheet.add_document_field(path) {
                let of = of.clone();
                self.cells.push(Box::new(move |item| Cell::of_document(of(item, path))));
            }
        }
        self
    }

    /// A column, and a field of JSON.
    pub(crate) fn column<C: Into<Cell>>(
        self,
        heading: impl Into<String>,
        name: impl Into<String>,
        of: impl Fn(&T) -> C + 'a,
    ) -> Self {
        self.field(heading, name, false, of)
    }

    /// A column that says what to do next. To programs `next` is a command that can be run; what is none is in `advice`.
    pub(crate) fn next_step(self, of: impl Fn(&T) -> Option<String> + Clone + 'a) -> Self {
        let command = |text: &str| Typed::default().runnable(text);
        let advice = of.clone();
        let this = self.column("NEXT", "next", move |item| {
            of(item).map(|text| {
                let command = command(&text);
                (text, command)
            })
        });
        this.json("advice", move |item| {
            advice(item).filter(|text| command(text).is_none())
        })
    }

    /// The same as [`Listing::column`], but the column is shown only when asked for.
    pub(crate) fn wide<C: Into<Cell>>(self, heading: &str, name: &str, of: impl Fn(&T) -> C + 'a) -> Self {
        self.field(heading, name, true, of)
    }

    /// A field of JSON that `--columns`, `--sort` and `--filter` accept, and that no format shows as a column by itself.
    pub(crate) fn hidden<C: Into<Cell>>(self, name: &str, of: impl Fn(&T) -> C + 'a) -> Self {
        self.field("", name, true, of)
    }

    /// A field of JSON without a column.
    pub(crate) fn json<V: Into<Value>>(self, name: &str, of: impl Fn(&T) -> V + 'a) -> Self {
        self.field("", name, false, move |item| (String::new(), of(item)))
    }

    /// The order of fields in JSON, where it is not that of the columns. New fields need not be named here: they follow.
    pub(crate) fn json_order(mut self, names: &'static [&'static str]) -> Self {
        self.sheet.json_order = names;
        self
    }

    /// Headings of columns that a narrow terminal shows, too.
    pub(crate) fn kept(mut self, headings: &'static [&'static str]) -> Self {
        self.sheet.kept = headings;
        self
    }

    /// The whole item for programs, where that is made elsewhere: the fields are for people then.
    pub(crate) fn whole(mut self, of: impl Fn(&T) -> Value + 'a) -> Self {
        self.whole = Some(Box::new(of));
        self
    }

    /// Adds an item.
    pub(crate) fn push(&mut self, item: &T) {
        let (row, whole) = self.read(item);
        self.sheet.add_row(row, whole);
    }

    /// With these items.
    pub(crate) fn with<I: Borrow<T>>(mut self, items: impl IntoIterator<Item = I>) -> Self {
        items.into_iter().for_each(|item| self.push(item.borrow()));
        self
    }

    /// One item as programs read it.
    pub(crate) fn item(&self, item: &T) -> Value {
        let (row, whole) = self.read(item);
        whole.unwrap_or_else(|| self.sheet.object(&row))
    }

    fn read(&self, item: &T) -> (Vec<Cell>, Option<Value>) {
        // A loop, because `collect` would be compiled for each type of item.
        let mut row = Vec::with_capacity(self.cells.len());
        for cell in &self.cells {
            row.push(cell(item));
        }
        (row, self.whole.as_ref().map(|whole| whole(item)))
    }
}

impl<T> Deref for Listing<'_, T> {
    type Target = Sheet;

    fn deref(&self) -> &Sheet {
        &self.sheet
    }
}

impl<T> DerefMut for Listing<'_, T> {
    fn deref_mut(&mut self) -> &mut Sheet {
        &mut self.sheet
    }
}

impl Sheet {
    fn new(schema: &'static str) -> Self {
        Self {
            schema,
            ..Self::default()
        }
    }

    fn add_field(&mut self, heading: String, name: String, is_wide: bool) {
        self.fields.push(Field {
            heading,
            name,
            is_wide,
            is_of_document: false,
        });
    }

    /// Returns the path without its leading dot, or `None` if the path already has a column.
    fn add_document_field<'p>(&mut self, path: &'p str) -> Option<&'p str> {
        let path = path.strip_prefix('.').unwrap_or(path);
        let name = format!(".{path}");
        let is_taken = |field: &Field| field.name == path || field.heading.eq_ignore_ascii_case(path);
        if self.fields.iter().any(|field| field.name == name) {
            return None;
        }
        let heading = match path.is_empty() || self.fields.iter().any(is_taken) {
            true => name.clone(),
            false => path.to_uppercase(),
        };
        self.fields.push(Field {
            heading,
            name,
            is_wide: false,
            is_of_document: true,
        });
        Some(path)
    }

    fn add_row(&mut self, row: Vec<Cell>, whole: Option<Value>) {
        let (item, document) = match whole {
            Some(whole) => (whole, String::new()),
            None => (self.object(&row), self.document(&row)),
        };
        self.rows.push(row);
        self.items.push(item);
        self.documents.push(document);
    }

    /// All items as programs read them.
    pub(crate) fn items(&self) -> &[Value] {
        &self.items
    }

    /// Keeps some of the rows that the shape shows, and says how many it has dropped.
    pub(crate) fn keep(&mut self, rows: Rows, shape: &Shape) -> Result<usize, String> {
        let mut order = self.order(shape)?;
        let (Rows::First(limit) | Rows::Last(limit)) = rows;
        let dropped = order.len().saturating_sub(limit as usize);
        match rows {
            Rows::First(_) => order.truncate(limit as usize),
            Rows::Last(_) => _ = order.drain(..dropped),
        }
        order.sort_unstable();
        self.rows = order.iter().map(|&at| std::mem::take(&mut self.rows[at])).collect();
        self.items = order.iter().map(|&at| self.items[at].take()).collect();
        self.documents = order
            .iter()
            .map(|&at| std::mem::take(&mut self.documents[at]))
            .collect();
        Ok(dropped)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The fields of a row's document, as JSON text without the braces.
    fn document(&self, cells: &[Cell]) -> String {
        let fields = self.fields.iter().zip(cells).filter(|(field, _)| field.is_of_document);
        let fields: Vec<String> = fields
            .map(|(field, cell)| format!("{}:{}", json!(field.name[1..]), cell.value.as_str().unwrap_or("null")))
            .collect();
        fields.join(",")
    }

    /// A row as JSON, without the fields of its document.
    fn object(&self, cells: &[Cell]) -> Value {
        let place = |name: &str| self.json_order.iter().position(|known| *known == name);
        let mut order: Vec<usize> = (0..cells.len())
            .filter(|&at| !self.fields[at].name.is_empty() && !self.fields[at].is_of_document)
            .collect();
        order.sort_by_key(|&at| place(&self.fields[at].name).unwrap_or(usize::MAX));
        let mut object = Map::new();
        for at in order {
            object.insert(self.fields[at].name.clone(), cells[at].value.clone());
        }
        object.into()
    }

    /// An item as JSON text: what is its document's is spelt as there.
    fn item_text(&self, at: usize) -> String {
        let item = self.items[at].to_string();
        match (self.documents[at].as_str(), item.strip_suffix('}')) {
            ("", _) | (_, None) => item,
            (fields, Some(item)) => format!("{item},\"fields\":{{{fields}}}}}"),
        }
    }

    /// As people read it, under headings. Commands print a list with `Environment::print_listing` or `print_above`, which know the terminal.
    #[cfg(test)]
    pub(crate) fn text(&self) -> String {
        let shape = Shape {
            headers: true,
            ..Shape::default()
        };
        self.render(Format::Table, &shape).unwrap_or_default()
    }

    /// As text, ending with a newline unless empty. The error names a column that does not exist.
    pub(crate) fn render(&self, format: Format, shape: &Shape) -> Result<String, String> {
        let shown = self.shown(format, shape)?;
        let order = self.order(shape)?;
        Ok(match format {
            Format::Table | Format::Wide => self.table(&shown, &order, shape.headers),
            Format::Json | Format::Yaml => {
                let mut object = json!({"schema": self.schema});
                for (name, value) in &self.about {
                    object[*name] = value.clone();
                }
                object["items"] = json!([]);
                // Also when empty: which fields a document has must not depend on what the cluster did.
                object["next"] = json!(self.next);
                let items: Vec<String> = order.iter().map(|&at| self.item_text(at)).collect();
                let whole = shape.typed.json_here(object).to_string();
                indent(&whole.replacen("\"items\":[]", &format!("\"items\":[{}]", items.join(",")), 1))
            }
            Format::Jsonl => order.iter().map(|&at| self.item_text(at) + "\n").collect(),
            Format::Plain => order
                .iter()
                .map(|&at| {
                    let cells: Vec<String> = shown
                        .iter()
                        .map(|&column| plain_cell(self.raw(at, column).as_deref()).into_owned())
                        .collect();
                    cells.join("\t") + "\n"
                })
                .collect(),
            Format::Name => order.iter().map(|&at| plain(&self.rows[at][0].text) + "\n").collect(),
        })
    }

    fn find(&self, wanted: &str) -> Result<usize, String> {
        let is_column = |field: &&Field| !field.heading.is_empty();
        let find = |is_same: &dyn Fn(&Field) -> bool| {
            self.fields
                .iter()
                .position(|field| (is_column(&field) || field.is_wide) && is_same(field))
        };
        let found =
            find(&|field| field.name == wanted).or_else(|| find(&|field| field.heading.eq_ignore_ascii_case(wanted)));
        found.ok_or_else(|| {
            let columns = self.fields.iter().filter(is_column);
            let known: Vec<&str> = columns.map(|field| field.heading.as_str()).collect();
            format!("there is no column `{wanted}`; there are {}", known.join(", "))
        })
    }

    fn shown(&self, format: Format, shape: &Shape) -> Result<Vec<usize>, String> {
        if !shape.columns.is_empty() {
            return shape.columns.iter().map(|name| self.find(name)).collect();
        }
        let is_shown = |field: &Field| !field.heading.is_empty() && (format == Format::Wide || !field.is_wide);
        Ok((0..self.fields.len())
            .filter(|&at| is_shown(&self.fields[at]))
            .collect())
    }

    /// The shape with the columns that have room, and the headings of the others. Columns go from the right end on. The first one and
    /// the `kept` ones stay, and so do all where `--columns` names them.
    pub(crate) fn fitted(&self, shape: &Shape, room: Option<usize>) -> Result<(Shape, Vec<String>), String> {
        let is_column = |heading: &&str| self.fields.iter().any(|field| field.heading == *heading);
        debug_assert!(self.kept.iter().all(is_column), "{:?} are not all columns", self.kept);
        let mut shape = shape.clone();
        let Some(room) = room.filter(|_| shape.columns.is_empty()) else {
            return Ok((shape, Vec::new()));
        };
        let (mut shown, order) = (self.shown(Format::Table, &shape)?, self.order(&shape)?);
        let widths = self.grid(&shown, &order, shape.headers).column_max_content_widths();
        let mut widths: Vec<usize> = widths.into_iter().map(usize::from).collect();
        let mut left_out = Vec::new();
        // Two spaces between columns.
        while widths.iter().sum::<usize>() + 2 * widths.len().saturating_sub(1) > room {
            let may_go = |&at: &usize| at > 0 && !self.kept.contains(&self.fields[shown[at]].heading.as_str());
            let Some(at) = (0..shown.len()).rev().find(may_go) else {
                break;
            };
            widths.remove(at);
            left_out.insert(0, cell(&self.fields[shown.remove(at)].heading).into_owned());
        }
        if !left_out.is_empty() {
            let named = |&at: &usize| match &self.fields[at] {
                field if field.name.is_empty() => field.heading.clone(),
                field => field.name.clone(),
            };
            shape.columns = shown.iter().map(named).collect();
        }
        Ok((shape, left_out))
    }

    /// Rows to show, in their order.
    fn order(&self, shape: &Shape) -> Result<Vec<usize>, String> {
        let mut rows: Vec<usize> = (0..self.rows.len()).collect();
        for filter in &shape.filters {
            let column = self.find(&filter.column)?;
            // Quotes may be part of the text, or stand around it.
            let unquoted = grammar::unquote(&filter.value);
            let values = [Some(&*filter.value), unquoted.as_deref()];
            let values = || values.iter().flatten();
            rows.retain(|&row| {
                let cell = &self.rows[row][column].text;
                let raw = self.raw(row, column).unwrap_or_else(|| cell.clone());
                let is_equal = values().any(|value| cell.eq_ignore_ascii_case(value) || raw == *value);
                match filter.is {
                    Comparison::Equal => is_equal,
                    Comparison::Different => !is_equal,
                    Comparison::Contains => values().any(|value| cell.contains(value) || raw.contains(value)),
                }
            });
        }
        if let Some(sort) = shape.sort.as_ref().filter(|_| !self.is_sorted) {
            let (name, reverse) = sort.strip_prefix('-').map_or((&**sort, false), |name| (name, true));
            let column = self.find(name)?;
            let mut keyed = Vec::from_iter(rows.iter().map(|&row| (self.sort_key(row, column), row)));
            if let Paging::After(last) = &self.paging {
                keyed.retain(|(key, _)| if reverse { key < last } else { key > last });
            }
            keyed.sort();
            rows = keyed.into_iter().map(|(_, row)| row).collect();
            if reverse {
                rows.reverse();
            }
        }
        Ok(rows)
    }

    fn sort_key(&self, row: usize, column: usize) -> SortKey {
        let cells = &self.rows[row];
        let is_number = self.fields[column].is_of_document
            && cells[column]
                .value
                .as_str()
                .is_some_and(|json| kind_of(json) == "a number");
        let text = self.raw(row, column).unwrap_or_else(|| "-".to_owned());
        SortKey::new(&text, is_number, &cells[0].text, &self.paging)
    }

    /// The sort key of the last row that the shape shows.
    pub(crate) fn last_sort_key(&self, shape: &Shape) -> Option<SortKey> {
        let sort = shape.sort.as_ref()?;
        let column = self.find(sort.strip_prefix('-').unwrap_or(sort)).ok()?;
        Some(self.sort_key(*self.order(shape).ok()?.last()?, column))
    }

    /// The value behind a cell: not rounded, no unit. `None`: there is none.
    fn raw(&self, row: usize, column: usize) -> Option<String> {
        let (field, cell) = (&self.fields[column], &self.rows[row][column]);
        if field.is_of_document {
            return (cell.value != "null").then(|| cell.text.clone());
        }
        // The first column is the item's name, whatever that is.
        if cell.is_absent && column > 0 {
            return None;
        }
        Some(match self.items[row].get(&field.name).unwrap_or(&cell.value) {
            Value::Number(number) => number.to_string(),
            Value::String(text) if !text.is_empty() => text.clone(),
            _ => cell.text.clone(),
        })
    }

    fn grid(&self, shown: &[usize], order: &[usize], headers: bool) -> Table {
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Disabled);
        if headers {
            table.set_header(shown.iter().map(|&at| cell(&self.fields[at].heading)));
        }
        for &row in order {
            table.add_row(shown.iter().map(|&at| cell(&self.rows[row][at].text)));
        }
        for (at, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            let cells = || order.iter().map(|&row| self.rows[row][shown[at]].text.as_str());
            let is_number = |cell: &str| {
                cell.trim_start_matches('~').starts_with(|c: char| c.is_ascii_digit()) && !cell.contains([':', '-'])
            };
            let numeric = cells().all(|cell| cell.is_empty() || cell == "-" || is_number(cell));
            if at > 0 && numeric && cells().any(is_number) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        table
    }

    fn table(&self, shown: &[usize], order: &[usize], headers: bool) -> String {
        let text = self.grid(shown, order, headers).to_string();
        if text.is_empty() {
            return text;
        }
        text.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use isx_property::{check, collection};

    use super::*;
    use crate::render::text::size;
    use crate::render::visible::is_unseen;
    use crate::render::visible::tests::hostile;

    fn sample() -> Listing<'static, (&'static str, u64)> {
        let listing = Listing::new("isx.test/1")
            .column("NAME", "name", |item: &(&'static str, u64)| item.0)
            .column("SIZE", "bytes", |item| (size(item.1), item.1))
            .wide("MORE", "more", |_| "x")
            .json("hidden", |_| true)
            .json_order(&["name", "more"]);
        listing.with([("s-10", 2048), ("s-9", 300), ("s-1", 5 << 20)])
    }

    fn shape(columns: &[&str], sort: Option<&str>, filters: &[&str]) -> Shape {
        Shape {
            columns: columns.iter().map(|&name| name.to_owned()).collect(),
            sort: sort.map(str::to_owned),
            filters: filters.iter().map(|text| text.parse().expect("a filter")).collect(),
            headers: true,
            typed: Typed::default(),
        }
    }

    #[test]
    fn a_listing_has_the_same_content_in_every_format() {
        let render = |format| sample().render(format, &shape(&[], None, &[])).expect("columns exist");
        assert_eq!(
            render(Format::Table),
            "NAME     SIZE\ns-10  2.0 KiB\ns-9     300 B\ns-1   5.0 MiB\n"
        );
        assert!(render(Format::Wide).starts_with("NAME     SIZE  MORE\n"));
        assert_eq!(render(Format::Plain), "s-10\t2048\ns-9\t300\ns-1\t5242880\n");
        assert_eq!(render(Format::Name), "s-10\ns-9\ns-1\n");
        let json: Value = serde_json::from_str(&render(Format::Json)).expect("JSON");
        assert_eq!(
            (json["schema"].as_str(), json["items"][1]["bytes"].as_u64()),
            (Some("isx.test/1"), Some(300))
        );
    }

    #[test]
    fn a_listing_is_shaped_by_its_columns() {
        let names = |shape: &Shape| sample().render(Format::Name, shape);
        assert_eq!(names(&shape(&[], Some("name"), &[])).as_deref(), Ok("s-1\ns-9\ns-10\n"));
        assert_eq!(
            names(&shape(&[], Some("-SIZE"), &[])).as_deref(),
            Ok("s-1\ns-10\ns-9\n")
        );
        assert_eq!(names(&shape(&[], None, &["size=300"])).as_deref(), Ok("s-9\n"));
        assert_eq!(names(&shape(&[], None, &["SIZE=5.0 MiB"])).as_deref(), Ok("s-1\n"));
        assert_eq!(
            names(&shape(&[], None, &["NAME~-1", "name!=s-1"])).as_deref(),
            Ok("s-10\n")
        );
        let plain = sample().render(Format::Plain, &shape(&["more", "name"], None, &["name=s-9"]));
        assert_eq!(plain.as_deref(), Ok("x\ts-9\n"));
        let error = names(&shape(&[], Some("weight"), &[])).expect_err("no such column");
        assert!(error.contains("NAME, SIZE, MORE"), "{error}");
        assert!("name".parse::<Filter>().is_err() && "=x".parse::<Filter>().is_err());
    }

    #[test]
    fn a_narrow_terminal_gets_the_columns_that_fit() {
        let listing = Listing::new("isx.test/1")
            .column("NAME", "name", |_: &u8| "s-1")
            .column("ZONE", "zone", |_| "north")
            .column("STATE", "state", |_| "serving")
            .column("LAG", "lag", |_| 7_u64)
            .kept(&["STATE"])
            .with([0]);
        let whole = shape(&[], None, &[]);
        for (room, line, left_out) in [
            (None, "s-1   north  serving    7", &[][..]),
            (Some(25), "s-1   north  serving    7", &[]),
            (Some(24), "s-1   north  serving", &["LAG"]),
            (Some(19), "s-1   serving", &["ZONE", "LAG"]),
            (Some(3), "s-1   serving", &["ZONE", "LAG"]),
        ] {
            let (shape, gone) = listing.fitted(&whole, room).expect("columns exist");
            let text = listing.render(Format::Table, &shape).expect("columns exist");
            assert_eq!(
                (text.lines().last(), &gone[..]),
                (
                    Some(line),
                    &left_out.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()[..]
                )
            );
        }
        let asked = shape(&["lag", "name"], None, &[]);
        assert_eq!(listing.fitted(&asked, Some(1)), Ok((asked.clone(), Vec::new())));
    }

    /// What a program reads tells apart what is not there, an empty text, and a dash; a tab, and the two characters `\t`.
    #[test]
    fn different_values_make_different_plain_cells() {
        let values = ["null", r#""""#, r#""-""#, r#""\t""#, r#""\\t""#, r#""\"\"""#, "0"];
        let fields = ["f".to_owned()];
        let listing = Listing::new("isx.test/1")
            .column("NAME", "name", |_: &&str| "-")
            .column("WHY", "why", |_| Cell::or_dash("-"))
            .column("ZONE", "zone", |_| Cell::or_dash(""))
            .documents(&fields, |value, _| Some((*value).to_owned()))
            .with(values);
        let plain = listing
            .render(Format::Plain, &shape(&[], None, &[]))
            .expect("columns exist");
        let cells: Vec<&str> = plain
            .lines()
            .filter_map(|line| line.strip_prefix("\\u002d\t\\u002d\t-\t"))
            .collect();
        assert_eq!(
            cells,
            ["-", r#""""#, r"\u002d", r"\t", r"\\t", r#"\u0022""#, "0"],
            "{plain}"
        );
    }

    /// Whatever a cluster or a document says: a row is a line, in plain output with as many cells as there are columns, and nothing in a
    /// table is obeyed by a terminal.
    #[test]
    fn a_row_is_one_line_whatever_is_in_it() {
        let text = || collection::vec(hostile(), 3);
        check((text(), text()), |(cells, fields)| {
            let listing = Listing::new("isx.test/1")
                .column("NAME", "name", |cells: &Vec<String>| cells[0].clone())
                .column("WHY", "why", |cells| Cell::or_dash(&cells[1]))
                .documents(&fields, |cells, _| Some(json!(cells[2]).to_string()));
            let columns = listing.fields.len();
            let listing = listing.with([&cells, &cells]);
            let render = |format| listing.render(format, &shape(&[], None, &[])).expect("columns exist");
            let plain = render(Format::Plain);
            assert_eq!(plain.lines().count(), 2);
            for line in plain.lines() {
                assert_eq!(
                    line.split('\t').filter(|cell| !cell.is_empty()).count(),
                    columns,
                    "{line:?}"
                );
            }
            for format in Format::value_variants().iter().filter(|format| !format.is_json()) {
                let text = render(*format);
                assert!(!text.chars().any(|c| c.is_control() && !"\n\t".contains(c)), "{text:?}");
            }
            assert_eq!(render(Format::Name).lines().count(), 2);
            let table = render(Format::Table);
            assert_eq!(table.lines().count(), 3, "{table:?}");
            assert!(!table.chars().any(|c| is_unseen(c) && c != '\n'), "{table:?}");
            let json: Value = serde_json::from_str(&render(Format::Json)).expect("JSON");
            assert_eq!(json["items"][1]["name"], json!(cells[0]));
            for field in &fields {
                assert_eq!(
                    json["items"][1]["fields"][field.strip_prefix('.').unwrap_or(field)],
                    json!(cells[2])
                );
            }
        });
    }
}
