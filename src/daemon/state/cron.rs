//! Cron schedules. Only a leader computes ticks, because replicas may have different time zone data.
mod dialects;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use isx_protocol::schema::Schema;
use isx_protocol::timer::{Missed, Schedule};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

pub use self::dialects::standardize;

/// The parser searches until the year 5000. From here on, that is one cycle of the calendar. Unit: s since 1970.
const LAST_CYCLE: i64 = 94_702_000_000;
/// With [`Missed::Skip`], a later tick does not fire. Unit: ms.
const LATE_MS: u64 = 60_000;

fn parse(expression: &str) -> Result<Cron, String> {
    let parser = CronParser::builder()
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard);
    let cron = parser.build().parse(expression);
    cron.map_err(|error| format!("`{expression}` is not a cron expression: {error}"))
}

/// The first tick after `after_ms`, in milliseconds since 1970.
pub fn next_tick(expression: &str, zone: &str, after_ms: u64) -> Result<u64, String> {
    let time_zone = TimeZoneDatabase::bundled().get(zone);
    let time_zone = time_zone.map_err(|_| format!("`{zone}` is not a time zone, such as UTC or Europe/Berlin"))?;
    let after = Timestamp::from_second((after_ms / 1_000) as i64).map_err(|error| error.to_string())?;
    let (cron, last_cycle) = (parse(expression)?, Timestamp::constant(LAST_CYCLE, 0));
    let next = cron
        .find_next_occurrence(&last_cycle.to_zoned_datetime(TimeZone::UTC), false)
        .and_then(|_| cron.find_next_occurrence(&after.to_zoned_datetime(time_zone), false));
    let next = next.map_err(|_| format!("`{expression}` never fires"))?;
    Ok(next.timestamp().as_millisecond() as u64)
}

/// The next three ticks of a cron schedule after this time. Other schedules have none.
pub fn preview(schedule: &Schedule, after_ms: u64) -> Vec<u64> {
    let Schedule::Cron { expression, zone, .. } = schedule else {
        return Vec::new();
    };
    let next = |&after_ms: &u64| next_tick(expression, zone, after_ms).ok();
    std::iter::successors(next(&after_ms), next).take(3).collect()
}

/// Checks that a cron schedule has a tick after `now_ms`. Other schedules pass.
pub fn check(schedule: &Schedule, now_ms: u64) -> Result<(), String> {
    match schedule {
        Schedule::Cron { expression, zone, .. } => next_tick(expression, zone, now_ms).map(drop),
        _ => Ok(()),
    }
}

/// Checks the schedules of a schema's timers.
pub fn check_schema(schema: &Schema, now_ms: u64) -> Result<(), String> {
    schema.timers().try_for_each(|rule| {
        check(&rule.timer.schedule, now_ms)
            .map_err(|why| format!("{}: timer.{}: {why}", schema.service, rule.timer.name))
    })
}

/// For a tick that is due: whether it fires, and the time after which the next one lies.
pub(crate) fn catch_up(missed: Missed, due_ms: u64, now_ms: u64) -> (bool, u64) {
    match missed {
        Missed::All => (true, due_ms),
        Missed::Skip if now_ms.saturating_sub(due_ms) > LATE_MS => (false, now_ms - LATE_MS - 1),
        _ => (true, now_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::units::{instant_text, parse_instant};

    fn ticks(expression: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
        let mut at = parse_instant(after).unwrap();
        let mut next = || {
            at = next_tick(expression, zone, at).unwrap();
            instant_text(at)[5..16].to_owned()
        };
        (0..count).map(|_| next()).collect()
    }

    #[test]
    fn a_fixed_time_fires_once_on_the_days_when_clocks_change() {
        let berlin = |after| ticks("30 2 * * *", "Europe/Berlin", after, 3);
        assert_eq!(
            berlin("2027-03-27T00:00:00Z"),
            ["03-27T01:30", "03-28T01:00", "03-29T00:30"]
        );
        assert_eq!(
            berlin("2027-10-30T00:00:00Z"),
            ["10-30T00:30", "10-31T00:30", "11-01T01:30"]
        );
        assert_eq!(
            berlin("2027-10-31T01:10:00Z")[0],
            "11-01T01:30",
            "from within the repeated hour"
        );
    }

    #[test]
    fn an_interval_follows_real_time() {
        let hourly = |after| ticks("0 * * * *", "Europe/Berlin", after, 3);
        assert_eq!(
            hourly("2027-03-27T23:30:00.5Z"),
            ["03-28T00:00", "03-28T01:00", "03-28T02:00"]
        );
        assert_eq!(
            hourly("2027-10-30T23:30:00Z"),
            ["10-31T00:00", "10-31T01:00", "10-31T02:00"]
        );
    }

    #[test]
    fn any_field_gives_an_error_or_a_later_tick() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let pieces = [
            "", "*", "0", "7", "255", "99999", "/", "-", ",", "L", "W", "#", "?", "+", "é", "MON",
        ];
        for place in 0..5 {
            for (first, second, third) in (0..4096).map(|n| (pieces[n % 16], pieces[n / 16 % 16], pieces[n / 256])) {
                let mut fields = ["*"; 5].map(str::to_owned);
                fields[place] = [first, second, third].concat();
                let expression = fields.join(" ");
                let next = next_tick(&expression, "UTC", NOW_MS);
                assert!(next.ok().is_none_or(|tick| tick > NOW_MS), "{expression}");
            }
        }
    }

    #[test]
    fn a_bad_schedule_is_named() {
        for (expression, zone, problem) in [
            ("* * *", "UTC", "not a cron expression"),
            ("0 0 0 1 1 * 2030", "UTC", "not a cron expression"),
            ("0 0 30 2 *", "UTC", "never fires"),
            ("@daily", "Mars/Olympus", "not a time zone"),
        ] {
            let error = next_tick(expression, zone, 1_800_000_000_000).unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }
}
