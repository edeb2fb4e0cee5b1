//! Lets a node use a map of very many shards without reading all of them.
use std::collections::{BTreeMap, BTreeSet};

use super::{MapView, ShardDescriptor, ShardMap};
use crate::id::{DIRECTORY_SHARD, NodeId, ShardId};
use crate::key::Position;

#[doc(hidden)]
impl ShardMap {
    /// From now on the map knows the shards of each node. Only the directory's nodes need that.
    pub fn index_by_node(&mut self) {
        if self.by_node.is_none() {
            self.by_node = Some(BTreeMap::new());
            let shards = std::mem::take(&mut self.shards);
            shards.values().for_each(|shard| self.add_to_index(shard));
            self.shards = shards;
        }
    }

    pub(super) fn add_to_index(&mut self, shard: &ShardDescriptor) {
        let Some(index) = &mut self.by_node else { return };
        for replica in &shard.replicas {
            index.entry(key(replica.node)).or_default().insert(shard.id);
        }
    }

    pub(super) fn remove_from_index(&mut self, shard: &ShardDescriptor) {
        let Some(index) = &mut self.by_node else { return };
        for replica in &shard.replicas {
            let held = index.get_mut(&key(replica.node));
            if held.is_some_and(|held| held.remove(&shard.id) && held.is_empty()) {
                index.remove(&key(replica.node));
            }
        }
    }

    /// The shards with a replica in one lane.
    pub fn shards_on(&self, lane: NodeId) -> Box<dyn Iterator<Item = &ShardDescriptor> + '_> {
        match &self.by_node {
            Some(index) => Box::new(index.get(&key(lane)).into_iter().flatten().map(|id| &self.shards[id])),
            None => Box::new(self.shards().filter(move |shard| shard.replica_on(lane).is_some())),
        }
    }

    /// The shards with a replica in any lane of a host.
    pub fn shards_on_host(&self, host: NodeId) -> Box<dyn Iterator<Item = &ShardDescriptor> + '_> {
        if self.by_node.is_none() {
            return Box::new(self.shards().filter(move |shard| shard.replica_on_host(host).is_some()));
        }
        Box::new(self.lanes_in_index(host).flat_map(move |(lane, held)| {
            // A shard that changes its lane is in two of them.
            let is_here = move |shard: &&ShardDescriptor| shard.replica_on_host(host).is_some_and(|at| at.node == lane);
            held.iter().map(|id| &self.shards[id]).filter(is_here)
        }))
    }

    /// How many replicas a host has. As in [`ShardDescriptor::replica_on_host`], a lane stands for its host.
    pub fn replicas_on_host(&self, host: NodeId) -> usize {
        match self.by_node {
            Some(_) => self.lanes_in_index(host).map(|(_, held)| held.len()).sum(),
            None => {
                let replicas = self.shards().flat_map(|shard| &shard.replicas);
                replicas.filter(|replica| replica.node.host() == host.host()).count()
            }
        }
    }

    fn lanes_in_index(&self, host: NodeId) -> impl Iterator<Item = (NodeId, &BTreeSet<ShardId>)> {
        let lanes = (host.host(), NodeId(0))..=(host.host(), NodeId(u64::MAX));
        let found = self.by_node.iter().flat_map(move |index| index.range(lanes.clone()));
        found.map(|(&(_, lane), held)| (lane, held))
    }

    /// The shards that begin at `from` or later, in key order.
    pub fn shards_from(&self, from: &Position) -> impl Iterator<Item = &ShardDescriptor> + use<'_> {
        self.by_start.range(from..).filter_map(|(_, id)| self.shards.get(id))
    }

    /// Where each shard but the directory begins, in order. This is far cheaper than reading the descriptors.
    pub fn starts(&self) -> impl Iterator<Item = &Position> {
        self.by_start
            .iter()
            .filter(|(_, id)| **id != DIRECTORY_SHARD)
            .map(|(start, _)| start)
    }

    /// The last shard that begins before a position.
    pub fn shard_before(&self, position: &Position) -> Option<&ShardDescriptor> {
        self.shards.get(self.by_start.range(..position).next_back()?.1)
    }

    /// Forgets the other shards, with their leaders and what they have absorbed.
    pub fn retain(&mut self, mut keep: impl FnMut(&ShardDescriptor) -> bool) {
        let others = Vec::from_iter(self.shards.values().filter(|shard| !keep(shard)).map(|shard| shard.id));
        others.into_iter().for_each(|id| self.forget_shard(id));
        self.leaders.retain(|id, _| self.shards.contains_key(id));
        self.gone.retain(|_, absorber| self.shards.contains_key(absorber));
        self.changes += 1;
    }

    /// A first part that ends after the directory's shard.
    pub fn head(&self) -> MapView {
        let leader = self.leader(DIRECTORY_SHARD);
        let directory = self.shard(DIRECTORY_SHARD);
        MapView {
            shards: Vec::from_iter(directory.cloned()),
            leaders: Vec::from_iter(leader.map(|(term, node)| (DIRECTORY_SHARD, term, node))),
            next: Some(directory.map(|shard| shard.range.end.clone()).unwrap_or_default()),
            ..self.base()
        }
    }
}

#[doc(hidden)]
impl ShardDescriptor {
    /// Whether every node has to know this shard. A service's first shard tells whether its keys are hashed.
    pub fn is_known_everywhere(&self) -> bool {
        self.id == DIRECTORY_SHARD || self.range.start.parts().1 == Some("")
    }
}

fn key(lane: NodeId) -> (NodeId, NodeId) {
    (lane.host(), lane)
}

#[test]
fn a_lane_stands_for_its_host_with_and_without_the_index() {
    use crate::id::{Epoch, ReplicaId};
    use crate::shard::{ReplicaDescriptor, ReplicaRole};

    let (host, mut map) = (NodeId(1), ShardMap::default());
    map.learn_shard(&ShardDescriptor {
        id: ShardId(1),
        range: crate::key::KeyRange::all_of("campaign"),
        epoch: Epoch(1),
        replicas: vec![ReplicaDescriptor {
            node: host.with_lane(1),
            id: ReplicaId(1),
            role: ReplicaRole::Voter,
        }],
        sealed: None,
        frozen: None,
        newest_replica: ReplicaId(1),
        absorbed: Vec::new(),
        quarantined: Vec::new(),
    });
    let mut indexed = map.clone();
    indexed.index_by_node();
    for map in [map, indexed] {
        for (node, count) in [
            (host, 1),
            (host.with_lane(1), 1),
            (host.with_lane(2), 1),
            (NodeId(2), 0),
        ] {
            assert_eq!(
                (map.replicas_on_host(node), map.shards_on_host(node).count()),
                (count, count)
            );
        }
    }
}
