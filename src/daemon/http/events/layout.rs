//! Where the shards of a stream's service begin. An outdated layout can repeat changes after a resume, and never skips one.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::http::{Node, console};
use isx_protocol::change::{Cursor, TokenError};
use isx_protocol::id::ShardId;
use isx_protocol::key::{KeyRange, Position};

/// Ids up to this length keep the format that needs no layout.
const PLAIN_ID_MAX: usize = 512;
/// Several rounds of the reports that spread a split.
const MAP_LAG_MAX: Duration = Duration::from_secs(2);
const RELOAD_PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Layout {
    starts: BTreeMap<Position, ShardId>,
    /// The shards of recent merges that no longer exist.
    absorbed: BTreeSet<ShardId>,
}

impl Layout {
    /// Reads the node's own map, which needs no quorum. A node that is too busy to answer leaves the layout unchanged.
    pub(super) async fn load(&mut self, node: &impl Node, service: &str) {
        let Ok(map) = console::map(node).await else { return };
        let shards = map.shards.iter().filter(|shard| shard.range.service() == service);
        self.absorbed = shards.clone().flat_map(|shard| shard.absorbed.clone()).collect();
        self.starts = shards.map(|shard| (shard.range.start.clone(), shard.id)).collect();
    }

    /// Whether a shard begins inside `scope` at a position that this layout lacks.
    pub(super) fn lacks(&self, shard: &KeyRange, scope: &KeyRange) -> bool {
        shard.start > scope.start && !self.starts.contains_key(&shard.start)
    }

    /// Cuts a range at the shard boundaries.
    pub(super) fn divide(&self, range: &KeyRange) -> Vec<KeyRange> {
        let inside = self
            .starts
            .keys()
            .filter(|&start| range.start < *start && *start < range.end);
        let starts = [&range.start].into_iter().chain(inside.clone()).cloned();
        let ends = inside.chain([&range.end]).cloned();
        starts.zip(ends).map(|(start, end)| KeyRange { start, end }).collect()
    }

    pub(super) fn id(&self, node: &impl Node, cursor: &Cursor) -> String {
        let plain = cursor.token(node.cluster());
        if plain.len() <= PLAIN_ID_MAX {
            return plain;
        }
        cursor.bounded_token(node.cluster(), |start| self.starts.get(start).copied())
    }

    /// Resolves an id. It may come from a node with a newer map, so an unknown shard gets some time to appear in this node's.
    pub(super) async fn resume(&mut self, node: &impl Node, service: &str, id: &str) -> Result<Cursor, TokenError> {
        let deadline = Instant::now() + MAP_LAG_MAX;
        loop {
            let starts: BTreeMap<ShardId, &Position> = self.starts.iter().map(|(start, &id)| (id, start)).collect();
            let mut is_outdated = false;
            let cursor = Cursor::resolve_token(id, node.cluster(), |shard| {
                is_outdated |= !starts.contains_key(&shard) && !self.absorbed.contains(&shard);
                starts.get(&shard).copied().cloned()
            })?;
            if !is_outdated || Instant::now() >= deadline {
                return Ok(cursor);
            }
            sleep(RELOAD_PAUSE).await;
            self.load(node, service).await;
        }
    }
}
