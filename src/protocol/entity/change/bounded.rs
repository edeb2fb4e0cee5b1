//! Tokens that fit an HTTP header, for any number of shards.
//!
//! A shard keeps its first key for life, so its id stands for that key. If a boundary does not fit, or its shard no longer exists, the
//! ranges on both sides are joined at the lower place. The reader may then get changes again, and misses none.
use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::{Cursor, Token, cluster_mark, encode_token};
use crate::codec::{self, CodecError};
use crate::id::{ClusterId, ShardId};
use crate::key::{KeyRange, Position};

pub(super) const FORMAT: u8 = 2;
const CHARACTERS_MAX: usize = 4_000;
/// No more boundaries fit, even at two bytes each.
const STEPS_MAX: usize = CHARACTERS_MAX * 5 / 8 / 2;
/// The place of a range that is read "from now on", which is after every known place.
const UNREAD: u64 = u64::MAX;

#[derive(Serialize, Deserialize)]
struct BoundedToken {
    cluster: u32,
    scope: KeyRange,
    prefix: String,
    first: u64,
    /// The shard id and the place of each boundary, as differences to the previous ones. A shard difference of 0 takes the next key.
    steps: Vec<(i64, i64)>,
    /// Boundaries inside shards.
    keys: Vec<Position>,
}

impl Cursor {
    /// A token of at most 4,000 characters, if the scope's keys are valid. `shard_at` returns the shard that begins at a position.
    pub fn bounded_token(&self, cluster: ClusterId, shard_at: impl Fn(&Position) -> Option<ShardId>) -> String {
        let place = |index: usize| self.pieces[index].1.unwrap_or(UNREAD);
        // Boundaries between close places go first, because that repeats the fewest changes.
        let mut kept: Vec<usize> = (1..self.pieces.len()).collect();
        kept.sort_by_key(|&index| Reverse(place(index).abs_diff(place(index - 1))));
        kept.truncate(STEPS_MAX);
        loop {
            let mut boundaries = vec![None; self.pieces.len()];
            for &index in &kept {
                boundaries[index] = Some(&self.pieces[index].0);
            }
            let (first, pieces) = join(UNREAD, boundaries.into_iter().zip((0..).map(place)));
            let mut token = BoundedToken {
                cluster: cluster_mark(cluster),
                scope: self.scope.clone(),
                prefix: self.prefix.clone(),
                first,
                steps: Vec::new(),
                keys: Vec::new(),
            };
            let (mut last_shard, mut last_place) = (0, first);
            for (start, place) in pieces {
                let shard = shard_at(start).map_or(last_shard, |shard| shard.0);
                if shard == last_shard {
                    token.keys.push(start.clone());
                }
                token.steps.push((
                    shard.wrapping_sub(last_shard) as i64,
                    place.wrapping_sub(last_place) as i64,
                ));
                (last_shard, last_place) = (shard, place);
            }
            let text = encode_token(FORMAT, &token);
            if text.len() <= CHARACTERS_MAX || kept.is_empty() {
                return text;
            }
            kept.truncate(kept.len() * 7 / 8);
        }
    }
}

/// Also returns the highest place, which joining may lose.
pub(super) fn decode(
    content: &[u8],
    mut start_of: impl FnMut(ShardId) -> Option<Position>,
) -> Result<(Token, u64), CodecError> {
    let token: BoundedToken = codec::decode(content)?;
    let read = |place| (place != UNREAD).then_some(place);
    let (mut shard, mut place, mut keys) = (0u64, token.first, token.keys.into_iter());
    let mut highest = read(token.first);
    let pieces = token.steps.into_iter().map(|(shard_step, place_step)| {
        shard = shard.wrapping_add_signed(shard_step);
        place = place.wrapping_add_signed(place_step);
        highest = highest.max(read(place));
        let start = if shard_step == 0 {
            keys.next()
        } else {
            start_of(ShardId(shard))
        };
        (start, place)
    });
    let (first, pieces) = join(token.first, pieces);
    let token = Token {
        cluster: token.cluster,
        scope: token.scope,
        first: read(first),
        pieces: pieces.into_iter().map(|(start, place)| (start, read(place))).collect(),
        prefix: token.prefix,
    };
    Ok((token, highest.unwrap_or(0)))
}

/// Joins each range that has no boundary with the previous one. Returns the first range's place, and the other ranges.
fn join<B>(mut first: u64, pieces: impl Iterator<Item = (Option<B>, u64)>) -> (u64, Vec<(B, u64)>) {
    let mut joined: Vec<(B, u64)> = Vec::new();
    for (boundary, place) in pieces {
        match boundary {
            Some(boundary) => joined.push((boundary, place)),
            None => {
                let previous = joined.last_mut().map_or(&mut first, |(_, place)| place);
                *previous = place.min(*previous);
            }
        }
    }
    (first, joined)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_property::collection::vec;

    const CLUSTER: ClusterId = ClusterId(7);

    fn start(shard: u64) -> Position {
        Position::new("a", &format!("{shard:0150}"))
    }

    fn shard_at(position: &Position) -> Option<ShardId> {
        position.parts().1?.parse().ok().map(ShardId)
    }

    fn cursor(places: impl IntoIterator<Item = u64>) -> Cursor {
        let mut cursor = Cursor::new(KeyRange::all_of("a"), None);
        cursor.pieces.extend((1..).map(start).zip(places.into_iter().map(Some)));
        cursor
    }

    #[test]
    fn five_hundred_shards_with_long_boundaries_resume_exactly() {
        let cursor = cursor((0..500).map(|shard| shard % 2 * 1_000_000));
        let token = cursor.bounded_token(CLUSTER, |at| shard_at(at).filter(|shard| shard.0 != 9));
        let resumed = Cursor::resolve_token(&token, CLUSTER, |shard| Some(start(shard.0))).expect("a token");
        assert_eq!(resumed.pieces, cursor.pieces);
    }

    #[test]
    fn a_token_is_bounded_and_never_skips_a_change() {
        isx_property::check(
            (vec(0..1u64 << 40, 0..2_000), 1..50u64, 1..50u64),
            |(places, unnamed, merged)| {
                let cursor = cursor(places);
                let token = cursor.bounded_token(CLUSTER, |at| shard_at(at).filter(|shard| shard.0 % unnamed > 0));
                assert!(token.len() <= CHARACTERS_MAX);
                let start_of = |shard: ShardId| (!shard.0.is_multiple_of(merged)).then(|| start(shard.0));
                let resumed = Cursor::resolve_token(&token, CLUSTER, start_of).expect("a token");
                for (start, place) in cursor.pieces {
                    let end = start.successor();
                    let after = resumed.since(&KeyRange { start, end })[0].after;
                    assert!(after.unwrap_or(UNREAD) <= place.unwrap_or(UNREAD));
                }
            },
        );
    }
}
