//! Turns what users write for crontab, Quartz and AWS into the expression that means the same to [`super::next_tick`].
use super::parse;

/// A field's name, and its lowest and highest value.
type Field = (&'static str, u32, u32);

const FIELDS: [Field; 6] = [
    ("second", 0, 59),
    ("minute", 0, 59),
    ("hour", 0, 23),
    ("day of the month", 1, 31),
    ("month", 1, 12),
    ("day of the week", 0, 6),
];

/// The expression to store for a new timer. Applied to its own result, it changes nothing.
///
/// # Errors
/// If the expression is malformed, or would not do what it seems to say. The error names the field and what to write.
pub fn standardize(expression: &str) -> Result<String, String> {
    let inner = expression
        .trim()
        .strip_prefix("cron(")
        .and_then(|rest| rest.strip_suffix(')'));
    let typed = Vec::from_iter(inner.unwrap_or(expression).split_whitespace());
    let fields = match typed[..] {
        [word] if word.starts_with('@') => return parse(expression).map(|_| expression.to_owned()),
        // Without `?` in these places, six fields would be read as starting with the second.
        [_, _, days, _, weekdays, _] if inner.is_some() && days != "?" && weekdays != "?" => {
            return Err(format!(
                "`{expression}` is not a schedule of AWS: write the minute, hour, day of the month, month, day of the week and \
                 year, with `?` for one of the two days"
            ));
        }
        _ => standard_fields(&typed).map_err(|why| format!("`{expression}` is not a cron expression: {why}"))?,
    };
    Ok(if inner.is_none() && fields == typed {
        expression.to_owned()
    } else {
        fields.join(" ")
    })
}

fn standard_fields(typed: &[&str]) -> Result<Vec<String>, String> {
    let mut fields = Vec::from_iter(typed.iter().map(|&field| field.to_owned()));
    match *typed {
        // Quartz with a year, and AWS, which has a year and no seconds. Both count Sunday as 1.
        [_, _, _, _, _, weekdays, year] | [_, _, "?", _, weekdays, year] | [_, _, _, _, weekdays @ "?", year] => {
            if year != "*" {
                return Err(format!(
                    "the year is `{year}`; write `*`, or use `at` for a single time"
                ));
            }
            fields.truncate(typed.len() - 2);
            fields.push(from_quartz(weekdays).ok_or("with a year, the days of the week are 1 to 7, from Sunday")?);
            fields
                .iter_mut()
                .filter(|field| *field == "?")
                .for_each(|field| *field = "*".to_owned());
        }
        // Spring writes the same, and counts Monday as 1.
        [second, minute, hour, "?", month, weekdays]
            if let Some(other) = from_quartz(weekdays).filter(|other| other != weekdays) =>
        {
            let start = format!("{second} {minute} {hour} * {month}");
            return Err(format!(
                "with `?`, the week may start on either day; write `{start} {other}` if 1 means Sunday, as in Quartz, or \
                 `{start} {weekdays}` if 1 means Monday"
            ));
        }
        [_, _, _, _, weekdays] | [_, _, _, _, _, weekdays] => {
            let is_open = |part: &&str| {
                part.split_once('/')
                    .is_some_and(|(start, _)| !start.contains(['*', '-']))
            };
            if let Some(part) = weekdays.split(',').find(is_open) {
                return Err(format!(
                    "`{part}` may or may not include Sunday; list the days, such as MON,WED,FRI"
                ));
            }
        }
        _ => {
            return Err(
                "write the minute, hour, day of the month, month and day of the week, such as `30 9 * * MON`".into(),
            );
        }
    }
    let first = FIELDS.len() - fields.len();
    for (at, field) in fields.iter_mut().enumerate() {
        let parts = field.split(',').map(|part| standard_part(part, FIELDS[first + at]));
        *field = parts.collect::<Result<Vec<_>, _>>()?.join(",");
        check_field(field, first + at)?;
    }
    // In a crontab, both day fields must match if one of them starts with `*`. The parser needs `+` for that.
    if let [.., days, _, weekdays] = &mut fields[..]
        && [&days, &weekdays].iter().any(|field| field.starts_with('*'))
        && [&days, &weekdays]
            .iter()
            .all(|field| !["*", "?"].contains(&field.as_str()))
        && !weekdays.starts_with('+')
    {
        weekdays.insert(0, '+');
    }
    Ok(fields)
}

/// Renumbers days of the week that count Sunday as 1. `None` if there is a day 0.
fn from_quartz(weekdays: &str) -> Option<String> {
    let mut previous = ',';
    let renumbered = weekdays
        .chars()
        .map(|c| match (std::mem::replace(&mut previous, c), c.to_digit(10)) {
            (',' | '-', Some(day)) => char::from_digit(day.checked_sub(1)?, 10),
            _ => Some(c),
        });
    renumbered.collect()
}

fn standard_part(part: &str, (name, lowest, highest): Field) -> Result<String, String> {
    let (range, step) = part.split_once('/').unwrap_or((part, ""));
    let number = |text: &str| text.parse::<u32>().ok();
    let count = highest - lowest + 1;
    if number(step).is_some_and(|step| step > count) {
        return Err(format!(
            "the step of `{part}` exceeds the {count} values of the {name}; list the times, or use a timer with \
             `afterSeconds` that sets itself again"
        ));
    }
    match range.split_once('-').map(|(from, to)| (number(from), number(to))) {
        Some((Some(from), Some(to))) if to < from && from <= highest => Err(format!(
            "the {name} `{range}` runs backwards; write {from}-{highest},{lowest}-{to}"
        )),
        // Quartz writes the start alone.
        None if !step.is_empty() && number(range).is_some() => Ok(format!("{range}-{highest}/{step}")),
        _ => Ok(part.to_owned()),
    }
}

fn check_field(field: &str, at: usize) -> Result<(), String> {
    let mut alone = ["*"; FIELDS.len()];
    alone[at] = field;
    let (name, lowest, highest) = FIELDS[at];
    parse(&alone.join(" ")).map(drop).map_err(|_| {
        format!("the {name} is `{field}`; write `*`, a number from {lowest} to {highest}, a rising range, a step such as `*/2`, or a list")
    })
}

#[cfg(test)]
mod tests {
    use super::super::next_tick;
    use super::*;
    use isx_protocol::units::{instant_text, parse_instant};

    #[test]
    fn a_schedule_fires_when_its_author_meant() {
        for (typed, ticks) in [
            ("0 9 1-7 * */7", "01-03T09:00 02-07T09:00"),
            ("0 0 */2 * 1", "01-11T00:00 01-25T00:00"),
            ("0 0 13 * FRI", "01-08T00:00 01-13T00:00"),
            ("*/60 * * * *", "01-01T01:00 01-01T02:00"),
            ("0 12 * * ? *", "01-01T12:00 01-02T12:00"),
            ("cron(15 10 ? * 6L *)", "01-29T10:15 02-26T10:15"),
            ("0 8 ? * 2-3 *", "01-04T08:00 01-05T08:00"),
            ("0 15 10 ? * 6#3 *", "01-15T10:15 02-19T10:15"),
            ("0 5/30 * * * ?", "01-01T00:05 01-01T00:35"),
            ("0 0 9 ? * MON", "01-04T09:00 01-11T09:00"),
            ("0 9 ? * 1", "01-04T09:00 01-11T09:00"),
            ("@weekly", "01-03T00:00 01-10T00:00"),
        ] {
            let standard = standardize(typed).unwrap();
            assert_eq!(standardize(&standard).as_ref(), Ok(&standard));
            let first = next_tick(&standard, "UTC", parse_instant("2027-01-01T00:00:00Z").unwrap()).unwrap();
            let both = [first, next_tick(&standard, "UTC", first).unwrap()];
            assert_eq!(
                both.map(|tick| instant_text(tick)[5..16].to_owned()).join(" "),
                ticks,
                "{typed}"
            );
        }
        assert_eq!(standardize("0  9 * * mon").unwrap(), "0  9 * * mon");
    }

    #[test]
    fn a_refusal_names_the_field_and_what_to_write() {
        for (typed, said) in [
            ("*/90 * * * *", "exceeds the 60 values of the minute"),
            ("0 */36 * * *", "exceeds the 24 values of the hour"),
            ("0 0 9 * * 1/2", "may or may not include Sunday"),
            ("0 0 */45 * *", "day of the month"),
            ("0 22-2 * * *", "the hour `22-2` runs backwards; write 22-23,0-2"),
            ("0 25 * * *", "the hour is `25`; write `*`, a number from 0 to 23"),
            (
                "0 15 10 ? * 6L",
                "write `0 15 10 * * 5L` if 1 means Sunday, as in Quartz, or `0 15 10 * * 6L`",
            ),
            ("cron(0 9 1 * * *)", "`?` for one of the two days"),
            ("cron(0 0 9 ? * MON)", "`?` for one of the two days"),
            ("0 12 * * ? 2030", "the year is `2030`"),
            ("0 12 ? * 0 *", "1 to 7"),
            ("rate(5 minutes)", "write the minute, hour"),
        ] {
            let error = standardize(typed).unwrap_err();
            assert!(error.contains(said), "{error}");
        }
    }
}
