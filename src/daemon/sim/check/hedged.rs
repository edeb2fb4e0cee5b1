//! S2 NOFAIL and S1 LIN for writes that clients sent several times: at the end the documents agree with the answers. They break if a node
//! answers for attempts that it has not seen (mutant `ForgetsForwards`).
use bytes::Bytes;

use super::{Property, Violation};
use crate::client::Hedged;
use isx_protocol::key::Position;

/// Judges all such writes; `document_of` gives an entity as its leader has it.
pub fn judge_hedged<'a>(
    all: impl Iterator<Item = &'a Hedged>,
    document_of: impl Fn(&Position) -> Option<Bytes>,
) -> Result<(), Violation> {
    for hedged in all {
        let Some(happened) = hedged.happened() else { continue };
        let entity = Position::new(&hedged.write.service, &hedged.write.key);
        let document = document_of(&entity).unwrap_or_default();
        let fields: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&document).unwrap_or_default();
        let is_there = fields.contains_key(&hedged.field);
        if is_there == happened {
            continue;
        }
        let (property, what) = match is_there {
            true => (Property::NoFail, "was answered as not done, and is there"),
            false => (Property::Lin, "was answered as done, and is not there"),
        };
        return Err(Violation::new(property, format!("a write {what}: {}", hedged.story())));
    }
    Ok(())
}
