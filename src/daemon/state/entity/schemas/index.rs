//! Computes which index entries a change puts and deletes.
//!
//! An entry's key (`protocol::schema::index`) names the one entity that it is about. So each entry has one sender, and the index is
//! exact once each entry has that sender's last [update](crate::entity::messages::index_updates).
use crate::entity::document::subject::next_version;
use crate::entity::write::draft::Draft;
use isx_protocol::activity::Body;

use isx_protocol::key::Position;
use isx_protocol::schema::document::Document;
use isx_protocol::schema::{Schema, included, index};

/// Sends what a change means for the indexes. Where the schema is not the one that the entity was judged by before, it may not
/// have an entry that it should have: it is sent in any case.
pub(crate) fn follow(
    schema: &Schema,
    is_known: bool,
    before: Option<&Document<'_>>,
    after: Option<&Document<'_>>,
    draft: &mut Draft<'_>,
) {
    for field in schema.indexes() {
        let values = |document: &Document<'_>| field.entry_values_at(document, draft.level);
        let [old, new] = [before, after].map(|document| document.map(values).unwrap_or_default());
        let service = index::service_of(&schema.service, &field.name);
        for value in old.difference(&new) {
            let entry = index::entry_key(value, key_of(draft));
            draft.send_derived(Position::new(&service, &entry), Body::Delete);
        }
        let [old_fields, fields] = [before, after].map(|document| field.entry_fields(document?));
        let is_current = is_known && old_fields == fields;
        for value in new.iter().filter(|&value| !is_current || !old.contains(value)) {
            let version = next_version(draft.version, draft.context.change_at, draft.floors);
            let entry = Position::new(&service, &index::entry_key(value, key_of(draft)));
            let document = included::encode_entry((version, draft.context.wall_ms), fields.as_deref());
            draft.send_derived(entry, Body::Put { document });
        }
    }
}

fn key_of<'a>(draft: &Draft<'a>) -> &'a str {
    draft.position.parts().1.unwrap_or("")
}
