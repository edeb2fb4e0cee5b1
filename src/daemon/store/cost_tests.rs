//! What the store reads and writes, in bytes and pieces. It would give the right rows without any of this, so no other test would notice.
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;

use super::tests::{CHECK, meta, row_of};
use super::*;
use isx_state::memory::Memory;
use isx_state::rows::State;

const SHARD: ShardId = ShardId(1);

fn checkpoint(opened: &mut Opened, rows: impl Iterator<Item = (u64, Bytes)>) {
    rows.for_each(|(n, value)| opened.store.put(row_of(SHARD, n), Some(value)));
    let job = opened.store.checkpoint(vec![meta(SHARD, 1)]);
    opened.writer.checkpoint(job).unwrap();
    opened.store.checkpointed();
}

/// What this thread's system calls have read. Unit: bytes.
fn read() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// What this thread's system calls read for each of these rows. Unit: bytes.
fn read_per_row(opened: &Opened, rows: std::ops::Range<u64>) -> u64 {
    let (reader, before) = (opened.store.reader(), read());
    assert!(rows.clone().all(|n| reader.load_from_file(&row_of(SHARD, n))));
    (read() - before) / (rows.end - rows.start)
}

fn refill(opened: &mut Opened) {
    while opened.writer.refill().unwrap() {}
}

#[test]
fn a_get_reads_one_row_while_the_store_grows_and_after_a_start() {
    let dir = tempfile::tempdir().unwrap();
    isx_durable::first_start::write_mark(dir.path(), CHECK.cluster, CHECK.node).unwrap();
    let open = || open_telling(dir.path(), CHECK, Memory::of(Memory::BYTES_MIN), |_, _| {}).unwrap();
    let (mut opened, value) = (open(), Bytes::from(vec![7; 450]));
    // Runs that all reach over the same keys, and overwrite a part of the one before.
    for run in 0..10 {
        let rows = (run * 10_000..(run + 1) * 10_000 + 3_000).map(|n| (n, value.clone()));
        checkpoint(&mut opened, rows.chain([(0, value.clone()), (999_999, value.clone())]));
        refill(&mut opened);
    }
    let noted = read_per_row(&opened, 0..100_000);
    assert!((450..700).contains(&noted), "{noted} bytes");
    drop(opened);
    let mut opened = open();
    // The first get in each block reads all of it, and learns where it lies.
    read_per_row(&opened, 60_000..100_000);
    let searched = read_per_row(&opened, 60_000..100_000);
    assert!((2_000..4_200).contains(&searched), "{searched} bytes");
    assert!(opened.writer.is_refill_earned() && !opened.writer.is_refill_earned());
    (0..1_000).for_each(|_| assert!(opened.store.get(&row_of(SHARD, 0)).unwrap().is_some()));
    assert!(!opened.writer.is_refill_earned(), "the cache has served these");
    refill(&mut opened);
    let refilled = read_per_row(&opened, 0..100_000);
    assert!((450..700).contains(&refilled), "{refilled} bytes");
}

fn scanned(store: &Store, start: &[u8], end: &[u8], backward: bool) -> Vec<Bytes> {
    let mut keys = Vec::new();
    let mut visit = |key: &Bytes, _: Option<&Bytes>| {
        keys.push(key.clone());
        std::ops::ControlFlow::Continue(())
    };
    match backward {
        true => store.scan_backward(start, end, &mut visit).unwrap(),
        false => store.scan_with_removed(start, end, &mut visit).unwrap(),
    }
    keys
}

#[test]
fn neighbouring_scans_read_a_run_without_rows_there_only_once() {
    const RUNS: u64 = 20;
    let dir = tempfile::tempdir().unwrap();
    isx_durable::first_start::write_mark(dir.path(), CHECK.cluster, CHECK.node).unwrap();
    let mut opened = open_telling(dir.path(), CHECK, Memory::of(Memory::BYTES_MIN), |_, _| {}).unwrap();
    let value = Bytes::from(vec![7; 450]);
    checkpoint(&mut opened, (100..999).map(|n| (n, value.clone())));
    for _ in 0..RUNS {
        checkpoint(&mut opened, (100..500).chain(520..999).map(|n| (n, value.clone())));
    }
    let cost = |rows: &[u64], backward| {
        let before = read();
        for &n in rows {
            let (start, end) = (row_of(SHARD, n), row_of(SHARD, n + 1));
            assert_eq!(scanned(&opened.store, &start, &end, backward), [start]);
        }
        read() - before
    };
    let mut rows: Vec<u64> = (500..520).collect();
    // The first read of a block reads all of it, and learns where it lies.
    opened.store.reader().load_range(b"", b"\xff", usize::MAX);
    for backward in [false, true] {
        let bytes = cost(&rows, backward);
        assert!((20 * 450..2 * (RUNS + 20) * 4_000).contains(&bytes), "{bytes} bytes");
        rows.reverse();
    }
}

