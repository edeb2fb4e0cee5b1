//! The control plane: reports between nodes, and the work of the directory's leader.
//!
//! It drives the [`ShardGroup`](crate::group::ShardGroup) and is never called by it.
pub(crate) mod conductor;
mod directory;
mod lanes;
mod operations;
pub(crate) mod quotas;
mod registrar;
mod reports;

use self::conductor::Conductor;
use self::registrar::Registrar;

/// What a node remembers while it leads the directory.
#[derive(Default)]
pub(crate) struct Control {
    pub(crate) conductor: Conductor,
    /// What the driver of lane 0 has last said of its host.
    pub(crate) lanes: isx_protocol::lanes::HostLanes,
    /// Leaders that the directory's leader of a large cluster has yet to relay, with their shards and terms.
    new_leaders: Vec<(isx_protocol::id::ShardId, u64, isx_protocol::id::NodeId)>,
    pub(crate) registrar: Registrar,
    shard_sizes: quotas::ShardSizes,
}
