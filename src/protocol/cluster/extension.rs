//! A shard's state from feature level 2 on. It follows the level 1 bytes of a replica's meta or a snapshot's manifest, as a list of
//! attributes. At level 1 it adds no bytes.
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::history::wire::{self as history, ShardHistory};
use crate::journal::{self, Journal};
use crate::key::{KeyRange, Position};
use crate::level;
use crate::message::SnapshotManifest;
use crate::reclaim::{Floors, Residue};

/// What a replica stores beyond the fields of level 1.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardExtension {
    /// The level by which the shard's next log entry is applied.
    pub level: u32,
    /// The totals are estimates. Each replica recounts at its own pace, so apply must not depend on this.
    pub needs_recount: bool,
    #[doc(hidden)]
    pub floors: Floors,
    #[doc(hidden)]
    pub residue: Residue,
    #[doc(hidden)]
    pub journal: Option<Box<Journal>>,
    /// In a standby, the round of the latest cut that has changed the shard. Otherwise 0.
    #[doc(hidden)]
    pub standby_round: u64,
    #[doc(hidden)]
    pub history: Option<Box<ShardHistory>>,
    /// A rebuild has yet to link some children, so actions and cascades wait.
    #[doc(hidden)]
    pub is_relinking: bool,
}

impl Default for ShardExtension {
    fn default() -> Self {
        Self {
            level: level::BASE,
            needs_recount: false,
            floors: Floors::default(),
            residue: Residue::default(),
            journal: None,
            standby_round: 0,
            history: None,
            is_relinking: false,
        }
    }
}

/// A field that differs from its default. Only append variants.
#[derive(Serialize, Deserialize)]
enum Attribute {
    Level(u32),
    NeedsRecount,
    Floors(Floors),
    Residue(Residue),
    Journal(Box<Journal>),
    StandbyRound(u64),
    History(Box<ShardHistory>),
    Relinking,
}

/// The first bytes of the keys of side rows: copies of data in journals and history. Levels 1 and 2 have none.
const SIDE_SPACES: [u8; 2] = [journal::KEY_SPACE, history::KEY_SPACE];

#[doc(hidden)]
pub fn is_side_row(key: &[u8]) -> bool {
    key.first().is_some_and(|first| SIDE_SPACES.contains(first))
}

/// Where the rows of a range lie, in key order and without empty ranges.
#[doc(hidden)]
pub fn row_ranges(range: &KeyRange, with_side_rows: bool) -> Vec<(Bytes, Bytes)> {
    let mut ranges = range.row_ranges_sorted();
    if with_side_rows && range.start < range.end {
        let bound = |space: u8, position: &Position| Bytes::from([&[space], &position.0[..]].concat());
        ranges.extend(SIDE_SPACES.map(|space| (bound(space, &range.start), bound(space, &range.end))));
        ranges.sort();
    }
    ranges
}

impl ShardExtension {
    #[doc(hidden)]
    pub fn has_side_rows(&self) -> bool {
        self.journal.is_some() || self.history.is_some()
    }

    /// Encodes `value`, followed by this extension.
    pub fn encode_after<T: Serialize>(&self, value: &T) -> Bytes {
        if *self == Self::default() {
            return codec::encode(value);
        }
        let mut attributes = vec![Attribute::Level(self.level)];
        attributes.extend(self.needs_recount.then_some(Attribute::NeedsRecount));
        attributes.extend((!self.floors.is_zero()).then_some(Attribute::Floors(self.floors)));
        attributes.extend((self.residue != Residue::default()).then_some(Attribute::Residue(self.residue)));
        attributes.extend(self.journal.clone().map(Attribute::Journal));
        attributes.extend((self.standby_round > 0).then_some(Attribute::StandbyRound(self.standby_round)));
        attributes.extend(self.history.clone().map(Attribute::History));
        attributes.extend(self.is_relinking.then_some(Attribute::Relinking));
        codec::encode(&(value, attributes))
    }

    /// Decodes the result of [`ShardExtension::encode_after`].
    pub fn decode_after<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Self), CodecError> {
        let (value, attributes): (T, Vec<Attribute>) = match codec::decode(bytes) {
            Err(CodecError::Trailing(_)) => codec::decode(bytes)?,
            plain => (plain?, Vec::new()),
        };
        let mut extension = Self::default();
        for attribute in attributes {
            match attribute {
                Attribute::Level(level) => extension.level = level,
                Attribute::NeedsRecount => extension.needs_recount = true,
                Attribute::Floors(floors) => extension.floors = floors,
                Attribute::Residue(residue) => extension.residue = residue,
                Attribute::Journal(journal) => extension.journal = Some(journal),
                Attribute::StandbyRound(round) => extension.standby_round = round,
                Attribute::History(history) => extension.history = Some(history),
                Attribute::Relinking => extension.is_relinking = true,
            }
        }
        Ok((value, extension))
    }
}

impl SnapshotManifest {
    /// Encodes the manifest with the shard's extension.
    pub fn encode(&self) -> Bytes {
        self.extension.encode_after(self)
    }

    /// Where the snapshot's rows lie, in key order.
    #[doc(hidden)]
    pub fn row_ranges(&self) -> Vec<(Bytes, Bytes)> {
        row_ranges(&self.shard.range, self.extension.has_side_rows())
    }

    /// Decodes a manifest of any level.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut manifest, extension): (Self, _) = ShardExtension::decode_after(bytes)?;
        manifest.extension = extension;
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_one_adds_no_bytes_and_level_two_keeps_its_own() {
        for (level, needs_recount, bytes) in [
            (1, false, &[7][..]),
            (2, false, &[7, 1, 0, 2]),
            (2, true, &[7, 2, 0, 2, 1]),
        ] {
            let extension = ShardExtension {
                level,
                needs_recount,
                ..ShardExtension::default()
            };
            assert_eq!(extension.encode_after(&7u8), bytes);
            assert_eq!(ShardExtension::decode_after(bytes), Ok((7u8, extension)));
        }
    }

    #[test]
    fn floors_and_residue_keep_their_bytes() {
        let mut extension = ShardExtension::default();
        (extension.floors.version, extension.residue.deleted) = (7, 3);
        let bytes = [7, 3, 0, 1, 2, 7, 0, 0, 0, 0, 0, 3, 6, 0, 0, 0];
        assert_eq!(extension.encode_after(&7u8), bytes[..]);
        assert_eq!(ShardExtension::decode_after(&bytes), Ok((7u8, extension)));
    }

    #[test]
    fn unknown_or_truncated_attributes_are_errors() {
        for bytes in [&[7, 1, 99][..], &[7, 1, 0], &[7, 1, 0, 2, 0]] {
            assert!(ShardExtension::decode_after::<u8>(bytes).is_err(), "{bytes:?}");
        }
    }
}
