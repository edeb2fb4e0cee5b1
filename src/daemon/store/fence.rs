//! Raises the state file's format before the file holds anything that an older isxd cannot read.
use crate::layout::{Cause, FORMAT_KEY, StoredReplica, Table};
use crate::memory::memtable::Memtable;
use crate::pages::tables::File;
use crate::runs::filter::hash;
use isx_core::levels::fence_row;
use isx_protocol::{codec, level};

/// The feature level that these replicas and rows need.
pub(crate) fn level_of(replicas: &[StoredReplica], rows: Option<&Memtable>) -> u32 {
    let (key, _) = fence_row(level::BASE);
    let fence = rows.and_then(|rows| codec::decode(rows.get(&key, hash(&key))??).ok());
    let levels = replicas.iter().map(|replica| replica.meta.clients.extension.level);
    levels.chain(fence).fold(level::BASE, u32::max)
}

/// Durably gives the file at least the format of this level.
pub(crate) fn raise(file: &File, level: u32) -> Result<(), Cause> {
    let format = level::state_format(level);
    let stored = file
        .view(Table::About)?
        .get(&FORMAT_KEY)?
        .ok_or("the format is missing")?;
    if u32::from_le_bytes(stored[..].try_into()?) < format {
        file.write(true, |tables| {
            tables.put(Table::About, &FORMAT_KEY, &format.to_le_bytes())
        })?;
    }
    Ok(())
}
