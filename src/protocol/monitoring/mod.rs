//! What nodes report about themselves.
pub mod events;
#[doc(hidden)]
#[allow(missing_docs, reason = "internal")]
pub mod failures;
pub mod inspection;
#[doc(hidden)]
#[allow(missing_docs, reason = "internal")]
pub mod observation;
pub(super) mod status;
#[allow(missing_docs, reason = "internal")]
pub mod timeline;
pub mod trace;
pub mod verify;
pub mod waits;
