//! The first shards of a new cluster. Every founder computes the same ones, and their logs start from them.
use crate::directory;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ReplicaId, ShardId};
use isx_protocol::key::{KeyOrder, KeyRange, Position};
use isx_protocol::shard_map::{NodeInfo, ReplicaDescriptor, ReplicaRole, ServiceInfo, ShardDescriptor, ShardSizes};

/// A service of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceConfig {
    /// Its name.
    pub name: String,
    /// Copies of each shard.
    pub replicas: u32,
    /// Where its key space is cut; empty for one shard.
    pub cuts: Vec<Position>,
}

/// The services and shards that the cluster begins with.
pub fn first_shards(founders: &[NodeInfo], configured: &[ServiceConfig]) -> (Vec<ServiceInfo>, Vec<ShardDescriptor>) {
    let mut founders: Vec<NodeId> = founders.iter().map(|founder| founder.id).collect();
    founders.sort();
    let members = |first: usize, count: usize| -> Vec<ReplicaDescriptor> {
        let count = count.clamp(1, founders.len());
        let mut nodes: Vec<NodeId> = (0..count).map(|i| founders[(first + i) % founders.len()]).collect();
        nodes.sort();
        nodes
            .iter()
            .map(|&node| ReplicaDescriptor {
                node,
                id: ReplicaId(node.0),
                role: ReplicaRole::Voter,
            })
            .collect()
    };
    let directory = ShardDescriptor {
        id: DIRECTORY_SHARD,
        range: directory::range(),
        epoch: Epoch(1),
        replicas: members(0, 5),
        sealed: None,
        frozen: None,
        newest_replica: ReplicaId(0),
        absorbed: Vec::new(),
        quarantined: Vec::new(),
    };
    let mut shards = vec![directory];
    let mut services = Vec::new();
    for service in configured {
        let mut bounds = vec![Position::new(&service.name, "")];
        bounds.extend(service.cuts.iter().cloned());
        bounds.push(Position::end_of(&service.name));
        for pair in bounds.windows(2) {
            let id = ShardId(shards.len() as u64);
            let range = KeyRange {
                start: pair[0].clone(),
                end: pair[1].clone(),
            };
            let replicas = members(shards.len() - 1, service.replicas as usize);
            shards.push(ShardDescriptor {
                id,
                range,
                epoch: Epoch(1),
                replicas,
                sealed: None,
                frozen: None,
                newest_replica: ReplicaId(0),
                absorbed: Vec::new(),
                quarantined: Vec::new(),
            });
        }
        services.push(ServiceInfo {
            number: 0,
            dropping: None,
            kept_because: String::new(),
            name: service.name.clone(),
            replicas: service.replicas,
            presplit: service.cuts.len() as u32 + 1,
            sizes: ShardSizes::usual(KeyOrder::of(&service.cuts)),
        });
    }
    (services, shards)
}
