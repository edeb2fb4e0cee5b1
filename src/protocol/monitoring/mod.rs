//! What nodes report about themselves.
pub mod events;
pub mod inspection;
#[doc(hidden)]
#[allow(missing_docs, reason = "internal")]
pub mod observation;
#[allow(missing_docs, reason = "internal")]
pub(super) mod shard_counters;
pub(super) mod status;
pub mod trace;
pub mod verify;
pub mod waits;
