//! What a schema derives from a change: actions, aggregates and index entries.
pub mod derived;
pub mod index;
pub mod schema;

#[cfg(test)]
mod index_tests;
#[cfg(test)]
pub(super) mod schema_tests;
#[cfg(test)]
mod spelling_tests;
