//! Entries of indexes, kept by messages.
//!
//! An entry is an entity of the index's own service (`protocol::schema::index`), and its key names the one entity that it is
//! about. So each entry hears from one sender only, in order, each message once: what the last message to it said is what the
//! entity was when it last had anything to do with that value. Nothing needs to be compared with anything when a message
//! arrives, whatever became of other values meanwhile, and once nothing is on its way the index is exact.
use bytes::Bytes;

use crate::entity::write::draft::Draft;
use isx_protocol::activity::Body;

use isx_protocol::key::Position;
use isx_protocol::schema::document::Document;
use isx_protocol::schema::{Schema, index};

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
        let values = |document: &Document<'_>| field.entry_values(document, draft.level);
        let [old, new] = [before, after].map(|document| document.map(values).unwrap_or_default());
        let service = index::service_of(&schema.service, &field.name);
        for value in old.difference(&new) {
            let entry = index::entry_key(value, key_of(draft));
            draft.send(Position::new(&service, &entry), Body::Delete);
        }
        for value in new.iter().filter(|&value| !is_known || !old.contains(value)) {
            let version =
                crate::entity::document::subject::next_version(draft.version, draft.context.change_at, draft.floors);
            send_entry(&service, &index::entry_key(value, key_of(draft)), version, draft);
        }
    }
}

pub(crate) fn send_entry(index: &str, entry: &str, version: u64, draft: &mut Draft<'_>) {
    let document = Bytes::from(format!(r#"{{"version":{version}}}"#));
    draft.send(Position::new(index, entry), Body::Put { document });
}

fn key_of<'a>(draft: &Draft<'a>) -> &'a str {
    draft.position.parts().1.unwrap_or("")
}
