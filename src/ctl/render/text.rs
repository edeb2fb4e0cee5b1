//! Sizes, times and names as words.
use std::sync::OnceLock;

pub use isx_health::text::{counted, millis, span};
use isx_protocol::key::Position;

/// How sizes are written for people.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Units {
    /// KiB, MiB, GiB
    #[default]
    Binary,
    /// kB, MB, GB
    Decimal,
    /// Exact number of bytes
    Bytes,
}

/// How points in time are written for people.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Times {
    /// RFC 3339 in UTC
    #[default]
    Utc,
    /// Time elapsed
    Relative,
    /// Seconds since 1970
    Unix,
}

static STYLE: OnceLock<(Units, Times)> = OnceLock::new();

/// Chooses the style of all text that this process writes. Output for programs never calls it.
pub(crate) fn set_style(units: Units, times: Times) {
    _ = STYLE.set((units, times));
}

fn style() -> (Units, Times) {
    STYLE.get().copied().unwrap_or_default()
}

/// A size, in binary units unless the operator chose others.
pub fn size(bytes: u64) -> String {
    let (names, step): (&[&str], f64) = match style().0 {
        Units::Binary => (&["B", "KiB", "MiB", "GiB", "TiB", "PiB"], 1024.0),
        Units::Decimal => (&["B", "kB", "MB", "GB", "TB", "PB"], 1000.0),
        Units::Bytes => (&["B"], 1.0),
    };
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= step && unit < names.len() - 1 {
        value /= step;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{value:.1} {}", names[unit])
    }
}

/// `7 shards: 6 ok, 1 electing`, the commonest state first.
pub(crate) fn summary(word: &str, states: &[&str]) -> String {
    let mut states = states.to_vec();
    states.sort_unstable();
    let mut groups: Vec<&[&str]> = states.chunk_by(|a, b| a == b).collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
    let groups: Vec<String> = groups
        .iter()
        .map(|group| format!("{} {}", group.len(), group[0]))
        .collect();
    let colon = if groups.is_empty() { "" } else { ": " };
    format!("{}{colon}{}", counted(states.len(), word), groups.join(", "))
}

/// A length of time between two, which may be the same. Unit: s.
pub(crate) fn span_between((least_s, most_s): (u64, u64)) -> String {
    let (least, most) = (span(least_s * 1_000), span(most_s * 1_000));
    if least == most {
        least
    } else {
        format!("{least}-{most}")
    }
}

/// A point in time: RFC 3339, unless the operator chose another style.
pub fn timestamp(ms: u64) -> String {
    match (style().1, now_ms()) {
        (Times::Utc, _) => rfc3339(ms),
        (Times::Unix, _) => (ms / 1_000).to_string(),
        (Times::Relative, now) if ms <= now => format!("{} ago", span(now - ms)),
        (Times::Relative, now) => format!("{} from now", span(ms - now)),
    }
}

/// The time of an event. It has milliseconds, so that it selects the event when it is passed back.
pub(crate) fn event_time(ms: u64) -> String {
    match style().1 {
        Times::Utc => rfc3339(ms).replace('Z', &format!(".{:03}Z", ms % 1_000)),
        _ => timestamp(ms),
    }
}

/// A point in time, RFC 3339 in UTC, to the second.
pub(crate) fn rfc3339(ms: u64) -> String {
    let format = time::format_description::well_known::Rfc3339;
    time::OffsetDateTime::from_unix_timestamp((ms / 1_000) as i64)
        .ok()
        .and_then(|at| at.format(&format).ok())
        .unwrap_or_else(|| format!("{ms} ms since 1970"))
}

pub(crate) fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

pub(crate) fn named(position: &Position) -> String {
    let (service, key) = position.parts();
    format!("{service}/{}", key.unwrap_or(""))
}

pub(crate) fn dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

/// `1 copy`, `3 copies`.
pub(crate) fn copies(count: impl Into<u64>) -> String {
    match count.into() {
        1 => "1 copy".to_owned(),
        count => format!("{count} copies"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_spans_and_times_read_well() {
        assert_eq!(
            [size(0), size(1023), size(1536), size(3 << 30)],
            ["0 B", "1023 B", "1.5 KiB", "3.0 GiB"]
        );
        assert_eq!(
            [span(900), span(59_000), span(61_000), span(7_260_000)],
            ["900ms", "59s", "1m01s", "2h01m"]
        );
        assert_eq!(timestamp(1_795_420_800_000), "2026-11-23T08:00:00Z");
    }
}
