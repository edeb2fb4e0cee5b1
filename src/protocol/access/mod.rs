//! Callers, credentials and the audit trail.
pub mod about;
pub mod audit;
pub(super) mod principal;
pub mod token;
pub mod user;
