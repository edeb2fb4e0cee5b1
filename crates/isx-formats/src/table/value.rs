//! Converts a cell to JSON of its field's type.
use super::{Cell, CellKind, date, number};
use crate::options::{DateOrder, Decimal};
use crate::{Options, Problem, Result, listed, quote};
use isx_protocol::json;
use isx_protocol::schema::FieldType;
use isx_protocol::units::parse_instant;

const DECIMALS: [Decimal; 2] = [Decimal::Point, Decimal::Comma];
const ORDERS: [DateOrder; 3] = [DateOrder::Dmy, DateOrder::Mdy, DateOrder::Ymd];
const NULLS: [&str; 12] = [
    "null", "\\n", "na", "n/a", "#n/a", "nan", "none", "nil", "-", "--", "–", "—",
];

/// How numbers and dates are written in a column. Where that is `None`, a value must have only one reading.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Style {
    pub(super) decimal: Option<Decimal>,
    pub(super) order: Option<DateOrder>,
    /// The file has commas between its cells, and no decimal comma was seen.
    pub(super) prefers_point: bool,
    /// The type of a workbook's column in a service without a schema.
    pub(super) cells: Option<CellKind>,
}

pub(super) fn looks_empty(text: &str) -> bool {
    NULLS.contains(&text.to_lowercase().as_str())
}

/// The decimal marks that fit all of the numbers among the texts.
pub(super) fn fitting_decimals(texts: &[&str]) -> Vec<Decimal> {
    fitting(&DECIMALS, texts, |text, decimal| number::parse(text, decimal).is_some())
}

pub(super) fn fitting_orders(texts: &[&str]) -> Vec<DateOrder> {
    fitting(&ORDERS, texts, |text, order| {
        is_customary(text, order) && date::parse(text, order).is_some()
    })
}

fn fitting<T: Copy>(all: &[T], texts: &[&str], fits: impl Fn(&str, T) -> bool) -> Vec<T> {
    let readable = Vec::from_iter(texts.iter().filter(|text| all.iter().any(|&style| fits(text, style))));
    all.iter()
        .copied()
        .filter(|&style| readable.iter().all(|text| fits(text, style)))
        .collect()
}

/// Dates with dots have the day first.
fn is_customary(text: &str, order: DateOrder) -> bool {
    order == DateOrder::Dmy || !matches!(text.find('.'), Some(1 | 2))
}

/// The cell as text, unless a spreadsheet has lost its digits.
pub(super) fn text(cell: &Cell, is_verbatim: bool) -> Result<&str> {
    let text = &cell.text;
    let is_long = cell.kind == CellKind::Number
        && number::integer(text).is_some_and(|digits| digits.trim_start_matches('-').len() > 15);
    match cell.kind {
        CellKind::Error => Err(Problem::from(format!("the cell holds the error {text:.40}")).suggest("--null", text)),
        _ if !is_verbatim && (is_long || number::is_rounded_id(text)) => {
            Err(format!("a spreadsheet may have rounded `{text:.40}`; format the column as text and enter it again, or pass --verbatim").into())
        }
        _ => Ok(text),
    }
}

/// For a service without a schema: only a workbook knows the types of its cells.
pub(super) fn untyped(cell: &Cell, style: Style, is_verbatim: bool) -> Result<String> {
    let text = text(cell, is_verbatim)?;
    Ok(match style.cells.filter(|_| !is_verbatim).unwrap_or(cell.kind) {
        kind if kind != cell.kind && kind != CellKind::Text => {
            let problem = Problem::undecided(format!(
                "`{text:.60}` has another type than the cells above it; --verbatim keeps the type of each cell"
            ));
            return Err(if looks_empty(text) {
                problem.suggest("--null", text)
            } else {
                problem
            });
        }
        CellKind::Number | CellKind::Boolean if json::value(text).is_ok() => text.to_owned(),
        _ => quote(text),
    })
}

/// The JSON that a cell of a `json` field holds. `None` if it is plain text.
pub(super) fn literal(text: &str) -> Option<&str> {
    ["true", "false"]
        .into_iter()
        .find(|word| word.eq_ignore_ascii_case(text))
        .or_else(|| json::value(text).ok())
}

