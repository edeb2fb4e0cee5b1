//! Logs of the earlier format, `log.redb`: they are written anew as `log.wal` at the first start, and removed when that is on the disk.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::layout::{Cause, ReadFault, Table};
use super::open::{StoreIdentityCheck, owner};
use super::paths::{create_log, exists, fresh, open_file, remove_leftover, sync_dir, told};
use super::segments::{Record, Segments};
use super::tables::{File, Rows};
use super::{FileKind, OpenError};
use isx_core::memory::Memory;
use isx_core::state::{LogBatch, LogSeq};
use isx_protocol::codec;
use isx_protocol::id::ShardId;

/// Makes `log` out of the log of the earlier format, where there is one. A crash on the way leaves that one as it was.
/// One that is not `expected` is refused, and stays as well.
pub(super) fn log(
    dir: &Path,
    log: &Path,
    expected: Option<StoreIdentityCheck>,
    progress: impl Fn(&'static str, f64) + 'static,
) -> Result<(), OpenError> {
    let old = dir.join(OLD_LOG);
    if !exists(&old)? {
        return Ok(());
    }
    if !exists(log)? {
        let file = open_file(&old, OLD_LOG, Memory::USUAL, progress)?;
        let identity = owner(&file, FileKind::Log, &old)?;
        if let Some(expected) = expected
            && (identity.cluster, identity.node) != (expected.cluster, expected.node)
        {
            return Err(OpenError::Foreign {
                path: old,
                found: identity,
                cluster: expected.cluster,
                node: expected.node,
            });
        }
        let damaged = |source| OpenError::Damaged {
            path: old.clone(),
            source,
        };
        let (floors, writes) = read(&file).map_err(damaged)?;
        let floors: Vec<(ShardId, LogSeq)> = floors.into_iter().collect();
        remove_leftover(&fresh(log))?;
        create_log(&fresh(log), |file| {
            let mut new = Segments::create(Box::new(file), identity)?;
            for batches in writes.chunks(WRITES_AT_ONCE) {
                let record = Record::Writes {
                    last: batches.last().expect("chunks hold something").0,
                    gone: Vec::new(),
                    floors: floors.clone(),
                    batches,
                };
                new.append(&record, || floors.clone())?;
            }
            Ok(new)
        })?;
        fs::rename(fresh(log), log).map_err(told("give its name to", log))?;
        sync_dir(dir)?;
        tracing::info!(
            writes = writes.len(),
            "the log was written anew, in the format of this isxd"
        );
    }
    remove_leftover(&old)?;
    sync_dir(dir)
}

type Writes = Vec<(LogSeq, LogBatch)>;

fn read(file: &File) -> Result<(BTreeMap<ShardId, LogSeq>, Writes), Cause> {
    let all = |table| -> Result<Rows, ReadFault> { file.view(table)?.all() };
    let mut floors = BTreeMap::new();
    for row in all(Table::Floors)? {
        let (key, value) = row?;
        let floor = u64::from_le_bytes(value[..].try_into()?);
        floors.insert(ShardId(u64::from_be_bytes(key[..].try_into()?)), LogSeq(floor));
    }
    let (mut writes, mut found, mut told) = (Vec::new(), 0, 0);
    for row in all(Table::Log)? {
        let (_, value) = row?;
        let Some((&ROW_VERSION, content)) = value.split_first() else {
            return Err("a row of it has an unknown version".into());
        };
        let row: LogRow = codec::decode(content)?;
        (found, told) = (found + 1, row.rows);
        writes.extend(row.batches);
    }
    // The newest row says how many there are: a damaged tree may skip some.
    if found != told {
        return Err(format!("its last row says that there are {told} rows; {found} were found").into());
    }
    Ok((floors, writes))
}

/// A group commit, behind the version byte.
#[derive(Serialize, Deserialize)]
pub(super) struct LogRow {
    /// Rows in the file, this one included.
    pub(super) rows: u64,
    pub(super) batches: Writes,
}

/// First byte of a row.
pub(super) const ROW_VERSION: u8 = 1;
pub(super) const OLD_LOG: &str = "log.redb";
/// Log writes in one record: a sync for each would take long. Unit: log writes.
const WRITES_AT_ONCE: usize = 256;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::layout::number_key;
    use super::super::open;
    use super::super::open::format;
    use super::super::tests::{CHECK, batch, entries, write};
    use super::*;
    use isx_security::first_start::write_mark;

    /// A log as the isxd before this one left it: one write of shard 1 counts no more, by its floor.
    #[test]
    fn a_log_of_the_earlier_format_is_taken_over() {
        let dir = tempfile::tempdir().expect("a directory");
        write_mark(dir.path(), CHECK.cluster, CHECK.node).expect("a mark");
        drop(open(dir.path(), CHECK).expect("made"));
        let log = dir.path().join(FileKind::Log.name());
        fs::remove_file(&log).expect("the new one");
        let old = dir.path().join(OLD_LOG);
        let database = redb::Database::create(&old).expect("made");
        let file = File::Redb(Arc::new(database.into()));
        format(&file, FileKind::Log, &CHECK.identity(42)).expect("formatted");
        let rows = [
            (1, write(1, [(1, 1), (1, 2)])),
            (3, write(2, [(1, 1)])),
            (4, write(1, [(2, 1)])),
        ];
        let written = file.write(false, |tables| {
            for (number, (seq, write)) in (1..).zip(&rows) {
                let mut value = vec![ROW_VERSION];
                let batches = vec![(LogSeq(*seq), batch([write.clone()]))];
                value.extend(postcard::to_stdvec(&LogRow { rows: number, batches })?);
                tables.put(Table::Log, &number_key(*seq), &value)?;
            }
            tables.put(Table::Floors, &number_key(1), &2u64.to_le_bytes())
        });
        written.expect("written");
        drop(file);

        let check = StoreIdentityCheck { create: None, ..CHECK };
        let other = StoreIdentityCheck {
            node: isx_protocol::id::NodeId(9),
            ..check
        };
        let refused = open(dir.path(), other).map(drop).expect_err("another node's");
        assert!(matches!(refused, OpenError::Foreign { .. }), "{refused}");
        assert!(old.exists() && !log.exists(), "a refusal changes nothing");
        for _ in 0..2 {
            let opened = open(dir.path(), check).expect("taken over");
            assert_eq!(entries(&opened.recovered), [(2, 1, 1), (1, 1, 2)]);
            assert_eq!(opened.recovered.last_seq, LogSeq(4));
            assert!(log.exists() && !old.exists());
        }
        // A crash before the old one was removed.
        fs::write(&old, "whatever").expect("written");
        drop(open(dir.path(), check).expect("opened"));
        assert!(!old.exists());
    }
}
