//! The order of `--sort`.
use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use isx_protocol::predicate::instant;
use isx_protocol::schema::number;

/// A continuation holds a sort key, so only the start of a long value counts.
const SORTED_CHARS: usize = 1_000;

/// Where a row belongs in a sorted list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SortKey {
    text: String,
    /// Whether the text is a number of a document, which may have a sign, a fraction and an exponent.
    is_number: bool,
    /// Breaks ties in a list with pages.
    name: String,
}

/// Which part of a sorted list is shown.
#[derive(Debug, Clone, Default)]
pub(crate) enum Paging {
    /// The list has no pages, and ties keep their order.
    #[default]
    Whole,
    First,
    After(SortKey),
}

impl SortKey {
    pub(super) fn new(text: &str, is_number: bool, name: &str, paging: &Paging) -> Self {
        // Timestamps may have different offsets.
        let nanos = instant(text).map(|nanos| nanos.to_string());
        let (text, is_number) = nanos.as_deref().map_or((text, is_number), |nanos| (nanos, true));
        Self {
            text: text
                .chars()
                .take(if is_number { usize::MAX } else { SORTED_CHARS })
                .collect(),
            is_number,
            name: if matches!(paging, Paging::Whole) { "" } else { name }.to_owned(),
        }
    }
}

impl Ord for SortKey {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_value = match (self.is_number, other.is_number) {
            (true, true) => number::compare(&self.text, &other.text),
            (own, other) => own.cmp(&other),
        };
        by_value
            .then_with(|| natural(&self.text).cmp(natural(&other.text)))
            .then_with(|| self.name.cmp(&other.name))
    }
}

impl PartialOrd for SortKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Splits a text into words, each with the number after it, so that `n2` comes before `n10`.
fn natural(mut rest: &str) -> impl Iterator<Item = (&str, Option<u64>)> {
    std::iter::from_fn(move || {
        let (words, after) = rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
        let digits;
        (digits, rest) = after.split_at(after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len()));
        let number = (!digits.is_empty()).then(|| digits.parse().unwrap_or(u64::MAX));
        (!words.is_empty() || number.is_some()).then_some((words, number))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_sort_as_instants_and_above_a_missing_value() {
        let rising = [
            "-",
            "2026-01-01T10:30:00+01:00",
            "2026-01-01T10:00:00Z",
            "2026-01-01T10:00:00.5Z",
        ];
        assert!(
            rising
                .map(|text| SortKey::new(text, false, "", &Paging::Whole))
                .is_sorted()
        );
    }
}
