//! S2 NOFAIL: no read returns a write that was answered as failed, or that no client made. It breaks if a node reports "not done" for a
//! request that it forwarded (mutant `ForgetsForwards`), or whose entry a snapshot replaced (`SnapshotsForgetWaiters`).
use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Asked, Moment, Outcome, Property, Record, Violation};

/// Judges all that was seen of one entity.
pub(super) fn no_fail(records: &[&Record]) -> Result<(), Violation> {
    let mut outcomes: BTreeMap<&str, (&Outcome, Moment)> = BTreeMap::new();
    for record in records {
        if matches!(record.asked, Asked::Write { .. }) {
            outcomes.insert(&record.tag, (&record.outcome, record.from));
        }
    }
    for record in records {
        let Outcome::Saw(Some((version, Some(document)))) = &record.outcome else {
            continue;
        };
        let Some(tags) = tags(document) else {
            let text = format!("version {version} is {document:?}, which nobody wrote");
            return Err(Violation::new(Property::NoFail, text));
        };
        for tag in tags {
            let what = match outcomes.get(tag.as_str()) {
                None => "which nobody wrote",
                Some((Outcome::Fail | Outcome::Refused(_), _)) => "which was answered as failed",
                Some((_, from)) if record.to.is_some_and(|to| to < *from) => "which was written only later",
                Some(_) => continue,
            };
            let text = format!("a read at @{} saw `{tag}`, {what}, in version {version}", record.from);
            return Err(Violation::new(Property::NoFail, text));
        }
    }
    Ok(())
}

/// The tags in a document that a client of the simulation wrote: `w` by a put, `p...` by patches. `None` where it is
/// no such document.
fn tags(document: &Bytes) -> Option<Vec<String>> {
    let value: serde_json::Value = serde_json::from_slice(document).ok()?;
    let fields = value.as_object()?;
    fields.get("w")?;
    let tagged = fields.iter().filter(|(name, _)| name.starts_with(['w', 'p']));
    tagged.map(|(_, tag)| tag.as_str().map(str::to_owned)).collect()
}
