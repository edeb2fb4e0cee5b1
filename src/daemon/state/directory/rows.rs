//! The directory's rows: a table's letter and an id make a key of shard `s-0`.
use bytes::Bytes;
use serde::Serialize;

use crate::rows::State;
use isx_protocol::codec;
use isx_protocol::key::{Position, RowKind, row_key};

/// Writes a row of a table.
pub(super) fn put<T: Serialize>(state: &mut dyn State, table: u8, id: &[u8], value: &T) {
    put_bytes(state, table, id, codec::encode(value));
}

/// The same for an encoded value.
pub(super) fn put_bytes(state: &mut dyn State, table: u8, id: &[u8], value: Bytes) {
    state.put(row(table, id), Some(value));
}

/// Removes a row of a table.
pub(super) fn remove(state: &mut dyn State, table: u8, id: &[u8]) {
    state.put(row(table, id), None);
}

fn row(table: u8, id: &[u8]) -> Bytes {
    let mut position = vec![0, table];
    // Ids are put in text so that no zero byte appears within a position.
    for byte in id {
        position.extend_from_slice(format!("{byte:02x}").as_bytes());
    }
    row_key(&Position(position.into()), RowKind::Directory, &[])
}
