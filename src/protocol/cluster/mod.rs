//! Shards, nodes, placement rules and operations.
pub mod edit;
pub mod extension;
pub mod faults;
pub mod lanes;
pub mod level;
pub mod links;
pub mod member;
pub mod op;
pub mod operator;
#[doc(hidden)]
pub mod partial_map;
pub(super) mod policy;
pub mod quota;
pub mod routes;
pub mod settings;
pub(super) mod shard;
pub mod shard_clock;
pub mod shard_map;
