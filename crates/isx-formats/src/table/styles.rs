//! Decides the type of each column, and how it writes numbers and dates.
use super::columns::{Column, Role};
use super::{CellKind, Row, Table, value};
use crate::options::Decimal;
use crate::{Problem, Result, Sink};
use isx_protocol::schema::FieldType;

pub(super) fn is_numeric(kind: &FieldType) -> bool {
    matches!(kind, FieldType::Integer { .. } | FieldType::Number { .. })
}

pub(super) fn is_timestamp(kind: &FieldType) -> bool {
    *kind == FieldType::Timestamp
}

fn only<T: Copy>(all: &[T]) -> Option<T> {
    all.first().copied().filter(|_| all.len() == 1)
}

fn has_fraction(text: &str, mark: Decimal) -> bool {
    let number = super::number::parse(text, mark).and_then(|json| json.parse::<f64>().ok());
    number.is_some_and(|number| number.fract() != 0.0)
}

/// A cell that its field rejects with either decimal mark is no evidence for one.
fn is_evidence(kind: &FieldType, text: &str) -> bool {
    let is_whole = |mark| super::number::parse(text, mark).is_some() && !has_fraction(text, mark);
    !matches!(kind, FieldType::Integer { .. }) || is_whole(Decimal::Point) || is_whole(Decimal::Comma)
}

/// The only decimal mark with which none of the texts has a fraction.
fn whole_with(texts: &[&str]) -> Option<Decimal> {
    let is_whole = |&mark: &Decimal| texts.iter().all(|text| !has_fraction(text, mark));
    only(&Vec::from_iter(
        [Decimal::Point, Decimal::Comma].into_iter().filter(is_whole),
    ))
}

