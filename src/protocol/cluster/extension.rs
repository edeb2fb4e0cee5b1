//! A shard's state from feature level 2 on. It follows the level 1 bytes of a replica's meta or a snapshot's manifest, as a list of
//! attributes. At level 1 it adds no bytes.
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::level;
use crate::message::SnapshotManifest;

/// What a replica stores beyond the fields of level 1.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardExtension {
    /// The level by which the shard's next log entry is applied.
    pub level: u32,
    /// The totals are estimates. Each replica recounts at its own pace, so apply must not depend on this.
    pub needs_recount: bool,
}

impl Default for ShardExtension {
    fn default() -> Self {
        Self {
            level: level::BASE,
            needs_recount: false,
        }
    }
}

/// A field that differs from its default. Only append variants.
#[derive(Serialize, Deserialize)]
enum Attribute {
    Level(u32),
    NeedsRecount,
}

impl ShardExtension {
    /// Encodes `value`, followed by this extension.
    pub fn encode_after<T: Serialize>(&self, value: &T) -> Bytes {
        if *self == Self::default() {
            return codec::encode(value);
        }
        let mut attributes = vec![Attribute::Level(self.level)];
        attributes.extend(self.needs_recount.then_some(Attribute::NeedsRecount));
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
            }
        }
        Ok((value, extension))
    }
}

impl SnapshotManifest {
    /// Encodes the manifest with the shard's extension.
    pub fn encode(&self) -> Bytes {
        self.clients.extension.encode_after(self)
    }

    /// Decodes a manifest of any level.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut manifest, extension): (Self, _) = ShardExtension::decode_after(bytes)?;
        manifest.clients.extension = extension;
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
            let extension = ShardExtension { level, needs_recount };
            assert_eq!(extension.encode_after(&7u8), bytes);
            assert_eq!(ShardExtension::decode_after(bytes), Ok((7u8, extension)));
        }
    }

    #[test]
    fn unknown_or_truncated_attributes_are_errors() {
        for bytes in [&[7, 1, 99][..], &[7, 1, 0], &[7, 1, 0, 2, 0]] {
            assert!(ShardExtension::decode_after::<u8>(bytes).is_err(), "{bytes:?}");
        }
    }
}
