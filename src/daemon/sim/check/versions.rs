//! S9 VER: a version of an entity names one state and is never used again. It breaks if two shards serve one key (mutant
//! `ParentLingers`).
use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Outcome, Property, Record, Violation};

/// Judges all that was seen of one entity.
pub(super) fn versions(records: &[&Record]) -> Result<(), Violation> {
    let mut writes: BTreeMap<u64, &Record> = BTreeMap::new();
    let mut documents: BTreeMap<u64, &Bytes> = BTreeMap::new();
    for record in records {
        match &record.outcome {
            Outcome::Ok(version) => {
                if let Some(other) = writes.insert(*version, record) {
                    let text = format!("`{}` and `{}` both made version {version}", other.tag, record.tag);
                    return Err(Violation::new(Property::Ver, text));
                }
            }
            Outcome::Saw(Some((version, Some(document)))) => {
                let known = *documents.entry(*version).or_insert(document);
                if known != document {
                    let text = format!("version {version} was seen as {known:?} and as {document:?}");
                    return Err(Violation::new(Property::Ver, text));
                }
            }
            _ => {}
        }
    }
    Ok(())
}