impl Table<'_> {
    /// The sampled texts of each column, or none if the column has another type.
    pub(super) fn samples<'r>(&self, rows: &[&'r Row], is_wanted: fn(&FieldType) -> bool) -> Vec<Vec<&'r str>> {
        let of_column = |(at, column): (usize, &Column<'_>)| {
            let rows = if column.kind.is_some_and(is_wanted) { rows } else { &[] };
            let cells = rows.iter().filter_map(|row| row.cells.as_ref().ok()?.get(at));
            cells
                .filter(|cell| cell.kind == CellKind::Text)
                .map(|cell| cell.text.trim())
                .collect()
        };
        self.columns.iter().enumerate().map(of_column).collect()
    }

    /// A flag wins over the evidence of the column. Other columns can decide the order of dates, and confirm a decimal mark.
    /// Returns notes for the user.
    pub(super) fn learn_styles(&mut self, rows: &[&Row], has_commas: bool) -> Result<Vec<String>> {
        let (mut numbers, dates) = (self.samples(rows, is_numeric), self.samples(rows, is_timestamp));
        for (texts, column) in numbers.iter_mut().zip(&self.columns) {
            texts.retain(|text| column.kind.is_some_and(|kind| is_evidence(kind, text)));
        }
        let decimals = value::fitting_decimals(&numbers.concat());
        let prefers_point = has_commas && decimals.contains(&Decimal::Point);
        let (orders, mut notes) = (value::fitting_orders(&dates.concat()), Vec::new());
        for at in 0..self.columns.len() {
            let (own_decimals, own_orders) = (value::fitting_decimals(&numbers[at]), value::fitting_orders(&dates[at]));
            let name = self.columns[at].name.clone();
            let mixes = |what, flag| {
                Problem::undecided(format!(
                    "column `{name:.60}` has {what}; {flag} says which rows are right"
                ))
            };
            if own_decimals.is_empty() && self.options.decimal.is_none() {
                return Err(mixes(
                    "both decimal points and decimal commas",
                    "--decimal point or comma",
                ));
            }
            if own_orders.is_empty() && self.options.date_order.is_none() {
                return Err(mixes("dates in different orders", "--date-order dmy, mdy or ymd"));
            }
            let (cells, is_mixed) = self.cell_kind(rows, at);
            notes.extend(
                is_mixed.then(|| {
                    format!("column `{name:.60}` has cells of several types, so all of them are stored as text")
                }),
            );
            let is_integer = matches!(self.columns[at].kind, Some(FieldType::Integer { .. }));
            let confirmed = only(&decimals).filter(|&mark| is_integer && whole_with(&numbers[at]) == Some(mark));
            self.columns[at].style = value::Style {
                decimal: self.options.decimal.or(only(&own_decimals)).or(confirmed),
                order: self.options.date_order.or(only(&own_orders)).or(only(&orders)),
                prefers_point,
                cells,
            };
        }
        Ok(notes)
    }

    /// The type of a workbook's column that no schema gives one, and whether it is text only because the cells differ.
    fn cell_kind(&self, rows: &[&Row], at: usize) -> (Option<CellKind>, bool) {
        let column = &self.columns[at];
        if self.widths.is_some()
            || column.kind.is_some()
            || !matches!(column.role, Role::Field(_))
            || self.options.verbatim
        {
            return (None, false);
        }
        let cells = rows.iter().filter_map(|row| row.cells.as_ref().ok()?.get(at));
        let mut kinds = cells
            .filter(|cell| !self.is_empty(cell) && cell.kind != CellKind::Error && !value::looks_empty(&cell.text))
            .map(|cell| cell.kind);
        let first = kinds.next();
        match kinds.all(|kind| Some(kind) == first) {
            true => (first, false),
            false => (Some(CellKind::Text), true),
        }
    }

    /// Where the sample has decided nothing, the first row that does decides for the rest of the column.
    pub(super) fn settle_styles(&mut self, row: &Row) {
        let Ok(cells) = &row.cells else { return };
        let is_sheet = self.widths.is_none();
        for (cell, Column { kind, style, .. }) in cells.iter().zip(&mut self.columns) {
            let text = [cell.text.trim()];
            match kind {
                _ if text[0].is_empty() || cell.kind == CellKind::Error => {}
                None if is_sheet && !value::looks_empty(text[0]) => _ = style.cells.get_or_insert(cell.kind),
                _ if cell.kind != CellKind::Text => {}
                Some(kind)
                    if is_numeric(kind)
                        && style.decimal.is_none()
                        && text[0].contains(['.', ','])
                        && is_evidence(kind, text[0]) =>
                {
                    // A mark that the file's separator has decided stays.
                    let decided = only(&value::fitting_decimals(&text));
                    style.decimal = decided.or(style
                        .prefers_point
                        .then_some(Decimal::Point)
                        .filter(|_| style_is_usual(kind, text[0])));
                }
                Some(kind)
                    if is_timestamp(kind)
                        && style.order.is_none()
                        && !text[0].get(..4).is_some_and(super::number::is_digits) =>
                {
                    style.order = only(&value::fitting_orders(&text));
                }
                _ => {}
            }
        }
    }

    /// Reports the flags for a type that no column has.
    pub(super) fn report_unused(&self, sink: &mut dyn Sink) {
        let has = |is_wanted: fn(&FieldType) -> bool| {
            let mut kinds = self.columns.iter().filter_map(|column| column.kind);
            kinds.any(|kind| is_wanted(kind) || matches!(kind, FieldType::List { items, .. } if is_wanted(items)))
        };
        let (options, has_dates) = (self.options, has(is_timestamp));
        let flags = [
            ("--decimal", options.decimal.is_some() && !has(is_numeric), "a number"),
            (
                "--date-order",
                options.date_order.is_some() && !has_dates,
                "a timestamp",
            ),
            ("--time-zone", options.time_zone.is_some() && !has_dates, "a timestamp"),
            ("--epoch", options.epoch.is_some() && !has_dates, "a timestamp"),
            (
                "--list-separator",
                options.list_separator.is_some() && !has(|kind| matches!(kind, FieldType::List { .. })),
                "a list",
            ),
        ];
        for (flag, _, kind) in flags.iter().filter(|(_, is_unused, _)| *is_unused) {
            sink.warn(format!(
                "{flag} has no effect, because no schema declares a column as {kind}"
            ));
        }
    }
}

/// Between commas, the integer `1,234` and the number `1.234` are read with a decimal point.
fn style_is_usual(kind: &FieldType, text: &str) -> bool {
    text.contains(',') == matches!(kind, FieldType::Integer { .. })
        && super::number::parse(text, Decimal::Point).is_some()
}
