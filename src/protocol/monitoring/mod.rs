//! What nodes report about themselves.
pub mod events;
pub mod inspection;
pub(super) mod status;
pub mod trace;
pub mod verify;
pub mod waits;
