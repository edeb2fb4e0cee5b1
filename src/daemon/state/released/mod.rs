//! The code that only entries of old levels run. Frozen: a released log must always produce the same bytes.
//!
//! [`isx_protocol::released`] decides which level runs it.
pub(crate) mod directory;
pub(crate) mod entity;
pub(crate) mod shard;
