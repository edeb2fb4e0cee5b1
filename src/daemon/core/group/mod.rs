//! The replicas of a node, and the requests, messages and workers that they serve.
pub(crate) mod changes;
pub(crate) mod checkpoint;
pub(crate) mod handlers;
pub(crate) mod integrity;
pub(crate) mod messages;
pub(crate) mod recovery;
pub(crate) mod request;
pub(crate) mod schemas;
pub(crate) mod shards;
