//! S4 WHOLE for indexes: at the end the index entries equal a scan of the entities. It breaks if a changed entity keeps its old entry
//! (mutant `KeepsEntries`).
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Property, Violation};
use crate::machine::Machine;
use isx_protocol::key::{RowKind, split_row_key};
use isx_protocol::schema::{Document, Schema, included, index};
use isx_state::entity::document::packing::decode_head;
use isx_state::rows::State;

/// Compares each index with the entities that it is over; gives the number of entries.
pub(crate) fn index_entries(schemas: &[(String, String)], machines: &[Machine]) -> Result<u64, Violation> {
    let mut entries = 0;
    for (service, text) in schemas {
        let schema = Schema::parse(text).map_err(|error| Violation::new(Property::Whole, error.to_string()))?;
        for field in schema.indexes() {
            let mut expected = BTreeSet::new();
            for (key, document) in documents_in(service, machines)? {
                let Ok(document) = Document::parse(&document) else {
                    continue;
                };
                expected.extend(
                    field
                        .entry_values(&document)
                        .iter()
                        .map(|value| (index::entry_key(value, &key), field.entry_fields(&document))),
                );
            }
            let name = index::service_of(service, &field.name);
            let fields = |entry: Bytes| included::decode_entry(&entry).map(|held| entry.slice_ref(held.fields));
            let found = BTreeSet::from_iter(
                documents_in(&name, machines)?
                    .into_iter()
                    .map(|(key, entry)| (key, fields(entry))),
            );
            let missing: Vec<_> = expected.difference(&found).collect();
            let stale: Vec<_> = found.difference(&expected).collect();
            if !missing.is_empty() || !stale.is_empty() {
                let text = format!("{name}: {missing:?} are missing, {stale:?} are stale");
                return Err(Violation::new(Property::Whole, text));
            }
            entries += found.len() as u64;
        }
    }
    Ok(entries)
}

/// Returns the newest schemas, once all nodes have them and no rebuild is left.
pub(crate) fn settled_schemas<'m>(living: impl Iterator<Item = &'m Machine>) -> Result<Vec<(String, String)>, String> {
    let maps: Vec<_> = living
        .flat_map(|machine| &machine.process)
        .map(|process| process.node.map())
        .collect();
    if let Some(name) = maps.iter().find_map(|map| map.policy.unbuilt.first()) {
        return Err(format!("{name} is not rebuilt"));
    }
    if maps.iter().any(|map| map.schemas != maps[0].schemas) {
        return Err("the nodes have different schemas".to_owned());
    }
    let newest = maps.iter().take(1).flat_map(|map| map.schemas.values());
    Ok(newest
        .map(|schema| (schema.service.clone(), schema.text.clone()))
        .collect())
}

/// All entities of a service, as the leaders of its shards have them.
fn documents_in(service: &str, machines: &[Machine]) -> Result<BTreeMap<String, Bytes>, Violation> {
    let mut documents = BTreeMap::new();
    for process in machines.iter().filter_map(|machine| machine.process.as_ref()) {
        let led = process.node.replicas().filter(|replica| replica.is_leader());
        for replica in led.filter(|replica| replica.shard.range.service() == service) {
            for (start, end) in replica.shard.range.row_ranges() {
                let mut unreadable = None;
                let scanned = process.store.scan(&start, &end, &mut |row, value| {
                    let Some((position, kind, _)) = split_row_key(row) else {
                        return ControlFlow::Continue(());
                    };
                    if kind != RowKind::Head as u8 || !row.starts_with(service.as_bytes()) {
                        return ControlFlow::Continue(());
                    }
                    match decode_head(row, value) {
                        Ok(head) if head.exists => {
                            let key = position.parts().1.unwrap_or("").to_owned();
                            documents.insert(key, head.document);
                        }
                        Ok(_) => {}
                        Err(error) => unreadable = Some(error),
                    }
                    ControlFlow::Continue(())
                });
                if let Some(error) = scanned.err().or(unreadable) {
                    return Err(Violation::new(
                        Property::Stop,
                        format!("the rows of {service}: {error}"),
                    ));
                }
            }
        }
    }
    Ok(documents)
}
