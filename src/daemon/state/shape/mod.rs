//! The rules for commands that change a shard's descriptor: its range, members, epoch, and whether it serves.
//!
//! A leader runs the same checks before it proposes a command. The protocols around them are in the core's `group/shards/`.
pub mod closing;
pub mod freeze;
pub mod membership;
pub mod merge;
pub mod quarantine;
pub mod refusals;
pub mod seal;
pub mod split;
pub mod unseal;