#[test]
fn a_scan_finds_its_rows_whatever_was_scanned_before() {
    let (mut opened, mut rng) = (SimDisk::modelled().open(CHECK).unwrap(), Rng::with_seed(1));
    // Keys that follow each other directly, and keys that are prefixes of others.
    let mut key = || -> Bytes {
        let tail = (0..rng.usize(..7)).map(|_| rng.u8(..3));
        row_of(SHARD, 1).iter().copied().chain(tail).collect()
    };
    let mut keys = std::collections::BTreeSet::new();
    for rows in [200, 40, 10, 3] {
        for key in (0..rows).map(|_| key()) {
            opened.store.put(key.clone(), Some(Bytes::from(vec![7; 60])));
            keys.insert(key);
        }
        checkpoint(&mut opened, std::iter::empty());
    }
    let all: std::collections::BTreeSet<Bytes> = (0..5_000).map(|_| key()).collect();
    let (all, mut at) = (Vec::from_iter(all), 0);
    for _ in 0..5_000 {
        at = (at + all.len() + rng.usize(..8) - 3) % all.len();
        let (start, end) = (&all[at], &all[(at + rng.usize(..6)).min(all.len() - 1)]);
        let found = scanned(&opened.store, start, end, false);
        assert!(
            found.iter().eq(keys.range::<Bytes, _>(start..end)),
            "{start:?}..{end:?}"
        );
    }
}

#[test]
fn memory_that_notes_leave_holds_rows() {
    const ROWS: u64 = 50_000;
    let value = Bytes::from(vec![7; 2_000]);
    // The rows take 100 MB, and the cache's own share is 60 MB with either setting.
    for (setting, missed) in [(256 << 20, ROWS / 8..ROWS), (512 << 20, 0..ROWS / 50)] {
        let dir = tempfile::tempdir().unwrap();
        isx_durable::first_start::write_mark(dir.path(), CHECK.cluster, CHECK.node).unwrap();
        let mut opened = open_telling(dir.path(), CHECK, Memory::of(setting), |_, _| {}).unwrap();
        for run in 0..10 {
            checkpoint(&mut opened, (run..ROWS).step_by(10).map(|n| (n, value.clone())));
        }
        let reader = opened.store.reader();
        assert!((0..ROWS).all(|n| reader.load(&row_of(SHARD, n))));
        assert!(
            missed.contains(&reader.take_reads().rows),
            "cached rows are not loaded ahead"
        );
        (0..ROWS).for_each(|n| assert_eq!(opened.store.get(&row_of(SHARD, n)).unwrap().as_ref(), Some(&value)));
        let read = reader.take_reads().rows;
        assert!(missed.contains(&read), "{read} rows were read with {setting} bytes");
    }
}

#[test]
fn a_checkpoint_leaves_out_removals_that_hide_nothing() {
    let (mut opened, value) = (SimDisk::modelled().open(CHECK).unwrap(), Bytes::from_static(b"v"));
    checkpoint(&mut opened, (0..1_000).step_by(10).map(|n| (n, value.clone())));
    for n in 0..1_000 {
        opened.store.put(row_of(SHARD, n), Some(value.clone()));
        opened.store.put(row_of(SHARD, n), None);
    }
    checkpoint(&mut opened, std::iter::empty());
    let mut removals = 0;
    let mut count = |_: &Bytes, value: Option<&Bytes>| {
        assert_eq!(value, None);
        removals += 1;
        std::ops::ControlFlow::Continue(())
    };
    opened.store.scan_with_removed(b"", b"\xff", &mut count).unwrap();
    assert!((100..200).contains(&removals), "{removals}");
}

#[test]
fn the_cache_forgets_what_is_taken_back() {
    let mut opened = SimDisk::modelled().open(CHECK).unwrap();
    checkpoint(&mut opened, [(1, "kept".into())].into_iter());
    let (store, rows) = (&mut opened.store, [1, 2].map(|n| row_of(SHARD, n)));
    store.begin();
    rows.iter().for_each(|row| store.put(row.clone(), Some("gone".into())));
    store.undo();
    assert_eq!(rows.map(|row| store.get(&row).unwrap()), [Some("kept".into()), None]);
}

#[test]
fn a_row_that_was_loaded_ahead_is_not_read_again() {
    let disk = SimDisk::modelled();
    checkpoint(&mut disk.open(CHECK).unwrap(), [(1, "one".into())].into_iter());
    disk.crash(0);
    let store = disk.open(CHECK).unwrap().store;
    let (reader, rows) = (store.reader(), [1, 2].map(|n| row_of(SHARD, n)));
    assert_eq!(rows.each_ref().map(|row| reader.load(row)), [true, false]);
    assert_eq!(rows.map(|row| store.get(&row).unwrap()), [Some("one".into()), None]);
    assert_eq!(reader.take_reads().rows, 2);
}

