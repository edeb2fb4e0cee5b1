//! The first shards of a new cluster: the same on every founder, so that no node has to be told.
use super::node::NodeConfig;
use super::replica;
use isx_protocol::shard_map::{ServiceInfo, ShardDescriptor};
use isx_state::stored::ReplicaMeta;

impl NodeConfig {
    /// Whether the cluster begins with this node.
    pub(crate) fn is_founder(&self) -> bool {
        self.founders.iter().any(|founder| founder.id == self.node)
    }

    /// This node's copies of the first shards.
    pub(crate) fn first_metas(&self) -> Vec<ReplicaMeta> {
        if !self.is_founder() {
            return Vec::new();
        }
        let (_, shards) = self.founding();
        let mine = shards.into_iter().filter(|shard| shard.replica_on(self.node).is_some());
        mine.map(|shard| replica::first_meta(shard, Default::default()))
            .collect()
    }

    /// The services and shards that the cluster begins with.
    pub(crate) fn founding(&self) -> (Vec<ServiceInfo>, Vec<ShardDescriptor>) {
        isx_state::founding::first_shards(&self.founders, &self.services)
    }
}
