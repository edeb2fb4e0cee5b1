//! One entity and all it owns, in one key range and one log entry.
pub(crate) mod broadcast;
mod commit;
pub mod context;
pub(crate) mod derived;
pub mod draft;
pub mod due;
pub mod effects;
pub mod head;
pub mod inbox;
pub(super) mod index;
pub mod machine;
pub mod message;
pub mod outbox;
pub mod outcomes;
mod packing;
pub mod pair;
mod parts;
pub mod pool;
pub(crate) mod queue;
pub(crate) mod reclaim;
pub(crate) mod refusals;
pub(crate) mod schedule;
pub mod schema;
mod settlement;
pub mod spans;
pub(super) mod subject;
pub mod tentative;
pub mod timer;
pub mod traces;

#[cfg(test)]
mod broadcast_tests;
#[cfg(test)]
pub(super) mod cost_tests;
#[cfg(test)]
mod index_tests;
pub mod past;
#[cfg(test)]
mod schema_tests;
#[cfg(test)]
mod spelling_tests;
#[cfg(test)]
mod tentative_tests;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use pool as ledger;
