//! S3 ONCE: a request id has one effect and one answer. It breaks if a leader refuses a request before it looks for the id (mutant
//! `RefusesBeforeMemory`), or applies it twice (`ApplyTwice`).
use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Asked, Outcome, Property, Record, Violation};
use isx_protocol::id::RequestId;
use isx_protocol::request::{Change, Written};

/// What was answered to each request id.
#[derive(Debug, Default)]
pub struct Once {
    versions: BTreeMap<RequestId, (u64, String)>,
    ids: BTreeMap<u64, (u64, RequestId)>,
}

impl Once {
    /// A write was answered, for the first time or again.
    pub fn written(&mut self, id: RequestId, written: &Written) -> Result<(), Violation> {
        let answer = (written.version, written.key.clone());
        let known = self.versions.entry(id).or_insert_with(|| answer.clone());
        if *known == answer {
            return Ok(());
        }
        let text = format!(
            "{id} was answered with version {} of `{}`, then with version {} of `{}`",
            known.0, known.1, answer.0, answer.1
        );
        Err(Violation::new(Property::Once, text))
    }

    /// Ids were given out.
    pub fn allocated(&mut self, id: RequestId, first: u64, count: u64) -> Result<(), Violation> {
        let before = self.ids.range(..first + count).next_back();
        if let Some((&other_first, &(other_count, other))) = before {
            if (other_first, other_count, other) == (first, count, id) {
                return Ok(());
            }
            if other_first + other_count > first {
                let text = format!("ids {first}..{} went to {other} and to {id}", first + count);
                return Err(Violation::new(Property::Once, text));
            }
        }
        self.ids.insert(first, (count, id));
        Ok(())
    }
}

/// Every write leaves its own mark, so no document can come twice.
pub(super) fn once(records: &[&Record]) -> Result<(), Violation> {
    let mut versions: BTreeMap<&Bytes, u64> = BTreeMap::new();
    for record in records {
        let (document, version) = match (&record.asked, &record.outcome) {
            (_, Outcome::Saw(Some((version, Some(document))))) => (document, *version),
            (Asked::Write { change, .. }, Outcome::Ok(version)) => match change {
                Change::Put(document)
                | Change::Post(document)
                | Change::PutFor { document, .. }
                | Change::PutUntil { document, .. } => (document, *version),
                Change::Patch(_)
                | Change::Delete
                | Change::Send { .. }
                | Change::Activity { .. }
                | Change::Tentative(_)
                | Change::Commit(_)
                | Change::Reinstate(_)
                | Change::Inbox(_)
                | Change::Reindex { .. } => continue,
            },
            _ => continue,
        };
        let known = *versions.entry(document).or_insert(version);
        if known != version {
            let text =
                format!("{document:?} is in version {known} and in version {version}: a write took effect twice");
            return Err(Violation::new(Property::Once, text));
        }
    }
    Ok(())
}