/// One checkpoint each second of a clock that only rests move. Returns the bytes that merges read and write in each second, once the store
/// has its size.
fn moved_under_load(rows_per_second: u64) -> Vec<u32> {
    const ROWS: u64 = 4_000;
    let (mut opened, mut rng) = (SimDisk::modelled().open(CHECK).unwrap(), Rng::with_seed(1));
    let value = Bytes::from(vec![0; 100]);
    checkpoint(&mut opened, (0..ROWS).map(|n| (n, value.clone())));
    let (mut now, mut moved) = (Duration::ZERO, Vec::new());
    for second in 1..=6 * ROWS / rows_per_second {
        checkpoint(
            &mut opened,
            (0..rows_per_second).map(|_| (rng.u64(..ROWS), value.clone())),
        );
        opened
            .writer
            .catch_up(|| panic!("far behind in second {second}"))
            .unwrap();
        let mut bytes = 0;
        while now < Duration::from_secs(second) {
            if opened.writer.merge().unwrap() != Merged::Nothing {
                bytes += opened.writer.piece_moves() as u32;
            }
            now += opened
                .writer
                .merge_rest(Duration::from_millis(10), Some(Duration::from_secs(1)));
        }
        opened.store.merged();
        moved.push(bytes);
    }
    moved.split_off(moved.len() / 2)
}

#[test]
#[ignore = "slow"]
fn merges_follow_a_steady_load_at_a_steady_pace() {
    // Under less load they reach their longest rest, and pause between merges.
    for rows_per_second in [25, 100, 200] {
        let mut moved = moved_under_load(rows_per_second);
        moved.sort_unstable();
        let (low, high) = (moved[moved.len() / 5], moved[moved.len() * 4 / 5]);
        assert!(high <= 2 * low, "{rows_per_second} rows a second: {moved:?}");
    }
}

#[test]
fn a_merge_begins_at_the_pace_of_the_load() {
    let (mut opened, rest) = (SimDisk::modelled().open(CHECK).unwrap(), Duration::from_millis(10));
    checkpoint(&mut opened, (0..100).map(|n| (n, Bytes::from(vec![0; 100]))));
    let rests = |every_ms| opened.writer.merge_rest(rest, Some(Duration::from_millis(every_ms)));
    assert_eq!(rests(0), rest / 4);
    assert!(rest < rests(600) && rests(600) < rests(900));
    assert_eq!(rests(u64::MAX), 16 * rest);
}

#[test]
fn a_backward_scan_reverses_a_forward_scan_in_short_steps() {
    let mut opened = SimDisk::modelled().open(CHECK).unwrap();
    let mut rng = fastrand::Rng::with_seed(1);
    for run in 0..5_u8 {
        checkpoint(&mut opened, [].into_iter());
        for _ in 0..800 {
            let value = (rng.u8(..4) > 0).then(|| Bytes::from(vec![run; 100]));
            opened.store.put(row_of(SHARD, rng.u64(..4_000 >> (run / 4))), value);
        }
    }
    let rows = |start: &[u8], end: &[u8], backward: bool| {
        let mut rows = Vec::new();
        let mut visit = |key: &Bytes, value: Option<&Bytes>| {
            rows.push((key.clone(), value.cloned()));
            std::ops::ControlFlow::Continue(())
        };
        let scan = if backward {
            State::scan_backward
        } else {
            State::scan_with_removed
        };
        scan(&opened.store, start, end, &mut visit).unwrap();
        rows
    };
    for _ in 0..30 {
        let [start, end] = [(); 2].map(|()| row_of(SHARD, rng.u64(..4_000)));
        assert!(
            rows(&start, &end, true)
                .iter()
                .eq(rows(&start, &end, false).iter().rev())
        );
        let step = rows(&opened.store.key_shortly_before(&end).unwrap(), &end, false);
        assert!(step.len() < 200, "{} rows", step.len());
    }
}

#[test]
fn deleted_rows_leave_the_disk_without_another_write_or_a_restart() {
    use std::os::unix::fs::MetadataExt;
    let dir = tempfile::tempdir().unwrap();
    isx_durable::first_start::write_mark(dir.path(), CHECK.cluster, CHECK.node).unwrap();
    let open = || open_telling(dir.path(), CHECK, Memory::USUAL, |_, _| {}).unwrap();
    let (mut opened, value) = (open(), Bytes::from(vec![7; 10_000]));
    let mut keep_every = |step: u64| {
        for n in 0..3_000 {
            opened
                .store
                .put(row_of(SHARD, n), (n % step == 0).then(|| value.clone()));
        }
        let job = opened.store.checkpoint(vec![isx_state::stored::ReplicaMeta {
            bytes: 30_000_000 / step,
            ..meta(SHARD, 1)
        }]);
        opened.writer.checkpoint(job).unwrap();
        opened.store.checkpointed();
        while opened.writer.merge().unwrap() != crate::Merged::Nothing {
            opened.store.merged();
        }
        dir.path().join("state.redb").metadata().unwrap().blocks() * 512
    };
    let sizes = [1, 20, 1, 20].map(&mut keep_every);
    assert!(sizes[1].max(sizes[3]) < sizes[0] / 8, "{sizes:?}");
    drop(opened);
    let opened = open();
    for n in 0..3_000 {
        assert_eq!(
            opened.store.get(&row_of(SHARD, n)).unwrap(),
            (n % 20 == 0).then(|| value.clone())
        );
    }
}
