//! Counts successful deletes by caller and service, for the audit trail.
use std::collections::BTreeMap;

use isx_protocol::audit::AuditEntry;

use isx_state::time::{Span, Time};

/// A caller that keeps deleting gets one entry in this time.
const LONGEST: Span = Span::secs(60);
/// A count is reported early after this long without a delete.
const QUIET: Span = Span::secs(2);
const COUNTS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Deletes {
    /// The entry of the first delete, and the times of the first and the last.
    counts: BTreeMap<(String, String), (AuditEntry, Time, Time)>,
}

impl Deletes {
    /// Returns an entry that must be reported now to make room.
    pub(super) fn add(&mut self, entry: AuditEntry, now: Time) -> Option<AuditEntry> {
        let count = self.counts.entry((entry.who.clone(), entry.about.clone()));
        count
            .and_modify(|(entry, _, last)| (entry.times, *last) = (entry.times + 1, now))
            .or_insert((entry, now, now));
        let (_, (surplus, ..)) = (self.counts.len() > COUNTS_MAX).then(|| self.counts.pop_first())??;
        Some(surplus)
    }

    pub(super) fn take_due(&mut self, now: Time) -> Vec<AuditEntry> {
        let due = self.counts.extract_if(.., |_, (_, first, last)| {
            now.since(*first) >= LONGEST || now.since(*last) >= QUIET
        });
        due.map(|(_, (entry, ..))| entry).collect()
    }
}