pub(super) fn convert(cell: &Cell, kind: &FieldType, style: Style, options: &Options) -> Result<String> {
    let may_be_rounded = cell.kind == CellKind::Text || matches!(kind, FieldType::Number { .. });
    let trimmed = text(cell, options.verbatim || may_be_rounded)?.trim();
    let style = if cell.kind == CellKind::Number {
        Style {
            decimal: Some(Decimal::Point),
            ..style
        }
    } else {
        style
    };
    let is_not = |what: &str| {
        let problem = Problem::from(format!("`{trimmed:.60}` is not {what}"));
        if looks_empty(trimmed) {
            problem.suggest("--null", trimmed)
        } else {
            problem
        }
    };
    let with_mark = |what: &str| match style
        .decimal
        .filter(|_| DECIMALS.iter().any(|&other| number::parse(trimmed, other).is_some()))
    {
        Some(Decimal::Point) => is_not(&format!("{what} under --decimal point")),
        Some(Decimal::Comma) => is_not(&format!("{what} under --decimal comma")),
        None => is_not(what),
    };
    match kind {
        FieldType::String { .. } => text(cell, options.verbatim).map(quote),
        FieldType::Number { .. } => read_number(trimmed, style, false)?.ok_or_else(|| with_mark("a number")),
        FieldType::Integer { .. } => {
            let json = read_number(trimmed, style, true)?.ok_or_else(|| with_mark("an integer"))?;
            number::integer(&json)
                .map(str::to_owned)
                .ok_or_else(|| is_not("an integer written with all its digits"))
        }
        FieldType::Boolean => match trimmed.to_lowercase().as_str() {
            "true" | "t" | "yes" | "y" | "1" | "wahr" | "vrai" | "verdadero" => Ok("true".to_owned()),
            "false" | "f" | "no" | "n" | "0" | "falsch" | "faux" | "falso" => Ok("false".to_owned()),
            _ => Err(is_not("true, false, yes, no, 1 or 0")),
        },
        FieldType::Timestamp => Ok(quote(&read_timestamp(trimmed, style, options)?.ok_or_else(
            || match style.order {
                Some(order) => is_not(&format!("a date under --date-order {order:?}").to_lowercase()),
                None => is_not("a date such as 2026-11-23 or 2026-11-23 08:00 +01:00"),
            },
        )?)),
        FieldType::Enum(values) if values.contains(&cell.text) => Ok(quote(&cell.text)),
        FieldType::Enum(values) => {
            let fold = |text: &str| text.to_lowercase().replace([' ', '_'], "-");
            match Vec::from_iter(values.iter().filter(|value| fold(value) == fold(trimmed)))[..] {
                [value] => Ok(quote(value)),
                _ => Err(is_not(&format!("one of {}", listed(values.iter().map(String::as_str))))),
            }
        }
        FieldType::List { items, .. } if !trimmed.starts_with(['[', '{']) => {
            list(cell, options.list_separator, items, style, options)
        }
        // The lists of PostgreSQL and Python, where they need no escapes.
        FieldType::List { items, .. }
            if let Some(inner) = trimmed.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'))
                && !inner.contains(['"', '{'])
                && !inner.contains("NULL") =>
        {
            list(
                &Cell {
                    text: inner.to_owned(),
                    kind: cell.kind,
                },
                Some(','),
                items,
                style,
                options,
            )
        }
        FieldType::List { .. }
            if !trimmed.contains(['"', '\\'])
                && let Ok(json) = json::value(&trimmed.replace('\'', "\"")) =>
        {
            Ok(json.to_owned())
        }
        FieldType::Json => Ok(literal(trimmed).map_or_else(|| quote(&cell.text), str::to_owned)),
        _ => json::value(trimmed)
            .map(str::to_owned)
            .map_err(|_| is_not("JSON, which this field needs")),
    }
}

fn list(cell: &Cell, separator: Option<char>, kind: &FieldType, style: Style, options: &Options) -> Result<String> {
    if let (None, Some(found)) = (
        separator,
        [";", "|", ",", "\n"].into_iter().find(|mark| cell.text.contains(mark)),
    ) {
        let text = format!(
            "`{:.60}` may be one item or several; --list-separator decides",
            cell.text
        );
        return Err(Problem::undecided(text).suggest("--list-separator", found));
    }
    let items = cell
        .text
        .split(|c| Some(c) == separator)
        .map(str::trim)
        .filter(|item| !item.is_empty());
    let items = items.take(json::VALUES_MAX).map(|item| {
        convert(
            &Cell {
                text: item.to_owned(),
                kind: cell.kind,
            },
            kind,
            style,
            options,
        )
    });
    Ok(format!("[{}]", items.collect::<Result<Vec<_>>>()?.join(",")))
}

fn read_number(text: &str, style: Style, is_integer: bool) -> Result<Option<String>> {
    if let Some(decimal) = style.decimal {
        return Ok(number::parse(text, decimal));
    }
    match DECIMALS.map(|decimal| number::parse(text, decimal)) {
        // Even between commas, the integer 1.000 and the number "1,234" have two likely readings.
        [Some(point), Some(comma)] if point != comma && !(style.prefers_point && text.contains(',') == is_integer) => {
            Err(Problem::undecided(format!(
                "`{text}` is {point} with --decimal point, and {comma} with --decimal comma"
            )))
        }
        [point, comma] => Ok(point.or(comma)),
    }
}

fn read_timestamp(text: &str, style: Style, options: &Options) -> Result<Option<String>> {
    // RFC 3339 keeps its spelling. `parse_instant` has no years before 1970, so a leap year stands in.
    let is_standard = |rest: &str| rest.get(6..7) == Some("T") && parse_instant(&format!("2016{rest}")).is_ok();
    if text
        .split_at_checked(4)
        .is_some_and(|(year, rest)| number::is_digits(year) && is_standard(rest))
    {
        return Ok(Some(text.to_owned()));
    }
    let orders = ORDERS
        .into_iter()
        .filter(|&order| style.order.map_or(is_customary(text, order), |known| known == order));
    let mut readings = Vec::from_iter(orders.filter_map(|order| date::parse(text, order)));
    readings.dedup();
    let moment = match (&readings[..], number::plain(&text.replace(',', ".")), options.epoch) {
        (_, Some(number), Some(epoch)) => date::from_epoch(&number, epoch),
        ([], Some(_), None) => {
            return Err(Problem::undecided(format!(
                "`{text:.40}` is a number; --epoch seconds, milliseconds or excel makes it a time"
            )));
        }
        ([] | [_], ..) => readings.pop(),
        _ => {
            return Err(Problem::undecided(format!(
                "the date `{text}` is ambiguous; --date-order dmy, mdy or ymd decides"
            )));
        }
    };
    moment
        .map(|moment| moment.to_rfc3339(options.time_zone.as_ref()))
        .transpose()
}

/// Whether the text is a date or time without an offset.
pub(super) fn lacks_zone(text: &str) -> bool {
    ORDERS
        .into_iter()
        .find_map(|order| date::parse(text, order))
        .is_some_and(|moment| moment.offset.is_none())
}
