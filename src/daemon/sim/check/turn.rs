//! L6 TURN: a node applies a bounded part of its logs in one round, so that it answers its peers in between, also right after a start. It
//! breaks if a turn has no end (mutant `TurnsNeverEnd`). A merge of shards is exempt: the right shard must reach its seal first.
use std::collections::BTreeMap;

use super::{Property, Violation};
use isx_core::effect::{Effect, Effects};
use isx_core::event::Event;
use isx_core::node::Node;
use isx_protocol::id::{NodeId, ShardId};
use isx_state::stored::LogBatch;

/// The sizes of all log entries, and where a node's replicas stood before its turn.
#[derive(Debug, Default)]
pub struct Turns {
    /// By shard, index and term. Unit: bytes.
    sizes: BTreeMap<(ShardId, u64, u64), usize>,
    before: Vec<(ShardId, u64)>,
}

impl Turns {
    /// Notes the entries of a log write.
    pub fn written(&mut self, batch: &LogBatch) {
        for write in &batch.shards {
            let sizes = write
                .entries
                .iter()
                .map(|entry| ((write.shard, entry.index, entry.term), entry.data.len()));
            self.sizes.extend(sizes);
        }
    }

    /// A node is about to settle.
    pub fn begins(&mut self, node: &Node) {
        self.before.clear();
        self.before
            .extend(node.replicas().map(|replica| (replica.shard.id, replica.applied())));
    }

    /// Judges what it has applied since. The batch that crosses `bound` has half as many bytes, or one entry.
    pub fn judge(&self, id: NodeId, node: &Node, effects: &Effects, bound: usize) -> Result<(), Violation> {
        let (mut entries, mut bytes, mut largest) = (0, 0, 0);
        for replica in node.replicas() {
            let shard = replica.shard.id;
            let Ok(at) = self.before.binary_search_by_key(&shard, |&(shard, _)| shard) else {
                continue;
            };
            for index in (self.before[at].1 + 1).max(replica.log().first())..=replica.applied() {
                let term = replica.log().term_at(index).unwrap_or(0);
                let size = self.sizes.get(&(shard, index, term)).copied().unwrap_or(0);
                (entries, bytes, largest) = (entries + 1, bytes + size, largest.max(size));
            }
        }
        let is_merge = |effect: &Effect| matches!(effect, Effect::Event(Event::Merged { .. }));
        if bytes <= bound + largest.max(bound / 2) || effects.iter().any(is_merge) {
            return Ok(());
        }
        let text = format!("{id} applies {entries} entries with {bytes} bytes in one turn; the bound is {bound}");
        Err(Violation::new(Property::Turn, text))
    }
}
