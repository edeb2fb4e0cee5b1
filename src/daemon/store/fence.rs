//! Raises the state file's format before the file holds anything that an older isxd cannot read.
use crate::layout::{Cause, FORMAT_KEY, StoredReplica, Table};
use crate::memory::memtable::Memtable;
use crate::pages::tables::File;
use crate::runs::filter::hash;
use isx_protocol::{codec, level};
use isx_state::local::fence_row;

/// The feature level that these replicas and rows need.
pub(crate) fn level_of(replicas: &[StoredReplica], rows: Option<&Memtable>) -> u32 {
    let (key, _) = fence_row(level::BASE);
    let fence = rows.and_then(|rows| codec::decode(rows.get(&key, hash(&key))??).ok());
    let levels = replicas.iter().map(|replica| replica.meta.extension.level);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{CHECK, meta};
    use crate::{FileKind, open};
    use isx_protocol::id::ShardId;
    use isx_state::rows::State;

    #[test]
    fn the_format_rises_with_a_fence_or_a_replica_and_never_falls() {
        for (fence, shard, format) in [(None, 1, 7u32), (Some(3), 3, 7), (Some(4), 3, 8), (None, 4, 8)] {
            let dir = tempfile::tempdir().unwrap();
            isx_durable::first_start::write_mark(dir.path(), CHECK.cluster, CHECK.node).unwrap();
            let mut opened = open(dir.path(), CHECK).unwrap();
            if let Some((key, value)) = fence.map(fence_row) {
                opened.store.put(key, Some(value));
            }
            let mut metas = [meta(ShardId(1), 1), meta(ShardId(2), 1)];
            metas[0].extension.level = shard;
            for meta in metas.clone() {
                opened.writer.checkpoint(opened.store.checkpoint(vec![meta])).unwrap();
                opened.store.checkpointed();
            }
            drop(opened);
            assert_eq!(open(dir.path(), CHECK).unwrap().recovered.replicas, metas);
            let database = redb::Database::open(dir.path().join(FileKind::State.name())).unwrap();
            let file = File::Redb(std::sync::Arc::new(database.into()));
            let stored = file.view(Table::About).unwrap().get(&FORMAT_KEY).unwrap();
            assert_eq!(stored.unwrap()[..], format.to_le_bytes());
        }
    }
}
