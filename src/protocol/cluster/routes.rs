//! The part of the map that a client needs for a few keys. Its size does not depend on the size of the cluster.
use serde::{Deserialize, Serialize};

use crate::shard_map::{NodeInfo, RouteHint, ShardMap};

/// Most positions in one [`Request::Routes`](crate::request::Request::Routes).
pub const POSITIONS_MAX: usize = 256;

/// The shards of some positions, as one node knows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Routes {
    /// The version of that node's map.
    pub version: u64,
    /// One for each position whose shard is known.
    pub hints: Vec<RouteHint>,
    /// The hosts that hold those shards.
    pub nodes: Vec<NodeInfo>,
}

impl Routes {
    /// Adds the version and the nodes from `map`.
    pub fn new(map: &ShardMap, hints: Vec<RouteHint>) -> Self {
        let replicas = hints.iter().flat_map(|hint| &hint.shard.replicas);
        let nodes = std::collections::BTreeSet::from_iter(replicas.map(|replica| replica.node.host()));
        Self {
            version: map.version,
            nodes: Vec::from_iter(nodes.iter().filter_map(|node| map.nodes.get(node)).cloned()),
            hints,
        }
    }

    /// Updates a map. Its version stays, because it still lacks the other changes.
    pub fn correct(&self, map: &mut ShardMap) {
        self.hints.iter().for_each(|hint| hint.correct(map));
        if self.version >= map.version {
            map.nodes.extend(self.nodes.iter().map(|node| (node.id, node.clone())));
        }
    }
}
