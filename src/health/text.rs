//! Counts, durations and shell commands as they appear in findings.
use std::borrow::Cow;
use std::fmt::Display;

/// `1 node`, `3 nodes`.
pub fn counted(count: usize, word: &str) -> String {
    match count {
        1 => format!("1 {word}"),
        _ => format!("{count} {word}s"),
    }
}

/// A length of time in its two largest units.
pub fn span(ms: u64) -> String {
    let s = ms / 1_000;
    match s {
        0 => format!("{ms}ms"),
        1..60 => format!("{s}s"),
        60..3_600 => format!("{}m{:02}s", s / 60, s % 60),
        3_600..86_400 => format!("{}h{:02}m", s / 3_600, s % 3_600 / 60),
        _ => format!("{}d{:02}h", s / 86_400, s % 86_400 / 3_600),
    }
}

/// A short time, to a tenth of a millisecond.
pub fn millis(us: u64) -> String {
    format!("{}.{} ms", us / 1_000, us / 100 % 10)
}

/// A word as a shell reads it back.
pub fn quote(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => Cow::Borrowed(word),
        false => Cow::Owned(format!("'{}'", word.replace('\'', r"'\''"))),
    }
}

/// For [`command`](crate::command): a value as one word.
pub fn word(value: &dyn Display) -> String {
    quote(&value.to_string()).into_owned()
}

/// A command with values in it, each of them one word: `command!("isxctl shard split {} --at {}", shard, key)`. There is no other way
/// to put a value into a printed command; a test looks for it.
#[macro_export]
macro_rules! command {
    ($text:literal $(, $value:expr)+ $(,)?) => {
        format!($text $(, $crate::text::word(&$value))+)
    };
}
