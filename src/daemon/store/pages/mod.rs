//! Tables of checksummed values in redb, and the verification of its pages.
pub(crate) mod free;
pub(super) mod page;
pub(super) mod tables;
pub(super) mod verify;
