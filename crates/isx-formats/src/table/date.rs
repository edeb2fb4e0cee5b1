//! Dates and times as people write them, to RFC 3339.
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::number::is_digits;
use crate::Result;
use crate::options::{DateOrder, Epoch};

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];
/// 1970-01-01 as a serial date of Excel.
const EXCEL_UNIX_EPOCH: f64 = 25_569.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Moment {
    local: DateTime,
    pub(super) offset: Option<Offset>,
}

impl Moment {
    pub(super) fn to_rfc3339(self, zone: Option<&TimeZone>) -> Result<String> {
        let local = self.local;
        let offset = match (self.offset, zone) {
            (None, Some(zone)) => match zone.to_ambiguous_timestamp(local).offset() {
                AmbiguousOffset::Unambiguous { offset } => offset,
                _ => {
                    return Err(format!(
                        "{local} is skipped or repeated when the clocks change; write its offset, such as +01:00"
                    )
                    .into());
                }
            },
            (offset, _) => offset.unwrap_or(Offset::UTC),
        };
        Ok(match offset.seconds() / 60 {
            0 => format!("{local}Z"),
            minutes => format!(
                "{local}{}{:02}:{:02}",
                if minutes < 0 { '-' } else { '+' },
                minutes.abs() / 60,
                minutes.abs() % 60
            ),
        })
    }
}

/// `order` matters only for a date of three numbers that does not start with a four-digit year.
pub(super) fn parse(text: &str, order: DateOrder) -> Option<Moment> {
    let text = Some(text).filter(|text| text.len() <= 80)?.to_lowercase();
    let Some(colon) = text.find(':') else {
        return Some(Moment {
            local: date(&text, order)?.into(),
            offset: None,
        });
    };
    let (day, clock) = text.split_at(text[..colon].trim_end_matches(|c: char| c.is_ascii_digit()).len());
    let (time, offset) = time(clock)?;
    Some(Moment {
        local: DateTime::from_parts(date(day.strip_suffix('t').unwrap_or(day), order)?, time),
        offset,
    })
}

fn position_in(names: &[&str], word: &str) -> Option<usize> {
    names.iter().position(|name| word.len() >= 3 && name.starts_with(word))
}

fn date(text: &str, order: DateOrder) -> Option<Date> {
    let words = text.split(|c: char| c.is_whitespace() || "-/.,年月日".contains(c));
    let words = words.filter(|word| !["", "at", "of"].contains(word) && position_in(&WEEKDAYS, word).is_none());
    let is_month = |word| position_in(&MONTHS, word).is_some();
    let (year, month, day) = match (&Vec::from_iter(words)[..], order) {
        (&[all], _) if all.len() == 8 && is_digits(all) && ("19".."22").contains(&&all[..2]) => {
            (&all[..4], &all[4..6], &all[6..])
        }
        (&[year, month, day], _) if year.len() == 4 && is_digits(year) => (year, month, day),
        (&[month, day, year], _) if is_month(month) => (year, month, day),
        (&[day, month, year], _) if is_month(month) => (year, month, day),
        (&[day, month, year], DateOrder::Dmy)
        | (&[month, day, year], DateOrder::Mdy)
        | (&[year, month, day], DateOrder::Ymd) => (year, month, day),
        _ => return None,
    };
    let year = match (year.len(), year.parse().ok().filter(|_| is_digits(year))?) {
        (4, year) => year,
        // As in POSIX.
        (2, year @ ..69) => 2000 + year,
        (2, year) => 1900 + year,
        _ => return None,
    };
    let month = position_in(&MONTHS, month)
        .map(|at| at as i8 + 1)
        .or_else(|| small(month))?;
    let day = ["st", "nd", "rd", "th"]
        .iter()
        .find_map(|suffix| day.strip_suffix(suffix))
        .unwrap_or(day);
    Date::new(year, month, small(day)?).ok()
}

fn small(digits: &str) -> Option<i8> {
    digits.parse().ok().filter(|_| digits.len() <= 2 && is_digits(digits))
}

fn time(text: &str) -> Option<(Time, Option<Offset>)> {
    let (clock, rest) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c))
            .unwrap_or(text.len()),
    );
    let (clock, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, ""));
    let (hour, minute, second) = match clock.split(':').map(small).collect::<Option<Vec<_>>>()?[..] {
        [hour, minute] if fraction.is_empty() => (hour, minute, 0),
        [hour, minute, second] if fraction.len() <= 9 => (hour, minute, second),
        _ => return None,
    };
    let rest = rest.replace(|c: char| c.is_whitespace() || c == '.', "");
    let (hour, zone) = match (rest.split_at_checked(2), hour) {
        (Some(("am", zone)), 1..=12) => (hour % 12, zone),
        (Some(("pm", zone)), 1..=12) => (hour % 12 + 12, zone),
        _ => (hour, rest.as_str()),
    };
    let time = Time::new(hour, minute, second, format!("{fraction:0<9}").parse().ok()?).ok()?;
    Some((time, if zone.is_empty() { None } else { Some(offset(zone)?) }))
}

/// Takes lower case. Abbreviations such as CST mean different offsets in different countries, and are refused.
pub(crate) fn offset(text: &str) -> Option<Offset> {
    if ["z", "utc", "gmt"].contains(&text) {
        return Some(Offset::UTC);
    }
    let signed = text.strip_prefix("utc").or(text.strip_prefix("gmt")).unwrap_or(text);
    let digits = signed.strip_prefix(['+', '-', '−'])?;
    let (hours, minutes) = digits
        .split_once(':')
        .or(digits.split_at_checked(2).filter(|_| digits.len() == 4))
        .unwrap_or((digits, "0"));
    let (hours @ ..24, minutes @ ..60) = (i32::from(small(hours)?), i32::from(small(minutes)?)) else {
        return None;
    };
    Offset::from_seconds((hours * 60 + minutes) * if signed.starts_with('+') { 60 } else { -60 }).ok()
}

/// The time in UTC. Unlike a `jiff::Timestamp`, it reaches 9999-12-31, which often stands for "never".
pub(crate) fn after_1970(since: SignedDuration) -> Option<DateTime> {
    DateTime::constant(1970, 1, 1, 0, 0, 0, 0).checked_add(since).ok()
}

/// A timestamp that is a JSON number.
pub(super) fn from_epoch(number: &str, epoch: Epoch) -> Option<Moment> {
    let number: f64 = number.parse().ok()?;
    let (microseconds, offset) = match epoch {
        Epoch::Seconds => (number * 1e6, Some(Offset::UTC)),
        Epoch::Milliseconds => (number * 1e3, Some(Offset::UTC)),
        // Before that day, Excel counts a February 29 that 1900 did not have.
        Epoch::Excel if number < 61.0 => return None,
        Epoch::Excel => (((number - EXCEL_UNIX_EPOCH) * 86_400.0).round() * 1e6, None),
    };
    Some(Moment {
        local: after_1970(SignedDuration::from_micros(microseconds.round() as i64))?,
        offset,
    })
}
