//! What a node knows of the cluster and of its own host. Nothing here uses a replica.
pub(crate) mod access;
pub(crate) mod clockwork;
pub(crate) mod disk;
pub(crate) mod levels;
pub(crate) mod life;
pub(crate) mod peers;
pub(crate) mod registry;
