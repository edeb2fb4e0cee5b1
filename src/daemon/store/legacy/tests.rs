//! States that a kill rarely leaves, written by hand in the old format. `tests/compat/data` has stores of the real release.
use std::ops::ControlFlow;

use bytes::Bytes;
use raft::eraftpb::Entry;
use serde::Serialize;
use tempfile::TempDir;

use super::*;
use crate::tests::CHECK;
use isx_protocol::codec;
use isx_protocol::id::{ReplicaId, ShardId};
use isx_protocol::key::{Position, RowKind, row_key};
use isx_state::rows::State;
use isx_state::stored::{LogBatch, LogSeq, ShardWrite, StagedCopy};

const TABLES: [&str; 6] = ["about", "replicas", "rows", "log", "floors", "installs"];

fn put(file: &Path, table: &str, key: &[u8], value: impl Serialize) {
    let (database, value) = (redb::Database::create(file).unwrap(), codec::encode(&value));
    let transaction = database.begin_write().unwrap();
    for (name, number) in TABLES.into_iter().zip(0..) {
        let mut rows = transaction
            .open_table(redb::TableDefinition::<&[u8], &[u8]>::new(name))
            .unwrap();
        if name == table {
            let checksum = crc32c::crc32c(&[&[number, key.len() as u8, 0, 0, 0], key, &value].concat());
            rows.insert(key, &*[&checksum.to_le_bytes(), &value[..]].concat())
                .unwrap();
        }
    }
    transaction.commit().unwrap();
}

fn empty_store() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, kind) in [(OLD_LOG, FileKind::Log), (OLD_STATE, FileKind::State)] {
        put(&dir.path().join(name), "about", b"format", 2u32.to_le_bytes());
        put(&dir.path().join(name), "about", b"owner", (kind, CHECK.identity(9)));
    }
    dir
}

#[test]
fn entries_up_to_a_floor_stay_obsolete() {
    let dir = empty_store();
    let log = dir.path().join(OLD_LOG);
    let write = |seq: u64| {
        let entries = vec![Entry {
            index: seq,
            term: 1,
            ..Entry::default()
        }];
        let shards = vec![ShardWrite {
            shard: ShardId(1),
            hard_state: None,
            entries,
            complete: false,
        }];
        vec![(LogSeq(seq), LogBatch { shards })]
    };
    for (rows, seq) in [(1u64, 10u64), (2, 50_000)] {
        put(&log, "log", &seq.to_be_bytes(), (1u8, rows, write(seq)));
    }
    put(&log, "floors", &1u64.to_be_bytes(), 10u64.to_le_bytes());
    assert_eq!(crate::open(dir.path(), CHECK).unwrap().recovered.log, write(50_000));
}

#[test]
fn a_pending_install_is_completed() {
    let dir = empty_store();
    let (state, staging) = (dir.path().join(OLD_STATE), dir.path().join(STAGING));
    let key = |name| row_key(&Position::new("item", name), RowKind::Relation, &[]);
    for name in ["a", "c", "z"] {
        put(&state, "rows", &key(name), *b"old");
    }
    let (shard, replica, hash, ranges) = (ShardId(1), ReplicaId(2), [7u8; 16], vec![(key("b"), key("y"))]);
    let chunk = codec::encode(&(&ranges[0], hash, vec![(key("d"), Bytes::from("new"))]));
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[1, 2, 0].map(u64::to_le_bytes).concat()), &chunk);
    let record = [&(chunk.len() as u32).to_le_bytes(), &checksum.to_le_bytes(), &chunk[..]].concat();
    let digest = *ring::digest::digest(&ring::digest::SHA256, &hash)
        .as_ref()
        .first_chunk()
        .unwrap();
    let staged = StagedCopy {
        shard,
        replica,
        chunks: 1,
        rows: 1,
        bytes: record.len() as u64,
        digest,
    };
    put(
        &state,
        "installs",
        &1u64.to_be_bytes(),
        (&ranges, Some((staged, &ranges, key("b")))),
    );

    let file = staging.join(format!("{shard}.{replica}"));
    fs::create_dir(&staging).unwrap();
    fs::write(&file, &record[..20]).unwrap();
    assert!(matches!(crate::open(dir.path(), CHECK), Err(OpenError::Damaged { path, .. }) if path == file));
    assert_eq!(fs::read(&file).unwrap(), record[..20]);

    fs::write(&file, &record).unwrap();
    let (store, mut rows) = (crate::open(dir.path(), CHECK).unwrap().store, Vec::new());
    let scanned = store.scan(b"item", b"j", &mut |key, value| {
        rows.push((key.clone(), value.clone()));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!(
        rows,
        [("a", "old"), ("d", "new"), ("z", "old")].map(|(name, value)| (key(name), value.into()))
    );
    assert!(!staging.exists(), "staged rows have the old format");
}

#[test]
fn free_space_is_checked_before_writing() {
    let dir = tempfile::tempdir().unwrap();
    assert!(check_space(dir.path(), 1).is_ok());
    assert!(is_disk_full(&check_space(dir.path(), u64::MAX).unwrap_err()));
}
