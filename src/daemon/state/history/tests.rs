use bytes::Bytes;

use super::row::{self, EntryRow, Replaced, Times};
use super::trim::{Limits, Pass};
use crate::knobs;
use crate::rows::State;
use crate::shard::ShardState;
use crate::stored::empty_meta;
use crate::testing::Rows;
use isx_protocol::codec;
use isx_protocol::history::{EntryId, Event, Revision};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::key::{KeyOrder, KeyRange, Position};
use isx_protocol::shard_clock::ShardClock;

fn add(rows: &mut Rows, key: &str, version: u64, bytes: usize) {
    let mut revision = Revision::default();
    revision.document = Some(vec![b' '; bytes].into());
    let row = EntryRow {
        reversal: Default::default(),
        times: Times {
            shard_ms: version,
            wall_ms: 1_000 + version,
        },
        event: Event::default(),
        replaced: Some(Replaced {
            place: 1,
            revision,
            removed: None,
        }),
    };
    let key = row::entry_key(&Position::new("a", key), EntryId::of_version(version));
    rows.put(key, Some(codec::encode(&row)));
}

fn versions(rows: &Rows, key: &str) -> Vec<u64> {
    let all = rows.0.keys().filter_map(row::split);
    let own = all.filter(|(entity, _)| *entity == Position::new("a", key));
    own.filter_map(|(_, id)| Some(id?.version)).collect()
}

/// Returns the time from which the history is complete.
fn trim(rows: &mut Rows, age_ms: u64, entity_bytes: u64) -> u64 {
    let limits = Limits {
        age_ms,
        cut_ms: 0,
        entity_bytes,
        sample_bytes: 0,
    };
    let (mut pass, mut since_ms) = (Pass::new(&KeyRange::all_of("a"), limits, 100), 0);
    while !pass.is_finished() {
        let step = pass.step(&ShardClock::new(100), rows).unwrap();
        let sizes = step
            .rows
            .iter()
            .map(|key| key.len() + rows.0.remove(key).unwrap().len());
        assert_eq!(sizes.sum::<usize>() as u64, step.bytes);
        step.rows.into_iter().for_each(|key| rows.add_tombstone(key));
        since_ms = since_ms.max(step.since_ms);
    }
    since_ms
}

#[test]
fn keys_sort_by_entity_and_then_by_time() {
    let id = |text: &str| text.parse::<EntryId>().unwrap();
    for order in [KeyOrder::Ordered, KeyOrder::Hashed] {
        let entity = order.position("a", "k");
        let ids = ["0.5.0", "1", "1.7.0", "1.7.256", "1.256.0", "256"].map(id);
        let keys = ids.map(|id| row::entry_key(&entity, id));
        let ((start, end), call) = (row::range_of(&entity), row::call_key(&entity, RequestId(u128::MAX)));
        assert!(keys.is_sorted() && start < call && call < keys[0] && keys[5] < end);
        assert_eq!(
            keys.map(|key| row::split(&key).unwrap()),
            ids.map(|id| (entity.clone(), Some(id)))
        );
        assert_eq!(row::split(&call), Some((entity, None)));
    }
    assert!(row::range_of(&Position::new("a", "k")).1 <= row::start(&Position::new("a", "k ")));
    assert_eq!(row::split(&Bytes::from_static(b"a\0k\0\x01")), None);
}

#[test]
fn a_pass_removes_what_is_old_and_the_start_of_what_is_too_large() {
    for setting in [0, knobs::tiny(&["LOOK_ROWS_MAX"])] {
        knobs::set(setting);
        let mut rows = Rows::default();
        for version in 1..=100 {
            for (key, bytes) in [("large", 1_000), ("small", 1), ("z-large", 1_000)] {
                add(&mut rows, key, version, bytes);
            }
        }
        add(&mut rows, "huge", 99, 50_000);
        add(&mut rows, "huge", 100, 50_000);
        assert_eq!(trim(&mut rows, 60, 20_000), 1_041);
        assert_eq!(versions(&rows, "small"), Vec::from_iter(41..=100));
        assert_eq!(versions(&rows, "huge"), [100], "the newest row stays");
        for key in ["large", "z-large"] {
            assert_eq!(versions(&rows, key), Vec::from_iter(87..=100));
        }
    }
}

#[test]
fn a_merge_takes_the_newer_setting_and_the_later_reach() {
    let shard = |setting: Option<(u64, u64)>| {
        let mut shard = ShardState::from_meta(&empty_meta(ShardId(1)));
        (shard.extension.level, shard.history) = (3, 9);
        if let Some((setting, wall_ms)) = setting {
            shard.set_history(setting, 1_000 * setting, wall_ms);
        }
        shard
    };
    let merged = |left, right| {
        let mut left = shard(left);
        left.merge_history(&shard(right), 500);
        left.retained().map(|history| (history.keep_ms, history.since_ms))
    };
    assert_eq!(merged(None, None), None);
    assert_eq!(merged(Some((1, 70)), Some((2, 50))), Some((2_000, 70)));
    assert_eq!(merged(Some((2, 50)), Some((1, 70))), Some((2_000, 70)));
    assert_eq!(
        merged(None, Some((1, 70))),
        Some((1_000, 500)),
        "the left half has recorded nothing"
    );
}
