//! Maps of shards that split and merge, told in any order.
use isx_property::prelude::*;
use isx_property::{check, collection};

use crate::id::{Epoch, ShardId};
use crate::key::{KeyRange, Position};
use crate::shard::ShardDescriptor;
use crate::shard_map::ShardMap;

/// What happens to the shard that holds a key.
#[derive(Debug, Clone)]
enum Step {
    /// It is cut there, if it does not begin there.
    Split(u8),
    /// It absorbs its right neighbour, if it has one.
    Merge(u8),
}

const KEYS: u8 = 12;
const STEPS: usize = 20;

fn at(key: u8) -> Position {
    Position::new("campaign", &format!("{key:02}"))
}

/// The shards at the end, in key order, and each descriptor that there ever was.
fn history(steps: &[Step]) -> (Vec<ShardDescriptor>, Vec<ShardDescriptor>) {
    let first = ShardDescriptor {
        id: ShardId(1),
        range: KeyRange::all_of("campaign"),
        epoch: Epoch(1),
        replicas: Vec::new(),
        sealed: None,
        frozen: None,
        newest_replica: Default::default(),
        absorbed: Vec::new(),
        quarantined: Vec::new(),
    };
    let (mut now, mut ever, mut newest) = (vec![first.clone()], vec![first], 1);
    for step in steps {
        let (Step::Split(key) | Step::Merge(key)) = step;
        let place = now.iter().position(|shard| shard.range.contains(&at(*key)));
        let place = place.expect("each key has a shard");
        match step {
            Step::Split(key) => {
                let Some((left, right)) = now[place].range.split(&at(*key)) else {
                    continue;
                };
                newest += 1;
                let epoch = Epoch(now[place].epoch.0 + 1);
                (now[place].range, now[place].epoch) = (left, epoch);
                let child = ShardDescriptor {
                    id: ShardId(newest),
                    range: right,
                    absorbed: Vec::new(),
                    ..now[place].clone()
                };
                now.insert(place + 1, child);
                ever.extend_from_slice(&now[place..place + 2]);
            }
            Step::Merge(_) if place + 1 < now.len() => {
                let right = now.remove(place + 1);
                let left = &mut now[place];
                left.range.end = right.range.end;
                left.epoch = Epoch(left.epoch.max(right.epoch).0 + 1);
                left.absorbed.push(right.id);
                left.absorbed.extend(right.absorbed);
                ever.push(left.clone());
            }
            Step::Merge(_) => {}
        }
    }
    (now, ever)
}

#[test]
fn a_map_is_right_once_it_was_told_all_in_whatever_order() {
    let step = prop_oneof![(1..KEYS).prop_map(Step::Split), (1..KEYS).prop_map(Step::Merge)];
    // There are at most two descriptors for each step and the first.
    let places = collection::vec(any::<u16>(), 2 * STEPS + 1);
    check((collection::vec(step, 0..STEPS), places), |(steps, places)| {
        let (now, ever) = history(&steps);
        let mut map = ShardMap::default();
        let mut told: Vec<_> = places.iter().zip(&ever).collect();
        told.sort_by_key(|(place, _)| **place);
        for (_, shard) in told {
            map.learn_shard(shard);
            let known: Vec<&ShardDescriptor> = map.shards().collect();
            let apart = known.windows(2).all(|pair| pair[0].range.end <= pair[1].range.start);
            assert!(apart, "shards overlap: {known:?}");
        }
        assert!(
            map.shards().eq(&now),
            "{:?} instead of {now:?}",
            map.shards().collect::<Vec<_>>()
        );
        for key in 0..KEYS {
            let found = map.find(&at(key)).map(|shard| shard.id);
            let holder = now.iter().find(|shard| shard.range.contains(&at(key)));
            assert_eq!(found, holder.map(|shard| shard.id), "{key}");
        }
        let mut other = ShardMap::default();
        for part in map.view().parts() {
            other.learn(&part);
        }
        assert!(other.shards().eq(map.shards()));
    });
}
