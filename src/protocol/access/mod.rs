//! Callers, credentials and the audit trail.
pub mod about;
pub mod audit;
pub mod list;
pub(super) mod principal;
pub mod token;
pub mod trust;
pub mod user;
