//! One table of all row kinds: the owner of each, how it is backed up, whether it blocks a drop, and what an erasure does with it.
//!
//! The table expands to a `match` over [`RowKind`], so a new kind does not compile until it has its row.
use bytes::Bytes;

use crate::backup::record::Data;
use crate::backup::translate;
use crate::erasure::own_rows;
use crate::rows::StateError;
use isx_protocol::key::{Position, RowKind};

/// A row of the table.
#[derive(Clone, Copy)]
pub struct Description {
    /// The folder of this crate whose code writes rows of this kind.
    pub owner: &'static str,
    pub backup: Backup,
    pub blocks_drop: BlocksDrop,
    pub lifetime: Lifetime,
    pub on_erase: OnErase,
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

/// What the erasure of an entity's earlier data does with its rows. The texts are refusals of apply, and continue "it ...".
#[derive(Clone, Copy)]
pub enum OnErase {
    /// The row has only the entity's present state, or only numbers.
    Keep,
    /// This function returns what remains of the row.
    Rewrite(fn(&own_rows::Row<'_>) -> Result<Option<Bytes>, StateError>),
    /// The row's data is still needed, so the erasure waits and is then refused.
    Refuse(&'static str),
    /// The same for the rows whose key continues with these bytes. The others are kept, unless a row of another kind refuses for them.
    RefuseSome(fn(&Position) -> Vec<u8>, &'static str),
}

macro_rules! row_kinds {
    ($($kind:ident: $owner:literal, $backup:expr, $blocks_drop:expr, $lifetime:ident, $on_erase:expr;)+) => {
        /// All kinds, in the order of their bytes.
        pub const ALL: &[RowKind] = &[$(RowKind::$kind,)+];

        pub fn describe(kind: RowKind) -> Description {
            use {Backup::*, BlocksDrop::*, OnErase::*};
            match kind {
                $(RowKind::$kind => Description {
                    owner: $owner,
                    backup: $backup,
                    blocks_drop: $blocks_drop,
                    lifetime: Lifetime::$lifetime,
                    on_erase: $on_erase,
                },)+
            }
        }
    };
}

// A session with an open reservation is not closed, so the rows of sessions block a drop for reservations too.
row_kinds! {
    Head:      "entity/document", Entity,                         IfExists(EXISTS), Lasting,   Keep;
    Request:   "entity/write",    Record(translate::request),     No,               Lasting,   Rewrite(own_rows::request);
    Directory: "directory",       Omitted,                        No,               Lasting,   Keep;
    Source:    "entity/messages", Record(translate::receiving),   Yes(RECEIVING),   Transient, Keep;
    Relation:  "entity/schemas",  Record(translate::relation),    No,               Lasting,   Keep;
    Tentative: "entity/pools",    Record(translate::reservation), No,               Lasting,   Keep;
    Rejected:  "entity/messages", Record(translate::refusal),     No,               Lasting,   Rewrite(own_rows::refusal);
    Parked:    "entity/messages", Record(translate::parked),      No,               Transient, Refuse(PARKED);
    Skipped:   "apply",           Omitted,                        No,               Lasting,   Keep;
    Queued:    "entity/handlers", Record(translate::queued),      No,               Transient, RefuseSome(own_rows::of_run, RUN);
    Inbox:     "entity/handlers", Record(translate::inbox),       Yes(QUEUED),      Transient, Refuse(INBOX);
    Tally:     "entity/messages", Recomputed,                     No,               Transient, Keep;
    Partner:   "entity/messages", Record(translate::sending),     Yes(SENDING),     Transient, RefuseSome(own_rows::of_indexes, INDEXING);
    Timer:     "entity/timers",   Record(translate::due),         No,               Transient, Keep;
    Outbox:    "entity/messages", Record(translate::outgoing),    Yes(SENDING),     Transient, Refuse(OUTBOX);
    Body:      "entity/messages", Record(translate::shared_body), No,               Transient, Refuse(OUTBOX);
    BodyUses:  "entity/messages", Recomputed,                     No,               Transient, Keep;
    Broadcast: "entity/messages", Record(translate::paged),       Yes(SENDING),     Transient, Refuse(OUTBOX);
}

const EXISTS: &str = "is there";
const RECEIVING: &str = "is deleted, and still remembers messages of others";
const QUEUED: &str = "does not exist, but has messages in its inbox";
const SENDING: &str = "is deleted, and its messages are not all known to be applied";

const PARKED: &str = "has parked messages; `isxctl activity list --parked` shows them, and `activity retry` or `activity skip` ends them";
const RUN: &str = "is a run of a workflow, whose journal has its data; delete the run first";
const INBOX: &str = "has messages in its inbox; let a worker handle them, or run `isxctl handler skip`";
const INDEXING: &str = "has updates that its indexes have not applied";
const OUTBOX: &str = "has messages that are not delivered";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_decoded_from_its_byte() {
        let decoded: Vec<RowKind> = (0..=u8::MAX).filter_map(RowKind::of).collect();
        assert_eq!(decoded, ALL);
    }
}
