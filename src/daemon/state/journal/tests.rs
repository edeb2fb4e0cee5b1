//! What splits, merges, trims and the limit do to a journal.
use bytes::Bytes;

use super::{BYTES_MAX, JournalCommand, read};
use crate::shard::ShardState;
use crate::stored::empty_meta;
use crate::testing::Rows;
use isx_protocol::codec;
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::journal::{Cursor, Gap, Page, Read, Stamp};
use isx_protocol::key::{KeyRange, Position};

fn stamp(journal: u64, round: u64) -> Stamp {
    Stamp {
        journal,
        round,
        wall_ms: 0,
    }
}

fn shard(history: u64) -> ShardState {
    let mut meta = empty_meta(ShardId(1));
    (meta.shard.range, meta.shard.epoch, meta.history) = (KeyRange::all_of("s"), Epoch(1), history);
    ShardState::from_meta(&meta)
}

fn split(left: &mut ShardState) -> ShardState {
    let halves = left.shard.range.split(&Position::new("s", "m")).unwrap();
    left.split(halves, ShardId(2))
}

fn write(shard: &mut ShardState, round: u64, rows: &mut Rows) {
    shard.take_stamp(stamp(1, round));
    shard.append_to_journal(vec![codec::encode(&shard.stamp())], rows);
}

fn request(cursors: &[(&str, u64)]) -> Read {
    let cursor = |&(key, number): &(&str, u64)| Cursor {
        start: Position::new("s", key),
        uploaded: number,
        read: number,
    };
    Read {
        journal: 1,
        round: 8,
        wall_ms: 0,
        uploaded: 5,
        cursors: cursors.iter().map(cursor).collect(),
        others: Vec::new(),
        wants_rows: true,
    }
}

fn page(shard: &ShardState, read: &Read, rows: &Rows) -> Page {
    read::page(shard, read, &mut 0, rows).unwrap()
}

fn numbers(page: &Page) -> Vec<(&str, u64, usize)> {
    let runs = page.runs.iter();
    Vec::from_iter(runs.map(|run| (run.start.parts().1.unwrap(), run.first, run.rows.len())))
}

#[test]
fn numbers_and_stamps_grow_along_each_key() {
    let (mut left, mut rows) = (shard(0), Rows::default());
    write(&mut left, 1, &mut rows);
    let mut right = split(&mut left);
    assert!(read::is_idle(&right, &request(&[])));
    for round in [7, 2] {
        write(&mut right, round, &mut rows);
    }
    left.merge(&right);
    write(&mut left, 1, &mut rows);
    assert_eq!(left.stamp(), stamp(1, 7));
    assert_eq!(
        numbers(&page(&left, &request(&[]), &rows)),
        [("", 0, 1), ("m", 1, 2), ("", 3, 1)]
    );
    let right = split(&mut left);
    assert_eq!(numbers(&page(&right, &request(&[("m", 2)]), &rows)), [("m", 2, 1)]);
}

#[test]
fn a_trim_removes_only_uploaded_rows_and_is_noticed_by_a_collector_without_them() {
    let (mut shard, mut rows) = (shard(0), Rows::default());
    (1..=3).for_each(|round| write(&mut shard, round, &mut rows));
    let mut read = request(&[("", 2)]);
    read.cursors[0].read = 3;
    assert_eq!(shard.change_journal(&read::trim(&shard, &read).unwrap(), &mut rows), 1);
    assert_eq!(rows.0.len(), 1);
    let peek = Read {
        wants_rows: false,
        ..request(&[])
    };
    assert_eq!(page(&shard, &peek, &rows).unread, Some(stamp(1, 3)));
    let behind = Read { uploaded: 4, ..peek };
    assert_eq!(page(&shard, &behind, &rows).gap, Some(Gap::Trimmed));
}

#[test]
fn a_shard_that_changed_before_it_recorded_is_a_gap_also_after_a_merge() {
    let (mut left, mut rows) = (shard(9), Rows::default());
    let mut right = split(&mut left);
    assert_eq!(page(&left, &request(&[]), &rows).gap, Some(Gap::LateStart));
    left.take_stamp(stamp(1, 0));
    left.change_journal(&JournalCommand::Start { journal: 1 }, &mut rows);
    assert!(read::is_idle(&left, &request(&[])));
    write(&mut right, 1, &mut rows);
    left.merge(&right);
    assert_eq!(page(&left, &request(&[]), &rows).gap, Some(Gap::LateStart));
}

#[test]
fn a_journal_without_a_collector_ends_at_its_limit_and_is_removed() {
    let (mut shard, mut rows) = (shard(0), Rows::default());
    shard.take_stamp(stamp(1, 1));
    let value = Bytes::from(vec![0; 1 << 20]);
    while shard.is_recording() {
        assert!(shard.journal_bytes() <= BYTES_MAX);
        shard.append_to_journal(vec![value.clone()], &mut rows);
    }
    assert_eq!(page(&shard, &request(&[]), &rows).gap, Some(Gap::Ended));
    (0..4).for_each(|_| shard.clean_journal(&mut rows));
    assert_eq!((rows.0.len(), shard.journal_bytes()), (0, 0));
    shard.take_stamp(stamp(2, 0));
    assert!(shard.is_recording());
}
