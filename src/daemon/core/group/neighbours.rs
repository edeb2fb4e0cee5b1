//! Chooses the peers that a node of a large cluster always stays connected to.
use std::collections::BTreeSet;

use super::ShardGroup;
use super::shards::Shards;
use super::shards::watch::Cursor;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::shard_map::{NodeInfo, ShardMap};
use isx_state::limits::MESH_NODES_MAX;
use isx_state::time::Span;

/// A node that misses the directory or a signer tries other members for this long each.
const TRY_FOR: Span = Span::secs(5);
/// How many members it tries at a time for the directory.
const TRIED_AT_ONCE: usize = 3;

/// The nodes that share a shard with this one.
#[derive(Debug, Default)]
pub(super) struct RaftPeers {
    cursor: Cursor,
    /// Those of the last complete scan, and of the one under way.
    found: [BTreeSet<NodeId>; 2],
}

impl RaftPeers {
    fn scan(&mut self, shards: &Shards, map: &ShardMap) -> BTreeSet<NodeId> {
        for shard in self
            .cursor
            .next(|from| shards.replicas.range(from..).map(|(&shard, _)| shard))
        {
            // An empty replica has no descriptor yet, and one that lags has an old one.
            let known = [
                shards.replicas.get(&shard).map(|replica| &replica.shard),
                map.shard(shard),
            ];
            let replicas = known.into_iter().flatten().flat_map(|shard| &shard.replicas);
            self.found[1].extend(replicas.map(|replica| replica.node));
        }
        if self.cursor.is_at_start() {
            self.found[0] = std::mem::take(&mut self.found[1]);
        }
        &self.found[0] | &self.found[1]
    }
}

impl ShardGroup {
    pub(crate) fn renew_links(&mut self) {
        let neighbours = self.neighbours();
        let in_use = neighbours.as_ref().map(|_| self.requests.forwarded_to());
        let peers = &mut self.cluster.peers;
        peers.renew_links(neighbours, &in_use.unwrap_or_default(), self.clock.now);
    }

    /// Whether news for all nodes goes through the directory's nodes, which are connected to all of them anyway.
    pub(crate) fn has_relays(&self) -> bool {
        self.cluster.map.nodes.len() > MESH_NODES_MAX && self.is_large_cluster()
    }

    /// The peers that this node itself tells such news.
    pub(crate) fn audience(&self) -> Vec<NodeId> {
        match self.cluster.peers.links.neighbours().filter(|_| self.has_relays()) {
            Some(neighbours) => neighbours.iter().copied().collect(),
            None => self.cluster.peers.audience(self.config.node, &self.cluster.map),
        }
    }

    /// `None` stands for all members.
    fn neighbours(&mut self) -> Option<BTreeSet<NodeId>> {
        let (map, peers) = (&self.cluster.map, &self.cluster.peers);
        let members = || map.nodes.values().filter(|info| info.membership.is_member());
        // The directory's nodes judge all others. A recovering replica may not know its voters.
        if members().nth(MESH_NODES_MAX).is_none()
            || self.shards.replicas.contains_key(&DIRECTORY_SHARD)
            || self.recovery.is_running()
        {
            return None;
        }
        let directory = [map, self.cluster.registry.told()].map(|map| map.shard(DIRECTORY_SHARD));
        let mut all = BTreeSet::from_iter(
            directory
                .iter()
                .flatten()
                .flat_map(|shard| &shard.replicas)
                .map(|replica| replica.node),
        );
        all.extend(map.leader(DIRECTORY_SHARD).map(|(_, node)| node));
        if all.iter().all(|&node| peers.is_missed(node, self.clock.now)) {
            all.extend(self.in_turn(members().collect(), TRIED_AT_ONCE));
        }
        all.extend(self.raft_peers.scan(&self.shards, map));
        all.extend(peers.unknown(map));
        // Certificates are renewed over a connection to a node with the CA's key.
        let is_signer = |node: &NodeId| {
            map.nodes
                .get(node)
                .is_some_and(|info| info.signs && info.membership.is_member())
        };
        match peers
            .connected()
            .filter(is_signer)
            .min_by_key(|node| !all.contains(node))
        {
            _ if self.config.signs || self.config.node.lane() > 0 => {}
            Some(signer) => _ = all.insert(signer),
            None => all.extend(self.in_turn(members().filter(|info| info.signs).collect(), 1)),
        }
        all.remove(&self.config.node);
        Some(all)
    }

    /// A choice that differs between nodes, and moves on over time.
    fn in_turn(&self, nodes: Vec<&NodeInfo>, count: usize) -> Vec<NodeId> {
        let turn = (self.clock.now.0 / TRY_FOR.0).wrapping_add(self.config.node.0);
        let first = (turn as usize).wrapping_mul(count) % nodes.len().max(1);
        nodes
            .iter()
            .cycle()
            .skip(first)
            .take(count)
            .map(|info| info.id)
            .collect()
    }
}
