//! Lengths of time, sizes and dates as people write them, and the range of each setting that has one.
//!
//! Flags, the configuration and the nodes' own checks use this parser and these ranges, so that one never refuses for its size
//! what another accepts.
use std::time::Duration;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Units of time, longest first, with their length. Unit: ms.
const TIMES: [(&str, u64); 5] = [("d", DAY_MS), ("h", HOUR_MS), ("m", 60_000), ("s", 1_000), ("ms", 1)];

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Units of size with their length. Unit: bytes.
const SIZES: [(&str, u64); 6] = [
    ("", 1),
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// What is said of text that is no length of time.
pub const SPAN_FORM: &str = "write a number with its unit (ms, s, m, h or d), such as 500ms, 10m, 1h30m or 30d";

/// What is said of text that is no size.
pub const SIZE_FORM: &str = "write a number with its unit (B, KiB, MiB, GiB or TiB), such as 512MiB or 1.5GiB";

/// The shortest and the longest time that a setting may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpanRange {
    /// Unit: ms.
    pub least_ms: u64,
    /// Unit: ms.
    pub most_ms: u64,
}

impl SpanRange {
    /// Both ends belong to it. Unit: ms.
    pub const fn new(least_ms: u64, most_ms: u64) -> Self {
        assert!(least_ms <= most_ms);
        Self { least_ms, most_ms }
    }

    /// Why a length of time is outside the range. Unit: ms.
    pub fn check(self, ms: u64) -> Result<(), String> {
        if (self.least_ms..=self.most_ms).contains(&ms) {
            return Ok(());
        }
        let [found, least, most] = [ms, self.least_ms, self.most_ms].map(span_text);
        Err(format!("{found} is outside the range {least} to {most}"))
    }

    /// Why the time from now to a point in time is outside the range. Another machine's clock may have set that point, so up to
    /// a minute more is accepted. Unit: ms since 1970.
    pub fn check_until(self, until_ms: u64, now_ms: u64) -> Result<(), String> {
        let left_ms = until_ms.saturating_sub(now_ms);
        let is_ahead = left_ms > self.most_ms && left_ms - self.most_ms <= CLOCKS_APART_MS;
        if is_ahead { Ok(()) } else { self.check(left_ms) }
    }

    /// Reads a length of time within the range.
    pub fn parse(self, text: &str) -> Result<Duration, String> {
        let span = parse_span(text)?;
        self.check(millis(span))?;
        Ok(span)
    }
}

/// How far the wall clocks of two machines may be apart before a range notices. Unit: ms.
const CLOCKS_APART_MS: u64 = 60_000;

/// How long an entity lasts (`put --ttl`), and an amount that is reserved of one.
pub const ENTITY_TTL: SpanRange = SpanRange::new(1, 366 * DAY_MS);
/// How long a service keeps a deleted entity, if it reclaims them.
pub const RETENTION: SpanRange = SpanRange::new(1_000, 3_660 * DAY_MS);
/// How long an operator may freeze a shard at once. Who needs longer asks again.
pub const FREEZE: SpanRange = SpanRange::new(1, 24 * HOUR_MS);
/// How long a shard is pinned to a leader, or its parts are kept from being merged.
pub const MARK: SpanRange = SpanRange::new(1, 30 * DAY_MS);
/// How long a finding is muted. A cluster that stays unwell must come back to mind.
pub const MUTE: SpanRange = SpanRange::new(1_000, 30 * DAY_MS);
/// How long a token lets hosts join.
pub const TOKEN_TTL: SpanRange = SpanRange::new(1_000, 30 * DAY_MS);
/// After how long the copies of a silent node are made again.
pub const HEAL_AFTER: SpanRange = SpanRange::new(2_000, 30 * DAY_MS);
/// How long a shard rests after it was moved.
pub const COOLDOWN: SpanRange = SpanRange::new(0, 30 * DAY_MS);
/// The longest that writes may take before copies slow down; 0: any time.
pub const PROTECT_P99: SpanRange = SpanRange::new(0, 60_000);
/// The age at which a map is asked for anew.
pub const MAP_REFRESH: SpanRange = SpanRange::new(200, HOUR_MS);
/// The pause before a request is repeated for the first time.
pub const ROUTER_RETRY: SpanRange = SpanRange::new(1, 1_000);
/// How long nothing that a node holds is healed elsewhere. Who needs longer asks again.
pub const MAINTENANCE: SpanRange = SpanRange::new(1, 30 * DAY_MS);
/// How long a request may take with its retries. Without any time it fails, whatever the cluster does.
pub const REQUEST: SpanRange = SpanRange::new(1, 3_650 * DAY_MS);
/// Waiting, and looking back: no node sees it. Deadlines stay far from the end of every clock.
pub const ANY: SpanRange = SpanRange::new(0, 3_650 * DAY_MS);

