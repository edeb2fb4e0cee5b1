//! S6 LEAD: a shard has at most one leader per term. It breaks if a node forgets its vote in a crash (mutant `AckBeforeSync`).
use std::collections::BTreeMap;

use super::{Property, Replica, Violation};
use isx_protocol::id::{NodeId, ReplicaId, ShardId};

/// The leaders of all terms.
#[derive(Debug, Default)]
pub struct Lead {
    leaders: BTreeMap<(ShardId, u64), (NodeId, ReplicaId)>,
}

impl Lead {
    /// The last term in which a shard had a leader, and who that was.
    pub fn newest(&self, shard: ShardId) -> Option<(u64, NodeId)> {
        let mut terms = self.leaders.range((shard, 0)..=(shard, u64::MAX));
        terms.next_back().map(|(&(_, term), &(node, _))| (term, node))
    }

    /// Judges a replica after a step; says whether it has just been found to lead.
    pub fn see(&mut self, node: NodeId, replica: &Replica<'_>) -> Result<bool, Violation> {
        if !replica.is_leader {
            return Ok(false);
        }
        let (shard, term) = (replica.shard.id, replica.term);
        match self.leaders.insert((shard, term), (node, replica.id)) {
            None => Ok(true),
            Some(known) if known == (node, replica.id) => Ok(false),
            Some((other, id)) => Err(Violation::new(
                Property::Lead,
                format!(
                    "{shard} has two leaders in term {term}: {other} ({id}) and {node} ({})",
                    replica.id
                ),
            )),
        }
    }
}
