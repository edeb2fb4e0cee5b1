//! S8 SAME: replicas of a shard at one applied index hold the same rows. It breaks if applying an entry depends on the machine, or if a
//! replica applies an entry twice (mutant `ApplyTwice`).
use std::collections::BTreeMap;

use super::{Property, Violation};
use isx_protocol::id::{NodeId, ShardId};

/// What rows came to, by shard and index.
#[derive(Debug, Default)]
pub struct Same {
    hashes: BTreeMap<(ShardId, u64), (u64, NodeId)>,
}

impl Same {
    /// Judges a replica's rows; names a node that held others at the same applied index.
    pub fn see(&mut self, node: NodeId, shard: ShardId, applied: u64, hash: u64) -> Result<(), (NodeId, Violation)> {
        match self.hashes.insert((shard, applied), (hash, node)) {
            Some((known, other)) if known != hash => {
                let text = format!("{shard} at applied index {applied}: {node} and {other} hold different rows");
                Err((other, Violation::new(Property::Same, text)))
            }
            _ => Ok(()),
        }
    }
}