/// Reads a length of time: whole numbers with units, the longest first, as [`span_text`] writes it. `0` needs no unit.
pub fn parse_span(text: &str) -> Result<Duration, String> {
    let wrong = || SPAN_FORM.to_owned();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let (mut rest, mut ms, mut units) = (text, 0u64, &TIMES[..]);
    while !rest.is_empty() {
        let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, more) = rest.split_at(digits);
        let letters = more.len() - more.trim_start_matches(|c: char| c.is_ascii_alphabetic()).len();
        let (name, more) = more.split_at(letters);
        let at = units.iter().position(|(unit, _)| *unit == name).ok_or_else(wrong)?;
        if number.is_empty() {
            return Err(wrong());
        }
        // A number that does not fit is too long, not malformed: the range says so.
        let number = number.parse::<u64>().unwrap_or(u64::MAX);
        ms = ms.saturating_add(number.saturating_mul(units[at].1));
        (rest, units) = (more, &units[at + 1..]);
    }
    if text.is_empty() {
        return Err(wrong());
    }
    Ok(Duration::from_millis(ms))
}

/// A length of time exactly, as [`parse_span`] reads it: `1h30m`, `366d`.
pub fn span_text(ms: u64) -> String {
    if ms == 0 {
        return "0s".to_owned();
    }
    let (mut left, mut text) = (ms, String::new());
    for (unit, length) in TIMES {
        if left >= length {
            text += &format!("{}{unit}", left / length);
            left %= length;
        }
    }
    text
}

/// Reads a size: `512MiB`, `1.5 GiB`; a number alone is bytes.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let wrong = || SIZE_FORM.to_owned();
    let end = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = &text[end.len()..];
    let (_, factor) = SIZES.iter().find(|(name, _)| *name == unit).ok_or_else(wrong)?;
    let (whole, part) = match end.trim_end().split_once('.') {
        Some((whole, part)) if !part.is_empty() => (whole, part),
        Some(_) => return Err(wrong()),
        None => (end.trim_end(), ""),
    };
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !is_number(whole) || !is_number(part) || part.len() > 6 {
        return Err(wrong());
    }
    let too_much = || format!("{text} is more than 16 EiB");
    let whole: u64 = whole.parse().map_err(|_| too_much())?;
    let part = format!("{part:0<6}").parse::<u64>().map_err(|_| wrong())?;
    let part = u128::from(part) * u128::from(*factor) / 1_000_000;
    let bytes = whole
        .checked_mul(*factor)
        .and_then(|bytes| bytes.checked_add(part as u64));
    bytes.ok_or_else(too_much)
}

/// A size with one decimal at most, such as `1.5 GiB`.
#[doc(hidden)]
pub fn size_text(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10).min(5);
    let value = (bytes as f64 * 10.0 / (1u64 << (10 * power)) as f64).round() / 10.0;
    format!("{value} {}", ["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power as usize])
}

/// A length of time in ms; the longest that fits, if it is longer.
pub fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// A point in time to the millisecond, RFC 3339 in UTC. Unit: ms since 1970.
pub fn instant_text(ms: u64) -> String {
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000)
        .ok()
        .and_then(|at| at.format(&Rfc3339).ok())
        .unwrap_or_else(|| format!("{ms} ms since 1970"))
}

