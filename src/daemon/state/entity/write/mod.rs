//! Applies a write to one entity: drafts the change, asks the rules, then writes rows.
pub(crate) mod commit;
pub mod context;
pub mod draft;
pub mod effects;
pub mod keys;
pub mod machine;
pub(crate) mod parts;
pub mod reinstate;
pub mod spans;

#[cfg(test)]
mod cost_tests;
