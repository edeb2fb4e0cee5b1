//! The value of a journal row: a [`Header`], and then the writes of one entry. Backups store these bytes.
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::rows::{RowVisitor, State, StateError};
use crate::shard::ShardState;
use crate::slice::Slice;
use isx_protocol::extension::is_side_row;
use isx_protocol::journal::Stamp;
use isx_protocol::key::KeyRange;
use isx_protocol::reclaim::Floors;
use isx_protocol::shard_clock::ShardClock;

/// A larger entry is divided into several rows with one stamp. Only a single write can exceed this.
const ROW_BYTES: usize = 256 << 10;

/// The shard after the entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub stamp: Stamp,
    pub range: KeyRange,
    pub clock: ShardClock,
    pub floors: Floors,
}

/// A row's key, and its new value or `None` if it was removed.
pub type Write = (Bytes, Option<Bytes>);

pub fn stamp_of(value: &[u8]) -> Option<Stamp> {
    postcard::take_from_bytes(value).ok().map(|(stamp, _)| stamp)
}

pub fn decode(value: &[u8]) -> Option<(Header, Vec<Write>)> {
    let (header, mut rest) = postcard::take_from_bytes(value).ok()?;
    let mut writes = Vec::new();
    while !rest.is_empty() {
        let write;
        (write, rest) = postcard::take_from_bytes(rest).ok()?;
        writes.push(write);
    }
    Some((header, writes))
}

/// Rows that keep a copy of each write.
pub(crate) struct Recorder<'a> {
    rows: &'a mut dyn State,
    /// The encoded writes of each journal row.
    parts: Vec<Vec<u8>>,
}

impl<'a> Recorder<'a> {
    pub(crate) fn over(rows: &'a mut dyn State) -> Self {
        Self {
            rows,
            parts: Vec::new(),
        }
    }

    /// The journal rows of the entry. One that wrote nothing gets a row only if it `has_changed` the header.
    pub(crate) fn finish(mut self, shard: &ShardState, has_changed: bool) -> Vec<Bytes> {
        if self.parts.is_empty() && !has_changed {
            return Vec::new();
        }
        self.parts.resize(self.parts.len().max(1), Vec::new());
        let header = isx_protocol::codec::encode(&(shard.stamp(), &shard.shard.range, &shard.clock, shard.floors()));
        let row = |writes: &Vec<u8>| [&header[..], writes].concat().into();
        self.parts.iter().map(row).collect()
    }
}

impl State for Recorder<'_> {
    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        if !is_side_row(&key) {
            let length = key.len() + value.as_ref().map_or(0, Bytes::len);
            let part = self.parts.pop_if(|part| part.len() + length <= ROW_BYTES);
            let part = part.unwrap_or_else(|| Vec::with_capacity(2 * length));
            let extended = postcard::to_extend(&(&key, &value), part);
            self.parts.push(extended.expect("a vector takes any bytes"));
        }
        self.rows.put(key, value);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.rows.scan(start, end, visit)
    }

    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.rows.scan_with_removed(start, end, visit)
    }

    fn key_shortly_before(&self, end: &[u8]) -> Option<Bytes> {
        self.rows.key_shortly_before(end)
    }

    fn begin(&mut self) {
        self.rows.begin();
    }

    fn made(&self) -> usize {
        self.rows.made()
    }

    fn commit(&mut self) {
        self.rows.commit();
    }

    fn undo(&mut self) {
        self.parts.clear();
        self.rows.undo();
    }

    fn keep(&mut self, slice: Slice) {
        self.rows.keep(slice);
    }
}
