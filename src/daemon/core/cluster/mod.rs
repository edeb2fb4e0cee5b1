//! What a node knows of the cluster and of its own host. Nothing here uses a replica.
pub(crate) mod access;
pub(crate) mod clockwork;
pub(crate) mod disk;
pub(crate) mod levels;
pub(crate) mod life;
pub(crate) mod peers;
pub(crate) mod quotas;
pub(crate) mod registry;

use self::access::AccessControl;
use self::clockwork::Clockwork;
use self::disk::Disks;
use self::levels::Levels;
use self::life::Life;
use self::peers::Peers;
use self::quotas::QuotaControl;
use self::registry::Registry;
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::ShardMap;
use isx_state::directory::Directory;
use isx_state::rows::{State, StateError};
use isx_state::time::Time;

/// The cluster as one node sees it.
pub(crate) struct Cluster {
    /// What this node knows of shards, nodes and services.
    pub(crate) map: ShardMap,
    /// The directory, where this node has a copy of it.
    pub(crate) directory: Option<Directory>,
    pub(crate) registry: Registry,
    pub(crate) peers: Peers,
    pub(crate) disks: Disks,
    pub(crate) levels: Levels,
    pub(crate) access: AccessControl,
    pub(crate) quotas: QuotaControl,
    pub(crate) life: Life,
    pub(crate) clockwork: Clockwork,
}

impl Cluster {
    /// Reads what an earlier start has saved. `is_first` says that the store is empty.
    pub(crate) fn load(me: NodeId, is_first: bool, now: Time, state: &dyn State) -> Result<Self, StateError> {
        Ok(Self {
            map: ShardMap::default(),
            directory: None,
            registry: Registry::default(),
            peers: Peers::new(now),
            disks: Disks::new(now, me),
            levels: Levels::load(state)?,
            access: AccessControl::load(state)?,
            quotas: QuotaControl::default(),
            life: Life::new(now, is_first),
            clockwork: Clockwork::new(now),
        })
    }
}
