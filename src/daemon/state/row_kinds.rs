//! One table of all row kinds: the owner of each, how it is backed up, and whether it blocks the drop of its service.
//!
//! The table expands to a `match` over [`RowKind`], so a new kind does not compile until it has its row.
use bytes::Bytes;

use crate::backup::record::Data;
use crate::backup::translate;
use isx_protocol::key::RowKind;

/// A row of the table.
#[derive(Clone, Copy)]
pub struct Description {
    /// The folder of this crate whose code writes rows of this kind.
    pub owner: &'static str,
    pub backup: Backup,
    pub blocks_drop: BlocksDrop,
    pub lifetime: Lifetime,
}

#[derive(Clone, Copy)]
pub enum Backup {
    /// As the record of an entity.
    Entity,
    /// As the record that this function makes of the end of the row's key and its value.
    Record(fn(&Bytes, &Bytes) -> Option<Data>),
    /// A restore computes it from other rows.
    Recomputed,
    /// It is not saved as a row.
    Omitted,
}

/// Whether a row keeps its shard from being closed. The texts are refusals of apply, so they are part of the format.
#[derive(Clone, Copy)]
pub enum BlocksDrop {
    No,
    /// If the head row belongs to an entity that exists.
    IfExists(&'static str),
    Yes(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// It may remain when all messages, inboxes and timers have been handled.
    Lasting,
    /// It must be gone by then. The simulator checks that.
    Transient,
}

macro_rules! row_kinds {
    ($($kind:ident: $owner:literal, $backup:expr, $blocks_drop:expr, $lifetime:ident;)+) => {
        /// All kinds, in the order of their bytes.
        pub const ALL: &[RowKind] = &[$(RowKind::$kind,)+];

        pub fn describe(kind: RowKind) -> Description {
            use {Backup::*, BlocksDrop::*};
            match kind {
                $(RowKind::$kind => Description {
                    owner: $owner,
                    backup: $backup,
                    blocks_drop: $blocks_drop,
                    lifetime: Lifetime::$lifetime,
                },)+
            }
        }
    };
}

// A session with an open reservation is not closed, so the rows of sessions block a drop for reservations too.
row_kinds! {
    Head:      "entity/document", Entity,                         IfExists(EXISTS), Lasting;
    Request:   "entity/write",    Record(translate::request),     No,               Lasting;
    Directory: "directory",       Omitted,                        No,               Lasting;
    Source:    "entity/messages", Record(translate::receiving),   Yes(RECEIVING),   Transient;
    Relation:  "entity/schemas",  Record(translate::relation),    No,               Lasting;
    Tentative: "entity/pools",    Record(translate::reservation), No,               Lasting;
    Rejected:  "entity/messages", Record(translate::refusal),     No,               Lasting;
    Parked:    "entity/messages", Record(translate::parked),      No,               Transient;
    Skipped:   "apply",           Omitted,                        No,               Lasting;
    Queued:    "entity/handlers", Record(translate::queued),      No,               Transient;
    Inbox:     "entity/handlers", Record(translate::inbox),       Yes(QUEUED),      Transient;
    Tally:     "entity/messages", Recomputed,                     No,               Transient;
    Partner:   "entity/messages", Record(translate::sending),     Yes(SENDING),     Transient;
    Timer:     "entity/timers",   Record(translate::due),         No,               Transient;
    Outbox:    "entity/messages", Record(translate::outgoing),    Yes(SENDING),     Transient;
    Body:      "entity/messages", Record(translate::shared_body), No,               Transient;
    BodyUses:  "entity/messages", Recomputed,                     No,               Transient;
    Broadcast: "entity/messages", Record(translate::paged),       Yes(SENDING),     Transient;
}

const EXISTS: &str = "is there";
const RECEIVING: &str = "is deleted, and still remembers messages of others";
const QUEUED: &str = "does not exist, but has messages in its inbox";
const SENDING: &str = "is deleted, and its messages are not all known to be applied";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_decoded_from_its_byte() {
        let decoded: Vec<RowKind> = (0..=u8::MAX).filter_map(RowKind::of).collect();
        assert_eq!(decoded, ALL);
    }
}