/// Reads a point in time, RFC 3339 in any zone. Unit: ms since 1970.
pub fn parse_instant(text: &str) -> Result<u64, String> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok();
    let ms = at.and_then(|at| u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok());
    ms.ok_or_else(|| "write a date and time such as 2026-11-23T08:00:00Z".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGES: [SpanRange; 12] = [
        ENTITY_TTL,
        FREEZE,
        MARK,
        TOKEN_TTL,
        HEAL_AFTER,
        COOLDOWN,
        PROTECT_P99,
        MAP_REFRESH,
        ROUTER_RETRY,
        MAINTENANCE,
        REQUEST,
        ANY,
    ];

    #[test]
    fn a_length_of_time_is_read_as_it_is_written() {
        let mut rng = fastrand::Rng::with_seed(7);
        let drawn = (0..2_000).map(|_| rng.u64(..) >> rng.u32(0..64));
        for ms in drawn.chain([0, 1, 999, 1_000, DAY_MS, u64::MAX]) {
            assert_eq!(parse_span(&span_text(ms)), Ok(Duration::from_millis(ms)), "{ms}");
        }
        let minutes = |text| parse_span(text).map(|span| span.as_secs() / 60);
        assert_eq!(
            [minutes("1h30m"), minutes("30d"), minutes("0")],
            [Ok(90), Ok(43_200), Ok(0)]
        );
        for wrong in [
            "", "10", "m", "30m1h", "1h1h", "1.5h", "-1s", "1y", "1 h", "5M", "1h30", "\u{663}s",
        ] {
            assert_eq!(parse_span(wrong), Err(SPAN_FORM.to_owned()), "{wrong}");
        }
    }

    /// Both ends of a range can be typed as its refusal names them, and what is beyond them is refused, however long it is.
    #[test]
    fn a_range_takes_the_ends_that_it_names() {
        for range in RANGES {
            let refusal = range.parse("99999999999999999999999d").expect_err("too long");
            let (least, most) = refusal
                .split_once(" range ")
                .and_then(|(_, ends)| ends.split_once(" to "))
                .expect("both ends");
            assert_eq!(range.parse(least).map(millis), Ok(range.least_ms));
            assert_eq!(range.parse(most).map(millis), Ok(range.most_ms));
            assert!(range.check(range.most_ms + 1).is_err());
            let now_ms = 1_795_420_800_000;
            let until = |ms| range.check_until(now_ms + ms, now_ms).is_ok();
            assert!(until(range.most_ms) && until(range.most_ms + CLOCKS_APART_MS));
            assert!(!until(range.most_ms + CLOCKS_APART_MS + 1));
            assert!(range.least_ms == 0 || range.check(range.least_ms - 1).is_err());
        }
    }

    #[test]
    fn a_size_has_a_binary_unit() {
        let fine = [
            ("0", 0),
            ("7B", 7),
            ("64 KiB", 65_536),
            ("1.5GiB", 3 << 29),
            ("0.5 KiB", 512),
        ];
        for (text, bytes) in fine {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for wrong in [
            "",
            "MiB",
            "1.",
            ".5KiB",
            "1MB",
            "1.5.5KiB",
            "-1",
            "1e3",
            "99999999TiB",
            "99999999999999999999",
        ] {
            assert!(parse_size(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_point_in_time_is_read_as_it_is_written() {
        for ms in [0, 1, 1_795_420_800_000, 1_795_420_800_123, 253_402_300_799_999] {
            assert_eq!(parse_instant(&instant_text(ms)), Ok(ms), "{}", instant_text(ms));
        }
        assert_eq!(parse_instant("1970-01-01T01:00:00+01:00"), Ok(0));
        for wrong in ["", "2026-11-23", "1969-12-31T23:59:59Z", "tomorrow"] {
            assert!(parse_instant(wrong).is_err(), "{wrong}");
        }
    }
}
