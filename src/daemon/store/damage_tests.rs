//! Bits go bad in the rows on the disk, between checkpoints and merges: what is read is right or an error, and a new copy of a shard makes it
//! whole again.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use fastrand::Rng;

use super::tests::{CHECK, meta, range_of, row_of, staged};
use super::*;
use isx_state::rows::State;
use isx_state::stored::Install;

const SHARDS: [ShardId; 3] = [ShardId(1), ShardId(2), ShardId(3)];

type Rows = BTreeMap<Bytes, Bytes>;

fn write(rng: &mut Rng, opened: &mut Opened, rows: &mut Rows) {
    for _ in 0..rng.u32(1..60) {
        let key = row_of(SHARDS[rng.usize(0..3)], rng.u64(0..80));
        let value = (rng.u32(0..4) > 0).then(|| Bytes::from(format!("{:x}", rng.u128(..))));
        opened.store.put(key.clone(), value.clone());
        match value {
            Some(value) => rows.insert(key, value),
            None => rows.remove(&key),
        };
    }
    let job = opened.store.checkpoint(SHARDS.map(|shard| meta(shard, 1)).into());
    opened.writer.checkpoint(job).expect("written");
    opened.store.checkpointed();
}

fn merge(opened: &mut Opened, pieces: usize) {
    for _ in 0..pieces {
        match opened.writer.merge().expect("merged") {
            Merged::Nothing | Merged::Waits => return,
            Merged::Piece => {}
            Merged::Synced => opened.store.merged(),
        }
    }
}

/// Reads all rows, one by one and in order. Returns how many can't be read.
fn damaged(store: &Store, rows: &Rows, seed: u64) -> usize {
    let mut damaged = 0;
    for shard in SHARDS {
        for key in (0..80).map(|n| row_of(shard, n)) {
            match store.get(&key) {
                Ok(value) => assert_eq!(value.as_ref(), rows.get(&key), "seed {seed}: {key:?}"),
                Err(_) => damaged += 1,
            }
        }
        let (start, end) = (row_of(shard, 0), row_of(shard, 80));
        let mut seen = Vec::new();
        let scanned = store.scan(&start, &end, &mut |key, value| {
            seen.push((key.clone(), value.clone()));
            ControlFlow::Continue(())
        });
        let mut expected: Vec<_> = rows
            .range(start..end)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if scanned.is_err() {
            expected.truncate(seen.len());
        }
        assert_eq!(seen, expected, "seed {seed}: {shard}");
    }
    damaged
}

#[test]
fn what_is_damaged_is_told_through_merges_until_it_is_replaced() {
    let (mut found, mut kept) = (0, 0);
    for seed in 0..300 {
        let rng = &mut Rng::with_seed(seed);
        let disk = SimDisk::modelled();
        let (mut opened, mut rows) = (disk.open(CHECK).expect("made"), Rows::new());
        for _ in 0..rng.u32(1..8) {
            write(rng, &mut opened, &mut rows);
            merge(&mut opened, rng.usize(0..20));
        }
        for _ in 0..rng.u32(1..4) {
            disk.flip_row(rng.u64(..));
        }
        drop(opened);
        opened = disk.open(CHECK).expect("opened");
        found += damaged(&opened.store, &rows, seed);
        // What is written since can be read, and merges lose neither that nor the damage.
        for _ in 0..rng.u32(0..8) {
            write(rng, &mut opened, &mut rows);
            merge(&mut opened, rng.usize(0..20));
        }
        merge(&mut opened, 1_000);
        kept += damaged(&opened.store, &rows, seed);
        for shard in SHARDS {
            let ranges = range_of(shard).row_ranges_sorted();
            let new: Vec<_> = rows
                .iter()
                .filter(|(key, _)| ranges.iter().any(|(start, end)| start <= *key && *key < end))
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            let mut job = opened.store.install(Install {
                also: Vec::new(),
                meta: meta(shard, 50),
                clear: Vec::new(),
                rows: Some(staged(&opened.store, shard, &new)),
            });
            while opened.writer.install(&mut job).expect("installed").is_none() {}
            opened.store.installed(shard);
        }
        assert_eq!(
            damaged(&opened.store, &rows, seed),
            0,
            "seed {seed}: all copies are new"
        );
        merge(&mut opened, 1_000);
        assert_eq!(damaged(&opened.store, &rows, seed), 0, "seed {seed}: and merged");
    }
    assert!(found > 500 && kept > 100, "{found} damaged rows, {kept} after merges");
}
