//! Certificates: the node's own, those it issues, and joining a cluster.
pub(super) mod credentials;
pub(super) mod enroll;
pub(super) mod inheritance;
pub(super) mod issuing;
pub(super) mod join;
pub(super) mod material;
pub(super) mod renewal;
pub(super) mod rotation;
