//! A node's request rates and latencies of the last ten minutes, for the console's charts.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The figures of a slot. The first three are numbers of requests, and the rest are latencies in microseconds.
pub const FIGURES: [&str; 7] = [
    "reads", "writes", "errors", "readP50", "readP99", "writeP50", "writeP99",
];
/// How many of the [`FIGURES`] are numbers of requests.
pub const COUNTS: usize = 3;

/// The values of the [`FIGURES`].
pub type Figures = [u64; FIGURES.len()];

/// The closed slots of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// When the node began to measure. Unit: ms since 1970.
    pub from_ms: u64,
    /// The present time on the same clock, which is monotonic.
    pub to_ms: u64,
    /// By the slot's number. An idle slot may be missing.
    pub slots: BTreeMap<u64, Figures>,
}

/// Adds up the counts of two slots, and keeps the higher of each latency.
pub fn add(sum: &mut Figures, other: &Figures) {
    for (index, (sum, &value)) in sum.iter_mut().zip(other).enumerate() {
        *sum = if index < COUNTS {
            sum.saturating_add(value)
        } else {
            value.max(*sum)
        };
    }
}
