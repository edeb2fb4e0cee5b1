//! State files of the earlier format, which had a row of the file for each row: they are written anew, as a run, at the first start.
use bytes::Bytes;
use raft::eraftpb::{ConfState, HardState};

use super::OpenError;
use super::layout::{Cause, FORMAT, FORMAT_KEY, Files, StoredReplica, Table};
use super::levels::{Levels, Run};
use super::merge::write_levels;
use super::runs::{RunWriter, Sizes};
use super::tables::{File, Rows};
use isx_core::state::LogSeq;
use isx_protocol::id::ReplicaId;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::ShardDescriptor;

/// Brings a file to this isxd's format. A crash on the way leaves it as it was. `progress` is told of each piece.
pub(super) fn rows(file: &File, files: &Files, sizes: Sizes, progress: &dyn Fn()) -> Result<(), OpenError> {
    let path = &files.state;
    let damaged = |source| OpenError::Damaged {
        path: path.clone(),
        source,
    };
    let format = file.view(Table::About).and_then(|about| about.get(&FORMAT_KEY));
    let failed = |source| OpenError::Upgrade {
        path: path.clone(),
        source,
    };
    match format.map_err(|fault| damaged(fault.into()))?.as_deref() {
        Some(found) if found == FORMAT.to_le_bytes() => return Ok(()),
        // Format 4 differs only in that two merges may be under way.
        Some(found) if found == 3_u32.to_le_bytes() => {
            let marked = file.write(true, |tables| {
                tables.put(Table::About, &FORMAT_KEY, &FORMAT.to_le_bytes())
            });
            return marked.map_err(failed);
        }
        _ => {}
    }
    let views = file.views([Table::Rows, Table::Installs]);
    let [rows, installs] = views.map_err(|fault| damaged(fault.into()))?;
    let mut begun = installs.all().map_err(|fault| damaged(fault.into()))?;
    if begun.next().is_some() {
        return Err(OpenError::Begun { path: path.clone() });
    }
    let rows = rows.all().map_err(|fault| damaged(fault.into()))?;
    convert(file, rows, sizes, progress).map_err(failed)
}

fn convert(file: &File, rows: Rows, sizes: Sizes, progress: &dyn Fn()) -> Result<(), Cause> {
    // First, so that a file whose replicas can't be read stays in its format.
    let replicas = file.view(Table::Replicas)?.all()?.map(|row| {
        let (key, value) = row?;
        Ok((key, with_client_records(&value)?))
    });
    let replicas = replicas.collect::<Result<Vec<_>, Cause>>()?;
    // An earlier attempt may have left some.
    file.write_piece(|tables| {
        for table in [Table::Blocks, Table::Filters] {
            tables.clear(table)?;
        }
        Ok(())
    })?;
    let mut levels = Levels::default();
    let mut run = RunWriter::new(levels.number(), Bytes::new(), false, sizes);
    let mut rows = rows.peekable();
    let mut count = 0_u64;
    while rows.peek().is_some() {
        progress();
        file.write_piece(|tables| {
            let mut bytes = 0;
            while bytes < sizes.synced
                && let Some(row) = rows.next()
            {
                let (key, value) = row?;
                bytes += key.len() + value.len();
                count += 1;
                run.push(&key, Some(&value), tables)?;
            }
            Ok(())
        })?;
    }
    drop(rows);
    file.write(true, |tables| {
        run.end(tables)?;
        levels.add(Run {
            number: run.number(),
            bytes: run.bytes,
            ..Run::default()
        });
        write_levels(&levels, tables)?;
        for (key, replica) in &replicas {
            tables.put(Table::Replicas, key, replica)?;
        }
        tables.drop_table(Table::Rows)?;
        tables.drop_table(Table::Installs)?;
        tables.put(Table::About, &FORMAT_KEY, &FORMAT.to_le_bytes())
    })?;
    tracing::info!(
        rows = count,
        "the state file was written anew, in the format of this isxd"
    );
    Ok(())
}

