//! Where the shards of a stream's service begin. An outdated layout can repeat changes after a resume, and never skips one.
use std::collections::BTreeMap;

use crate::http::{Node, console};
use isx_protocol::change::{Cursor, TokenError};
use isx_protocol::id::ShardId;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::level;

/// Ids up to this length keep the format that needs no layout.
const PLAIN_ID_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Layout(BTreeMap<Position, ShardId>);

impl Layout {
    /// Reads the node's own map, which needs no quorum. A node that is too busy to answer leaves the layout unchanged.
    pub(super) async fn load(&mut self, node: &impl Node, service: &str) {
        let Ok(map) = console::map(node).await else { return };
        let shards = map.shards.into_iter();
        self.0 = shards
            .filter(|shard| shard.range.service() == service)
            .map(|shard| (shard.range.start, shard.id))
            .collect();
    }

    /// Whether a shard begins inside `scope` at a position that this layout lacks.
    pub(super) fn lacks(&self, shard: &KeyRange, scope: &KeyRange) -> bool {
        shard.start > scope.start && !self.0.contains_key(&shard.start)
    }

    /// Cuts a range at the shard boundaries.
    pub(super) fn divide(&self, range: &KeyRange) -> Vec<KeyRange> {
        let inside = self
            .0
            .keys()
            .filter(|&start| range.start < *start && *start < range.end);
        let starts = [&range.start].into_iter().chain(inside.clone()).cloned();
        let ends = inside.chain([&range.end]).cloned();
        starts.zip(ends).map(|(start, end)| KeyRange { start, end }).collect()
    }

    pub(super) fn id(&self, node: &impl Node, cursor: &Cursor) -> String {
        let plain = cursor.token(node.cluster());
        if plain.len() <= PLAIN_ID_MAX || node.required_level() < level::BOUNDED_IDS {
            return plain;
        }
        cursor.bounded_token(node.cluster(), |start| self.0.get(start).copied())
    }

    pub(super) fn cursor(&self, node: &impl Node, id: &str) -> Result<Cursor, TokenError> {
        let starts: BTreeMap<ShardId, &Position> = self.0.iter().map(|(start, &shard)| (shard, start)).collect();
        Cursor::resolve_token(id, node.cluster(), |shard| starts.get(&shard).copied().cloned())
    }
}