/// The fields of a stored replica before its client records, behind the byte with its version.
type BeforeClients = (
    u8,
    ReplicaId,
    ShardDescriptor,
    ConfState,
    HardState,
    u64,
    u64,
    LogSeq,
    ShardClock,
);

/// Where a stored replica's client records begin.
fn place_of_clients(replica: &[u8]) -> Result<usize, Cause> {
    let (_, rest) = postcard::take_from_bytes::<BeforeClients>(replica)?;
    Ok(replica.len() - rest.len())
}

/// A stored replica of format 2, with an empty list of client records.
fn with_client_records(old: &[u8]) -> Result<Vec<u8>, Cause> {
    let mut new = old.to_vec();
    new.insert(place_of_clients(old)?, 0);
    StoredReplica::decode(&new)?;
    Ok(new)
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::sync::Arc;

    use super::super::layout::{LEVELS_KEY, number_key};
    use super::super::tests::{CHECK, meta, row_of};
    use super::super::{FileKind, StoreIdentityCheck, open};
    use super::*;
    use isx_core::state::State;
    use isx_protocol::id::ShardId;
    use isx_security::first_start::write_mark;

    #[test]
    fn a_file_of_the_earlier_format_is_written_anew() {
        let dir = tempfile::tempdir().expect("a directory");
        write_mark(dir.path(), CHECK.cluster, CHECK.node).expect("a mark");
        let mut opened = open(dir.path(), CHECK).expect("made");
        let job = opened.store.checkpoint(vec![meta(ShardId(1), 7)]);
        opened.writer.checkpoint(job).expect("written");
        drop(opened);
        let rows: Vec<(Bytes, Bytes)> = (0..900)
            .map(|n| (row_of(ShardId(1), n), vec![n as u8; 200].into()))
            .collect();
        let state = dir.path().join(FileKind::State.name());
        // As the isxd before this one left it, in the middle of an install.
        let file = File::Redb(Arc::new(redb::Database::open(&state).expect("a file").into()));
        let replica = file.view(Table::Replicas).and_then(|view| view.get(&number_key(1)));
        let mut replica = replica.expect("readable").expect("there").to_vec();
        replica.remove(place_of_clients(&replica).expect("a replica"));
        let written = file.write(true, |tables| {
            tables.put(Table::Replicas, &number_key(1), &replica)?;
            for table in [Table::Blocks, Table::Filters] {
                tables.drop_table(table)?;
            }
            tables.create(Table::Rows)?;
            tables.remove(Table::About, &LEVELS_KEY)?;
            tables.put(Table::About, &FORMAT_KEY, &2_u32.to_le_bytes())?;
            tables.put(Table::Installs, &number_key(3), b"half")?;
            rows.iter()
                .try_for_each(|(key, value)| tables.put(Table::Rows, key, value))
        });
        written.expect("written");
        drop(file);
        let check = StoreIdentityCheck { create: None, ..CHECK };
        let refused = open(dir.path(), check).map(drop).expect_err("half installed");
        assert!(matches!(refused, OpenError::Begun { .. }), "{refused}");
        let file = File::Redb(Arc::new(redb::Database::open(&state).expect("a file").into()));
        file.write(true, |tables| tables.remove(Table::Installs, &number_key(3)))
            .expect("as the old one would");
        drop(file);
        for _ in 0..2 {
            let opened = open(dir.path(), check).expect("taken over");
            assert_eq!(opened.recovered.replicas, [meta(ShardId(1), 7)]);
            let mut found = Vec::new();
            let visit = &mut |key: &Bytes, value: &Bytes| {
                found.push((key.clone(), value.clone()));
                ControlFlow::Continue(())
            };
            opened.store.scan(b"", b"\xff", visit).expect("readable");
            assert_eq!(found, rows);
        }
    }
}
